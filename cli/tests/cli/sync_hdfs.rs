//! `sync` from `hdfs://`: from a second Doldam cluster, and from a scripted HDFS namenode.

use bytes::Bytes;
use doldam_hadoop::exception::{Exception, class};
use doldam_hadoop::wire::{self, file_status::Kind};
use prost::Message;

use crate::support::hdfs::{Response, ScriptedNamenode};
use crate::support::wired::Wired;
use crate::support::{Cluster, Finished, Home, finish, interrupt, noise, runs_until};

const MIB: usize = 1 << 20;

fn home() -> Home {
    Home::of_servers("lease_soft = \"1s\"\ndefault_replication = 1\n")
}

fn cluster() -> Cluster {
    Cluster::in_home(home(), &["--datanodes", "1"])
}

fn run(cluster: &Cluster, line: &str) -> Finished {
    cluster.run(&line.split(' ').collect::<Vec<_>>())
}

/// Returns the sorted `ACTION PATH` of each JSON record.
fn actions(finished: &Finished) -> Vec<String> {
    let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
    let records = finished.json().into_iter();
    let mut actions: Vec<String> =
        records.map(|it| format!("{} {}", text(&it["action"]), text(&it["path"]))).collect();
    actions.sort();
    actions
}

/// Returns the attributes that `sync` preserves, for `root` and every entry below it.
fn preserved(cluster: &Cluster, root: &str) -> Vec<String> {
    let describe = |entry: serde_json::Value| {
        let fields =
            ["owner", "group", "permissions", "modified_ms", "digest"].map(|key| &entry[key]);
        assert!(!fields[..4].iter().any(|field| field.is_null()), "{entry}");
        format!("{} {fields:?}", entry["path"].as_str().unwrap().strip_prefix(root).unwrap())
    };
    cluster.run(&["--json", "find", root]).ok().json().into_iter().map(describe).collect()
}

#[test]
fn a_tree_is_copied_with_its_attributes_and_later_only_its_changes() {
    let (old, new) = (cluster(), cluster());
    old.home().write("big", noise(1, 200_000));
    run(&old, "put -p --block-size 64KiB big /d/sub/big").ok();
    for name in ["é %20#?", "mode", "owner", "time", "content", "gone"] {
        old.store(&format!("/d/{name}"), name);
    }
    for line in
        ["touch /d/empty", "chown -R ann:staff /d", "chmod 1550 /d/sub", "chmod 400 /d/content"]
    {
        run(&old, line).ok();
    }
    run(&old, "touch -a -t 20010203:040506 /d/mode").ok();
    run(&old, "snapshot create /d first").ok();
    let sync = |options: &str, path: &str| {
        run(&new, &format!("--json sync {options} hdfs://{}{path} :/d", old.address))
    };

    assert_eq!(actions(&sync("--dry-run", "/d").ok()).len(), 8);
    run(&new, "test -e /d").expect(1);
    assert_eq!(actions(&sync("--parallel 4", "/d").ok()).len(), 8);
    let first = preserved(&old, "/d");
    assert_eq!(preserved(&new, "/d"), first);
    assert_eq!(run(&new, "--json stat /d/mode").ok().json()[0]["accessed_ms"], 981_173_106_000_u64);
    assert_eq!(sync("--checksum", "/d").ok().text(), "");

    old.store("/d/content", "CONTENT");
    for line in ["chmod 600 /d/mode", "chown bob /d/owner /d/sub", "touch -m /d/time", "rm /d/gone"]
    {
        run(&old, line).ok();
    }
    let changes =
        ["copy content", "delete gone", "mode mode", "owner owner", "owner sub", "time time"];
    assert_eq!(actions(&sync("--delete --dry-run", "/d").ok()), changes);
    assert_eq!(actions(&sync("--delete", "/d").ok()), changes);
    assert_eq!(preserved(&new, "/d"), preserved(&old, "/d"));
    sync("--delete", "/d/.snapshot/first").ok();
    assert_eq!(preserved(&new, "/d"), first);

    for (source, target) in [("/d", "/d"), ("/d", "/d/sub/copy"), ("/d/sub", "/d")] {
        let alias = old.address.replace("127.0.0.1", "localhost");
        run(&old, &format!("sync hdfs://{alias}{source} :{target}")).expect(2).says(&["overlap"]);
    }
}

