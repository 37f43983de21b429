//! Tests that HTTP requests run as the authenticated user, whether the key comes in a header, a session or a Hadoop
//! token.

use std::fs;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use doldam_hadoop::delegation::{self, Scheme};

use super::{add_user, assert_contains, bearer, curl, start, start_gateway};

#[tokio::test(flavor = "multi_thread")]
async fn uploads_and_downloads_act_as_the_owner_of_the_key() {
    let cluster = start(1, "").await;
    let server = format!("https://{}", cluster.namenodes[0].http.as_ref().unwrap());
    let admin = cluster.client().await;
    let users = [add_user(&cluster, "ann").await, add_user(&cluster, "bob").await];
    let token = |index: usize| {
        URL_SAFE_NO_PAD.encode(delegation::token(&users[index].0.key, Scheme::Swebhdfs, "", 0))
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
            let lines: Vec<String> = der.chunks(48).map(|line| STANDARD.encode(line)).collect();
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
