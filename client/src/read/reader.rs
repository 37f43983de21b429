//! `FileReader`: sequential and positioned reads of a file, and their verification statistics.

use std::fmt;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use doldam_proto::file::FileStatus;
use doldam_proto::id::BlockId;
use doldam_proto::limits::GROUP_BYTES;
use doldam_proto::node::NodeAddress;
use doldam_runtime::net::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncSeek, ReadBuf};

use crate::engine::ranges::{Segment, join, segments};
use crate::engine::read_plan::ReadAhead;
use crate::error::ClientError;
use crate::read::block_reader::BlockReader;
use crate::read::buffer_pool::BufferPool;
use crate::read::byte_stream::ByteStream;
use crate::read::hold::Renewal;
use crate::read::open_file::OpenFile;
use crate::read::prefetch::Prefetcher;

/// Ranges at most this far apart are fetched together, because datanodes send whole 64 KiB groups (checksum chunks)
/// anyway.
const JOIN_GAP_BYTES: u64 = GROUP_BYTES;
/// The maximum size of a merged range.
const JOINED_BYTES_MAX: u64 = 8 << 20;

/// A corrupt or missing replica that a reader found and reported to the namenode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BadReplica {
    /// The id of the block.
    pub block: BlockId,
    /// The datanode that holds the replica.
    pub node: NodeAddress,
    /// A description of the problem.
    pub what: String,
}

/// A reader's verification and failover statistics. Every byte that the reader returned is counted in `bytes_verified`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Verification {
    /// The number of bytes verified against the namenode's block hashes.
    pub bytes_verified: u64,
    /// The number of block reads. A block is counted each time it is opened.
    pub blocks: u64,
    /// How many times the read switched to another replica.
    pub failovers: u64,
    /// The number of hedged reads: requests to a second replica because the first was slow.
    pub hedges: u64,
    /// The number of hedged reads in which the second replica was faster. Each also counts as a failover.
    pub hedges_won: u64,
    /// The corrupt or missing replicas that were found and reported.
    pub bad_replicas: Vec<BadReplica>,
}

/// A file open for reading. Every byte that it returns is verified.
///
/// Like a local file, it has a current position, which [`AsyncRead`], [`AsyncBufRead`] (for `lines()`), [`AsyncSeek`]
/// and [`read_chunk`](Self::read_chunk) use. They read ahead as much as the connection buffers, but only a little after
/// a seek. [`read_at`](Self::read_at), [`read_ranges`](Self::read_ranges) and [`stream`](Self::stream) do not use the
/// position, and any number of them may run concurrently.
///
/// If blocks are at most 8 MiB, a long sequential read also requests the next two blocks early.
///
/// The reader sees the file as it was when it was opened. If the file is replaced meanwhile, a read fails with
/// [`FsError::FileChanged`](crate::FsError::FileChanged) when it reaches a deleted block, and never mixes old and new
/// data.
pub struct FileReader {
    file: Arc<OpenFile>,
    /// Buffered, verified bytes that start at `position`.
    chunk: Bytes,
    position: u64,
    // Accessed only through `get_mut`. The mutex exists to make the reader `Sync`, so that tasks can share it for
    // `read_at`.
    state: Mutex<State>,
    renewal: Option<Renewal>,
}

type NextChunk = Result<Option<Bytes>, ClientError>;

enum State {
    Idle(Box<Stream>),
    Busy(BoxFuture<'static, (Box<Stream>, NextChunk)>),
    /// A placeholder during the transition between `Idle` and `Busy`.
    Turning,
}

impl FileReader {
    pub(crate) fn new(file: Arc<OpenFile>) -> Self {
        let state = Mutex::new(State::Idle(Stream::at(&file, 0)));
        Self { file, chunk: Bytes::new(), position: 0, state, renewal: None }
    }

    /// For gateways: if the file was opened with a hold, renews the hold until the reader is dropped.
    #[doc(hidden)]
    pub fn keep_held(&mut self) {
        if self.file.is_held && self.renewal.is_none() {
            self.renewal = Some(Renewal::start(self.file()));
        }
    }

    pub(crate) fn file(&self) -> Arc<OpenFile> {
        Arc::clone(&self.file)
    }

    /// Returns the status that the file had when it was opened.
    pub fn status(&self) -> &FileStatus {
        &self.file.status
    }

    /// Returns how often the file had been truncated or rewritten when it was opened. If a later reader of the same
    /// inode has the same count, the file was at most appended to.
    pub fn truncations(&self) -> u32 {
        self.file.cuts
    }

    /// Returns this reader's verification and failover statistics so far.
    pub fn verification(&self) -> Verification {
        self.file.verification()
    }

