//! Replicas that the datanode may not open, for example after it once ran as root.
//!
//! They are not corrupt, so they are never quarantined. But nothing can be read from them, so they must not count.
//! Start-up refuses a data directory that has any. A running datanode withdraws them from block reports, tells the
//! namenode the cause, and reports them again once they verify.

use std::collections::BTreeSet;
use std::io;
use std::ops::Bound;
use std::path::Path;

use doldam_runtime::disk::{DirEntry, Disk};
use parking_lot::MutexGuard;

use super::Volume;
use crate::engine::replica::ReplicaKey;

/// The inaccessible replicas of one data directory.
#[derive(Debug, Default)]
pub(in crate::blocks) struct Denied {
    pub(in crate::blocks) keys: BTreeSet<ReplicaKey>,
    /// The latest cause, with its cure.
    pub(in crate::blocks) why: String,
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

    /// Locks the inaccessible replicas. Do this before locking the replica map.
    pub(in crate::blocks) fn denied(&self) -> MutexGuard<'_, Denied> {
        self.denied.lock()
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

#[cfg(test)]
mod tests;
