//! Tests of the write-ahead log: which blocks it takes, how many syncs it costs, and its behaviour when it is full or
//! fails.

use std::path::Path;
use std::sync::Arc;

use super::*;
use crate::engine::replica::Replica;
use crate::testing::cluster::key;
use crate::testing::{Operation, UnreliableDisk, bytes, open_store, store_block};

const SEGMENT: u64 = 64 << 10;

fn store(disk: &UnreliableDisk, dir: &Path) -> Arc<BlockStore> {
    let store = open_store(disk.handle(), &[dir]);
    store.volumes()[0].small_log().set_segment_bytes(SEGMENT);
    store
}

fn held(store: &BlockStore, block: u64) -> Replica {
    store.state().inventory.get(key(block)).unwrap()
}

fn is_logged(store: &BlockStore, block: u64) -> bool {
    let is_unsynced = held(store, block).state == ReplicaState::Unsynced;
    assert_eq!(store.volumes()[0].small_log().covers(key(block)), is_unsynced);
    is_unsynced
}

/// Returns a disk and a store whose write-ahead log has already been created.
fn ready(dir: &Path) -> (UnreliableDisk, Arc<BlockStore>) {
    let disk = UnreliableDisk::untracked();
    let store = store(&disk, dir);
    store_block(&store, key(1), &bytes(10), true);
    assert!(is_logged(&store, 1));
    (disk, store)
}

#[test]
fn an_acknowledged_small_block_costs_one_sync_and_gets_its_own_later() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, store) = ready(dir.path());
    let before = disk.syncs();
    store_block(&store, key(2), &bytes(4096), true);
    assert_eq!(disk.syncs() - before, 1);
    assert!(is_logged(&store, 2));
    store.sync_all_deferred();
    assert_eq!(held(&store, 2).state, ReplicaState::Final);
    assert!(!store.volumes()[0].small_log().covers(key(2)), "its room is free");
    assert_eq!(disk.syncs() - before, 1 + 2 * 2 + 2);
}

#[test]
fn what_the_log_has_is_synced_when_its_room_is_needed_or_it_is_time() {
    let dir = tempfile::tempdir().unwrap();
    let (_disk, store) = ready(dir.path());
    let taken =
        |all| store.take_deferred(u64::MAX, all).into_values().map(|it| it.len()).sum::<usize>();
    assert_eq!(taken(false), 0);
    let mut last = 1;
    while taken(false) == 0 {
        last += 1;
        store_block(&store, key(last), &bytes(4096), true);
    }
    taken(true);
    store_block(&store, key(last + 1), &bytes(4096), true);
    assert!(is_logged(&store, last + 1), "in the other segment");
    assert_eq!((taken(false), taken(true)), (0, 1));
}

#[test]
fn large_blocks_and_those_that_were_synced_open_are_synced_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let (_disk, store) = ready(dir.path());
    store_block(&store, key(2), &bytes(65_537), true);
    assert!(!is_logged(&store, 2));
    store_block(&store, key(3), &bytes(65_536), false);
    assert_eq!(held(&store, 3).state, ReplicaState::Unsynced);
    assert!(!store.volumes()[0].small_log().covers(key(3)), "nobody waits for it");

    let content = bytes(500);
    let (tree, digest) = crate::testing::tree_of(0, &content);
    let mut partial = store.begin_write(key(4), 0, 500).unwrap();
    partial.write(0, &content).unwrap();
    partial.advance(&tree, 0);
    partial.file().sync().unwrap();
    assert!(partial.publish(&tree, &digest, true).unwrap());
    assert!(!is_logged(&store, 4));
}

#[test]
fn what_takes_the_place_of_a_bad_replica_or_is_a_copy_is_synced_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let (_disk, store) = ready(dir.path());
    store.quarantine(key(1), "a test");
    store_block(&store, key(1), &bytes(10), true);
    assert_eq!(held(&store, 1).state, ReplicaState::Final);

    let (tree, digest) = crate::testing::tree_of(0, &bytes(10));
    let (mut copy, _) = store.begin_copy(key(5), 10, true).unwrap();
    copy.write(0, &bytes(10)).unwrap();
    assert!(copy.publish(&tree, &digest, true).unwrap());
    assert_eq!(held(&store, 5).state, ReplicaState::Final);
}

