//! Tests full disks on one datanode, on all datanodes, and on the namenode. Requests must fail with specific errors, no
//! acknowledged data may be lost, and freed space must be used again.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use doldam_client::history::ChangeFilter;
use doldam_client::{Client, ClientConfig, ClientError, ErrorKind, WriteReport};
use doldam_integration_tests::cluster::content::{bytes, write_file};
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::midway::{Midway, put_options};
use doldam_integration_tests::cluster::mount::Disk;
use doldam_integration_tests::cluster::{Cluster, sandbox};
use doldam_integration_tests::oracle::Content;
use doldam_integration_tests::test_size;
use doldam_integration_tests::workload::read;
use futures::StreamExt;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;

const BLOCK_BYTES: u64 = 1 << 20;
const DISK_BYTES: u64 = 48 << 20;
const FILE_BYTES: usize = 4 << 20;
const DIRECTORIES_MAX: usize = 400_000;

fn temporary() -> TempDir {
    tempfile::Builder::new().prefix("doldam-test-disks-").tempdir().unwrap()
}

/// Starts a cluster of `datanodes` datanodes, the first of which store their data on `disks`.
async fn cluster_on(disks: &[Disk], datanodes: usize) -> Cluster {
    let dirs: Vec<Vec<PathBuf>> = disks.iter().map(|disk| vec![disk.path().join("data")]).collect();
    Cluster::start_as(Layout::new(datanodes).datanode_dirs(dirs)).await
}

fn small_disks(parent: &TempDir, count: usize) -> Vec<Disk> {
    let disk = |index| Disk::in_memory(parent.path().join(format!("disk-{index}")), DISK_BYTES);
    (0..count).map(disk).collect()
}

/// Connects a client with short timeouts, so that writes to a full cluster fail quickly.
async fn short_timeout_client(cluster: &Cluster) -> Client {
    let config = ClientConfig {
        operation_timeout: Duration::from_secs(10),
        placement_timeout: Duration::from_secs(1),
        ..ClientConfig::default()
    };
    let builder = Client::builder().namenodes([cluster.address()]).config(config);
    builder.connect().await.unwrap()
}

async fn put(client: &Client, index: u64) -> Result<WriteReport, ClientError> {
    let create = client.create(path(index)).block_bytes(BLOCK_BYTES);
    let mut file = create.open().await?;
    // A write error is returned again by `close`, with its cause.
    let _ = file.write_all(&content(index)).await;
    file.close().await
}

fn path(index: u64) -> String {
    format!("/{index}")
}

fn content(index: u64) -> Vec<u8> {
    bytes(index, FILE_BYTES)
}

/// Asserts that each file in `kept` has the right content, and that no other file with an index below `count` exists.
async fn assert_kept(client: &Client, kept: &[u64], count: u64) {
    for index in 0..count {
        let is_kept = kept.contains(&index);
        let expected = if is_kept { Content::of(&content(index)) } else { Content::Absent };
        assert_eq!(read(client, &path(index)).await.unwrap(), expected, "{index}");
    }
}

#[test]
fn full_datanodes_refuse_with_a_reason_and_accept_blocks_once_space_is_freed() {
    sandbox::run(sandbox::DISKS, || async {
        let parent = temporary();
        let disks = small_disks(&parent, 3);
        let cluster = cluster_on(&disks, 3).await;
        let client = short_timeout_client(&cluster).await;
        let (mut kept, mut refusal) = (Vec::new(), None);
        let count = DISK_BYTES / FILE_BYTES as u64 + 1;
        for index in 0..count {
            match put(&client, index).await {
                Ok(_) => kept.push(index),
                Err(error) => refusal = Some(error),
            }
        }
        let refusal = refusal.expect("not all of it fits");
        assert_eq!(refusal.kind(), ErrorKind::Unavailable, "{refusal}");
        assert!(kept.len() >= 5, "much of it fits: {}", kept.len());
        assert_kept(&client, &kept, count).await;

        client.delete(path(kept[0]), false).await.unwrap();
        client.delete(path(kept[1]), false).await.unwrap();
        cluster.until("freed room is used", || async { put(&client, kept[0]).await.ok() }).await;
        kept.remove(1);
        cluster.wait_until_healed("/").await;
        assert_kept(&client, &kept, count).await;
    });
}

#[test]
fn a_put_survives_a_disk_that_another_process_fills() {
    sandbox::run(sandbox::DISKS, || async {
        let parent = temporary();
        let disks = small_disks(&parent, 1);
        let mut cluster = cluster_on(&disks, 4).await;
        let client = cluster.client().await;
        put(&client, 0).await.unwrap();
        let source = cluster.folder().join("source");
        let digest = write_file(&source, 9, 32 << 20);
        let midway = Arc::new(Midway::default());
        let put_file =
            client.put_file(&source, "/file", put_options(BLOCK_BYTES, midway.progress(8 << 20)));
        let fill = async {
            midway.reached().await;
            disks[0].fill()
        };
        let (report, filling) = tokio::join!(put_file, fill);
        assert_eq!(report.unwrap().status.digest.unwrap().to_string(), digest);
        let healed = cluster.wait_until_healed("/").await;
        assert_eq!(healed.len(), 2);
        assert_kept(&client, &[0], 1).await;
        assert!(cluster.datanodes[0].server.ended().is_none(), "it serves what it has");

        drop(filling);
        for index in 1..4 {
            put(&client, index).await.unwrap();
        }
        cluster.wait_until_healed("/").await;
        assert_kept(&client, &[0, 1, 2, 3], 4).await;
    });
}

