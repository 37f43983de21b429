//! Tests mirroring with power failures, killed mirrors and a full disk.

use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::mount::Disk;
use doldam_integration_tests::cluster::port::ReservedPort;
use doldam_integration_tests::cluster::sandbox;
use doldam_integration_tests::test_size;
use doldam_runtime::random::{Random, SeededRandom, SystemRandom};
use tempfile::TempDir;

use super::{Site, expect, mirror};
use crate::monitoring::{page, value};

/// With these mount options, only synced data reaches the disk.
const LAZY: &str = "data=writeback,commit=900,noauto_da_alloc";
/// Random changes may remove most of the tree.
const ANY_DELETION: &str = "--max-delete=100%";

/// A site whose servers share one disk.
struct Machine {
    site: Site,
    disk: Disk,
    _directory: TempDir,
}

impl Machine {
    async fn start(settings: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        let disk = Disk::ext4(path("disk"), path("image"), 512 << 20, LAZY);
        let layout = Layout::new(1)
            .settings(settings)
            .namenode_dir(disk.path().join("namenode"))
            .datanode_dirs(vec![vec![disk.path().join("datanode")]]);
        Self { site: Box::pin(Site::start(layout)).await, disk, _directory: directory }
    }

    async fn cut_power(&mut self) {
        self.disk.cut_power();
        let cluster = &mut self.site.cluster;
        for server in [&mut cluster.namenode, &mut cluster.datanodes[0].server] {
            if server.ended().is_none() {
                server.kill();
            }
        }
        self.disk.power_on(LAZY);
        cluster.namenode.restart();
        cluster.datanodes[0].server.restart();
        cluster.wait_until_live(1).await;
        self.site.client = cluster.client().await;
    }
}

/// Attempts one random change. The cluster may refuse it.
async fn change(site: &Site, random: &SeededRandom) {
    let client = &site.client;
    let path = || {
        let parent = ["", "/a", "/b", "/a/b", "/b/a"][random.below(5) as usize];
        format!("/d{parent}/{}", ["a", "b", "*", "%2F [", "\u{202e}é"][random.below(5) as usize])
    };
    let length = random.below([1, 3000, 3000, 1_500_000][random.below(4) as usize]);
    let content = bytes(random.next_u64(), length as usize);
    let result = match random.below(16) {
        0..=3 => {
            let file = client.create(path()).parents(true).overwrite(true).block_bytes(256 << 10);
            file.write(content).await.map(drop)
        }
        4..=6 => match client.append(path()).open().await {
            Ok(mut file) => {
                file.write_chunk(&content).await.unwrap();
                file.close().await.map(drop)
            }
            Err(error) => Err(error),
        },
        7..=10 => client.rename(path(), path(), true).await,
        11 => client.truncate(path(), length).await.map(drop),
        12 => client.delete(path(), true).await,
        13 => client.symlink(&path(), path()).await.map(drop),
        14 => client.set_modified(path(), length + 1).await,
        _ => client.mkdir(path(), true).await.map(drop),
    };
    assert!(result.as_ref().err().is_none_or(|it| it.refusal().is_some()), "{result:?}");
}

/// Starts a mirror, and kills it once it has copied `bytes`.
async fn kill_mirror(source: &Site, target: &Site, bytes: u64) {
    let port = ReservedPort::take();
    let listen = format!("--metrics-listen=127.0.0.1:{}", port.number());
    let mut process = source
        .spawn(source.mirror_to(target, &["--interval=1s", "--bwlimit=2M", ANY_DELETION, &listen]));
    let has_copied = || async {
        (std::net::TcpStream::connect(("127.0.0.1", port.number())).is_ok()
            && value(&page(&port), "doldam_mirror_copied_bytes_total") >= bytes as f64)
            .then_some(())
    };
    source.cluster.until("the mirror copies", has_copied).await;
    process.kill();
}

