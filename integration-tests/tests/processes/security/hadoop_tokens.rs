//! Tests Hadoop clients that log in with a token, and what the namenode refuses. [`datanodes`] has the rest.

mod datanodes;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use doldam_client::security::{SecurityAction, UserChange};
use doldam_hadoop::exception::class;
use doldam_hadoop::rpc::CallId;
use doldam_hadoop::wire;
use doldam_hadoop::wire::safe_mode_request::Action;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::{Cluster, DEADLINE};
use doldam_integration_tests::hadoop_client::connection::Connection;
use doldam_integration_tests::hadoop_client::login::{self, Token};
use doldam_integration_tests::hadoop_client::{
    Client, Config, CreateOptions, Error, Event, encode,
};
use doldam_proto::security::AccessKey;
use doldam_runtime::net::RealNet;
use doldam_runtime::random::SystemRandom;
use prost::Message;

use super::{add_user, assert_contains, start};

const HOUR: Duration = Duration::from_hours(1);
const OPTIONS: CreateOptions =
    CreateOptions { overwrite: false, replication: 2, block_bytes: 128 << 10 };

fn allow(cluster: &Cluster) {
    cluster.doldam_ok(&["admin", "security", "allow", "hadoop-tokens"]);
}

pub(super) fn client_with(cluster: &Cluster, token: AccessKey) -> Client {
    let namenodes = cluster.address().split(',').map(str::to_owned).collect();
    let config =
        Config { token: Some(token), is_best_effort: true, ..Config::new(namenodes, "nobody") };
    let observer = Rc::new(|event, details: &str| assert_ne!(event, Event::Violation, "{details}"));
    Client::new(Arc::new(RealNet), Arc::new(SystemRandom), config, observer)
}

/// Creates a user with the directory `/NAME`, and returns a token of that user.
async fn token_of(cluster: &Cluster, name: &str) -> AccessKey {
    add_user(cluster, name).await.1.derive_key(HOUR).await.unwrap().key
}

async fn connect(address: &str) -> Connection {
    Connection::open(&RealNet, address, DEADLINE).await.unwrap()
}

async fn log_in(address: &str, token: &Token) -> Result<Connection, Error> {
    let mut connection = connect(address).await;
    login::to_namenode(&mut connection, token).await.map(|()| connection)
}

/// Makes a call, and returns the message of its exception, which is empty if it succeeds.
async fn call(
    connection: &mut Connection,
    method: &str,
    request: &impl Message,
) -> Result<String, Error> {
    connection.send(&encode::call(&CallId::default(), method, &request.encode_to_vec())).await?;
    Ok(connection.response().await?.0.exception_message().to_owned())
}

