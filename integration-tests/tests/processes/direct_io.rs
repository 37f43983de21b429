//! Tests large files, which datanodes write with direct I/O, under crashes, bit flips and full disks, on ext4 and on
//! tmpfs. `power_loss.rs` covers power failures.

use std::fs::{self, File};
use std::io::IoSliceMut;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use doldam_client::{Client, ClientConfig, ErrorKind, GetOptions, PutOptions, WriteOptions};
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::disk_fault::{
    ReplicaFile, files_below, flip_bit, replica_file,
};
use doldam_integration_tests::cluster::layout::{Layout, SHORT_LEASES};
use doldam_integration_tests::cluster::mount::Disk;
use doldam_integration_tests::cluster::{Cluster, sandbox};
use rustix::io::{ReadWriteFlags, preadv2};
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;

const MIB: usize = 1 << 20;
const BLOCK_BYTES: u64 = 16 << 20;
const DISK_BYTES: u64 = 96 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FileSystem {
    Ext4,
    Tmpfs,
}

/// A cluster and its disks. The field order ensures that the servers are dropped before their disks.
struct Machines {
    cluster: Cluster,
    dirs: Vec<PathBuf>,
    disks: Vec<Disk>,
    _parent: TempDir,
}

async fn start(file_system: FileSystem) -> Machines {
    let parent = tempfile::Builder::new().prefix("doldam-test-disks-").tempdir().unwrap();
    let path = |name: &str, index: usize| parent.path().join(format!("{name}-{index}"));
    let disk = |index| match file_system {
        FileSystem::Ext4 => {
            Disk::ext4(path("disk", index), path("image", index), DISK_BYTES, "defaults")
        }
        FileSystem::Tmpfs => Disk::in_memory(path("disk", index), DISK_BYTES),
    };
    let disks: Vec<Disk> = (0..3).map(disk).collect();
    let dirs: Vec<PathBuf> = disks.iter().map(|disk| disk.path().join("data")).collect();
    let layout = Layout::new(3)
        .settings(SHORT_LEASES)
        .datanode_dirs(dirs.iter().map(|dir| vec![dir.clone()]).collect());
    Machines { cluster: Cluster::start_as(layout).await, dirs, disks, _parent: parent }
}

async fn put(cluster: &Cluster, path: &str, content: &[u8]) -> Result<(), ErrorKind> {
    let source = cluster.folder().join("source");
    fs::write(&source, content).unwrap();
    let create = WriteOptions { block_bytes: Some(BLOCK_BYTES), ..WriteOptions::default() };
    let options = PutOptions { create, ..PutOptions::default() };
    let client = cluster.client().await;
    client.put_file(&source, path, options).await.map(drop).map_err(|error| error.kind())
}

fn is_cached(path: &Path, offset: usize) -> bool {
    let (file, mut byte) = (File::open(path).unwrap(), [0]);
    preadv2(file, &mut [IoSliceMut::new(&mut byte)], offset as u64, ReadWriteFlags::NOWAIT).is_ok()
}

/// Returns the largest number of bytes that any file in `dirs` has allocated beyond its end.
fn most_preallocated(dirs: &[PathBuf]) -> u64 {
    let files = dirs.iter().flat_map(|dir| files_below(dir));
    let found = files.filter_map(|path| path.metadata().ok());
    found.map(|file| (file.blocks() * 512).saturating_sub(file.len())).max().unwrap()
}

async fn repairs_a_flipped_bit(file_system: FileSystem) {
    let machines = start(file_system).await;
    let (cluster, content) = (&machines.cluster, bytes(1, 26 * MIB + 123));
    put(cluster, "/large", &content).await.unwrap();
    assert!(most_preallocated(&machines.dirs) < MIB as u64);
    let block = cluster.wait_until_healed("/large").await.remove(0).blocks.remove(0);
    let replica = |index: usize| replica_file(&machines.dirs[index], block.id, ReplicaFile::Data);
    if file_system == FileSystem::Ext4 {
        assert!(!is_cached(&replica(0).unwrap(), 9 * MIB));
    }

    // Corrupt two of the three replicas.
    for (index, offset) in [(0, 9 * MIB), (1, 12 * MIB)] {
        flip_bit(&replica(index).unwrap(), offset as u64);
    }
    let is_good = |index| {
        replica(index)
            .and_then(|path| fs::read(path).ok())
            .is_some_and(|found| found == content[..16 * MIB])
    };
    // Use a new client host name for each read, because each host tries the replicas in a different order.
    let hosts = std::cell::Cell::new(0);
    let target = cluster.folder().join("target");
    let read_and_look = || async {
        hosts.set(hosts.get() + 1);
        let client_host = Some(format!("host-{}", hosts.get()));
        let config =
            ClientConfig { client_host, direct_io_from: Some(0), ..ClientConfig::default() };
        let builder = Client::builder().namenodes([cluster.address()]).config(config);
        let options = GetOptions { overwrite: true, ..GetOptions::default() };
        builder.connect().await.unwrap().get_file("/large", &target, options).await.unwrap();
        assert!(fs::read(&target).unwrap() == content);
        (is_good(0) && is_good(1)).then_some(())
    };
    cluster.until("both replicas are replaced", read_and_look).await;
}

