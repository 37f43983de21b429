//! Deletes (drops) replicas and abandoned open blocks, and reports that to the namenode.

use std::io;
use std::sync::Arc;

use doldam_runtime::planted::{Bug, is_planted};
use tracing::info;

use super::Replicas;
use crate::blocks::files::ReplicaFiles;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::map::claim::Claim;
use crate::blocks::write::partial::remove_unfinished;
use crate::blocks::{StoreError, is_full};
use crate::engine::open_blocks::Claimed;
use crate::engine::outbox::ReplicaEvent;
use crate::engine::replica::{Replica, ReplicaKey, ReplicaState};
use crate::engine::startup_plan::Place;

impl Replicas {
    /// Deletes the replica `key` on the namenode's command, whether it is healthy or corrupt. Returns whether it
    /// existed.
    ///
    /// Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the replica cannot be deleted. It then remains in the store.
    pub(crate) fn drop_replica(&self, key: ReplicaKey) -> Result<bool, StoreError> {
        let key = if is_planted(Bug::ForgottenGeneration) { self.map.newest(key) } else { key };
        let existed = self.drop_if(key, |_| true)? || self.drop_open(key)?;
        self.trim(key.block);
        Ok(existed)
    }

    /// Like [`drop_replica`](Self::drop_replica), but deletes the replica only if it is corrupt or on a failed data
    /// directory. Returns whether there was such a replica.
    ///
    /// A replica on a failed data directory is only removed from the inventory. The command implies that other replicas
    /// exist, and the files may still be usable after a restart. An inaccessible replica is kept, because the others
    /// may be inaccessible too.
    ///
    /// # Errors
    ///
    /// Fails if the replica cannot be deleted. It then remains in the store.
    pub(crate) fn drop_bad_replica(&self, key: ReplicaKey) -> Result<bool, StoreError> {
        let volume = self.map.find(key).map(|replica| self.disks.volume(replica.volume));
        if volume.is_ok_and(|volume| !volume.has_failed() && volume.is_denied(key)) {
            return Ok(false);
        }
        let forgotten = {
            let inventory = &mut self.map.lock().inventory;
            inventory.is_withdrawn(key) && inventory.remove(key).is_some()
        };
        if forgotten {
            self.map.evict_handle(key);
            self.reports.event(key, ReplicaEvent::Dropped);
            return Ok(true);
        }
        let existed = self.drop_if(key, |replica| !replica.is_good())?;
        self.trim(key.block);
        Ok(existed)
    }

    fn drop_if(
        &self,
        key: ReplicaKey,
        condition: impl FnOnce(&Replica) -> bool,
    ) -> Result<bool, StoreError> {
        let (replica, withdrawn, claim) = {
            let mut state = self.map.lock();
            let Some(replica) = state.inventory.get(key).filter(condition) else {
                return Ok(false);
            };
            let withdrawn = state.inventory.is_withdrawn(key);
            state.inventory.remove(key);
            // Claim the replica, so that it cannot be written again while its files are deleted. The claim fails if a
            // new copy is already being written. The old copy is then in quarantine.
            let claimed = state.open.take(key, Claimed::Taken).is_ok();
            (replica, withdrawn, claimed.then(|| Claim::held(&self.map, key)))
        };
        self.map.evict_handle(key);
        let storage = self.disks.storage(replica.volume);
        if storage.volume.is_unresponsive() {
            self.map.restore_to_inventory(key, replica, withdrawn);
            return Err(storage.volume.unresponsive_error());
        }
        // Wait for any concurrent move of the files into quarantine.
        let is_bad = replica.state == ReplicaState::Quarantined;
        let moving = is_bad.then(|| storage.files.quarantining());
        // A corrupt replica may still be in `blocks/` if moving it to quarantine failed. Look there only while holding
        // the claim on the replica, because otherwise those files may belong to a new copy.
        let places: &[Place] = match (replica.state, &claim) {
            (ReplicaState::Quarantined, None) => &[Place::Quarantine],
            (ReplicaState::Quarantined, Some(_)) => &[Place::Quarantine, Place::Blocks],
            (ReplicaState::Final | ReplicaState::Unsynced, _) => &[Place::Blocks],
        };
        let deleted = storage.delete(key, replica, places);
        deleted.inspect_err(|_| self.map.restore_to_inventory(key, replica, withdrawn))?;
        if is_bad {
            self.remove_other_bad(key);
        }
        drop((moving, claim));
        self.reports.event(key, ReplicaEvent::Dropped);
        Ok(true)
    }

