//! Reads and block checksums for Hadoop clients.
//!
//! These clients cannot check BLAKE3 hashes. So this datanode verifies each 64 KiB checksum group against the block
//! hash in the block token, which comes from the namenode.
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
                Frames::Stored(frames.with_cached_frames_of(PACKET_BYTES)),
                Some(hashes.into_iter()),
            ),
            rebuilt @ Frames::Rebuilt(..) => (rebuilt, None),
        };
        let verifier = Verifier { file_offset, offset, hashes, mismatch };
        Ok(Self { frames, verifier, _resources: (slot, active) })
    }
}

/// Widens a requested range to Hadoop's checksum chunks, of which the block's last may be short.
fn chunk_range(offset: u64, length: u64, block_length: u64) -> Result<Range<u64>, ProtocolError> {
    let end = offset.checked_add(length).filter(|end| *end <= block_length);
    let end = end.ok_or(ProtocolError::Invalid("the range is beyond the end of the block"))?;
    let chunk = CHUNK_BYTES as u64;
    let start = offset / chunk * chunk;
    let end = if length == 0 { start } else { end.next_multiple_of(chunk).min(block_length) };
    Ok(start..end)
}

/// A read in progress.
struct Reading {
    block: Expected,
    relay: Relay,
    /// The byte range that is not queued for sending yet. It starts at a boundary of Hadoop's checksum chunks.
    range: Range<u64>,
    with_checksums: bool,
    /// The next packet's sequence number. While it is 0, no response was sent, so a failure can be reported normally.
    sequence: i64,
    /// Whether the empty packet that ends the read is queued.
    has_ended: bool,
}

impl Reading {
    async fn new(node: &Node, peer: Peer<'_>, request: &wire::ReadBlock) -> Result<Self, Failure> {
        let (block, relay) = Expected::of(node, peer, &request.header.base).await?;
        let range = chunk_range(request.offset, request.length, block.length)?;
        Ok(Self {
            block,
            relay,
            range,
            with_checksums: request.with_checksums(),
            sequence: 0,
            has_ended: false,
        })
    }

    /// Queues the packet header and checksums for `data`. A packet without data is the last one.
    fn put_head(&mut self, data: &[u8], output: &mut Output) {
        if self.sequence == 0 {
            let kind = if self.with_checksums { ChecksumType::Crc32c } else { ChecksumType::None };
            let checksum = wire::Checksum { kind: kind.into(), chunk_bytes: CHUNK_BYTES as u32 };
            let read = Some(operation_response::ReadStart { checksum, offset: self.range.start });
            output.put(&OperationResponse { read, ..OperationResponse::default() });
        }
        let checked = if self.with_checksums { data } else { &[] };
        let head = PacketHead {
            offset: self.range.start,
            sequence: self.sequence,
            last: data.is_empty(),
            sync: false,
            checksum_bytes: checked.len().div_ceil(CHUNK_BYTES) * CRC_BYTES,
            data_bytes: data.len(),
        };
        head.put(&mut output.bytes);
        checksum::put_crcs(checked, &mut output.bytes);
        self.sequence += 1;
        self.has_ended = data.is_empty();
        self.range.start += data.len() as u64;
    }

