//! Writes the verified frames of one block in order, so that the thread that serves sockets never waits for a bulk
//! write.
//!
//! One *job* at a time takes all waiting frames to a blocking thread and writes them with one system call. A frame
//! becomes readable and is acknowledged only after it is written. While small writers use the same disk, large frames
//! are [paced](PartialReplica::write_paced) instead.
//!
//! The job owns the [`PartialReplica`] while it runs. If the stream is dropped meanwhile, the block stays claimed until
//! the write has ended. So a writer with a newer generation stamp cannot start while an old write is in progress.

use std::future::pending;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::digest::{BlockTree, ChainingValue};
use doldam_proto::limits::{FRAME_PAYLOAD_BYTES, GROUP_BYTES};
use doldam_runtime::config::ByteSize;
use doldam_runtime::disk::direct::is_aligned;
use doldam_runtime::net::BoxFuture;
use doldam_runtime::tasks::run_blocking;
use tokio::time::Instant;

use super::ack::AckTracker;
use super::forward::Timeouts;
use crate::blocks::StoreError;
use crate::blocks::volume::Volume;
use crate::blocks::write::partial::{PartialReplica, Purpose};
use crate::buffers::FrameBuffer;
use crate::engine::write_route::{LARGE_FRAME_BYTES, Route, WriteRouter};
use crate::failure::{Code, Failure};
use crate::node::Node;
use crate::slots::Slot;

/// Maximum number of frames that one stream buffers. It is below the client's window, so that a slow disk causes
/// backpressure.
const FRAMES_MAX: usize = 6;
/// The same while writes are paced. A job then has one frame, so that acknowledgements stay frequent.
const PACED_FRAMES_MAX: usize = 2;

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

impl AsMut<[u8]> for Payload {
    fn as_mut(&mut self) -> &mut [u8] {
        &mut self.buffer[self.range.clone()]
    }
}

/// Consecutive frame payloads that are written together, and the hashes of their 64 KiB checksum groups.
#[derive(Default)]
struct Batch {
    payloads: Vec<Payload>,
    groups: Vec<ChainingValue>,
}

impl Batch {
    /// Returns the range of the block that the batch appends to `partial`.
    fn range(&self, partial: &PartialReplica) -> Range<u64> {
        let offset = partial.file().length();
        assert_eq!(
            Some(offset),
            self.payloads.first().map(|first| first.offset),
            "a gap in a block"
        );
        offset..self.payloads.last().map_or(offset, Payload::end)
    }

    /// Performs blocking I/O.
    fn write(mut self, mut partial: PartialReplica, node: &Node) -> Result<Written, StoreError> {
        let begun = node.seams.clock.now();
        let range = self.range(&partial);
        let mut parts: Vec<_> = self.payloads.iter_mut().map(Payload::as_mut).collect();
        partial.write_bulk(range.start, &mut parts, node.config.direct_io)?;
        partial.extend(range.clone(), &self.groups)?;
        let worked = node.seams.clock.now().saturating_sub(begun);
        Ok(Written { partial, range, worked, waited: Duration::ZERO })
    }

    async fn write_paced(
        self,
        mut partial: PartialReplica,
        direct: bool,
        repair_rate: ByteSize,
    ) -> Result<Written, Failure> {
        let begun = Instant::now();
        let range = self.range(&partial);
        let mut worked = Duration::ZERO;
        for payload in self.payloads {
            let (returned, took) =
                partial.write_paced(payload.offset, payload, direct, repair_rate).await?;
            partial = returned;
            worked += took;
        }
        partial.extend(range.clone(), &self.groups)?;
        Ok(Written { partial, range, worked, waited: begun.elapsed().saturating_sub(worked) })
    }
}

/// The result of a background write.
struct Written {
    partial: PartialReplica,
    range: Range<u64>,
    worked: Duration,
    /// The time left to other writers, which is no sign of a slow disk.
    waited: Duration,
}

