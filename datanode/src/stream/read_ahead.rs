//! Reads a range of a replica frame by frame, without making the thread that serves sockets wait for the disk.
//!
//! A frame that is in the page cache is copied inline. After a miss, each of the next frames is read by a *job* on a
//! blocking thread, so the disk works while earlier frames are decrypted and sent. A job that fills the cache also asks
//! the kernel to prefetch the frames after its own.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::net::BoxFuture;
use doldam_runtime::tasks::run_blocking;
use tokio::task::JoinError;

use crate::blocks::StoreError;
use crate::blocks::read::open_replica::OpenReplica;
use crate::blocks::read::readable::Readable;
use crate::buffers::FrameBuffer;
use crate::engine::write_route::LARGE_FRAME_BYTES;
use crate::node::Node;
use crate::slots::Slot;

/// Maximum number of frames that a stream holds, including the one that is being sent.
const FRAMES_MAX: usize = 4;
/// How many bytes the kernel is asked to prefetch beyond the frames being read.
const PREFETCH_BYTES: u64 = 8 << 20;
/// The largest block for which reading the first frame through the page cache is a noticeable cost.
const SMALL_BLOCK_BYTES_MAX: u64 = 8 << 20;

/// Whether a read uses the page cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caching {
    /// It reads from the cache and fills it.
    Cached,
    /// It bypasses the cache.
    Direct,
    /// It reads from the cache. At the first miss, [`ReadHistory`](crate::engine::read_history::ReadHistory) decides
    /// whether the rest of a long read fills the cache or bypasses it.
    IfRepeated,
    /// Like `IfRepeated`, but a long read never fills the cache, and is not remembered. A rebuild reads blocks that its
    /// client also reads, which would make one scan look like two.
    IfShort,
}

impl Caching {
    /// Chooses how a re-replication, or the work on a stripe, reads `replica`.
    pub(crate) fn for_repair(node: &Node, replica: &OpenReplica) -> Self {
        // Direct I/O needs another thread, which is not worthwhile for a small replica that may be cached.
        let is_large = replica.length >= LARGE_FRAME_BYTES.min(node.config.direct_io_after.0);
        let is_direct = node.config.direct_io && is_large && node.store.map.is_synced(replica.key);
        if is_direct { Self::Direct } else { Self::Cached }
    }
}

/// A buffer, and where in it the frame is.
type Frame = (FrameBuffer, io::Result<Range<usize>>);

/// A range of a replica that is being read. The caller accounts for the memory of the first frame.
pub(crate) struct ReadAhead<'a> {
    node: &'a Node,
    readable: Readable,
    caching: Caching,
    frame_bytes: u64,
    /// The size of a frame that is copied from the page cache.
    cached_frame_bytes: usize,
    /// The part of the range that has not been requested from the disk yet.
    unread: Range<u64>,
    /// The offset up to which the kernel has been asked to prefetch.
    prefetched: u64,
    /// The buffer of the most recently returned frame.
    buffer: FrameBuffer,
    /// The jobs whose frames have not been returned yet, in the order of their offsets.
    jobs: VecDeque<BoxFuture<'static, Result<Frame, JoinError>>>,
    /// One memory slot for each buffered frame after the first.
    slots: Vec<[Slot<'a>; 2]>,
}

impl<'a> ReadAhead<'a> {
    /// Reads `range`, which starts at a 64 KiB checksum group boundary, in frames of `frame_bytes`.
    pub(crate) fn new(
        node: &'a Node,
        readable: Readable,
        range: Range<u64>,
        frame_bytes: u64,
        caching: Caching,
    ) -> Self {
        let mut this = Self {
            node,
            readable,
            caching,
            frame_bytes,
            cached_frame_bytes: usize::MAX,
            unread: range,
            prefetched: 0,
            buffer: FrameBuffer::default(),
            jobs: VecDeque::new(),
            slots: Vec::new(),
        };
        if caching == Caching::IfRepeated && this.continues_scan() && !this.is_end_cached() {
            this.caching = this.choose_caching(true);
        }
        this.buffer = this.take_buffer();
        this
    }

    /// Limits the frames that come from the page cache to `bytes`, a multiple of 64 KiB. A caller that reads them
    /// several times then finds them in the processor's cache.
    pub(crate) fn with_cached_frames_of(self, bytes: usize) -> Self {
        Self { cached_frame_bytes: bytes, ..self }
    }

    /// Returns what is being read.
    pub(crate) fn readable(&self) -> &Readable {
        &self.readable
    }

    /// Skips `range`, the next bytes to be returned, if it is in the page cache and is not being read already. Only its
    /// ends are probed.
    pub(crate) fn skip_if_cached(&mut self, range: Range<u64>) -> bool {
        let data = self.readable.data();
        let is_cached = |offset| data.read_cached_at(&mut [0], offset).unwrap_or(false);
        let is_next = range.start == self.unread.start && !range.is_empty();
        let is_skipped = is_next && is_cached(range.start) && is_cached(range.end - 1);
        if is_skipped {
            self.unread.start = range.end;
        }
        is_skipped
    }

