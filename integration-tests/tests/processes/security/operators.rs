//! Tests what operators and standard tools depend on: private files, audited refusals, ALPN and basic authentication.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use doldam_integration_tests::cluster::disk_fault::files_below;
use doldam_proto::id::ClusterId;
use doldam_runtime::security::Tls;
use serde_json::Value;

use super::{add_user, assert_contains, bearer, curl, start};

fn is_private(path: &Path) -> bool {
    // A file may be renamed or deleted meanwhile.
    path.metadata().map_or(true, |metadata| metadata.permissions().mode().trailing_zeros() >= 6)
}

#[tokio::test(flavor = "multi_thread")]
async fn data_and_logs_are_created_private_and_made_private_at_the_next_start() {
    let logs = tempfile::tempdir().unwrap();
    let log = logs.path().join("audit.jsonl");
    let mut cluster = start(1, &format!("audit_log = \"{}\"", log.display())).await;
    cluster.client().await.write("/f", &vec![1; 2 << 20]).await.unwrap();
    cluster.until("the audit log exists", || async { log.exists().then_some(()) }).await;
    let paths = [cluster.namenodes[0].dir.clone(), cluster.datanodes[0].dir.clone(), log];
    for path in paths[..2].iter().flat_map(|dir| files_below(dir)).chain(paths.clone()) {
        assert!(is_private(&path), "{}", path.display());
    }
    cluster.namenode.kill();
    cluster.datanodes[0].server.kill();
    for path in &paths {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    cluster.namenode.restart();
    cluster.datanodes[0].server.restart();
    cluster
        .until("all are private", || async {
            paths.iter().all(|path| is_private(path)).then_some(())
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_log_names_a_refused_key_and_records_failed_https_logins() {
    let logs = tempfile::tempdir().unwrap();
    let log = logs.path().join("audit.jsonl");
    let cluster = start(0, &format!("audit_log = \"{}\"", log.display())).await;
    let (bob, client) = add_user(&cluster, "bob").await;
    let refusal = async |is_wanted: &dyn Fn(&Value) -> bool| {
        let find = || async {
            let text = fs::read_to_string(&log).ok()?;
            let mut lines =
                text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            lines.find(|line| line["result"] == "UNAUTHENTICATED" && is_wanted(line))
        };
        cluster.until("the refusal is logged", find).await
    };
    let url = format!("https://{}/files/", cluster.namenodes[0].http.as_ref().unwrap());
    assert_eq!(curl(&cluster, &["--header", &bearer("wrong"), &url]).0, 401);
    assert!(refusal(&|line| line["forwarded_for"].is_string()).await["key"].is_null());

    cluster.doldam_ok(&["admin", "user", "disable", "bob"]);
    client.stat("/").await.unwrap_err();
    assert_eq!(refusal(&|line| line["claimed_user"] == "bob").await["key"], bob.key.id());
}

#[tokio::test(flavor = "multi_thread")]
async fn standard_clients_negotiate_http2_and_send_the_key_as_a_password() {
    let cluster = start(0, "").await;
    let rpc = format!("https://{}/", cluster.address());
    let printed = curl(&cluster, &["--http2", "--insecure", "--verbose", &rpc]).1;
    assert!(
        printed
            .lines()
            .any(|line| line.contains("ALPN") && line.contains("accepted") && line.ends_with("h2"))
    );

    let key = add_user(&cluster, "ann").await.0.key.expose();
    let url = format!(
        "https://{}/webhdfs/v1/?op=GETHOMEDIRECTORY",
        cluster.namenodes[0].http.as_ref().unwrap()
    );
    assert_contains(&curl(&cluster, &["--user", &format!("admin:{key}"), &url]).1, "/user/ann");
    assert_eq!(curl(&cluster, &["--user", "ann:wrong", &url]).0, 401);
}

#[test]
fn a_server_recognizes_that_its_certificate_is_not_valid_yet() {
    for (year, is_premature) in [(2000, false), (3000, true)] {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.not_before = rcgen::date_time_ymd(year, 1, 1);
        let chain = [params.self_signed(&key).unwrap().der().to_vec().into()];
        let tls = Tls::default();
        tls.install(ClusterId([1; 16]), &chain, &chain, &key.serialize_der()).unwrap();
        assert_eq!(tls.is_premature(), is_premature);
    }
}
