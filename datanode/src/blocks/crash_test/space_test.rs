//! Scenarios that give space back: holes and compaction on a disk without space, and a discarded append.

use super::*;
use crate::blocks::pack::append::Record;
use crate::blocks::pack::format::Header;

/// Blocks of about 9 KB, so that each has a page of its own.
const WIDE: [u64; 3] = [9001, 9002, 9003];

pub(super) const FREEING_WHEN_TIGHT: Scenario =
    Scenario { run: |store, promises| free_space(store, promises, 100 << 20) };

pub(super) const FREEING_WHEN_FULL: Scenario =
    Scenario { run: |store, promises| free_space(store, promises, 1 << 20) };

/// Deletes the first two of three records in one batch, so that their pack gets a hole and is then compacted.
fn free_space(store: &Arc<BlockStore>, promises: &mut Guarantees, available: u64) {
    let volume = store.disks.volumes()[0];
    let record = |block| {
        let data = content(block);
        let hash = tree_of(0, &data).1.chaining_value;
        let header = Header { key: key(block), length: data.len() as u32, file_offset: 0, hash };
        Record { header, data }
    };
    let Ok(slots) = store.disks.storage(volume.index()).packs.append(WIDE.map(record).into())
    else {
        return;
    };
    for (block, slot) in WIDE.into_iter().zip(slots) {
        let state = ReplicaState::Final;
        let replica = Replica { length: block, volume: volume.index(), state, packed: Some(slot) };
        store.map.lock().inventory.insert(key(block), replica);
    }
    promises.durable.insert(WIDE[2]);
    promises.disk.set_available(available);
    for block in &WIDE[..2] {
        _ = store.replicas.drop_replica(key(*block));
    }
    reclaim_all(store);
    promises.disk.set_available(1 << 39);
    allow_quarantine(store, promises, &[PACKED, WIDE[2]]);
}

/// An append to a replica's file, whose writer stops, and whose open block the namenode deletes.
pub(super) const DISCARDED_APPEND: Scenario = Scenario {
    run: |store, promises| {
        append_to(store, HELD);
        _ = store.replicas.drop_replica(ReplicaKey::new(HELD, 2));
        allow_quarantine(store, promises, &[HELD]);
    },
};
