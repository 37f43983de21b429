//! Tests that repeated reads reuse open files, and that the files of deleted or corrupt replicas are closed.

use std::sync::Weak;

use super::*;
use crate::blocks::store::BlockStore;
use crate::engine::replica::VolumeIndex;
use crate::testing::cluster::key;
use crate::testing::{Operation, UnreliableDisk, bytes, open_store, store_block};

struct Fixture {
    _dir: tempfile::TempDir,
    disk: UnreliableDisk,
    store: Arc<BlockStore>,
}

fn with_blocks(count: u64) -> Fixture {
    let (dir, disk) = (tempfile::tempdir().unwrap(), UnreliableDisk::untracked());
    let store = open_store(disk.handle(), &[dir.path()]);
    for block in 1..=count {
        store_block(&store, key(block), &bytes(100), true);
    }
    Fixture { _dir: dir, disk, store }
}

impl Fixture {
    /// Reads a whole replica. The returned reference stays valid for as long as the cache keeps the replica open.
    fn read(&self, block: u64) -> Weak<OpenReplica> {
        let open = self.store.replicas.open_for_reader(key(block)).unwrap();
        let mut found = vec![0; 100];
        open.data.read_exact_at(&mut found, 0).unwrap();
        assert_eq!(found, bytes(100));
        Arc::downgrade(&open)
    }
}

#[test]
fn a_repeated_read_reuses_the_cached_handle() {
    let fixture = with_blocks(2);
    fixture.read(1);
    fixture.disk.fail(Operation::Open, "blocks", 24);
    fixture.read(1);
    assert!(fixture.store.replicas.open_for_reader(key(2)).is_err());
}

#[test]
fn deleting_quarantining_or_verifying_a_replica_closes_its_handle() {
    let fixture = with_blocks(3);
    let open = [1, 2, 3].map(|block| fixture.read(block));
    assert!(open.iter().all(|open| open.upgrade().is_some()));
    assert!(fixture.store.replicas.drop_replica(key(1)).unwrap());
    fixture.store.replicas.quarantine(key(2), "a test");
    fixture.store.replicas.verify(key(3), None).unwrap();
    assert!(open.iter().all(|open| open.upgrade().is_none()));
    assert!(fixture.store.replicas.open_for_reader(key(1)).is_err());
    assert!(fixture.store.replicas.open_for_reader(key(2)).is_err());
}

#[test]
fn the_least_recently_read_handle_is_evicted() {
    let fixture = with_blocks(KEPT_MAX as u64 + 1);
    let (first, second) = (fixture.read(1), fixture.read(2));
    for block in 3..=KEPT_MAX as u64 {
        fixture.read(block);
    }
    fixture.read(1);
    assert!(second.upgrade().is_some());
    fixture.read(KEPT_MAX as u64 + 1);
    assert!(first.upgrade().is_some() && second.upgrade().is_none());
}

#[test]
fn a_cached_handle_is_not_used_for_a_replica_on_another_volume() {
    let fixture = with_blocks(1);
    let _open = fixture.read(1);
    let held = fixture.store.map.find(key(1)).unwrap();
    let elsewhere = Replica { volume: VolumeIndex(held.volume.0 + 1), ..held };
    let state = &mut *fixture.store.map.lock();
    assert!(state.handle_cache.get(key(1), elsewhere).is_none());
    assert!(state.handle_cache.get(key(1), held).is_some());
}
