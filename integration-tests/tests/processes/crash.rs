//! Tests that killing servers with SIGKILL during operations loses no acknowledged data and applies no operation twice.
//! Also tests starting a namenode from an old copy of its data directory.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use doldam_client::{BlockId, Client, ClientConfig, GetOptions, PutOptions};
use doldam_integration_tests::cluster::content::{b3sum, bytes, write_file};
use doldam_integration_tests::cluster::disk_fault::{
    ReplicaFile, files_below, packed_replicas, replica_file,
};
use doldam_integration_tests::cluster::midway::{self, Midway};
use doldam_integration_tests::cluster::{Cluster, Datanode, is_fully_replicated, live};
use futures::{StreamExt, TryStreamExt};
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;

const MIB: u64 = 1 << 20;
const BLOCK_BYTES: u64 = 4 * MIB;
const FILE_BYTES: usize = 96 << 20;

fn put_options(progress: doldam_client::Progress) -> PutOptions {
    midway::put_options(BLOCK_BYTES, progress)
}

/// Writes a small file with enough blocks that every datanode of a small cluster holds some of them.
async fn put_on_every_node(client: &Client, path: &str) {
    let mut file = client.create(path).block_bytes(65_536).open().await.unwrap();
    file.write_all(&bytes(0, 20 * 65_536)).await.unwrap();
    file.close().await.unwrap();
}

/// Returns the index of a datanode that is currently receiving a block, or 0 if none is.
fn a_busy_datanode(cluster: &Cluster) -> usize {
    let is_busy = |dir: &Path| !files_below(&dir.join("writing")).is_empty();
    cluster.datanodes.iter().position(|node| is_busy(&node.dir)).unwrap_or(0)
}

