//! Tests power failures. Each server has its own ext4 disk, which loses everything that was written but not synced.
//! Data that was acknowledged with the default durability, which syncs every replica, must survive, even if all
//! machines lose power at the same time.
//!
//! `DOLDAM_STORM_SEED` determines which machines lose power and when. The seed is printed.

use std::env;
use std::fs::{self, File};
use std::io::Write;

use doldam_client::{Client, Durability};
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::disk_fault::files_below;
use doldam_integration_tests::cluster::layout::{Layout, SHORT_LEASES};
use doldam_integration_tests::cluster::mount::Disk;
use doldam_integration_tests::cluster::process::Server;
use doldam_integration_tests::cluster::{Cluster, sandbox};
use doldam_integration_tests::hadoop_client::CreateOptions;
use doldam_integration_tests::workload::verdict::{check, patient_client};
use doldam_integration_tests::workload::{Load, Workload};
use doldam_runtime::random::{Random, SeededRandom, SystemRandom};
use tokio::io::AsyncWriteExt;

use crate::hadoop::hadoop_client;

const DATANODES: usize = 4;
const DISK_BYTES: u64 = 512 << 20;
const CUTS: usize = 8;
/// Between two power failures, clients complete at least `STEPS_MIN` operations, plus a random number below
/// `STEPS_MORE`.
const STEPS_MIN: u64 = 10;
const STEPS_MORE: u64 = 60;

/// A cluster in which each server has its own disk.
struct Machines {
    cluster: Cluster,
    /// The namenode's disk, followed by each datanode's.
    disks: Vec<Disk>,
    options: &'static str,
}

impl Machines {
    async fn start(folder: &tempfile::TempDir, options: &'static str) -> Self {
        let disk = |index: usize| {
            let path = folder.path().join(format!("disk-{index}"));
            let image = folder.path().join(format!("image-{index}"));
            Disk::ext4(path, image, DISK_BYTES, options)
        };
        let disks: Vec<Disk> = (0..=DATANODES).map(disk).collect();
        let data = |disk: &Disk| disk.path().join("data");
        let layout = Layout::new(DATANODES)
            .settings(SHORT_LEASES)
            .namenode_dir(data(&disks[0]))
            .datanode_dirs(disks[1..].iter().map(|disk| vec![data(disk)]).collect());
        Self { cluster: Cluster::start_as(layout).await, disks, options }
    }

    fn server(&mut self, machine: usize) -> &mut Server {
        match machine.checked_sub(1) {
            None => &mut self.cluster.namenode,
            Some(datanode) => &mut self.cluster.datanodes[datanode].server,
        }
    }

    /// Cuts the power of `machines`. Their disks fail first, so nothing that the servers do until they are killed a
    /// moment later can reach a disk.
    fn cut_power(&mut self, machines: &[usize]) {
        for machine in machines {
            self.disks[*machine].cut_power();
        }
        for machine in machines {
            // The server may already have exited because its disk failed.
            if self.server(*machine).ended().is_none() {
                self.server(*machine).kill();
            }
        }
    }

    fn power_on(&mut self, machines: &[usize]) {
        let options = self.options;
        for machine in machines {
            self.disks[*machine].power_on(options);
            self.server(*machine).restart();
        }
    }
}

/// Waits until the clients have completed `steps` more operations.
async fn wait_for_operations(machines: &Machines, workload: &Workload, steps: u64) {
    let done = || workload.changes() + workload.reads();
    let goal = done() + steps;
    machines
        .cluster
        .until(&format!("clients get {steps} things done"), || async {
            workload.assert_no_violation();
            (done() >= goal).then_some(())
        })
        .await;
}