/// `DOLDAM_STORM_SEED` chooses the changes and the faults.
#[test]
fn random_changes_survive_kills_and_power_failures_in_both_directions() {
    sandbox::run(sandbox::DISKS, || async {
        let seed = std::env::var("DOLDAM_STORM_SEED")
            .map_or_else(|_| SystemRandom.next_u64() >> 32, |seed| seed.parse().unwrap());
        eprintln!("DOLDAM_STORM_SEED={seed}");
        let random = SeededRandom::new(seed);
        let (mut a, mut b) = tokio::join!(Machine::start(""), Machine::start(""));
        a.site.run(&["mkdir -p /d/a/b /d/b/a"]);
        a.site.catch_up(&b.site, &[]).await;
        for round in 0..test_size(1, 3) {
            let before = a.site.tree("/d").await;
            for _ in 0..60 {
                Box::pin(change(&a.site, &random)).await;
            }
            a.site.write(&format!("/d/{round}"), 600_000).await;
            let after = a.site.tree("/d").await;
            kill_mirror(&a.site, &b.site, random.below(600_000)).await;
            match random.below(3) {
                0 => a.cut_power().await,
                1 => b.cut_power().await,
                _ => {}
            }
            let newest = b.site.tree(b.site.snapshots("mirror").await.last().unwrap()).await;
            assert!(newest == before || newest == after, "{newest:?}");
            if random.below(2) == 0 {
                expect(mirror(&["--roll-back"]).args(b.site.arguments("target", "/d")), 0, "");
                let restored = b.site.tree("/d").await;
                assert!(restored == before || restored == after, "{restored:?}");
            }
            expect(&mut a.site.mirror_to(&b.site, &[ANY_DELETION]), 0, "");
            b.cut_power().await;
            assert_eq!(b.site.tree(b.site.snapshots("mirror").await.last().unwrap()).await, after);
            if random.below(2) == 0 {
                std::mem::swap(&mut a, &mut b);
            }
        }
    });
}

#[test]
fn switching_back_restores_the_flushed_bytes_that_the_first_site_lost() {
    sandbox::run(sandbox::DISKS, || async {
        // A backup would sync the disk, and with it the bytes that are to be lost.
        let (mut a, b) = tokio::join!(Machine::start("datanode_backups = 0"), Machine::start(""));
        a.site.write("/d/logs/log", 128 << 10).await;
        let mut log = a.site.client.append("/d/logs/log").open().await.unwrap();
        log.write_chunk(&bytes(1, 1000)).await.unwrap();
        log.flush().await.unwrap();
        a.site.catch_up(&b.site, &[]).await;
        let flushed = a.site.client.stat("/d/logs/log").await.unwrap();
        a.cut_power().await;
        let client = &a.site.client;
        let is_closed = || async {
            client.recover_lease("/d/logs/log", true).await.ok()?;
            client.stat("/d/logs/log").await.ok().filter(|it| !it.being_written)
        };
        let recovered = a.site.cluster.until("the log is closed", is_closed).await;
        assert_eq!(recovered.length, 128 << 10);
        // The log now equals its version in the common snapshot, which has lost the same bytes.
        client.set_modified("/d/logs/log", flushed.modified_ms).await.unwrap();
        assert_eq!(b.site.catch_up(&a.site, &[]).await["bytes"], 1000);
    });
}

#[test]
#[ignore = "slow; `.ci/full long` runs it"]
fn a_full_target_keeps_its_snapshot_and_recovers_with_a_lower_keep() {
    sandbox::run(sandbox::DISKS, || async {
        let directory = tempfile::tempdir().unwrap();
        let disk = Disk::in_memory(directory.path().join("disk"), 32 << 20);
        let small = Layout::new(1).datanode_dirs(vec![vec![disk.path().join("data")]]);
        let (a, b) =
            tokio::join!(Box::pin(Site::start(Layout::new(1))), Box::pin(Site::start(small)));
        for length in [16 << 20, 5] {
            a.write("/d/f", length).await;
            a.catch_up(&b, &[]).await;
        }
        let mirrored = a.tree("/d").await;
        a.write("/d/f", 17 << 20).await;
        expect(&mut a.mirror_to(&b, &[]), 3, "lower --keep");
        assert_eq!(b.tree(b.snapshots("mirror").await.last().unwrap()).await, mirrored);
        let succeeds = || async {
            a.mirror_to(&b, &["--keep=1", "--keep-days=0"])
                .output()
                .unwrap()
                .status
                .success()
                .then_some(())
        };
        b.cluster.until("the old snapshot's space is free", succeeds).await;
        assert_eq!(b.tree("/d").await, a.tree("/d").await);
    });
}
