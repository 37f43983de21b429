//! Quarantines corrupt replicas and deletes (drops) replicas.
//!
//! A corrupt replica is moved to `quarantine/` and kept, because it may be the last copy of its data. It is deleted on
//! the namenode's command, or once a good replica has replaced it. If it passes a later verification, it [returns to
//! service](super::quarantine).
//!
//! A replica is deleted by moving its files to `trash/` and then unlinking them. A crash in between therefore leaves no
//! partial replica behind, and the next start-up finishes the deletion. Deletions are not synced: if a machine crash
//! brings a deleted replica back, the namenode detects it by comparing fingerprints (hashes of the replica set) and
//! deletes it again.
//!
//! A packed replica stays in its [pack](crate::blocks::pack), where it is marked as quarantined or deleted.

use std::io;
use std::sync::Arc;

use doldam_runtime::planted::{Bug, is_planted};
use tracing::warn;

use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::pack::format::Mark;
use crate::blocks::store::{BlockStore, Claim, unresponsive_error};
use crate::blocks::volume::Volume;
use crate::blocks::{StoreError, is_full};
use crate::engine::open_blocks::Claimed;
use crate::engine::outbox::ReplicaEvent;
use crate::engine::replica::{Replica, ReplicaKey, ReplicaState};
use crate::engine::startup_plan::Place;

/// The files of a replica, in the order in which they are moved. The unsynced sidecar precedes the synced one, because
/// a deferred sync may rename the former to the latter at any moment, but never the reverse.
pub(super) const KINDS: [FileKind; 3] = [FileKind::Data, FileKind::UnsyncedSide, FileKind::Side];

/// Data files above this size are deleted by `remove_large_file`, which frees their space gradually. Smaller files are
/// simply unlinked. On a contended disk, the size of a step replaces this limit.
const LARGE_BYTES: u64 = 8 << 20;

impl BlockStore {
    /// Quarantines a corrupt replica and reports it to the namenode. `what` describes the corruption. Does nothing if
    /// the replica is missing or already quarantined.
    pub(crate) fn quarantine(&self, key: ReplicaKey, what: &str) {
        let found = self.state().inventory.get(key);
        let Some(Replica { volume, .. }) = found else { return };
        let moving = self.quarantining(volume);
        let replica = {
            let mut state = self.state();
            // If the replica has moved to another data directory, it is a new copy and not the corrupt one.
            let is_it = |held: &Replica| held.is_good() && held.volume == volume;
            let Some(replica) = state.inventory.get(key).filter(is_it) else { return };
            state.inventory.set_state(key, ReplicaState::Quarantined);
            state.rechecked.remove(&key);
            replica
        };
        self.evict_handle(key);
        let volume = self.volume(replica.volume);
        warn!(block = %key.block, generation = %key.generation,
            directory = %volume.layout().root().display(), what, "quarantined a corrupt replica");
        let name = ReplicaName::whole(key, replica.length);
        if let Some(slot) = replica.packed {
            if let Err(failure) = volume.mark_packed(slot, Mark::Quarantined) {
                warn!(%failure, "cannot mark a bad replica");
            }
        } else if let Err(failure) = move_files(volume, &name, Place::Blocks, Place::Quarantine) {
            // The inventory already marks the replica as corrupt. After a restart, the corruption will be detected
            // again.
            volume.note_error(&failure);
            warn!(%failure, "cannot move a bad replica to quarantine");
        } else if let Err(cause) = volume.disk().sync_dir(&volume.layout().place(Place::Quarantine))
        {
            warn!(%cause, "cannot sync the quarantine");
        }
        drop(moving);
        self.report_bad(key, what);
    }

    /// Reports a quarantined replica to the namenode, with its hash if a recheck found it intact. Does nothing if a
    /// good replica has replaced it.
    pub(crate) fn report_bad(&self, key: ReplicaKey, what: &str) {
        let state = self.state();
        if let Some(Replica { length, .. }) = state.inventory.get(key).filter(|it| !it.is_good()) {
            let event = match state.rechecked.get(&key) {
                Some(Some(value)) => ReplicaEvent::Intact { length, value: *value },
                Some(None) | None => ReplicaEvent::Bad { length, what: what.to_owned() },
            };
            self.pending_reports().event(key, event);
        }
    }

    /// Deletes the replica `key` on the namenode's command, whether it is healthy or corrupt. Returns whether it
    /// existed.
    ///
    /// Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the replica cannot be deleted. It then remains in the store.
    pub(crate) fn drop_replica(self: &Arc<Self>, key: ReplicaKey) -> Result<bool, StoreError> {
        let key = if is_planted(Bug::ForgottenGeneration) { self.newest(key) } else { key };
        let existed = self.drop_if(key, |_| true)? || self.drop_open(key)?;
        self.trim(key.block);
        Ok(existed)
    }