#[test]
fn what_a_user_may_not_read_or_set_is_reported_and_nothing_is_deleted_for_it() {
    let (old, new) = (cluster(), cluster());
    for path in ["/d/a", "/d/closed/b", "/d/secret"] {
        old.store(path, "new");
    }
    for line in ["chown -R ann:staff /d", "chmod 700 /d/closed /d/secret", "chmod 664 /d/a"] {
        run(&old, line).ok();
    }
    run(&old, "setfattr -n user.origin -v x /d/a").ok();
    run(&new, "--user bob mkdir -p /d/closed/b /d/z").ok();
    let sync = |user: &str, options: &str| {
        let line = format!("--user bob sync {options} hdfs://{}/d :/d", old.address);
        finish(new.command().env("HADOOP_USER_NAME", user).args(line.split(' ')), b"")
    };

    sync("eve", "--delete").expect(4).says(&[
        "cannot list hdfs://",
        "cannot read hdfs://",
        "/d/a: sync does not copy user.origin",
        "cannot preserve the ownership of hdfs://",
        "--delete stopped",
    ]);
    run(&new, "test -e /d/closed/b").ok();
    run(&new, "test -e /d/z").ok();
    run(&new, "test -e /d/secret").expect(1);
    let mode = || run(&new, "--json stat /d/a").ok().json()[0]["permissions"].clone();
    assert_eq!(mode(), "0644", "another group does not get the rights of staff");

    sync("ann", "--delete --ignore owners").expect(4).says(&["the extended attributes of 1 entry"]);
    sync("ann", "--ignore owners,xattrs").ok();
    assert_eq!((mode(), new.content("/d/closed/b")), ("0664".into(), b"new".to_vec()));
}

#[test]
fn an_interrupted_copy_resumes_only_while_its_source_is_unchanged() {
    let (old, new) = (Wired::start(home()), cluster());
    let store = |seed: u8| {
        old.home.write("big", noise(seed, 4 * MIB));
        old.run(&["put", "-f", "-p", "big", "/d/big"]).ok();
        old.run(&["touch", "-t", "20010203:040506", "/d/big"]).ok();
    };
    let begin = |target: &str| {
        let line = format!(
            "--json --namenode {} sync --block-size 1MiB hdfs://{}/d :{target}",
            new.address, old.address
        );
        let mut process = old.begin(&line.split(' ').collect::<Vec<_>>(), 5 * MIB / 2);
        let has_part = || !run(&new, &format!("find {target} -size +1MiB")).stdout.is_empty();
        runs_until(&mut process, has_part);
        process
    };
    let saved_bytes = |target: &str, seed: u8| {
        old.let_through();
        let line = format!("--json sync --block-size 1MiB hdfs://{}/d :{target}", old.address);
        let saved = run(&new, &line).ok().json()[0]["saved_bytes"].as_u64().unwrap();
        assert!(new.content(&format!("{target}/big")) == noise(seed, 4 * MIB));
        assert_eq!(run(&new, &format!("ls {target}")).ok().text(), "big\n");
        saved as usize
    };

    store(1);
    interrupt(begin("/same"));
    run(&new, "test -e /same/big").expect(1);
    assert!(saved_bytes("/same", 1) >= 2 * MIB);

    interrupt(begin("/replaced"));
    old.let_through();
    store(2);
    assert_eq!(saved_bytes("/replaced", 2), 0, "its length and time are the same");

    let process = begin("/changing");
    old.run(&["touch", "/d/big"]).ok();
    old.let_through();
    Finished::from(process.wait_with_output().unwrap())
        .expect(3)
        .says(&["changed during the copy"]);
    run(&new, "test -e /changing/big").expect(1);
}

/// The entries of the scripted directory `/d`, in HDFS's order.
fn entries() -> Vec<wire::FileStatus> {
    let file = |name: &'static str, bits| wire::FileStatus {
        kind: Kind::File.into(),
        name: name.into(),
        permission: wire::Permission { bits },
        owner: "ann".to_owned(),
        group: "staff".to_owned(),
        modified_ms: 1,
        ..Default::default()
    };
    let open = wire::LocatedBlocks { under_construction: true, ..Default::default() };
    vec![
        file("é", 0o644),
        file("acl", 0o10670),
        file("encrypted", 0o20644),
        wire::FileStatus { group: "a,b".to_owned(), ..file("group", 0o640) },
        file("line\nbreak", 0o644),
        wire::FileStatus { kind: 3, ..file("link", 0o777) },
        wire::FileStatus { locations: Some(open.into()), ..file("open", 0o644) },
    ]
}

