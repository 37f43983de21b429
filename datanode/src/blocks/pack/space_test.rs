//! Tests that deleting packed replicas frees space on a disk that has none.

use std::path::Path;

use doldam_runtime::disk::Disk;
use doldam_runtime::random::SeededRandom;
use doldam_test_support::disk::{Faults, SimDisk};

use super::append::Record;
use super::format::Header;
use super::*;
use crate::blocks::store::BlockStore;
use crate::engine::replica::{Replica, ReplicaState};
use crate::testing::cluster::key;
use crate::testing::{
    Operation, UnreliableDisk, bytes, open_packing_store, packs_of, reclaim_all, temp_dir, tree_of,
};

const ROOT: &str = "/data";
const PACK_BYTES: u64 = 4 << 20;
/// The records fill one pack, and start a second.
const STORED_BYTES: u64 = 5 << 20;

/// Stores blocks of `length` bytes in large batches, as concurrent writers do. Returns their number.
fn fill(store: &BlockStore, length: u32) -> u64 {
    let volume = store.disks.volumes()[0];
    let data = bytes(length as usize);
    let hash = tree_of(0, &data).1.chaining_value;
    let blocks: Vec<u64> = (0..STORED_BYTES / u64::from(length)).collect();
    for batch in blocks.chunks((256 << 10) / data.len()) {
        let record = |block: &u64| {
            let header = Header { key: key(*block), length, file_offset: 0, hash };
            Record { header, data: data.clone() }
        };
        for (block, slot) in
            batch.iter().zip(packs_of(store).append(batch.iter().map(record).collect()).unwrap())
        {
            let state = ReplicaState::Final;
            let replica = Replica {
                length: length.into(),
                volume: volume.index(),
                state,
                packed: Some(slot),
            };
            store.map.lock().inventory.insert(key(*block), replica);
        }
    }
    blocks.len() as u64
}

/// Deletes `percent` of the blocks, evenly spread. Returns the others.
fn delete(store: &Arc<BlockStore>, count: u64, percent: u64) -> Vec<u64> {
    let is_deleted = |block: &u64| block * percent % 100 < percent;
    for block in (0..count).filter(is_deleted) {
        assert!(store.replicas.drop_replica(key(block)).unwrap());
    }
    (0..count).filter(|block| !is_deleted(block)).collect()
}

#[test]
fn a_full_disk_gets_most_of_the_space_back_whatever_is_deleted() {
    for (length, percent) in [(40_000, 2), (40_000, 90), (1000, 2), (1000, 30), (1000, 90)] {
        let disk = SimDisk::with_directory(ROOT);
        let store = open_packing_store(disk.clone(), Path::new(ROOT), PACK_BYTES);
        let count = fill(&store, length);
        disk.set_faults(Faults { room: Some(0), regains_room: true, ..Faults::default() });
        let kept = delete(&store, count, percent);
        reclaim_all(&store);
        assert!(!store.disks.volumes()[0].has_failed());
        let free = disk.space(Path::new(ROOT)).unwrap().available;
        let freed = free.saturating_sub(space::SPARE_BYTES);
        let deleted = (count - kept.len() as u64) * u64::from(length);
        assert!(freed * 2 > deleted, "{freed} of {deleted} bytes in blocks of {length}");

        let disk = disk.after_crash(&SeededRandom::new(percent));
        let store = open_packing_store(disk, Path::new(ROOT), PACK_BYTES);
        for block in kept {
            store.replicas.verify(key(block), None).unwrap();
        }
    }
}

#[test]
fn punching_holes_frees_space_on_a_full_disk_without_the_spare() {
    let disk = SimDisk::with_directory(ROOT);
    let store = open_packing_store(disk.clone(), Path::new(ROOT), PACK_BYTES);
    let count = fill(&store, 40_000);
    packs_of(&store).release_spare();
    disk.set_faults(Faults { room: Some(0), regains_room: true, ..Faults::default() });
    delete(&store, count, 10);
    reclaim_all(&store);
    assert!(disk.space(Path::new(ROOT)).unwrap().available > STORED_BYTES / 20);
}

#[test]
fn a_file_system_without_holes_frees_space_at_its_reserve() {
    let dir = temp_dir();
    let disk = UnreliableDisk::untracked();
    let store = open_packing_store(disk.handle(), dir.path(), PACK_BYTES);
    let count = fill(&store, 40_000);
    disk.fail(Operation::Release, ".pack", 95);
    disk.set_available(100 << 20);
    let kept = delete(&store, count, 10);
    reclaim_all(&store);
    let table = packs_of(&store).table.lock();
    assert!(table.packs.values().all(|pack| pack.usage.deleted == 0));
    drop(table);
    for block in kept {
        store.replicas.verify(key(block), None).unwrap();
    }
}

#[test]
fn a_pack_without_an_index_does_not_look_damaged_after_its_space_was_freed() {
    let disk = SimDisk::with_directory(ROOT);
    let open_full = || {
        disk.set_faults(Faults { room: Some(0), ..Faults::default() });
        open_packing_store(disk.clone(), Path::new(ROOT), PACK_BYTES)
    };
    let count = fill(&open_packing_store(disk.clone(), Path::new(ROOT), PACK_BYTES), 40_000);
    let store = open_full();
    let kept = delete(&store, count, 10);
    reclaim_all(&store);
    drop(store);
    let store = open_full();
    assert!(packs_of(&store).table.lock().packs.values().all(|it| !it.usage.is_kept));
    for block in kept {
        store.replicas.verify(key(block), None).unwrap();
    }
}

crate::testing::encrypted::also_encrypted! {
    punching_holes_frees_space_on_a_full_disk_without_the_spare,
    ; slow:
    a_full_disk_gets_most_of_the_space_back_whatever_is_deleted,
    a_file_system_without_holes_frees_space_at_its_reserve,
    a_pack_without_an_index_does_not_look_damaged_after_its_space_was_freed,
}