    /// Reads `length` bytes at `offset`, or fewer only at the end of the file. The current position does not change,
    /// and several calls may run concurrently. Cancel-safe.
    ///
    /// # Errors
    /// Fails if no replica of a block can be read, or the file was replaced.
    pub async fn read_at(&self, offset: u64, length: usize) -> Result<Bytes, ClientError> {
        self.read_range(offset..offset.saturating_add(length as u64)).await
    }

    /// Reads several ranges and returns their bytes in the same order. Ranges are clipped to the end of the file.
    /// Cancel-safe.
    ///
    /// Nearby ranges are merged into one request, and several requests run concurrently.
    ///
    /// # Errors
    /// Fails if any range cannot be read.
    pub async fn read_ranges(&self, ranges: &[Range<u64>]) -> Result<Vec<Bytes>, ClientError> {
        let ranges: Vec<Range<u64>> = ranges.iter().map(|range| self.clip(range.clone())).collect();
        let joined = join(&ranges, JOIN_GAP_BYTES, JOINED_BYTES_MAX);
        let fetches = joined.into_iter().map(|joined| async move {
            let bytes = self.read_range(joined.range.clone()).await?;
            Ok::<_, ClientError>((joined, bytes))
        });
        let parallel = self.file.inner.config.read_parallel;
        let fetched: Vec<_> =
            futures::stream::iter(fetches).buffer_unordered(parallel).try_collect().await?;
        let mut found = vec![Bytes::new(); ranges.len()];
        for (joined, bytes) in fetched {
            for part in joined.parts {
                let start = (ranges[part].start - joined.range.start) as usize;
                let end = (ranges[part].end - joined.range.start) as usize;
                found[part] = bytes.slice(start..end);
            }
        }
        Ok(found)
    }

    /// Streams the bytes of `range` (`..` for the whole file) in pieces as they arrive. The range is clipped to the end
    /// of the file. The stream does not borrow the reader, so it can be moved to another task.
    pub fn stream(&self, range: impl RangeBounds<u64>) -> ByteStream {
        let start = match range.start_bound() {
            Bound::Included(&first) => first,
            Bound::Excluded(&before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(&last) => last.saturating_add(1),
            Bound::Excluded(&end) => end,
            Bound::Unbounded => u64::MAX,
        };
        ByteStream::new(Arc::clone(&self.file), self.clip(start..end))
    }

    /// Returns the next piece of data at the current position without copying it, or `None` at the end of the file. If
    /// the piece is dropped before the next call, its memory is reused. Cancel-safe.
    ///
    /// # Errors
    /// Fails if no replica of the block can be read, or the file was replaced. Calling it again retries the read.
    pub async fn read_chunk(&mut self) -> Result<Option<Bytes>, ClientError> {
        if self.chunk.is_empty() {
            let next = std::future::poll_fn(|context| self.poll_chunk(context)).await?;
            self.chunk = next.unwrap_or_default();
        }
        let chunk = std::mem::take(&mut self.chunk);
        self.position += chunk.len() as u64;
        Ok((!chunk.is_empty()).then_some(chunk))
    }

    /// Fills `chunk` with bytes at the current position, unless that is the end of the file.
    fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        if self.chunk.is_empty() {
            // Release the previous chunk's memory, so that the next read can reuse it.
            self.chunk = Bytes::new();
            self.chunk = ready!(self.poll_chunk(context))?.unwrap_or_default();
        }
        Poll::Ready(Ok(()))
    }

    fn clip(&self, range: Range<u64>) -> Range<u64> {
        let end = range.end.min(self.file.status.length);
        range.start.min(end)..end
    }

    fn read_range(&self, range: Range<u64>) -> BoxFuture<'_, Result<Bytes, ClientError>> {
        Box::pin(async move {
            let range = self.clip(range);
            let (length, mut buffer) = ((range.end - range.start) as usize, BytesMut::new());
            let mut whole = BytesMut::new();
            for segment in segments(range, self.file.status.block_bytes) {
                let mut reader =
                    BlockReader::open(&self.file, segment.index, segment.range).await?;
                while let Some(bytes) = reader.next(&mut buffer).await? {
                    if bytes.len() == length {
                        return Ok(bytes);
                    }
                    whole.reserve(length - whole.len());
                    whole.extend_from_slice(&bytes);
                }
            }
            Ok(whole.freeze())
        })
    }

    fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<NextChunk> {
        let state = self.state.get_mut();
        loop {
            match state {
                State::Idle(_) => {
                    if let State::Idle(mut stream) = std::mem::replace(state, State::Turning) {
                        *state = State::Busy(Box::pin(async move {
                            let next = stream.next().await;
                            (stream, next)
                        }));
                    }
                }
                State::Busy(next) => {
                    let (stream, next) = ready!(next.as_mut().poll(context));
                    *state = State::Idle(stream);
                    return Poll::Ready(next);
                }
                State::Turning => {
                    *state = State::Idle(Stream::at(&self.file, self.position));
                }
            }
        }
    }

