//! Moves replicas from a draining data directory to the others. The namenode's view does not change.
//!
//! 1. The replica is copied, and every byte is verified on the way.
//! 2. The copy is synced. Until then its sidecar is named `.unsynced`, so start-up prefers the original.
//! 3. The inventory switches to the copy, unless the original was deleted or quarantined meanwhile.
//! 4. The other of the two is deleted. After a crash before that, start-up finds both and keeps one that verifies.

use std::io;
use std::sync::Arc;

use super::removal::{KINDS, move_files};
use crate::blocks::StoreError;
use crate::blocks::data::ReplicaData;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::store::{BlockStore, Claim, State};
use crate::blocks::volume::Volume;
use crate::blocks::write::partial::{create_replacing, remove_unfinished};
use crate::engine::open_blocks::Claimed;
use crate::engine::replica::{Replica, ReplicaKey, ReplicaState};
use crate::engine::startup_plan::Place;

impl State {
    /// Whether `replica` is still the durable replica `key` in service.
    fn serves(&self, key: ReplicaKey, replica: Replica) -> bool {
        self.inventory.get(key) == Some(replica)
            && replica.state == ReplicaState::Final
            && !self.inventory.is_withdrawn(key)
    }

    /// A block that is being appended to or recovered relies on the location of its replica.
    fn may_move(&self, key: ReplicaKey, replica: Replica) -> bool {
        self.serves(key, replica) && !self.open.is_in_use(key.block)
    }
}

impl BlockStore {
    /// Moves `replicas`, except those that are in use, unsynced or corrupt. Packed ones are held in memory and share a
    /// sync. Returns the number of bytes that were copied. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the other directories are full, or a disk returns an error. No replica is lost.
    pub(crate) fn relocate(
        self: &Arc<Self>,
        replicas: &[(ReplicaKey, Replica)],
    ) -> Result<u64, StoreError> {
        let mut packed = Vec::new();
        let mut records = Vec::new();
        let mut bytes = 0;
        for &(key, replica) in
            replicas.iter().filter(|(key, replica)| self.state().may_move(*key, *replica))
        {
            bytes += replica.length;
            if replica.packed.is_none() {
                match self.relocate_files(key, replica) {
                    Err(_) if !self.state().serves(key, replica) => {}
                    moved => moved?,
                }
            } else if let Some(record) = self.checked_record(key, replica)? {
                packed.push((key, replica));
                records.push(record);
            }
        }
        if !records.is_empty() {
            let (target, _space) =
                self.choose_volume(packed.iter().map(|(_, it)| it.length).sum())?;
            for ((key, old), slot) in packed.into_iter().zip(target.pack(records)?) {
                let new = Replica { volume: target.index(), packed: Some(slot), ..old };
                self.switch(key, old, new, State::may_move);
            }
        }
        Ok(bytes)
    }

    fn relocate_files(self: &Arc<Self>, key: ReplicaKey, old: Replica) -> Result<(), StoreError> {
        let (target, _space) = self.choose_volume(old.length)?;
        if target.index() == old.volume {
            return Ok(()); // The directory has returned to service.
        }
        let name = ReplicaName::whole(key, old.length);
        let new = Replica { volume: target.index(), ..old };
        let aside = target.layout().file(Place::Writing, &name, FileKind::Copy);
        let failed = |cause| {
            let failure = StoreError::disk(&aside, "moving a replica")(cause);
            target.note_error(&failure);
            failure
        };
        let moved = ReplicaData::create(&target, &aside).map_err(failed).and_then(|data| {
            let write = |offset, bytes: &[u8]| data.write_all_at(bytes, offset).map_err(failed);
            let sidecar = self.verify_each(key, None, write)?.sidecar();
            data.sync_data().map_err(failed)?;
            // The block is claimed only now, so that an append does not wait for the copy.
            let Some(_claim) = self.claim_to_move(key, old) else { return Ok(()) };
            publish(&target, &name, &sidecar)
                .map_err(failed)
                .inspect_err(|_| self.discard(key, new))?;
            self.switch(key, old, new, State::serves);
            Ok(())
        });
        remove_unfinished(&target, &aside);
        moved
    }

    fn claim_to_move(self: &Arc<Self>, key: ReplicaKey, replica: Replica) -> Option<Claim> {
        let mut state = self.state();
        let is_taken = state.may_move(key, replica) && state.open.take(key, Claimed::Taken).is_ok();
        is_taken.then(|| Claim::held(Arc::clone(self), key))
    }

    fn switch(
        &self,
        key: ReplicaKey,
        old: Replica,
        new: Replica,
        allows: fn(&State, ReplicaKey, Replica) -> bool,
    ) {
        let unused = {
            let mut state = self.state();
            // The replicas of a failed directory may already have been withdrawn.
            if allows(&state, key, old) && !self.volume(new.volume).has_failed() {
                state.inventory.insert(key, new);
                old
            } else {
                new
            }
        };
        self.evict_handle(key);
        self.discard(key, unused);
    }

    /// Deletes a copy that is not in the inventory. Its file is only unlinked, never truncated, because a reader may
    /// have it open.
    fn discard(&self, key: ReplicaKey, copy: Replica) {
        let (volume, name) = (self.volume(copy.volume), ReplicaName::whole(key, copy.length));
        if let Some(slot) = copy.packed {
            return volume.delete_packed(slot, copy.length);
        }
        // On a full disk, the files are unlinked in place.
        let places: &[Place] = match move_files(volume, &name, Place::Blocks, Place::Trash) {
            Ok(()) => &[Place::Trash],
            Err(_) => &[Place::Blocks, Place::Trash],
        };
        for place in places {
            for kind in KINDS {
                remove_unfinished(volume, &volume.layout().file(*place, &name, kind));
            }
        }
    }
}

/// Gives the synced `.copy` file of `name` its sidecar and its final name.
fn publish(target: &Volume, name: &ReplicaName, sidecar: &[u8]) -> io::Result<()> {
    let (disk, file) = (target.disk(), |place, kind| target.layout().file(place, name, kind));
    let aside = file(Place::Writing, FileKind::Side);
    let unsynced = file(Place::Blocks, FileKind::UnsyncedSide);
    let renamed = create_replacing(target, &aside).and_then(|side| {
        side.write_all_at(sidecar, 0)?;
        side.sync_data()?;
        disk.rename(&file(Place::Writing, FileKind::Copy), &file(Place::Blocks, FileKind::Data))?;
        disk.rename(&aside, &unsynced)
    });
    renamed.inspect_err(|_| remove_unfinished(target, &aside))?;
    disk.sync_dir(&target.layout().directory(Place::Blocks, name.key.block))?;
    disk.rename(&unsynced, &file(Place::Blocks, FileKind::Side))
}
