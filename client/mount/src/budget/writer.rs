//! Charges the bytes that a [`FileWriter`] retains to the [`Budget`].

use std::sync::Arc;
use std::time::Duration;

use doldam_client::{ClientError, EntryChange, FileWriter, WriteReport};
use doldam_proto::limits::{FRAME_PAYLOAD_BYTES, GROUP_BYTES};
use doldam_runtime::tasks::spawn_detached;
use futures::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::{Budget, Reservation};

/// A writer that was not used for this long releases its memory.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// The methods of [`FileWriter`] that affect its memory.
pub(crate) trait Sink: Send + 'static {
    fn length(&self) -> u64;
    fn retained_bytes_max(&self) -> u64;
    fn write_chunk<'a>(&'a mut self, bytes: &'a [u8]) -> BoxFuture<'a, Result<(), ClientError>>;
    fn release_memory(&mut self) -> BoxFuture<'_, Result<(), ClientError>>;
}

impl Sink for FileWriter {
    fn length(&self) -> u64 {
        FileWriter::length(self)
    }

    fn retained_bytes_max(&self) -> u64 {
        FileWriter::retained_bytes_max(self)
    }

    fn write_chunk<'a>(&'a mut self, bytes: &'a [u8]) -> BoxFuture<'a, Result<(), ClientError>> {
        Box::pin(FileWriter::write_chunk(self, bytes))
    }

    fn release_memory(&mut self) -> BoxFuture<'_, Result<(), ClientError>> {
        Box::pin(FileWriter::release_memory(self))
    }
}

/// A writer that reserves memory as it is written to, and releases it when it is idle or others wait. Dropping it
/// aborts the write.
#[derive(Debug)]
pub(crate) struct BudgetedWriter<W = FileWriter> {
    /// Emptied only by the methods that consume the writer.
    state: Arc<Mutex<Option<State<W>>>>,
    budget: Budget,
    length: u64,
    /// The task that releases the current reservation.
    releaser: Option<AbortOnDropHandle<()>>,
}

#[derive(Debug)]
struct State<W> {
    sink: W,
    /// The file's length when its memory was last released.
    released_at: u64,
    reserved: Option<Reservation>,
    /// Covers what the sink keeps after a release: two copies of its unfinished checksum group.
    pinned: Option<Reservation>,
}

impl<W: Sink> State<W> {
    /// Extends the reservation for `more` bytes. Returns false if there is none, or the budget is exhausted.
    fn try_grow(&mut self, budget: &Budget, more: u64) -> bool {
        let Some(reserved) = &mut self.reserved else { return false };
        let retained = self.sink.length() - self.released_at + more;
        let needed = retained.min(self.sink.retained_bytes_max()) + 2 * GROUP_BYTES;
        if needed > reserved.bytes() {
            let Some(added) = budget.try_reserve(needed - reserved.bytes()) else { return false };
            reserved.merge(added);
        }
        true
    }

    /// Waits until the datanodes have all bytes, and releases the reservation. Cancel-safe.
    async fn release(&mut self, budget: &Budget) {
        if self.reserved.is_none() {
            return;
        }
        _ = self.sink.release_memory().await; // A failed writer holds nothing, and repeats its error at the next call.
        self.released_at = self.sink.length();
        let kept = 2 * (self.released_at % GROUP_BYTES);
        drop(self.pinned.take());
        self.pinned = self.reserved.take().and_then(|mut all| budget.pin(&mut all, kept));
    }
}

impl<W: Sink> BudgetedWriter<W> {
    pub(crate) fn new(sink: W, budget: &Budget) -> Self {
        let length = sink.length();
        let state = State { sink, released_at: length, reserved: None, pinned: None };
        let state = Arc::new(Mutex::new(Some(state)));
        Self { state, budget: budget.clone(), length, releaser: None }
    }

    /// Returns the length of the file so far.
    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// Writes all of `bytes`. Not cancel-safe.
    pub(crate) async fn write(&mut self, bytes: &[u8]) -> Result<(), ClientError> {
        for piece in bytes.chunks(FRAME_PAYLOAD_BYTES) {
            let more = piece.len() as u64;
            let mut guard = self.state.lock().await;
            let state = guard.as_mut().ok_or_else(ended)?;
            if !state.try_grow(&self.budget, more) {
                state.release(&self.budget).await;
                drop(self.releaser.take());
                state.reserved = Some(self.budget.reserve(more + 2 * GROUP_BYTES).await);
                let releasing = release_when_due(Arc::clone(&self.state), self.budget.clone());
                let task = spawn_detached("release write buffers", releasing);
                self.releaser = Some(AbortOnDropHandle::new(task));
            }
            state.sink.write_chunk(piece).await?;
            self.length += more;
        }
        Ok(())
    }
}

impl BudgetedWriter {
    /// See [`FileWriter::sync`].
    pub(crate) async fn sync(&mut self) -> Result<(), ClientError> {
        self.state.lock().await.as_mut().ok_or_else(ended)?.sink.sync().await
    }

    /// See [`FileWriter::close`] and [`FileWriter::change_at_close`].
    pub(crate) async fn close(
        self,
        change: Option<EntryChange>,
    ) -> Result<WriteReport, ClientError> {
        let state = self.into_state().await?; // Its reservations last until this returns.
        if let Some(change) = change {
            state.sink.change_at_close(change);
        }
        state.sink.close().await
    }

    /// See [`FileWriter::abandon`].
    pub(crate) async fn abandon(self) -> Result<(), ClientError> {
        let state = self.into_state().await?;
        state.sink.abandon().await
    }

    async fn into_state(self) -> Result<State<FileWriter>, ClientError> {
        drop(self.releaser);
        let mut guard = self.state.lock().await;
        guard.take().ok_or_else(ended)
    }
}

fn ended() -> ClientError {
    ClientError::Stopped { operation: "write" }
}

async fn release_when_due<W: Sink>(shared: Arc<Mutex<Option<State<W>>>>, budget: Budget) {
    let mut previous = None;
    loop {
        let is_contended = timeout(IDLE_MAX, budget.contended()).await.is_ok();
        let mut guard = shared.lock().await;
        let Some(state) = guard.as_mut() else { return };
        let length = state.sink.length();
        if is_contended || previous.replace(length) == Some(length) {
            state.release(&budget).await;
            return;
        }
    }
}
