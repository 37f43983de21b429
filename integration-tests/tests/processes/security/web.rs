//! Tests that HTTP requests run as the authenticated user, whether the key comes in a header, a session or a Hadoop
//! token.

use std::fs;

use data_encoding::{BASE64, BASE64URL_NOPAD};
use doldam_client::Credentials;
use doldam_client::security::UserChange;
use doldam_hadoop::delegation::{self, Scheme};
use doldam_proto::security::{AccessKey, SESSION_LIFETIME, Secret, ServerRole};
use doldam_proto::wire::S3KeyRequest;
use serde_json::Value;

use super::{add_user, assert_contains, bearer, curl, start, start_gateway};

#[tokio::test(flavor = "multi_thread")]
async fn uploads_and_downloads_act_as_the_owner_of_the_key() {
    let cluster = start(1, "").await;
    let server = format!("https://{}", cluster.namenodes[0].http.as_ref().unwrap());
    let admin = cluster.client().await;
    let users = [add_user(&cluster, "ann").await, add_user(&cluster, "bob").await];
    let token = |index: usize| {
        BASE64URL_NOPAD.encode(&delegation::token(&users[index].0.key, Scheme::Swebhdfs, "", 0))
    };
    let send = |index: usize, method: &str, path: &str| {
        let (header, url) = (bearer(&users[index].0.key.expose()), format!("{server}{path}"));
        curl(
            &cluster,
            &["--location", "--header", &header, "--request", method, "--data", "text", &url],
        )
    };

    // Alternate between the users, to check that a client that the server reuses across requests never acts as the
    // wrong user.
    for (index, name) in ["ann", "bob", "ann"].into_iter().enumerate() {
        let (plain, hadoop) = (format!("/{name}/plain-{index}"), format!("/{name}/hadoop-{index}"));
        assert_eq!(send(index % 2, "PUT", &format!("/files{plain}")).0, 201);
        assert_eq!(
            send(index % 2, "PUT", &format!("/webhdfs/v1{hadoop}?op=CREATE&user.name=admin")).0,
            201
        );
        for path in [plain, hadoop] {
            assert_eq!(admin.stat(&path).await.unwrap().owner, name);
        }
    }
    for path in ["/files/ann/plain-0", "/webhdfs/v1/ann/plain-0?op=OPEN&user.name=ann"] {
        assert_eq!(send(0, "GET", path), (200, "text".to_owned()));
        assert_eq!(send(1, "GET", path).0, 403);
    }
    assert_contains(
        &send(1, "GET", "/webhdfs/v1/bob?op=LISTSTATUS&doas=ann").1,
        "bob cannot act as ann",
    );

    let open = |token: &str| {
        curl(
            &cluster,
            &["--location", &format!("{server}/webhdfs/v1/ann/plain-0?op=OPEN&delegation={token}")],
        )
    };
    assert_eq!(open(&token(0)), (200, "text".to_owned()));
    assert_contains(&open(&token(1)).1, "AccessControlException");
    assert_contains(&open("AAAA").1, "InvalidToken");
    admin.revoke_access_key("ann", None).await.unwrap();
    assert_contains(&open(&token(0)).1, "revoked");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_ends_with_a_logout_or_with_its_key() {
    let cluster = start(1, "").await;
    let server = format!("https://{}", cluster.namenodes[0].http.as_ref().unwrap());
    let key = add_user(&cluster, "ann").await.0.key.expose();
    let login = format!("{server}/api/login");
    let log_in = || {
        let (status, head) =
            curl(&cluster, &["--include", "--data", "", "--header", &bearer(&key), &login]);
        assert_eq!(status, 204);
        assert_contains(&head, "HttpOnly; Secure; SameSite=Strict");
        assert!(!head.contains(&key));
        format!("Cookie: {}", head.split_once("set-cookie: ").unwrap().1.split_once(';').unwrap().0)
    };
    let send = |cookie: &str, method: &str, path: &str, header: &str| {
        curl(
            &cluster,
            &[
                "--header",
                cookie,
                "--header",
                header,
                "--request",
                method,
                &format!("{server}{path}"),
            ],
        )
    };
    let first = log_in();
    let second = log_in();
    let own = format!("Origin: {server}");
    assert_contains(&send(&first, "GET", "/api/server", &own).1, r#""user":"ann""#);
    assert_eq!(send(&first, "MKCOL", "/files/ann/new", "Origin: https://other.example").0, 403);
    assert_eq!(send(&first, "MKCOL", "/files/ann/new", &own).0, 201);
    assert_eq!(send(&first, "POST", "/api/login", &own).0, 401);

    assert_eq!(send(&first, "POST", "/api/logout", &own).0, 204);
    assert_eq!(send(&first, "GET", "/files/ann", &own).0, 401);
    assert_eq!(send(&second, "GET", "/files/ann", &own).0, 200);
    cluster.doldam_ok(&["admin", "key", "revoke", "ann", "--all"]);
    assert_eq!(send(&second, "GET", "/files/ann", &own).0, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operators_certificate_is_served_and_reloaded() {
    let cluster = start(0, "").await;
    let file = |name: &str| cluster.folder().join(name).to_str().unwrap().to_owned();
    let issue = |copy: &str| {
        let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let pem = |kind: &str, der: &[u8]| {
            let lines: Vec<String> = der.chunks(48).map(|line| BASE64.encode(line)).collect();
            format!("-----BEGIN {kind}-----\n{}\n-----END {kind}-----\n", lines.join("\n"))
        };
        fs::write(file("key.pem"), pem("PRIVATE KEY", &issued.signing_key.serialize_der()))
            .unwrap();
        for name in ["chain.pem", copy] {
            fs::write(file(name), pem("CERTIFICATE", issued.cert.der())).unwrap();
        }
    };
    issue("first.pem");
    let options = ["--https-certificate", "chain.pem", "--https-key", "key.pem"];
    let (_gateway, address) = start_gateway(&cluster, "gateway", &options).await;
    let status = |ca: &str| {
        curl(&cluster, &["--cacert", &file(ca), &format!("https://{address}/api/server")]).0
    };
    assert_eq!(status("first.pem"), 401);
    issue("second.pem");
    cluster
        .until("the new certificate is served", || async {
            (status("second.pem") == 401).then_some(())
        })
        .await;
    assert_eq!(status("first.pem"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_server_accepts_a_session_until_one_of_them_ends_it() {
    let cluster = start(0, "").await;
    let first = cluster.namenodes[0].http.clone().unwrap();
    let (_gateway, second) = start_gateway(&cluster, "gateway", &[]).await;
    let ann = add_user(&cluster, "ann").await.0;
    let send = |server: &str, method: &str, route: &str, header: &str| {
        let url = format!("https://{server}/api/{route}");
        curl(&cluster, &["-i", "-X", method, "-H", "Host: balancer", "-H", header, &url])
    };
    let log_in = |key: &AccessKey| {
        let head = send(&first, "POST", "login", &bearer(&key.expose())).1;
        format!("Cookie: {}", head.split_once("set-cookie: ").unwrap().1.split_once(';').unwrap().0)
    };
    let cookie = log_in(&ann.key);
    assert_contains(&send(&second, "GET", "server", &cookie).1, r#""user":"ann""#);

    assert_eq!(send(&first, "POST", "login", &bearer(cookie.split_once('=').unwrap().1)).0, 401);
    assert_contains(&send(&first, "POST", "keys?user=ann", &cookie).1, "a session cannot");

    assert_eq!(send(&second, "POST", "logout", &cookie).0, 204);
    assert_eq!(send(&first, "GET", "server", &cookie).0, 401);
    assert_eq!(send(&first, "POST", "logout", &cookie).0, 204);

    let cookie = log_in(&ann.key);
    cluster.doldam_ok(&["admin", "user", "disable", "ann"]);
    cluster.doldam_ok(&["admin", "user", "enable", "ann"]);
    assert_eq!(send(&first, "GET", "server", &cookie).0, 401);

    let token = cluster.client().await.derive_key(SESSION_LIFETIME).await.unwrap();
    let cookie = log_in(&token.key);
    assert_eq!(send(&first, "GET", "server", &cookie).0, 200);
    assert_eq!(send(&second, "GET", "server", &cookie).0, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_superusers_session_revokes_keys_but_creates_no_credentials() {
    let cluster = start(0, "").await;
    add_user(&cluster, "ann").await;
    let mut session = cluster.own_credentials().unwrap();
    session.key.secret = Secret([1; 32]);
    cluster.client().await.start_session(&session.key.secret).await.unwrap();
    let login = format!("https://{}/api/login", cluster.namenodes[0].http.as_ref().unwrap());
    assert_eq!(
        curl(&cluster, &["-X", "POST", "-H", &bearer(&session.key.expose()), &login]).0,
        401
    );

    let client = cluster.client_with(session).await.unwrap();
    for error in [
        client.derive_key(SESSION_LIFETIME).await.unwrap_err(),
        client.s3_key_with(S3KeyRequest::default()).await.unwrap_err(),
        client.create_access_key("ann", None).await.unwrap_err(),
        client.create_join_token(ServerRole::Namenode, SESSION_LIFETIME, 1).await.unwrap_err(),
        client.set_user("ann", UserChange::default()).await.unwrap_err(),
        client.forget_datanode("1", false).await.unwrap_err(),
    ] {
        assert_contains(&error.to_string(), "a session cannot");
    }
    client.cluster_status().await.unwrap();
    client.revoke_access_key("ann", None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_superuser_creates_and_revokes_keys_and_both_are_audited() {
    let directory = tempfile::tempdir().unwrap();
    let audit = directory.path().join("audit.log");
    let cluster = start(0, &format!("audit_log = \"{}\"", audit.display())).await;
    let server = cluster.namenodes[0].http.clone().unwrap();
    let (_gateway, read_only) = start_gateway(&cluster, "gateway", &["--read-only"]).await;
    add_user(&cluster, "ann").await;
    let admin = bearer(&cluster.own_credentials().unwrap().key.expose());
    let send_from = |site: &str, to: &str, method: &str, route: &str| {
        let origin = format!("Origin: https://{site}");
        let url = format!("https://{to}/api/{route}");
        curl(&cluster, &["-X", method, "-H", &admin, "-H", &origin, &url])
    };
    let send = |method: &str, route: &str| send_from(&server, &server, method, route);
    assert_eq!(send("POST", "keys?user=an").0, 404);
    assert_eq!(send("POST", "keys?user=ann&expires_in=soon").0, 400);
    assert_eq!(send("POST", "keys?user=ann&expires_in=90").0, 400);
    assert_eq!(send("DELETE", "keys?user=ann&id=").0, 400);

    let create = "keys?user=ann&expires_in=1h";
    let created: Value = serde_json::from_str(&send("POST", create).1).unwrap();
    let credentials: Credentials = created["credentials"].as_str().unwrap().parse().unwrap();
    let id = credentials.key.id();
    let revoke = format!("keys?user=ann&id={id}");
    for (method, route) in [("POST", create), ("DELETE", revoke.as_str())] {
        assert_contains(&send_from("other.example", &server, method, route).1, "cross-site");
        assert_contains(&send_from(&read_only, &read_only, method, route).1, "read-only");
    }
    let users: Value = serde_json::from_str(&send("GET", "users?filter=ann").1).unwrap();
    let keys = users["entries"][0]["keys"].as_array().unwrap();
    assert_eq!((keys.len(), keys[1]["expires_ms"].is_u64()), (2, true));

    let ann = cluster.client_with(credentials).await.unwrap();
    assert_eq!(send("DELETE", &revoke).0, 204);
    assert!(ann.who_am_i().await.is_err());
    for action in ["create key", "revoke key"] {
        let is_audited = || async {
            let words = [action, id.as_str(), "forwarded_for"];
            let text = fs::read_to_string(&audit).unwrap();
            text.lines().any(|line| words.iter().all(|word| line.contains(*word))).then_some(())
        };
        cluster.until(action, is_audited).await;
    }
}
