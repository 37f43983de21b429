//! Collects a Hadoop writer's packets into the frames of a block stream.
//!
//! Packets do not align with Doldam's 64 KiB checksum groups. A frame is sent when it is full, and earlier only when
//! the client waits for it, so that bulk writes stay aligned for direct I/O. A partial group is kept and sent again
//! with the next frame, unless that frame can be a continuation.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Buf;
use doldam_hadoop::transfer::HEARTBEAT;
use doldam_proto::digest::VALUE_BYTES;
use doldam_proto::digest::block::BlockDigest;
use doldam_proto::file::Durability;
use doldam_proto::frame::header::{FrameHeader, HEADER_BYTES};
use doldam_proto::limits::{FRAME_PAYLOAD_BYTES, GROUP_BYTES};
use tokio::time::{Instant, sleep, sleep_until};

use super::acknowledge::SharedWrite;
use super::packets::{Next, Packets, Part};
use super::socket::{Input, client_gone};
use crate::blocks::StoreError;
use crate::blocks::write::partial::PartialReplica;
use crate::buffers::FrameBuffer;
use crate::engine::packet_ledger::PacketLedger;
use crate::engine::receive::{BlockReceiver, ReceiveError};
use crate::failure::Failure;
use crate::node::Node;
use crate::slots::Slot;
use crate::stream::write::disk_queue::{DiskQueue, Payload};
use crate::stream::write::{Incoming, Stored};

const GROUP: usize = GROUP_BYTES as usize;
/// The space for the header and the hashes before a frame's payload.
const LEAD_BYTES: usize = HEADER_BYTES + FRAME_PAYLOAD_BYTES / GROUP * VALUE_BYTES;
const FRAME_BYTES: usize = LEAD_BYTES + FRAME_PAYLOAD_BYTES + VALUE_BYTES;
/// The buffer size for one read from a client that sends full packets. A packet whose checksums or chunks need more
/// must first get its own memory slot (a permit to hold a large buffer).
const INPUT_BYTES: usize = 192 << 10;
/// If the client sends nothing for this long, its newest packet is treated as the end of an `hflush`.
const SILENCE: Duration = Duration::from_millis(50);
/// If a client with a full send window sends nothing for this long, it is assumed to be waiting for acknowledgements.
const WINDOW_SILENCE: Duration = Duration::from_millis(1);
/// The longest time between two length reports to the namenode while data arrives. It bounds the wait of the client's
/// `fsync` call, and how long content summaries and quotas lag behind deferred flushes.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum timeout for a writer that sends nothing. Hadoop clients send a heartbeat every 30 seconds.
pub(super) const CLIENT_SILENCE_MIN: Duration = Duration::from_secs(90);
/// The number of attempts to get a memory slot (a permit to hold a frame buffer). The datanode retries by itself,
/// because a Hadoop client excludes a busy datanode instead of retrying.
const SLOT_ATTEMPTS: usize = 15;

/// A frame that is being filled. Its payload starts at a 64 KiB checksum group boundary of the block.
struct Frame<'a> {
    buffer: FrameBuffer,
    /// Where the payload starts in `buffer`.
    start: usize,
    filled: usize,
    slot: Slot<'a>,
}

/// The action to take while no packet arrives.
enum Idle {
    SendAll,
    SendGroups,
    NoteSilence,
    Checkpoint,
    KeepAlive,
    GiveUp,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    /// An ordinary frame, after which the block stays open. The packet ledger decides whether it is synced.
    Open,
    Sync,
    Last,
}

/// Receives the data of one block.
pub(super) struct Framer<'a> {
    node: &'a Arc<Node>,
    shared: &'a SharedWrite,
    incoming: Incoming<'a>,
    receiver: BlockReceiver,
    queue: DiskQueue<'a>,
    frame: Option<Frame<'a>>,
    /// The bytes after the last complete checksum group that was sent. They are kept here while no frame is being
    /// filled.
    tail: Vec<u8>,
    last_frame: Instant,
    last_checkpoint: Instant,
    last_heard: Instant,
}

