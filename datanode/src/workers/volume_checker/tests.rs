//! Tests data directories that fail, disappear, fill up or hang while no client is writing.

use super::*;
use crate::testing::cluster::{TestNode, key, short};
use crate::testing::open_directories;
use crate::testing::{Operation, bytes, store_block, try_store_block};

async fn node() -> TestNode {
    TestNode::start(1).await
}

fn watch(node: &TestNode) -> Watch {
    Watch::new(Arc::clone(&node.node), Arc::clone(node.store.disks.volumes()[0]))
}

fn failure(node: &TestNode) -> Option<String> {
    node.store.disks.volumes()[0].failure()
}

#[tokio::test]
async fn repeated_checks_leave_a_healthy_directory_unchanged() {
    let node = node().await;
    store_block(&node.store, key(1), &bytes(100), true);
    let mut watch = watch(&node);
    for _ in 0..3 {
        watch.checked_at = None;
        watch.look().await;
    }
    assert_eq!(failure(&node), None);
    assert_eq!(node.files().len(), 2);
}

#[tokio::test]
async fn a_removed_directory_is_detected_without_any_traffic() {
    let node = node().await;
    watch(&node).look().await;
    std::fs::remove_dir_all(node.dir.path()).unwrap();
    watch(&node).look().await;
    assert!(failure(&node).unwrap().contains("querying its free space"), "{:?}", failure(&node));
}

#[tokio::test]
async fn a_directory_replaced_by_an_empty_mount_point_is_detected() {
    let node = node().await;
    std::fs::remove_dir_all(node.dir.path()).unwrap();
    std::fs::create_dir(node.dir.path()).unwrap();
    watch(&node).look().await;
    assert!(failure(&node).unwrap().contains("its datanode identity"), "{:?}", failure(&node));
}

#[tokio::test]
async fn a_directory_of_another_datanode_is_detected_and_not_written_to() {
    let node = node().await;
    let other = tempfile::tempdir().unwrap();
    drop(open_directories(&doldam_runtime::Seams::system(), &[other.path().into()], 0).map(|_| ()));
    std::fs::copy(other.path().join("VERSION"), node.dir.path().join("VERSION")).unwrap();
    watch(&node).look().await;
    assert!(failure(&node).unwrap().contains("it now belongs to datanode"), "{:?}", failure(&node));
    assert!(!node.dir.path().join("CHECK").exists());
}

#[tokio::test]
async fn a_disk_that_cannot_be_written_synced_or_read_is_noticed_and_a_full_one_is_not_broken() {
    for operation in [Operation::Create, Operation::Write, Operation::Sync, Operation::Read] {
        for (errno, is_broken) in [(5, true), (30, true), (28, false), (24, false)] {
            let node = node().await;
            node.disk.fail(operation, "CHECK", errno);
            watch(&node).look().await;
            assert_eq!(failure(&node).is_some(), is_broken, "{operation:?} {errno}");
        }
    }
}

#[tokio::test]
async fn an_unresponsive_disk_is_marked_as_failed_and_not_accessed_again() {
    let node = TestNode::start_with(1, |config| {
        config.disk_timeout = short(Duration::from_millis(20));
    })
    .await;
    node.disk.hold_syncs();
    watch(&node).look().await;
    assert!(failure(&node).unwrap().contains("no response"), "{:?}", failure(&node));
    let volume = &node.store.disks.volumes()[0];
    assert!(volume.is_unresponsive() && volume.space().available == 0);
    let watch = watch(&node);
    watch.withdraw_replicas().await;
    watch.reverify_withdrawn().await; // Must skip the hung disk, or it would block forever.
    node.disk.release();
}

#[tokio::test]
async fn last_replicas_on_a_read_only_volume_are_listed_again() {
    let node = node().await;
    for block in 1..=3 {
        store_block(&node.store, key(block), &bytes(100), true);
    }
    node.disk.fail(Operation::Create, "", 30);
    assert!(try_store_block(&node.store, key(9), &bytes(10), true).is_err());
    let watch = watch(&node);
    watch.withdraw_replicas().await;
    assert!(node.store.map.lock().inventory.root().is_empty());
    assert!(node.store.replicas.drop_bad_replica(key(1)).unwrap());
    watch.reverify_withdrawn().await;
    let inventory = &node.store.map.lock().inventory;
    assert_eq!((inventory.len(), inventory.withdrawn_count()), (2, 0));
    assert!(!inventory.root().is_empty());
}

#[tokio::test]
async fn a_removed_directory_is_not_searched_for_last_replicas() {
    let node = node().await;
    store_block(&node.store, key(1), &bytes(100), true);
    std::fs::remove_dir_all(node.dir.path()).unwrap();
    let mut watch = watch(&node);
    watch.look().await;
    watch.withdraw_replicas().await;
    watch.reverify_withdrawn().await;
    let inventory = &node.store.map.lock().inventory;
    assert_eq!((inventory.withdrawn_count(), inventory.quarantined_count()), (1, 0));
}

#[tokio::test]
async fn reported_free_space_is_cached_until_the_next_volume_check() {
    let node = node().await;
    let before = node.store.disks.volumes()[0].seen_space();
    node.disk.limit_space(before.available / 2);
    assert_eq!(node.store.disks.volumes()[0].seen_space(), before);
    watch(&node).look().await;
    assert!(node.store.disks.volumes()[0].seen_space().available <= before.available / 2);
}
