//! Reads and block checksums for Hadoop clients.
//!
//! These clients cannot check BLAKE3 hashes. So this datanode verifies each 64 KiB checksum group against the block
//! hash in the block token, which comes from the namenode.
//!
//! There is one exception. A long read of the Java client gets groups that were verified before directly from the page
//! cache, with the CRCs that they had then. That client checks each CRC, and reports a replica that has changed since.
//! No other client may be trusted with this: see `docs/development/decisions/0051-long-reads-of-the-java-client.md`.
//!
//! The Java client requests the rest of a block and may then pause for minutes. A stalled read therefore keeps only the
//! rest of one packet, and releases its memory slot, frame buffer and open replica.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use doldam_hadoop::ProtocolError;
use doldam_hadoop::checksum::{self, BlockChecksum, CHUNK_BYTES, CRC_BYTES};
use doldam_hadoop::transfer::{self, PacketHead};
use doldam_hadoop::wire::checksum_options::Combination;
use doldam_hadoop::wire::{self, ChecksumType, OperationResponse, operation_response};
use doldam_proto::convert::block_stream::ReadBlock;
use doldam_proto::digest::ChainingValue;
use doldam_proto::digest::group::group_chaining_value;
use doldam_proto::digest::proof::verify_proof;
use doldam_proto::id::{BlockId, Generation};
use doldam_proto::limits::{BLOCK_BYTES_MAX, GROUP_BYTES};
use doldam_proto::wire::ReportBadReplicaRequest;
use doldam_proto::wire::read_block::Purpose as ReadPurpose;
use tracing::{debug, warn};

use super::socket::{Output, Socket, client_gone};
use super::{OPERATION_TIMEOUT, Peer, refuse, respond, status_of};
use crate::blocks::format::sidecar::groups_of;
use crate::blocks::read::readable::Readable;
use crate::engine::crc_cache::Crc;
use crate::engine::replica::ReplicaKey;
use crate::failure::{Code, Failure};
use crate::metrics::Operation;
use crate::namenode_calls;
use crate::node::Node;
use crate::node::security::hadoop::{Access, Purpose};
use crate::relay::Relay;
use crate::slots::{ActiveStream, Slot};
use crate::stream::After;
use crate::stream::read::{Frames, prepare_for};

const PACKET_BYTES: usize = 2 * GROUP_BYTES as usize;
/// A multiple of four groups.
const LARGE_PACKET_BYTES: usize = 4 * GROUP_BYTES as usize;
/// A shorter read would grow too much if it were widened to whole groups.
const LONG_READ_BYTES: u64 = 1 << 20;
/// A read releases its buffers and files if the client accepts no data for this long.
const STALL_AFTER: Duration = Duration::from_millis(250);
/// How long a stalled read is kept. Afterwards the client reconnects.
const STALL_TIMEOUT: Duration = Duration::from_mins(10);

/// The identity, length and hash of a block, as the namenode stated them in a block token.
#[derive(Debug, Clone, Copy)]
struct Expected {
    key: ReplicaKey,
    length: u64,
    value: ChainingValue,
}

impl Expected {
    /// Checks the block token in `header`. Also returns its signed form and its user, if the client has logged in.
    async fn of(
        node: &Node,
        peer: Peer<'_>,
        header: &wire::BlockHeader,
    ) -> Result<(Self, Relay), Failure> {
        let Access { token, relay } =
            node.authorize_hadoop(peer.login, header, Purpose::Read).await?;
        let value = ChainingValue::from_slice(&token.chaining_value);
        let value = value.filter(|_| (1..=BLOCK_BYTES_MAX).contains(&token.length));
        let value =
            value.ok_or(ProtocolError::Invalid("the block token does not allow reading"))?;
        let key =
            ReplicaKey { block: BlockId(token.block_id), generation: Generation(token.generation) };
        Ok((Self { key, length: token.length, value }, relay))
    }
}

/// Verifies a block's checksum groups from `offset` on, using hashes already checked against the block's hash.
struct Verifier {
    file_offset: u64,
    offset: u64,
    /// `None` for a rebuilt block, whose groups were verified against the same hashes when they were read.
    hashes: Option<std::vec::IntoIter<ChainingValue>>,
    /// The error code for a mismatch. A replica with another generation stamp may differ without being corrupt.
    mismatch: Code,
}

