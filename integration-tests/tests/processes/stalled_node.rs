//! Tests that reads and writes bypass datanodes that would stall them: paused ones, whose connections stay open but
//! deliver nothing, and ones that are far slower than the rest.

use std::time::Duration;

use doldam_client::{Client, ClientConfig};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::{b3sum, bytes, write_file};
use doldam_integration_tests::cluster::relay::Relay;
use tokio::io::AsyncWriteExt;

const FILE_BYTES: usize = 24 << 20;
/// A timeout that is longer than any test, so that waiting for an unresponsive datanode fails the test.
const FOR_EVER: Duration = Duration::from_hours(1);

/// Connects a client that can get past an unresponsive datanode only with a hedged read.
async fn client(cluster: &Cluster) -> Client {
    let config = ClientConfig {
        read_timeout: FOR_EVER,
        datanode_connect_timeout: FOR_EVER,
        ..ClientConfig::default()
    };
    let builder = Client::builder().namenodes([cluster.address().to_owned()]).config(config);
    builder.connect().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_continue_when_two_of_three_datanodes_freeze_in_mid_file() {
    let cluster = Cluster::start(3).await;
    let client = client(&cluster).await;
    let content = bytes(3, FILE_BYTES);
    let mut file = client.create("/file").block_bytes(2 << 20).open().await.unwrap();
    file.write_all(&content).await.unwrap();
    file.close().await.unwrap();

    let mut file = client.open("/file").await.unwrap();
    let (mut found, mut frozen) = (Vec::new(), false);
    while let Some(piece) = file.read_chunk().await.unwrap() {
        found.extend_from_slice(&piece);
        // Freeze two datanodes in the middle of a block. Nine more blocks follow, each with replicas on all three
        // datanodes.
        if found.len() >= 5 << 20 && !frozen {
            cluster.datanodes[0].server.freeze();
            cluster.datanodes[1].server.freeze();
            frozen = true;
        }
    }
    assert!(found == content);
    let seen = file.verification();
    assert!(seen.bad_replicas.is_empty(), "who is silent is not bad");
    assert_eq!(seen.bytes_verified, FILE_BYTES as u64);
    for at in [5, FILE_BYTES / 2, FILE_BYTES - 100] {
        assert_eq!(file.read_at(at as u64, 100).await.unwrap(), content[at..at + 100]);
    }
}

/// Starts `fast` datanodes, and one that receives its data over a bandwidth-limited link.
async fn start_with_slow_datanode(fast: usize) -> (Cluster, Relay) {
    let mut cluster = Cluster::start(fast).await;
    let namenode = cluster.address().to_owned();
    let mut wire = None;
    // The relay makes this datanode appear on another host. The first replica goes to the writer's own host, so the
    // slow datanode is never first in the pipeline.
    let mut advertise =
        |listen: &str| wire.insert(Relay::start_throttled(listen, 1 << 20)).address().to_owned();
    cluster.add_datanode_with("/r1", &namenode, Some(&mut advertise));
    cluster.wait_until_live(fast + 1).await;
    (cluster, wire.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn a_write_keeps_a_slow_datanode_that_its_minimum_replication_needs() {
    let (cluster, _relay) = start_with_slow_datanode(1).await;
    let source = cluster.folder().join("source");
    write_file(&source, 1, 32 << 20);
    let put =
        cluster.doldam(&["-vv", "put", "--block-size", "64MiB", source.to_str().unwrap(), "/file"]);
    let said = String::from_utf8_lossy(&put.stderr);
    assert!(put.status.success() && said.matches("cause=is slow").count() == 1, "{said}");
    assert_eq!(cluster.fsck("/file").await.unwrap()[0].blocks[0].replicas.len(), 2);
}

/// The writer is not told of the slow link, and must detect it from the timings that the pipeline's datanodes report.
#[tokio::test(flavor = "multi_thread")]
async fn a_datanode_far_slower_than_the_others_of_its_pipeline_is_left_out_of_a_write() {
    let (cluster, _relay) = start_with_slow_datanode(2).await;
    let report = cluster.until("the namenode reports", || cluster.report()).await;
    let slow = report.datanodes.iter().find(|it| it.node.address == cluster.datanodes[2].address);
    let slow = slow.unwrap().node.id;

    let (source, target) = (cluster.folder().join("source"), cluster.folder().join("target"));
    let digest = write_file(&source, 1, 64 << 20);
    let (source, copy) = (source.to_str().unwrap(), target.to_str().unwrap());
    let put = cluster.doldam(&["-vv", "put", "--block-size", "64MiB", source, "/file"]);
    let said = String::from_utf8_lossy(&put.stderr);
    assert!(put.status.success(), "{said}");
    let verdict = format!("node=Some({slow:?}) cause=is slow: it accepts ");
    assert!(said.contains(&verdict), "no {verdict:?} in {said}");
    cluster.doldam_ok(&["get", "/file", copy]);
    assert_eq!(b3sum(&target), digest);
}
