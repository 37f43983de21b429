//! Tests that a flipped bit on a datanode's disk never reaches a reader, and that the corrupt replica is detected,
//! replaced and deleted.

use std::fs;
use std::path::PathBuf;

use doldam_client::{BlockId, CopyOptions, FsckBlock};
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::disk_fault::{
    ReplicaFile, files_below, flip_bit, replica_file,
};
use doldam_integration_tests::cluster::{Cluster, is_fully_replicated};
use tokio::io::AsyncWriteExt;

const BLOCK_BYTES: u64 = 1 << 20;
const LENGTH: usize = 3 * (1 << 20) - 12_345;

async fn put(cluster: &Cluster, path: &str, seed: u64) {
    let client = cluster.client().await;
    let mut file = client.create(path).block_bytes(BLOCK_BYTES).open().await.unwrap();
    file.write_all(&bytes(seed, LENGTH)).await.unwrap();
    file.close().await.unwrap();
}

/// Waits until the file is fully replicated, and returns its blocks with their replica locations.
async fn blocks(cluster: &Cluster, path: &str) -> Vec<FsckBlock> {
    cluster.wait_until_healed(path).await.remove(0).blocks
}

/// Returns the indexes of the datanodes that hold `block`.
fn holders(cluster: &Cluster, block: &FsckBlock) -> Vec<usize> {
    block.replicas.iter().map(|node| cluster.index_of(&node.address)).collect()
}

/// Reads the whole file repeatedly until a read encounters a corrupt replica. Every read must return the written bytes.
async fn read_until_found(cluster: &Cluster, path: &str, seed: u64) {
    let (client, expected) = (cluster.client().await, bytes(seed, LENGTH));
    cluster
        .until("a reader meets the bad replica", || async {
            let reader = client.open(path).await.unwrap();
            assert!(reader.read_at(0, LENGTH).await.unwrap() == expected, "a read is always right");
            (!reader.verification().bad_replicas.is_empty()).then_some(())
        })
        .await;
}

/// Returns the path and bytes of every file that belongs to a replica of `block`, anywhere in any datanode's data
/// directory.
fn stored(cluster: &Cluster, block: BlockId) -> Vec<(PathBuf, Vec<u8>)> {
    let is_of_block = |path: &PathBuf| {
        let stem = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        u64::from_str_radix(stem.split('_').next().unwrap_or_default(), 16) == Ok(block.0)
    };
    let files = cluster.datanodes.iter().flat_map(|node| files_below(&node.dir));
    let files = files.filter(is_of_block);
    // Skip files that are deleted between listing and reading.
    files.filter_map(|path| fs::read(&path).ok().map(|bytes| (path, bytes))).collect()
}

