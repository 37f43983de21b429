//! Tests that a namenode with damaged files either responds correctly, or exits with an error that explains how to
//! recover.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;

use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::{Cluster, DEADLINE, POLL_INTERVAL};
use tokio::time::{sleep, timeout};

const NAME: &str = "entry-0150";

/// Creates a cluster and stops its namenode. The namespace has so many entries that most pages of the metadata store
/// are not B-tree root pages.
async fn stopped_namenode(layout: Layout) -> Cluster {
    let mut cluster = Cluster::start_as(layout).await;
    let mut arguments = vec!["mkdir".to_owned()];
    arguments.extend((0..300).map(|number| format!("/entry-{number:04}")));
    cluster.doldam_ok(&arguments);
    assert!(cluster.namenode.stop());
    cluster
}

/// Flips a bit of [`NAME`] wherever it is in the file, in place.
fn damage(path: &Path) {
    let bytes = fs::read(path).unwrap();
    let file = OpenOptions::new().write(true).open(path).unwrap();
    let places = bytes.windows(NAME.len()).enumerate().filter(|(_, it)| *it == NAME.as_bytes());
    let flipped = places.map(|(at, _)| file.write_all_at(b"E", at as u64).unwrap()).count();
    assert!(flipped > 0, "{} does not contain the name", path.display());
}

/// Lists the root until the namenode exits. No listing may be wrong.
async fn assert_exits_with_advice(cluster: &mut Cluster) {
    let exited = timeout(DEADLINE, async {
        loop {
            let listed = cluster.doldam(&["--timeout", "1s", "ls", "/"]);
            let is_right = String::from_utf8_lossy(&listed.stdout).contains(NAME);
            assert!(!listed.status.success() || is_right, "a wrong listing succeeded");
            if let Some(code) = cluster.namenode.ended() {
                return code;
            }
            sleep(POLL_INTERVAL).await;
        }
    });
    assert!(exited.await.unwrap() > 0);
    let log = cluster.namenode.log();
    for part in ["store/tables.redb, offset ", "doldam admin restore FILE --dir DIR"] {
        assert!(log.contains(part), "{log}");
    }
}

#[tokio::test]
async fn damage_in_a_stopped_store_is_refused() {
    let mut cluster = stopped_namenode(Layout::new(0)).await;
    damage(&cluster.folder().join("namenode/store/tables.redb"));
    cluster.namenode.restart();
    assert_exits_with_advice(&mut cluster).await;
}

#[tokio::test]
async fn damage_in_a_running_store_is_refused() {
    let mut cluster = stopped_namenode(Layout::new(0).settings("cache_bytes = \"1KiB\"")).await;
    cluster.namenode.restart();
    cluster.wait_until_live(0).await;
    damage(&cluster.folder().join("namenode/store/tables.redb"));
    assert_exits_with_advice(&mut cluster).await;
}

#[tokio::test]
async fn damage_in_checkpointed_journal_records_does_not_prevent_a_start() {
    let mut cluster = stopped_namenode(Layout::new(0)).await;
    damage(&cluster.folder().join("namenode/journal/0000000000000001.journal"));
    cluster.namenode.restart();
    cluster.wait_until_live(0).await;
    cluster.doldam_ok(&["mkdir", "/entry-0150/later"]);
    cluster.namenode.kill();
    cluster.namenode.restart();
    cluster.wait_until_live(0).await;
    cluster.doldam_ok(&["stat", "/entry-0150/later"]);
    assert!(cluster.namenode.log().contains("the checkpoint covers these records"));
}