    /// Sends packets until the range ends or the client stalls.
    async fn send_some(&mut self, node: &Arc<Node>, output: &mut Output) -> Result<(), Failure> {
        let mut source = Source::open(node, self.block, &self.relay, self.range.clone()).await?;
        let mut trailer = Vec::new();
        while !self.range.is_empty() {
            let frame = source.frames.next().await?;
            assert!(!frame.is_empty(), "the frames cover the range");
            for groups in frame.chunks(PACKET_BYTES) {
                let at = source.verifier.verify(groups)?;
                let data = &groups[(self.range.start - at.start) as usize
                    ..(self.range.end.min(at.end) - at.start) as usize];
                self.put_head(data, output);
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
        let mut source = Source::open(node, block, relay, 0..length).await?;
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
mod tests {
    use bytes::Buf;

    use super::*;

    #[test]
    fn a_read_covers_whole_chunks_up_to_the_end_of_the_block() {
        assert_eq!(chunk_range(512, 512, 2000), Ok(512..1024));
        assert_eq!(chunk_range(511, 2, 2000), Ok(0..1024));
        assert_eq!(chunk_range(1999, 1, 2000), Ok(1536..2000));
        assert_eq!(chunk_range(700, 0, 2000), Ok(512..512));
    }

    #[test]
    fn a_read_beyond_the_end_of_the_block_is_refused() {
        for (offset, length) in [(0, 2001), (2000, 1), (2001, 0), (1, u64::MAX), (u64::MAX, 1)] {
            assert!(chunk_range(offset, length, 2000).is_err(), "{length} bytes at {offset}");
        }
    }

    #[test]
    fn a_group_is_valid_only_with_its_own_bytes_at_its_own_file_offset() {
        let data = vec![7; GROUP_BYTES as usize + 10];
        let (full, short) = data.split_at(GROUP_BYTES as usize);
        let hashes = vec![
            group_chaining_value(5 * GROUP_BYTES, full),
            group_chaining_value(6 * GROUP_BYTES, short),
        ];
        let verify = |file_offset, bytes: &[u8]| {
            let hashes = Some(hashes.clone().into_iter());
            let mut verifier = Verifier {
                file_offset,
                offset: GROUP_BYTES,
                hashes,
                mismatch: Code::StaleGeneration,
            };
            verifier.verify(bytes).map_err(|failure| failure.code)
        };
        assert_eq!(verify(4 * GROUP_BYTES, &data), Ok(GROUP_BYTES..2 * GROUP_BYTES + 10));
        assert_eq!(verify(0, &data), Err(Code::StaleGeneration));
        assert_eq!(verify(4 * GROUP_BYTES, &data[1..]), Err(Code::StaleGeneration));
        assert_eq!(verify(4 * GROUP_BYTES, &[full, &[8; 10]].concat()), Err(Code::StaleGeneration));
    }

    #[test]
    fn a_read_sends_one_response_then_numbered_packets_and_an_empty_last_one() {
        let crc_of_digits: &[u8] = &[0xe3, 0x06, 0x92, 0x83];
        for (kind, crc) in [(ChecksumType::Crc32c, crc_of_digits), (ChecksumType::None, &[][..])] {
            let mut reading = Reading {
                block: Expected {
                    key: ReplicaKey::new(1, 1),
                    length: 521,
                    value: ChainingValue([0; 32]),
                },
                relay: Relay::default(),
                range: 512..521,
                with_checksums: !crc.is_empty(),
                sequence: 0,
                has_ended: false,
            };
            let mut output = Socket::new(Box::new(tokio::io::duplex(1).0), Duration::ZERO).output;
            reading.put_head(b"123456789", &mut output);
            reading.put_head(&[], &mut output);

            let mut sent = &output.bytes[..];
            let (response, used) =
                transfer::decode_message::<OperationResponse>(sent).unwrap().unwrap();
            let checksum = wire::Checksum { kind: kind.into(), chunk_bytes: 512 };
            assert_eq!(
                response.read,
                Some(operation_response::ReadStart { checksum, offset: 512 })
            );
            sent.advance(used);
            let (head, used) = PacketHead::decode(sent).unwrap().unwrap();
            let empty = PacketHead::default();
            assert_eq!(
                head,
                PacketHead { offset: 512, checksum_bytes: crc.len(), data_bytes: 9, ..empty }
            );
            // The caller sends the data, so the next packet follows the checksums here.
            let rest = sent[used..].strip_prefix(crc).unwrap();
            let last = PacketHead { offset: 521, sequence: 1, last: true, ..empty };
            assert_eq!(PacketHead::decode(rest), Ok(Some((last, rest.len()))));
        }
    }
}