async fn cut_again_and_again(options: &'static str) {
    let seed = env::var("DOLDAM_STORM_SEED")
        .map_or_else(|_| SystemRandom.next_u64() >> 32, |seed| seed.parse().unwrap());
    eprintln!("DOLDAM_STORM_SEED={seed}");
    let random = SeededRandom::new(seed);
    let folder = tempfile::Builder::new().prefix("doldam-test-disks-").tempdir().unwrap();
    let mut machines = Machines::start(&folder, options).await;
    let load = Load { durability: &[Durability::All], ..Load::default() };
    let workload =
        Workload::start(seed, load, async || patient_client(&machines.cluster).await).await;
    for cut in 0..CUTS {
        wait_for_operations(&machines, &workload, STEPS_MIN + random.below(STEPS_MORE)).await;
        let victims: Vec<usize> = match cut % 4 {
            // In every second round, all machines lose power.
            0 | 2 => (0..=DATANODES).collect(),
            1 => vec![1 + random.below(DATANODES as u64) as usize],
            _ => vec![0],
        };
        workload.during_disk_outage(|| machines.cut_power(&victims));
        machines.power_on(&victims);
    }
    wait_for_operations(&machines, &workload, STEPS_MIN).await;
    let history = workload.stop().await;
    let (acknowledged, unknown) = history.counts();
    eprintln!("{acknowledged} changes acknowledged, {unknown} without an answer");
    check(&machines.cluster, &history, load).await;
    // Stop the servers before their disks are dropped.
    let Machines { cluster, disks, .. } = machines;
    drop(cluster);
    drop(disks);
}

#[test]
#[ignore = "slow; `.ci/full long` runs it"]
fn a_power_cut_loses_nothing_that_was_acknowledged() {
    sandbox::run(sandbox::DISKS, || cut_again_and_again("defaults"));
}

/// Mounts ext4 so that it delays journal commits for a long time and does not order data and metadata writes. It then
/// loses everything that was not explicitly synced.
#[test]
fn a_power_cut_of_a_lazy_file_system_loses_nothing_that_was_acknowledged() {
    sandbox::run(sandbox::DISKS, || {
        cut_again_and_again("data=writeback,commit=900,noauto_da_alloc")
    });
}

/// Cuts the power twice during a series of small files that is long enough to use spare blocks.
async fn cut_small_files(options: &'static str) {
    let folder = tempfile::Builder::new().prefix("doldam-test-disks-").tempdir().unwrap();
    let mut machines = Machines::start(&folder, options).await;
    let client = patient_client(&machines.cluster).await;
    let all: Vec<usize> = (0..=DATANODES).collect();
    let paths: Vec<String> = (0..80).map(|number| format!("/f{number}")).collect();
    for series in paths.chunks(40) {
        for path in series {
            client.create(path).write(path).await.unwrap();
        }
        machines.cut_power(&all);
        machines.power_on(&all);
        machines.cluster.wait_until_live(DATANODES).await;
    }
    for path in paths {
        assert_eq!(client.read(&path).await.unwrap(), path);
    }
    // Stop the servers before their disks are dropped.
    let Machines { cluster, disks, .. } = machines;
    drop(cluster);
    drop(disks);
}

#[test]
fn a_power_cut_loses_no_file_that_was_written_to_a_spare_block() {
    sandbox::run(sandbox::DISKS, || cut_small_files("data=writeback,commit=900,noauto_da_alloc"));
}

/// Cuts the power after rewrites from several offsets, of which every second one was closed.
async fn cut_rewrites(options: &'static str) {
    let folder = tempfile::Builder::new().prefix("doldam-test-disks-").tempdir().unwrap();
    let mut machines = Machines::start(&folder, options).await;
    let client = patient_client(&machines.cluster).await;
    let new = bytes(2, 200_000);
    let mut expected = Vec::new();
    let mut writers = Vec::new();
    for (length, kept) in [(1000, 10), (300_000, 0), (300_000, 70_001)] {
        for is_closed in [false, true] {
            let path = format!("/f{}", expected.len());
            let old = bytes(1, length);
            let status = client.write(&path, &old).await.unwrap().status;
            let append = client.append(&path).expected_digest(status.digest.unwrap());
            let mut writer = append.truncate_to(kept as u64).open().await.unwrap();
            writer.write_chunk(&new).await.unwrap();
            writer.release_memory().await.unwrap();
            if is_closed {
                writer.close().await.unwrap();
                expected.push((path, [&old[..kept], &new[..]].concat()));
            } else {
                writers.push(writer);
                expected.push((path, old));
            }
        }
    }
    let all: Vec<usize> = (0..=DATANODES).collect();
    machines.cut_power(&all);
    drop(writers);
    machines.power_on(&all);
    machines.cluster.wait_until_live(DATANODES).await;
    for (path, content) in expected {
        let is_closed = || async { client.stat(&path).await.ok().filter(|it| !it.being_written) };
        machines.cluster.until(&format!("{path} is closed"), is_closed).await;
        assert!(client.read(&path).await.unwrap() == content, "{path}");
    }
    let Machines { cluster, disks, .. } = machines;
    drop(cluster);
    drop(disks);
}