/// Creates directories until a request fails. Returns the paths that were created, and the error.
async fn make_directories(client: &Client) -> (Vec<String>, ClientError) {
    // Long names fill the disk faster.
    let path = |index: usize| format!("/{index:0>200}");
    let mut answers = futures::stream::iter(0..DIRECTORIES_MAX)
        .map(|index| async move { (path(index), client.mkdir(path(index), false).await) })
        .buffer_unordered(64);
    let (mut made, mut refused) = (Vec::new(), None);
    while let Some((path, answer)) = answers.next().await {
        match answer {
            Ok(_) => made.push(path),
            Err(error) => refused = Some(error),
        }
        if refused.is_some() {
            break;
        }
    }
    (made, refused.expect("the disk is full at some time"))
}

#[test]
fn a_namenode_whose_disk_is_full_loses_no_acknowledged_change() {
    sandbox::run(sandbox::DISKS, || async {
        let parent = temporary();
        let image = parent.path().join("image");
        let disk = Disk::ext4(parent.path().join("disk"), image, 192 << 20, "defaults");
        // Small limits, so that checkpoints and new journal segments happen soon.
        let settings = "overlay_bytes = \"256KiB\"\ncheckpoint_interval = \"2s\"";
        let layout = Layout::new(2).settings(settings).namenode_dir(disk.path().join("namenode"));
        let mut cluster = Cluster::start_as(layout).await;
        let client = short_timeout_client(&cluster).await;
        let filling = disk.fill();
        let (made, refused) = make_directories(&client).await;
        assert_eq!(refused.kind(), ErrorKind::Unavailable, "{refused}");
        // The namenode must either keep running and refuse changes, or exit with an error that names the full disk.
        if let Some(code) = cluster.namenode.ended() {
            let log = cluster.namenode.log();
            assert!(code != 0 && log.contains("No space left"), "{code}");
        } else {
            cluster.namenode.kill();
        }
        drop(filling);
        cluster.namenode.restart();
        cluster.wait_until_live(2).await;
        let found = client.stat_many(&made).await.unwrap();
        assert!(found.iter().all(Option::is_some), "{} directories", made.len());
        client.mkdir("/more", false).await.unwrap();
        drop(cluster);
    });
}

#[test]
fn full_disks_that_block_lease_recovery_are_named() {
    sandbox::run(sandbox::DISKS, || async {
        let folder = temporary();
        let disks = small_disks(&folder, 1);
        let cluster = cluster_on(&disks, 1).await;
        let client = cluster.client().await;
        let mut writer =
            client.create("/log").replication(2).block_bytes(BLOCK_BYTES).open().await.unwrap();
        writer.write_all(&bytes(1, 300_000)).await.unwrap();
        writer.flush().await.unwrap();
        let filler = disks[0].fill();

        let cause = "are full, so the last block cannot be finalized";
        let is_named = || async {
            let output = cluster.doldam(&["--timeout", "2s", "admin", "recover-lease", "/log"]);
            assert!(!output.status.success(), "{output:?}");
            String::from_utf8_lossy(&output.stderr).contains(cause).then_some(())
        };
        cluster.until("recover-lease names the cause", is_named).await;
        for command in [&["admin", "repair"][..], &["doctor"]] {
            let text = String::from_utf8(cluster.doldam(command).stdout).unwrap();
            assert!(
                text.split_whitespace().collect::<Vec<_>>().join(" ").contains(cause),
                "{text}"
            );
        }
        assert!(cluster.namenode.log().contains(cause));
        // The only datanode is live, but the file has one replica too few.
        let report = cluster.doldam_ok(&["admin", "report"]);
        assert!(report.contains(" 1 under-replicated"), "{report}");
        let repair = String::from_utf8(cluster.doldam(&["admin", "repair"]).stdout).unwrap();
        assert!(repair.contains("1 block with 1 live"), "{repair}");

        drop(filler);
        cluster.doldam_ok(&["admin", "recover-lease", "/log"]);
        assert!(client.read("/log").await.unwrap() == bytes(1, 300_000));
    });
}

#[test]
fn history_gives_way_so_that_no_write_fails() {
    sandbox::run(sandbox::DISKS, || async {
        let parent = temporary();
        let disks = small_disks(&parent, 3);
        let dirs = disks.iter().map(|disk| vec![disk.path().join("data")]).collect();
        let cluster = Cluster::start_as(Layout::new(3).datanode_dirs(dirs).lasting_history()).await;
        let client = cluster.client().await;
        let count = test_size(3, 10) * DISK_BYTES / FILE_BYTES as u64;
        for index in 0..count {
            put(&client, index).await.unwrap();
            client.delete(path(index), false).await.unwrap();
        }
        let changes = client.history().changes("/", ChangeFilter::default());
        let kept: Vec<_> = changes.map(Result::unwrap).collect().await;
        let newest = kept.last().unwrap();
        assert_eq!(newest.path, path(count - 1));
        assert!(client.read(&newest.version).await.unwrap() == content(count - 1), "the version");
    });
}