    fn newest(&self, key: ReplicaKey) -> ReplicaKey {
        let newest = self.state().inventory.newest(key.block);
        ReplicaKey { generation: newest.unwrap_or(key.generation), ..key }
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
    pub(crate) fn drop_bad_replica(self: &Arc<Self>, key: ReplicaKey) -> Result<bool, StoreError> {
        let volume = self.find(key).map(|replica| self.volume(replica.volume));
        if volume.is_ok_and(|volume| !volume.has_failed() && volume.is_denied(key)) {
            return Ok(false);
        }
        let forgotten = {
            let inventory = &mut self.state().inventory;
            inventory.is_withdrawn(key) && inventory.remove(key).is_some()
        };
        if forgotten {
            self.evict_handle(key);
            self.pending_reports().event(key, ReplicaEvent::Dropped);
            return Ok(true);
        }
        let existed = self.drop_if(key, |replica| !replica.is_good())?;
        self.trim(key.block);
        Ok(existed)
    }

    fn drop_if(
        self: &Arc<Self>,
        key: ReplicaKey,
        condition: impl FnOnce(&Replica) -> bool,
    ) -> Result<bool, StoreError> {
        let (replica, withdrawn, claim) = {
            let mut state = self.state();
            let Some(replica) = state.inventory.get(key).filter(condition) else {
                return Ok(false);
            };
            let withdrawn = state.inventory.is_withdrawn(key);
            state.inventory.remove(key);
            // Claim the replica, so that it cannot be written again while its files are deleted. The claim fails if a
            // new copy is already being written. The old copy is then in quarantine.
            let claimed = state.open.take(key, Claimed::Taken).is_ok();
            (replica, withdrawn, claimed.then(|| Claim::held(Arc::clone(self), key)))
        };
        self.evict_handle(key);
        let name = ReplicaName::whole(key, replica.length);
        let volume = self.volume(replica.volume);
        if volume.is_unresponsive() {
            self.restore_to_inventory(key, replica, withdrawn);
            return Err(unresponsive_error(volume));
        }
        // Wait for any concurrent move of the files into quarantine.
        let is_bad = replica.state == ReplicaState::Quarantined;
        let moving = is_bad.then(|| self.quarantining(replica.volume));
        // A corrupt replica may still be in `blocks/` if moving it to quarantine failed. Look there only while holding
        // the claim on the replica, because otherwise those files may belong to a new copy.
        let places: &[Place] = match (replica.state, &claim) {
            _ if replica.packed.is_some() => &[],
            (ReplicaState::Quarantined, None) => &[Place::Quarantine],
            (ReplicaState::Quarantined, Some(_)) => &[Place::Quarantine, Place::Blocks],
            (ReplicaState::Final | ReplicaState::Unsynced, _) => &[Place::Blocks],
        };
        let mut is_whole_in_trash = true;
        for place in places {
            // Move the data file first. Once it is gone, the replica counts as deleted, even if moving the sidecar
            // fails.
            let moved = move_file(volume, &name, FileKind::Data, *place, Place::Trash);
            if moved.as_ref().is_err_and(StoreError::is_full) {
                unlink_in_place(volume, &name, *place);
            } else if let Err(failure) = moved {
                volume.note_error(&failure);
                self.restore_to_inventory(key, replica, withdrawn);
                return Err(failure);
            }
            match move_files(volume, &name, *place, Place::Trash) {
                Err(failure) if failure.is_full() => unlink_in_place(volume, &name, *place),
                Err(failure) => {
                    volume.note_error(&failure);
                    warn!(%failure, "cannot fully remove a deleted replica; the next start will retry");
                    is_whole_in_trash = false; // Files left in `trash/` make the next start-up finish the deletion.
                }
                Ok(()) => {}
            }
        }
        match replica.packed {
            Some(slot) => volume.delete_packed(slot, replica.length),
            None if is_whole_in_trash => empty_trash(volume, &name),
            None => {}
        }
        if is_bad {
            self.remove_other_bad(key);
        }
        drop((moving, claim));
        self.pending_reports().event(key, ReplicaEvent::Dropped);
        Ok(true)
    }

    /// Deletes the additional corrupt copies of `key` that start-up found in other data directories. Called when the
    /// main corrupt copy is deleted or replaced.
    fn remove_other_bad(&self, key: ReplicaKey) {
        let others = self.state().other_bad.remove(&key).unwrap_or_default();
        for other in others {
            let (volume, name) = (self.volume(other.volume), ReplicaName::whole(key, other.length));
            if volume.has_failed() || volume.is_unresponsive() {
                continue; // Start-up will find this copy once the data directory works again.
            }
            if let Some(slot) = other.packed {
                volume.delete_packed(slot, other.length);
                continue;
            }
            match move_files(volume, &name, Place::Quarantine, Place::Trash) {
                Err(failure) if failure.is_full() => {
                    unlink_in_place(volume, &name, Place::Quarantine);
                }
                Err(failure) => warn!(%failure, "cannot remove another bad copy of a replica"),
                Ok(()) => {}
            }
            empty_trash(volume, &name);
        }
    }

    /// Deletes an open block that its writer has abandoned. Returns whether it existed.
    fn drop_open(self: &Arc<Self>, key: ReplicaKey) -> Result<bool, StoreError> {
        let (file, claim) = {
            let mut state = self.state();
            let Some(file) = state.open.get(key).cloned() else { return Ok(false) };
            if file.volume.is_unresponsive() {
                return Err(unresponsive_error(&file.volume));
            }
            let taken = state.open.take(key, Claimed::Taken);
            taken.map_err(|refusal| StoreError::refused(key, refusal))?;
            state.open.remove(key);
            // Reject older generation stamps from here on. A writer with this same stamp should be rejected too, but
            // once the block is deleted there is no record that would allow that.
            state.fence(key);
            (file, Claim::held(Arc::clone(self), key))
        };
        let (volume, path) = (&file.volume, file.path());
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
                self.state().open.insert(key, Arc::clone(&file));
                return Err(failure);
            }
            Ok(()) | Err(_) => {}
        }
        empty_trash(volume, &name);
        file.remove_hashes();
        drop(claim);
        self.pending_reports().event(key, ReplicaEvent::Dropped);
        Ok(true)
    }

    fn restore_to_inventory(&self, key: ReplicaKey, replica: Replica, withdrawn: bool) {
        let inventory = &mut self.state().inventory;
        inventory.insert(key, replica);
        if withdrawn {
            inventory.withdraw(key);
        }
    }

    /// Deletes the files of a corrupt replica that `good` has replaced. Files on a failed data directory are left until
    /// a start-up at which the directory works again.
    pub(crate) fn remove_bad_files(&self, key: ReplicaKey, bad: Replica, good: Replica) {
        let (volume, name) = (self.volume(bad.volume), ReplicaName::whole(key, bad.length));
        self.remove_other_bad(key);
        if volume.has_failed() {
            return;
        }
        let _moving = self.quarantining(bad.volume);
        if let Some(slot) = bad.packed {
            return volume.delete_packed(slot, bad.length);
        }
        // The corrupt files may still be in `blocks/`, unless the good replica has taken over the same paths.
        let same_files =
            good.packed.is_none() && (bad.volume, bad.length) == (good.volume, good.length);
        let places: &[Place] =
            if same_files { &[Place::Quarantine] } else { &[Place::Quarantine, Place::Blocks] };
        for place in places {
            if let Err(failure) = move_files(volume, &name, *place, Place::Trash) {
                warn!(%failure, "cannot remove a bad replica that was replaced");
            }
        }
        empty_trash(volume, &name);
    }
}