#[test]
fn a_power_cut_keeps_closed_rewrites_and_undoes_the_others() {
    sandbox::run(sandbox::DISKS, || cut_rewrites("data=writeback,commit=900,noauto_da_alloc"));
}

/// Cuts the power while three files are open for writing, and checks how much of each survives, also in a snapshot.
async fn cut_flushed_files(options: &'static str) {
    let folder = tempfile::Builder::new().prefix("doldam-test-disks-").tempdir().unwrap();
    let mut machines = Machines::start(&folder, options).await;
    let content: Vec<u8> =
        (0..3_000_000_u32).map(|at| (at % 251) as u8 ^ (at >> 12) as u8).collect();
    let (synced, flushed) = (1_100_000, 2_200_000);
    let client = patient_client(&machines.cluster).await;
    let mut writers = Vec::new();
    for path in ["/synced", "/flushed", "/appended"] {
        let mut writer = client.create(path).open().await.unwrap();
        writer.write_all(&content[..synced]).await.unwrap();
        match path {
            "/synced" => writer.sync().await.unwrap(),
            "/flushed" => writer.flush().await.unwrap(),
            _ => {
                writer.close().await.unwrap();
                writer = client.append(path).open().await.unwrap();
            }
        }
        writer.write_all(&content[synced..flushed]).await.unwrap();
        writer.flush().await.unwrap();
        writers.push(writer);
    }
    machines.cluster.doldam_ok(&["snapshot", "create", "/", "s"]);
    let all: Vec<usize> = (0..=DATANODES).collect();
    machines.cut_power(&all);
    drop(writers);
    drop(client);
    machines.power_on(&all);
    let client = patient_client(&machines.cluster).await;
    for (path, least) in [("/synced", synced), ("/flushed", 0), ("/appended", synced)] {
        let what = format!("{path} is closed");
        let is_closed = || async {
            client.try_stat(path).await.ok().flatten().filter(|status| !status.being_written)
        };
        let status = machines.cluster.until(&what, is_closed).await;
        let length = usize::try_from(status.length).unwrap();
        eprintln!("{path} has {length} of {flushed} bytes");
        assert!((least..=flushed).contains(&length), "{path} has {length} bytes");
        let reader = client.open(path).await.unwrap();
        assert!(reader.read_at(0, length).await.unwrap() == content[..length], "{path}");
        let saved = client.read(format!("/.snapshot/s{path}")).await.unwrap();
        assert!(saved == content[..length], "{path} has {} bytes in the snapshot", saved.len());
        assert_eq!(
            status.digest.unwrap().to_bytes(),
            blake3::hash(&content[..length]).as_bytes()[..]
        );
    }
    let Machines { cluster, disks, .. } = machines;
    drop(cluster);
    drop(disks);
}

#[test]
fn a_power_cut_keeps_the_synced_or_closed_bytes_of_flushed_files() {
    sandbox::run(sandbox::DISKS, || cut_flushed_files("defaults"));
}

/// With these mount options, data that was flushed but not synced never reaches the disk.
#[test]
fn a_power_cut_of_a_lazy_file_system_ends_flushed_files_where_they_were_synced_or_closed() {
    sandbox::run(sandbox::DISKS, || cut_flushed_files("data=writeback,commit=900,noauto_da_alloc"));
}

/// Waits until `path` is closed, and checks that it is a prefix of `content` with at least `least` bytes.
async fn assert_recovered(
    cluster: &Cluster,
    client: &Client,
    path: &str,
    content: &[u8],
    least: usize,
) {
    let is_closed =
        || async { client.stat(path).await.ok().filter(|status| !status.being_written) };
    let length = cluster.until("the file is closed", is_closed).await.length as usize;
    eprintln!("{path} has {length} of {} bytes", content.len());
    assert!((least..=content.len()).contains(&length), "{path} has {length} bytes");
    let reader = client.open(path).await.unwrap();
    assert!(
        reader.read_at(0, length).await.unwrap() == content[..length],
        "{path} has other bytes"
    );
}

