//! Moves replicas from a draining data directory to the others. The namenode's view does not change.
//!
//! 1. The replica is copied, and every byte is verified on the way.
//! 2. The copy is synced. Until then its sidecar is named `.unsynced`, so start-up prefers the original.
//! 3. The inventory switches to the copy, unless the original was deleted or quarantined meanwhile.
//! 4. The other of the two is deleted. After a crash before that, start-up finds both and keeps one that verifies.

use super::Replicas;
use crate::blocks::StoreError;
use crate::blocks::data::ReplicaData;
use crate::blocks::files::ReplicaFiles;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::map::State;
use crate::blocks::write::partial::remove_unfinished;
use crate::engine::replica::{Replica, ReplicaKey};
use crate::engine::startup_plan::Place;

impl Replicas {
    /// Moves `replicas`, except those that are in use, unsynced or corrupt. Packed ones are held in memory and share a
    /// sync. Returns the number of bytes that were copied. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the other directories are full, or a disk returns an error. No replica is lost.
    pub(crate) fn relocate(&self, replicas: &[(ReplicaKey, Replica)]) -> Result<u64, StoreError> {
        let mut packed = Vec::new();
        let mut records = Vec::new();
        let mut bytes = 0;
        for &(key, replica) in
            replicas.iter().filter(|(key, replica)| self.map.lock().may_move(*key, *replica))
        {
            bytes += replica.length;
            if replica.packed.is_none() {
                match self.relocate_files(key, replica) {
                    Err(_) if !self.map.lock().serves(key, replica) => {}
                    moved => moved?,
                }
            } else if let Some(record) = self.checked_record(key, replica)? {
                packed.push((key, replica));
                records.push(record);
            }
        }
        if !records.is_empty() {
            let (target, _space) =
                self.disks.choose_volume(packed.iter().map(|(_, old)| old.length).sum())?;
            let slots = self.disks.storage(target.index()).packs.append(records)?;
            for ((key, old), slot) in packed.into_iter().zip(slots) {
                let new = Replica { volume: target.index(), packed: Some(slot), ..old };
                self.switch(key, old, new, State::may_move);
            }
        }
        Ok(bytes)
    }

    fn relocate_files(&self, key: ReplicaKey, old: Replica) -> Result<(), StoreError> {
        let (target, _space) = self.disks.choose_volume(old.length)?;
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
            let Some(_claim) = self.map.claim_to_move(key, old) else { return Ok(()) };
            let published = self.disks.storage(new.volume).files.publish_copy(&name, &sidecar);
            published.map_err(failed).inspect_err(|_| self.discard(key, new))?;
            self.switch(key, old, new, State::serves);
            Ok(())
        });
        remove_unfinished(&target, &aside);
        moved
    }

    fn switch(
        &self,
        key: ReplicaKey,
        old: Replica,
        new: Replica,
        allows: fn(&State, ReplicaKey, Replica) -> bool,
    ) {
        let unused = {
            let mut state = self.map.lock();
            // The replicas of a failed directory may already have been withdrawn.
            if allows(&state, key, old) && !self.disks.volume(new.volume).has_failed() {
                state.inventory.insert(key, new);
                old
            } else {
                new
            }
        };
        self.map.evict_handle(key);
        self.discard(key, unused);
    }

    /// Deletes a copy that is not in the inventory, and that a reader may have open.
    fn discard(&self, key: ReplicaKey, copy: Replica) {
        self.disks.storage(copy.volume).delete_copy(key, copy, ReplicaFiles::discard);
    }
}