/// Moves a replica's files from `from` to `to`. Missing files are skipped: they were moved earlier, or their absence is
/// the corruption.
pub(in crate::blocks) fn move_files(
    volume: &Volume,
    name: &ReplicaName,
    from: Place,
    to: Place,
) -> Result<(), StoreError> {
    KINDS.into_iter().try_for_each(|kind| move_file(volume, name, kind, from, to))
}

fn move_file(
    volume: &Volume,
    name: &ReplicaName,
    kind: FileKind,
    from: Place,
    to: Place,
) -> Result<(), StoreError> {
    let file = |place| volume.layout().file(place, name, kind);
    match volume.disk().rename(&file(from), &file(to)) {
        Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
            Err(StoreError::disk(file(from), "moving a replica")(cause))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Unlinks a replica's files in place, for a disk that is too full even for a new directory entry in `trash/`. A crash
/// in between leaves a partial replica, which start-up quarantines and the namenode deletes again.
fn unlink_in_place(volume: &Volume, name: &ReplicaName, place: Place) {
    for kind in KINDS {
        let path = volume.layout().file(place, name, kind);
        match volume.disk().remove_file(&path) {
            Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
                warn!(path = %path.display(), %cause, "cannot remove a deleted replica");
            }
            Ok(()) | Err(_) => {}
        }
    }
}

/// Unlinks a replica's files in `trash/`.
pub(in crate::blocks) fn empty_trash(volume: &Volume, name: &ReplicaName) {
    for kind in KINDS {
        let path = volume.layout().file(Place::Trash, name, kind);
        let limit = || volume.pacer.step_bytes().unwrap_or(LARGE_BYTES);
        let is_large = kind == FileKind::Data && name.length.is_none_or(|bytes| bytes > limit());
        let removed = if is_large {
            volume.remove_large_file(&path)
        } else {
            volume.disk().remove_file(&path)
        };
        match removed {
            Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
                let path = path.display();
                warn!(%path, %cause, "cannot empty the trash; the next start will retry");
            }
            Ok(()) | Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests;
