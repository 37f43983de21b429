//! Tests of rewriting a replica that start-up finds unsynced.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

use doldam_runtime::disk::unreliable::{Bytes, Names, UnreliableDisk};
use tempfile::TempDir;

use super::*;
use crate::blocks::store::BlockStore;
use crate::testing::cluster::key;
use crate::testing::{bytes, files, open_store, store_block};

const LENGTH: usize = 100_000;

struct Found {
    dir: TempDir,
    disk: UnreliableDisk,
    store: Arc<BlockStore>,
}

/// Returns a freshly restarted store with one unsynced replica, whose deferred sync has not run yet.
fn found() -> Found {
    let (dir, disk) = (tempfile::tempdir().unwrap(), UnreliableDisk::untracked());
    store_block(&open_store(disk.handle(), &[dir.path()]), key(1), &bytes(LENGTH), false);
    started(dir, disk)
}

fn started(dir: TempDir, disk: UnreliableDisk) -> Found {
    let store = open_store(disk.handle(), &[dir.path()]);
    store.deferred_syncs.queue_found_unsynced(vec![key(1)]);
    Found { dir, disk, store }
}

impl Found {
    fn file(&self, end: &str) -> PathBuf {
        self.dir.path().join(format!("blocks/01/0000000000000001_1_{LENGTH}.{end}"))
    }

    /// Runs the deferred sync, checks that the replica is intact and has no leftover files, and returns its state.
    fn after_sync(&self) -> ReplicaState {
        self.store.deferred_syncs.sync_all_deferred();
        self.store.replicas.verify(key(1), None).unwrap();
        assert_eq!(files(self.dir.path()).len(), 2, "nothing is left beside");
        self.store.map.find(key(1)).unwrap().state
    }
}

#[test]
fn an_unsynced_replica_is_rewritten_to_identical_files_and_finalized() {
    let found = found();
    // Keep the old file open, so that the new file cannot reuse its inode number.
    let old = fs::File::open(found.file("data")).unwrap();
    let sidecar = fs::read(found.file("unsynced")).unwrap();
    assert_eq!(found.after_sync(), ReplicaState::Final);
    let new = fs::metadata(found.file("data")).unwrap();
    assert_ne!(new.ino(), old.metadata().unwrap().ino());
    assert!(fs::read(found.file("data")).unwrap() == bytes(LENGTH));
    assert!(fs::read(found.file("side")).unwrap() == sidecar);
}

#[test]
fn without_free_space_a_replica_stays_unsynced_until_the_next_startup() {
    let found = found();
    found.disk.limit_space(LENGTH as u64 / 2);
    assert_eq!(found.after_sync(), ReplicaState::Unsynced);
    assert_eq!(found.store.deferred_syncs.unverified(), 0);
    assert!(!found.store.disks.volumes()[0].has_failed());
    let Found { dir, disk, store } = found;
    drop(store);
    disk.heal();
    assert_eq!(started(dir, disk).after_sync(), ReplicaState::Final);
}

#[test]
fn a_rewrite_does_not_use_space_reserved_for_writers() {
    let found = found();
    found.disk.limit_space(2 * LENGTH as u64);
    let promised = found.store.disks.volumes()[0].reserve(LENGTH as u64 + 1000).unwrap();
    assert_eq!(found.after_sync(), ReplicaState::Unsynced);
    drop(promised);
}

#[test]
fn directory_entries_are_synced_even_without_free_space_for_a_rewrite() {
    let dir = tempfile::tempdir().unwrap();
    let disk = UnreliableDisk::over(dir.path()).unwrap();
    let start = |disk: &UnreliableDisk| open_store(Arc::new(disk.clone()), &[dir.path()]);
    store_block(&start(&disk), key(1), &bytes(LENGTH), false);
    let store = start(&disk);
    store.deferred_syncs.queue_found_unsynced(vec![key(1)]);
    disk.set_available(0);
    store.deferred_syncs.sync_all_deferred();
    drop(store);
    disk.lose_power(Names::Synced, Bytes::Synced).unwrap();
    let store = start(&UnreliableDisk::over(dir.path()).unwrap());
    store.replicas.verify(key(1), None).unwrap();
}

#[test]
fn a_rewrite_waits_while_the_replica_is_under_recovery() {
    let found = found();
    let recovery = found.store.map.begin_recovery(key(1)).unwrap();
    assert_eq!(found.after_sync(), ReplicaState::Unsynced);
    assert_eq!(found.store.deferred_syncs.unverified(), 1);
    drop(recovery);
    assert_eq!(found.after_sync(), ReplicaState::Final);
}

crate::testing::encrypted::also_encrypted! {
    without_free_space_a_replica_stays_unsynced_until_the_next_startup,
    a_rewrite_does_not_use_space_reserved_for_writers,
    directory_entries_are_synced_even_without_free_space_for_a_rewrite,
    a_rewrite_waits_while_the_replica_is_under_recovery,
}
