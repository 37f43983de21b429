//! Checks quarantined replicas again, and returns to service those that the namenode confirms.
//!
//! A replica may be quarantined without being damaged: after a transient read error, or because the namenode's hash was
//! wrong. [`recheck`](BlockStore::recheck) verifies it against its own sidecar and reports its hash. Only the namenode
//! can tell whether that is the block's hash. So the replica stays in quarantine until the namenode sends a verify
//! command and the replica passes it ([`reinstate`](BlockStore::reinstate)).
//!
//! A replica that was never synced stays in quarantine: its bytes may exist only in the page cache.

use std::sync::Arc;

use doldam_proto::digest::ChainingValue;
use tracing::{info, warn};

use super::removal::move_files;
use crate::blocks::StoreError;
use crate::blocks::format::layout::ReplicaName;
use crate::blocks::pack::format::Mark;
use crate::blocks::read::verify::Verification;
use crate::blocks::store::{BlockStore, Claim, unresponsive_error};
use crate::engine::open_blocks::Claimed;
use crate::engine::outbox::ReplicaEvent;
use crate::engine::receive::ExpectedReplica;
use crate::engine::replica::{Replica, ReplicaKey, ReplicaState};
use crate::engine::startup_plan::Place;

impl BlockStore {
    /// Returns up to `max` quarantined replicas that have not been rechecked yet.
    pub(crate) fn to_recheck(&self, max: usize) -> Vec<ReplicaKey> {
        let state = &mut *self.state();
        let inventory = &state.inventory;
        state.rechecked.retain(|key, _| inventory.get(*key).is_some_and(|it| !it.is_good()));
        // Return early if possible, because listing the quarantined replicas walks the whole inventory.
        if inventory.quarantined_count() == state.rechecked.len() as u64 {
            return Vec::new();
        }
        let keys = inventory.quarantined_after(None);
        keys.filter(|key| !state.rechecked.contains_key(key)).take(max).collect()
    }

    /// Makes every quarantined replica due for another check.
    pub(crate) fn forget_rechecks(&self) {
        self.state().rechecked.clear();
    }

    /// Verifies a quarantined replica against its own sidecar, and reports it to the namenode if it is intact. Performs
    /// blocking I/O.
    pub(crate) fn recheck(&self, key: ReplicaKey) {
        let Some(replica) = self.in_quarantine(key) else { return };
        let hash = match self.verify_quarantined(key, replica, None) {
            Err(failure) if failure.is_transient() => return,
            verified => verified.ok(),
        };
        self.state().rechecked.insert(key, hash);
        if hash.is_some() {
            self.report_bad(key, "quarantined earlier");
        }
    }

    /// Returns a quarantined replica to service if it matches `expected`, and reports it to the namenode as stored or
    /// as corrupt. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the replica is being replaced or deleted, or its files cannot be moved. The replica then stays in
    /// quarantine.
    pub(crate) fn reinstate(
        self: &Arc<Self>,
        key: ReplicaKey,
        expected: ExpectedReplica,
    ) -> Result<(), StoreError> {
        // Claim the replica, so that re-replication cannot finalize a new copy under the same file names.
        let taken = self.state().open.take(key, Claimed::Taken);
        taken.map_err(|refusal| StoreError::refused(key, refusal))?;
        let _claim = Claim::held(Arc::clone(self), key);
        let Some(replica) = self.in_quarantine(key) else { return Ok(()) };
        let verified = match self.verify_quarantined(key, replica, Some(expected)) {
            Err(failure) if failure.is_transient() => return Err(failure),
            verified => verified,
        };
        let Ok(value) = verified else {
            // Forget the hash from the earlier recheck, so that the report omits it. Otherwise the namenode would send
            // the same verify command again.
            if let Some(hash) = self.state().rechecked.get_mut(&key) {
                hash.take_if(|hash| *hash == expected.value);
            }
            self.report_bad(key, "it fails verification");
            return Ok(());
        };
        let _moving = self.quarantining(replica.volume);
        if self.in_quarantine(key) != Some(replica) {
            return Ok(());
        }
        self.move_back(key, replica)?;
        // If this fails, a concurrent deletion has removed the replica from the inventory. Move the files back, because
        // the deletion looks only in `quarantine/`.
        if !self.state().inventory.set_state(key, ReplicaState::Final) {
            if replica.packed.is_some() {
                return Ok(());
            }
            let name = ReplicaName::whole(key, replica.length);
            return move_files(
                self.volume(replica.volume),
                &name,
                Place::Blocks,
                Place::Quarantine,
            );
        }
        info!(%key, "a quarantined replica passed verification and is back in service");
        self.pending_reports().event(key, ReplicaEvent::Stored { length: replica.length, value });
        Ok(())
    }

