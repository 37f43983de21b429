//! Writes the verified frames of one block in order, so that the thread that serves sockets never waits for a bulk
//! write.
//!
//! One *job* at a time takes all waiting frames to a blocking thread and writes them with one system call. A frame
//! becomes readable and is acknowledged only after it is written.
//!
//! The job owns the [`PartialReplica`] while it runs. If the stream is dropped meanwhile, the block stays claimed until
//! the write has ended. So a writer with a newer generation stamp cannot start while an old write is in progress.

use std::future::pending;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::digest::{BlockTree, ChainingValue};
use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::disk::direct::is_aligned;
use doldam_runtime::net::BoxFuture;
use doldam_runtime::tasks::run_blocking;
use tokio::task::JoinError;

use super::ack::AckTracker;
use super::forward::Timeouts;
use crate::blocks::StoreError;
use crate::blocks::write::partial::{PartialReplica, Purpose};
use crate::buffers::FrameBuffer;
use crate::engine::write_route::{Route, WriteRouter};
use crate::failure::{Code, Failure};
use crate::node::Node;
use crate::slots::Slot;

/// Maximum number of frames that one stream buffers. It is below the client's window, so that a slow disk causes
/// backpressure.
const FRAMES_MAX: usize = 6;

/// The part of a verified frame that is not stored yet.
pub(crate) struct Payload {
    /// The whole frame.
    pub(crate) buffer: FrameBuffer,
    /// Where the bytes are in `buffer`.
    pub(crate) range: Range<usize>,
    /// The offset of the bytes in the block.
    pub(crate) offset: u64,
    /// Whether the block is finalized next, without a sync of its open file.
    pub(crate) is_last: bool,
}

impl Payload {
    fn bytes(&self) -> &[u8] {
        &self.buffer[self.range.clone()]
    }

    fn end(&self) -> u64 {
        self.offset + self.range.len() as u64
    }
}

/// Consecutive frame payloads that are written together, and the hashes of their 64 KiB checksum groups.
#[derive(Default)]
struct Batch {
    payloads: Vec<Payload>,
    groups: Vec<ChainingValue>,
}

impl Batch {
    /// Writes the batch to `partial`, and returns the range of the block that was written.
    fn write(self, partial: &mut PartialReplica, direct: bool) -> Result<Range<u64>, StoreError> {
        let offset = partial.file().length();
        assert_eq!(
            Some(offset),
            self.payloads.first().map(|first| first.offset),
            "a gap in a block"
        );
        let parts: Vec<&[u8]> = self.payloads.iter().map(Payload::bytes).collect();
        partial.write_bulk(offset, &parts, direct)?;
        let end = self.payloads.last().map_or(offset, Payload::end);
        partial.extend(offset..end, &self.groups)?;
        Ok(offset..end)
    }
}

/// The result of a background write: the replica, the range that was written, and how long that took.
type Written = (PartialReplica, Result<Range<u64>, StoreError>, Duration);

/// The frames of one block on their way to the disk.
pub(crate) struct DiskQueue<'a> {
    node: &'a Arc<Node>,
    tracker: &'a AckTracker,
    router: WriteRouter,
    /// The replica being written, or `None` while a background write job owns it.
    partial: Option<PartialReplica>,
    job: Option<BoxFuture<'static, Result<Written, JoinError>>>,
    job_slots: Vec<Slot<'a>>,
    waiting: Batch,
    waiting_slots: Vec<Slot<'a>>,
}

impl<'a> DiskQueue<'a> {
    pub(crate) fn new(
        node: &'a Arc<Node>,
        tracker: &'a AckTracker,
        partial: PartialReplica,
    ) -> Self {
        let earlier = match partial.purpose {
            Purpose::Copy => u64::MAX,
            // A resumed write starts in the page cache, because an append or a recovery may be short, and the file may
            // already have cached bytes.
            Purpose::Write if partial.file().length() > 0 => 0,
            Purpose::Write => partial.file().file_offset,
        };
        Self {
            node,
            tracker,
            router: WriteRouter::new(node.config.direct_io_after.0, earlier),
            partial: Some(partial),
            job: None,
            job_slots: Vec::new(),
            waiting: Batch::default(),
            waiting_slots: Vec::new(),
        }
    }