/// Cuts the power with two large files: a closed one, and an open one whose start was written through the page cache
/// and the rest with direct I/O.
async fn cut_large_files(options: &'static str) {
    let folder = tempfile::Builder::new().prefix("doldam-test-disks-").tempdir().unwrap();
    let mut machines = Machines::start(&folder, options).await;
    let (content, synced) = (bytes(1, (12 << 20) + 99), 100);
    let client = patient_client(&machines.cluster).await;
    let create = |path| client.create(path).block_bytes(16 << 20).replication(4).open();
    let mut open = create("/open").await.unwrap();
    open.write_all(&content[..synced]).await.unwrap();
    open.sync().await.unwrap();
    open.write_all(&content[synced..]).await.unwrap();
    let has_most = |disk: &Disk| {
        let files = files_below(&disk.path().join("data/writing"));
        files.iter().any(|path| path.metadata().is_ok_and(|file| file.len() >= 10 << 20))
    };
    let all_have_most = || async { machines.disks[1..].iter().all(has_most).then_some(()) };
    machines.cluster.until("the unflushed bytes arrive", all_have_most).await;
    // Syncing this second file forces an ext4 journal commit on each disk, which also persists the length of the first
    // file's open block.
    let mut closed = create("/closed").await.unwrap();
    closed.write_all(&content).await.unwrap();
    closed.close().await.unwrap();

    let all: Vec<usize> = (0..=DATANODES).collect();
    machines.cut_power(&all);
    drop(open);
    drop(client);
    for disk in &machines.disks {
        disk.power_on(options);
    }
    // Check the replica files directly. Reading through the cluster could hide damage, because lease recovery discards
    // bytes that do not match the writer's hashes.
    for disk in &machines.disks[1..] {
        let files = files_below(&disk.path().join("data/writing"));
        let stored = files.iter().map(|path| fs::read(path).unwrap()).max_by_key(Vec::len).unwrap();
        assert!(stored.len() >= 10 << 20 && content.starts_with(&stored), "{} bytes", stored.len());
    }
    for machine in all {
        machines.server(machine).restart();
    }
    let client = patient_client(&machines.cluster).await;
    for (path, least) in [("/open", synced), ("/closed", content.len())] {
        assert_recovered(&machines.cluster, &client, path, &content, least).await;
    }
    let Machines { cluster, disks, .. } = machines;
    drop(cluster);
    drop(disks);
}

#[test]
fn a_power_cut_keeps_directly_written_files_and_leaves_no_zeros_in_them() {
    sandbox::run(sandbox::DISKS, || cut_large_files("defaults"));
}

#[test]
fn a_power_cut_of_a_lazy_file_system_keeps_directly_written_files_and_leaves_no_zeros_in_them() {
    sandbox::run(sandbox::DISKS, || cut_large_files("data=writeback,commit=900,noauto_da_alloc"));
}

/// Lets a native writer and a Hadoop writer sync, write more and die, and then cuts the power.
async fn cut_after_writers_died(options: &'static str) {
    const BLOCK_BYTES: u64 = 32 << 20;
    let folder = tempfile::Builder::new().prefix("doldam-test-disks-").tempdir().unwrap();
    let mut machines = Machines::start(&folder, options).await;
    let (mut content, synced) = (bytes(1, (13 << 20) + 7), (10 << 20) + 100);
    content[8 << 20..9 << 20].fill(0); // Zeros that the writer sent are data.

    // The native writer gets its own runtime. Ending that stops it without the clean-up of a dropped writer.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (address, all) = (machines.cluster.address().to_owned(), content.clone());
    let native = runtime.spawn(async move {
        let client = Client::connect(&address).await.unwrap();
        let create = client.create("/native").block_bytes(BLOCK_BYTES).replication(4);
        let mut writer = create.open().await.unwrap();
        writer.write_all(&all[..synced]).await.unwrap();
        writer.sync().await.unwrap();
        writer.write_all(&all[synced..]).await.unwrap();
        writer.flush().await.unwrap();
        writer
    });
    let native = native.await.unwrap();
    let java = hadoop_client(&machines.cluster);
    let create = CreateOptions { overwrite: false, replication: 4, block_bytes: BLOCK_BYTES };
    let mut hadoop = java.create("/hadoop", create).await.unwrap();
    hadoop.write(&content[..synced]).await.unwrap();
    hadoop.flush(true).await.unwrap();
    hadoop.write(&content[synced..]).await.unwrap();
    hadoop.flush(false).await.unwrap();

    let has_streams = async |count| {
        let report = machines.cluster.report().await?;
        report.datanodes.iter().all(|node| node.active_streams == count).then_some(())
    };
    machines.cluster.until("the datanodes report both writers", || has_streams(2)).await;
    tokio::task::spawn_blocking(move || drop(runtime)).await.unwrap();
    drop((native, hadoop));
    machines
        .cluster
        .until("the datanodes notice that the writers are gone", || has_streams(0))
        .await;
    for disk in &machines.disks[1..] {
        // This commits the journal, with any new length of the open blocks but without their cached data.
        File::create(disk.path().join("commit")).unwrap().sync_all().unwrap();
    }
    let all: Vec<usize> = (0..=DATANODES).collect();
    machines.cut_power(&all);
    machines.power_on(&all);

    let client = patient_client(&machines.cluster).await;
    for path in ["/native", "/hadoop"] {
        assert_recovered(&machines.cluster, &client, path, &content, synced).await;
    }
    let Machines { cluster, disks, .. } = machines;
    drop(cluster);
    drop(disks);
}

