//! Tests `namenode publish-secrets`, and servers that wait for a token in a mounted Secret.

mod api;

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::BASE64;
use doldam_client::security::{JoinToken, ServerRole};
use doldam_client::{Client, Credentials};
use doldam_datanode::DatanodeConfig;
use doldam_integration_tests::cluster::process::Server;
use doldam_integration_tests::cluster::{Cluster, DEADLINE};
use doldam_namenode::NamenodeConfig;
use doldam_runtime::Seams;
use doldam_runtime::net::RealNet;
use doldam_runtime::security::{
    Enrollment, Identity, ServerDescription, TokenSource, https_request,
};
use doldam_runtime::tasks::BackgroundTasks;
use rcgen::date_time_ymd;
use tonic::codegen::http::Request;

use self::api::{ACCOUNT_TOKEN, Change, MockApi, Patches};
use super::{assert_contains, curl, identity_in, launch, start, wait_for_log};

const WAIT: &str = "--wait-for-join-token";

fn run(cluster: &Cluster, name: &str, line: &str) -> Server {
    launch(cluster, name, &line.split_whitespace().collect::<Vec<_>>(), None)
}

fn publisher(cluster: &Cluster, api: &MockApi, name: &str, options: &str) -> Server {
    let line = format!(
        "namenode publish-secrets -vv --secret-prefix test --service-account-dir account --api-server {} \
         --namenode {} {options}",
        api.address,
        cluster.address()
    );
    run(cluster, name, &line)
}

/// Starts a server with the directory `name`, whose token is in the Secret that is mounted at `COMMAND-secret`.
fn server(cluster: &Cluster, command: &str, name: &str, options: &str) -> Server {
    let flag = if command == "namenode" { "--join" } else { "--namenode" };
    let line = format!(
        "{command} --dir {name} --join-token-file {command}-secret/token {flag} {} --listen 127.0.0.1:0 {options}",
        cluster.address()
    );
    run(cluster, name, &line)
}

/// Replaces a mounted token like the kubelet: by renaming a link to a new directory. The mode is that of `fsGroup`.
fn mount(cluster: &Cluster, command: &str, token: &str) {
    let version = tempfile::tempdir_in(cluster.folder()).unwrap().keep();
    fs::write(version.join("token"), token).unwrap();
    fs::set_permissions(version.join("token"), fs::Permissions::from_mode(0o440)).unwrap();
    let link = cluster.folder().join("link");
    symlink(version, &link).unwrap();
    fs::rename(link, cluster.folder().join(format!("{command}-secret"))).unwrap();
}

