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

use super::deferred::DeferredSyncs;
use crate::blocks::StoreError;
use crate::blocks::map::claim::Claim;
use crate::engine::open_blocks::Claimed;
use crate::engine::replica::{ReplicaKey, ReplicaState};

impl DeferredSyncs {
    /// Verifies a [doubtful](Self::is_doubtful) replica, whose earlier sync may have failed,
    /// and replaces its files with new copies. The new files are synced, but their directory entries are not.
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
        self.replicas.rewrite(key, replica)?;
        self.trust(key);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
