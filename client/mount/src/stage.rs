//! The staged changes of a file that is written randomly.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use doldam_client::{ClientError, Patch};
use doldam_runtime::tasks::with_causes;
use rustix::io::Errno;
use tracing::warn;

use crate::engine::inode::Version;

/// A patch, which counts towards the staged bytes of all files. It must be dropped after a failed change.
#[derive(Debug)]
pub(crate) struct Stage {
    /// The committed version that it is based on.
    pub(crate) version: Version,
    pub(crate) patch: Patch,
    total: Arc<AtomicU64>,
    counted: u64,
}

impl Stage {
    pub(crate) fn new(version: Version, patch: Patch, total: &Arc<AtomicU64>) -> Self {
        Self { version, patch, total: Arc::clone(total), counted: 0 }
    }

    /// Updates the staged bytes of all files after a change of the patch, and returns them.
    pub(crate) fn recount(&mut self) -> u64 {
        let before = std::mem::replace(&mut self.counted, self.patch.staged_bytes());
        let added = self.counted.wrapping_sub(before);
        self.total.fetch_add(added, Ordering::Relaxed).wrapping_add(added)
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        self.total.fetch_sub(self.counted, Ordering::Relaxed);
    }
}

/// Logs a failure of a patch, and returns its error number.
pub(crate) fn failed(error: ClientError) -> Errno {
    let ClientError::Local { source, .. } = &error else { return Errno::FBIG };
    warn!(error = with_causes(&error), "check the disk and the free space of --staging-dir");
    let is_full =
        matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    if is_full { Errno::NOSPC } else { Errno::IO }
}
