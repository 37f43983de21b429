//! Runs one write: takes actions from the write state machine, performs them, and reports the results to it.
//!
//! One task per block sends the data. Only the driver talks to the namenode.

mod ending;
mod opening;
mod tracked;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::block::{AllocatedBlock, BlockBytes, BlockCommit};
use doldam_proto::digest::BlockTree;
use doldam_proto::file::{Durability, FileStatus};
use doldam_proto::id::{InodeId, NodeId};
use doldam_proto::path::FsPath;
use doldam_proto::wire::EntryUpdate;
use doldam_runtime::clock::Uptime;
use doldam_runtime::net::BoxFuture;
use doldam_runtime::retry::Backoff;
use doldam_runtime::tasks::spawn_detached;
use doldam_runtime::telemetry::{TraceId, request_span};
use tokio::sync::{Notify, mpsc};
use tokio_util::task::AbortOnDropHandle;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::Instrument;

use crate::Progress;
use crate::block_stream::StreamFailure;
use crate::block_stream::send::{Outgoing, SendFailure, SentBlock, send_block};
use crate::client::Inner;
use crate::engine::write_pipeline::{
    Allocation, Flush, Recovery, ResumeAt, WriteAction, WriteEvent, WriteLimits, WritePipeline,
    WriteStart,
};
use crate::error::ClientError;
use crate::metadata::{Lease, Recovered, bad_answer};
use crate::objects::ObjectEnding;
use crate::write::source::BlockSource;
use crate::write::writer::WriteReport;
use tracked::{Tracked, Watch};

/// The first and the longest backoff pause before a block is retried, for example after all datanodes have failed.
const ROUND_PAUSE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(3));

/// The source of the blocks that the write driver sends.
pub(crate) trait BlockProvider: Send + Sync {
    /// Returns how much data has become available, as events for the write state machine. Fails if the write must be
    /// aborted.
    fn poll_events(&self) -> Result<Vec<WriteEvent>, ClientError>;
    /// Resolves when [`poll_events`](Self::poll_events) may have new events. Cancel-safe.
    fn changed(&self) -> BoxFuture<'_, ()>;
    /// Returns the data of a block that was reported as available.
    fn block(&self, index: u32) -> Option<BlockSource>;
    /// Called when the first `bytes` bytes of a block are acknowledged.
    fn acknowledged(&self, _index: u32, _bytes: u64) {}
    /// Called when a whole block is acknowledged, so that its data can be released.
    fn release(&self, index: u32);
    /// Called when the file's first `length` bytes are visible and, with `sync`, on stable storage.
    fn flushed(&self, _length: u64, _sync: bool) {}
    /// Returns whether a flush must fail instead of replacing a file.
    fn keeps_existing(&self) -> bool {
        false
    }
    /// Returns the attributes that the completion is to set.
    fn take_update(&self) -> Option<Box<EntryUpdate>> {
        None
    }
    /// Validates the source one last time before the file is completed.
    fn check(&self) -> Result<(), ClientError>;
}

/// A file that is open for writing on the namenode. Dropping it before completion aborts the write in the background.
/// If that request is lost, the write ends when the lease expires.
#[derive(Debug)]
pub(crate) struct OpenWrite {
    pub(crate) inner: Arc<Inner>,
    pub(crate) path: FsPath,
    pub(crate) inode: InodeId,
    pub(crate) block_bytes: BlockBytes,
    pub(crate) durability: Durability,
    pub(crate) trace: TraceId,
    /// For an S3 object or part: the data to store with it. It must be set before the write is completed.
    pub(crate) object_end: Option<Arc<ObjectEnding>>,
    /// The attributes that the completion asks for.
    update: Option<Box<EntryUpdate>>,
    /// The number of existing bytes that the write begins with, and does not count.
    pub(crate) rewritten: u64,
    /// Whether the write only holds a [spare block](crate::write::small).
    pub(crate) is_spare: bool,
    /// The file's status, if the call that created it has also completed it.
    pub(crate) completed: Option<Box<FileStatus>>,
    settled: bool,
    unfinished: TaskTrackerToken,
    _lease: Lease,
}

impl OpenWrite {
    /// Aborts the write on the namenode.
    pub(crate) async fn abandon(mut self) -> Result<(), ClientError> {
        let abandoned = self.inner.metadata.abandon(self.inode, &self.trace).await;
        self.settled = true;
        abandoned
    }
}

