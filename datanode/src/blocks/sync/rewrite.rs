//! Replicas whose sync failed, or may have before this process was there, written anew.
//!
//! After a sync that failed the system takes what is in memory for stored: it reads as it should, the next sync
//! succeeds, and the power takes it all the same. A start cannot tell such a replica from one that nobody tried to
//! sync. So of all that it finds unsynced, what is read and found right goes to new files, whose first sync can be
//! believed. After a kill some seconds' worth is written twice for that.
//!
//! The other way would be to have the system forget the bytes (`posix_fadvise`) and to verify what the disk has. That
//! costs as much, since it is read. But the system may keep what somebody reads just then, and does not say so; and
//! what it forgets may be the last good copy. Nor are the old files written over: an append may share them, and file
//! systems differ in what they make of bytes that they once failed to write.

use std::path::Path;
use std::sync::Arc;

use crate::blocks::StoreError;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::store::{BlockStore, Claim};
use crate::blocks::write::partial::{create_anew, remove_unfinished};
use crate::engine::open_blocks::Claimed;
use crate::engine::replica::{Replica, ReplicaKey, ReplicaState};
use crate::engine::startup_plan::Place;

impl BlockStore {
    /// Verifies a [doubtful](super::deferred::LateSyncs::is_doubtful) replica, and puts new files in the place of its
    /// own. They are on stable storage then, but for their names.
    ///
    /// It is not done without room beside the reserve: a file that is shared with a twin gives none back, and after a
    /// kill there may be many.
    ///
    /// Blocks on the disk.
    ///
    /// # Errors
    /// If somebody has the replica in hand, if it is bad or was dropped, or if the disk is full or fails.
    pub(crate) fn rewrite_after_failed_sync(
        self: &Arc<Self>,
        key: ReplicaKey,
    ) -> Result<(), StoreError> {
        let (replica, _claim) = {
            let mut state = self.state();
            let replica = state.inventory.get(key).ok_or(StoreError::NotFound { key })?;
            let taken = state.open.take(key, Claimed::Taken);
            taken.map_err(|refusal| StoreError::refused(key, refusal))?;
            (replica, Claim::held(Arc::clone(self), key))
        };
        if replica.state != ReplicaState::Unsynced || !self.late_syncs().is_doubtful(key) {
            return Ok(()); // Somebody did it just before.
        }
        let volume = self.volume(replica.volume);
        let (needed, available) = (replica.length, volume.space().available);
        let _room = volume.reserve(needed).ok_or(StoreError::NoSpace { needed, available })?;
        // No repair copy has a length in its name, so this is nobody else's.
        let name = ReplicaName::whole(key, replica.length);
        let aside = volume.layout().file(Place::Writing, &name, FileKind::Copy);
        let failed = |cause| {
            let failure = StoreError::disk(&aside, "writing a replica anew")(cause);
            volume.note_error(&failure);
            failure
        };
        let written = create_anew(volume, &aside).map_err(failed).and_then(|data| {
            let write = |offset, bytes: &[u8]| data.write_all_at(bytes, offset).map_err(failed);
            let sidecar = self.verify_each(key, None, write)?.sidecar();
            data.sync_data().map_err(failed)?;
            self.put_in_place(key, replica, &aside, FileKind::Data)?;

            let side = create_anew(volume, &aside).map_err(failed)?;
            side.write_all_at(&sidecar, 0).and_then(|()| side.sync_data()).map_err(failed)?;
            self.put_in_place(key, replica, &aside, FileKind::UnsyncedSide)
        });
        written.inspect_err(|_| remove_unfinished(volume, &aside))?;
        self.close_kept(key); // Its readers have the old files.
        self.late_syncs().trust(key);
        Ok(())
    }

    /// Gives a new file of a replica the name of the old one. The caller has claimed the replica.
    fn put_in_place(
        &self,
        key: ReplicaKey,
        replica: Replica,
        new: &Path,
        kind: FileKind,
    ) -> Result<(), StoreError> {
        let (volume, name) = (self.volume(replica.volume), ReplicaName::whole(key, replica.length));
        let old = volume.layout().file(Place::Blocks, &name, kind);
        let is_held = || self.state().inventory.get(key) == Some(replica);
        let _moving = self.quarantining(replica.volume); // Nobody finds it bad before this is done.
        if !is_held() {
            return Err(StoreError::NotFound { key });
        }
        let renamed = volume.disk().rename(new, &old);
        renamed
            .map_err(StoreError::disk(&old, "writing a replica anew"))
            .inspect_err(|failure| volume.note_error(failure))?;
        if is_held() {
            return Ok(());
        }
        // A drop waits for nobody, and may have looked for the old file before the new one was there.
        remove_unfinished(volume, &old);
        Err(StoreError::NotFound { key })
    }
}

#[cfg(test)]
mod tests;