/// Downloads `path` and checks that it has the expected digest and that every byte was verified.
async fn assert_identical(cluster: &Cluster, client: &Client, path: &str, digest: &str) {
    let target = cluster.folder().join("got");
    let options = GetOptions { overwrite: true, ..GetOptions::default() };
    let report = client.get_file(path, &target, options).await.unwrap();
    assert_eq!(b3sum(&target), digest, "{path}");
    assert_eq!(report.status.digest.unwrap().to_string(), digest, "{path}");
    assert_eq!(report.verification.bytes_verified, report.status.length, "{path}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_datanode_killed_during_a_put_costs_nothing_but_a_repair() {
    let mut cluster = Cluster::start(4).await;
    let client = cluster.client().await;
    let source = cluster.folder().join("source");
    let digest = write_file(&source, 1, FILE_BYTES);

    put_on_every_node(&client, "/before").await;

    let midway = Arc::new(Midway::default());
    let options = put_options(midway.progress(FILE_BYTES as u64 / 4));
    let put = client.put_file(&source, "/file", options);
    let kill = async {
        midway.reached().await;
        let victim = a_busy_datanode(&cluster);
        cluster.datanodes[victim].server.kill();
        cluster.wait_until_fsck("/before", 1).await;
        victim
    };
    let (report, victim) = tokio::join!(put, kill);
    let report = report.unwrap();
    assert_eq!(report.status.length, FILE_BYTES as u64);
    assert_eq!(report.status.digest.unwrap().to_string(), digest);
    assert_identical(&cluster, &client, "/file", &digest).await;

    let files = cluster.wait_until_healed("/").await;
    let dead = &cluster.datanodes[victim].address;
    let holders = files.iter().flat_map(|file| &file.blocks).flat_map(|block| &block.replicas);
    assert!(holders.filter(|holder| holder.address == *dead).count() == 0, "the dead holds none");
    cluster.wait_until_fsck("/", 0).await;
    assert_identical(&cluster, &client, "/file", &digest).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_datanode_killed_during_a_get_is_not_noticed() {
    let mut cluster = Cluster::start(4).await;
    let client = cluster.client().await;
    let (source, target) = (cluster.folder().join("source"), cluster.folder().join("target"));
    let digest = write_file(&source, 2, FILE_BYTES);
    let never = Arc::new(Midway::default());
    client.put_file(&source, "/file", put_options(never.progress(u64::MAX))).await.unwrap();

    let midway = Arc::new(Midway::default());
    let progress = Some(midway.progress(FILE_BYTES as u64 / 8));
    let options = GetOptions { progress, ..GetOptions::default() };
    let get = client.get_file("/file", &target, options);
    let kill = async {
        midway.reached().await;
        // Kill two of the four datanodes, so that every remaining block has a replica on a dead one.
        cluster.datanodes[0].server.kill();
        cluster.datanodes[1].server.kill();
    };
    let (report, ()) = tokio::join!(get, kill);
    let report = report.unwrap();
    assert_eq!(b3sum(&target), digest);
    assert_eq!(report.verification.bytes_verified, FILE_BYTES as u64);
    assert!(report.verification.bad_replicas.is_empty(), "a dead node is not a bad replica");
}

#[expect(clippy::field_reassign_with_default, reason = "the struct is non-exhaustive")]
/// Connects a client that retries for `timeout`. A long timeout outlasts a restart, and a short one detects a dead
/// server quickly.
async fn client_with_timeout(cluster: &Cluster, timeout: Duration) -> Client {
    let mut config = ClientConfig::default();
    config.operation_timeout = timeout;
    config.placement_timeout = timeout;
    config.attempt_timeout = Duration::from_secs(3);
    Client::builder().namenodes([cluster.address()]).config(config).connect().await.unwrap()
}

/// Creates a file, renames it, and creates a marker directory. Each step would fail if a retry applied it twice.
async fn create_one(client: &Client, index: usize, done: &watch::Sender<u64>) -> String {
    let (first, last) = (format!("/creates/{index}.new"), format!("/creates/{index}"));
    let mut file = client.create(&first).replication(2).block_bytes(65536).open().await.unwrap();
    if index.is_multiple_of(10) {
        file.write_all(&bytes(index as u64, 1000)).await.unwrap();
    }
    file.close().await.unwrap();
    client.rename(&first, &last, false).await.unwrap();
    assert!(client.mkdir(format!("/creates/{index}.dir"), false).await.unwrap());
    done.send_modify(|done| *done += 1);
    last
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namenode_killed_amid_a_thousand_creates_forgets_none_and_repeats_none() {
    const FILES: usize = 1000;
    let mut cluster = Cluster::start(2).await;
    let client = client_with_timeout(&cluster, Duration::from_mins(1)).await;
    client.mkdir("/creates", false).await.unwrap();

    let (done, mut progress) = watch::channel(0);
    let creates = futures::stream::iter(0..FILES)
        .map(|index| create_one(&client, index, &done))
        .buffer_unordered(32)
        .collect::<BTreeSet<String>>();
    let kills = async {
        for at in [250, 500, 750] {
            progress.wait_for(|done| *done >= at).await.unwrap();
            cluster.namenode.kill();
            cluster.namenode.restart();
        }
    };
    let (acknowledged, ()) = tokio::join!(creates, kills);
    assert_eq!(acknowledged.len(), FILES);

    let listed: Vec<_> = client.list("/creates").try_collect().await.unwrap();
    let expected = 2 * FILES;
    assert_eq!(listed.len(), expected, "each file and its directory once, and nothing else");
    for index in (0..FILES).step_by(10) {
        let reader = client.open(format!("/creates/{index}")).await.unwrap();
        assert_eq!(reader.read_at(0, 2000).await.unwrap(), bytes(index as u64, 1000));
    }
    assert_eq!(client.stat("/creates/1").await.unwrap().length, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn killing_all_servers_concurrently_loses_no_acknowledged_file() {
    let mut cluster = Cluster::start(3).await;
    let mut acknowledged = Vec::new();
    for round in 0..3_u64 {
        let client = client_with_timeout(&cluster, Duration::from_secs(5)).await;
        let (done, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
        let puts = async {
            // Stop at the first error after the servers are killed. Earlier errors may be caused by a busy disk, and
            // are ignored.
            let mut kept = Vec::new();
            for index in 0.. {
                let seed = round * 1_000_000 + index;
                let path = format!("/round-{round}/{index}");
                if put_small(&client, &path, seed).await.is_ok() {
                    kept.push((path, seed));
                    done.fetch_add(1, Ordering::Relaxed);
                } else if is_over.load(Ordering::Relaxed) {
                    return kept;
                }
            }
            kept
        };
        let kill = async {
            let are_stored = || async { (done.load(Ordering::Relaxed) >= 25).then_some(()) };
            cluster.until("25 files are stored", are_stored).await;
            is_over.store(true, Ordering::Relaxed);
            cluster.namenode.kill();
            for node in &mut cluster.datanodes {
                node.server.kill();
            }
        };
        let (kept, ()) = tokio::join!(puts, kill);
        assert!(kept.len() >= 25);
        acknowledged.extend(kept);

        cluster.namenode.restart();
        for node in &mut cluster.datanodes {
            node.server.restart();
        }
        cluster.wait_until_live(3).await;
    }
    let client = cluster.client().await;
    for (path, seed) in &acknowledged {
        let reader = client.open(path).await.unwrap();
        assert_eq!(reader.read_at(0, 300_000).await.unwrap(), small(*seed), "{path}");
    }
    let files = cluster.wait_until_healed("/").await;
    assert!(files.len() >= acknowledged.len() && files.iter().all(is_fully_replicated));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_stays_open_outlives_every_restart_of_its_datanodes() {
    // Each round restarts one datanode. There are more rounds than a writer's limit on consecutive pipeline failures,
    // and all of them fall within one block.
    const ROUNDS: usize = 12;
    const PIECE_BYTES: usize = 100_000;
    let mut cluster = Cluster::start(3).await;
    let client = client_with_timeout(&cluster, Duration::from_mins(1)).await;
    let content = bytes(9, ROUNDS * PIECE_BYTES);
    let mut file = client.create("/log").open().await.unwrap();
    for (round, piece) in content.chunks(PIECE_BYTES).enumerate() {
        file.write_all(piece).await.unwrap();
        file.flush().await.unwrap();
        let node = round % 3;
        cluster.datanodes[node].server.kill();
        cluster.wait_until_live(2).await;
        cluster.datanodes[node].server.restart();
        cluster.wait_until_live(3).await;
    }
    let report = file.close().await.unwrap();
    assert_eq!(report.status.length, content.len() as u64);
    let reader = client.open("/log").await.unwrap();
    let found = reader.read_at(0, content.len() + 1).await.unwrap();
    assert!(found == content, "{} bytes", found.len());
    cluster.wait_until_healed("/log").await;
}

fn small(seed: u64) -> Vec<u8> {
    bytes(seed, 70_000 + (seed % 97) as usize * 1000)
}

async fn put_small(
    client: &Client,
    path: &str,
    seed: u64,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let mut file = client.create(path).parents(true).block_bytes(131_072).open().await?;
    file.write_all(&small(seed)).await?;
    file.close().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_datanode_is_avoided_and_rejoins_when_it_resumes() {
    let mut cluster = Cluster::start(4).await;
    let client = cluster.client().await;
    let source = cluster.folder().join("source");
    let digest = write_file(&source, 5, 16 << 20);
    let never = Arc::new(Midway::default());
    client.put_file(&source, "/before", put_options(never.progress(u64::MAX))).await.unwrap();

    cluster.datanodes[2].server.freeze();
    cluster.wait_until_live(3).await;
    let never = Arc::new(Midway::default());
    client.put_file(&source, "/during", put_options(never.progress(u64::MAX))).await.unwrap();
    assert_identical(&cluster, &client, "/before", &digest).await;
    assert_identical(&cluster, &client, "/during", &digest).await;
    cluster.wait_until_healed("/").await;

    cluster.datanodes[2].server.thaw();
    cluster.wait_until_live(4).await;
    cluster.wait_until_healed("/").await;
    cluster
        .until("all four are live and nothing is missed", || async {
            let report = cluster.report().await?;
            let is_well = live(&report) == 4 && (report.missing, report.corrupt) == (0, 0);
            is_well.then_some(())
        })
        .await;
    assert!(cluster.datanodes[2].server.stop(), "it stops cleanly");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_put_that_dies_leaves_nothing_visible_and_its_path_free() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let mut first = client.create("/file").overwrite(true).open().await.unwrap();
    first.write_all(b"old").await.unwrap();
    first.close().await.unwrap();

    let mut command = Command::new(doldam_integration_tests::cluster::process::binary());
    command.args(["--namenode", cluster.address(), "put", "--overwrite", "-", "/file"]);
    let mut put = command.stdin(Stdio::piped()).spawn().unwrap();
    // Standard input stays open, so the upload cannot finish before it is killed.
    Write::write_all(put.stdin.as_mut().unwrap(), &bytes(6, 8 << 20)).unwrap();
    cluster
        .until("the put is writing", || async {
            let busy = |dir: &Path| !files_below(&dir.join("writing")).is_empty();
            cluster.datanodes.iter().any(|node| busy(&node.dir)).then_some(())
        })
        .await;
    put.kill().unwrap();
    put.wait().unwrap();

    let reader = client.open("/file").await.unwrap();
    assert_eq!(&reader.read_at(0, 10).await.unwrap()[..], b"old", "the old file is still there");
    let listed: Vec<_> = client.list("/").try_collect().await.unwrap();
    assert_eq!(listed.len(), 1, "and nothing else: {listed:?}");
}

/// Copies all files under the directory `from` to `to`, recursively.
fn copy_dir(from: &Path, to: &Path) {
    for file in files_below(from) {
        let target = to.join(file.strip_prefix(from).unwrap());
        std::fs::create_dir_all(target.parent().unwrap()).unwrap();
        std::fs::copy(&file, &target).unwrap();
    }
}

/// Returns the block ids of all files under `path`.
async fn blocks_below(cluster: &Cluster, path: &str) -> Vec<BlockId> {
    let files = cluster.fsck(path).await.unwrap();
    files.iter().flat_map(|file| &file.blocks).map(|block| block.id).collect()
}

/// Counts the replicas of `blocks` on the disks of all datanodes.
fn replicas_on_disk(cluster: &Cluster, blocks: &[BlockId]) -> usize {
    let on = |node: &Datanode| {
        let (dir, kind) = (&node.dir, ReplicaFile::Data);
        let packed = packed_replicas(dir).into_iter().filter(|(_, it)| blocks.contains(&it.block));
        packed.count() + blocks.iter().filter(|it| replica_file(dir, **it, kind).is_some()).count()
    };
    cluster.datanodes.iter().map(on).sum()
}

async fn until_dropped(cluster: &Cluster, blocks: &[BlockId]) {
    let are_gone = || async { (replicas_on_disk(cluster, blocks) == 0).then_some(()) };
    cluster.until("no datanode has anything of these blocks", are_gone).await;
}

async fn assert_small(client: &Client, path: &str, seed: u64) {
    let reader = client.open(path).await.unwrap();
    assert_eq!(reader.read_at(0, 300_000).await.unwrap(), small(seed), "{path}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_namenode_reuses_no_block_id_and_keeps_newer_replicas() {
    let mut cluster = Cluster::start(3).await;
    let client = client_with_timeout(&cluster, Duration::from_mins(1)).await;
    put_small(&client, "/before", 1).await.unwrap();
    put_small(&client, "/deleted", 2).await.unwrap();
    let deleted = blocks_below(&cluster, "/deleted").await;
    let (state, copy) = (cluster.folder().join("namenode"), cluster.folder().join("copy"));
    assert!(cluster.namenode.stop());
    copy_dir(&state, &copy);
    cluster.namenode.restart();
    cluster.wait_until_live(3).await;
    for seed in 0..4 {
        put_small(&client, &format!("/newer/{seed}"), seed).await.unwrap();
    }
    let newer = blocks_below(&cluster, "/newer").await;
    client.delete("/deleted", false).await.unwrap();
    until_dropped(&cluster, &deleted).await;

    assert!(cluster.namenode.stop());
    std::fs::remove_dir_all(&state).unwrap();
    std::fs::rename(&copy, &state).unwrap();
    cluster.namenode.restart();
    cluster.wait_until_live(3).await;
    // Write files with the same lengths as those that the restored namenode has forgotten, but with different bytes.
    for seed in 97..101 {
        put_small(&client, &format!("/after/{seed}"), seed).await.unwrap();
    }
    let after = blocks_below(&cluster, "/after").await;
    assert!(after.iter().min() > newer.iter().max(), "{after:?} and {newer:?}");
    cluster
        .until("what is newer is known of", || async {
            let found = cluster.report().await?.unknown_replicas;
            (found == 3 * newer.len() as u64).then_some(())
        })
        .await;
    // The old metadata still lists this file, but its replicas were deleted.
    cluster.wait_until_fsck("/deleted", 1).await;
    assert_eq!(replicas_on_disk(&cluster, &newer), 3 * newer.len());

    client.delete("/deleted", false).await.unwrap();
    cluster.doldam_ok(&["admin", "discard-unknown"]);
    until_dropped(&cluster, &newer).await;
    assert_eq!(cluster.wait_until_healed("/").await.len(), 5);
    assert_small(&client, "/before", 1).await;
    for seed in 97..101 {
        assert_small(&client, &format!("/after/{seed}"), seed).await;
    }
}
