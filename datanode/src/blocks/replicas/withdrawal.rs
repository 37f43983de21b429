//! Withdraws the replicas of a failed data directory.
//!
//! Withdrawn replicas are omitted from block reports, so the namenode re-replicates them from other nodes. Their files
//! are not changed, and reads still succeed if the disk allows.
//!
//! A directory that is readable but not writable may hold the last replica of a block. The namenode deletes a withdrawn
//! replica only if a live good one exists elsewhere. So a replica that it does not delete is verified and, if intact,
//! reported again as a source for re-replication.

use std::sync::Arc;

use doldam_runtime::limit::Limit;

use crate::blocks::StoreError;
use crate::blocks::store::BlockStore;
use crate::engine::replica::{Replica, ReplicaKey, VolumeIndex};

/// The number of inventory entries that are processed each time the lock is taken.
const SLICE: Limit = Limit::new("datanode.withdrawal_slice", 1000);

impl BlockStore {
    /// Withdraws every replica of a failed data directory from block reports. Returns how many were withdrawn.
    pub(crate) fn withdraw_replicas(&self, volume: VolumeIndex) -> u64 {
        let (mut after, mut count) = (None, 0);
        loop {
            let mut state = self.state();
            let slice = state.inventory.slice_after(after, SLICE.get());
            let Some((last, _)) = slice.last() else { return count };
            after = Some(*last);
            for (key, replica) in slice {
                if replica.volume == volume && state.inventory.withdraw(key) {
                    count += 1;
                }
            }
        }
    }

    /// Returns the next replica, in key order after `after`, that was withdrawn from block reports because its data
    /// directory `volume` failed.
    pub(crate) fn next_withdrawn(
        &self,
        volume: VolumeIndex,
        mut after: Option<ReplicaKey>,
    ) -> Option<ReplicaKey> {
        loop {
            let state = self.state();
            let slice = state.inventory.slice_after(after, SLICE.get());
            let is_one = |(key, replica): &&(ReplicaKey, Replica)| {
                replica.volume == volume && state.inventory.is_withdrawn(*key)
            };
            if let Some((key, _)) = slice.iter().find(is_one) {
                return Some(*key);
            }
            after = Some(slice.last()?.0);
        }
    }

    /// Verifies a withdrawn replica and, if it is intact, includes it in block reports again. Blocks while it reads the
    /// whole replica.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Damaged`] if the replica is corrupt. Other errors mean that it could not be checked.
    pub(crate) fn restore_withdrawn(self: &Arc<Self>, key: ReplicaKey) -> Result<(), StoreError> {
        self.verify(key, None)?;
        self.state().inventory.restore_withdrawn(key);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::outbox::ReplicaEvent;
    use crate::testing::cluster::key;
    use crate::testing::{bytes, healthy_disk, open_store, store_block};

    fn listed(store: &BlockStore) -> Vec<u64> {
        let buckets: Vec<u32> = (0..1024).collect();
        let listed = store.state().inventory.list_buckets(&buckets);
        listed.into_values().flatten().map(|replica| replica.block.0).collect()
    }

    struct Fixture {
        dir: tempfile::TempDir,
        store: Arc<BlockStore>,
    }

    fn taken_out() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let store = open_store(healthy_disk(), &[dir.path()]);
        for block in 1..=3 {
            store_block(&store, key(block), &bytes(100), true);
        }
        assert_eq!(store.withdraw_replicas(VolumeIndex(0)), 3);
        assert_eq!(store.withdraw_replicas(VolumeIndex(0)), 0);
        assert_eq!(store.withdraw_replicas(VolumeIndex(1)), 0);
        Fixture { dir, store }
    }

    #[test]
    fn replicas_on_a_failed_volume_are_not_listed_but_stay_readable() {
        let Fixture { store, dir: _dir } = taken_out();
        assert_eq!(listed(&store), [0_u64; 0]);
        assert!(store.state().inventory.root().is_empty());
        assert!(store.open(key(2)).is_ok());
        assert_eq!(store.state().inventory.quarantined_count(), 0);
    }

    #[test]
    fn a_withdrawn_replica_is_listed_again_if_it_is_intact_and_not_deleted() {
        let Fixture { store, dir } = taken_out();
        assert!(store.drop_bad_replica(key(1)).unwrap());
        let data = dir.path().join("blocks/03/0000000000000003_1_100.data");
        std::fs::write(data, [0; 100]).unwrap();
        let mut after = None;
        while let Some(next) = store.next_withdrawn(VolumeIndex(0), after) {
            _ = store.restore_withdrawn(next);
            after = Some(next);
        }
        assert_eq!(listed(&store), [2]);
        let events = store.pending_reports().take(std::time::Duration::ZERO, 10).events;
        let bad = |event: &ReplicaEvent| matches!(event, ReplicaEvent::Bad { .. });
        assert_eq!(events[0], (key(1), ReplicaEvent::Dropped));
        assert!(events[1].0 == key(3) && bad(&events[1].1), "{events:?}");
    }

    #[test]
    fn a_replica_deleted_on_a_failed_volume_keeps_its_files_and_returns_after_a_restart() {
        let Fixture { store, dir } = taken_out();
        assert!(store.drop_bad_replica(key(1)).unwrap());
        assert!(store.open(key(1)).is_err());
        drop(store);
        let store = open_store(healthy_disk(), &[dir.path()]);
        assert_eq!(listed(&store), [1, 2, 3]);
    }

    #[test]
    fn a_new_copy_may_take_the_place_of_one_that_was_withdrawn() {
        let Fixture { store, dir: _dir } = taken_out();
        store_block(&store, key(2), &bytes(100), true);
        assert_eq!(listed(&store), [2]);
        assert!(store.verify(key(2), None).is_ok());
        assert_eq!(store.state().inventory.withdrawn_count(), 2);
    }
}
