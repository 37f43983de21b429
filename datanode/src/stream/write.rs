//! Receives a block. Each frame is forwarded to the next datanode, verified, written and acknowledged, in that order
//! and in one task.
//!
//! The task runs three activities concurrently, and none waits for another's slow path: receiving and forwarding
//! frames, receiving the next datanode's acknowledgements, and sending acknowledgements upstream. A frame is
//! acknowledged once it is written here ([`disk_queue`]) and on every downstream datanode. The block is acknowledged
//! only once it is finalized on all of them. After a failure the verified bytes are kept, so that a writer with a newer
//! generation stamp can resume the block.

pub(crate) mod ack;
pub(crate) mod catch_up;
pub(crate) mod disk_queue;
pub(crate) mod forward;
pub(crate) mod pipeline_recovery;

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::convert::block_stream::WriteBlock;
use doldam_proto::digest::block::BlockDigest;
use doldam_proto::digest::{ChainingValue, VALUE_BYTES};
use doldam_proto::frame::header::{FrameHeader, HEADER_BYTES};
use doldam_proto::id::NodeId;
use doldam_proto::node::NodeAddress;
use doldam_proto::wire;
use doldam_runtime::connection::{
    BlockConnection, ConnectionReader, ConnectionWriter, StreamError,
};
use doldam_runtime::planted::{Bug, is_planted};
use doldam_runtime::pool::PooledConnection;
use doldam_runtime::shares::Holder;
use doldam_runtime::tasks::{run_blocking, with_causes};
use futures::future::try_join;
use tokio::time::Instant;
use tracing::{debug, info};

use self::ack::AckTracker;
use self::catch_up::{Source, feed};
use self::disk_queue::{DiskQueue, Payload};
use self::forward::Timeouts;
use self::pipeline_recovery::{BegunWrite, begin, open_next};
use super::{After, refuse};
use crate::blocks::StoreError;
use crate::blocks::write::partial::PartialReplica;
use crate::engine::outbox::ReplicaEvent;
use crate::engine::receive::{BlockReceiver, ExpectedReplica};
use crate::engine::replica::ReplicaKey;
use crate::engine::write_route::LARGE_FRAME_BYTES;
use crate::failure::{Code, Failure};
use crate::metrics::Operation;
use crate::node::Node;
use crate::relay::Relay;
use crate::slots::Slot;

/// The reason why a write failed.
enum Stop {
    /// An error that must be reported to the sender.
    Failed(Failure),
    /// The connection to the sender failed.
    SenderGone(StreamError),
}

impl<F: Into<Failure>> From<F> for Stop {
    fn from(failure: F) -> Self {
        Self::Failed(failure.into())
    }
}

/// The next datanode, while a block is forwarded to it.
pub(crate) struct Next {
    pub(crate) address: NodeAddress,
    pub(crate) connection: PooledConnection,
    pub(crate) timeouts: Timeouts,
    /// The number of bytes of the block that the next datanode already has.
    pub(crate) has: u64,
}

/// A block that has been finalized on this datanode.
pub(crate) struct Stored {
    pub(crate) length: u64,
    pub(crate) value: ChainingValue,
    durable: bool,
}

/// Serves a write request: receives one block and responds to the sender.
pub(crate) async fn serve_write(
    node: &Arc<Node>,
    connection: &mut BlockConnection,
    request: WriteBlock,
    relay: &Relay,
) -> After {
    let key = ReplicaKey { block: request.id, generation: request.generation };
    let started = node.seams.clock.now();
    // Boxed because this future is large, and would otherwise enlarge every connection's future, even for reads.
    let received = Box::pin(receive_block(node, connection, request, key, relay)).await;
    let took = node.seams.clock.now().saturating_sub(started);
    match received {
        Ok(length) => {
            node.metrics.request(Operation::Write, None);
            node.metrics.served(Operation::Write, took);
            debug!(%key, length, ?took, "block stored");
            After::Next
        }
        Err(Stop::Failed(failure)) => {
            node.metrics.request(Operation::Write, Some(failure.code));
            info!(%key, peer = connection.peer(), %failure, "cannot store a block");
            refuse(node, connection, &failure).await
        }
        Err(Stop::SenderGone(cause)) => {
            let failure = Failure::of_client(&cause);
            node.metrics.request(Operation::Write, Some(failure.code));
            info!(%key, cause = with_causes(&cause), "cannot store a block");
            if cause.is_protocol() {
                refuse(node, connection, &failure).await
            } else {
                After::Close
            }
        }
    }
}