impl Drop for OpenWrite {
    fn drop(&mut self) {
        if self.settled || tokio::runtime::Handle::try_current().is_err() {
            return;
        }
        let inner = Arc::clone(&self.inner);
        let inode = self.inode;
        let trace = self.trace.clone();
        let unfinished = self.unfinished.clone();
        // If the runtime shuts down before this task finishes, the lease's expiry aborts the write later.
        drop(spawn_detached("abandon write", async move {
            let _unfinished = unfinished;
            if let Err(error) = inner.metadata.abandon(inode, &trace).await {
                tracing::warn!(%inode, %error, "cannot abort an unfinished write; it ends when its lease expires");
            }
        }));
    }
}

type Answer = BoxFuture<'static, Result<WriteEvent, ClientError>>;

/// The driver of one write.
pub(crate) struct WriteDriver {
    write: OpenWrite,
    supply: Arc<dyn BlockProvider>,
    pipeline: WritePipeline,
    /// The length of the file before this write.
    behind: u64,
    /// The sender task of each active block, and the signal that tells it to close its pipeline.
    senders: BTreeMap<u32, (AbortOnDropHandle<()>, Arc<Notify>)>,
    blocks: BTreeMap<u32, Arc<Tracked>>,
    events: (mpsc::Sender<WriteEvent>, mpsc::Receiver<WriteEvent>),
    fatal: (mpsc::Sender<ClientError>, mpsc::Receiver<ClientError>),
    /// Notified when a pipeline has the bytes that a flush is waiting for.
    reached: Arc<Notify>,
    /// The in-flight namenode request.
    request: Option<Answer>,
    /// Whether the namenode has found too few datanodes without those that this write excluded.
    lacks_spares: bool,
    progress: Option<Progress>,
}

impl WriteDriver {
    /// Creates the driver. If `start` is inside a block, `tree` is the hash tree of that block's existing bytes.
    pub(crate) fn new(
        write: OpenWrite,
        start: WriteStart,
        tree: Option<BlockTree>,
        supply: Arc<dyn BlockProvider>,
        parallel: usize,
        progress: Option<Progress>,
    ) -> Self {
        let limits = WriteLimits {
            sending_max: parallel,
            unfinished_max: parallel + 2,
            attempts_max: write.inner.config.block_attempts_max,
        };
        let behind = match &start {
            WriteStart::New { .. } => 0,
            WriteStart::Behind { length, .. } => *length,
        };
        let first_index = (behind / write.block_bytes.get()) as u32;
        let blocks = tree.map(|tree| (first_index, Arc::new(Tracked::new(tree))));
        Self {
            pipeline: WritePipeline::new(limits, write.block_bytes, start),
            write,
            supply,
            behind,
            senders: BTreeMap::new(),
            blocks: blocks.into_iter().collect(),
            // Each sender queues at most two events: `Sent` and its final result.
            events: mpsc::channel(2 * limits.unfinished_max),
            reached: Arc::default(),
            fatal: mpsc::channel(1),
            request: None,
            lacks_spares: false,
            progress,
        }
    }

