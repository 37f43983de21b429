//! Tests reads and repairs while blocks of a stripe are lost, frozen or corrupt.

use std::fs;
use std::process::Command;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::disk_fault::{ReplicaFile, flip_bit, replica_file};
use doldam_integration_tests::hadoop_client::{Client, Config, Event};
use doldam_integration_tests::test_size;
use doldam_runtime::net::RealNet;
use doldam_runtime::random::SystemRandom;

use super::{BLOCK, assert_reads, cold_file, expect, holder, layout, whole_stripes};

#[tokio::test(flavor = "multi_thread")]
async fn up_to_three_losses_in_nine_are_read_through_and_heal_and_a_fourth_is_an_error() {
    let mut cluster = Cluster::start_as(layout(9)).await;
    let content = cold_file(&cluster, "rs-6-3", 6 * BLOCK).await;
    let all: Vec<u32> = (1_u32..1 << 9).filter(|mask| mask.count_ones() <= 3).collect();
    assert_eq!(all.len(), 129);
    for mask in test_size(vec![0b1, 0b111, 0b1_1010_0000], all) {
        let stripe = whole_stripes(&cluster, "/cold/f").await.remove(0);
        let lost = (0..9).filter(|position| mask >> position & 1 == 1);
        let lost: Vec<_> =
            lost.map(|at| (holder(&cluster, &stripe, at), stripe.members[at].id)).collect();
        for (node, block) in &lost {
            let node = &mut cluster.datanodes[*node];
            node.server.kill();
            for kind in [ReplicaFile::Data, ReplicaFile::Sidecar] {
                fs::remove_file(replica_file(&node.dir, *block, kind).unwrap()).unwrap();
            }
        }
        let client = cluster.client().await;
        assert_reads(&client, "/cold/f", &content).await;
        let file = client.open("/cold/f").await.unwrap();
        for at in (0..6).map(|block| block * BLOCK + [0, 63_000, BLOCK - 4096][block % 3]) {
            assert!(
                file.read_at(at as u64, 4096).await.unwrap() == content[at..at + 4096],
                "{mask:b}"
            );
        }
        cluster.wait_until_live(9 - lost.len()).await;
        for (node, _) in &lost {
            cluster.datanodes[*node].server.restart();
        }
        cluster.wait_until_live(9).await;
    }

    let stripe = whole_stripes(&cluster, "/cold/f").await.remove(0);
    let lost = [0, 4, 6, 8].map(|position| holder(&cluster, &stripe, position));
    // Without the namenode, no repair can begin between the third loss and the fourth.
    cluster.namenode.freeze();
    for node in &lost {
        cluster.datanodes[*node].server.kill();
    }
    cluster.namenode.thaw();
    cluster.wait_until_live(5).await;
    expect(&cluster, "fsck /cold", 1, &["/cold/f: missing", "too few live blocks"]);
    let file = cluster.client().await.open("/cold/f").await.unwrap();
    assert!(file.read_at(5, 4096).await.is_err());
    assert!(file.read_at(BLOCK as u64, BLOCK).await.unwrap() == content[BLOCK..2 * BLOCK]);
    cluster.datanodes[lost[3]].server.restart();
    cluster.wait_until_live(6).await;
    assert_reads(&cluster.client().await, "/cold/f", &content).await;
}

pub(super) fn get(cluster: &Cluster, target: &str) -> Vec<u8> {
    let url = format!("http://{}{target}", cluster.namenodes[0].http.as_ref().unwrap());
    let fetched = Command::new("curl").args(["-sSfL", "--noproxy", "*", &url]).output().unwrap();
    assert!(fetched.status.success(), "{}", String::from_utf8_lossy(&fetched.stderr));
    fetched.stdout
}

/// Reads `/cold/f` with the native client, a Hadoop client and WebHDFS.
pub(super) async fn assert_all_clients_read(cluster: &Cluster, content: &[u8]) {
    assert_reads(&cluster.client().await, "/cold/f", content).await;
    let config = Config::new(vec![cluster.address().to_owned()], "ann");
    let config = Config { timeout: Duration::from_secs(5), ..config };
    let observer = Rc::new(|event, details: &str| assert_ne!(event, Event::Violation, "{details}"));
    let hadoop = Client::new(Arc::new(RealNet), Arc::new(SystemRandom), config, observer);
    // Like the Java client, ask for new locations after a failure.
    let read = || async { hadoop.open("/cold/f").await.ok()??.read_all().await.ok() };
    assert!(cluster.until("a Hadoop client reads the file", read).await == content);
    let fetched = get(cluster, "/webhdfs/v1/cold/f?op=OPEN&offset=70000&user.name=ann");
    assert!(fetched == content[70_000..]);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_protocol_reads_despite_a_corrupt_a_frozen_and_a_killed_datanode() {
    let mut cluster = Cluster::start_as(layout(5).namenodes(1)).await;
    let content = cold_file(&cluster, "rs-2-2", 2 * BLOCK).await;
    let report = String::from_utf8(get(&cluster, "/fsck?path=/cold&ugi=ann")).unwrap();
    assert!(
        report.contains("Under-replicated blocks:\t0 ") && report.contains("is HEALTHY"),
        "{report}"
    );
    for (position, kind) in [(0, ReplicaFile::Data), (1, ReplicaFile::Sidecar)] {
        let stripe = whole_stripes(&cluster, "/cold/f").await.remove(0);
        let node = &cluster.datanodes[holder(&cluster, &stripe, position)];
        let file = replica_file(&node.dir, stripe.members[position].id, kind).unwrap();
        flip_bit(&file, fs::metadata(&file).unwrap().len() - 40);
        assert_all_clients_read(&cluster, &content).await;
    }

    let stripe = whole_stripes(&cluster, "/cold/f").await.remove(0);
    let frozen = holder(&cluster, &stripe, 0);
    cluster.datanodes[frozen].server.freeze();
    assert_all_clients_read(&cluster, &content).await;
    cluster.datanodes[frozen].server.thaw();

    let stripe = whole_stripes(&cluster, "/cold/f").await.remove(0);
    let killed = holder(&cluster, &stripe, 1);
    cluster.datanodes[killed].server.kill();
    assert_all_clients_read(&cluster, &content).await;
    cluster.wait_until_live(4).await;
    assert_ne!(holder(&cluster, &whole_stripes(&cluster, "/cold/f").await[0], 1), killed);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_scrubber_finds_corrupt_parity_and_it_is_rebuilt() {
    let cluster = Cluster::start_as(layout(4).datanode_settings("scrub_interval = \"1s\"")).await;
    cold_file(&cluster, "rs-2-2", 2 * BLOCK).await;
    let stripe = whole_stripes(&cluster, "/cold/f").await.remove(0);
    let find = |dir: &_| replica_file(dir, stripe.members[3].id, ReplicaFile::Data);
    let file = find(&cluster.datanodes[holder(&cluster, &stripe, 3)].dir).unwrap();
    let parity = fs::read(&file).unwrap();
    flip_bit(&file, 70_000);
    let mut stored = || {
        let files = cluster.datanodes.iter().filter_map(|node| fs::read(find(&node.dir)?).ok());
        let is_rebuilt = files.collect::<Vec<_>>() == [&parity[..]];
        async move { is_rebuilt.then_some(()) }
    };
    cluster.until("the parity is rebuilt", &mut stored).await;
    whole_stripes(&cluster, "/cold/f").await;
}