fn path(path: &str) -> wire::PathRequest {
    wire::PathRequest { path: path.to_owned() }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn a_stream_outlives_its_block_tokens_the_keys_and_the_leader() {
    let layout = Layout::new(3).namenodes(3).secure().settings("block_token_lifetime = \"2s\"");
    let mut cluster = Cluster::start_as(layout).await;
    allow(&cluster);
    let ann = client_with(&cluster, token_of(&cluster, "ann").await);
    let content = bytes(1, 400_000);
    let mut writer = ann.create("/ann/log", OPTIONS).await.unwrap();
    writer.write(&content[..1000]).await.unwrap();
    writer.flush(false).await.unwrap();
    let stale = ann.open("/ann/log").await.unwrap().unwrap();
    let key = ann.encryption_key().await.unwrap();
    let has_expired = || async {
        let mut connection = connect(&cluster.datanodes[0].address).await;
        login::to_datanode(&mut connection, &key).await.err()
    };
    cluster.until("a login that is newer than the reader's tokens expires", has_expired).await;
    assert!(stale.read_all().await.unwrap() == content[..1000]);

    for key in ["block-key", "block-key", "cluster-key", "ca"] {
        cluster.doldam_ok(&["admin", "security", "rotate", key]);
    }
    cluster.until("the first tokens are invalid", || async { stale.read_all().await.err() }).await;
    let leader = cluster.wait_for_leader(&[0, 1, 2]).await;
    cluster.server(leader).kill();
    writer.write(&content[1000..2000]).await.unwrap();
    writer.flush(true).await.unwrap();
    assert!(cluster.client().await.read("/ann/log").await.unwrap() == content[..2000]);

    writer.interrupt_at(1);
    writer.write(&content[2000..300_000]).await.unwrap();
    writer.close().await.unwrap();
    let mut writer = ann.append("/ann/log").await.unwrap();
    writer.write(&content[300_000..]).await.unwrap();
    writer.close().await.unwrap();
    assert!(ann.open("/ann/log").await.unwrap().unwrap().read_all().await.unwrap() == content);
    assert!(cluster.client().await.read("/ann/log").await.unwrap() == content);
    assert_eq!(cluster.client().await.stat("/ann/log").await.unwrap().owner, "ann");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_namenode_refuses_every_kind_of_invalid_token() {
    let (cluster, foreign) = (start(0, "").await, start(0, "").await);
    let ((credentials, ann), admin) = (add_user(&cluster, "ann").await, cluster.client().await);
    let valid = Token::of(&ann.derive_key(HOUR).await.unwrap().key);
    let refusal =
        async |token: &Token| log_in(cluster.address(), token).await.err().map(|it| it.to_string());
    assert_contains(&refusal(&valid).await.unwrap(), "security allow hadoop-tokens");
    allow(&cluster);
    assert_eq!(refusal(&valid).await, None);

    let short = Token::of(&ann.derive_key(Duration::from_millis(1)).await.unwrap().key);
    assert_contains(&cluster.until("the token expires", || refusal(&short)).await, "has expired");
    let mut invalid =
        vec![Token::of(&token_of(&foreign, "ann").await), Token::of(&credentials.key)];
    invalid.push(Token { password: [0; 32], ..valid.clone() });
    for index in 0..valid.identifier.len() {
        let mut altered = valid.clone();
        altered.identifier[index] ^= 1;
        invalid.push(altered);
    }
    for token in &invalid {
        assert_contains(&refusal(token).await.unwrap(), class::INVALID_TOKEN);
    }

    let mut plain = connect(cluster.address()).await;
    plain.send(&encode::greeting("ann")).await.unwrap();
    assert_contains(&call(&mut plain, "getFileInfo", &path("/")).await.unwrap(), "--with-token");
    let mut proxy = log_in(cluster.address(), &valid).await.unwrap();
    proxy.send(&encode::context("admin")).await.unwrap();
    assert_contains(
        proxy.response().await.unwrap().0.exception_message(),
        "ann cannot act as admin",
    );

    admin.change_security(SecurityAction::RotateCredentialKey).await.unwrap();
    assert_contains(&refusal(&valid).await.unwrap(), "was revoked");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_access_applies_to_the_next_call_of_an_open_connection() {
    let cluster = start(0, "").await;
    allow(&cluster);
    let (admin, root) = (cluster.client().await, path("/"));
    let open = async |key: &AccessKey| {
        let mut connection = log_in(cluster.address(), &Token::of(key)).await?;
        connection.send(&encode::context(&key.user)).await?;
        call(&mut connection, "getFileInfo", &root).await.map(|_| connection)
    };

    let mut ann = open(&token_of(&cluster, "ann").await).await.unwrap();
    let mut bob = open(&token_of(&cluster, "bob").await).await.unwrap();
    let (_, eve) = add_user(&cluster, "eve").await;
    assert_contains(
        &call(&mut ann, "getFileInfo", &path("/bob/a")).await.unwrap(),
        "Permission denied",
    );
    cluster.doldam_ok(&["setfacl", "-m", "group:team:r-x", "/bob"]);
    cluster.doldam_ok(&["admin", "group", "add", "team", "ann"]);
    assert_eq!(call(&mut ann, "getFileInfo", &path("/bob/a")).await.unwrap(), "");

    admin.revoke_access_key("ann", None).await.unwrap();
    assert_ne!(call(&mut ann, "getFileInfo", &root).await, Ok(String::new()));
    assert_eq!(call(&mut bob, "getFileInfo", &root).await.unwrap(), "");
    admin
        .set_user("bob", UserChange { disabled: Some(true), ..UserChange::default() })
        .await
        .unwrap();
    bob.until_closed().await.unwrap();

    // Nothing announces an expiry, so only the check of each call finds it.
    let briefly =
        || async { open(&eve.derive_key(Duration::from_secs(2)).await.unwrap().key).await.ok() };
    let expiring = tokio::sync::Mutex::new(cluster.until("a short token logs in", briefly).await);
    let refused = || async {
        Some(call(&mut *expiring.lock().await, "getFileInfo", &root).await.unwrap())
            .filter(|it| !it.is_empty())
    };
    assert_contains(
        &cluster.until("the token expires", refused).await,
        "the token of eve has expired",
    );

    let mut eve = open(&eve.derive_key(HOUR).await.unwrap().key).await.unwrap();
    cluster.doldam_ok(&["admin", "security", "deny", "hadoop-tokens"]);
    assert_ne!(call(&mut eve, "getFileInfo", &root).await, Ok(String::new()));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_member_lets_the_token_of_a_superuser_administer_the_cluster() {
    let cluster = Cluster::start_as(Layout::new(0).namenodes(3).secure()).await;
    allow(&cluster);
    let admin = cluster.client().await;
    let token = Token::of(&admin.derive_key(HOUR).await.unwrap().key);
    for namenode in &cluster.namenodes {
        let logged_in = || async { log_in(&namenode.address, &token).await.ok() };
        let mut connection = cluster.until("the member knows the token", logged_in).await;
        connection.send(&encode::context("admin")).await.unwrap();
        let [get, enter] = [Action::Get, Action::Enter]
            .map(|action| wire::SafeModeRequest { action: action.into() });
        assert_eq!(call(&mut connection, "setSafeMode", &get).await.unwrap(), "");
        assert_contains(
            &call(&mut connection, "setSafeMode", &enter).await.unwrap(),
            "a token cannot",
        );
        assert_contains(
            &call(&mut connection, "saveNamespace", &wire::Empty {}).await.unwrap(),
            "a token cannot",
        );
    }
    assert!(!admin.cluster_status().await.unwrap().safe_mode);
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_retries_and_quotas_belong_to_their_user() {
    let cluster = start(2, "").await;
    allow(&cluster);
    let tokens = [token_of(&cluster, "ann").await, token_of(&cluster, "bob").await];
    let [ann, bob] = tokens.clone().map(|token| client_with(&cluster, token));
    let mut writer = ann.create("/ann/open", OPTIONS).await.unwrap();
    let (client, file_id) = (ann.name().to_owned(), writer.status().file_id);
    let add = wire::AddBlockRequest { client: client.clone(), file_id, ..Default::default() };
    assert!(bob.call::<wire::Empty>("addBlock", &add).await.unwrap_err().is(class::LEASE_EXPIRED));
    let complete = wire::CompleteRequest { client, file_id, ..Default::default() };
    assert!(
        bob.call::<wire::Empty>("complete", &complete).await.unwrap_err().is(class::LEASE_EXPIRED)
    );
    writer.write(b"data").await.unwrap();
    writer.close().await.unwrap();

    // The same bytes from another user are not a retry.
    let id = CallId { client: vec![1; 16].into(), number: 1, retries: Some(0) };
    let create =
        encode::call(&id, "create", &ann.create_request("/ann/second", OPTIONS).encode_to_vec());
    for (key, expected) in tokens.iter().zip(["", class::ACCESS_CONTROL]) {
        let mut connection = log_in(cluster.address(), &Token::of(key)).await.unwrap();
        connection.send(&[encode::context(&key.user), create.clone()].concat()).await.unwrap();
        assert_eq!(connection.response().await.unwrap().0.exception_class(), expected);
    }

    cluster.doldam_ok(&["quota", "set", "--owner", "bob", "--space", "300KiB"]);
    let mut writer = bob.create("/bob/large", OPTIONS).await.unwrap();
    let written = async {
        writer.write(&bytes(2, 300_000)).await?;
        writer.close().await
    };
    assert_contains(&written.await.unwrap_err().to_string(), class::SPACE_QUOTA);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_calls_and_responses_are_encrypted_whole() {
    let cluster = start(0, "").await;
    allow(&cluster);
    let (_, native) = add_user(&cluster, "ann").await;
    let ann = client_with(&cluster, native.derive_key(HOUR).await.unwrap().key);
    for index in 0..200 {
        native.mkdir(&format!("/ann/{index:0>250}"), false).await.unwrap();
    }
    let request = wire::ListingRequest { path: "/ann".to_owned(), ..Default::default() };
    let listing: wire::ListingResponse = ann.call("getListing", &request).await.unwrap();
    assert_eq!(listing.page.unwrap().entries.len(), 200);
    assert!(ann.status(&"/a".repeat(100_000)).await.unwrap_err().is(class::INVALID_PATH));
}

#[tokio::test(flavor = "multi_thread")]
async fn hadoop_conf_writes_a_private_token_and_replaces_only_a_token() {
    let cluster = start(0, "").await;
    let (directory, token) = (cluster.folder().join("conf"), cluster.folder().join("conf/token"));
    let conf = |options: &[&str]| {
        let arguments =
            ["admin", "hadoop-conf", "--with-token", "--output", directory.to_str().unwrap()];
        let output = cluster.doldam(&[&arguments, options].concat());
        (
            output.status.code().unwrap(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    };
    assert_contains(&conf(&[]).1, "security allow hadoop-tokens");
    assert!(!directory.exists());
    allow(&cluster);
    assert_contains(&conf(&["--expires-in", "367d"]).1, "must be from 1s to 366d");

    assert_contains(&conf(&[]).1, &format!("for hdfs://{}", cluster.address()));
    let first = fs::read(&token).unwrap();
    assert_eq!(conf(&["--expires-in", "1h"]).0, 0);
    assert_ne!(fs::read(&token).unwrap(), first);
    assert_eq!(fs::metadata(&token).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(
        !String::from_utf8_lossy(&first).contains(&cluster.own_credentials().unwrap().key.expose())
    );

    fs::write(&token, "mine").unwrap();
    assert_eq!(conf(&[]).0, 2);
    assert_eq!(fs::read(&token).unwrap(), b"mine");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_token_of_a_recovered_pipeline_covers_the_datanode_that_the_namenode_added() {
    let mut cluster = Cluster::start_as(Layout::new(3).secure()).await;
    allow(&cluster);
    let hadoop = client_with(&cluster, token_of(&cluster, "ann").await);
    crate::min_replication::assert_dropped_datanode_is_replaced(&mut cluster, &hadoop, "/ann/log")
        .await;
}
