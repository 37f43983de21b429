//! Removes the kernel's pages of a file once they differ from it.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, OnceLock};

use doldam_runtime::tasks::run_blocking;
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::sync::Notify;
use tracing::warn;

use super::FileSystem;
use crate::engine::errno::Outcome;

/// Makes the kernel write back the mapped pages of an inode, and forget all its pages and attributes.
type Invalidate = Arc<dyn Fn(u64) -> io::Result<()> + Send + Sync>;

/// The kernel's page cache.
#[derive(Default)]
pub(crate) struct Pages {
    invalidate: OnceLock<Invalidate>,
    /// The inodes whose pages may have bytes that the cluster lacks.
    refused: Mutex<BTreeSet<u64>>,
    has_refused: Notify,
}

impl Pages {
    pub(crate) fn attach(&self, invalidate: Invalidate) {
        self.invalidate.get_or_init(|| invalidate);
    }

    /// Waits for the kernel's reads and writes of `ino`, so the caller must not hold its content.
    pub(super) async fn drop_all(&self, ino: u64) -> Outcome {
        let Some(invalidate) = self.invalidate.get().cloned() else { return Ok(()) };
        let dropped = run_blocking(move || invalidate(ino)).await;
        dropped.unwrap_or_else(|panic| Err(io::Error::other(panic))).map_err(|cause| {
            warn!(%cause, "cannot remove a file from the kernel's page cache");
            Errno::IO
        })
    }
}

impl FileSystem {
    /// Removes the pages that another client's change or a failed write has outdated. They count as outdated until the
    /// kernel has finished, so no concurrent `open` relies on them.
    pub(super) async fn drop_outdated_pages(&self, ino: u64) -> Outcome {
        let Some(mark) = self.table.lock().get(ino)?.outdated_pages() else { return Ok(()) };
        self.pages.drop_all(ino).await?;
        self.table.lock().note_dropped_pages(ino, mark);
        Ok(())
    }

    /// Notes that the kernel may keep bytes of `ino` that will never be committed.
    pub(super) fn refuse_pages(&self, ino: u64) {
        self.table.lock().outdate_cache(ino);
        if self.pages.invalidate.get().is_some() {
            self.pages.refused.lock().insert(ino);
            self.pages.has_refused.notify_one();
        }
    }

    /// Takes refused bytes also from the files that stay open. It never ends.
    pub(crate) async fn drop_refused_pages(&self) {
        loop {
            let next = self.pages.refused.lock().pop_first();
            match next {
                Some(ino) => drop(self.drop_outdated_pages(ino).await),
                None => self.pages.has_refused.notified().await,
            }
        }
    }
}
