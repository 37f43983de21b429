//! The send window: the state shared by the sending and receiving halves of one block write.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use doldam_proto::block::BlockCommit;
use doldam_proto::limits::WRITE_WINDOW_BYTES;
use doldam_proto::wire::{NodeTiming, WriteProgress};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::block_stream::StreamFailure;
use crate::write::source::Mark;

/// The progress of a block write. All lengths count from the start of the block, including bytes that earlier streams
/// wrote.
pub(super) struct Window {
    /// The block offset at which this stream started.
    start: u64,
    sent: AtomicU64,
    acknowledged: AtomicU64,
    /// `sync_sent` is the length up to which a sync was requested, and `synced` the length up to which one was
    /// confirmed.
    sync_sent: AtomicU64,
    synced: AtomicU64,
    all_sent: AtomicBool,
    /// The number of bytes that the pipeline's last datanode reports as stored. It includes earlier bytes of the block
    /// that this datanode copied from another after a pipeline recovery.
    arrived: AtomicU64,
    /// The pending flush: the block length that it waits for, and the commit to send to the namenode for that length.
    noted: Mutex<Option<(Mark, BlockCommit)>>,
    /// Wakes the sender when an acknowledgement frees space in the window.
    opened: Notify,
    /// Wakes the task that receives acknowledgements when a sync response or the final acknowledgement becomes
    /// outstanding. That task waits on this and on the socket.
    pub(super) owed: Notify,
}

impl Window {
    /// Creates the window of a stream that starts at block offset `start`.
    pub(super) fn new(start: u64) -> Self {
        Self {
            start,
            sent: AtomicU64::new(start),
            acknowledged: AtomicU64::new(start),
            sync_sent: AtomicU64::new(0),
            synced: AtomicU64::new(0),
            all_sent: AtomicBool::new(false),
            arrived: AtomicU64::new(0),
            noted: Mutex::new(None),
            opened: Notify::new(),
            owed: Notify::new(),
        }
    }

    pub(super) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Acquire)
    }

    pub(super) fn sent(&self) -> u64 {
        self.sent.load(Ordering::Acquire)
    }

    /// Returns a counter that changes whenever the *whole* pipeline shows that it is alive.
    ///
    /// Not every response changes the counter, because the datanodes upstream of a stuck one keep sending progress
    /// reports. Each does so half a second after its successor.
    pub(super) fn heard(&self) -> u64 {
        let acknowledged = self.acknowledged() + self.synced.load(Ordering::Acquire);
        acknowledged.wrapping_add(self.arrived.load(Ordering::Acquire))
    }

    /// Returns whether every datanode of this pipeline is known to have the bytes before `start`. That is known once
    /// the pipeline has acknowledged later bytes or synced the earlier ones.
    ///
    /// Until then, a datanode may still be copying those bytes from another, even if they are acknowledged.
    pub(super) fn is_confirmed(&self) -> bool {
        let synced = self.synced.load(Ordering::Acquire);
        self.acknowledged() > self.start || (self.start > 0 && synced >= self.start)
    }

    pub(super) fn is_all_sent(&self) -> bool {
        self.all_sent.load(Ordering::Acquire)
    }

    /// Returns whether a sync is outstanding. Sending the end of the block counts as requesting one.
    pub(super) fn is_syncing(&self) -> bool {
        self.is_all_sent()
            || self.sync_sent.load(Ordering::Acquire) > self.synced.load(Ordering::Acquire)
    }

    /// Returns whether only the disks are being waited for: a sync is outstanding, and every datanode has received all
    /// bytes.
    pub(super) fn is_waiting_for_disks(&self) -> bool {
        self.is_syncing() && self.acknowledged() >= self.sent()
    }

    /// Returns whether any acknowledgement or sync is outstanding.
    pub(super) fn is_ack_pending(&self) -> bool {
        self.is_syncing() || self.sent() > self.acknowledged()
    }

    /// Waits until the window has space for `bytes` more unacknowledged bytes.
    pub(super) async fn room(&self, bytes: u64) {
        loop {
            let opened = self.opened.notified();
            let open = self.sent() - self.acknowledged();
            if open == 0 || open + bytes <= WRITE_WINDOW_BYTES {
                return;
            }
            opened.await;
        }
    }

    /// Records that the first `length` bytes are about to be sent, and with `sync` that a sync is requested for them.
    pub(super) fn sending(&self, length: u64, sync: bool) {
        self.sent.store(length, Ordering::Release);
        if sync {
            self.sync_sent.store(length, Ordering::Release);
            self.owed.notify_one();
        }
    }

    /// Records that the whole block has been sent.
    pub(super) fn ended(&self) {
        self.all_sent.store(true, Ordering::Release);
        self.owed.notify_one();
    }

    /// Records the progress of the last datanode from `timings`, which must list all `nodes` datanodes in pipeline
    /// order.
    pub(super) fn worked(&self, timings: &[NodeTiming], nodes: usize) {
        if let Some(last) = timings.last().filter(|_| timings.len() == nodes) {
            self.arrived.fetch_max(last.bytes, Ordering::AcqRel);
        }
    }

    /// Records an acknowledgement. Fails if its lengths decrease or exceed the length sent.
    pub(super) fn progress(&self, progress: &WriteProgress) -> Result<(), StreamFailure> {
        let (before, synced) = (self.acknowledged(), self.synced.load(Ordering::Acquire));
        let sent = self.sent();
        let due = |found: u64, before: u64| (before..=sent).contains(&found);
        // `synced` stays 0 until a sync is requested.
        if !due(progress.received, before) || !due(progress.synced, synced) {
            return Err(StreamFailure::protocol(format!(
                "acknowledged {} bytes ({} of them on stable storage) after {before} ({synced}), of {sent} sent",
                progress.received, progress.synced
            )));
        }
        self.acknowledged.store(progress.received, Ordering::Release);
        self.synced.store(progress.synced, Ordering::Release);
        self.opened.notify_one();
        Ok(())
    }

    /// Records that a flush is waiting for the block to reach the length in `mark`. `commit` describes the block at
    /// that length.
    pub(super) fn note(&self, mark: Mark, commit: BlockCommit) {
        *self.noted.lock() = Some((mark, commit));
    }

    /// Once the whole pipeline has the bytes of the pending flush, removes that flush and returns its commit for the
    /// namenode. Also returns whether the bytes are on stable storage.
    pub(super) fn take_reached(&self) -> Option<(BlockCommit, bool)> {
        let synced = |mark: &Mark| self.synced.load(Ordering::Acquire) >= mark.length;
        let mut noted = self.noted.lock();
        let reached = self.is_confirmed()
            && noted.as_ref().is_some_and(|(mark, _)| {
                self.acknowledged() >= mark.length && (!mark.sync || synced(mark))
            });
        let (mark, commit) = if reached { noted.take()? } else { return None };
        Some((commit, synced(&mark)))
    }
}

#[cfg(test)]
mod tests;