    /// Runs the write to completion. On any error, the write is aborted before the error is returned.
    pub(crate) fn run(self) -> BoxFuture<'static, Result<WriteReport, ClientError>> {
        let span = request_span(&self.write.trace, "write file");
        Box::pin(self.run_inside().instrument(span))
    }

    async fn run_inside(mut self) -> Result<WriteReport, ClientError> {
        let outcome = self.drive().await;
        self.senders.clear();
        if outcome.is_err() {
            self.write.give_up().await;
        }
        outcome
    }

    async fn drive(&mut self) -> Result<WriteReport, ClientError> {
        loop {
            let now = self.now();
            for event in self.supply.poll_events()? {
                self.pipeline.handle(now, event);
            }
            for (index, tracked) in &self.blocks {
                if let Some(event) = tracked.take_reached(*index) {
                    self.pipeline.handle(now, event);
                }
            }
            while let Some(action) = self.pipeline.poll(now) {
                match action {
                    WriteAction::Allocate(allocation) => self.allocate(allocation),
                    WriteAction::Recover(recovery) => self.recover(recovery),
                    WriteAction::Send { block, resume } => self.send(block, resume)?,
                    WriteAction::Leave { index } => {
                        if let Some((_, leave)) = self.senders.get(&index) {
                            leave.notify_one();
                        }
                    }
                    WriteAction::Flush(flush) => self.flush(flush),
                    WriteAction::Complete { length, commits } => {
                        return self.complete(length, commits).await;
                    }
                    WriteAction::Fail { index, tried } => {
                        let path = self.write.path.to_string();
                        return Err(ClientError::BlockUnwritable { path, index, tried });
                    }
                }
            }
            self.wait().await?;
        }
    }

    fn now(&self) -> Uptime {
        self.write.inner.choice.now()
    }

    /// Waits for the next event from a sender, the namenode or the source, and passes it to the state machine.
    async fn wait(&mut self) -> Result<(), ClientError> {
        let request = async {
            match &mut self.request {
                Some(request) => request.await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased; // A fixed order keeps runs deterministic. No arm stays ready, so none starves.
            Some(event) = self.events.1.recv() => self.ended(event),
            Some(error) = self.fatal.1.recv() => return Err(error),
            answer = request => {
                self.request = None;
                let event = answer?;
                self.lacks_spares |= matches!(event, WriteEvent::NoneLeft);
                if let WriteEvent::Flushed { length, sync, .. } = event {
                    self.supply.flushed(length, sync);
                }
                self.pipeline.handle(self.now(), event);
            }
            () = self.reached.notified() => {}
            () = self.supply.changed() => {}
        }
        Ok(())
    }

    fn ended(&mut self, event: WriteEvent) {
        match &event {
            WriteEvent::Done { index, .. } => {
                self.senders.remove(index);
                self.blocks.remove(index);
                self.supply.release(*index);
            }
            WriteEvent::Failed { index, node, cause, acknowledged }
            | WriteEvent::Busy { index, node, cause, acknowledged } => {
                let path = &self.write.path;
                tracing::debug!(%path, index, ?node, %cause, acknowledged, "a pipeline failed");
                self.senders.remove(index);
            }
            WriteEvent::Stalled { index, .. } | WriteEvent::Gone { index, .. } => {
                self.senders.remove(index);
            }
            WriteEvent::Sent { .. }
            | WriteEvent::Reached { .. }
            | WriteEvent::Available { .. }
            | WriteEvent::Ended { .. }
            | WriteEvent::FlushWanted { .. }
            | WriteEvent::Allocated { .. }
            | WriteEvent::Recovered { .. }
            | WriteEvent::NoneLeft
            | WriteEvent::Flushed { .. } => {}
        }
        self.pipeline.handle(self.now(), event);
    }

    fn allocate(&mut self, mut allocation: Allocation) {
        self.exclude_unresponsive(allocation.rounds, &mut allocation.excluded, &[]);
        let (inner, inode) = (Arc::clone(&self.write.inner), self.write.inode);
        let trace = self.write.trace.clone();
        self.request = Some(Box::pin(async move {
            pause(&inner, allocation.rounds).await;
            let allocated = inner.metadata.allocate(inode, &allocation, &trace).await;
            unless_none_left(
                allocated.map(|block| WriteEvent::Allocated { block }),
                &allocation.excluded,
            )
        }));
    }

    /// Adds the datanodes that other writes of this client found unresponsive to `excluded`. Does nothing if the write
    /// may need those datanodes: when it is already backing off, or requires more than one replica.
    fn exclude_unresponsive(&self, rounds: u32, excluded: &mut Vec<NodeId>, survivors: &[NodeId]) {
        if rounds == 0 && self.write.inner.config.min_replication == 1 {
            let excluded_from_writes = self.write.inner.choice.excluded_from_writes();
            excluded
                .extend(excluded_from_writes.into_iter().filter(|node| !survivors.contains(node)));
            excluded.sort_unstable();
            excluded.dedup();
        }
    }

    fn recover(&mut self, mut recovery: Recovery) {
        self.exclude_unresponsive(recovery.rounds, &mut recovery.excluded, &recovery.survivors);
        let (inner, inode) = (Arc::clone(&self.write.inner), self.write.inode);
        let trace = self.write.trace.clone();
        self.request = Some(Box::pin(async move {
            pause(&inner, recovery.rounds).await;
            let recovered = inner.metadata.recover_block(inode, &recovery, &trace).await;
            let recovered = recovered.map(|Recovered { block, length, holders }| {
                WriteEvent::Recovered { block, length, holders }
            });
            unless_none_left(recovered, &recovery.excluded)
        }));
    }

    fn flush(&mut self, flush: Flush) {
        let (inner, inode) = (Arc::clone(&self.write.inner), self.write.inode);
        let trace = self.write.trace.clone();
        let (length, sync) = (flush.length, flush.sync);
        let keeps_existing = self.supply.keeps_existing();
        self.request = Some(Box::pin(async move {
            let more_nodes = inner.metadata.flush(inode, flush, keeps_existing, &trace).await?;
            Ok(WriteEvent::Flushed { length, sync, more_nodes })
        }));
    }

    fn send(&mut self, block: AllocatedBlock, resume: Option<ResumeAt>) -> Result<(), ClientError> {
        let index = block.index;
        self.write.check_replicas(index, block.targets.len())?;
        let Some(source) = self.supply.block(index) else {
            // Should not happen: the state machine starts only blocks that the provider has announced.
            return Err(ClientError::Stopped { operation: "write" });
        };
        let file_offset = u64::from(index) * self.write.block_bytes.get();
        let tracked = self.blocks.entry(index);
        let tracked =
            tracked.or_insert_with(|| Arc::new(Tracked::new(BlockTree::new(file_offset))));
        let watch = Watch {
            tracked: Arc::clone(tracked),
            supply: Arc::clone(&self.supply),
            progress: self.progress.clone(),
            index,
            events: self.events.0.clone(),
            reached: Arc::clone(&self.reached),
        };
        let leave = Arc::new(Notify::new());
        let outgoing = Outgoing {
            keeps_slow: self.lacks_spares && block.targets.len() == 2,
            block,
            resume,
            block_bytes: self.write.block_bytes,
            durability: self.write.durability,
            trace: self.write.trace.as_str().to_owned(),
            leave: Arc::clone(&leave),
        };
        let (inner, fatal) = (Arc::clone(&self.write.inner), self.fatal.0.clone());
        let sender = async move {
            let tree = watch.tracked.tree.lock().take();
            let tree = tree.unwrap_or_else(|| BlockTree::new(file_offset));
            let mut sent = SentBlock { tree, acknowledged: 0 };
            let outcome = send_block(&inner.streams, &outgoing, &source, &mut sent, &watch).await;
            drop(source);
            let SentBlock { tree, acknowledged } = sent;
            *watch.tracked.tree.lock() = Some(tree);
            let event = match outcome {
                Ok(commit) => WriteEvent::Done { index, commit },
                Err(SendFailure::Pipeline(failure @ StreamFailure { node, busy: true, .. })) => {
                    WriteEvent::Busy { index, node, cause: failure.fault(), acknowledged }
                }
                Err(SendFailure::Pipeline(failure @ StreamFailure { node, stuck, .. })) => {
                    if let Some(node) = node.filter(|_| stuck) {
                        inner.choice.stuck(node);
                    }
                    WriteEvent::Failed { index, node, cause: failure.fault(), acknowledged }
                }
                Err(SendFailure::Stalled) => WriteEvent::Stalled { index, acknowledged },
                Err(SendFailure::Gone { kept_from }) => WriteEvent::Gone { index, kept_from },
                Err(SendFailure::Source(error)) => {
                    // Sending fails only if the driver has already ended.
                    _ = fatal.send(error).await;
                    return;
                }
            };
            _ = watch.events.send(event).await;
        };
        let sender = spawn_detached("send block", sender.in_current_span());
        self.senders.insert(index, (AbortOnDropHandle::new(sender), leave));
        Ok(())
    }

    async fn complete(
        &mut self,
        length: u64,
        commits: Vec<BlockCommit>,
    ) -> Result<WriteReport, ClientError> {
        self.supply.check()?;
        let local = self.pipeline.digest();
        let write = &mut self.write;
        write.update = self.supply.take_update();
        let (status, under_replicated_blocks) = write.complete(length, commits).await?;
        let path = write.path.to_string();
        if status.length != length {
            return Err(bad_answer(format!("{path} has {} bytes, not {length}", status.length)));
        }
        match (status.digest, local) {
            // `local`, the digest that the client computed, is `None` after an append, because the hashes of the
            // earlier blocks are unknown.
            (Some(cluster), Some(local)) if cluster != local => {
                Err(ClientError::DigestMismatch { path, cluster, local })
            }
            (Some(_), _) => Ok(WriteReport {
                status,
                bytes: (length - self.behind).saturating_sub(self.write.rewritten),
                under_replicated_blocks,
                rewritten_blocks: self.pipeline.rewritten_blocks(),
                recovered_blocks: self.pipeline.recovered_blocks(),
            }),
            (None, _) => Err(bad_answer(format!("{path} is a directory"))),
        }
    }
}

/// Sleeps before a namenode request, with a backoff that grows with `rounds`.
async fn pause(inner: &Inner, rounds: u32) {
    let mut backoff = Backoff::new(ROUND_PAUSE.0, ROUND_PAUSE.1);
    let random = &*inner.metadata.seams.random;
    // Skip the sleep for 0 rounds, because even a zero sleep lasts until the timer's next tick.
    if let Some(pause) = (0..rounds).map(|_| backoff.next_pause(random)).last() {
        tokio::time::sleep(pause).await;
    }
}

/// Converts a `NoDatanodes` error to the `NoneLeft` event if datanodes were excluded, so that the write retries without
/// exclusions.
fn unless_none_left(
    answer: Result<WriteEvent, ClientError>,
    excluded: &[NodeId],
) -> Result<WriteEvent, ClientError> {
    match answer {
        Err(ClientError::Refused(FsError::NoDatanodes { .. })) if !excluded.is_empty() => {
            Ok(WriteEvent::NoneLeft)
        }
        answer => answer,
    }
}
