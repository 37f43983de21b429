//! `FileWriter`, and the report of a finished write.

mod filling;
mod flush_guard;

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use doldam_proto::FsError;
use doldam_proto::block::AllocatedBlock;
use doldam_proto::digest::BlockTree;
use doldam_proto::file::{Durability, FileStatus};
use doldam_proto::id::InodeId;
use doldam_proto::limits::FRAME_PAYLOAD_BYTES;
use doldam_proto::path::FsPath;
use doldam_runtime::tasks::spawn_detached;
use tokio::io::AsyncWrite;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio_util::sync::PollSemaphore;

use crate::engine::write_pipeline::WriteStart;
use crate::error::ClientError;
use crate::write::append::Tail;
use crate::write::buffer::WriteBuffer;
use crate::write::driver::{OpenWrite, WriteDriver};
use filling::Filling;
pub(crate) use filling::TailEnd;
pub(crate) use flush_guard::FlushGuard;

/// A file open for writing. Its data becomes visible only through [`close`](Self::close) or [`flush`](Self::flush).
///
/// Data is sent in the background as it is written. Unacknowledged data is retained, so that a block can be resumed or
/// resent when datanodes fail. Writing waits when the retained data reaches
/// [`retained_bytes_max`](crate::ClientConfig::retained_bytes_max).
///
/// - `write` is cancel-safe. `write_all` is not: some of its bytes may have been written. If a write fails, the file is
///   aborted, and every later call returns that error.
/// - `AsyncWrite::poll_flush`, which [`tokio::io::copy`] and wrappers like `BufWriter` call, never replaces data. For
///   a new file or an append, it is [`flush`](Self::flush). If the write would replace a file or truncate one, or is
///   [shared](crate::WriteOptions::shared) and may overwrite, it makes nothing visible until this type's own `flush` or
///   `sync` has been called. If a file appears at the path just as it runs, the write fails and that file stays.
/// - `shutdown` is equivalent to `close`. Get its result from [`report`](Self::report) or from a later `close`.
/// - Dropping the writer without either aborts the write in the background. A new file that was never flushed never
///   becomes visible. Flushed and pre-existing data remains, and the cluster closes the file at that length or a little
///   beyond it.
pub struct FileWriter {
    path: FsPath,
    inode: InodeId,
    retained_bytes_max: u64,
    durability: Durability,
    feed: Arc<WriteBuffer>,
    permits: PollSemaphore,
    filling: Filling,
    length: u64,
    /// The offset from which this write replaces existing bytes, until its first flush.
    truncated_at: Option<u64>,
    guard: FlushGuard,
    state: State,
}