#[test]
fn a_flipped_bit_in_a_large_block_on_ext4_is_never_read_and_is_repaired() {
    sandbox::run(sandbox::DISKS, || repairs_a_flipped_bit(FileSystem::Ext4));
}

#[test]
fn a_flipped_bit_in_a_large_block_on_tmpfs_is_never_read_and_is_repaired() {
    sandbox::run(sandbox::DISKS, || repairs_a_flipped_bit(FileSystem::Tmpfs));
}

async fn keeps_flushed_bytes(file_system: FileSystem) {
    let mut machines = start(file_system).await;
    let (content, flushed) = (bytes(2, 20 * MIB), 7 * MIB + 4321);
    let client = machines.cluster.client().await;
    let mut writer = client.create("/log").block_bytes(2 * BLOCK_BYTES).open().await.unwrap();
    writer.write_all(&content[..flushed]).await.unwrap();
    writer.flush().await.unwrap();
    assert!(
        client.open("/log").await.unwrap().read_at(0, flushed).await.unwrap() == content[..flushed]
    );
    assert!(most_preallocated(&machines.dirs) > MIB as u64, "the test misses the direct path");
    machines.cluster.datanodes.iter_mut().for_each(|node| node.server.kill());
    drop((writer, client));
    machines.cluster.datanodes.iter_mut().for_each(|node| node.server.restart());

    let client = machines.cluster.client().await;
    let is_closed =
        || async { client.stat("/log").await.ok().filter(|status| !status.being_written) };
    assert_eq!(
        machines.cluster.until("the file is closed", is_closed).await.length,
        flushed as u64
    );
    machines.cluster.wait_until_healed("/log").await;
    assert!(most_preallocated(&machines.dirs) < MIB as u64);

    let mut writer = client.append("/log").open().await.unwrap();
    writer.write_all(&content[flushed..]).await.unwrap();
    writer.close().await.unwrap();
    let kept = 15 * MIB + 77;
    client.truncate("/log", kept as u64).await.unwrap();
    assert!(
        client.open("/log").await.unwrap().read_at(0, 20 * MIB).await.unwrap() == content[..kept]
    );
}

#[test]
fn a_crash_of_all_datanodes_on_ext4_keeps_flushed_bytes_and_no_preallocated_space() {
    sandbox::run(sandbox::DISKS, || keeps_flushed_bytes(FileSystem::Ext4));
}

#[test]
fn a_crash_of_all_datanodes_on_tmpfs_keeps_flushed_bytes_and_no_preallocated_space() {
    sandbox::run(sandbox::DISKS, || keeps_flushed_bytes(FileSystem::Tmpfs));
}

#[test]
fn a_file_that_does_not_fit_is_refused_and_fails_no_disk() {
    sandbox::run(sandbox::DISKS, || async {
        let machines = start(FileSystem::Ext4).await;
        let (cluster, content) = (&machines.cluster, bytes(3, 10 * MIB));
        put(cluster, "/kept", &content).await.unwrap();
        let filling: Vec<_> = machines.disks.iter().map(Disk::fill).collect();
        assert_eq!(put(cluster, "/more", &content).await, Err(ErrorKind::Unavailable));
        let reader = cluster.client().await.open("/kept").await.unwrap();
        assert!(reader.read_at(0, 10 * MIB).await.unwrap() == content);
        drop(filling);
        let succeeds = || async { put(cluster, "/more", &content).await.ok() };
        cluster.until("the freed space is used", succeeds).await;
    });
}