    /// Deletes the additional corrupt copies of `key` that start-up found in other data directories. Called when the
    /// main corrupt copy is deleted or replaced.
    fn remove_other_bad(&self, key: ReplicaKey) {
        let others = self.map.lock().other_bad.remove(&key).unwrap_or_default();
        for other in others {
            let storage = self.disks.storage(other.volume);
            if storage.volume.has_failed() || storage.volume.is_unresponsive() {
                continue; // Start-up will find this copy once the data directory works again.
            }
            storage.delete_copy(key, other, ReplicaFiles::delete_quarantined);
        }
    }

    /// Deletes an open block that its writer has abandoned. Returns whether it existed.
    fn drop_open(&self, key: ReplicaKey) -> Result<bool, StoreError> {
        let (file, claim) = {
            let mut state = self.map.lock();
            let Some(file) = state.open.get(key).cloned() else { return Ok(false) };
            if file.volume.is_unresponsive() {
                return Err(file.volume.unresponsive_error());
            }
            let taken = state.open.take(key, Claimed::Taken);
            taken.map_err(|refusal| StoreError::refused(key, refusal))?;
            state.open.remove(key);
            // Reject older generation stamps from here on. A writer with this same stamp should be rejected too, but
            // once the block is deleted there is no record that would allow that.
            state.fence(key);
            (file, Claim::held(&self.map, key))
        };
        let volume = &file.volume;
        let path = file.path();
        let name = ReplicaName::open(key, file.file_offset);
        let trash = volume.layout().file(Place::Trash, &name, FileKind::Data);
        let moved = match volume.disk().rename(&path, &trash) {
            Err(cause) if is_full(&cause) => volume.disk().remove_file(&path),
            moved => moved,
        };
        match moved {
            Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
                let failure = StoreError::disk(&path, "moving an open block")(cause);
                volume.note_error(&failure);
                self.map.lock().open.insert(key, Arc::clone(&file));
                return Err(failure);
            }
            Ok(()) | Err(_) => {}
        }
        self.disks.storage(volume.index()).files.empty_trash(&name);
        file.remove_hashes();
        drop(claim);
        self.reports.event(key, ReplicaEvent::Dropped);
        Ok(true)
    }

    /// Deletes the files of a corrupt replica that `good` has replaced. Files on a failed data directory are left until
    /// a start-up at which the directory works again.
    pub(crate) fn remove_bad_files(&self, key: ReplicaKey, bad: Replica, good: Replica) {
        let storage = self.disks.storage(bad.volume);
        self.remove_other_bad(key);
        if storage.volume.has_failed() {
            return;
        }
        let _moving = storage.files.quarantining();
        // The corrupt files may still be in `blocks/`, unless the good replica has taken over the same paths.
        let same_files =
            good.packed.is_none() && (bad.volume, bad.length) == (good.volume, good.length);
        let places: &[Place] =
            if same_files { &[Place::Quarantine] } else { &[Place::Quarantine, Place::Blocks] };
        storage.delete_copy(key, bad, |files, name| files.delete_replaced(name, places));
    }

    /// Deletes an abandoned open block if a durable, intact replica with the same generation stamp exists. Both exist
    /// if re-replication replaced the open block and a power failure then undid the open block's deletion. The namenode
    /// cannot clean this up, because a delete command for this key would delete the finalized replica.
    ///
    /// If there is such an open block, this call blocks while it verifies the whole replica.
    pub(crate) fn remove_superseded_open(&self, key: ReplicaKey) {
        {
            let state = self.map.lock();
            // Skip an unresponsive data directory, where I/O could block forever. The next start-up tries again.
            let is_here = state.open.get(key).is_some_and(|file| !file.volume.is_unresponsive());
            if !is_here || !state.is_durable(key) {
                return;
            }
        }
        if self.verify(key, None).is_err() {
            return; // Keep the open block, which may be the better copy.
        }
        let Some((file, _claim)) = self.map.take_superseded(key) else { return };
        info!(path = %file.path().display(), "removed an abandoned block that also has a finalized replica");
        remove_unfinished(&file.volume, &file.path());
        file.remove_hashes();
    }
}

#[cfg(test)]
mod tests;