async fn receive_block(
    node: &Arc<Node>,
    connection: &mut BlockConnection,
    request: WriteBlock,
    key: ReplicaKey,
    relay: &Relay,
) -> Result<u64, Stop> {
    let Some(here) = node.membership.node_id() else {
        return Err(Failure::here(Code::Busy, "not registered with a namenode yet").into());
    };
    if request.resume.is_none() {
        check_open_files(node)?;
    }
    let downstream = request.downstream.len();
    let ordered = request.repair.map(|expected| ExpectedReplica {
        length: expected.length,
        value: expected.chaining_value,
    });
    let BegunWrite { mut partial, receiver } = match begin(node, &request, here, key, ordered).await
    {
        Ok(begun) => begun,
        Err(failure) => {
            report_again_if_stored(node, key, ordered, &failure).await;
            return Err(failure.into());
        }
    };
    // An append would write into a shared file, unless its block is full.
    partial.may_share = request
        .repair
        .is_some_and(|expected| expected.is_shared && expected.length == request.block_bytes.get());
    let sync = request.durability.syncs_at(request.position);
    let fenced = partial.fenced();
    if ordered.is_some() {
        send_resume_offset(connection, receiver.length()).await.map_err(Stop::SenderGone)?;
    }
    let mut next = tokio::select! {
        biased;
        () = fenced.cancelled() => return Err(fenced_error(key).into()),
        next = open_next(node, request, relay) => next?,
    };

    let begun = BegunWrite { partial, receiver };
    let (stored, receipts) = receive_frames(
        node,
        connection,
        begun,
        next.as_mut(),
        Position { here, sync, downstream },
        relay.user.as_ref(),
    )
    .await?;
    if let Some(next) = next {
        next.connection.put_back();
    }
    let mut replicas = vec![wire::ReplicaReceipt { node_id: here.0, durable: stored.durable }];
    replicas.extend(receipts);
    let done = wire::WriteDone {
        length: stored.length,
        chaining_value: stored.value.to_bytes(),
        replicas,
        ..wire::WriteDone::default()
    };
    let done = wire::BlockResponse { kind: Some(wire::block_response::Kind::Done(done)) };
    if !(is_planted(Bug::DroppedAck) && node.seams.random.below(4) == 0) {
        connection.send_message(&done).await.map_err(Stop::SenderGone)?;
    }
    Ok(stored.length)
}

/// Refuses a new block while open blocks and streams use up their share of the file descriptors. Existing blocks can
/// still be resumed and closed, which frees descriptors.
pub(crate) fn check_open_files(node: &Node) -> Result<(), Failure> {
    let (open, limit) = (node.store.map.lock().open.count(), node.limits.open_files);
    if open + node.active_streams() <= limit {
        return Ok(());
    }
    let message = format!("{open} blocks are open; raise the datanode's limit on open files");
    Err(Failure::here(Code::Busy, message))
}

/// Tells the source of a re-replication how many bytes are already here, so that it sends only the rest.
async fn send_resume_offset(
    connection: &mut BlockConnection,
    here: u64,
) -> Result<(), StreamError> {
    let progress = wire::WriteProgress { received: here, ..wire::WriteProgress::default() };
    let kind = Some(wire::block_response::Kind::Progress(progress));
    connection.send_message(&wire::BlockResponse { kind }).await
}

/// This datanode's part in a pipeline.
struct Position {
    here: NodeId,
    /// Whether it syncs the block.
    sync: bool,
    /// The number of datanodes after it.
    downstream: usize,
}

