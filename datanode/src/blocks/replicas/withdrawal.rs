//! Withdraws replicas that are inaccessible or in a failed data directory, and restores them.
//!
//! Withdrawn replicas are omitted from block reports, so the namenode re-replicates them from other nodes. Their files
//! are not changed, and reads still succeed if the disk allows.
//!
//! A directory that is readable but not writable may hold the last replica of a block. The namenode deletes a withdrawn
//! replica only if a live good one exists elsewhere. So a replica that it does not delete is verified and, if intact,
//! reported again as a source for re-replication.

use std::io;
use std::path::Path;

use tracing::{error, info};

use super::Replicas;
use crate::blocks::StoreError;
use crate::blocks::volume::Volume;
use crate::engine::replica::ReplicaKey;

impl Replicas {
    /// Verifies a withdrawn replica and, if it is intact, includes it in block reports again. Blocks while it reads the
    /// whole replica.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Damaged`] if the replica is corrupt. Other errors mean that it could not be checked.
    pub(crate) fn restore_withdrawn(&self, key: ReplicaKey) -> Result<(), StoreError> {
        self.verify(key, None)?;
        self.map.lock().inventory.restore_withdrawn(key);
        Ok(())
    }

    /// Stops counting a replica whose file at `path` is [inaccessible](crate::blocks::is_inaccessible). Returns the
    /// error to report.
    pub(super) fn withdraw_inaccessible(
        &self,
        key: ReplicaKey,
        path: &Path,
        cause: &io::Error,
    ) -> StoreError {
        let replica = match self.map.find(key) {
            Ok(replica) => replica,
            Err(failure) => return failure,
        };
        let volume = self.disks.volume(replica.volume);
        let why = if cause.kind() == io::ErrorKind::PermissionDenied {
            volume.disk().explain_denial(path, volume.layout().root())
        } else {
            format!("{}: {cause}; check the file system and its mount", path.display())
        };
        let mut denied = volume.denied();
        denied.keys.insert(key);
        denied.why.clone_from(&why);
        if self.map.lock().inventory.withdraw(key) {
            error!(%key, why, "a replica is inaccessible, and does not count until that is fixed");
            if let Some(slot) = replica.packed {
                self.disks.storage(replica.volume).packs.suspect(slot.pack);
            }
        }
        StoreError::Inaccessible { key, why }
    }

    /// Returns an inaccessible replica of `volume` to service if it verifies. Performs blocking I/O.
    pub(crate) fn retry_denied(&self, volume: &Volume, key: ReplicaKey) {
        let is_waiting = || {
            let inventory = &self.map.lock().inventory;
            inventory.is_withdrawn(key)
                && inventory.get(key).is_some_and(|held| held.volume == volume.index())
        };
        let is_intact = is_waiting() && self.verify(key, None).is_ok();
        let mut denied = volume.denied();
        // The replicas of a failed directory stay withdrawn.
        if is_intact && !volume.has_failed() && self.map.lock().inventory.restore_withdrawn(key) {
            info!(%key, "a replica is accessible again");
        }
        if !is_waiting() {
            denied.keys.remove(&key);
        }
        if denied.keys.is_empty() && !volume.has_failed() {
            denied.why.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::blocks::store::BlockStore;
    use crate::engine::outbox::ReplicaEvent;
    use crate::engine::replica::VolumeIndex;
    use crate::testing::cluster::key;
    use crate::testing::{bytes, healthy_disk, open_store, store_block};

    fn listed(store: &BlockStore) -> Vec<u64> {
        let buckets: Vec<u32> = (0..1024).collect();
        let listed = store.map.lock().inventory.list_buckets(&buckets);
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
        assert_eq!(store.map.withdraw_replicas(VolumeIndex(0)), 3);
        assert_eq!(store.map.withdraw_replicas(VolumeIndex(0)), 0);
        assert_eq!(store.map.withdraw_replicas(VolumeIndex(1)), 0);
        Fixture { dir, store }
    }

    #[test]
    fn replicas_on_a_failed_volume_are_not_listed_but_stay_readable() {
        let Fixture { store, dir: _dir } = taken_out();
        assert_eq!(listed(&store), [0_u64; 0]);
        assert!(store.map.lock().inventory.root().is_empty());
        assert!(store.replicas.open(key(2)).is_ok());
        assert_eq!(store.map.lock().inventory.quarantined_count(), 0);
    }

    #[test]
    fn a_withdrawn_replica_is_listed_again_if_it_is_intact_and_not_deleted() {
        let Fixture { store, dir } = taken_out();
        assert!(store.replicas.drop_bad_replica(key(1)).unwrap());
        let data = dir.path().join("blocks/03/0000000000000003_1_100.data");
        std::fs::write(data, [0; 100]).unwrap();
        let mut after = None;
        while let Some(next) = store.map.next_withdrawn(VolumeIndex(0), after) {
            _ = store.replicas.restore_withdrawn(next);
            after = Some(next);
        }
        assert_eq!(listed(&store), [2]);
        let events = store.reports.take(std::time::Duration::ZERO, 10).events;
        let bad = |event: &ReplicaEvent| matches!(event, ReplicaEvent::Bad { .. });
        assert_eq!(events[0], (key(1), ReplicaEvent::Dropped));
        assert!(events[1].0 == key(3) && bad(&events[1].1), "{events:?}");
    }

    #[test]
    fn a_replica_deleted_on_a_failed_volume_keeps_its_files_and_returns_after_a_restart() {
        let Fixture { store, dir } = taken_out();
        assert!(store.replicas.drop_bad_replica(key(1)).unwrap());
        assert!(store.replicas.open(key(1)).is_err());
        drop(store);
        let store = open_store(healthy_disk(), &[dir.path()]);
        assert_eq!(listed(&store), [1, 2, 3]);
    }

    #[test]
    fn a_new_copy_may_take_the_place_of_one_that_was_withdrawn() {
        let Fixture { store, dir: _dir } = taken_out();
        store_block(&store, key(2), &bytes(100), true);
        assert_eq!(listed(&store), [2]);
        assert!(store.replicas.verify(key(2), None).is_ok());
        assert_eq!(store.map.lock().inventory.withdrawn_count(), 2);
    }
}
