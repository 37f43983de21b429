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
use crate::blocks::store::{BlockStore, State};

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
}

impl State {
    /// Returns the blocks in `volume` that are being written, or that their writers have left.
    pub(crate) fn open_in(&self, volume: &Volume) -> impl Iterator<Item = BlockId> {
        let open = self.open.iter().filter(|(_, file)| file.volume.index == volume.index);
        open.map(|(key, _)| key.block).chain(self.open.unloadable_in(volume.layout.root()))
    }
}

impl BlockStore {
    /// Stops using a draining directory if it is empty, and closes its files. Returns whether it did.
    pub(crate) fn release(&self, volume: &Volume) -> bool {
        self.delete_partial_copies(volume.index);
        self.reclaim_all(volume);
        volume.release_spare();
        {
            // A writer is counted before it reserves space under the second lock, and until its replica is in the
            // inventory. So it is either seen here, or refused.
            let (state, _reserving) = (self.state(), volume.writers_reserved_bytes.lock());
            let is_empty = state.inventory.count_in(volume.index) == 0
                && state.open_in(volume).next().is_none()
                && state.other_bad.values().flatten().all(|it| it.volume != volume.index)
                && volume.writers.load(Ordering::Relaxed) == 0;
            if !is_empty || !volume.is_draining() || volume.has_failed() {
                return false;
            }
            volume.service.released.cancel();
        }
        let marked = write_file_durably(volume.disk(), &volume.layout.drain_marker(), DRAINED);
        if let Err(cause) = marked {
            warn!(directory = %volume.layout.root().display(), %cause, "cannot mark a directory as drained");
        }
        volume.packs.close();
        drop(volume.lock.lock().take());
        true
    }
}