/// Receives, stores and forwards all frames. Returns the local result and the receipts of the downstream datanodes.
async fn receive_frames(
    node: &Arc<Node>,
    connection: &mut BlockConnection,
    BegunWrite { partial, receiver }: BegunWrite,
    next: Option<&mut Next>,
    Position { here, sync, downstream }: Position,
    user: Option<&Holder>,
) -> Result<(Stored, Vec<wire::ReplicaReceipt>), Stop> {
    let (key, fenced) = (partial.key(), partial.fenced());
    let tracker = AckTracker::new(receiver.length(), next.as_ref().map(|next| next.has));
    let (reader, writer) = connection.halves();
    let acknowledging = tracker.acknowledge(writer, here.0);
    let storing = async {
        let Some(Next { address, connection, timeouts, has }) = next else {
            let incoming = Incoming { node, tracker: &tracker, downstream, user, next: None };
            return Ok((incoming.store(reader, receiver, partial, sync).await?, Vec::new()));
        };
        let (answers, frames) = connection.halves();
        let mut incoming =
            Incoming { node, tracker: &tracker, downstream, user, next: Some((&*address, frames)) };
        let storing = async {
            incoming.feed(&partial, &receiver, *has).await?;
            incoming.store(reader, receiver, partial, sync).await
        };
        let watching = async {
            let done =
                forward::watch_and_measure(node, downstream, answers, &tracker, address, *timeouts);
            done.await.map_err(Stop::from)
        };
        let (stored, done) = tokio::try_join!(storing, watching)?;
        let receipts = forward::check_done(done, stored.length, stored.value, address)?;
        Ok::<_, Stop>((stored, receipts))
    };
    // Box this large future, because each future that wraps it would otherwise reserve space for it again.
    let storing = Box::pin(storing);
    // If a newer generation stamp fences this writer, `storing` is dropped. That frees the block for the new writer
    // once any disk write in progress has ended.
    let storing = async {
        tokio::select! {
            biased;
            () = fenced.cancelled() => Err(fenced_error(key).into()),
            stored = storing => stored,
        }
    };
    store_and_acknowledge(&tracker, storing, acknowledging).await
}

/// Returns the error for a writer that was fenced by a newer generation stamp.
pub(crate) fn fenced_error(key: ReplicaKey) -> Failure {
    let message = format!("{key} was superseded by a newer generation");
    Failure::here(Code::StaleGeneration, message)
}

/// Runs `storing` to completion while `acknowledging` sends acknowledgements. An acknowledgement is never interrupted
/// midway, so the final response can still be sent on the same connection.
async fn store_and_acknowledge<T>(
    tracker: &AckTracker,
    storing: impl Future<Output = Result<T, Stop>>,
    acknowledging: impl Future<Output = Result<(), StreamError>>,
) -> Result<T, Stop> {
    let mut acknowledging = pin!(acknowledging);
    let stored = tokio::select! {
        biased;
        stored = storing => stored,
        gone = &mut acknowledging => {
            let Err(gone) = gone else { unreachable!("it ends only after `finish`") };
            return Err(Stop::SenderGone(gone));
        }
    };
    tracker.finish();
    let acknowledged = acknowledging.await;
    let stored = stored?;
    acknowledged.map_err(Stop::SenderGone)?;
    Ok(stored)
}

/// The state for receiving a block's frames and forwarding them to the next datanode.
pub(crate) struct Incoming<'a> {
    pub(crate) node: &'a Arc<Node>,
    pub(crate) tracker: &'a AckTracker,
    /// Datanodes after this one in the pipeline.
    pub(crate) downstream: usize,
    /// The authenticated writer.
    pub(crate) user: Option<&'a Holder>,
    pub(crate) next: Option<(&'a NodeAddress, &'a mut ConnectionWriter)>,
}

