//! Tests sorted listings, renames, copies, the trash and snapshots over HTTP.

use doldam_client::{ClientConfig, Permissions};
use doldam_integration_tests::cluster::Cluster;
use serde_json::Value;

use super::Server;

impl Server {
    async fn status(&self, line: &str, headers: &str) -> u16 {
        self.ask(line, headers, b"").await.status
    }

    /// Fetches a listing in pages of two entries, and returns the field `key` of every entry.
    async fn listed(&self, request: &str, key: &str) -> Vec<String> {
        let (mut values, mut after) = (Vec::new(), String::new());
        loop {
            let page = self.get(&format!("{request}&limit=2&after={after}")).await.json();
            assert_eq!(page["offset"], values.len(), "{page}");
            let entries = page["entries"].as_array().unwrap().iter();
            values.extend(entries.map(|entry| entry[key].as_str().unwrap().to_owned()));
            let Some(next) = page["next"].as_str() else {
                assert_eq!(page["matches"], values.len());
                return values;
            };
            next.clone_into(&mut after);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sorting_and_filtering_cover_every_page() {
    let cluster = Cluster::start(1).await;
    let (server, client) = (Server::start(&cluster).await, cluster.client().await);
    for (name, bytes) in [("a.log", 100), ("b", 9), ("c:1.LOG", 9), ("d.log", 9), ("e", 20)] {
        client.write(format!("/{name}"), vec![0; bytes]).await.unwrap();
    }
    client.set_owner("/e", Some("0-first"), None).await.unwrap();
    client.set_modified("/d.log", 1).await.unwrap();
    client.set_replication("/b", 16).await.unwrap();
    client.set_permissions("/c:1.LOG", Permissions::PRIVATE).await.unwrap();
    for (query, expected) in [
        ("sort=size", "b c:1.LOG d.log e a.log"),
        ("sort=size&order=desc", "a.log e d.log c:1.LOG b"),
        ("order=desc", "e d.log c:1.LOG b a.log"),
        ("sort=owner", "e a.log b c:1.LOG d.log"),
        ("sort=replication", "a.log c:1.LOG d.log e b"),
        ("sort=permissions", "a.log b d.log e c:1.LOG"),
        ("filter=.Log", "a.log c:1.LOG d.log"),
        ("filter=.log&sort=modified", "d.log a.log c:1.LOG"),
        ("filter=nothing", ""),
    ] {
        assert_eq!(server.listed(&format!("/files/?{query}"), "path").await.join(" "), expected);
    }
    for refused in ["/files/?sort=colour", "/files/?sort=size&after=b", "/files/b?filter=x"] {
        assert_eq!(server.get(refused).await.status, 400, "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_and_route_evaluates_preconditions() {
    let cluster = Cluster::start(1).await;
    let (server, client) = (Server::start(&cluster).await, cluster.client().await);
    client.write("/f", "text").await.unwrap();
    client.mkdir("/d", false).await.unwrap();
    client.create_snapshot("/d", "s").await.unwrap();
    let current = format!("If-Match: \"{}\"\r\n", blake3::hash(b"text"));
    let (other, absent) = ("If-Match: \"other\"\r\n", "If-None-Match: *\r\n");
    let old = "If-Unmodified-Since: Thu, 01 Jan 1970 00:00:01 GMT\r\n";
    for request in ["MOVE /files/f?to=/g", "COPY /files/f?to=/g", "DELETE /files/f", "PUT /files/f"]
    {
        for condition in [other, absent, old] {
            assert_eq!(server.status(request, condition).await, 412, "{request}, {condition}");
        }
    }
    for request in ["MKCOL /files/d/.snapshot/t", "DELETE /files/d/.snapshot/s?skip_trash=true"] {
        assert_eq!(server.status(request, other).await, 412, "{request}");
    }
    for path in ["/", "/api/cluster", "/api/trash", "/api/server", "/files/?sort=size"] {
        let request = format!("GET {path}");
        let statuses =
            (server.status(&request, other).await, server.status(&request, absent).await);
        assert_eq!(statuses, (412, 304), "{path}");
    }
    assert_eq!(server.status("MOVE /files/missing?to=/g", other).await, 404);
    assert_eq!(server.status("COPY /files/f?to=/g", &current).await, 201);
    assert_eq!(server.status("MOVE /files/f?to=/h", &current).await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trash_lists_the_latest_deletion_first_and_a_move_restores_it() {
    let cluster = Cluster::start(1).await;
    let (server, client) = (Server::start(&cluster).await, cluster.client().await);
    client.mkdir("/d", false).await.unwrap();
    for path in ["/d/1", "/d/2", "/d/3", "/kept"] {
        client.write(path, path).await.unwrap();
    }
    for path in ["/d/1", "/d/2", "/d/3"] {
        client.trash(path, false).await.unwrap();
    }
    client.delete("/d", false).await.unwrap();
    assert_eq!(
        server.listed("/api/trash?filter=", "original_path").await,
        ["/d/3", "/d/2", "/d/1"]
    );
    let [trashed] = &server.listed("/api/trash?filter=/d/2", "path").await[..] else { panic!() };
    let restore =
        async |query: &str| server.status(&format!("MOVE /files{trashed}?{query}"), "").await;
    assert_eq!((restore("to=/kept").await, restore("to=/d/2").await), (409, 409));
    assert_eq!((restore("").await, restore("to=relative").await), (400, 400));
    assert_eq!(restore("to=/d/2&parents=true").await, 200);
    assert_eq!(client.read("/kept").await.unwrap(), "/kept");
    assert_eq!(server.status("MOVE /files/d/2?to=/kept&overwrite=true", "").await, 200);
    assert_eq!(client.read("/kept").await.unwrap(), "/d/2");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_out_of_a_snapshot_keeps_contents_and_attributes() {
    let cluster = Cluster::start(1).await;
    let (server, client) = (Server::start(&cluster).await, cluster.client().await);
    client.mkdir("/d/a/empty", true).await.unwrap();
    client.write("/d/a/f", "old").await.unwrap();
    client.write("/d/z", "last").await.unwrap();
    let entries = [("", 0o755), ("/a", 0o555), ("/a/empty", 0o700), ("/a/f", 0o664), ("/z", 0o644)];
    for (path, bits) in entries {
        let path = format!("/d{path}");
        client.set_permissions(&path, Permissions::new(bits).unwrap()).await.unwrap();
        client.set_owner(&path, Some("ann"), Some("staff")).await.unwrap();
        client.set_modified(&path, 1234).await.unwrap();
    }
    assert_eq!(server.status("MKCOL /files/d/.snapshot/s", "").await, 201);
    client.delete("/d/a", true).await.unwrap();

    let copy = "COPY /files/d/.snapshot/s";
    assert_eq!(server.status(&format!("{copy}?to=/r"), "").await, 409, "not recursive");
    assert_eq!(server.status(&format!("{copy}?to=/d&recursive=true"), "").await, 409, "it exists");
    assert_eq!(server.status("COPY /files/d?to=/d/d&recursive=true", "").await, 400);
    let copied = server.ask(&format!("{copy}?to=/r&recursive=true"), "", b"").await.json();
    let counts = |copied: &Value| {
        ["files", "directories", "ownership_not_kept"].map(|key| copied[key].clone())
    };
    assert_eq!(counts(&copied), [2, 3, 0], "{copied}");
    assert_eq!(client.read("/r/a/f").await.unwrap(), "old");
    for (path, bits) in entries {
        let copy = client.stat(format!("/r{path}")).await.unwrap();
        let attributes = (copy.permissions.bits(), &*copy.owner, &*copy.group, copy.modified_ms);
        assert_eq!(attributes, (bits, "ann", "staff", 1234), "{path}");
    }

    let config = ClientConfig { user: Some("web".to_owned()), ..ClientConfig::default() };
    let unprivileged = Server::start_with(&cluster, config).await;
    let copied = unprivileged.ask(&format!("{copy}/a/f?to=/mine"), "", b"").await.json();
    assert_eq!(counts(&copied), [1, 0, 1], "{copied}");
    assert_eq!(client.stat("/mine").await.unwrap().permissions.bits(), 0o644, "another group");
    let partial = unprivileged.ask(&format!("{copy}?to=/part&recursive=true"), "", b"").await;
    assert_eq!(partial.status, 403);
    assert!(partial.json()["error"].as_str().unwrap().contains("/part is incomplete"));

    assert_eq!(server.status("DELETE /files/d/.snapshot/s?recursive=true", "").await, 409);
    assert_eq!(server.status("DELETE /files/d/.snapshot/s?skip_trash=true", "").await, 204);
    assert_eq!(server.get("/files/d/.snapshot/s").await.status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn all_snapshots_and_quotas_are_listed_except_in_forbidden_directories() {
    let cluster = Cluster::start(1).await;
    let (server, client) = (Server::start(&cluster).await, cluster.client().await);
    for path in ["/open", "/private/secret"] {
        client.mkdir(path, true).await.unwrap();
        client.create_snapshot(path, "s").await.unwrap();
        cluster.doldam_ok(&["quota", "set", path, "--names", "5"]);
    }
    cluster.doldam_ok(&["chmod", "711", "/private"]);
    assert_eq!(server.status("MOVE /files/open/.snapshot/s?to=/open/.snapshot/t", "").await, 200);
    assert_eq!(server.listed("/api/snapshots?filter=open", "path").await, ["/open/.snapshot/t"]);
    assert_eq!(server.listed("/api/quotas?filter=", "path").await, ["/open", "/private/secret"]);
    let seen: Vec<_> =
        futures::TryStreamExt::try_collect(client.acting_as("eve").unwrap().managed_directories())
            .await
            .unwrap();
    assert_eq!(seen.iter().map(|it| &it.path).collect::<Vec<_>>(), ["/open"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_is_shown_and_copied_but_not_downloaded() {
    let cluster = Cluster::start(1).await;
    let server = Server::start(&cluster).await;
    let client = cluster.client().await;
    client.mkdir("/d", false).await.unwrap();
    client.symlink("elsewhere", "/d/link").await.unwrap();
    assert_eq!(server.get("/files/d").await.json()["entries"][0]["is_link"], true);
    assert_eq!(server.status("GET /files/d/link", "").await, 409);
    assert_eq!(server.status("COPY /files/d?to=/copy&recursive=true", "").await, 201);
    let copy = server.get("/files/copy/link?show=status").await.json();
    assert_eq!(copy["link_target"], "elsewhere");
    assert!(copy["digest"].is_null());
}
