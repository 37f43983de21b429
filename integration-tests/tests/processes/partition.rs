//! Tests network faults: links that are cut in one or both directions, are slow, or lose packets. Each server has its
//! own host in a virtual network. Whichever link is cut, no acknowledged data may be lost, no operation may hang, and
//! the cluster must recover. Some tests also count the bytes that cross a link.

use std::sync::Arc;
use std::time::Duration;

use doldam_client::{Client, ClientConfig, ClientError, ErrorKind, GetOptions, WriteReport};
use doldam_integration_tests::cluster::content::{b3sum, write_file};
use doldam_integration_tests::cluster::layout::{Layout, SHORT_LEASES};
use doldam_integration_tests::cluster::midway::{Midway, put_options};
use doldam_integration_tests::cluster::network::{Host, Network};
use doldam_integration_tests::cluster::relay::Relay;
use doldam_integration_tests::cluster::{Cluster, sandbox};
use doldam_integration_tests::workload::verdict::{check, patient_client};
use doldam_integration_tests::workload::{Load, Workload};
use doldam_runtime::clock::{Clock, SystemClock, Uptime};
use tokio::io::AsyncWriteExt;

const DATANODES: usize = 4;
const BLOCK_BYTES: u64 = 1 << 20;
const FILE_BYTES: u64 = 24 << 20;

async fn cluster() -> Cluster {
    let network = Network::build(DATANODES);
    Cluster::start_as(Layout::new(DATANODES).settings(SHORT_LEASES).network(network)).await
}

fn network(cluster: &Cluster) -> &Network {
    cluster.network.as_ref().unwrap()
}

/// Uploads a file and calls `disturb` after a quarter of it. Returns the upload's result and the file's digest.
async fn put_while(
    cluster: &Cluster,
    client: &Client,
    path: &str,
    disturb: impl FnOnce(&Network),
) -> (Result<(), ClientError>, String) {
    let source = cluster.folder().join("source");
    let digest = write_file(&source, path.len() as u64, FILE_BYTES as usize);
    let midway = Arc::new(Midway::default());
    let options = put_options(BLOCK_BYTES, midway.progress(FILE_BYTES / 4));
    let put = client.put_file(&source, path, options);
    let cut = async {
        midway.reached().await;
        disturb(network(cluster));
    };
    let (report, ()) = tokio::join!(put, cut);
    (report.map(drop), digest)
}

async fn assert_identical(cluster: &Cluster, client: &Client, path: &str, digest: &str) {
    let target = cluster.folder().join("got");
    let options = GetOptions { overwrite: true, ..GetOptions::default() };
    let report = client.get_file(path, &target, options).await.unwrap();
    assert_eq!(b3sum(&target), digest, "{path}");
    assert!(report.verification.bad_replicas.is_empty(), "a cut wire makes no bad replica");
}

/// Checks that an upload and a download succeed although `cut` is applied during the upload, and that the cluster
/// recovers once the links are restored.
async fn cut_is_survived(cut: impl FnOnce(&Network)) {
    let cluster = cluster().await;
    let client = cluster.client().await;
    let (put, digest) = put_while(&cluster, &client, "/file", cut).await;
    put.unwrap();
    assert_identical(&cluster, &client, "/file", &digest).await;
    network(&cluster).heal();
    cluster.wait_until_live(DATANODES).await;
    cluster.wait_until_healed("/").await;
    assert_identical(&cluster, &client, "/file", &digest).await;
}

#[test]
fn a_datanode_partitioned_from_the_namenode_is_excluded_and_rejoins() {
    sandbox::run(sandbox::NETWORK, || {
        cut_is_survived(|network| network.cut(Host::Datanode(0), Host::Namenode))
    });
}

#[test]
fn a_datanode_that_receives_nothing_from_the_namenode_is_excluded_and_rejoins() {
    sandbox::run(sandbox::NETWORK, || {
        cut_is_survived(|network| network.cut_one_way(Host::Namenode, Host::Datanode(0)))
    });
}

#[test]
fn a_datanode_that_clients_cannot_reach_is_written_and_read_around() {
    sandbox::run(sandbox::NETWORK, || {
        cut_is_survived(|network| network.cut(Host::Datanode(0), Host::Client))
    });
}

#[test]
fn reads_and_writes_avoid_a_datanode_whose_responses_are_lost() {
    sandbox::run(sandbox::NETWORK, || {
        cut_is_survived(|network| network.cut_one_way(Host::Datanode(0), Host::Client))
    });
}