impl Verifier {
    /// Verifies the next 64 KiB checksum groups, and returns their byte range in the block.
    fn verify(&mut self, groups: &[u8]) -> Result<Range<u64>, Failure> {
        let start = self.offset;
        for group in groups.chunks(GROUP_BYTES as usize) {
            if let Some(hashes) = &mut self.hashes
                && hashes.next()
                    != Some(group_chaining_value(self.file_offset + self.offset, group))
            {
                return Err(Failure::here(
                    self.mismatch,
                    format!("checksum mismatch at offset {}", self.offset),
                ));
            }
            self.offset += group.len() as u64;
        }
        Ok(start..self.offset)
    }

    /// Skips the groups in the next `bytes`.
    fn skip(&mut self, bytes: u64) {
        self.offset += bytes;
        if let Some(hashes) = &mut self.hashes {
            hashes.nth(groups_of(bytes) - 1);
        }
    }
}

/// Reads and verifies the checksum groups that cover a range of a block.
struct Source<'a> {
    frames: Frames<'a>,
    verifier: Verifier,
    _resources: (Option<[Slot<'a>; 2]>, ActiveStream<'a>),
}

impl<'a> Source<'a> {
    async fn open(
        node: &'a Arc<Node>,
        block: Expected,
        relay: &Relay,
        range: Range<u64>,
        cached_frame_bytes: usize,
    ) -> Result<Self, Failure> {
        let request = ReadBlock {
            id: block.key.block,
            generation: block.key.generation,
            offset: range.start,
            length: range.end - range.start,
            block_length: Some(block.length),
            values_only: false,
        };
        let (slot, active) = (node.streams.for_read(relay.user.as_ref()), node.streams.enter());
        let prepared = prepare_for(node, request, relay).await?;
        let ((file_offset, generation), range) = (prepared.identity(), &prepared.range);
        let is_same = generation == block.key.generation;
        let mismatch = if is_same { Code::Checksum } else { Code::StaleGeneration };
        let groups = groups_of(range.start)..groups_of(range.end);
        let hashes = verify_proof(&block.value, groups_of(block.length), groups, &prepared.proof)
            .map_err(|cause| Failure::here(mismatch, cause.to_string()))?;
        let offset = range.start;
        let frames = prepared.into_frames(node, slot.is_some(), ReadPurpose::Unspecified);
        let (frames, hashes) = match frames {
            Frames::Stored(frames) => (
                Frames::Stored(frames.with_cached_frames_of(cached_frame_bytes)),
                Some(hashes.into_iter()),
            ),
            rebuilt @ Frames::Rebuilt(..) => (rebuilt, None),
        };
        let verifier = Verifier { file_offset, offset, hashes, mismatch };
        Ok(Self { frames, verifier, _resources: (slot, active) })
    }

    /// Returns the replica, if it is finalized and has the requested generation stamp.
    fn replica(&self) -> Option<Readable> {
        let Frames::Stored(frames) = &self.frames else { return None };
        let is_whole = matches!(frames.readable(), Readable::Whole(_));
        (is_whole && self.verifier.mismatch == Code::Checksum).then(|| frames.readable().clone())
    }
}

/// How the packets of a read are protected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Checksums {
    Off,
    /// One CRC for each chunk of HDFS's default size.
    PerChunk,
    /// One CRC for each 64 KiB group, in large packets. The client is known to reject a packet with a wrong CRC.
    PerGroup,
}

impl Checksums {
    fn of(request: &wire::ReadBlock) -> Self {
        match request.with_checksums {
            Some(false) => Self::Off,
            Some(true) if request.length >= LONG_READ_BYTES && is_java(&request.header.client) => {
                Self::PerGroup
            }
            _ => Self::PerChunk,
        }
    }

    fn chunk_bytes(self) -> usize {
        if self == Self::PerGroup { GROUP_BYTES as usize } else { CHUNK_BYTES }
    }

    fn packet_bytes_max(self) -> usize {
        if self == Self::PerGroup { LARGE_PACKET_BYTES } else { PACKET_BYTES }
    }