/// Corrupts one replica of one block, and reads until a reader detects it. Then waits until the disks hold exactly
/// three replicas of the block, each identical to the original.
async fn assert_damage_is_repaired(which: ReplicaFile, offset_from_end: u64, seed: u64) {
    let cluster = Cluster::start(4).await;
    put(&cluster, "/file", seed).await;
    let block = blocks(&cluster, "/file").await.remove(1);
    let (data, sidecar) = cluster
        .until("what is stored of the block is its three replicas", || async {
            let files = stored(&cluster, block.id).into_iter().map(|(_, bytes)| bytes);
            let (data, sidecar): (Vec<_>, Vec<_>) =
                files.partition(|bytes| bytes.len() as u64 == BLOCK_BYTES);
            ((data.len(), sidecar.len()) == (3, 3)).then_some((data, sidecar))
        })
        .await;
    assert!(data.iter().all(|bytes| *bytes == data[0]), "replicas are equal byte for byte");
    assert!(sidecar.iter().all(|bytes| *bytes == sidecar[0]), "and so are their sidecars");

    let holder = holders(&cluster, &block)[0];
    let file = replica_file(&cluster.datanodes[holder].dir, block.id, which).unwrap();
    let length = fs::metadata(&file).unwrap().len();
    flip_bit(&file, length - offset_from_end);
    read_until_found(&cluster, "/file", seed).await;

    cluster
        .until("the bad replica is replaced and gone", || async {
            let files = cluster.fsck("/file").await?;
            let stored = stored(&cluster, block.id);
            let is_good = |bytes: &Vec<u8>| *bytes == data[0] || *bytes == sidecar[0];
            let all_good = stored.len() == 6 && stored.iter().all(|(_, bytes)| is_good(bytes));
            (all_good && files.iter().all(is_fully_replicated)).then_some(())
        })
        .await;
    let client = cluster.client().await;
    let reader = client.open("/file").await.unwrap();
    assert!(reader.read_at(0, LENGTH).await.unwrap() == bytes(seed, LENGTH));
    cluster
        .until("the namenode misses nothing", || async {
            let report = cluster.report().await?;
            let missed = (report.corrupt, report.missing, report.under_replicated);
            (missed == (0, 0, 0)).then_some(())
        })
        .await;
    cluster.wait_until_fsck("/", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_bit_in_a_block_is_never_read_and_is_repaired() {
    assert_damage_is_repaired(ReplicaFile::Data, BLOCK_BYTES / 2 + 17, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_bit_at_the_end_of_a_block_is_never_read_and_is_repaired() {
    assert_damage_is_repaired(ReplicaFile::Data, 1, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_bit_in_a_sidecar_is_never_read_and_is_repaired() {
    assert_damage_is_repaired(ReplicaFile::Sidecar, 200, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_copy_is_kept_though_it_is_bad_and_never_read() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let mut file = client.create("/only").replication(1).open().await.unwrap();
    file.write_all(&bytes(4, 100_000)).await.unwrap();
    file.close().await.unwrap();
    let block = blocks(&cluster, "/only").await.remove(0);
    let dir = &cluster.datanodes[0].dir;
    flip_bit(&replica_file(dir, block.id, ReplicaFile::Data).unwrap(), 70_000);

    let reader = client.open("/only").await.unwrap();
    let error = reader.read_at(69_000, 2000).await.unwrap_err();
    assert!(!error.is_not_found(), "it is there, but bad: {error}");
    // The block has no intact replica, so `fsck` must report a problem.
    cluster.wait_until_fsck("/only", 1).await;
    // The datanode may be moving the replica to quarantine, and a listing misses it during the move.
    let is_replica = |path: &PathBuf| path.metadata().is_ok_and(|file| file.len() == 100_000);
    let is_kept =
        || async { (files_below(dir).into_iter().filter(is_replica).count() == 1).then_some(()) };
    cluster.until("the corrupt last replica is kept", is_kept).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_with_one_replica_is_never_built_from_a_corrupt_replica() {
    let cluster = Cluster::start(3).await;
    put(&cluster, "/f", 5).await;
    let block = &blocks(&cluster, "/f").await[0];
    for holder in &holders(&cluster, block)[..2] {
        let dir = &cluster.datanodes[*holder].dir;
        flip_bit(&replica_file(dir, block.id, ReplicaFile::Data).unwrap(), 70_000);
    }
    let client = cluster.client().await;
    for copy in ["/a", "/b", "/c", "/d"] {
        let options = CopyOptions { replication: Some(1), ..CopyOptions::default() };
        client.copy("/f", copy, options).await.unwrap();
    }
    for copy in ["/a", "/b", "/c", "/d"] {
        let reader = client.open(copy).await.unwrap();
        assert!(reader.read_at(0, LENGTH).await.unwrap() == bytes(5, LENGTH), "{copy}");
    }
}

/// While the only datanode with a file is down, another one gets replicas with the same names and other bytes.
#[tokio::test(flavor = "multi_thread")]
async fn replicas_from_a_botched_disk_copy_never_replace_the_good_ones() {
    let mut cluster = Cluster::start(1).await;
    let (client, content) = (cluster.client().await, bytes(9, LENGTH));
    let create = client.create("/file").block_bytes(BLOCK_BYTES).replication(1);
    let mut file = create.open().await.unwrap();
    file.write_all(&content).await.unwrap();
    file.close().await.unwrap();
    let other = cluster.add_datanode("/default");
    cluster.wait_until_live(2).await;
    cluster.datanodes.iter_mut().for_each(|node| node.server.kill());

    let (good, forged) = (cluster.datanodes[0].dir.clone(), cluster.datanodes[other].dir.clone());
    let replicas = files_below(&good.join("blocks"));
    for path in &replicas {
        let copy = forged.join(path.strip_prefix(&good).unwrap());
        fs::create_dir_all(copy.parent().unwrap()).unwrap();
        fs::copy(path, &copy).unwrap();
        if copy.extension().is_some_and(|extension| extension == "data") {
            flip_bit(&copy, 100);
        }
    }
    cluster.datanodes[other].server.restart();
    let is_rejected = || async { files_below(&forged.join("blocks")).is_empty().then_some(()) };
    cluster.until("the forged replicas are rejected", is_rejected).await;
    cluster.datanodes[0].server.restart();

    for block in blocks(&cluster, "/file").await {
        assert_eq!(holders(&cluster, &block), [0]);
    }
    assert_eq!(files_below(&good.join("blocks")).len(), replicas.len());
    assert!(client.open("/file").await.unwrap().read_at(0, LENGTH).await.unwrap() == content);
}