impl<'a> Framer<'a> {
    pub(super) fn new(
        shared: &'a SharedWrite,
        incoming: Incoming<'a>,
        receiver: BlockReceiver,
        partial: PartialReplica,
    ) -> Result<Self, Failure> {
        // Reload the trailing partial checksum group, which the takeover has just verified.
        let mut tail = vec![0; receiver.length() as usize % GROUP];
        let (file, offset) = (partial.file(), receiver.length() - tail.len() as u64);
        file.data()
            .read_exact_at(&mut tail, offset)
            .map_err(StoreError::disk(file.path(), "reading a block"))?;
        let (node, now) = (incoming.node, Instant::now());
        let queue = DiskQueue::new(node, incoming.tracker, partial);
        Ok(Self {
            node,
            shared,
            incoming,
            receiver,
            queue,
            frame: None,
            tail,
            last_frame: now,
            last_checkpoint: now,
            last_heard: now,
        })
    }

    /// Receives packets until the block is complete, and then finalizes the replica. An empty block leaves none.
    pub(super) async fn store(
        mut self,
        input: &mut Input,
        packets: &mut Packets,
        durability: Durability,
    ) -> Result<Option<(Stored, BlockDigest)>, Failure> {
        match self.receive(input, packets, durability).await {
            Ok(None) => Ok(None),
            Ok(Some(digest)) => {
                let sync = durability.syncs_at(0);
                Ok(Some((
                    self.incoming.publish(self.queue, self.receiver, digest, sync).await?,
                    digest,
                )))
            }
            Err(failure) => {
                // The verified frames are kept for the next pipeline. The first failure is the one to report.
                _ = self.queue.drain().await;
                Err(failure)
            }
        }
    }

    async fn receive(
        &mut self,
        input: &mut Input,
        packets: &mut Packets,
        durability: Durability,
    ) -> Result<Option<BlockDigest>, Failure> {
        let mut wanted = 0;
        let mut large_packet = None;
        let mut is_synced = false;
        while !self.shared.read(PacketLedger::is_complete) {
            match packets.next(&mut input.bytes)? {
                Next::Part(part) => {
                    self.take(&part, &input.bytes[..part.range.len()]).await?;
                    input.bytes.advance(part.range.len());
                    wanted = if part.range.len() > GROUP / 2 { INPUT_BYTES } else { 0 };
                    is_synced = part.packet.sync;
                    if !packets.is_inside_packet() && large_packet.take().is_some() {
                        input.shrink();
                    }
                    if self.shared.read(PacketLedger::must_send) {
                        self.send(usize::MAX, Ending::Open).await?;
                    }
                }
                Next::Missing(missing) => {
                    if missing > INPUT_BYTES && large_packet.is_none() {
                        large_packet = Some(self.slot().await?);
                    }
                    if !self.wait(input, wanted.max(missing)).await?
                        && input.bytes.is_empty()
                        && self.frame.is_none()
                    {
                        input.shrink();
                        wanted = 0;
                    }
                }
            }
        }
        if self.shared.read(PacketLedger::is_empty) {
            return Ok(None);
        }
        if durability != Durability::All
            && (is_synced || self.shared.read(PacketLedger::wants_sync))
        {
            self.send(usize::MAX, Ending::Sync).await?;
        }
        let digest = self.send(usize::MAX, Ending::Last).await?;
        Ok(Some(digest.ok_or(ReceiveError::Protocol { what: "an empty block" })?))
    }