    /// Widens a requested range to whole chunks, of which the block's last may be short.
    fn chunk_range(
        self,
        offset: u64,
        length: u64,
        block_length: u64,
    ) -> Result<Range<u64>, ProtocolError> {
        let end = offset.checked_add(length).filter(|end| *end <= block_length);
        let end = end.ok_or(ProtocolError::Invalid("the range is beyond the end of the block"))?;
        let chunk = self.chunk_bytes() as u64;
        let start = offset / chunk * chunk;
        let end = if length == 0 { start } else { end.next_multiple_of(chunk).min(block_length) };
        Ok(start..end)
    }
}

/// Whether `client` is a name of the Java client: `DFSClient_TASK_RANDOM_THREAD`. Other clients also use that prefix.
fn is_java(client: &str) -> bool {
    (client.starts_with("DFSClient_NONMAPREDUCE_") || client.starts_with("DFSClient_attempt_"))
        && client.rsplit('_').take(2).all(|number| number.parse::<i128>().is_ok())
}

/// A read in progress.
struct Reading {
    block: Expected,
    relay: Relay,
    /// The byte range that is not queued for sending yet. It starts at a boundary of Hadoop's checksum chunks.
    range: Range<u64>,
    checksums: Checksums,
    /// The next packet's sequence number. While it is 0, no response was sent, so a failure can be reported normally.
    sequence: i64,
    /// Whether the empty packet that ends the read is queued.
    has_ended: bool,
}

impl Reading {
    async fn new(node: &Node, peer: Peer<'_>, request: &wire::ReadBlock) -> Result<Self, Failure> {
        let (block, relay) = Expected::of(node, peer, &request.header.base).await?;
        let checksums = Checksums::of(request);
        let range = checksums.chunk_range(request.offset, request.length, block.length)?;
        Ok(Self { block, relay, range, checksums, sequence: 0, has_ended: false })
    }

    /// Returns the length of the groups in the next packet. Large packets start small, because a client that seeks
    /// requests the rest of the block even if it wants only a few bytes.
    fn packet_bytes(&self) -> usize {
        match (self.checksums, self.sequence) {
            (Checksums::PerGroup, 0 | 1) => LARGE_PACKET_BYTES / 4,
            (Checksums::PerGroup, 2) => LARGE_PACKET_BYTES / 2,
            _ => self.checksums.packet_bytes_max(),
        }
    }

    /// Queues the header of a packet. A packet without data is the last one.
    fn put_header(&mut self, data_bytes: usize, output: &mut Output) {
        let has_crcs = self.checksums != Checksums::Off;
        let chunk_bytes = self.checksums.chunk_bytes();
        if self.sequence == 0 {
            let kind = if has_crcs { ChecksumType::Crc32c } else { ChecksumType::None };
            let checksum = wire::Checksum { kind: kind.into(), chunk_bytes: chunk_bytes as u32 };
            let read = Some(operation_response::ReadStart { checksum, offset: self.range.start });
            output.put(&OperationResponse { read, ..OperationResponse::default() });
        }
        let head = PacketHead {
            offset: self.range.start,
            sequence: self.sequence,
            last: data_bytes == 0,
            sync: false,
            checksum_bytes: if has_crcs { data_bytes.div_ceil(chunk_bytes) * CRC_BYTES } else { 0 },
            data_bytes,
        };
        head.put(&mut output.bytes);
        self.sequence += 1;
        self.has_ended = head.last;
        self.range.start += data_bytes as u64;
    }

