//! Tests erasure coding with security, failover, decommissioning, backups and the data of earlier releases.

use std::fs;
use std::path::Path;

use doldam_client::{ErasureOptions, Scheme};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::fixture::Fixture;
use doldam_integration_tests::cluster::layout::{Layout, STABLE_LEADER};

use super::{
    BLOCK, assert_reads, cold_file, convert, expect, holder, layout, wait_until_stored,
    whole_stripes,
};
use crate::security::add_user;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn a_secured_group_converts_and_rebuilds_across_a_failover() {
    let layout = layout(5).settings(STABLE_LEADER).tolerating_stalls();
    let mut cluster = Cluster::start_as(layout.secure().namenodes(3)).await;
    let ((_, ann), content) = (add_user(&cluster, "ann").await, bytes(1, 40 * BLOCK));
    ann.write("/ann/f", &content).await.unwrap();
    let options = ErasureOptions::default();
    for (path, options) in [("/", options), ("/ann", options.ignore_topology(true))] {
        let refusal = ann.set_erasure_policy(path, Scheme::Rs22, options).await.unwrap_err();
        assert!(refusal.refusal().is_some(), "{refusal}");
    }
    ann.set_erasure_policy("/ann", Scheme::Rs22, options).await.unwrap();
    let report = ann.cluster_summary().await.unwrap().erasure.unwrap();
    assert_eq!(report.blocked, [], "the totals name no paths");

    expect(&cluster, "ec set rs-2-2 /ann --after 0 --ignore-topology", 0, &[]);
    let has_begun =
        || async { (ann.erasure_usage("/ann").await.ok()?.coded_bytes > 0).then_some(()) };
    cluster.until("a stripe is sealed", has_begun).await;
    let leader = cluster.wait_for_leader(&[0, 1, 2]).await;
    cluster.server(leader).kill();
    let stripes = whole_stripes(&cluster, "/ann/f").await;
    assert_eq!(stripes.len(), 20);
    let down = holder(&cluster, &stripes[0], 0);
    cluster.datanodes[down].server.kill();
    assert_reads(&ann, "/ann/f", &content).await;
    cluster.wait_until_live(4).await;
    whole_stripes(&cluster, "/ann/f").await;
    assert_reads(&ann, "/ann/f", &content).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_datanode_is_decommissioned_only_if_its_stripes_fit_on_other_datanodes() {
    let mut cluster = Cluster::start_as(layout(4)).await;
    let content = cold_file(&cluster, "rs-2-2", 4 * BLOCK).await;
    let line = format!("admin decommission {} -w --wait-max 90s", cluster.datanodes[0].address);
    expect(&cluster, &line, 2, &["require 4 datanodes", "/cold/f"]);
    cluster.add_datanode("/r1");
    cluster.wait_until_live(5).await;
    expect(&cluster, &line, 0, &["decommissioned"]);
    cluster.datanodes[0].server.kill();
    whole_stripes(&cluster, "/cold/f").await;
    cluster.datanodes[1].server.kill();
    cluster.datanodes[2].server.kill();
    assert_reads(&cluster.client().await, "/cold/f", &content).await;
}

/// Replaces the namenode's directory by `backup`, and reads `/cold/first` without the holder of its first block.
pub(super) async fn restore_and_read(cluster: &mut Cluster, backup: &Path, content: &[u8]) {
    let dir = cluster.namenodes[0].dir.clone();
    cluster.namenode.kill();
    fs::remove_dir_all(&dir).unwrap();
    expect(cluster, &format!("admin restore {} --dir {}", backup.display(), dir.display()), 0, &[]);
    cluster.namenode.restart();
    // The backup may list replicas that its stripes have since replaced.
    crate::backup::confirm(cluster).await;
    let down = holder(cluster, &whole_stripes(cluster, "/cold/first").await[0], 0);
    cluster.datanodes[down].server.kill();
    assert_reads(&cluster.client().await, "/cold/first", content).await;
    expect(cluster, "ec list", 0, &["/cold: rs-2-2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_backup_has_the_stripes_and_the_policy() {
    let mut cluster = Cluster::start_as(layout(4)).await;
    let content = cold_file(&cluster, "rs-2-2", 2 * BLOCK).await;
    let backup = cluster.folder().join("backup");
    expect(&cluster, "mv /cold/f /cold/first", 0, &[]);
    expect(&cluster, &format!("admin backup {}", backup.display()), 0, &[]);
    restore_and_read(&mut cluster, &backup, &content).await;
}

/// The files of the fixture, each with the seed and the length of its content.
const STORED: [(&str, u64, usize); 3] = [
    ("/cold/.snapshot/s/gone", 1, 2 << 16),
    ("/cold/first", 2, (2 << 16) + 100),
    ("/cold/last", 3, 2 << 16),
];

/// Returns content that differs in every block, and compresses well.
pub(super) fn stored(seed: u64, length: usize) -> Vec<u8> {
    bytes(seed, 251).into_iter().cycle().take(length).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stripes_of_all_fixtures_open_and_decode() {
    for fixture in Fixture::sample("stripes") {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::start_as(fixture.unpack(directory.path())).await;
        expect(&cluster, "ec list", 0, &["/cold: rs-2-2"]);
        let client = cluster.client().await;
        for (path, seed, length) in STORED {
            let stripe = whole_stripes(&cluster, path).await.remove(0);
            let data = [0, 1].map(|position| holder(&cluster, &stripe, position));
            for node in &data {
                cluster.datanodes[*node].server.kill();
            }
            assert_reads(&client, path, &stored(seed, length)).await;
            cluster.wait_until_live(2).await;
            for node in &data {
                cluster.datanodes[*node].server.restart();
            }
            cluster.wait_until_live(4).await;
        }
        client.delete_snapshot("/cold", "s").await.unwrap();
        expect(&cluster, "ec unset /cold --wait --wait-max 90s", 0, &[]);
        wait_until_stored(&cluster, 3 * (STORED[1].2 + STORED[2].2) as u64).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backups_of_all_fixtures_restore_their_stripes() {
    for fixture in Fixture::sample("stripes") {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::start_as(fixture.unpack(directory.path())).await;
        let content = stored(STORED[1].1, STORED[1].2);
        restore_and_read(&mut cluster, &fixture.backup().unwrap(), &content).await;
    }
}

/// Writes `fixtures/$FIXTURE/stripes.tar.gz` and a backup.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes to the source tree"]
async fn write_the_stripes_fixture() {
    write_fixture("stripes", "64KiB", STORED).await;
}

/// Writes a fixture with these converted files, and a backup. The stripes of the last file are only in the journal.
pub(super) async fn write_fixture(state: &str, block_size: &str, files: [(&str, u64, usize); 3]) {
    let Ok(release) = std::env::var("FIXTURE") else { return };
    let fixture = Fixture::new(&release, state);
    assert!(!fixture.archive.exists(), "a fixture must never change");
    let layout = Layout::in_racks(&["/r1", "/r1", "/r2", "/r2"]).with_default_settings();
    let settings =
        format!("journal_segment_bytes = \"5MiB\"\ndefault_block_bytes = \"{block_size}\"");
    let mut cluster = Cluster::start_as(layout.settings(&settings)).await;
    let client = cluster.client().await;
    client.mkdir("/cold", true).await.unwrap();
    for (path, seed, length) in files {
        let path = path.replace("/.snapshot/s", "");
        if path == "/cold/last" {
            client.create_snapshot("/cold", "s").await.unwrap();
            client.delete("/cold/gone", false).await.unwrap();
            assert!(cluster.namenode.stop());
            cluster.namenode.restart();
            cluster.wait_until_live(4).await;
        }
        client.write(path, stored(seed, length)).await.unwrap();
        convert(&cluster, "rs-2-2", "/cold");
    }
    let backup = fixture.archive.with_file_name(format!("{state}.backup"));
    fs::create_dir_all(backup.parent().unwrap()).unwrap();
    expect(&cluster, &format!("admin backup {}", backup.display()), 0, &[]);
    cluster.namenode.kill();
    cluster.datanodes.iter_mut().for_each(|node| node.server.kill());
    fixture.pack(cluster.folder());
}
