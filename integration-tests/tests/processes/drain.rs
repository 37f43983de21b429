//! Tests administrative changes to datanodes: decommissioning during writes, maintenance mode, adding a second rack,
//! and adding an empty node. The tests drive real processes through the real CLI.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use doldam_client::{Client, ClusterReport, DatanodeReport, NodeMode, NodeState};
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::disk_fault::stored_bytes;
use doldam_integration_tests::cluster::{Cluster, live};
use doldam_runtime::tasks::spawn_detached;
use tokio::io::AsyncWriteExt;

const MIB: u64 = 1 << 20;
/// The value for `--wait-max`. It exceeds any test's run time, so that a busy machine does not cause a timeout.
const WAIT_MAX: &str = "10m";

async fn put(client: &Client, path: &str, replication: u32, content: &[u8]) {
    let create = client.create(path).parents(true).replication(replication).block_bytes(MIB);
    let mut file = create.open().await.unwrap();
    file.write_all(content).await.unwrap();
    file.close().await.unwrap();
}

async fn get(client: &Client, path: &str) -> Vec<u8> {
    let reader = client.open(path).await.unwrap();
    reader.read_at(0, reader.status().length as usize + 1).await.unwrap().to_vec()
}

/// Runs a `doldam admin` command with `--json`, asserts that it succeeds, and returns its output.
fn admin(cluster: &Cluster, arguments: &[&str]) -> String {
    let arguments = [&["--json", "admin"], arguments].concat();
    tokio::task::block_in_place(|| cluster.doldam_ok(&arguments))
}

async fn node(cluster: &Cluster, index: usize) -> DatanodeReport {
    let address = &cluster.datanodes[index].address;
    let report = cluster.until("the namenode reports", || cluster.report()).await;
    report.datanodes.into_iter().find(|node| node.node.address == *address).unwrap()
}

/// Waits until `count` datanodes are live, no block is missing and no re-replication is running. One check is not
/// enough, because a datanode can be briefly unresponsive, and its replicas then count as missing.
async fn wait_until_at_rest(cluster: &Cluster, count: usize) {
    let is_at_rest = |report: &ClusterReport| {
        live(report) == count && (report.missing, report.repairs_running) == (0, 0)
    };
    let what = format!("{count} datanodes are live, and nothing is missed");
    cluster.until(&what, || async { cluster.report().await.filter(is_at_rest) }).await;
}