    /// Writes or queues `payload`, which must be the last bytes added to `tree`. Returns when the stream may receive
    /// another frame.
    ///
    /// # Errors
    /// Fails if the disk is full or has an I/O error. The queue must then be dropped.
    pub(crate) async fn push(
        &mut self,
        payload: Payload,
        tree: &BlockTree,
        slot: Slot<'a>,
    ) -> Result<(), Failure> {
        let (offset, bytes) = (payload.offset, payload.bytes());
        if payload.is_last && offset == 0 && self.partial.as_mut().is_some_and(|it| it.hold(bytes))
        {
            let Timeouts { acknowledge, finish } = Timeouts::of(&self.node.config, 0);
            self.tracker.syncing_for(finish.saturating_sub(acknowledge));
            self.tracker.worked(bytes.len() as u64, Duration::ZERO, Duration::ZERO);
            return Ok(());
        }
        let is_aligned = is_aligned(bytes, offset) && offset.is_multiple_of(GROUP_BYTES);
        if bytes.is_empty() || self.router.route(bytes.len() as u64, is_aligned) == Route::Inline {
            let (clock, tracker) = (&self.node.seams.clock, self.tracker);
            let partial = self.drain().await?;
            let begun = clock.now();
            if !bytes.is_empty() {
                partial.write(offset, bytes)?;
                partial.advance(tree, offset)?;
            }
            tracker.worked(bytes.len() as u64, clock.now().saturating_sub(begun), Duration::ZERO);
            tracker.written(payload.end());
            return Ok(());
        }
        self.waiting.groups.extend_from_slice(&tree.groups()[(offset / GROUP_BYTES) as usize..]);
        self.waiting.payloads.push(payload);
        self.waiting_slots.push(slot);
        self.start_job();
        while self.job.is_some() && !self.has_room() {
            self.finish_job().await?;
        }
        Ok(())
    }

    /// Runs `work` while continuing to write the queued frames.
    ///
    /// # Errors
    /// Fails if a disk write fails before `work` completes.
    pub(crate) async fn during<T>(
        &mut self,
        work: Pin<&mut impl Future<Output = T>>,
    ) -> Result<T, Failure> {
        if self.job.is_none() {
            return Ok(work.await);
        }
        tokio::select! {
            biased;
            failure = async {
                match self.drain().await {
                    Ok(_) => pending().await,
                    Err(failure) => failure,
                }
            } => Err(failure),
            output = work => Ok(output),
        }
    }

    /// Waits until all frames are written. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the disk is full or has an I/O error.
    pub(crate) async fn drain(&mut self) -> Result<&mut PartialReplica, Failure> {
        while self.job.is_some() {
            self.finish_job().await?;
        }
        self.partial.as_mut().ok_or_else(job_failed)
    }

    /// Waits until all frames are written, and returns the replica.
    ///
    /// # Errors
    /// Fails if the disk is full or has an I/O error.
    pub(crate) async fn finish(mut self) -> Result<PartialReplica, Failure> {
        self.drain().await?;
        self.partial.ok_or_else(job_failed)
    }

    fn has_room(&self) -> bool {
        let frames = self.job_slots.len() + self.waiting_slots.len();
        frames < FRAMES_MAX && self.node.streams.has_spare()
    }

    fn start_job(&mut self) {
        let is_waiting = !self.waiting.payloads.is_empty();
        let Some(mut partial) = self.partial.take_if(|_| is_waiting) else { return };
        let (batch, node) = (std::mem::take(&mut self.waiting), Arc::clone(self.node));
        std::mem::swap(&mut self.job_slots, &mut self.waiting_slots);
        self.job = Some(Box::pin(run_blocking(move || {
            let begun = node.seams.clock.now();
            let written = batch.write(&mut partial, node.config.direct_io);
            (partial, written, node.seams.clock.now().saturating_sub(begun))
        })));
    }

    /// Waits for the running job, and starts the next one. Cancel-safe.
    async fn finish_job(&mut self) -> Result<(), Failure> {
        let Some(job) = &mut self.job else { return Ok(()) };
        let ended = job.await;
        self.job = None;
        self.job_slots.clear();
        // After a failure the replica is dropped here, so nothing is ever written after a gap.
        let (partial, written, took) = ended.map_err(|_panicked| job_failed())?;
        let written = written?;
        self.tracker.worked(written.end - written.start, took, Duration::ZERO);
        self.tracker.written(written.end);
        self.partial = Some(partial);
        self.start_job();
        Ok(())
    }
}

fn job_failed() -> Failure {
    Failure::here(Code::Disk, "writing the block failed")
}
