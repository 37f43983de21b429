//! Saves all files at once, for `syncfs` and when the mount stops.

use std::sync::atomic::Ordering;

use futures::stream::{self, StreamExt};
use rustix::io::Errno;

use super::writing::Save;
use super::{FileSystem, Step};
use crate::engine::errno::Outcome;
use crate::engine::inode::Presence;
use crate::engine::locks::LockTable;

/// The number of files that are committed concurrently.
const PARALLEL: usize = 32;

/// How far a mount has stopped.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Running,
    /// Only mapped pages are still written. Files that are open for writing cannot be read, so a program cannot get
    /// such a page back to change it again.
    Draining,
    Stopped,
}

impl FileSystem {
    /// Fails if the mount is past the phase `last`.
    pub(super) fn check_phase(&self, last: Phase) -> Outcome {
        if *self.phase.lock() > last { Err(Errno::ROFS) } else { Ok(()) }
    }

    pub(super) fn check_readable(&self, ino: u64) -> Outcome {
        let is_drained = self.check_running().is_err() && self.table.lock().is_written(ino);
        if is_drained { Err(Errno::IO) } else { Ok(()) }
    }

    /// Commits all files.
    pub async fn syncfs(&self) -> Outcome {
        let written = self.table.lock().written_inodes();
        for_all(written, |ino| {
            Box::pin(async move {
                if self.is(ino, Presence::Hidden) {
                    return Ok(());
                }
                let file = self.file(ino);
                self.commit(&file, &mut *file.content.write().await, Save::All).await
            })
        })
        .await
    }

    /// Refuses further changes, commits all files with their mapped pages, deletes the hidden ones and releases all
    /// locks. Fails if any change is lost, or ever was without a program to receive the error.
    pub async fn shutdown(&self) -> Outcome {
        *self.phase.lock() = Phase::Draining;
        let written = self.table.lock().written_inodes();
        let drained = for_all(written, |ino| Box::pin(self.pages.drop_all(ino))).await;
        *self.phase.lock() = Phase::Stopped;
        let open: Vec<u64> = self.files.lock().keys().copied().collect();
        let saved = for_all(open, |ino| self.finish(ino)).await;
        if self.has_lost_data.load(Ordering::SeqCst) { Err(Errno::IO) } else { drained.and(saved) }
    }

    fn finish(&self, ino: u64) -> Step<'_> {
        Box::pin(async move {
            let file = self.file(ino);
            let mut content = file.content.write().await;
            if self.is(ino, Presence::Hidden) {
                self.remove_hidden(ino, &mut content).await;
            }
            let saved = self.commit(&file, &mut content, Save::All).await;
            drop(content);
            // Locks that cannot be released expire.
            self.reduce(&file, |_| LockTable::default()).await.ok();
            saved
        })
    }
}

/// Runs `step` for each inode, and returns the first failure.
async fn for_all<'a>(
    inodes: impl IntoIterator<Item = u64>,
    step: impl Fn(u64) -> Step<'a>,
) -> Outcome {
    let steps: Vec<Step<'a>> = inodes.into_iter().map(step).collect();
    let outcomes: Vec<Outcome> = stream::iter(steps).buffer_unordered(PARALLEL).collect().await;
    outcomes.into_iter().collect()
}