impl<'a> Incoming<'a> {
    /// Waits for a memory slot, which permits holding one frame in memory.
    pub(crate) async fn slot(&mut self) -> Result<Slot<'a>, Failure> {
        let started = Instant::now();
        let slot = self.node.streams.for_write(self.downstream, self.user).await;
        self.tracker.queued(started.elapsed());
        slot
    }

    /// Sends the locally stored prefix of the block to the next datanode, if that datanode lacks it. `has` is the
    /// number of bytes that it has, which is either the whole prefix or 0.
    pub(crate) async fn feed(
        &mut self,
        partial: &PartialReplica,
        receiver: &BlockReceiver,
        has: u64,
    ) -> Result<(), Failure> {
        if has == receiver.length() {
            return Ok(());
        }
        let _slot = self.slot().await?;
        let Some((next, writer)) = &mut self.next else { return Ok(()) };
        let source = Source {
            key: partial.key(),
            file: partial.file(),
            length: receiver.length(),
            groups: receiver.tree().groups(),
        };
        feed(self.node, &source, writer, self.tracker, next).await
    }

    /// Receives all frames, and then finalizes the replica.
    async fn store(
        mut self,
        reader: &mut ConnectionReader,
        mut receiver: BlockReceiver,
        partial: PartialReplica,
        sync: bool,
    ) -> Result<Stored, Stop> {
        let mut queue = DiskQueue::new(self.node, self.tracker, partial);
        let digest = loop {
            match self.store_frame(reader, &mut receiver, &mut queue).await {
                Ok(None) => {}
                Ok(Some(digest)) => break digest,
                Err(stop) => {
                    // The verified frames are kept for the next writer. The first failure is the one to report.
                    _ = queue.drain().await;
                    return Err(stop);
                }
            }
        };
        Ok(self.publish(queue, receiver, digest, sync).await?)
    }

    /// Waits until all frames are written, then finalizes the replica.
    pub(crate) async fn publish(
        self,
        queue: DiskQueue<'a>,
        receiver: BlockReceiver,
        digest: BlockDigest,
        sync: bool,
    ) -> Result<Stored, Failure> {
        let partial = queue.finish().await?;
        let length = receiver.length();
        let (started, volume) = (self.node.seams.clock.now(), Arc::clone(&partial.volume));
        let is_small_file =
            !receiver.is_ordered() && partial.file().file_offset == 0 && length < LARGE_FRAME_BYTES;
        let _small = (sync && is_small_file).then(|| volume.pacer.small_sync());
        let published = if sync && !receiver.is_ordered() && partial.fits_pack(length) {
            let published = partial.publish_in_batch(receiver.into_tree(), digest).await;
            published.map(|result| result.map(|()| true))
        } else {
            // Use a blocking thread, so that this thread can serve other streams meanwhile.
            let publishing = run_blocking(move || {
                let (key, store) = (partial.key(), Arc::clone(&partial.store));
                let durable = if partial.may_share {
                    partial.publish_shared(receiver.tree(), &digest)?
                } else {
                    partial.publish(receiver.tree(), &digest, sync)?
                };
                if receiver.is_ordered() {
                    // Report a re-replicated block even if downstream datanodes fail. A client's block is not reported,
                    // because the client commits it.
                    let value = digest.chaining_value;
                    store.reports.event(key, ReplicaEvent::Stored { length, value });
                }
                Ok::<_, StoreError>(durable)
            });
            publishing.await.ok()
        };
        let durable =
            published.ok_or_else(|| Failure::here(Code::Disk, "publishing the block failed"))??;
        let took = self.node.seams.clock.now().saturating_sub(started);
        self.node.metrics.published(took);
        volume.recent_publish().note(started + took, took);
        Ok(Stored { length, value: digest.chaining_value, durable })
    }

    /// Receives, forwards, verifies and queues one frame. Returns the block's digest after the last one.
    async fn store_frame(
        &mut self,
        reader: &mut ConnectionReader,
        receiver: &mut BlockReceiver,
        queue: &mut DiskQueue<'a>,
    ) -> Result<Option<BlockDigest>, Stop> {
        let header =
            queue.during(pin!(reader.recv_frame_header())).await?.map_err(Stop::SenderGone)?;
        receiver.check_header(&header)?;
        let slot = queue.during(pin!(self.slot())).await??;
        // The header and the body are contiguous, so that they can be forwarded as they are. The payload starts at an
        // aligned address.
        let lead = HEADER_BYTES + header.groups() * VALUE_BYTES;
        let frame_bytes = HEADER_BYTES + header.write_body_bytes();
        let mut buffer = self.node.buffers.take_for_write(frame_bytes);
        let Range { start, end: frame_end } = buffer.aligned(frame_bytes, lead);
        let (front, body) = buffer[start..frame_end].split_at_mut(HEADER_BYTES);
        front.copy_from_slice(&header.encode());
        let body = queue.during(pin!(reader.read_exact(body))).await?;
        body.map_err(Stop::SenderGone)?;

        let (begun, before) = (self.node.seams.clock.now(), receiver.length());
        let end = before.max(header.offset + u64::from(header.payload_bytes));
        let (frame, mut is_bad) = (&buffer[start..frame_end], false);
        let verify = || {
            let verified = receiver.verify(&header, &frame[HEADER_BYTES..]);
            let verified = verified.inspect_err(|_| is_bad = true)?;
            Ok((verified.payload.len(), verified.finished))
        };
        let verified =
            queue.during(pin!(self.forward_then(frame, &header, before, end, verify))).await?;
        if is_bad {
            queue.drain().await?.spoil();
        }
        let (new_bytes, finished) = verified?;
        let payload_end = start + lead + header.payload_bytes as usize;
        let (range, is_last) = (payload_end - new_bytes..payload_end, header.last && !header.sync);
        let payload = Payload { buffer, range, offset: before, is_last };
        queue.push(payload, receiver.tree(), slot).await?;
        self.node.metrics.received(end - before);
        if header.sync {
            queue.sync().await?;
            self.tracker.synced(end);
        }
        if finished.is_none() && receiver.is_ordered() && self.node.has_clients() {
            // The throttle counts the disk write as the copy's busy time.
            let paced = queue.drain().await?.take_pacing_delay();
            let took = self.node.seams.clock.now().saturating_sub(begun);
            throttle_repair(self.node, end - before, took, paced).await;
        }
        Ok(finished)
    }

    /// Writes the frame to the next datanode's socket, and runs `store` (the local verification) while the socket
    /// drains.
    pub(crate) async fn forward_then<T>(
        &mut self,
        frame: &[u8],
        header: &FrameHeader,
        before: u64,
        end: u64,
        store: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let clock = &*self.node.seams.clock;
        let begun = clock.now();
        let Some((next, writer)) = &mut self.next else {
            let stored = store();
            let took = clock.now().saturating_sub(begun);
            self.tracker.worked(0, took, Duration::ZERO);
            return stored;
        };
        if header.sync {
            self.tracker.forwarding_sync(end);
        }
        self.tracker.forwarding(end, header.last);
        // Polled in order: send as much as the socket accepts, do the local work, and then send the rest. The first
        // error cancels both, so that a corrupt frame is rejected without waiting for a slow downstream datanode.
        let parts = [frame];
        let sending = async { writer.write_all_vectored(&parts).await.map_err(Err) };
        let mut store_took = Duration::ZERO;
        let storing = async {
            let begun = clock.now();
            let stored = store().map_err(Ok);
            store_took = clock.now().saturating_sub(begun);
            stored
        };
        let joined = try_join(sending, storing).await;
        let forward_took = clock.now().saturating_sub(begun).saturating_sub(store_took);
        self.tracker.worked(0, store_took, forward_took);
        match joined {
            Ok(((), stored)) => {
                self.node.metrics.sent(end - before);
                Ok(stored)
            }
            Err(Ok(failure)) => Err(failure),
            Err(Err(cause)) => Err(forward::cannot_send(next, &cause).await),
        }
    }
}

/// Throttles an incoming re-replication copy while clients are active, as its source also does.
async fn throttle_repair(node: &Node, bytes: u64, took: Duration, paced: Duration) {
    let copies = node.repairs.receiving();
    let pause = node.config.repair_share().pause_after_pacing(bytes, took, paced, copies);
    if node.has_clients() && !pause.is_zero() {
        tokio::time::sleep(pause).await;
    }
}

/// Verifies the replica and reports it again, if a re-replication failed because it already exists. The namenode
/// apparently does not know of it.
async fn report_again_if_stored(
    node: &Node,
    key: ReplicaKey,
    ordered: Option<ExpectedReplica>,
    failure: &Failure,
) {
    let (Code::Exists, Some(ExpectedReplica { length, value })) = (failure.code, ordered) else {
        return;
    };
    let store = Arc::clone(&node.store);
    if let Ok(Ok(())) = run_blocking(move || store.replicas.verify(key, ordered)).await {
        node.store.reports.event(key, ReplicaEvent::Stored { length, value });
    }
}

#[cfg(test)]
mod disk_queue_test;
#[cfg(test)]
mod pacing_test;
#[cfg(test)]
mod tests;
