//! Tracks the last durable journal index, and releases the replies that wait for it.
//!
//! This is where a metadata change is acknowledged.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use doldam_proto::FsError;
use doldam_proto::id::JournalIndex;
use doldam_proto::wire::Outcome;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::BlockChanges;
use super::queue::Answer;

/// Replies that are held until the commands that they depend on are durable.
#[derive(Debug, Default)]
pub(super) struct PendingReplies {
    pub(super) answers: Vec<(Answer, Result<Outcome, FsError>)>,
    pub(super) block_changes: BlockChanges,
}

impl PendingReplies {
    fn release(self) -> BlockChanges {
        for (answer, outcome) in self.answers {
            // The caller may have stopped waiting; the change stays applied.
            let _ = answer.send(outcome);
        }
        self.block_changes
    }
}

/// The last durable journal index, and the replies and readers that wait for later indexes.
#[derive(Debug)]
pub(super) struct DurableIndex {
    durable: AtomicU64,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    waiting: BTreeMap<JournalIndex, Waiting>,
    failed: bool,
}

#[derive(Debug, Default)]
struct Waiting {
    held: Vec<PendingReplies>,
    readers: Vec<oneshot::Sender<()>>,
}

impl DurableIndex {
    /// Creates a tracker in which all commands up to `durable` are already durable.
    pub(super) fn new(durable: JournalIndex) -> Self {
        let durable = AtomicU64::new(durable.0);
        Self { durable, inner: Mutex::default() }
    }

    /// Returns the index of the last durable command.
    pub(super) fn durable(&self) -> JournalIndex {
        JournalIndex(self.durable.load(Ordering::Acquire))
    }

    /// Returns a receiver that resolves when `index` is durable, or fails if it never will be. Returns `None` if
    /// `index` is already durable.
    pub(super) fn reached(&self, index: JournalIndex) -> Option<oneshot::Receiver<()>> {
        if self.durable() >= index {
            return None;
        }
        let (reader, reached) = oneshot::channel();
        let mut inner = self.inner.lock();
        if self.durable() >= index {
            return None;
        }
        if !inner.failed {
            inner.waiting.entry(index).or_default().readers.push(reader);
        }
        Some(reached)
    }

    /// Holds the replies until `index` is durable. If it already is, sends them immediately and returns the block
    /// changes that their commands made.
    pub(super) fn hold(&self, index: JournalIndex, held: PendingReplies) -> Option<BlockChanges> {
        let mut inner = self.inner.lock();
        if self.durable() >= index {
            drop(inner);
            return Some(held.release());
        }
        if !inner.failed {
            inner.waiting.entry(index).or_default().held.push(held);
        }
        None
    }

    /// Marks all commands up to `index` as durable, and releases the waiting replies and readers. `tell` receives the
    /// block changes that those commands made.
    pub(super) fn advance(&self, index: JournalIndex, mut tell: impl FnMut(&mut BlockChanges)) {
        let mut inner = self.inner.lock();
        self.durable.fetch_max(index.0, Ordering::AcqRel);
        let later = inner.waiting.split_off(&index.next());
        let due = std::mem::replace(&mut inner.waiting, later);
        drop(inner);
        for waiting in due.into_values() {
            for held in waiting.held {
                tell(&mut held.release());
            }
            for reader in waiting.readers {
                let _ = reader.send(()); // The reader may have stopped waiting.
            }
        }
    }

    /// Records that no further command will become durable, and closes the channels of all waiters.
    pub(super) fn fail(&self) {
        let mut inner = self.inner.lock();
        inner.failed = true;
        let waiting = std::mem::take(&mut inner.waiting);
        drop(inner);
        drop(waiting);
    }

    /// Waits until `index` is durable. Returns `false` if it never will be.
    pub(super) async fn wait(&self, index: JournalIndex) -> bool {
        match self.reached(index) {
            None => true,
            Some(reached) => reached.await.is_ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use doldam_runtime::tasks::inline::block_on;

    use super::*;

    const AT: JournalIndex = JournalIndex(5);

    #[test]
    fn replies_and_reads_wait_until_their_command_is_durable() {
        let progress = DurableIndex::new(JournalIndex(4));
        assert!(progress.reached(JournalIndex(4)).is_none());
        let mut reader = progress.reached(AT).unwrap();
        let (answer, mut answered) = oneshot::channel();
        let held = PendingReplies {
            answers: vec![(answer, Ok(Outcome::default()))],
            ..PendingReplies::default()
        };
        assert!(progress.hold(AT, held).is_none());
        progress.advance(JournalIndex(4), |_| {});
        assert!(reader.try_recv().is_err() && answered.try_recv().is_err());
        progress.advance(JournalIndex(7), |_| {});
        assert!(reader.try_recv().is_ok() && answered.try_recv().is_ok());
        assert!(block_on(progress.wait(JournalIndex(7))));
    }

    #[test]
    fn a_failure_fails_all_current_and_future_waiters() {
        let progress = DurableIndex::new(JournalIndex(4));
        let mut before = progress.reached(AT).unwrap();
        progress.fail();
        let mut after = progress.reached(AT).unwrap();
        assert_eq!(before.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        assert_eq!(after.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        assert!(!block_on(progress.wait(AT)));
        assert!(progress.reached(JournalIndex(4)).is_none(), "what is durable stays so");
    }
}