    /// Waits for more input, or performs a flush or keep-alive that becomes due first. Returns whether input arrived.
    async fn wait(&mut self, input: &mut Input, wanted: usize) -> Result<bool, Failure> {
        let node = self.node;
        let shared = self.shared;
        let sent = self.receiver.length();
        let has_groups = self.frame.as_ref().is_some_and(|frame| frame.filled >= GROUP);
        let next_checkpoint = self.last_checkpoint + CHECKPOINT_INTERVAL;
        let due = async {
            if shared.read(PacketLedger::is_urgent) {
                return Idle::SendAll;
            } else if has_groups && !node.streams.has_spare() {
                return Idle::SendGroups;
            }
            // A pause does not indicate a flush until the pipeline has stored the sent bytes, because the client may
            // just be waiting for acknowledgements.
            shared.until(|ledger| (ledger.stored() >= sent).then_some(())).await;
            if has_groups && shared.read(PacketLedger::is_window_full) {
                sleep(WINDOW_SILENCE).await;
                if shared.read(PacketLedger::is_window_full) {
                    return Idle::SendGroups;
                }
            }
            if !shared.read(PacketLedger::awaits_silence) {
                if !shared.read(PacketLedger::owes_checkpoint) {
                    return pending().await;
                }
                sleep_until(next_checkpoint).await;
                return Idle::Checkpoint;
            }
            sleep(SILENCE).await;
            Idle::NoteSilence
        };
        let timeout = node.config.client_timeout.0;
        let keep_alive = self.last_frame + timeout / 3;
        let give_up = self.last_heard + timeout.max(CLIENT_SILENCE_MIN);
        let waiting = async {
            tokio::select! {
                biased;
                // Check the keep-alive first, so that the next datanode does not time out while a client only resends
                // old bytes.
                () = async {}, if keep_alive <= Instant::now() => Ok(Some(Idle::KeepAlive)),
                filled = input.fill(wanted) => filled.map(|()| None),
                due = due => Ok(Some(due)),
                () = sleep_until(keep_alive.min(give_up)) => {
                    Ok(Some(if keep_alive < give_up { Idle::KeepAlive } else { Idle::GiveUp }))
                }
            }
        };
        let Some(idle) = self.queue.during(pin!(waiting)).await?? else {
            self.last_heard = Instant::now();
            return Ok(true);
        };
        let (limit, ending) = match idle {
            Idle::SendAll | Idle::Checkpoint => (usize::MAX, Ending::Open),
            Idle::SendGroups => (self.unsent().len() / GROUP * GROUP, Ending::Open),
            Idle::NoteSilence => {
                shared.update(PacketLedger::note_silence);
                (usize::MAX, Ending::Open)
            }
            // A sync frame serves as the keep-alive, because the block stream has no other empty frame.
            Idle::KeepAlive => (usize::MAX, Ending::Sync),
            Idle::GiveUp => {
                return Err(client_gone("the writer has sent neither data nor a heartbeat"));
            }
        };
        self.send(limit, ending).await.map(|_| false)
    }

    /// Returns the buffered bytes, starting at the end of the last complete checksum group that was sent.
    fn unsent(&self) -> &[u8] {
        self.frame
            .as_ref()
            .map_or(&self.tail, |frame| &frame.buffer[frame.start..frame.start + frame.filled])
    }

    fn frame_offset(&self) -> u64 {
        self.receiver.length() / GROUP_BYTES * GROUP_BYTES
    }

    async fn take(&mut self, Part { packet, range }: &Part, data: &[u8]) -> Result<(), Failure> {
        let (shared, offset) = (self.shared, packet.offset.saturating_add(range.start as u64));
        if packet.sequence == HEARTBEAT && data.is_empty() {
            shared.note_heartbeat();
            return Ok(());
        }
        if !shared.read(PacketLedger::has_room) {
            shared.update(PacketLedger::note_silence);
            self.send(usize::MAX, Ending::Open).await?;
            self.queue.during(pin!(shared.until(|ledger| ledger.has_room().then_some(())))).await?;
        }
        if let Some(block_bytes) = shared.read(|ledger| ledger.growth_for(packet)) {
            self.queue.during(pin!(shared.grow(self.node, block_bytes))).await??;
            self.receiver.grow(block_bytes);
        }
        let (repeated, mut data) =
            data.split_at(shared.update(|ledger| ledger.accept_part(packet, range))?);
        // A packet may repeat earlier bytes: the last partial Hadoop chunk after a flush, or already stored data after
        // a pipeline recovery. Check that those still buffered here are unchanged.
        let stored = self.frame_offset().saturating_sub(offset) as usize;
        let position = offset.saturating_sub(self.frame_offset()) as usize;
        if !self.unsent()[position..].starts_with(repeated.get(stored..).unwrap_or_default()) {
            return Err(ReceiveError::ResentBytesDiffer { offset }.into());
        }
        while !data.is_empty() {
            let mut frame = self.take_frame().await?;
            let (part, rest) = data.split_at(data.len().min(FRAME_PAYLOAD_BYTES - frame.filled));
            frame.buffer[frame.start + frame.filled..][..part.len()].copy_from_slice(part);
            frame.filled += part.len();
            let is_full = frame.filled == FRAME_PAYLOAD_BYTES;
            (self.frame, data) = (Some(frame), rest);
            if is_full && !(data.is_empty() && shared.read(PacketLedger::is_complete)) {
                self.send(usize::MAX, Ending::Open).await?;
            }
        }
        Ok(())
    }