    /// Sets the position. Buffered data is kept if the new position is a forward seek within it.
    fn move_to(&mut self, position: u64) {
        let ahead = position.checked_sub(self.position);
        if let Some(ahead) = ahead.filter(|ahead| *ahead <= self.chunk.len() as u64) {
            self.chunk.advance(ahead as usize);
        } else {
            self.chunk.clear();
            *self.state.get_mut() = State::Idle(Stream::at(&self.file, position));
        }
        self.position = position;
    }
}

impl fmt::Debug for FileReader {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = formatter.debug_struct("FileReader");
        debug.field("path", self.file.path()).field("position", &self.position);
        debug.finish_non_exhaustive()
    }
}

impl AsyncRead for FileReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if buffer.remaining() > 0 {
            ready!(self.poll_fill(context))?;
        }
        let bytes = self.chunk.len().min(buffer.remaining());
        buffer.put_slice(&self.chunk[..bytes]);
        self.consume(bytes);
        Poll::Ready(Ok(()))
    }
}

impl AsyncBufRead for FileReader {
    fn poll_fill_buf(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<&[u8]>> {
        let this = self.get_mut();
        ready!(this.poll_fill(context))?;
        Poll::Ready(Ok(&this.chunk))
    }

    fn consume(mut self: Pin<&mut Self>, bytes: usize) {
        self.chunk.advance(bytes);
        self.position += bytes as u64;
    }
}

impl AsyncSeek for FileReader {
    /// Seeks to any non-negative offset. Reading beyond the end of the file returns end of file.
    fn start_seek(mut self: Pin<&mut Self>, position: io::SeekFrom) -> io::Result<()> {
        let target = match position {
            io::SeekFrom::Start(offset) => Some(offset),
            io::SeekFrom::End(offset) => self.file.status.length.checked_add_signed(offset),
            io::SeekFrom::Current(offset) => self.position.checked_add_signed(offset),
        };
        let target = target.ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidInput, "cannot seek before the start of the file")
        })?;
        self.move_to(target);
        Ok(())
    }

    fn poll_complete(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<u64>> {
        Poll::Ready(Ok(self.position))
    }
}

/// Reads a file sequentially from a position to its end, block by block.
struct Stream {
    file: Arc<OpenFile>,
    position: u64,
    ahead: ReadAhead,
    prefetcher: Prefetcher,
    block: Option<(u32, BlockReader)>,
    buffer_pool: BufferPool,
}

impl Stream {
    fn at(file: &Arc<OpenFile>, position: u64) -> Box<Self> {
        let (file, buffer_pool) = (Arc::clone(file), BufferPool::default());
        let ahead = ReadAhead::starting_at(position);
        let prefetcher = Prefetcher::new(Arc::clone(&file), position..file.status.length);
        Box::new(Self { file, position, ahead, prefetcher, block: None, buffer_pool })
    }

    async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        while self.position < self.file.status.length {
            let block_bytes = self.file.status.block_bytes;
            let index = (self.position / block_bytes) as u32;
            let start = self.position % block_bytes;
            let end = self.request_end(index, start);
            let reader = match &mut self.block {
                Some((at, reader)) if *at == index => reader,
                block => {
                    let segment = Segment { index, range: start..end };
                    let (reader, first) =
                        self.prefetcher.open(segment, &mut self.buffer_pool).await?;
                    let (_, reader) = block.insert((index, reader));
                    if let Some(bytes) = first {
                        self.position += bytes.len() as u64;
                        return Ok(Some(bytes));
                    }
                    reader
                }
            };
            if let Some(bytes) = reader.next_in(&mut self.buffer_pool).await? {
                self.position += bytes.len() as u64;
                return Ok(Some(bytes));
            }
            let length = self.file.block_length(index);
            if reader.position() < length {
                let ahead = self.ahead.take(length - reader.position());
                reader.extend(round_up(reader.position() + ahead, length));
            }
        }
        Ok(None)
    }

    /// Returns the end offset of the first request to block `index`, which starts at `start`.
    fn request_end(&mut self, index: u32, start: u64) -> u64 {
        if matches!(&self.block, Some((at, _)) if *at == index) {
            return 0; // The caller ignores this, because the block is already being read.
        }
        let length = self.file.block_length(index);
        round_up(start + self.ahead.take(length - start), length)
    }
}

/// Rounds `end` up to a 64 KiB group boundary, but not beyond `length`, so that no group is requested twice.
fn round_up(end: u64, length: u64) -> u64 {
    end.next_multiple_of(GROUP_BYTES).min(length)
}