    /// Queues the packet header and the CRCs for `data`, and returns those CRCs.
    fn put_head<'o>(&mut self, data: &[u8], output: &'o mut Output) -> &'o [Crc] {
        self.put_header(data.len(), output);
        let start = output.bytes.len();
        if self.checksums != Checksums::Off {
            checksum::put_crcs_of_chunks(data, self.checksums.chunk_bytes(), &mut output.bytes);
        }
        output.bytes[start..].as_chunks().0
    }

    /// Queues the next packet's header and CRCs, if those are known and its data is in the page cache. Returns the
    /// range of that data, which `source` has then skipped.
    fn put_cached_head(
        &mut self,
        node: &Node,
        source: &mut Source<'_>,
        output: &mut Output,
    ) -> Option<Range<u64>> {
        let Frames::Stored(frames) = &mut source.frames else { return None };
        let bytes = self.packet_bytes().min(frames.next_frame_bytes());
        let range = self.range.start..self.range.start + bytes as u64;
        let groups = groups_of(range.start)..groups_of(range.end);
        let crcs = node.crcs.lock().get(self.block.value, groups)?;
        if !frames.skip_if_cached(range.clone()) {
            return None;
        }
        source.verifier.skip(bytes as u64);
        self.put_header(bytes, output);
        output.bytes.extend_from_slice(crcs.as_flattened());
        Some(range)
    }

    /// Sends packets until the range ends or the client stalls.
    async fn send_some(&mut self, node: &Arc<Node>, output: &mut Output) -> Result<(), Failure> {
        let frame_bytes = self.checksums.packet_bytes_max();
        let mut source =
            Source::open(node, self.block, &self.relay, self.range.clone(), frame_bytes).await?;
        let sendable = source.replica().filter(|replica| {
            self.checksums == Checksums::PerGroup && output.can_send(replica.data())
        });
        let mut trailer = Vec::new();
        while !self.range.is_empty() {
            if let Some(replica) = &sendable
                && let Some(range) = self.put_cached_head(node, &mut source, output)
            {
                if !send_cached(node, replica, range, output).await? {
                    return Ok(());
                }
                continue;
            }
            let mut frame = source.frames.next().await?;
            assert!(!frame.is_empty(), "the frames cover the range");
            while !frame.is_empty() {
                let (groups, rest) = frame.split_at(self.packet_bytes().min(frame.len()));
                frame = rest;
                let at = source.verifier.verify(groups)?;
                let data = &groups[(self.range.start - at.start) as usize
                    ..(self.range.end.min(at.end) - at.start) as usize];
                let crcs = self.put_head(data, output);
                if sendable.is_some() {
                    node.crcs.lock().insert(self.block.value, groups_of(at.start), crcs);
                }
                node.metrics.sent(data.len() as u64);
                if self.range.is_empty() {
                    // One write for both packets wakes the client only once.
                    let queued = output.bytes.len();
                    self.put_head(&[], output);
                    trailer = output.bytes[queued..].to_vec();
                    output.bytes.truncate(queued);
                }
                if !output.send([data, &trailer], STALL_AFTER).await? {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    async fn send_all(
        &mut self,
        node: &Arc<Node>,
        output: &mut Output,
        peer: Peer<'_>,
    ) -> Result<(), Failure> {
        loop {
            if !self.range.is_empty() {
                let _request = (peer.share(node)?, peer.admitted.activity().begin_request());
                self.send_some(node, output).await?;
                node.served_client();
            }
            let is_done = self.range.is_empty();
            if is_done && !self.has_ended {
                self.put_head(&[], output);
            }
            let is_sent = tokio::select! {
                biased;
                is_sent = output.send([&[], &[]], STALL_TIMEOUT) => is_sent?,
                () = peer.admitted.evicted() => false,
                () = node.stopping.cancelled() => false,
            };
            match (is_sent, is_done) {
                (false, _) => return Err(client_gone("the reader has stalled")),
                (true, true) => return Ok(()),
                (true, false) => {}
            }
        }
    }
}

/// Sends the queued bytes, and then `range` of `replica` from the page cache. If the client stalls, queues the rest and
/// returns false.
async fn send_cached(
    node: &Node,
    replica: &Readable,
    range: Range<u64>,
    output: &mut Output,
) -> Result<bool, Failure> {
    node.metrics.sent(range.end - range.start);
    let unsent = output.send_file(replica.data(), range, STALL_AFTER).await?;
    if unsent.is_empty() {
        return Ok(true);
    }
    // Reading and writing separately also tells a failed disk from a failed connection.
    let mut rest = vec![0; (unsent.end - unsent.start) as usize];
    let read = replica.data().read_exact_at(&mut rest, unsent.start);
    read.map_err(|cause| {
        node.store.replicas.judge(replica, replica.failed("reading a block", cause))
    })?;
    output.send([rest.as_slice(), &[]], STALL_AFTER).await
}

/// Sends a range of a block. After a failure the client moves to another replica.
pub(super) async fn read(
    node: &Arc<Node>,
    socket: &mut Socket,
    request: wire::ReadBlock,
    peer: Peer<'_>,
) -> After {
    let started = node.seams.clock.now();
    let mut reading = match Reading::new(node, peer, &request).await {
        Ok(reading) => reading,
        Err(failure) => return fail(node, Some(socket), None, failure).await,
    };
    if let Err(failure) = reading.send_all(node, &mut socket.output, peer).await {
        return fail(node, (reading.sequence == 0).then_some(socket), Some(reading.block), failure)
            .await;
    }
    node.metrics.request(Operation::Read, None);
    node.metrics.served(Operation::Read, node.seams.clock.now().saturating_sub(started));
    // A client that wants to reuse the connection first sends a `ReadStatus` message.
    let is_reused = socket.input.await_more(node, peer.admitted).await
        && socket
            .input
            .receive::<wire::ReadStatus>(transfer::decode_message, OPERATION_TIMEOUT)
            .await
            .is_ok();
    if is_reused { After::Next } else { After::Close }
}

/// Responds with HDFS's checksum of the first bytes of a block.
pub(super) async fn checksum(
    node: &Arc<Node>,
    socket: &mut Socket,
    request: wire::ChecksumBlock,
    peer: Peer<'_>,
) -> After {
    let _request = peer.admitted.activity().begin_request();
    let allowed =
        async { Ok((Expected::of(node, peer, &request.header).await?, peer.share(node)?)) };
    let ((block, relay), _share) = match allowed.await {
        Ok(allowed) => allowed,
        Err(failure) => return fail(node, Some(socket), None, failure).await,
    };
    let (length, options) = (request.header.block.length(), request.options.unwrap_or_default());
    let value = match compute(node, block, &relay, length, options).await {
        Ok(value) => value,
        Err(failure) => return fail(node, Some(socket), Some(block), failure).await,
    };
    node.metrics.request(Operation::Read, None);
    let block_checksum = Some(operation_response::BlockChecksum {
        chunk_bytes: CHUNK_BYTES as u32,
        chunks: block.length.div_ceil(CHUNK_BYTES as u64),
        value,
        kind: Some(ChecksumType::Crc32c.into()),
        options: Some(options),
    });
    respond(socket, &OperationResponse { block_checksum, ..OperationResponse::default() }).await
}

async fn compute(
    node: &Arc<Node>,
    block: Expected,
    relay: &Relay,
    length: u64,
    options: wire::ChecksumOptions,
) -> Result<bytes::Bytes, Failure> {
    if length > block.length || options.stripe_length() != 0 {
        return Err(ProtocolError::Invalid("invalid length for a block checksum").into());
    }
    let mut checksum = match options.combination() {
        Combination::Md5OfCrcs => BlockChecksum::md5_of_crcs(),
        Combination::CompositeCrc => BlockChecksum::composite(),
    };
    if length > 0 {
        let mut source = Source::open(node, block, relay, 0..length, PACKET_BYTES).await?;
        while source.verifier.offset < length {
            let frame = source.frames.next().await?;
            assert!(!frame.is_empty(), "the frames cover the range");
            let at = source.verifier.verify(frame)?;
            checksum.update(&frame[..(length.min(at.end) - at.start) as usize]);
            tokio::task::yield_now().await;
        }
    }
    Ok(checksum.finish())
}

/// Ends a failed operation by sending an error on `socket`. `socket` is `None` if data was already sent, in which case
/// the failure can be signalled only by closing the connection.
async fn fail(
    node: &Node,
    socket: Option<&mut Socket>,
    block: Option<Expected>,
    failure: Failure,
) -> After {
    node.metrics.request(Operation::Read, Some(failure.code));
    debug!(%failure, "cannot serve a Hadoop reader");
    let after = match socket {
        Some(socket) => refuse(socket, status_of(&failure), &failure, None).await,
        None => After::Close,
    };
    if let (Code::Checksum, Some(Expected { key, .. }), Some(here)) =
        (failure.code, block, node.membership.node_id())
    {
        warn!(%key, %failure, "a replica does not match the hash in a reader's token");
        let (block_id, generation) = (key.block.0, key.generation.0);
        let report = ReportBadReplicaRequest {
            block_id,
            generation,
            node_id: here.0,
            what: failure.message,
        };
        namenode_calls::report_bad_replica(node, report).await;
    }
    after
}

#[cfg(test)]
mod tests;
