//! Replicas that the datanode may not open, for example after it once ran as root.
//!
//! They are not corrupt, so they are never quarantined. But nothing can be read from them, so they must not count.
//! Start-up refuses a data directory that has any. A running datanode withdraws them from block reports, tells the
//! namenode the cause, and reports them again once they verify.

use std::collections::BTreeSet;
use std::io;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use doldam_runtime::disk::{DirEntry, Disk};
use tracing::{error, info};

use super::Volume;
use crate::blocks::StoreError;
use crate::blocks::store::BlockStore;
use crate::engine::replica::ReplicaKey;

/// The inaccessible replicas of one data directory.
#[derive(Debug, Default)]
pub(super) struct Denied {
    keys: BTreeSet<ReplicaKey>,
    /// The latest cause, with its cure.
    pub(super) why: String,
    /// The replica that was last tried again.
    tried: Option<ReplicaKey>,
}

/// Adds the owner of `path` and the cure to a `PermissionDenied` error in the data directory `root`.
pub(super) fn explained(disk: &dyn Disk, root: &Path, path: &Path, cause: io::Error) -> io::Error {
    if cause.kind() == io::ErrorKind::PermissionDenied {
        io::Error::new(cause.kind(), disk.explain_denial(path, root))
    } else {
        cause
    }
}

impl Volume {
    /// Adds the owner of `path` and the cure to a `PermissionDenied` error.
    pub(in crate::blocks) fn explained(&self, path: &Path, cause: io::Error) -> io::Error {
        explained(self.disk(), self.layout.root(), path, cause)
    }

    /// Lists a directory for start-up.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be listed, or the datanode may not read a file that `is_needed` selects.
    pub(in crate::blocks) fn list_readable(
        &self,
        directory: &Path,
        is_needed: impl Fn(&str) -> bool,
    ) -> io::Result<Vec<DirEntry>> {
        let listed = self.disk.list_with_denied(directory);
        let (entries, denied) = listed.map_err(|cause| self.explained(directory, cause))?;
        match denied.iter().find(|name| is_needed(name)) {
            Some(name) => {
                Err(self.explained(&directory.join(name), io::ErrorKind::PermissionDenied.into()))
            }
            None => Ok(entries),
        }
    }

    /// Returns the number of inaccessible replicas, and why they or the whole directory are inaccessible.
    pub(crate) fn denial(&self) -> (u64, String) {
        let denied = self.denied.lock();
        (denied.keys.len() as u64, denied.why.clone())
    }

    /// Returns whether the replica was found inaccessible.
    pub(in crate::blocks) fn is_denied(&self, key: ReplicaKey) -> bool {
        self.denied.lock().keys.contains(&key)
    }

    /// Returns up to `max` inaccessible replicas. Successive calls take turns among all of them.
    pub(crate) fn denied_to_retry(&self, max: usize) -> Vec<ReplicaKey> {
        let denied = &mut *self.denied.lock();
        let start = denied.tried.map_or(Bound::Unbounded, Bound::Excluded);
        let keys: Vec<_> =
            denied.keys.range((start, Bound::Unbounded)).take(max).copied().collect();
        denied.tried = keys.last().copied().filter(|_| keys.len() == max);
        keys
    }
}

impl BlockStore {
    /// Stops counting a replica whose file at `path` is [inaccessible](crate::blocks::is_inaccessible). Returns the
    /// error to report.
    pub(in crate::blocks) fn withdraw_inaccessible(
        &self,
        key: ReplicaKey,
        path: &Path,
        cause: &io::Error,
    ) -> StoreError {
        let replica = match self.find(key) {
            Ok(replica) => replica,
            Err(failure) => return failure,
        };
        let volume = self.volume(replica.volume);
        let why = if cause.kind() == io::ErrorKind::PermissionDenied {
            volume.disk.explain_denial(path, volume.layout.root())
        } else {
            format!("{}: {cause}; check the file system and its mount", path.display())
        };
        let mut denied = volume.denied.lock();
        denied.keys.insert(key);
        denied.why.clone_from(&why);
        if self.state().inventory.withdraw(key) {
            error!(%key, why, "a replica is inaccessible, and does not count until that is fixed");
            if let Some(slot) = replica.packed {
                volume.packs.suspect(slot.pack);
            }
        }
        StoreError::Inaccessible { key, why }
    }

    /// Returns an inaccessible replica of `volume` to service if it verifies. Performs blocking I/O.
    pub(crate) fn retry_denied(self: &Arc<Self>, volume: &Volume, key: ReplicaKey) {
        let is_waiting = || {
            let inventory = &self.state().inventory;
            inventory.is_withdrawn(key)
                && inventory.get(key).is_some_and(|it| it.volume == volume.index)
        };
        let is_intact = is_waiting() && self.verify(key, None).is_ok();
        let mut denied = volume.denied.lock();
        // The replicas of a failed directory stay withdrawn.
        if is_intact && !volume.has_failed() && self.state().inventory.restore_withdrawn(key) {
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
mod tests;
