//! Datanodes that hold others up: stopped, so that their connections stay open and nothing comes, or far slower than
//! the rest. Reads and writes go on without them.

use std::time::Duration;

use doldam_client::{Client, ClientConfig};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::{b3sum, bytes, write_file};
use doldam_integration_tests::cluster::relay::Relay;
use tokio::io::AsyncWriteExt;

const FILE_BYTES: usize = 24 << 20;
/// Longer than any test runs: whoever waits for a silent node fails.
const FOR_EVER: Duration = Duration::from_hours(1);

/// A client that has no way past a silent node but a hedge.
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
async fn reads_go_on_though_two_of_three_datanodes_are_stopped_in_mid_file() {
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
        // In the middle of a block, with nine more to come, whose replicas are on all three.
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

/// What it gets comes over a narrow wire. Nobody is told so: it shows in what all nodes of the pipeline say of their
/// work.
#[tokio::test(flavor = "multi_thread")]
async fn a_datanode_far_slower_than_the_others_of_its_pipeline_is_left_out_of_a_write() {
    let mut cluster = Cluster::start(2).await;
    let namenode = cluster.address().to_owned();
    let mut wire = None;
    // A writer's first replica is on its own host, which seems to be that of the other two.
    let mut advertise =
        |listen: &str| wire.insert(Relay::start_narrow(listen, 1 << 20)).address().to_owned();
    cluster.add_datanode_with("/r1", &namenode, Some(&mut advertise));
    cluster.wait_until_live(3).await;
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
