//! Whether a data directory is in service, draining, or drained and *released*.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use doldam_proto::id::BlockId;
use doldam_runtime::disk::{Disk, write_file_durably};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::Volume;
use crate::blocks::directories::{DRAINED, has_marker, set_marker};
use crate::blocks::format::layout::Layout;

/// The administrative state of a data directory.
#[derive(Default)]
pub(crate) struct Service {
    pub(crate) draining: watch::Sender<bool>,
    /// Cancelled when the datanode stops using the directory.
    pub(crate) released: CancellationToken,
    pub(crate) obstacle: Mutex<Obstacle>,
    is_unlisted: AtomicBool,
}

/// Why the last pass over a draining directory did not empty it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Obstacle {
    pub(crate) why: String,
    /// A few of the blocks concerned.
    pub(crate) blocks: Vec<BlockId>,
}

impl Service {
    pub(super) fn read(disk: &dyn Disk, layout: &Layout) -> Self {
        let draining = watch::Sender::new(has_marker(disk, &layout.drain_marker()));
        Self {
            draining,
            is_unlisted: has_marker(disk, &layout.added_marker()).into(),
            ..Self::default()
        }
    }
}

impl Volume {
    /// Whether the directory is draining or has been drained.
    pub(crate) fn is_draining(&self) -> bool {
        *self.service.draining.borrow()
    }

    pub(crate) fn is_released(&self) -> bool {
        self.service.released.is_cancelled()
    }

    /// Whether new blocks may be placed here. An append continues in its replica's directory regardless.
    pub(crate) fn takes_blocks(&self) -> bool {
        self.is_in_service() && !self.encryption.is_excluded()
    }

    /// Whether the directory works and is not draining.
    pub(crate) fn is_in_service(&self) -> bool {
        !self.has_failed() && !self.is_draining()
    }

    /// Whether the directory was added by a command, and the settings do not name it.
    pub(crate) fn is_unlisted(&self) -> bool {
        self.service.is_unlisted.load(Ordering::Relaxed)
    }

    pub(in crate::blocks) fn set_unlisted(&self, is_unlisted: bool) -> io::Result<()> {
        set_marker(self.disk(), &self.layout.added_marker(), is_unlisted)?;
        self.service.is_unlisted.store(is_unlisted, Ordering::Relaxed);
        Ok(())
    }

    pub(in crate::blocks) fn set_draining(&self, is_draining: bool) -> io::Result<()> {
        set_marker(self.disk(), &self.layout.drain_marker(), is_draining)?;
        if self.service.draining.send_replace(is_draining) != is_draining {
            *self.service.obstacle.lock() = Obstacle::default();
        }
        Ok(())
    }

    /// Stops using a draining directory if it has no writers and `is_empty`. Returns whether it did. The caller must
    /// have locked the replica map.
    pub(in crate::blocks) fn release_if(&self, is_empty: impl FnOnce() -> bool) -> bool {
        // A writer is counted before it reserves space under this lock, and until its replica is in the inventory. So
        // it is either seen here, or refused.
        let _reserving = self.writers_reserved_bytes.lock();
        let is_unused = is_empty() && self.writers.load(Ordering::Relaxed) == 0;
        if !is_unused || !self.is_draining() || self.has_failed() {
            return false;
        }
        self.service.released.cancel();
        true
    }

    /// Durably records that a released directory is empty, and then erases its key.
    pub(in crate::blocks) fn mark_drained(&self) {
        let marked = write_file_durably(self.disk(), &self.layout.drain_marker(), DRAINED);
        if let Err(cause) = marked.and_then(|()| self.erase_key()) {
            warn!(directory = %self.layout.root().display(), %cause, "cannot record the drain, or erase the key");
        }
    }

    /// Lets other processes use a released directory.
    pub(in crate::blocks) fn unlock(&self) {
        drop(self.lock.lock().take());
    }
}
