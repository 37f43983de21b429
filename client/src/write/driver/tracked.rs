//! The per-block state that the write driver keeps across attempts, and the observer of the current attempt.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use doldam_proto::block::BlockCommit;
use doldam_proto::digest::BlockTree;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

use super::BlockProvider;
use crate::Progress;
use crate::block_stream::send::SendWatch;
use crate::engine::write_pipeline::WriteEvent;

/// The driver's state of a block that is not fully acknowledged.
#[derive(Debug)]
pub(super) struct Tracked {
    /// The greatest length of the block that has been reported as progress.
    highest: AtomicU64,
    /// The block's hash tree. The sender task takes it while the block is being sent.
    pub(super) tree: Mutex<Option<BlockTree>>,
    /// The pipeline's latest acknowledgement of a flush: the block's commit at that length, and whether it is synced.
    /// It is kept until the driver processes it.
    reached: Mutex<Option<(BlockCommit, bool)>>,
}

impl Tracked {
    /// Creates the state of a block whose existing bytes, if any, have the hash tree `tree`.
    pub(super) fn new(tree: BlockTree) -> Self {
        let (highest, reached) = (AtomicU64::new(tree.length()), Mutex::new(None));
        Self { highest, tree: Mutex::new(Some(tree)), reached }
    }

    /// Takes the pipeline's latest acknowledgement of a flush, as a `Reached` event.
    pub(super) fn take_reached(&self, index: u32) -> Option<WriteEvent> {
        let (commit, synced) = self.reached.lock().take()?;
        Some(WriteEvent::Reached { index, commit, synced })
    }
}

/// Forwards the progress of the current send attempt to the driver, the source and the progress callback.
pub(super) struct Watch {
    pub(super) tracked: Arc<Tracked>,
    pub(super) supply: Arc<dyn BlockProvider>,
    pub(super) progress: Option<Progress>,
    pub(super) index: u32,
    pub(super) events: mpsc::Sender<WriteEvent>,
    pub(super) reached: Arc<Notify>,
}

impl SendWatch for Watch {
    fn acknowledged(&self, bytes: u64) {
        self.supply.acknowledged(self.index, bytes);
        let before = self.tracked.highest.fetch_max(bytes, Ordering::AcqRel);
        if let Some(progress) = &self.progress
            && bytes > before
        {
            progress(bytes - before);
        }
    }

    fn reached(&self, commit: BlockCommit, synced: bool) {
        *self.tracked.reached.lock() = Some((commit, synced));
        self.reached.notify_one();
    }

    fn all_sent(&self) {
        // If the channel is full, the event is dropped, which only delays the next block a little.
        _ = self.events.try_send(WriteEvent::Sent { index: self.index });
    }
}
