//! The buffer between a [`FileWriter`](crate::FileWriter) and its write driver.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use doldam_proto::wire::EntryUpdate;
use doldam_runtime::net::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use crate::engine::write_pipeline::WriteEvent;
use crate::error::ClientError;
use crate::write::driver::BlockProvider;
use crate::write::source::{BlockSource, Buffers, RetainedBlock};

/// Holds the blocks that the application has written until they are acknowledged.
#[derive(Debug)]
pub(crate) struct WriteBuffer {
    state: Mutex<State>,
    changed: Notify,
    buffers: Buffers,
    /// Limits the retained memory. It is closed when the driver has ended.
    permits: Arc<Semaphore>,
    /// Whether the application is blocked waiting for memory.
    is_waiting_for_memory: AtomicBool,
}

#[derive(Debug)]
struct State {
    blocks: BTreeMap<u32, Arc<RetainedBlock>>,
    started: u32,
    whole: u32,
    length: Option<u64>,
    /// `wanted` is the flush that the application is waiting for, and `flushed` the last completed one. Each is a file
    /// length and whether the bytes are synced.
    wanted: Option<(u64, bool)>,
    flushed: Option<(u64, bool)>,
    /// Whether the wanted flush must fail instead of replacing a file.
    keeps_existing: bool,
    update: Option<Box<EntryUpdate>>,
    waiting: Option<Waker>,
    /// The application, while it waits to release the memory.
    releasing: Option<Waker>,
    abandoned: bool,
}

impl WriteBuffer {
    /// Creates a buffer that is limited by `permits` and starts at block `first_index`. `visible` is the length that
    /// readers already see, when appending.
    pub(crate) fn new(permits: Arc<Semaphore>, first_index: u32, visible: Option<u64>) -> Self {
        let state = State {
            blocks: BTreeMap::new(),
            started: first_index,
            whole: first_index,
            length: None,
            wanted: None,
            flushed: visible.map(|length| (length, true)),
            keeps_existing: false,
            update: None,
            waiting: None,
            releasing: None,
            abandoned: false,
        };
        let (state, changed) = (Mutex::new(state), Notify::new());
        let (buffers, is_waiting_for_memory) = (Buffers::default(), AtomicBool::new(false));
        Self { state, changed, buffers, permits, is_waiting_for_memory }
    }

    /// Returns the pool of reusable buffers from acknowledged blocks.
    pub(crate) fn buffers(&self) -> &Buffers {
        &self.buffers
    }

    /// Adds the next block, which has received its first piece of data.
    pub(crate) fn start(&self, block: Arc<RetainedBlock>) {
        let mut state = self.state.lock();
        let index = state.started;
        state.blocks.insert(index, block);
        state.started += 1;
        drop(state);
        self.changed.notify_one();
    }

    /// Notifies the driver that the last block has more data.
    pub(crate) fn grown(&self) {
        self.changed.notify_one();
    }

    /// Marks the last block as complete.
    pub(crate) fn whole(&self) {
        let mut state = self.state.lock();
        state.whole = state.started;
        drop(state);
        self.changed.notify_one();
    }

    /// Sets the attributes that the completion asks for.
    pub(crate) fn set_update(&self, update: EntryUpdate) {
        self.state.lock().update = Some(Box::new(update));
    }

    /// Marks the end of the file at `length` bytes.
    pub(crate) fn end(&self, length: u64) {
        self.state.lock().length = Some(length);
        self.changed.notify_one();
    }

    /// Tells the driver to abort the write. Has no effect once the driver has ended.
    pub(crate) fn abandon(&self) {
        self.state.lock().abandoned = true;
        self.changed.notify_one();
    }

    /// Returns whether the first `length` bytes are visible and, with `sync`, on stable storage.
    pub(crate) fn is_flushed(&self, length: u64, sync: bool) -> bool {
        self.state.lock().is_flushed(length, sync)
    }

    /// Requests a flush of the first `length` bytes, which are all that have been written so far.
    pub(crate) fn want_flush(&self, length: u64, sync: bool, keeps_existing: bool) {
        let mut state = self.state.lock();
        state.keeps_existing = keeps_existing;
        if state.wanted != Some((length, sync)) {
            state.wanted = Some((length, sync));
            drop(state);
            self.changed.notify_one();
        }
    }

    /// Resolves when the first `length` bytes are flushed, or the driver has ended.
    pub(crate) fn poll_flushed(
        &self,
        context: &mut Context<'_>,
        length: u64,
        sync: bool,
    ) -> Poll<()> {
        let mut state = self.state.lock();
        if state.is_flushed(length, sync) || self.is_closed() {
            return Poll::Ready(());
        }
        state.waiting = Some(context.waker().clone());
        Poll::Pending
    }

