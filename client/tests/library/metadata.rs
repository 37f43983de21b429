//! Tests namenode calls: multiple addresses, redirects, retries, timeouts and invalid input.

use std::sync::Arc;
use std::time::Duration;

use doldam_client::{Client, ClientConfig, ClientError, ErrorKind, FileStatus, FsError};
use doldam_proto::limits::PROTOCOL_VERSION;
use doldam_runtime::net::{Net, RealNet};

use crate::fakes::namenode::Call;
use crate::fakes::{Answer, BLOCK, CLUSTER, FakeCluster, Port, config, virtual_seams};

async fn connect(addresses: &[String], config: ClientConfig) -> Result<Client, ClientError> {
    Client::builder().namenodes(addresses).config(config).connect().await
}

fn quick() -> ClientConfig {
    let connect_timeout = Duration::from_millis(300);
    ClientConfig { connect_timeout, operation_timeout: Duration::from_millis(300), ..config() }
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_namenode_is_named_with_the_cause_and_the_next_step() {
    // An in-memory network without any listener.
    let seams = virtual_seams(Arc::default());
    let builder = Client::builder().namenodes(["first:1", "second:1"]).config(quick()).seams(seams);
    let error = builder.connect().await.unwrap_err();
    let ClientError::Unreachable { tried, .. } = &error else { panic!("{error:?}") };
    let addresses: Vec<&str> = tried.iter().map(|failure| failure.address.as_str()).collect();
    assert_eq!(addresses, ["first:1", "second:1"]);
    assert!(tried.iter().all(|t| t.cause == "connection refused"), "{tried:?}");
    assert!(error.next_step().unwrap().contains("first:1 or second:1"));
    assert_eq!(error.kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn the_handshake_returns_the_cluster_id_and_defaults() {
    let cluster = FakeCluster::start(0).await;
    let client = cluster.client().await;
    assert_eq!(client.cluster_id(), CLUSTER);
    assert_eq!((client.default_block_bytes(), client.default_replication()), (BLOCK, 3));
}

#[tokio::test]
async fn another_namenode_is_tried_when_one_is_unreachable() {
    let (cluster, nobody) = (FakeCluster::start(0).await, Port::take());
    let addresses = [nobody.address(), cluster.namenode.address()];
    let client = connect(&addresses, config()).await.unwrap();
    assert!(client.mkdir("/d", false).await.unwrap());
    let listed = format!("{},{}", addresses[0], addresses[1]);
    assert!(Client::connect(&listed).await.is_ok());
}

#[tokio::test]
async fn an_unresponsive_namenode_leaves_time_to_try_the_others() {
    let cluster = FakeCluster::start(0).await;
    let silent = RealNet.bind("127.0.0.1:0").await.unwrap();
    let addresses = [silent.local_addr().unwrap(), cluster.namenode.address()];
    connect(&addresses, config()).await.unwrap();
}

#[tokio::test]
async fn a_namenode_that_does_not_lead_points_to_the_one_that_does() {
    let (follower, leader) = (FakeCluster::start(0).await, FakeCluster::start(0).await);
    let addresses = [follower.namenode.address(), leader.namenode.address()];
    let client = connect(&addresses, config()).await.unwrap();
    let redirect = FsError::NotLeader { leader: leader.namenode.address() };
    follower.namenode.answer_next("mkdir", Answer::Refuse(redirect));
    client.mkdir("/d", false).await.unwrap();
    client.mkdir("/e", false).await.unwrap();
    assert_eq!(follower.namenode.call_names(), ["mkdir"]);
    assert_eq!(leader.namenode.call_names(), ["mkdir", "mkdir"]);
    // The redirected request is identical to the original.
    assert_eq!(follower.namenode.calls()[0], leader.namenode.calls()[0]);
}

#[tokio::test]
async fn a_namenode_of_another_version_is_refused() {
    let other = FakeCluster::start(0).await;
    other.namenode.set_hello(|hello| hello.protocol_version = 99);
    let error = connect(&[other.namenode.address()], config()).await.unwrap_err();
    assert_eq!(
        error.refusal(),
        Some(&FsError::WrongVersion { expected: 99, found: PROTOCOL_VERSION })
    );
}

#[tokio::test]
async fn a_namenode_of_an_unsupported_release_must_be_upgraded() {
    let other = FakeCluster::start(0).await;
    other.namenode.set_hello(|hello| hello.version = "0.1.1".to_owned());
    let error = connect(&[other.namenode.address()], config()).await.unwrap_err();
    assert!(error.to_string().contains("too old; upgrade it"), "{error}");
}

#[tokio::test]
async fn a_busy_namenode_is_retried_with_the_same_request() {
    let cluster = FakeCluster::start(0).await;
    let client = cluster.client().await;
    let busy = FsError::Unavailable { why: "full".into() };
    cluster.namenode.answer_next("mkdir", Answer::Refuse(busy));
    cluster.namenode.answer_next("mkdir", Answer::Lose);
    client.mkdir("/d", false).await.unwrap();
    let calls = cluster.namenode.calls();
    assert_eq!(calls.len(), 3);
    assert!(calls[0] == calls[1] && calls[1] == calls[2]);
    client.mkdir("/e", false).await.unwrap();
    let [.., Call::Other("mkdir", Some(first)), Call::Other("mkdir", Some(second))] =
        &cluster.namenode.calls()[..]
    else {
        panic!()
    };
    assert_eq!((first.sequence, second.sequence), (1, 2));
    assert_eq!(second.answered_below, 2);
}

// Virtual time prevents a slow machine from making an attempt time out.
#[tokio::test(start_paused = true)]
async fn a_namenode_that_stays_busy_is_reported_as_unavailable() {
    let cluster = FakeCluster::start_virtual(0).await;
    let client = cluster.client_with(quick()).await;
    let busy = FsError::Unavailable { why: "full".into() };
    for _ in 0..100 {
        cluster.namenode.answer_next("stat", Answer::Refuse(busy.clone()));
    }
    let error = client.stat("/d").await.unwrap_err();
    assert_eq!(error.refusal(), Some(&busy));
}

#[tokio::test(start_paused = true)]
async fn a_call_to_an_unresponsive_namenode_times_out() {
    let cluster = FakeCluster::start_virtual(0).await;
    let client = cluster.client_with(quick()).await;
    cluster.namenode.answer_next("stat", Answer::Silence);
    let error = client.stat("/d").await.unwrap_err();
    let ClientError::Unreachable { operation: "stat", tried, .. } = &error else { panic!() };
    assert_eq!(tried[0].address, cluster.namenode.address());
    assert_eq!(tried[0].cause, "no response within 0.3 s");
}

#[tokio::test(start_paused = true)]
async fn a_final_timeout_does_not_hide_the_errors_of_earlier_attempts() {
    let cluster = FakeCluster::start_virtual(0).await;
    let client = cluster.client_with(quick()).await;
    let busy = FsError::Unavailable { why: "full".into() };
    cluster.namenode.answer_next("stat", Answer::Refuse(busy.clone()));
    cluster.namenode.answer_next("stat", Answer::Silence);
    let error = client.stat("/d").await.unwrap_err();
    let ClientError::Unreachable { tried, .. } = &error else { panic!("{error:?}") };
    let expected = format!("{busy}, then no response within ");
    assert!(tried[0].cause.starts_with(&expected), "{}", tried[0].cause);
}

#[tokio::test]
async fn a_namenode_that_restarts_is_found_again() {
    let cluster = FakeCluster::start(0).await;
    let client = cluster.client().await;
    client.mkdir("/d", false).await.unwrap();
    cluster.namenode.kill().await;
    let (answer, ()) = tokio::join!(client.mkdir("/e", false), cluster.namenode.revive());
    assert!(answer.unwrap());
}

#[tokio::test]
async fn refusals_are_not_repeated() {
    let cluster = FakeCluster::start(1).await;
    let client = cluster.client().await;
    let error = client.delete("/nothing", false).await.unwrap_err();
    assert!(error.is_not_found());
    assert_eq!(cluster.namenode.call_names(), ["delete"]);
    assert_eq!(error.kind(), ErrorKind::Request);
    assert_eq!(client.try_stat("/nothing").await.unwrap(), None);
}

#[tokio::test]
async fn every_operation_reaches_the_namenode() {
    let cluster = FakeCluster::start(1).await;
    cluster.add_file("/f", b"", BLOCK, &[1]);
    let client = cluster.client().await;
    client.rename("/f", "/g", true).await.unwrap();
    assert_eq!(client.set_replication("/g", 2).await.unwrap(), 3);
    client.set_modified("/g", 1_700_000_000_000).await.unwrap();
    let found = client.stat_many(&["/g", "/nothing", "/"]).await.unwrap();
    let kinds: Vec<Option<bool>> =
        found.iter().map(|status| status.as_ref().map(FileStatus::is_dir)).collect();
    assert_eq!(kinds, [Some(false), None, Some(true)]);
    client.delete("/g", false).await.unwrap();
    let names = ["rename", "set replication", "set times", "stat batch", "delete"];
    assert_eq!(cluster.namenode.call_names(), names);
}

#[tokio::test]
async fn settings_and_paths_are_checked_before_anything_is_sent() {
    let cluster = FakeCluster::start(0).await;
    let address = [cluster.namenode.address()];
    for config in [
        ClientConfig { metadata_channels: 0, ..config() },
        ClientConfig { read_parallel: 0, ..config() },
        ClientConfig { block_attempts_max: 0, ..config() },
        ClientConfig { retained_bytes_max: 8 << 20, ..config() },
        ClientConfig { stall_timeout: config().write_timeout, ..config() },
        ClientConfig { hedge_delay_min: Duration::from_secs(1), ..config() },
        ClientConfig { client_rack: Some("x".repeat(2000)), ..config() },
        ClientConfig { holder: Some("x".repeat(2000)), ..config() },
    ] {
        let error = connect(&address, config).await.unwrap_err();
        assert!(matches!(error, ClientError::InvalidOption { .. }), "{error:?}");
    }
    for bad in ["", "no port", "http://x:1"] {
        let error = Client::connect(bad).await.unwrap_err();
        assert!(matches!(error, ClientError::InvalidOption { .. }), "{bad}: {error:?}");
    }
    let client = cluster.client().await;
    let error = client.stat("a/../b").await.unwrap_err();
    assert!(matches!(error, ClientError::InvalidPath { .. }));
    assert_eq!(cluster.namenode.call_names(), [""; 0]);
}

#[tokio::test]
async fn concurrent_calls_are_batched() {
    let cluster = FakeCluster::start(0).await;
    let client = cluster.client().await;
    let count = |name| cluster.namenode.call_names().iter().filter(|call| **call == name).count();
    let calls = (0..16).map(|number| client.mkdir(format!("/{number}"), false));
    assert_eq!(futures::future::try_join_all(calls).await.unwrap(), [true; 16]);
    assert_eq!((count("batch"), count("mkdir")), (1, 16));
}