/// Counts the blocks that have a replica on the datanode with `index`.
async fn blocks_on(cluster: &Cluster, index: usize) -> usize {
    let address = &cluster.datanodes[index].address;
    let files = cluster.until("fsck answers", || cluster.fsck("/")).await;
    let blocks = files.iter().flat_map(|file| &file.blocks);
    blocks.filter(|block| block.replicas.iter().any(|node| node.address == *address)).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_drained_during_writes_and_reads_is_killed_and_no_block_lacks_a_replica() {
    let mut cluster = Cluster::start(4).await;
    let client = cluster.client().await;
    for file in 0..6 {
        put(&client, &format!("/before/{file}"), 3, &bytes(file, 3 << 20)).await;
    }
    let stop = Arc::new(AtomicBool::new(false));
    let written = Arc::new(AtomicU64::new(0));
    let writing = spawn_detached("client", {
        let client = client.clone();
        let stop = Arc::clone(&stop);
        let written = Arc::clone(&written);
        async move {
            while !stop.load(Ordering::Relaxed) {
                let file = written.load(Ordering::Relaxed);
                put(&client, &format!("/during/{file}"), 3, &bytes(file, 2 << 20)).await;
                written.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    let reading = spawn_detached("client", {
        let (client, stop) = (client.clone(), Arc::clone(&stop));
        async move {
            let mut reads = 0;
            while !stop.load(Ordering::Relaxed) || reads < 6 {
                let file = reads % 6;
                assert!(get(&client, &format!("/before/{file}")).await == bytes(file, 3 << 20));
                reads += 1;
            }
        }
    });
    cluster
        .until("something is written", || async {
            (written.load(Ordering::Relaxed) > 0).then_some(())
        })
        .await;

    let address = cluster.datanodes[0].address.clone();
    let printed = admin(&cluster, &["decommission", "--wait", "--wait-max", WAIT_MAX, &address]);
    assert!(printed.contains("\"safe_to_stop\":true"), "{printed}");
    let at_drain = written.load(Ordering::Relaxed);
    assert_eq!(blocks_on(&cluster, 0).await, 0);
    cluster
        .until("writes go on without it", || async {
            (written.load(Ordering::Relaxed) > at_drain).then_some(())
        })
        .await;
    stop.store(true, Ordering::Relaxed);
    writing.await.unwrap();
    reading.await.unwrap();

    assert_eq!(blocks_on(&cluster, 0).await, 0, "its death is to cost no replica");
    cluster.datanodes[0].server.kill();
    cluster
        .until("it is dead", || async {
            (node(&cluster, 0).await.node.state == NodeState::Dead).then_some(())
        })
        .await;
    wait_until_at_rest(&cluster, 3).await;
    let files = cluster.wait_until_healed("/").await;
    assert_eq!(files.len() as u64, 6 + written.load(Ordering::Relaxed));
    for file in 0..written.load(Ordering::Relaxed) {
        assert!(get(&client, &format!("/during/{file}")).await == bytes(file, 2 << 20), "{file}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_impossible_decommission_is_refused_and_a_forced_one_can_be_cancelled() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    put(&client, "/file", 3, &bytes(1, 2 << 20)).await;
    let address = cluster.datanodes[0].address.clone();
    let refused = cluster.doldam(&["admin", "decommission", &address]);
    assert_eq!(refused.status.code(), Some(2));
    let errors = String::from_utf8(refused.stderr).unwrap();
    for part in [&address[..], "3 replicas", "2 other datanodes are in service", "--force"] {
        assert!(errors.contains(part), "no {part} in {errors}");
    }
    admin(&cluster, &["decommission", "--force", &address]);
    admin(&cluster, &["recommission", &address]);
    assert_eq!(node(&cluster, 0).await.mode, NodeMode::InService);
    cluster.wait_until_healed("/").await;
    assert!(get(&client, "/file").await == bytes(1, 2 << 20));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offline_node_in_maintenance_is_not_re_replicated_until_maintenance_expires() {
    let mut cluster = Cluster::start(4).await;
    let client = cluster.client().await;
    put(&client, "/file", 3, &bytes(1, 4 << 20)).await;
    put(&client, "/only", 1, &bytes(2, 4 << 20)).await;
    cluster.wait_until_healed("/").await;
    let address = cluster.datanodes[0].address.clone();
    admin(&cluster, &["maintenance", "--for", "10m", "--wait", "--wait-max", WAIT_MAX, &address]);
    let before = blocks_on(&cluster, 0).await;
    cluster.datanodes[0].server.kill();
    cluster
        .until("it is dead", || async {
            (node(&cluster, 0).await.node.state == NodeState::Dead).then_some(())
        })
        .await;
    assert_eq!(blocks_on(&cluster, 0).await, before, "nothing was made elsewhere");
    assert!(get(&client, "/file").await == bytes(1, 4 << 20));
    assert!(get(&client, "/only").await == bytes(2, 4 << 20), "its only replicas were copied");
    wait_until_at_rest(&cluster, 3).await;

    // Shorten the maintenance period so that it expires while the datanode is still offline.
    admin(&cluster, &["maintenance", "--for", "1s", &address]);
    cluster
        .until("its time is over", || async {
            (node(&cluster, 0).await.mode == NodeMode::InService).then_some(())
        })
        .await;
    cluster.wait_until_healed("/").await;
    assert_eq!(blocks_on(&cluster, 0).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_on_one_rack_are_spread_when_a_second_rack_joins() {
    let mut cluster = Cluster::start_in_racks(&["/r1", "/r1", "/r1"]).await;
    let client = cluster.client().await;
    put(&client, "/file", 3, &bytes(1, 6 << 20)).await;
    cluster.add_datanode("/r2");
    cluster.wait_until_live(4).await;
    cluster
        .until("every block is on two racks", || async {
            let files = cluster.fsck("/").await?;
            let is_spread = |block: &doldam_client::FsckBlock| {
                let racks: BTreeSet<_> = block.replicas.iter().map(|node| &node.rack).collect();
                racks.len() == 2
            };
            files.iter().all(|file| file.blocks.iter().all(is_spread)).then_some(())
        })
        .await;
    cluster.wait_until_healed("/").await;
    assert!(get(&client, "/file").await == bytes(1, 6 << 20));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_empty_node_is_filled_by_balancing_and_nothing_is_lost_on_the_way() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    for file in 0..8 {
        put(&client, &format!("/{file}"), 3, &bytes(file, 6 << 20)).await;
    }
    let index = cluster.add_datanode("/r1");
    cluster.wait_until_live(4).await;
    // All datanodes share one large disk, so their usage percentages are tiny. As the balancer's threshold, use the
    // percentage that corresponds to 8 MiB.
    let full = cluster
        .until("what is stored is reported", || async {
            // The balancer needs the usage of all three, and each reports its own.
            let mut full = cluster.report().await?.datanodes;
            full.retain(|node| node.used >= 48 * MIB);
            (full.len() == 3).then(|| full.remove(0))
        })
        .await;
    let percent = (8 * MIB) as f64 * 100.0 / (full.used + full.available) as f64;
    let threshold = format!("{:.4}", percent.max(0.0001));
    let arguments = [
        "balance",
        "--threshold",
        &threshold,
        "--bandwidth",
        "1GiB",
        "--wait",
        "--wait-max",
        WAIT_MAX,
    ];
    let printed = admin(&cluster, &arguments);
    assert!(printed.contains("every datanode is within the threshold"), "{printed}");
    cluster.wait_until_healed("/").await;
    let stored = stored_bytes(&cluster.datanodes[index].dir);
    assert!((20 * MIB..=48 * MIB).contains(&stored), "{stored} bytes: {printed}");
    for file in 0..8 {
        assert!(get(&client, &format!("/{file}")).await == bytes(file, 6 << 20));
    }
}