enum State {
    Open(JoinHandle<Result<WriteReport, ClientError>>),
    /// All bytes have been passed to the driver, which is completing the file.
    Closing(JoinHandle<Result<WriteReport, ClientError>>),
    Closed(Box<WriteReport>),
    Failed(Arc<ClientError>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Flush {
    /// `AsyncWrite::poll_flush`.
    KeepingExisting,
    /// [`FileWriter::flush`].
    Visible,
    /// [`FileWriter::sync`].
    Durable,
}

impl FileWriter {
    /// Starts writing a new file, retaining at most `bound` bytes.
    pub(crate) fn create(write: OpenWrite, first: Option<AllocatedBlock>, bound: u64) -> Self {
        Self::start(write, WriteStart::New { first }, None, None, bound)
    }

    /// Starts appending to a file of `length` bytes, retaining at most `bound` bytes.
    pub(crate) fn append(write: OpenWrite, length: u64, tail: Option<Tail>, bound: u64) -> Self {
        let (open, tree, end) = match tail {
            Some(Tail { open, tree, end }) => (Some(open), Some(tree), Some(end)),
            None => (None, None, None),
        };
        Self::start(write, WriteStart::Behind { length, tail: open }, tree, end, bound)
    }

    /// Starts writing a part at `offset` in its object, retaining at most `bound` bytes.
    pub(crate) fn part(write: OpenWrite, offset: u64, bound: u64) -> Self {
        let mut writer = Self::append(write, offset, None, bound);
        writer.filling.skip_to(offset);
        writer
    }

    /// For the mount: asks that [`close`](Self::close) also sets the mode and the times in `change`. The namenode does
    /// that only for a new file of this user, so compare the result.
    #[doc(hidden)]
    pub fn change_at_close(&self, change: crate::EntryChange) {
        self.feed.set_update(change.into_update());
    }

    /// Has [`sync`](Self::sync) obey the durability of the file, which may be lower than that of this write.
    pub(crate) fn limit_durability(&mut self, durability: Durability) {
        self.durability = durability;
    }

    /// Sets whether `AsyncWrite::poll_flush` may make this write visible.
    pub(crate) fn guard(&mut self, guard: FlushGuard) {
        self.guard = guard;
    }

    fn start(
        write: OpenWrite,
        start: WriteStart,
        tree: Option<BlockTree>,
        end: Option<TailEnd>,
        bound: u64,
    ) -> Self {
        let (path, durability) = (write.path.clone(), write.durability);
        let inode = write.inode;
        let block_bytes = write.block_bytes.get();
        let (length, visible) = match &start {
            WriteStart::New { .. } => (0, None),
            WriteStart::Behind { length, .. } => (*length, Some(*length)),
        };
        let permits = Arc::new(Semaphore::new((bound / FRAME_PAYLOAD_BYTES as u64) as usize));
        let first_index = (length / block_bytes) as u32;
        let feed = Arc::new(WriteBuffer::new(Arc::clone(&permits), first_index, visible));
        let session = WriteDriver::new(write, start, tree, feed.clone(), 1, None);
        let ended = Arc::clone(&feed);
        // Boxed, so that spawning moves a pointer instead of a future of several kilobytes.
        let run = Box::pin(async move {
            let outcome = session.run().await;
            ended.close();
            outcome
        });
        let task = spawn_detached("write", run);
        let filling = Filling::new(Arc::clone(&feed), block_bytes, end);
        let (permits, state) = (PollSemaphore::new(permits), State::Open(task));
        Self {
            path,
            inode,
            retained_bytes_max: bound,
            durability,
            feed,
            permits,
            filling,
            length,
            truncated_at: None,
            guard: FlushGuard::Open,
            state,
        }
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &FsPath {
        &self.path
    }

    /// Returns the id that the file has, or will have once it is visible.
    pub fn inode(&self) -> InodeId {
        self.inode
    }

    /// Returns the most bytes that this writer keeps in memory.
    pub fn retained_bytes_max(&self) -> u64 {
        self.retained_bytes_max
    }

    /// Returns the length of the file so far, including any bytes that existed before an append.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Writes all of `bytes`, like `write_all`, but returns a `ClientError` instead of an `io::Error`.
    ///
    /// Not cancel-safe: if the future is dropped, some of the bytes may have been written.
    ///
    /// # Errors
    /// Fails if any error has occurred since the writer was opened. The write is then aborted.
    pub async fn write_chunk(&mut self, mut bytes: &[u8]) -> Result<(), ClientError> {
        while !bytes.is_empty() {
            let taken = poll_fn(|context| self.poll_take(context, bytes)).await;
            bytes = &bytes[taken.map_err(ClientError::Earlier)?..];
        }
        Ok(())
    }

    /// Makes all bytes written so far visible, like `hflush` in HDFS.
    ///
    /// When this returns, every new reader sees these bytes and their digest. All datanodes of each block have the
    /// bytes, though not necessarily on stable storage. The bytes survive process crashes, and the loss of all but one
    /// datanode of each block. The first flush of a new file makes it appear at its path, as `close` does, and replaces
    /// an existing file if overwriting was requested.
    ///
    /// This costs one round trip to the datanodes and one to the namenode. Cancel-safe: if the future is dropped, the
    /// flush continues in the background, and the next flush waits for it.
    ///
    /// # Errors
    /// Fails if any error has occurred since the writer was opened. The write is then aborted, but data from earlier
    /// flushes remains visible.
    pub async fn flush(&mut self) -> Result<(), ClientError> {
        poll_fn(|context| self.poll_flush_to(context, Flush::Visible))
            .await
            .map_err(ClientError::Earlier)
    }

    /// Makes all bytes written so far durable and then visible, like `hsync` in HDFS.
    ///
    /// In addition to the guarantees of [`flush`](Self::flush), the bytes are on stable storage on every datanode of
    /// their block, so they survive a power failure of all datanodes. Cancel-safe in the same way as `flush`.
    ///
    /// # Errors
    /// Fails in the same cases as `flush`. Also fails, without any effect, if the file is not written with
    /// [`Durability::All`], because earlier blocks may then not be on stable storage.
    pub async fn sync(&mut self) -> Result<(), ClientError> {
        if self.durability != Durability::All {
            let why = format!(
                "{} is written with durability {}, so earlier blocks may not be on stable storage: sync requires \
                 durability all",
                self.path, self.durability
            );
            return Err(ClientError::InvalidOption { option: "durability", why });
        }
        poll_fn(|context| self.poll_flush_to(context, Flush::Durable))
            .await
            .map_err(ClientError::Earlier)
    }

    /// Sends all bytes written so far, and frees their memory once the datanodes have them. The writer then holds about
    /// 128 KiB. Call this before a long pause, if many writers are open. Nothing becomes visible.
    ///
    /// The current block can then no longer be resent from its start, so recovering it needs one surviving datanode.
    /// Cancel-safe.
    ///
    /// # Errors
    /// Fails if any error has occurred since the writer was opened. The write is then aborted.
    pub async fn release_memory(&mut self) -> Result<(), ClientError> {
        if !matches!(self.state, State::Open(_)) {
            return Err(ClientError::Earlier(self.not_open()));
        }
        self.filling.pause();
        let released = poll_fn(|context| {
            if !self.feed.is_closed() {
                ready!(self.feed.poll_released(context));
            }
            if self.feed.is_closed() {
                self.poll_closed_early(context)
            } else {
                Poll::Ready(Ok(()))
            }
        });
        released.await.map_err(ClientError::Earlier)
    }

    fn poll_flush_to(
        &mut self,
        context: &mut Context<'_>,
        flush: Flush,
    ) -> Poll<Result<(), Arc<ClientError>>> {
        match &self.state {
            State::Open(_) if self.feed.is_closed() => self.poll_closed_early(context),
            State::Open(_) if self.truncated_at == Some(self.length) => {
                let why = format!(
                    "{} was truncated, and nothing was written since: close it instead",
                    self.path
                );
                Poll::Ready(Err(Arc::new(ClientError::InvalidOption { option: "flush", why })))
            }
            State::Open(_) => {
                self.guard = FlushGuard::Open;
                let length = self.length;
                // This flush releases the old bytes, so a power failure must not lose the new ones.
                let sync = flush == Flush::Durable || self.truncated_at.is_some();
                if self.feed.is_flushed(length, sync) {
                    self.truncated_at = None;
                    return Poll::Ready(Ok(()));
                }
                self.filling.flush(sync);
                self.feed.want_flush(length, sync, flush == Flush::KeepingExisting);
                ready!(self.feed.poll_flushed(context, length, sync));
                if self.feed.is_flushed(length, sync) {
                    self.truncated_at = None;
                    return Poll::Ready(Ok(()));
                }
                self.poll_closed_early(context)
            }
            State::Failed(error) => Poll::Ready(Err(Arc::clone(error))),
            State::Closing(_) => self.poll_ended(context),
            State::Closed(_) => Poll::Ready(Ok(())),
        }
    }

    /// Returns the report of the write after a successful `shutdown`, and `None` otherwise.
    pub fn report(&self) -> Option<&WriteReport> {
        match &self.state {
            State::Closed(report) => Some(report),
            State::Open(_) | State::Closing(_) | State::Failed(_) => None,
        }
    }

    /// Completes the write. When this returns, the file is visible and as durable as its [`Durability`] specifies.
    ///
    /// Not cancel-safe: if the future is dropped, the complete file may or may not become visible.
    ///
    /// # Errors
    /// Fails if any error has occurred since the writer was opened. The file is then not completed, unless the error is
    /// [`ClientError::Unreachable`]: in that case no namenode reported the outcome of the final step, which may have
    /// been applied.
    pub async fn close(mut self) -> Result<WriteReport, ClientError> {
        match poll_fn(|context| self.poll_close(context)).await {
            Ok(()) => match std::mem::replace(&mut self.state, State::Failed(stopped())) {
                State::Closed(report) => Ok(*report),
                State::Open(_) | State::Closing(_) | State::Failed(_) => {
                    Err(ClientError::Stopped { operation: "close" })
                }
            },
            // Return the original error unwrapped if this is the only reference to it, as it almost always is.
            Err(error) => {
                self.state = State::Failed(stopped());
                Err(Arc::try_unwrap(error).unwrap_or_else(ClientError::Earlier))
            }
        }
    }

    /// Aborts the write. Before the first flush, the file stays unchanged. After it, the file keeps the flushed data,
    /// and lease recovery may keep some that was written later. If the future is dropped, the abort continues in the
    /// background.
    ///
    /// # Errors
    /// Fails if the write had already failed, or was already completed by `shutdown`.
    pub async fn abandon(mut self) -> Result<(), ClientError> {
        self.feed.abandon();
        match std::mem::replace(&mut self.state, State::Failed(stopped())) {
            State::Open(task) | State::Closing(task) => match task.await {
                Ok(Err(ClientError::Stopped { .. })) => Ok(()),
                Ok(Err(error)) => Err(error),
                Ok(Ok(report)) => Err(FsError::LeaseLost { inode: report.status.inode.0 }.into()),
                Err(_) => Err(ClientError::Stopped { operation: "abandon" }),
            },
            State::Closed(report) => {
                Err(FsError::LeaseLost { inode: report.status.inode.0 }.into())
            }
            State::Failed(error) => Err(ClientError::Earlier(error)),
        }
    }

    /// Accepts as many of `bytes` as fit in the frame-sized buffer that is being filled, and returns that count.
    fn poll_take(
        &mut self,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize, Arc<ClientError>>> {
        if !matches!(self.state, State::Open(_)) {
            return Poll::Ready(Err(self.not_open()));
        }
        if self.filling.needs_permit() {
            match self.permits.poll_acquire(context) {
                Poll::Ready(Some(permit)) => self.filling.give(permit),
                Poll::Ready(None) => {}
                Poll::Pending => {
                    self.feed.press();
                    return Poll::Pending;
                }
            }
        }
        if self.feed.is_closed() {
            return self.poll_closed_early(context).map_ok(|()| 0);
        }
        let taken = self.filling.take(bytes);
        self.length += taken as u64;
        Poll::Ready(Ok(taken))
    }

    /// Records that this write replaces the file's bytes after its start. Call this before anything is written.
    pub(crate) fn truncate_here(&mut self) {
        self.truncated_at = Some(self.length);
    }

    /// Returns the error of a driver that ended before the file was closed.
    fn poll_closed_early(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), Arc<ClientError>>> {
        self.poll_ended(context).map(|ended| ended.and(Err(stopped())))
    }

    fn poll_close(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Arc<ClientError>>> {
        match &self.state {
            State::Open(_) => {
                if self.truncated_at == Some(self.length) {
                    self.filling.cut();
                }
                self.filling.end();
                self.feed.end(self.length);
                let state = std::mem::replace(&mut self.state, State::Failed(stopped()));
                if let State::Open(task) = state {
                    self.state = State::Closing(task);
                }
                self.poll_ended(context)
            }
            State::Closing(_) => self.poll_ended(context),
            State::Closed(_) => Poll::Ready(Ok(())),
            State::Failed(error) => Poll::Ready(Err(Arc::clone(error))),
        }
    }

    /// Waits for the driver's result.
    fn poll_ended(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Arc<ClientError>>> {
        let (State::Open(task) | State::Closing(task)) = &mut self.state else {
            return Poll::Ready(Err(self.not_open()));
        };
        let outcome = ready!(Pin::new(task).poll(context));
        let (state, result) = match outcome {
            Ok(Ok(report)) => (State::Closed(Box::new(report)), Ok(())),
            Ok(Err(error)) => {
                let error = Arc::new(error);
                (State::Failed(Arc::clone(&error)), Err(error))
            }
            Err(_) => (State::Failed(stopped()), Err(stopped())),
        };
        self.state = state;
        Poll::Ready(result)
    }

    fn not_open(&self) -> Arc<ClientError> {
        match &self.state {
            State::Failed(error) => Arc::clone(error),
            State::Open(_) | State::Closing(_) | State::Closed(_) => {
                Arc::new(ClientError::InvalidOption {
                    option: "write",
                    why: format!("{} is already closed", self.path),
                })
            }
        }
    }
}

fn stopped() -> Arc<ClientError> {
    Arc::new(ClientError::Stopped { operation: "write" })
}

fn io_error(error: Arc<ClientError>) -> io::Error {
    ClientError::Earlier(error).into()
}

impl AsyncWrite for FileWriter {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        self.poll_take(context, bytes).map_err(io_error)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let writer = &mut *self;
        let is_running = matches!(writer.state, State::Open(_)) && !writer.feed.is_closed();
        if is_running && !ready!(writer.guard.poll_is_open(context, &writer.path))? {
            return Poll::Ready(Ok(()));
        }
        writer.poll_flush_to(context, Flush::KeepingExisting).map_err(io_error)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_close(context).map_err(io_error)
    }
}

impl Drop for FileWriter {
    fn drop(&mut self) {
        // The driver task outlives the writer, and aborts the write on the namenode.
        self.feed.abandon();
    }
}

impl fmt::Debug for FileWriter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = formatter.debug_struct("FileWriter");
        debug.field("path", &self.path).field("length", &self.length).finish_non_exhaustive()
    }
}

/// The result of a finished write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteReport {
    /// The status of the completed file, including its digest.
    pub status: FileStatus,
    /// The number of bytes written, excluding any that existed before.
    pub bytes: u64,
    /// The number of blocks that were written with too few replicas. The cluster re-replicates them later.
    pub under_replicated_blocks: u32,
    /// The number of blocks that were resent from their start because no datanode with their data was left.
    pub rewritten_blocks: u32,
    /// The number of blocks that continued on a new pipeline because a datanode failed or was too slow.
    pub recovered_blocks: u32,
}
