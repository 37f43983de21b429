//! Tests a running datanode that loses one of its two data directories. It must keep using the other one, and the lost
//! replicas must be re-replicated.

use std::fs;
use std::path::PathBuf;

use doldam_client::Client;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::disk_fault::stored_bytes;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::mount::Disk;
use doldam_integration_tests::cluster::{Cluster, sandbox};
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;

const DATANODES: usize = 4;
const BLOCK_BYTES: u64 = 1 << 20;
const FILE_BYTES: usize = 24 << 20;

/// Returns a layout in which the first datanode uses the two data directories `folders`. The test removes the first of
/// them.
fn layout(folders: [PathBuf; 2]) -> Layout {
    // A lost directory is detected only when a reader, a writer or the scrubber accesses it, so scrub often.
    let settings = "scrub_interval = \"2s\"\nscrub_bytes_per_sec = \"1GB\"";
    Layout::new(DATANODES).datanode_settings(settings).datanode_dirs(vec![folders.to_vec()])
}

async fn put(client: &Client, path: &str, seed: u64) {
    let mut file = client
        .create(path)
        .replication(DATANODES as u32)
        .block_bytes(BLOCK_BYTES)
        .open()
        .await
        .unwrap();
    file.write_all(&bytes(seed, FILE_BYTES)).await.unwrap();
    file.close().await.unwrap();
}

async fn assert_identical(client: &Client, path: &str, seed: u64) {
    let reader = client.open(path).await.unwrap();
    assert!(reader.read_at(0, FILE_BYTES + 1).await.unwrap() == bytes(seed, FILE_BYTES), "{path}");
}

/// Stores a file and calls `lose` to break the first data directory. Checks that clients see no errors and that all
/// lost replicas are replaced.
async fn lose_a_directory(folders: [PathBuf; 2], lose: impl FnOnce()) -> Cluster {
    let (lost, kept) = (folders[0].clone(), folders[1].clone());
    let cluster = Cluster::start_as(layout(folders)).await;
    let client = cluster.client().await;
    put(&client, "/before", 1).await;
    cluster.wait_until_healed("/").await;
    assert!(stored_bytes(&lost) > 0 && stored_bytes(&kept) > 0, "both are used");

    lose();
    assert_identical(&client, "/before", 1).await;
    put(&client, "/after", 2).await;
    assert_identical(&client, "/after", 2).await;
    cluster
        .until("the folder is reported as failed", || async {
            let report = cluster.report().await?;
            report.datanodes.iter().any(|node| !node.failed_volumes.is_empty()).then_some(())
        })
        .await;
    // Every datanode must hold a replica of every block, so the affected datanode must store all of them in its
    // remaining directory.
    cluster
        .until("what was lost is in the other folder", || async {
            (stored_bytes(&kept) == 2 * FILE_BYTES as u64).then_some(())
        })
        .await;
    let files = cluster.wait_until_healed("/").await;
    assert_eq!(files.len(), 2);

    // Kill all other datanodes, to verify that the affected datanode really has the replicas that the namenode lists
    // for it.
    let mut cluster = cluster;
    for node in &mut cluster.datanodes[1..] {
        node.server.kill();
    }
    for (path, seed) in [("/before", 1), ("/after", 2)] {
        assert_identical(&client, path, seed).await;
    }
    cluster
}

fn temporary() -> TempDir {
    tempfile::Builder::new().prefix("doldam-test-disks-").tempdir().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_of_a_removed_data_directory_are_re_replicated() {
    let parent = temporary();
    let folders = [parent.path().join("one"), parent.path().join("two")];
    let (lost, aside) = (folders[0].clone(), parent.path().join("aside"));
    let lose = || {
        // Rename the directory first, because removing it fails if the datanode creates files in it meanwhile.
        fs::rename(&lost, &aside).unwrap();
        fs::remove_dir_all(&aside).unwrap();
    };
    lose_a_directory(folders, lose).await;
}

/// Creates two disks of the same size, so that the datanode uses both.
fn disks(parent: &TempDir) -> [Disk; 2] {
    ["one", "two"].map(|name| {
        let image = parent.path().join(format!("image-{name}"));
        Disk::ext4(parent.path().join(name), image, 256 << 20, "errors=remount-ro")
    })
}

fn data(disks: &[Disk; 2]) -> [PathBuf; 2] {
    [disks[0].path().join("data"), disks[1].path().join("data")]
}

async fn lose_a_disk(lose: impl FnOnce(&Disk)) {
    let parent = temporary();
    let disks = disks(&parent);
    let cluster = lose_a_directory(data(&disks), || lose(&disks[0])).await;
    drop(cluster);
}

#[test]
#[ignore = "slow; `.ci/full long` runs it"]
fn a_disk_that_returns_errors_is_replaced_by_copies_elsewhere() {
    sandbox::run(sandbox::DISKS, || lose_a_disk(Disk::cut_power));
}

#[test]
#[ignore = "slow; `.ci/full long` runs it"]
fn a_disk_that_is_pulled_out_is_replaced_by_copies_elsewhere() {
    sandbox::run(sandbox::DISKS, || lose_a_disk(Disk::pull_out));
}

/// Simulates a file system that turns read-only after an error: reads succeed and writes fail.
#[test]
fn a_read_only_disk_accepts_no_blocks_and_still_serves_its_replicas() {
    sandbox::run(sandbox::DISKS, || async {
        let parent = temporary();
        let disks = disks(&parent);
        let cluster = Cluster::start_as(layout(data(&disks))).await;
        let client = cluster.client().await;
        put(&client, "/before", 1).await;
        cluster.wait_until_healed("/").await;
        disks[0].make_read_only();
        put(&client, "/after", 2).await;
        for (path, seed) in [("/before", 1), ("/after", 2)] {
            assert_identical(&client, path, seed).await;
        }
        let files = cluster.wait_until_healed("/").await;
        assert_eq!(files.len(), 2);
        drop(cluster);
    });
}