    /// Returns the next frame, or an empty slice after the end of the range. Not cancel-safe.
    ///
    /// # Errors
    /// Fails if the replica cannot be read. A corrupt replica is quarantined.
    pub(crate) async fn next(&mut self) -> Result<&[u8], StoreError> {
        match self.read().await {
            Ok(frame) => Ok(&self.buffer[frame]),
            Err(cause) => {
                let failure = self.readable.failed("reading a block", cause);
                Err(self.node.store.replicas.judge(&self.readable, failure))
            }
        }
    }

    async fn read(&mut self) -> io::Result<Range<usize>> {
        if self.jobs.is_empty() {
            if self.caching != Caching::Direct {
                let frame =
                    self.buffer.aligned(self.next_frame_bytes().min(self.cached_frame_bytes), 0);
                let data = self.readable.data();
                if data.read_cached_at(&mut self.buffer[frame.clone()], self.unread.start)? {
                    self.unread.start += frame.len() as u64;
                    return Ok(frame);
                }
            }
            self.buffer = FrameBuffer::default();
            // The frame was not in the page cache, but that attempt has started loading it. So read this frame through
            // the cache, even if later ones bypass it.
            self.start_job();
            if matches!(self.caching, Caching::IfRepeated | Caching::IfShort) {
                let left = self.unread.end - self.unread.start;
                self.caching = self.choose_caching(left > self.node.config.direct_io_after.0);
            }
        }
        self.buffer = FrameBuffer::default();
        while !self.unread.is_empty() && self.make_room_for_job() {
            self.start_job();
        }
        let Some(job) = self.jobs.pop_front() else { return Ok(0..0) };
        let (buffer, frame) = job.await.map_err(io::Error::other)?;
        self.buffer = buffer;
        frame
    }

    /// Returns whether the range is a whole small block beyond the start of its file. That counts as a long read.
    fn continues_scan(&self) -> bool {
        let config = &self.node.config;
        config.direct_io
            && (LARGE_FRAME_BYTES..=SMALL_BLOCK_BYTES_MAX).contains(&self.unread.end)
            && self.unread == (0..self.readable.length())
            && self.readable.file_offset() >= config.direct_io_after.0
    }

    /// Probes the last byte, because a miss at the start of a file makes the kernel read ahead into the cache. An error
    /// is left for the read itself to find.
    fn is_end_cached(&self) -> bool {
        self.readable.data().read_cached_at(&mut [0], self.unread.end - 1).unwrap_or(true)
    }

    fn choose_caching(&self, is_long: bool) -> Caching {
        let (config, store) = (&self.node.config, &self.node.store);
        let Readable::Whole(replica) = &self.readable else { return Caching::Cached };
        // Direct reads would wait for each scattered group in turn, whereas the kernel prefetches many at once.
        let may_bypass = config.direct_io
            && is_long
            && !replica.data.is_layered()
            && store.map.is_synced(replica.key);
        let is_repeated =
            || store.map.lock().read_history.admits(replica.key.block, self.unread.end);
        if may_bypass && (self.caching == Caching::IfShort || !is_repeated()) {
            Caching::Direct
        } else {
            Caching::Cached
        }
    }

    /// Returns the size of the next frame that is not being read yet.
    pub(crate) fn next_frame_bytes(&self) -> usize {
        (self.unread.end - self.unread.start).min(self.frame_bytes) as usize
    }

    fn take_buffer(&self) -> FrameBuffer {
        if self.frame_bytes <= GROUP_BYTES {
            // A reader without a memory slot must not hold one of the pool's large buffers.
            FrameBuffer::default()
        } else if self.caching == Caching::Direct {
            self.node.buffers.take_for_direct_read(self.next_frame_bytes())
        } else {
            FrameBuffer::Heap(self.node.buffers.take())
        }
    }

    /// Returns whether there is memory for another job's frame, and acquires a slot for it if needed.
    fn make_room_for_job(&mut self) -> bool {
        if self.jobs.len() > self.slots.len() && self.jobs.len() < FRAMES_MAX {
            self.slots.extend(self.node.streams.for_read_ahead());
        }
        self.jobs.len() <= self.slots.len()
    }

    /// Starts to read the next frame, if there is one.
    fn start_job(&mut self) {
        let (offset, count) = (self.unread.start, self.next_frame_bytes());
        if count == 0 {
            return;
        }
        let mut buffer = self.take_buffer();
        self.unread.start += count as u64;
        let from = self.prefetched.max(offset);
        if self.caching == Caching::Cached {
            self.prefetched = self.unread.end.min(self.unread.start + PREFETCH_BYTES);
        }
        let prefetch_bytes = self.prefetched.saturating_sub(from);
        let (readable, is_direct) = (self.readable.clone(), self.caching == Caching::Direct);
        self.jobs.push_back(Box::pin(run_blocking(move || {
            let data = readable.data();
            data.prefetch(from, prefetch_bytes);
            let frame = buffer.aligned(count, 0);
            let read = if is_direct {
                data.read_direct_at(&mut buffer[frame.start..], count, offset)
            } else {
                data.read_exact_at(&mut buffer[frame.clone()], offset)
            };
            (buffer, read.map(|()| frame))
        })));
    }
}
