//! Replaces the files of a replica with new ones, in which it is plain.

use std::path::Path;

use super::Replicas;
use crate::blocks::StoreError;
use crate::blocks::data::ReplicaData;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::write::partial::{create_replacing, remove_unfinished};
use crate::engine::replica::{Replica, ReplicaKey};
use crate::engine::startup_plan::Place;

impl Replicas {
    /// Frees the unused slots in the file of a replica that [layers](crate::blocks::write::layer) have extended, once
    /// no other replica shares it. Returns whether none are left. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the replica is corrupt or deleted, or if the disk is full or returns an error.
    pub(crate) fn flatten(&self, key: ReplicaKey) -> Result<bool, StoreError> {
        let Some((replica, claim)) = self.map.claim_to_trim(key) else { return Ok(false) };
        if self.open(key)?.sidecar.placements()?.is_some() {
            return self.rewrite(key, replica).map(|()| true);
        }
        drop(claim);
        self.trim(key.block);
        Ok(self.has_tail(key).is_ok_and(|has_tail| !has_tail))
    }

    /// Verifies a replica that the caller has claimed, and replaces its files with synced copies. The new sidecar's
    /// directory entry is not synced.
    ///
    /// This requires free space beyond the reserve, because replacing a file that is shared with a clone frees none.
    pub(in crate::blocks) fn rewrite(
        &self,
        key: ReplicaKey,
        replica: Replica,
    ) -> Result<(), StoreError> {
        let storage = self.disks.storage(replica.volume);
        let volume = &storage.volume;
        let needed = replica.length;
        let available = volume.space().available;
        let _room = volume.reserve(needed).ok_or(StoreError::NoSpace { needed, available })?;
        // This temporary name includes the length, so it cannot collide with a re-replication's `.copy` file.
        let name = ReplicaName::whole(key, replica.length);
        let aside = volume.layout().file(Place::Writing, &name, FileKind::Copy);
        let failed = |cause| {
            let failure = StoreError::disk(&aside, "rewriting a replica")(cause);
            volume.note_error(&failure);
            failure
        };
        let written = ReplicaData::create(volume, &aside).map_err(failed).and_then(|data| {
            let write = |offset, bytes: &[u8]| data.write_all_at(bytes, offset).map_err(failed);
            let verified = self.verify_each(key, None, write)?;
            data.sync_data().map_err(failed)?;
            self.replace_file(key, replica, &aside, FileKind::Data)?;
            if verified.is_layered()? {
                // The old sidecar fits both data files, but the new one fits only the new file.
                let synced = storage.files.sync_names(key.block);
                synced.inspect_err(|failure| volume.note_error(failure))?;
            }
            let side = create_replacing(volume.sealing_disk(), &aside).map_err(failed)?;
            let sidecar = verified.sidecar();
            side.write_all_at(&sidecar, 0).and_then(|()| side.sync_data()).map_err(failed)?;
            self.replace_file(key, replica, &aside, FileKind::side_of(replica.state))
        });
        self.map.evict_handle(key); // The handle cache still refers to the old files.
        written.inspect_err(|_| remove_unfinished(volume, &aside))
    }

    /// Renames the file `new` over the replica's existing file of `kind`. The caller must have claimed the replica.
    fn replace_file(
        &self,
        key: ReplicaKey,
        replica: Replica,
        new: &Path,
        kind: FileKind,
    ) -> Result<(), StoreError> {
        let volume = self.disks.volume(replica.volume);
        let name = ReplicaName::whole(key, replica.length);
        let old = volume.layout().file(Place::Blocks, &name, kind);
        let is_held = || self.map.lock().inventory.get(key) == Some(replica);
        // Blocks quarantining until the rename is done.
        let _moving = self.disks.storage(replica.volume).files.quarantining();
        if !is_held() {
            return Err(StoreError::NotFound { key });
        }
        let renamed = volume.disk().rename(new, &old);
        renamed
            .map_err(StoreError::disk(&old, "rewriting a replica"))
            .inspect_err(|failure| volume.note_error(failure))?;
        if is_held() {
            return Ok(());
        }
        // The replica was deleted concurrently, because a deletion takes no lock. It may have removed the old file just
        // before the rename, so remove the new file too.
        remove_unfinished(volume, &old);
        Err(StoreError::NotFound { key })
    }
}