    fn in_quarantine(&self, key: ReplicaKey) -> Option<Replica> {
        self.state().inventory.get(key).filter(|replica| !replica.is_good())
    }

    fn verify_quarantined(
        &self,
        key: ReplicaKey,
        replica: Replica,
        expected: Option<ExpectedReplica>,
    ) -> Result<ChainingValue, StoreError> {
        let volume = self.volume(replica.volume);
        if volume.has_failed() || volume.is_unresponsive() {
            return Err(unresponsive_error(volume));
        }
        // Taking this lock waits for any move of the files into `quarantine/` to finish.
        let moving = self.quarantining(replica.volume);
        let synced = Replica { state: ReplicaState::Final, ..replica };
        let open = self.open_files_in(Place::Quarantine, key, synced)?;
        drop(moving);
        let hash = open.sidecar.header().value;
        let mut verification = Verification::begin(open, expected)?;
        while verification.step()? > 0 {}
        Ok(hash)
    }

    /// Durably moves a replica's data file and sidecar from `quarantine/` to `blocks/`. A crash between the two moves
    /// leaves one file in `quarantine/`, and start-up then quarantines both.
    fn move_back(&self, key: ReplicaKey, replica: Replica) -> Result<(), StoreError> {
        let (volume, name) = (self.volume(replica.volume), ReplicaName::whole(key, replica.length));
        if let Some(slot) = replica.packed {
            return volume.mark_packed(slot, Mark::Live);
        }
        let sync = |path: std::path::PathBuf| {
            volume.disk().sync_dir(&path).map_err(StoreError::disk(&path, "reinstating a replica"))
        };
        let moved = move_files(volume, &name, Place::Quarantine, Place::Blocks)
            .and_then(|()| sync(volume.layout().directory(Place::Blocks, key.block)))
            .and_then(|()| sync(volume.layout().place(Place::Quarantine)));
        if let Err(failure) = &moved {
            volume.note_error(failure);
            if let Err(failure) = move_files(volume, &name, Place::Blocks, Place::Quarantine) {
                warn!(%failure, "cannot move a replica back to quarantine");
            }
        }
        moved
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::testing::cluster::key;
    use crate::testing::{bytes, healthy_disk, open_store, store_block, tree_of};

    fn events(store: &BlockStore) -> Vec<ReplicaEvent> {
        let events = store.pending_reports().take(Duration::ZERO, 10).events;
        events.into_iter().map(|(_, event)| event).collect()
    }

    fn quarantined(dir: &std::path::Path) -> (Arc<BlockStore>, ExpectedReplica) {
        let store = open_store(healthy_disk(), &[dir]);
        store_block(&store, key(1), &bytes(100), true);
        let right =
            ExpectedReplica { length: 100, value: tree_of(0, &bytes(100)).1.chaining_value };
        let wrong = ExpectedReplica { value: ChainingValue([7; 32]), ..right };
        assert!(store.verify(key(1), Some(wrong)).is_err());
        assert!(matches!(events(&store)[..], [ReplicaEvent::Bad { .. }]));
        (store, right)
    }

    #[test]
    fn an_intact_replica_is_reported_and_returns_only_for_the_right_hash() {
        let dir = tempfile::tempdir().unwrap();
        let (store, right) = quarantined(dir.path());
        let ExpectedReplica { length, value } = right;
        assert_eq!(store.to_recheck(10), [key(1)]);
        store.recheck(key(1));
        assert_eq!(events(&store), [ReplicaEvent::Intact { length, value }]);
        assert_eq!(store.to_recheck(10), []);

        store.reinstate(key(1), ExpectedReplica { value: ChainingValue([7; 32]), length }).unwrap();
        assert!(matches!(store.find(key(1)), Err(StoreError::Quarantined { .. })));
        store.reinstate(key(1), right).unwrap();
        assert_eq!(events(&store), [ReplicaEvent::Stored { length, value }]);
        drop(store);
        let restarted = open_store(healthy_disk(), &[dir.path()]);
        restarted.verify(key(1), Some(right)).unwrap();
    }

    #[test]
    fn a_replica_corrupted_in_quarantine_is_not_reinstated_or_reported_intact() {
        let dir = tempfile::tempdir().unwrap();
        let (store, right) = quarantined(dir.path());
        store.recheck(key(1));
        std::fs::write(dir.path().join("quarantine/0000000000000001_1_100.data"), [0; 100])
            .unwrap();
        store.reinstate(key(1), right).unwrap();
        assert!(matches!(events(&store)[..], [ReplicaEvent::Bad { .. }]));
        store.forget_rechecks();
        store.recheck(key(1));
        assert_eq!(events(&store), []);
        assert!(matches!(store.find(key(1)), Err(StoreError::Quarantined { .. })));
    }
}
