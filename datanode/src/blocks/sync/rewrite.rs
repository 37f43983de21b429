//! Rewrites replicas whose sync failed, or may have failed before this process started.
//!
//! After a failed sync the kernel treats the cached pages as clean: reads and the next sync succeed, but a power
//! failure loses the data. Start-up cannot distinguish such a replica from one that was never synced. So every unsynced
//! replica that verifies is copied to new files, whose first sync can be trusted. After a kill, this writes a few
//! seconds' worth of data twice.
//!
//! The alternative is to evict the pages (`posix_fadvise`) and verify the disk. That costs as much, the kernel may
//! silently keep pages that are being read, and the evicted pages may be the last good copy. The old files are not
//! overwritten either: an append may share them, and file systems differ in how they treat ranges that failed to write.

use std::path::Path;

use super::deferred::DeferredSyncs;
use crate::blocks::StoreError;
use crate::blocks::data::ReplicaData;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::map::claim::Claim;
use crate::blocks::write::partial::{create_replacing, remove_unfinished};
use crate::engine::open_blocks::Claimed;
use crate::engine::replica::{Replica, ReplicaKey, ReplicaState};
use crate::engine::startup_plan::Place;

impl DeferredSyncs {
    /// Verifies a [doubtful](Self::is_doubtful) replica, whose earlier sync may have failed,
    /// and replaces its files with new copies. The new files are synced, but their directory entries are not.
    ///
    /// The rewrite requires free space beyond the reserve, because replacing a file that is shared with a clone frees
    /// no space, and after a kill there may be many such files.
    ///
    /// Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the replica is claimed, corrupt or deleted, or if the disk is full or returns an error.
    pub(super) fn rewrite_after_failed_sync(&self, key: ReplicaKey) -> Result<(), StoreError> {
        let (replica, _claim) = {
            let mut state = self.map.lock();
            let replica = state.inventory.get(key).ok_or(StoreError::NotFound { key })?;
            let taken = state.open.take(key, Claimed::Taken);
            taken.map_err(|refusal| StoreError::refused(key, refusal))?;
            (replica, Claim::held(&self.map, key))
        };
        if replica.state != ReplicaState::Unsynced || !self.is_doubtful(key) {
            return Ok(()); // Another thread has just rewritten the replica.
        }
        let volume = self.disks.volume(replica.volume);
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
            let sidecar = self.replicas.verify_each(key, None, write)?.sidecar();
            data.sync_data().map_err(failed)?;
            self.replace_replica_file(key, replica, &aside, FileKind::Data)?;

            let side = create_replacing(volume, &aside).map_err(failed)?;
            side.write_all_at(&sidecar, 0).and_then(|()| side.sync_data()).map_err(failed)?;
            self.replace_replica_file(key, replica, &aside, FileKind::UnsyncedSide)
        });
        written.inspect_err(|_| remove_unfinished(volume, &aside))?;
        self.map.evict_handle(key); // The handle cache still refers to the old files.
        self.trust(key);
        Ok(())
    }

    /// Renames the file `new` over the replica's existing file of `kind`. The caller must have claimed the replica.
    fn replace_replica_file(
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

#[cfg(test)]
mod tests;