async fn count_keys(client: &Client) -> usize {
    client.list_users("").await.unwrap().iter().map(|user| user.keys.len()).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_api_server_needs_the_right_name_and_dates_even_as_its_own_ca() {
    let cases: [(Change, &str); 4] = [
        (|_| {}, "401"),
        (|it| it.not_after = date_time_ymd(2000, 1, 1), "expired"),
        (|it| it.not_before = date_time_ymd(3000, 1, 1), "not valid yet"),
        (|it| it.subject_alt_names.clear(), "not valid for name"),
    ];
    let account = tempfile::tempdir().unwrap();
    for (change, expected) in cases {
        for is_own_ca in [false, true] {
            let api = MockApi::start_with(account.path(), is_own_ca, change).await;
            let ca = fs::read(account.path().join("ca.crt")).unwrap();
            let sent = https_request(&RealNet, &api.address, &ca, Request::default(), 100);
            let outcome = match Box::pin(sent).await {
                Ok(response) => response.status().to_string(),
                Err(error) => error.to_string(),
            };
            assert_contains(&outcome, expected);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_publishers_agree_and_follow_rotations() {
    let cluster = start(0, "").await;
    let admin = cluster.client().await;
    let api = MockApi::start(&cluster.folder().join("account"), false).await;
    api.state.lock().patches = Patches::Refused;
    let mut publishers =
        ["a", "b", "c"].map(|name| publisher(&cluster, &api, name, "--dir namenode --once"));
    for publisher in &publishers {
        wait_for_log(&cluster, publisher, "cannot patch the Secret test-admin: 422").await;
    }
    assert_eq!(count_keys(&admin).await, 1, "a refused publisher creates no key");
    api.state.lock().patches = Patches::Lost;
    let each_has_one = || async { (count_keys(&admin).await == 4).then_some(()) };
    cluster.until("each publisher has created a key", each_has_one).await;
    for publisher in &publishers {
        wait_for_log(&cluster, publisher, "cannot patch the Secret test-admin: 503").await;
    }
    api.state.lock().patches = Patches::AppliedButReportedAsFailed;
    for publisher in &mut publishers {
        assert_eq!(publisher.wait_for_exit().await, 0);
    }
    assert_eq!(api.state.lock().applied, 4);
    let text = api.text("admin", "admin.credentials");
    let first: Credentials = text.parse().unwrap();
    let keys = count_keys(&cluster.client_with(first.clone()).await.unwrap()).await;
    assert_eq!(keys, 2, "only the founder's key and the published one remain");
    let key_file = cluster.namenodes[0].dir.join("security/cluster.key");
    let cluster_key = BASE64.encode(&fs::read(&key_file).unwrap());
    for secret in [
        "doldam-key-",
        "doldam-join-",
        ACCOUNT_TOKEN,
        &cluster_key,
        &BASE64.encode(text.as_bytes()),
    ] {
        assert!(publishers.iter().all(|it| !it.log().contains(secret)), "{secret} was logged");
    }

    api.state.lock().patches = Patches::Applied;
    admin.revoke_access_key("admin", Some(&first.key.id())).await.unwrap();
    for change in
        [&["rotate", "cluster-key"][..], &["rotate", "ca"], &["retire-ca"], &["revoke-join-tokens"]]
    {
        cluster.doldam_ok(&[&["admin", "security"][..], change].concat());
        publishers[0].restart();
        assert_eq!(publishers[0].wait_for_exit().await, 0);
    }
    assert_eq!(api.bytes("admin", "cluster.key"), fs::read(&key_file).unwrap());
    let second: Credentials = api.text("admin", "admin.credentials").parse().unwrap();
    assert_eq!(second.roots, identity_in(&cluster.namenodes[0].dir).roots);
    assert!(second.expose().ends_with(&api.text("admin", "ca.crt")));
    assert!(api.text("admin", "ca.crt").starts_with("-----BEGIN CERTIFICATE"));
    cluster.client_with(second).await.unwrap();
    mount(&cluster, "datanode", &api.text("datanode-token", "token"));
    let _datanode = server(&cluster, "datanode", "new", "");
    cluster.wait_until_live(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_publisher_waits_and_never_overwrites_another_cluster() {
    let cluster = start(0, "").await;
    let account = cluster.folder().join("account");
    let api = MockApi::start(&account, true).await;
    api.state.lock().patches = Patches::OvertakenByAnotherCluster;
    let ca = fs::read(account.join("ca.crt")).unwrap();
    fs::write(account.join("ca.crt"), cluster.own_credentials().unwrap().roots_pem()).unwrap();
    fs::write(account.join("token"), "expired").unwrap();

    let mut publisher = publisher(&cluster, &api, "publisher", "--dir late");
    wait_for_log(&cluster, &publisher, "late has no certificate").await;
    symlink("namenode", cluster.folder().join("late")).unwrap();
    wait_for_log(&cluster, &publisher, "invalid peer certificate").await;
    assert_eq!(api.state.lock().requests, 0);
    fs::write(account.join("ca.crt"), ca).unwrap();
    wait_for_log(&cluster, &publisher, "401 Unauthorized").await;
    fs::write(account.join("token"), ACCOUNT_TOKEN).unwrap();
    wait_for_log(&cluster, &publisher, "test-admin belongs to cluster abab").await;
    publisher.terminate();
    assert_eq!(publisher.wait_for_exit().await, 0);
    assert_eq!(api.state.lock().applied, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_wait_for_a_valid_token_only_if_told_to() {
    let cluster = start(0, "").await;
    let admin = cluster.client().await;
    let roles = [
        ("datanode", ServerRole::Datanode),
        ("web", ServerRole::Gateway),
        ("namenode", ServerRole::Namenode),
    ];
    let mut servers = Vec::new();
    for (command, role) in roles {
        let name = format!("new-{command}");
        assert_eq!(server(&cluster, command, &name, "").wait_for_exit().await, 2);
        let mut waiting = server(&cluster, command, &name, WAIT);
        wait_for_log(&cluster, &waiting, "No such file").await;
        waiting.terminate();
        assert_eq!(waiting.wait_for_exit().await, 0);

        mount(&cluster, command, "");
        assert_eq!(server(&cluster, command, &name, "").wait_for_exit().await, 2);
        waiting.restart();
        wait_for_log(&cluster, &waiting, "token is empty").await;
        let expired = admin.create_join_token(role, Duration::from_millis(1), 1).await.unwrap();
        let has_expired =
            || async { (admin.security_status().await.ok()?.join_tokens == 0).then_some(()) };
        cluster.until("the token expires", has_expired).await;
        mount(&cluster, command, &expired.expose());
        servers.push(waiting);
    }
    for (waiting, (command, role)) in servers.iter().zip(roles) {
        wait_for_log(&cluster, waiting, "has expired").await;
        assert_eq!(
            server(&cluster, command, &format!("refused-{command}"), "").wait_for_exit().await,
            3
        );
        mount(&cluster, command, &cluster.join_token(role.name()));
    }
    cluster.wait_until_live(1).await;
    for waiting in &servers {
        assert!(!wait_for_log(&cluster, waiting, " ready at ").await.contains("doldam-join-"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_libraries_ignore_a_token_file_by_default() {
    let dir = tempfile::tempdir().unwrap();
    let tasks = BackgroundTasks::default();
    let config = NamenodeConfig {
        dir: dir.path().join("namenode"),
        listen: "127.0.0.1:0".to_owned(),
        join_token_file: Some(dir.path().join("missing")),
        ..NamenodeConfig::default()
    };
    let namenode = doldam_namenode::run(config, Seams::system(), &tasks, None).await.unwrap();
    let namenodes = vec![namenode.local_addr().to_owned()];
    let config = DatanodeConfig {
        dirs: vec![dir.path().join("datanode")],
        listen: "127.0.0.1:0".to_owned(),
        namenodes,
        ..DatanodeConfig::default()
    };
    let datanode = doldam_datanode::run(config, Seams::system(), &tasks).await.unwrap();
    tokio::time::timeout(DEADLINE, datanode.registered()).await.unwrap();
    tasks.shutdown(DEADLINE).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watched_token_readmits_a_forgotten_key_but_not_a_revoked_one() {
    let mut cluster = start(0, "").await;
    mount(&cluster, "datanode", &cluster.join_token("datanode"));
    let metadata = cluster.namenodes[0].dir.clone();
    let copy = cluster.folder().join("copy");
    assert!(cluster.namenode.stop());
    assert!(Command::new("cp").arg("-a").args([&metadata, &copy]).status().unwrap().success());
    cluster.namenode.restart();

    let dir = cluster.folder().to_owned();
    let seams = Seams::system();
    let tokens = TokenSource::new(&seams.disk, None, Some(&dir.join("datanode-secret/token")));
    let identity = Arc::new(Identity::open(seams.disk, std::slice::from_ref(&dir)).unwrap());
    let description = ServerDescription {
        role: ServerRole::Datanode,
        address: "pod:8030".to_owned(),
        node_uuid: vec![7_u8; 16].into(),
        host_names: Vec::new(),
    };
    let mut enrollment =
        Enrollment::new(identity, seams.net, description, &[cluster.address().to_owned()]);
    tokio::time::timeout(DEADLINE, enrollment.refresh_from(&tokens, None)).await.unwrap().unwrap();
    let key = identity_in(&dir).private_key;

    // The copy knows the token, but not the key that enrolled with it.
    cluster.namenode.kill();
    fs::remove_dir_all(&metadata).unwrap();
    fs::rename(copy, metadata).unwrap();
    cluster.namenode.restart();
    let admin = cluster.client().await;
    enrollment.refresh_from(&tokens, None).await.unwrap();

    admin.revoke_server("pod:8030").await.unwrap();
    mount(&cluster, "datanode", &cluster.join_token("datanode"));
    let refusal = enrollment.refresh_from(&tokens, None).await.unwrap_err();
    assert_contains(&refusal.to_string(), "this server was revoked");
    assert_eq!(identity_in(&dir).private_key, key);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scaled_down_datanode_loses_its_key_and_returns_with_a_watched_token() {
    let cluster = start(1, "").await;
    mount(&cluster, "datanode", &cluster.join_token("datanode"));
    let mut pod = server(&cluster, "datanode", "pod", &format!("{WAIT} --name dn-0"));
    let scale_down = |pod: &mut Server| {
        cluster.doldam_ok(&["admin", "scale", "--wait", "--force", "dn=0"]);
        pod.kill();
        cluster.doldam_ok(&["admin", "scale", "--wait", "--forget", "dn=0"]);
    };
    cluster.wait_until_live(2).await;
    scale_down(&mut pod);
    cluster.doldam_ok(&["admin", "security", "revoke-join-tokens"]);
    pod.restart();
    wait_for_log(&cluster, &pod, "join token has expired or was revoked").await;
    assert_eq!(cluster.client().await.report().await.unwrap().datanodes.len(), 1);

    mount(&cluster, "datanode", &cluster.join_token("datanode"));
    cluster.wait_until_live(2).await;

    // Scaling down must not lift a revocation.
    cluster.doldam_ok(&["admin", "security", "revoke", "dn-0"]);
    scale_down(&mut pod);
    pod.restart();
    wait_for_log(&cluster, &pod, "this server was revoked").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_request_does_not_cost_a_datanode_its_key() {
    let mut cluster = start(1, "").await;
    cluster.datanodes[0].server.kill();
    let dir = &cluster.datanodes[0].dir;
    let key = identity_in(dir).private_key;
    let seams = Seams::system();
    let identity = Arc::new(Identity::open(seams.disk, std::slice::from_ref(dir)).unwrap());
    let without_address =
        ServerDescription { role: ServerRole::Datanode, ..ServerDescription::default() };
    let mut enrollment =
        Enrollment::new(identity, seams.net, without_address, &[cluster.address().to_owned()]);
    let unused: JoinToken = cluster.join_token("datanode").parse().unwrap();
    let refusal = Box::pin(enrollment.refresh(Some(&unused))).await.unwrap_err();
    assert_contains(&refusal.to_string(), "expected HOST:PORT");
    assert_eq!(identity_in(dir).private_key, key);
}

#[tokio::test(flavor = "multi_thread")]
async fn replaced_pods_keep_working_with_new_addresses_and_modes() {
    let cluster = start(0, "").await;
    mount(&cluster, "datanode", &cluster.join_token("datanode"));
    mount(&cluster, "web", &cluster.join_token("gateway"));
    let mut datanode = server(&cluster, "datanode", "volume", WAIT);
    cluster.wait_until_live(1).await;
    let client = cluster.client().await;
    let contents = vec![7_u8; 200_000];
    client.write("/file", &contents).await.unwrap();
    assert!(datanode.stop());
    let volume = cluster.folder().join("volume");
    let key = identity_in(&volume).private_key;
    for (path, mode) in [("", 0o2770), ("security", 0o2770), ("security/identity", 0o660)] {
        fs::set_permissions(volume.join(path), fs::Permissions::from_mode(mode)).unwrap();
    }
    mount(&cluster, "datanode", &cluster.join_token("datanode"));
    datanode.restart();
    let read = || async { client.read("/file").await.ok() };
    assert!(cluster.until("the file is readable", read).await == contents);
    assert_eq!(identity_in(&volume).private_key, key);
    assert_eq!(fs::metadata(&volume).unwrap().permissions().mode() & 0o777, 0o700);

    // Each gateway starts with an empty directory, and a token from before the CA's rotation.
    cluster.doldam_ok(&["admin", "security", "rotate", "ca"]);
    for pod in ["first", "second"] {
        let mut gateway =
            server(&cluster, "web", pod, &format!("{WAIT} --http-name files.lake.svc"));
        let log = wait_for_log(&cluster, &gateway, "web ready at ").await;
        let address = log.split_once("web ready at ").unwrap().1.split_whitespace().next().unwrap();
        let route = format!("::{address}");
        let (status, output) =
            curl(&cluster, &["--connect-to", &route, "https://files.lake.svc/livez"]);
        assert_eq!(status, 200, "{output}");
        client.revoke_server(address).await.unwrap();
        assert_ne!(gateway.wait_for_exit().await, 0);
        assert_contains(&gateway.log(), "this server was revoked");
    }
}