/// The frames of one block on their way to the disk.
pub(crate) struct DiskQueue<'a> {
    node: &'a Arc<Node>,
    tracker: &'a AckTracker,
    router: WriteRouter,
    /// The replica's data directory.
    volume: Arc<Volume>,
    /// The block's length at the writer's last sync, or at the start of the stream.
    synced_length: u64,
    /// The replica being written, or `None` while a background write job owns it.
    partial: Option<PartialReplica>,
    job: Option<BoxFuture<'static, Result<Written, Failure>>>,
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
            volume: Arc::clone(&partial.volume),
            synced_length: partial.file().length(),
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
            if bytes.len() >= FRAME_PAYLOAD_BYTES && self.is_paced() {
                // Otherwise the start of a large file would reach the disk in one burst, at its first sync.
                self.drain().await?;
                let partial = self.partial.take().ok_or_else(job_failed)?;
                let groups = tree.groups()[(offset / GROUP_BYTES) as usize..].to_vec();
                let batch = Batch { payloads: vec![payload], groups };
                let repair_rate = self.node.config.repair_bytes_per_sec_min;
                self.job = Some(Box::pin(batch.write_paced(partial, false, repair_rate)));
                return self.finish_job().await;
            }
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

    /// Writes all frames, and syncs the open block. The next datanode syncs its copy concurrently.
    ///
    /// # Errors
    /// Fails if the disk is full or has an I/O error, or an earlier sync has failed.
    pub(crate) async fn sync(&mut self) -> Result<(), Failure> {
        let file = Arc::clone(self.drain().await?.file());
        let length = file.length();
        let new = length.saturating_sub(std::mem::replace(&mut self.synced_length, length));
        // A sync without new bytes is a keep-alive.
        let _small = (1..LARGE_FRAME_BYTES).contains(&new).then(|| self.volume.pacer.small_sync());
        let synced = run_blocking(move || file.sync()).await;
        Ok(synced.map_err(|_panicked| Failure::here(Code::Disk, "syncing the block failed"))??)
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
        let limit = if self.is_paced() { PACED_FRAMES_MAX } else { FRAMES_MAX };
        frames < limit && self.node.streams.has_spare()
    }

    fn is_paced(&self) -> bool {
        self.node.config.direct_io && self.volume.pacer.step_bytes().is_some()
    }

    fn start_job(&mut self) {
        let is_waiting = !self.waiting.payloads.is_empty();
        let Some(partial) = self.partial.take_if(|_| is_waiting) else { return };
        let (batch, node) = (std::mem::take(&mut self.waiting), Arc::clone(self.node));
        std::mem::swap(&mut self.job_slots, &mut self.waiting_slots);
        if self.is_paced() {
            let repair_rate = self.node.config.repair_bytes_per_sec_min;
            self.job = Some(Box::pin(batch.write_paced(partial, true, repair_rate)));
            return;
        }
        let writing = run_blocking(move || batch.write(partial, &node).map_err(Failure::from));
        self.job =
            Some(Box::pin(async { writing.await.unwrap_or_else(|_panicked| Err(job_failed())) }));
    }

    /// Waits for the running job, and starts the next one. Cancel-safe.
    async fn finish_job(&mut self) -> Result<(), Failure> {
        let Some(job) = &mut self.job else { return Ok(()) };
        let ended = job.await;
        self.job = None;
        self.job_slots.clear();
        // After a failure the job has dropped the replica, so nothing is ever written after a gap.
        let Written { partial, range, worked, waited } = ended?;
        self.tracker.worked(range.end - range.start, worked, Duration::ZERO);
        self.tracker.queued(waited);
        self.tracker.written(range.end);
        self.partial = Some(partial);
        self.start_job();
        Ok(())
    }
}

fn job_failed() -> Failure {
    Failure::here(Code::Disk, "writing the block failed")
}
