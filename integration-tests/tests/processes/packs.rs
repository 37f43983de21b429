//! Tests small files, whose replicas are stored in packs, with real processes.

use std::fs;
use std::ops::Range;

use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::disk_fault::{files_below, flip_bit, packed_replicas};
use doldam_integration_tests::cluster::fixture::Fixture;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::hadoop_client::CreateOptions;
use futures::{StreamExt, stream};

use crate::hadoop::hadoop_client;

const LENGTH: usize = 4096;

/// Repeats itself, so that the fixture is small.
fn content_of(number: u64) -> Vec<u8> {
    bytes(number, LENGTH / 64).repeat(64)
}

/// Writes the file `/gone/N` for each number, or `/kept/N` for every tenth, 16 at a time.
async fn write_files(cluster: &Cluster, numbers: Range<u64>) {
    let client = cluster.client().await;
    cluster.doldam_ok(&["mkdir", "-p", "/gone", "/kept"]);
    let write = async |number: u64| {
        let directory = if number.is_multiple_of(10) { "kept" } else { "gone" };
        client.write(&format!("/{directory}/{number}"), content_of(number)).await.unwrap();
    };
    stream::iter(numbers).for_each_concurrent(16, write).await;
}

async fn assert_kept(cluster: &Cluster, count: u64) {
    assert_eq!(cluster.wait_until_healed("/kept").await.len() as u64, count / 10);
    let client = cluster.client().await;
    for number in (0..count).step_by(10) {
        assert!(client.read(&format!("/kept/{number}")).await.unwrap() == content_of(number));
    }
}

fn pack_bytes(cluster: &Cluster) -> u64 {
    let files = cluster.datanodes.iter().flat_map(|node| files_below(&node.dir.join("packs")));
    files.filter_map(|path| fs::metadata(path).ok()).map(|file| file.len()).sum()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn small_files_need_no_files_and_their_space_returns_when_they_are_deleted() {
    let mut cluster = Cluster::start(3).await;
    write_files(&cluster, 0..2500).await;
    assert_eq!(files_below(&cluster.datanodes[0].dir.join("blocks")).len(), 0);
    let before = pack_bytes(&cluster);
    cluster.doldam_ok(&["rm", "-r", "--skip-trash", "/gone"]);
    let is_freed = || async { (pack_bytes(&cluster) * 5 <= before).then_some(()) };
    cluster.until("four fifths of the space are free", is_freed).await;
    for node in &mut cluster.datanodes {
        node.server.kill();
        node.server.restart();
    }
    assert_kept(&cluster, 2500).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_scrubber_finds_a_flipped_bit_in_a_pack_and_the_replica_is_packed_again() {
    let cluster =
        Cluster::start_as(Layout::new(3).datanode_settings("scrub_interval = \"1s\"")).await;
    write_files(&cluster, 0..1).await;
    let dir = &cluster.datanodes[0].dir;
    let (pack, corrupt) = packed_replicas(dir).remove(0);
    flip_bit(&pack, corrupt.data.start as u64);
    let is_replaced = || async {
        matches!(&packed_replicas(dir)[..], [(_, new)] if new.header != corrupt.header)
            .then_some(())
    };
    cluster.until("the corrupt replica is replaced", is_replaced).await;
    assert_kept(&cluster, 10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hadoop_clients_write_read_and_append_to_packed_replicas() {
    let (cluster, content) = (Cluster::start(3).await, bytes(1, 100_000));
    let client = hadoop_client(&cluster);
    let options = CreateOptions { overwrite: false, replication: 3, block_bytes: 1 << 20 };
    let mut writer = client.create("/file", options).await.unwrap();
    for part in [0..1000, 1000..65_536, 65_536..100_000] {
        writer.write(&content[part.clone()]).await.unwrap();
        writer.close().await.unwrap();
        let read = client.open("/file").await.unwrap().unwrap().read_all().await.unwrap();
        assert!(read == content[..part.end]);
        for node in &cluster.datanodes {
            let is_packed =
                packed_replicas(&node.dir).iter().any(|(_, it)| it.data.len() == part.end);
            assert_eq!(is_packed, part.end <= 65_536);
        }
        writer = client.append("/file").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn packs_of_all_releases_open() {
    for fixture in Fixture::sample("packed") {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::start_as(fixture.unpack(directory.path())).await;
        assert_kept(&cluster, 70).await;
        assert_eq!(
            cluster.report().await.unwrap().datanodes.iter().map(|it| it.used).sum::<u64>(),
            21 * LENGTH as u64
        );
    }
}

/// Writes `fixtures/$FIXTURE/packed.tar.gz`, with a sealed pack, an open one, and deletions that are not compacted.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes to the source tree"]
async fn write_the_packed_fixture() {
    let Ok(release) = std::env::var("FIXTURE") else { return };
    let archive = Fixture::new(&release, "packed").archive;
    assert!(!archive.exists(), "a fixture must never change");
    let layout = Layout::in_racks(&["/r1", "/r1", "/r2"]).with_default_settings();
    let layout = layout.datanode_settings("small_log_bytes = \"256KiB\"");
    let layout =
        layout.settings("journal_segment_bytes = \"5MiB\"").settings("heartbeat = \"250ms\"");
    let mut cluster = Cluster::start_as(layout).await;
    write_files(&cluster, 0..70).await;
    cluster.doldam_ok(&["rm", "-r", "--skip-trash", "/gone"]);
    let are_deleted = || async {
        cluster.datanodes.iter().all(|node| packed_replicas(&node.dir).len() == 7).then_some(())
    };
    cluster.until("the replicas are deleted", are_deleted).await;
    cluster.datanodes.iter_mut().for_each(|node| node.server.kill());
    cluster.namenode.kill();
    Fixture::new(&release, "packed").pack(cluster.folder());
}
