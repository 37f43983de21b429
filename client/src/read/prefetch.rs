//! Requests the next small blocks of a sequential read early, so that disks and the network do not idle between blocks.
//!
//! A task reads the first frame of each such block with an ordinary [`BlockReader`], which verifies, hedges and fails
//! over as usual. The caller sees the frame, or the error, only when it reaches that block.
//!
//! A request expires unless the caller reaches it soon. Its error would be outdated, and its connection may hold
//! resources of a datanode for which an earlier block is waiting.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use doldam_runtime::tasks::spawn_detached;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use crate::engine::ranges::{Segment, segments};
use crate::error::ClientError;
use crate::read::block_reader::BlockReader;
use crate::read::buffer_pool::BufferPool;
use crate::read::open_file::OpenFile;

/// How many blocks are requested early. Each holds a connection and a frame, which a gateway's budget for a download
/// must cover.
const BLOCKS_AHEAD: usize = 2;
/// The pause between larger blocks is negligible.
const BLOCK_BYTES_MAX: u64 = 8 << 20;
/// A read counts as sequential after this many consecutive bytes.
const SEQUENTIAL_AFTER_BYTES: u64 = 4 << 20;
/// The most early requests of all readers of a client. A gateway takes their descriptors from its reserve.
pub(crate) const EARLY_REQUESTS_MAX: usize = 16;
/// How long a connection or an error waits for the caller.
const EXPIRY: Duration = Duration::from_secs(1);
/// After a request has expired, this many bytes are read without early requests. A slow reader then wastes little.
const BACKOFF_BYTES: u64 = 256 << 20;

/// An early request.
struct Request {
    /// Returns `None` if the request has expired.
    task: AbortOnDropHandle<Option<Result<Started, ClientError>>>,
    /// Dropped when the caller reaches the block.
    reached: oneshot::Sender<()>,
}

/// A block whose first frame has arrived.
struct Started {
    reader: BlockReader,
    first: Option<Bytes>,
    buffer: BytesMut,
}

/// Opens the blocks of a range of a file in order. Dropping it cancels the early requests.
pub(crate) struct Prefetcher {
    file: Arc<OpenFile>,
    /// The bytes that may be requested early.
    range: Range<u64>,
    /// The early requests, by block index.
    pending: BTreeMap<u32, Request>,
}

impl Prefetcher {
    /// Prepares to read `range`, which must not extend beyond the end of the file.
    pub(crate) fn new(file: Arc<OpenFile>, range: Range<u64>) -> Self {
        Self { file, range, pending: BTreeMap::new() }
    }

    /// Opens `segment`. If its block was requested early, also returns the bytes that precede the reader's position,
    /// and the reader continues to the end of the block or the range.
    pub(crate) async fn open(
        &mut self,
        segment: Segment,
        buffer_pool: &mut BufferPool,
    ) -> Result<(BlockReader, Option<Bytes>), ClientError> {
        self.request_after(segment.index, buffer_pool);
        if let Some(Request { task, reached }) = self.pending.remove(&segment.index) {
            drop(reached);
            if let Ok(Some(started)) = task.await {
                // The later blocks may have failed for the same reason, and a retry must not find their old errors.
                let Started { reader, first, buffer } =
                    started.inspect_err(|_| self.pending.clear())?;
                buffer_pool.put_back(buffer);
                return Ok((reader, first));
            }
            self.pending.clear();
            self.range.start =
                u64::from(segment.index) * self.file.status.block_bytes + BACKOFF_BYTES;
        }
        Ok((BlockReader::open(&self.file, segment.index, segment.range).await?, None))
    }

    fn request_after(&mut self, index: u32, buffer_pool: &mut BufferPool) {
        let block_bytes = self.file.status.block_bytes;
        let offset = u64::from(index) * block_bytes;
        if block_bytes > BLOCK_BYTES_MAX || offset < self.range.start + SEQUENTIAL_AFTER_BYTES {
            return;
        }
        for segment in
            segments(offset + block_bytes..self.range.end, block_bytes).take(BLOCKS_AHEAD)
        {
            let Entry::Vacant(entry) = self.pending.entry(segment.index) else { continue };
            let Ok(permit) = Arc::clone(&self.file.inner.early_requests).try_acquire_owned() else {
                return;
            };
            let (reached, is_reached) = oneshot::channel();
            let file = Arc::clone(&self.file);
            let buffer = buffer_pool.take();
            let task = async move {
                let end = segment.range.end;
                let started = start(file, segment, buffer).await;
                let is_complete = started.as_ref().is_ok_and(|it| it.reader.position() == end);
                let is_kept = is_complete || timeout(EXPIRY, is_reached).await.is_ok();
                drop(permit);
                is_kept.then_some(started)
            };
            let task = spawn_detached("prefetch block", task.in_current_span());
            entry.insert(Request { task: AbortOnDropHandle::new(task), reached });
        }
    }
}

async fn start(
    file: Arc<OpenFile>,
    segment: Segment,
    mut buffer: BytesMut,
) -> Result<Started, ClientError> {
    let mut reader = BlockReader::open(&file, segment.index, segment.range).await?;
    let first = reader.next(&mut buffer).await?;
    Ok(Started { reader, first, buffer })
}
