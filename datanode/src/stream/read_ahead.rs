//! Reads a range of a replica frame by frame, without making the thread that serves sockets wait for the disk.
//!
//! A frame that is in the page cache is copied inline. After the first miss, several frames are read concurrently on
//! blocking threads, which keeps the disk busy while earlier frames are sent.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use doldam_runtime::net::BoxFuture;
use doldam_runtime::tasks::run_blocking;
use tokio::task::JoinError;

use super::buffers::PooledBuffer;
use super::slots::Slot;
use crate::blocks::StoreError;
use crate::blocks::read::readable::Readable;
use crate::node::Node;

/// Most frames that one stream holds.
const FRAMES_MAX: usize = 4;

/// Whether a read uses the page cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caching {
    /// It reads from the cache and fills it.
    Cached,
    /// It bypasses the cache.
    Direct,
}

/// A buffer, and where in it the frame is.
type Frame = (PooledBuffer, io::Result<Range<usize>>);

/// A range that is being read. The caller provides for the memory of one frame.
pub(crate) struct ReadAhead<'a> {
    node: &'a Node,
    readable: Readable,
    caching: Caching,
    frame_bytes: u64,
    /// The part that has not been requested from the disk.
    unread: Range<u64>,
    buffer: PooledBuffer,
    jobs: VecDeque<BoxFuture<'static, Result<Frame, JoinError>>>,
    /// One for each frame after the first.
    slots: Vec<[Slot<'a>; 2]>,
}

impl<'a> ReadAhead<'a> {
    /// Reads `range`, which starts at a group boundary, into `buffer` in frames of `frame_bytes`.
    pub(crate) fn new(
        node: &'a Node,
        readable: Readable,
        range: Range<u64>,
        (frame_bytes, buffer): (u64, PooledBuffer),
        caching: Caching,
    ) -> Self {
        let (jobs, slots) = (VecDeque::new(), Vec::new());
        Self { node, readable, caching, frame_bytes, unread: range, buffer, jobs, slots }
    }

    /// The next frame, which is empty after the end of the range. Not cancel-safe.
    ///
    /// # Errors
    /// If the replica cannot be read. A damaged one is quarantined.
    pub(crate) async fn next(&mut self) -> Result<&[u8], StoreError> {
        match self.read().await {
            Ok(frame) => Ok(&self.buffer[frame]),
            Err(cause) => {
                let failure = self.readable.failed("reading a block", cause);
                Err(self.node.store.judge(&self.readable, failure))
            }
        }
    }

    async fn read(&mut self) -> io::Result<Range<usize>> {
        if self.jobs.is_empty() && self.caching == Caching::Cached {
            let frame = self.buffer.aligned(self.next_frame_bytes());
            let data = self.readable.data();
            if data.read_cached_at(&mut self.buffer[frame.clone()], self.unread.start)? {
                self.unread.start += frame.len() as u64;
                return Ok(frame);
            }
        }
        let mut own = Some(std::mem::take(&mut self.buffer));
        while !self.unread.is_empty() && self.has_room() {
            self.start_job(own.take().unwrap_or_else(|| self.node.buffers.take()));
        }
        let Some(job) = self.jobs.pop_front() else { return Ok(0..0) };
        let (buffer, frame) = job.await.map_err(io::Error::other)?;
        self.buffer = buffer;
        frame
    }

    fn next_frame_bytes(&self) -> usize {
        (self.unread.end - self.unread.start).min(self.frame_bytes) as usize
    }

    fn has_room(&mut self) -> bool {
        if self.jobs.len() > self.slots.len() && self.jobs.len() < FRAMES_MAX {
            self.slots.extend(self.node.streams.for_read_ahead());
        }
        self.jobs.len() <= self.slots.len()
    }

    fn start_job(&mut self, mut buffer: PooledBuffer) {
        let (readable, caching) = (self.readable.clone(), self.caching);
        let (offset, count) = (self.unread.start, self.next_frame_bytes());
        self.unread.start += count as u64;
        self.jobs.push_back(Box::pin(run_blocking(move || {
            let (frame, data) = (buffer.aligned(count), readable.data());
            let read = match caching {
                Caching::Cached => data.read_exact_at(&mut buffer[frame.clone()], offset),
                Caching::Direct => data.read_direct_at(&mut buffer[frame.start..], count, offset),
            };
            (buffer, read.map(|()| frame))
        })));
    }
}