fn respond(method: &str, request: Bytes) -> Response {
    Response::Success(match method {
        "getFileInfo" => {
            let permission = wire::Permission { bits: 0o755 };
            let (kind, file) = (Kind::Directory.into(), entries().remove(0));
            let status = wire::FileStatus { kind, permission, name: Bytes::new(), ..file };
            wire::StatusResponse { status: Some(status) }.encode_to_vec()
        }
        "getListing" => {
            let request = wire::ListingRequest::decode(request).unwrap();
            let position = |name: &[u8]| entries().iter().position(|entry| entry.name == name);
            let (entry, remaining) = if let Some(name) = request.path.strip_prefix("/d/") {
                let file = entries().remove(position(name.as_bytes()).unwrap());
                (wire::FileStatus { name: Bytes::new(), ..file }, 0)
            } else {
                let next = position(&request.start_after).map_or(0, |last| last + 1);
                (entries().remove(next), (entries().len() - next - 1) as u32)
            };
            let page = wire::listing_response::Page { entries: vec![entry], remaining };
            wire::ListingResponse { page: Some(page) }.encode_to_vec()
        }
        // An encoded ACL with the single entry `group::r--`.
        "getAclStatus" => vec![0x0a, 8, 0x22, 6, 0x08, 1, 0x10, 0, 0x18, 4],
        _ => return Response::Error(Exception::new(class::NO_SUCH_METHOD, method.to_owned())),
    })
}

#[test]
fn features_that_only_hdfs_has_are_reported_and_its_order_deletes_nothing() {
    let standby = ScriptedNamenode::start(|_, _| {
        Response::Error(Exception::new(class::STANDBY, "standby".to_owned()))
    });
    let (active, new) = (ScriptedNamenode::start(respond), cluster());
    let site = [
        ("dfs.ha.namenodes.old", "a,b"),
        ("dfs.namenode.rpc-address.old.a", &standby.address),
        ("dfs.namenode.rpc-address.old.b", &active.address),
    ];
    let site = site.map(|(name, value)| {
        format!("<property><name>{name}</name><value>{value}</value></property>")
    });
    new.home()
        .write("conf/hdfs-site.xml", format!("<configuration>{}</configuration>", site.concat()));
    new.store("/d/open", "earlier");
    let sync = || {
        let arguments = ["--json", "sync", "--delete", "hdfs://old/d", ":/d"];
        finish(new.command().env("HADOOP_CONF_DIR", "conf").args(arguments), b"").expect(4).says(&[
            "hdfs://old/d/encrypted: the file is in an encryption zone",
            "the ownership of hdfs://old/d/group: invalid name",
            "break: control characters",
            "hdfs://old/d/link: symbolic links",
            "hdfs://old/d/open: the file is open",
        ])
    };
    assert_eq!(actions(&sync()), ["copy acl", "copy group", "copy é"]);
    assert_eq!(sync().text(), "");
    assert_eq!(new.content("/d/open"), b"earlier");
    let modes = run(&new, "--json stat /d/acl /d/group").ok().json();
    assert_eq!([&modes[0]["permissions"], &modes[1]["permissions"]], ["0670", "0600"]);
    let acl = run(&new, "--json getfacl /d/acl").ok().json();
    assert_eq!(
        acl[0]["entries"],
        serde_json::json!(["user::rw-", "group::r--", "mask::rwx", "other::---"])
    );
}

#[test]
fn a_source_that_cannot_be_used_is_refused_before_the_target_is_contacted() {
    let kerberos = ScriptedNamenode::start(|_, _| {
        let why = "SIMPLE authentication is not enabled.  Available:[TOKEN, KERBEROS]";
        Response::Fatal(Exception::new(class::ACCESS_CONTROL, why.to_owned()))
    });
    let sync =
        |source: &str| Home::new().run(&["--namenode", "127.0.0.1:1", "sync", source, ":/d"]);
    let uri = format!("hdfs://{}", kerberos.address);
    sync(&format!("{uri}/d")).expect(5).says(&["does not support Kerberos", "distcp"]);
    sync(&format!("{uri}/d/.snapshot")).expect(2).says(&["the name of a snapshot"]);
    sync(&uri).expect(2).says(&["the URI has no path"]);
    sync("hdfs://127.0.0.1:1/d").expect(3).says(&["cannot read hdfs://127.0.0.1:1/d", "refused"]);
}