    /// Resolves when the datanodes have all data and its memory is released, or the driver has ended.
    pub(crate) fn poll_released(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if !state
            .blocks
            .iter()
            .all(|(index, block)| *index >= state.whole && block.is_acknowledged())
        {
            state.releasing = Some(context.waker().clone());
            return Poll::Pending;
        }
        state.blocks.values().for_each(|block| block.release_acknowledged());
        self.buffers.clear();
        Poll::Ready(())
    }

    fn wake_releasing(&self) {
        if let Some(releasing) = self.state.lock().releasing.take() {
            releasing.wake();
        }
    }

    /// Signals that the application is waiting for memory, so that acknowledged data is released as needed.
    pub(crate) fn press(&self) {
        self.is_waiting_for_memory.store(true, Ordering::SeqCst);
        self.release_piece_if_needed();
    }

    /// Frees memory by releasing one acknowledged piece of an unfinished block, if there is no other way.
    ///
    /// It is better to wait for a fully written block to finish: that frees all its memory, and until then the block
    /// can be resent even if all its datanodes fail. So only a block that exceeds the memory limit by itself releases
    /// its first pieces. Such a block can no longer be resent, so releasing more of it costs nothing.
    fn release_piece_if_needed(&self) {
        let state = self.state.lock();
        let filling = |index: u32| index >= state.whole && state.blocks.len() == 1;
        for (index, block) in &state.blocks {
            if (filling(*index) || block.is_shortened()) && block.release_first_piece() {
                self.is_waiting_for_memory.store(false, Ordering::SeqCst);
                return;
            }
        }
    }

    /// Marks the driver as ended, and wakes a writer that is waiting for memory or a flush.
    pub(crate) fn close(&self) {
        self.permits.close();
        let mut state = self.state.lock();
        state.blocks.clear();
        for waiting in [state.waiting.take(), state.releasing.take()].into_iter().flatten() {
            waiting.wake();
        }
    }

    /// Returns whether the driver has ended.
    pub(crate) fn is_closed(&self) -> bool {
        self.permits.is_closed()
    }
}

impl State {
    fn is_flushed(&self, length: u64, sync: bool) -> bool {
        self.flushed.is_some_and(|(flushed, synced)| flushed >= length && (synced || !sync))
    }
}

impl BlockProvider for WriteBuffer {
    fn poll_events(&self) -> Result<Vec<WriteEvent>, ClientError> {
        let state = self.state.lock();
        if state.abandoned {
            return Err(ClientError::Stopped { operation: "write" });
        }
        let last = state.started.checked_sub(1).and_then(|index| state.blocks.get(&index));
        let filled = last.map_or(0, |block| block.length());
        let (started, whole) = (state.started, state.whole);
        let mut events = vec![WriteEvent::Available { started, whole, filled }];
        if let Some((length, sync)) = state.wanted
            && !state.is_flushed(length, sync)
        {
            events.push(WriteEvent::FlushWanted { length, sync });
        }
        events.extend(state.length.map(|length| WriteEvent::Ended { length }));
        Ok(events)
    }

    fn take_update(&self) -> Option<Box<EntryUpdate>> {
        self.state.lock().update.take()
    }

    fn keeps_existing(&self) -> bool {
        self.state.lock().keeps_existing
    }

    fn changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.changed.notified())
    }

    fn block(&self, index: u32) -> Option<BlockSource> {
        let state = self.state.lock();
        state.blocks.get(&index).map(|block| BlockSource::Retained(Arc::clone(block)))
    }

    fn acknowledged(&self, index: u32, bytes: u64) {
        let block = self.state.lock().blocks.get(&index).map(Arc::clone);
        if let Some(block) = block {
            block.acknowledged(bytes);
        }
        self.wake_releasing();
        if self.is_waiting_for_memory.load(Ordering::SeqCst) {
            self.release_piece_if_needed();
        }
    }

    fn release(&self, index: u32) {
        let block = self.state.lock().blocks.remove(&index);
        if let Some(block) = block {
            block.release(&self.buffers);
        }
        self.wake_releasing();
        if self.is_waiting_for_memory.load(Ordering::SeqCst) {
            self.release_piece_if_needed();
        }
    }

    fn flushed(&self, length: u64, sync: bool) {
        let mut state = self.state.lock();
        // Bytes that were already synced stay synced, even if this flush did not request a sync.
        let synced =
            sync || state.flushed.is_some_and(|(before, synced)| synced && before >= length);
        state.flushed = Some((length, synced));
        if let Some(waiting) = state.waiting.take() {
            waiting.wake();
        }
    }

    fn check(&self) -> Result<(), ClientError> {
        Ok(())
    }
}
