//! Tests that clients and datanodes follow the leader after a failover, and that a namenode without a quorum serves no
//! requests.

use std::pin::{Pin, pin};
use std::sync::Arc;

use doldam_client::{BlockHealth, Client, FsError, GetOptions};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::{b3sum, bytes, write_file};
use doldam_integration_tests::cluster::midway::{Midway, put_options};
use doldam_proto::error::ErrorKind;
use doldam_proto::wire::admin_service_client::AdminServiceClient;
use doldam_proto::wire::client_service_client::ClientServiceClient;
use doldam_proto::wire::{self, FsckRequest, StatRequest};
use futures::future::join_all;
use futures::{StreamExt, TryStreamExt, stream};
use tonic::transport::Channel;

use super::{ALL, Files, Writers, assert_contains, expect, http, layout, members, others};

const BLOCK_BYTES: u64 = 128 << 10;
const FILE_BYTES: u64 = 4 << 20;

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_namenode_grows_under_load_and_clients_with_only_its_address_fail_over() {
    let mut cluster = Cluster::start_as(layout(3).namenodes(1)).await;
    let (idle, mut files) = (cluster.client().await, Files::default());
    let writers = Writers::start(&cluster).await;
    cluster.add_namenode();
    cluster.add_namenode();
    cluster.wait_for_group(&ALL).await;
    files.add(&idle, "before", 1).await;
    writers.assert_progress(&cluster).await;

    cluster.namenode.kill();
    writers.assert_progress(&cluster).await;
    files.add(&idle, "after", 1).await;
    files.verify(&idle).await;
    // A member's web UI must find the new leader too, although it was given no namenode addresses.
    assert_eq!(http(&cluster, 1, "GET /files/after-0?show=status", "").await.unwrap().0, 200);
    writers.finish(&cluster).await;
}

#[derive(Debug, Clone, Copy)]
enum Signal {
    Kill,
    Stop,
    Term,
}

/// Polls `transfer` until it has reached the byte count that `midway` waits for. The transfer cannot finish until the
/// caller polls it again.
async fn run_until(midway: &Midway, transfer: Pin<&mut impl Future<Output: std::fmt::Debug>>) {
    tokio::select! {
        biased;
        () = midway.reached() => {}
        outcome = transfer => panic!("the transfer ended early: {outcome:?}"),
    }
}