#[test]
fn a_full_log_makes_nobody_wait_and_takes_records_again_after_a_late_sync() {
    let dir = tempfile::tempdir().unwrap();
    let (_disk, store) = ready(dir.path());
    let room = 2 * (SEGMENT - 512) / record_bytes(10) - 1;
    for block in 0..room {
        store_block(&store, key(100 + block), &bytes(10), true);
        assert!(is_logged(&store, 100 + block), "{block} of {room}");
    }
    store_block(&store, key(2), &bytes(10), true);
    assert!(!is_logged(&store, 2));
    store.sync_all_deferred();
    store_block(&store, key(3), &bytes(10), true);
    assert!(is_logged(&store, 3));
}

#[test]
fn a_log_whose_replicas_were_all_dropped_is_free_after_the_next_look() {
    let dir = tempfile::tempdir().unwrap();
    let (_disk, store) = ready(dir.path());
    store.drop_replica(key(1)).unwrap();
    assert!(store.volumes()[0].small_log().is_used());
    store.sync_all_deferred();
    assert!(!store.volumes()[0].small_log().is_used());
}

#[test]
fn a_disk_without_clear_room_gets_no_log() {
    for available in [100_000, 2 * SEGMENT * FREE_PARTS - 1] {
        let (dir, disk) = (tempfile::tempdir().unwrap(), UnreliableDisk::untracked());
        let store = store(&disk, dir.path());
        disk.limit_space(available);
        store_block(&store, key(1), &bytes(10), true);
        assert!(!is_logged(&store, 1));
        assert!(!dir.path().join("LOG.0").exists());
    }
}

#[test]
fn a_log_that_cannot_be_made_is_no_error() {
    for operation in [Operation::Create, Operation::Write, Operation::Sync, Operation::Rename] {
        let (dir, disk) = (tempfile::tempdir().unwrap(), UnreliableDisk::untracked());
        let store = store(&disk, dir.path());
        disk.fail(operation, "LOG.1", 28);
        store_block(&store, key(1), &bytes(10), true);
        assert!(!is_logged(&store, 1), "{operation:?}");
        assert!(!store.volumes()[0].has_failed());
        drop(store);
        disk.heal();
        let store = self::store(&disk, dir.path());
        store_block(&store, key(2), &bytes(10), true);
        assert!(is_logged(&store, 2), "{operation:?}: the next start makes what is missing");
    }
}

#[test]
fn a_failed_sync_of_the_log_is_final_and_costs_no_block() {
    for operation in [Operation::Write, Operation::Sync] {
        let dir = tempfile::tempdir().unwrap();
        let (disk, store) = ready(dir.path());
        disk.fail(operation, "LOG.", 5);
        // Both blocks are received before the data directory is marked as failed, as can happen with concurrent
        // writers.
        let partials = [2, 3].map(|block| {
            let mut partial = store.begin_write(key(block), 0, 10).unwrap();
            partial.write(0, &bytes(10)).unwrap();
            partial
        });
        let (tree, digest) = crate::testing::tree_of(0, &bytes(10));
        for partial in partials {
            let before = disk.syncs();
            assert!(partial.publish(&tree, &digest, true).unwrap(), "{operation:?}");
            assert!(disk.syncs() - before >= 3, "its own files are synced");
            disk.heal();
        }
        for block in [2, 3] {
            assert_eq!(held(&store, block).state, ReplicaState::Final);
        }
        assert!(store.volumes()[0].has_failed());
        // Records written before the failure are kept.
        store.sync_all_deferred();
        assert!(store.volumes()[0].small_log().covers(key(1)));
    }
}

#[test]
fn those_that_wait_at_the_same_time_share_a_sync() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, store) = ready(dir.path());
    disk.hold_syncs();
    let before = disk.syncs();
    std::thread::scope(|scope| {
        let first = scope.spawn(|| store_block(&store, key(10), &bytes(10), true));
        let log = store.volumes()[0].small_log();
        let until = |is_so: &dyn Fn(&State) -> bool| {
            while !is_so(&log.state.lock()) {
                std::thread::yield_now();
            }
        };
        until(&|state| state.is_writing);
        let others: Vec<_> = (11..19)
            .map(|block| {
                scope.spawn({
                    let store = &store;
                    move || store_block(store, key(block), &bytes(10), true)
                })
            })
            .collect();
        until(&|state| state.batch.bytes.len() as u64 == 8 * record_bytes(10));
        disk.release();
        for writer in others.into_iter().chain([first]) {
            writer.join().unwrap();
        }
    });
    assert_eq!(disk.syncs() - before, 2);
    assert!((10..19).all(|block| is_logged(&store, block)));
}