#[test]
#[ignore = "slow; `.ci/full long` runs it"]
fn a_datanode_that_other_datanodes_cannot_reach_is_written_around() {
    sandbox::run(sandbox::NETWORK, || {
        cut_is_survived(|network| {
            for other in 1..DATANODES {
                network.cut(Host::Datanode(0), Host::Datanode(other));
            }
        })
    });
}

#[test]
fn packet_loss_only_slows_transfers_down() {
    sandbox::run(sandbox::NETWORK, || {
        cut_is_survived(|network| {
            for index in 0..DATANODES {
                network.lose(Host::Client, Host::Datanode(index), 2);
                network.lose(Host::Datanode(index), Host::Datanode((index + 1) % DATANODES), 2);
                network.lose(Host::Datanode(index), Host::Namenode, 5);
            }
        })
    });
}

#[test]
fn a_partitioned_client_times_out_and_leaves_no_partial_file() {
    sandbox::run(sandbox::NETWORK, || async {
        let cluster = cluster().await;
        let config = ClientConfig {
            operation_timeout: Duration::from_secs(5),
            attempt_timeout: Duration::from_secs(2),
            ..ClientConfig::default()
        };
        let builder = Client::builder().namenodes([cluster.address()]).config(config);
        let client = builder.connect().await.unwrap();
        let put = put_while(&cluster, &client, "/file", |network| {
            network.cut(Host::Client, Host::Namenode);
            for index in 0..DATANODES {
                network.cut(Host::Client, Host::Datanode(index));
            }
        });
        let (put, _) = tokio::time::timeout(Duration::from_mins(2), put).await.unwrap();
        let refusal = put.unwrap_err();
        assert_eq!(refusal.kind(), ErrorKind::Unavailable, "{refusal}");
        network(&cluster).heal();
        let what = "the cluster answers again";
        let found = cluster.until(what, || async { client.try_stat("/file").await.ok() }).await;
        assert_eq!(found, None, "half of it is visible");
        let (put, digest) = put_while(&cluster, &client, "/again", |_| {}).await;
        put.unwrap();
        assert_identical(&cluster, &client, "/again", &digest).await;
    });
}

#[test]
fn network_partitions_under_concurrent_load_lose_nothing() {
    sandbox::run(sandbox::NETWORK, || async {
        let cluster = cluster().await;
        // Keep the files small, because each block that hits a cut link may delay its writer by many seconds.
        let load = Load { writers: 4, readers: 2, bytes_max: 100_000, ..Load::default() };
        let workload = Workload::start(7, load, async || patient_client(&cluster).await).await;
        for round in 0..DATANODES {
            let (one, other) = (Host::Datanode(round), Host::Datanode((round + 1) % DATANODES));
            match round {
                0 => network(&cluster).cut(one, Host::Namenode),
                1 => network(&cluster).cut_one_way(one, other),
                2 => network(&cluster).cut(one, other),
                _ => network(&cluster).cut_one_way(Host::Namenode, one),
            }
            let goal = workload.changes() + 3;
            cluster
                .until("clients get three changes made", || async {
                    workload.assert_no_violation();
                    (workload.changes() >= goal).then_some(())
                })
                .await;
            network(&cluster).heal();
        }
        let history = workload.stop().await;
        check(&cluster, &history, load).await;
    });
}

#[test]
fn a_copy_within_the_cluster_sends_no_data_through_the_client() {
    sandbox::run(sandbox::NETWORK, || async {
        let cluster = cluster().await;
        let source = cluster.folder().join("source");
        let digest = write_file(&source, 1, FILE_BYTES as usize);
        let before = network(&cluster).client_bytes();
        cluster.doldam_ok(&["put", "--block-size", "1MiB", source.to_str().unwrap(), "/file"]);
        let stored = network(&cluster).client_bytes();
        assert!(stored - before > FILE_BYTES, "what a client sends is counted");
        // The first copy keeps the block size, so datanodes reuse their own replicas. The second changes it, so they
        // fetch data from each other.
        cluster.doldam_ok(&["cp", "/file", "/same"]);
        cluster.doldam_ok(&["cp", "--block-size", "4MiB", "/file", "/other"]);
        let copied = network(&cluster).client_bytes() - stored;
        assert!(copied < FILE_BYTES / 20, "{copied} bytes for two copies of {FILE_BYTES}");
        let digests = cluster.doldam_ok(&["checksum", "/same", "/other"]);
        assert_eq!(digests, format!("{digest}  /same\n{digest}  /other\n"));
    });
}

/// How long small reads and writes are measured after a datanode is cut off.
const WATCHED_FOR: Duration = Duration::from_secs(12);
/// A read that takes longer than this is assumed to have tried the unreachable datanode. Writes need no threshold,
/// because they report whether they hit it.
const SLOW: Duration = Duration::from_millis(250);
const SMALL_FILES: usize = 48;