/// Sends `signal` to the leader during a put, a get of `/source`, and a write of a flushed file.
async fn transfer_across(cluster: &mut Cluster, client: &Client, signal: Signal) {
    let leader = cluster.wait_for_group(&ALL).await;
    let (source, target) = (cluster.folder().join("source"), cluster.folder().join("target"));
    let (put_path, open_path) = (format!("/put-{signal:?}"), format!("/open-{signal:?}"));
    let contents = bytes(2, 3 * BLOCK_BYTES as usize);
    let (flushed, rest) = contents.split_at(BLOCK_BYTES as usize + 1000);
    let mut open = client.create(&open_path).block_bytes(BLOCK_BYTES).open().await.unwrap();
    open.write_chunk(flushed).await.unwrap();
    open.flush().await.unwrap();

    let (putting, getting) = (Arc::new(Midway::default()), Arc::new(Midway::default()));
    let options = put_options(BLOCK_BYTES, putting.progress(FILE_BYTES / 4));
    let mut put = pin!(client.put_file(&source, &put_path, options));
    let progress = Some(getting.progress(1));
    let options = GetOptions { overwrite: true, progress, ..GetOptions::default() };
    let mut get = pin!(client.get_file("/source", &target, options));
    run_until(&putting, put.as_mut()).await;
    run_until(&getting, get.as_mut()).await;
    match signal {
        Signal::Kill => cluster.server(leader).kill(),
        Signal::Stop => cluster.server(leader).freeze(),
        Signal::Term => cluster.server(leader).terminate(),
    }
    let write = async {
        assert!(client.read(&open_path).await.unwrap() == flushed, "{signal:?}: flushed bytes");
        open.write_chunk(rest).await.unwrap();
        open.flush().await.unwrap();
        open.close().await.unwrap();
    };
    let (put, get, ()) = tokio::join!(put, get, write);
    put.unwrap();
    get.unwrap();
    assert_eq!(b3sum(&target), b3sum(&source), "{signal:?}: the download");
    let uploaded = blake3::hash(&client.read(&put_path).await.unwrap());
    assert_eq!(uploaded.to_string(), b3sum(&source), "{signal:?}: the upload");
    assert!(client.read(&open_path).await.unwrap() == contents, "{signal:?}: the open file");

    let server = cluster.server(leader);
    match signal {
        Signal::Kill => server.restart(),
        Signal::Stop => server.thaw(),
        Signal::Term => {
            assert_eq!(server.wait_for_exit().await, 0);
            server.restart();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transfers_continue_when_the_leader_is_killed_frozen_or_terminated() {
    let mut cluster = Cluster::start_as(layout(3)).await;
    let (client, source) = (cluster.client().await, cluster.folder().join("source"));
    write_file(&source, 1, FILE_BYTES as usize);
    client.put_file(&source, "/source", put_options(BLOCK_BYTES, Arc::new(drop))).await.unwrap();
    for signal in [Signal::Kill, Signal::Stop, Signal::Term] {
        Box::pin(transfer_across(&mut cluster, &client, signal)).await;
    }
    cluster.wait_for_group(&ALL).await;
    cluster.wait_until_healed("/").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn fsck_reports_each_file_once_across_a_handover_and_a_killed_leader() {
    let mut cluster = Cluster::start_as(layout(3).tolerating_stalls()).await;
    let client = cluster.client().await;
    // Each third of the results exceeds what a stream can buffer.
    let deep = format!("/{}", "d".repeat(250)).repeat(15);
    client.mkdir(&deep, true).await.unwrap();
    let paths: Vec<String> = (0..1800).map(|number| format!("{deep}/{number:04}")).collect();
    let write = async |number: usize| {
        let contents = vec![7; usize::from(number.is_multiple_of(20))];
        client.write(&paths[number], &contents).await.unwrap();
    };
    stream::iter(0..paths.len()).for_each_concurrent(16, write).await;
    cluster.wait_until_healed("/").await;

    let mut walk = client.fsck("/", false);
    let mut files = vec![walk.try_next().await.unwrap().unwrap()];
    let next = others(cluster.wait_for_group(&ALL).await)[0];
    super::hand_over(&cluster, next).await;
    files.extend(walk.by_ref().take(900).map(Result::unwrap).collect::<Vec<_>>().await);
    cluster.server(next).kill();
    files.extend(walk.map(Result::unwrap).collect::<Vec<_>>().await);
    assert!(files.iter().map(|file| &file.path).eq(&paths), "{} files", files.len());
    assert_eq!(files.iter().find(|file| file.health != BlockHealth::Healthy), None);

    assert_no_findings_without_quorum(&mut cluster, others(next)).await;
}

/// A leader without a quorum cannot tell a failed datanode from one that has moved to a new leader.
async fn assert_no_findings_without_quorum(cluster: &mut Cluster, members: [usize; 2]) {
    let start = async |member: usize| {
        let mut service = AdminServiceClient::new(cluster.namenodes[member].channel().await?);
        let request = FsckRequest { path: "/".to_owned(), ..FsckRequest::default() };
        Some(service.fsck(request).await.ok()?.into_inner())
    };
    let start_on_leader = || async {
        let [first, second] = members;
        match start(first).await {
            Some(walk) => Some((walk, second)),
            None => Some((start(second).await?, first)),
        }
    };
    let (mut walk, follower) = cluster.until("a leader starts fsck", start_on_leader).await;
    cluster.server(follower).freeze();
    cluster.datanodes[0].server.kill();
    while let Ok(Some(file)) = walk.message().await {
        assert_eq!(file.health(), wire::BlockHealth::Healthy);
    }
}

/// Sends one `Stat` to one namenode, without retries.
async fn stat(channel: &Channel, path: &str) -> Result<(), Option<FsError>> {
    let request = StatRequest { path: path.to_owned(), ..StatRequest::default() };
    let response = ClientServiceClient::new(channel.clone()).stat(request).await;
    response.map(drop).map_err(|status| FsError::from_status(&status))
}

/// Returns the leader and a channel on which it has just served a read of `path`.
async fn connect_to_leader(cluster: &Cluster, path: &str) -> (usize, Channel) {
    cluster
        .until("the leader serves a read", || async {
            let leader = cluster.wait_for_group(&ALL).await;
            let channel = cluster.namenodes[leader].channel().await?;
            stat(&channel, path).await.ok().map(|()| (leader, channel))
        })
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thawed_leader_serves_no_stale_read() {
    let mut cluster = Cluster::start_as(layout(0)).await;
    let client = cluster.client().await;
    client.mkdir("/old", false).await.unwrap();
    let (leader, channel) = connect_to_leader(&cluster, "/old").await;
    cluster.server(leader).freeze();
    client.rename("/old", "/new", false).await.unwrap();

    // Pause the other members, so that the old leader cannot learn that it was deposed. The reads below wait in the old
    // leader's socket until it resumes.
    for member in others(leader) {
        cluster.server(member).freeze();
    }
    let reads = join_all(["/old", "/new"].map(|path| stat(&channel, path)));
    let (reads, ()) = tokio::join!(biased; reads, async { cluster.server(leader).thaw() });
    for read in reads {
        // Both reads must fail as unavailable. Any other result, even `NotFound` for `/new`, would be a stale read.
        assert!(
            read.clone().unwrap_err().is_none_or(|it| it.kind() == ErrorKind::Unavailable),
            "{read:?}"
        );
    }
    for member in others(leader) {
        cluster.server(member).thaw();
    }
    super::hand_over(&cluster, leader).await;
    assert!(client.try_stat("/old").await.unwrap().is_none());
    client.stat("/new").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minority_refuses_reads_and_writes_and_says_so() {
    let mut cluster = Cluster::start_as(layout(0)).await;
    let client = cluster.client().await;
    client.mkdir("/kept", false).await.unwrap();
    let before = members(&cluster);
    let (leader, channel) = connect_to_leader(&cluster, "/kept").await;
    for member in others(leader) {
        cluster.server(member).kill();
    }
    // The leader has not yet noticed that it lost its quorum, but must still refuse the read.
    let refusal = stat(&channel, "/kept").await.unwrap_err().unwrap();
    assert_eq!(refusal.kind(), ErrorKind::Unavailable, "{refusal}");

    let is_unhealthy =
        || async { http(&cluster, leader, "GET /health", "").await.filter(|it| it.0 == 503) };
    let (_, health) = cluster.until("the health check fails", is_unhealthy).await;
    assert_contains(&health, &["no leader"]);
    for command in [["stat", "/kept"], ["mkdir", "/refused"]] {
        // A member without a leader waits a while before it refuses a call. The timeout must be longer than that wait.
        expect(&cluster, &[&["--timeout", "3s"], &command[..]].concat(), 3, &["quorum"]);
    }
    let listed = cluster.doldam(&["--json", "admin", "members"]);
    let listed = String::from_utf8(listed.stdout).unwrap();
    assert_eq!(listed.lines().count(), ALL.len(), "{listed}");
    assert!(!listed.contains(r#""role":"leader""#), "{listed}");

    cluster.server(others(leader)[0]).restart();
    client.stat("/kept").await.unwrap();
    assert!(client.try_stat("/refused").await.unwrap().is_none());
    assert_eq!(members(&cluster), before);
}