#[test]
fn a_power_cut_after_the_death_of_writers_leaves_a_prefix_of_their_files() {
    sandbox::run(sandbox::DISKS, || cut_after_writers_died("defaults"));
}

/// Cuts the power of `datanodes` after flushes that the namenode does not know of. The other servers are only killed.
async fn cut_after_deferred_flushes(datanodes: &[usize]) {
    let folder = tempfile::Builder::new().prefix("doldam-test-disks-").tempdir().unwrap();
    let mut machines = Machines::start(&folder, "data=writeback,commit=900,noauto_da_alloc").await;
    let java = hadoop_client(&machines.cluster);
    let content = bytes(1, 150_000);
    let synced = 2000;
    let create = CreateOptions { overwrite: false, replication: 4, block_bytes: 1 << 20 };
    let mut log = java.create("/log", create).await.unwrap();
    for (record, end) in content.chunks(1000).zip((1000..).step_by(1000)) {
        log.write(record).await.unwrap();
        log.flush(end == synced).await.unwrap();
        if end == synced {
            machines.cluster.namenode.kill();
        }
    }
    machines.cut_power(datanodes);
    for machine in (1..=DATANODES).filter(|it| !datanodes.contains(it)) {
        machines.server(machine).kill();
        machines.server(machine).restart();
    }
    machines.power_on(datanodes);
    machines.cluster.namenode.restart();

    let client = patient_client(&machines.cluster).await;
    let least = if datanodes.len() < DATANODES { content.len() } else { synced };
    assert_recovered(&machines.cluster, &client, "/log", &content, least).await;
    let Machines { cluster, disks, .. } = machines;
    drop(cluster);
    drop(disks);
}

#[test]
#[ignore = "slow; `.ci/full long` runs it"]
fn deferred_flushes_survive_while_one_datanode_has_power_and_never_become_other_bytes() {
    sandbox::run(sandbox::DISKS, || async {
        for datanodes in [&[1, 2, 4][..], &[1, 2, 3, 4]] {
            Box::pin(cut_after_deferred_flushes(datanodes)).await;
        }
    });
}

/// Cuts the power of a new disk and asserts that synced data survives. Returns whether all unsynced data was lost.
fn cut_takes_what_was_not_synced() -> bool {
    let folder = tempfile::tempdir().unwrap();
    let image = folder.path().join("image");
    let disk = Disk::ext4(folder.path().join("disk"), image, 64 << 20, "defaults");
    let path = |name: &str| disk.path().join(name);
    fs::write(path("kept"), "synced").unwrap();
    File::open(path("kept")).unwrap().sync_all().unwrap();
    let mut longer = File::options().append(true).open(path("kept")).unwrap();
    longer.write_all(b" and not synced").unwrap();
    fs::write(path("lost"), "not synced").unwrap();
    disk.cut_power();
    assert!(fs::write(path("late"), "too late").is_err());
    drop(longer);
    disk.power_on("defaults");
    let kept = fs::read_to_string(path("kept")).unwrap();
    assert!(kept.starts_with("synced"), "{kept:?}");
    assert!(!path("late").exists());
    kept == "synced" && !path("lost").exists()
}

/// Validates the simulated power failure itself: if it wrote dirty data back, the tests above would pass without
/// proving anything. It is tried several times, because the kernel or another process's `sync` may write the data back
/// at any time.
#[test]
fn a_power_cut_loses_only_unsynced_data() {
    sandbox::run(sandbox::DISKS, || async {
        assert!((0..CUTS).any(|_| cut_takes_what_was_not_synced()), "{CUTS} cuts lost nothing");
    });
}