/// Measures how soon clients avoid a datanode whose host is unreachable. `doldam bench faults` measures the same for
/// killed or paused datanodes, whose kernel still responds.
#[test]
#[ignore = "takes a minute and prints times, which stand in docs/reliability.md"]
fn how_soon_an_unresponsive_datanode_is_avoided() {
    sandbox::run(sandbox::NETWORK, || async {
        let layout =
            Layout::new(DATANODES).with_default_settings().network(Network::build(DATANODES));
        let cluster = Cluster::start_as(layout).await;
        let clock = &SystemClock::default();
        for _ in 0..3 {
            let (writer, reader) = (cluster.client().await, cluster.client().await);
            for index in 0..SMALL_FILES {
                write_small(&writer, &format!("/small/{index}")).await.unwrap();
            }
            cut_off(&cluster, Host::Datanode(0));
            let cut = clock.now();
            let writes = time_of_last_hit(clock, cut, |index| {
                let (writer, path) = (writer.clone(), format!("/new/{}", index % SMALL_FILES));
                async move {
                    let report = write_small(&writer, &path).await.unwrap();
                    report.rewritten_blocks + report.recovered_blocks > 0
                }
            });
            let reads = time_of_last_hit(clock, cut, |index| {
                let (reader, path) = (reader.clone(), format!("/small/{}", index % SMALL_FILES));
                let slow = clock.now() + SLOW;
                async move {
                    reader.open(&path).await.unwrap().read_at(0, 1 << 16).await.unwrap();
                    clock.now() > slow
                }
            });
            let (writes, reads) = tokio::join!(writes, reads);
            eprintln!("avoided by writes after {writes:.2?}, by reads after {reads:.2?}");
            network(&cluster).heal();
            cluster.wait_until_live(DATANODES).await;
            cluster.wait_until_healed("/").await;
        }
    });
}

fn cut_off(cluster: &Cluster, one: Host) {
    let datanodes = (0..DATANODES).map(Host::Datanode);
    for other in datanodes.chain([Host::Namenode, Host::Client]).filter(|other| *other != one) {
        network(cluster).cut(one, other);
    }
}

async fn write_small(client: &Client, path: &str) -> Result<WriteReport, ClientError> {
    let mut file = client.create(path).parents(true).overwrite(true).open().await?;
    // A write error is returned again by `close`, with its cause.
    let _ = file.write_all(&vec![7; 1 << 16]).await;
    file.close().await
}

/// Repeats `operation` for the duration `WATCHED_FOR`. Each call returns whether it hit the unreachable datanode.
/// Returns the time from the network cut at `cut` until the last such call ended.
async fn time_of_last_hit<F: Future<Output = bool>>(
    clock: &SystemClock,
    cut: Uptime,
    operation: impl Fn(usize) -> F,
) -> Duration {
    let since = || clock.now().saturating_sub(cut);
    let mut last = Duration::ZERO;
    for index in (0..).take_while(|_| since() < WATCHED_FOR) {
        if operation(index).await {
            last = since();
        }
    }
    last
}

/// Every connection has a round trip time of 200 ms.
#[tokio::test(flavor = "multi_thread")]
async fn high_latency_only_slows_transfers_down() {
    const DELAY: Duration = Duration::from_millis(100);
    let mut cluster = Cluster::start(0).await;
    let namenode = Relay::start(cluster.address(), DELAY);
    let mut relays = Vec::new();
    for _ in 0..3 {
        let mut advertise = |listen: &str| {
            relays.push(Relay::start(listen, DELAY));
            relays.last().unwrap().address().to_owned()
        };
        cluster.add_datanode_with("/r1", namenode.address(), Some(&mut advertise));
    }
    cluster.wait_until_live(3).await;
    let client = Client::connect(namenode.address()).await.unwrap();
    let source = cluster.folder().join("source");
    let digest = write_file(&source, 1, 8 << 20);
    let never = Arc::new(Midway::default());
    let options = put_options(BLOCK_BYTES, never.progress(u64::MAX));
    client.put_file(&source, "/file", options).await.unwrap();
    assert_identical(&cluster, &client, "/file", &digest).await;
    cluster.datanodes[0].server.kill();
    cluster.wait_until_live(2).await;
    assert_identical(&cluster, &client, "/file", &digest).await;
    cluster.datanodes[0].server.restart();
    cluster.wait_until_live(3).await;
    cluster.wait_until_healed("/").await;
}