    async fn slot(&mut self) -> Result<Slot<'a>, Failure> {
        for _ in 1..SLOT_ATTEMPTS {
            if let Ok(slot) = self.queue.during(pin!(self.incoming.slot())).await? {
                return Ok(slot);
            }
        }
        self.queue.during(pin!(self.incoming.slot())).await?
    }

    /// Takes the frame being filled, or allocates a new frame that starts with the bytes in `tail`.
    async fn take_frame(&mut self) -> Result<Frame<'a>, Failure> {
        if let Some(frame) = self.frame.take() {
            return Ok(frame);
        }
        let slot = self.slot().await?;
        let mut buffer = self.node.buffers.take_for_write(FRAME_BYTES);
        let start = buffer.aligned(FRAME_BYTES, LEAD_BYTES).start + LEAD_BYTES;
        let filled = self.tail.len();
        buffer[start..start + filled].copy_from_slice(&self.tail);
        Ok(Frame { buffer, start, filled, slot })
    }

    /// Hashes, forwards and queues at most `limit` of the unsent bytes. Returns the digest after the last frame.
    async fn send(&mut self, limit: usize, ending: Ending) -> Result<Option<BlockDigest>, Failure> {
        let before = self.receiver.length();
        let offset = self.frame_offset();
        let last = ending == Ending::Last;
        let sync = !last && (ending == Ending::Sync || self.shared.read(PacketLedger::wants_sync));
        let count =
            Some(self.unsent().len().min(limit)).filter(|count| offset + *count as u64 > before);
        if count.is_none() && !last && !sync {
            self.note_frame();
            return Ok(None);
        }
        let count = count.unwrap_or(0);
        let Frame { mut buffer, start, filled, slot } = self.take_frame().await?;
        self.tail.clear();
        self.tail.extend_from_slice(&buffer[start + count / GROUP * GROUP..start + filled]);
        let is_continuation =
            (1..=GROUP).contains(&count) && self.shared.read(PacketLedger::is_deferring);
        let known = if is_continuation { (before - offset) as usize } else { 0 };
        let header =
            FrameHeader { sync, ..FrameHeader::data(offset + known as u64, count - known, last) };
        let first = start + known - HEADER_BYTES - header.groups() * VALUE_BYTES;
        let frame = &mut buffer[first..first + HEADER_BYTES + header.write_body_bytes()];
        frame[..HEADER_BYTES].copy_from_slice(&header.encode());
        let digest = self.receiver.seal(&header, &mut frame[HEADER_BYTES..])?;
        let end = self.receiver.length();
        if !last {
            self.note_frame();
        }
        let forwarding = self.incoming.forward_then(frame, &header, before, end, || Ok(()));
        self.queue.during(pin!(forwarding)).await??;
        let range = start + count - (end - before) as usize..start + count;
        self.queue
            .push(
                Payload { buffer, range, offset: before, is_last: last },
                self.receiver.tree(),
                slot,
            )
            .await?;
        self.node.metrics.received(end - before);
        if sync {
            self.queue.sync().await?;
            self.incoming.tracker.synced(end);
        }
        self.last_frame = Instant::now();
        Ok(digest)
    }

    fn note_frame(&mut self) {
        let tree = self.receiver.tree();
        let overdue = self.last_checkpoint.elapsed() >= CHECKPOINT_INTERVAL;
        if self.shared.update(|ledger| ledger.note_frame(tree.length(), overdue, || tree.digest()))
        {
            self.last_checkpoint = Instant::now();
        }
    }
}
