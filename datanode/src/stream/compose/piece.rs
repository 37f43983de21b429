//! Reads a range of an existing block (a piece) for a block that is being composed, from the local replica or from
//! other datanodes.
//!
//! Every checksum group is verified against the block's hash, which the requester got from the namenode, before any of
//! its bytes are passed on. If a replica fails, reading resumes at the same offset from another replica.

use doldam_proto::block::LocatedBlock;
use doldam_proto::convert::block_stream::{BlockOperation, BlockRequest, ReadBlock};
use doldam_proto::convert::compose::BlockPiece;
use doldam_proto::digest::ChainingValue;
use doldam_proto::digest::group::group_chaining_value;
use doldam_proto::digest::proof::verify_proof;
use doldam_proto::frame::codec::decode_message;
use doldam_proto::frame::header::{FrameHeader, FrameKind};
use doldam_proto::limits::{FRAME_PAYLOAD_BYTES, GROUP_BYTES};
use doldam_proto::node::NodeAddress;
use doldam_proto::security::block_token::TokenError;
use doldam_proto::wire::{self, block_response::Kind};
use doldam_runtime::connection::StreamError;
use doldam_runtime::pool::PooledConnection;
use doldam_runtime::tasks::with_causes;
use tracing::debug;

use crate::blocks::StoreError;
use crate::blocks::format::sidecar::groups_of;
use crate::blocks::write::open::groups_match_hash;
use crate::engine::replica::ReplicaKey;
use crate::node::Node;
use crate::security::access::{PieceAccess, Relay};
use crate::stream::failure::Failure;

/// The reason why reading a source range ended early.
enum PieceError {
    /// The data could not be stored, so trying another replica would not help.
    Storing(StoreError),
    /// This source replica failed. Another may work.
    Source(Failure),
}

impl<F: Into<Failure>> From<F> for PieceError {
    fn from(failure: F) -> Self {
        Self::Source(failure.into())
    }
}

/// The part of a source block's range that remains to be read.
struct Wanted<'a> {
    source: &'a LocatedBlock,
    at: u64,
    end: u64,
}

/// Passes the verified bytes of `piece` to `take`, in order. Not cancel-safe: bytes already passed to `take` stay
/// consumed.
///
/// # Errors
/// Fails if `take` fails, or if no replica can supply the bytes.
pub(crate) async fn read_piece(
    node: &Node,
    piece: &BlockPiece,
    access: &PieceAccess,
    mut take: impl FnMut(&[u8]) -> Result<(), StoreError>,
) -> Result<(), Failure> {
    let (at, end) = (piece.start, piece.start + piece.length);
    let mut wanted = Wanted { source: &piece.source, at, end };
    let local = if access.is_local {
        read_local(node, &mut wanted, &mut take).await
    } else {
        Err(TokenError::OtherNode.into())
    };
    let mut refusal = match local {
        Ok(()) => return Ok(()),
        Err(PieceError::Storing(failure)) => return Err(failure.into()),
        Err(PieceError::Source(failure)) => failure,
    };
    let here = node.membership.node_id();
    for replica in piece.source.replicas.iter().filter(|replica| Some(replica.id) != here) {
        match read_remote(node, replica, &mut wanted, &access.relay, &mut take).await {
            Ok(()) => return Ok(()),
            Err(PieceError::Storing(failure)) => return Err(failure.into()),
            Err(PieceError::Source(failure)) => {
                debug!(block = %piece.source.id, %replica, %failure, "a source of a new block failed");
                refusal = failure;
            }
        }
    }
    Err(refusal)
}

/// Reads the wanted range from the local replica.
async fn read_local(
    node: &Node,
    wanted: &mut Wanted<'_>,
    take: &mut impl FnMut(&[u8]) -> Result<(), StoreError>,
) -> Result<(), PieceError> {
    let source = wanted.source;
    let key = ReplicaKey { block: source.id, generation: source.generation };
    let readable = node.store.open_to_read(key, source.length)?;
    if !readable.is_known() {
        // Treat the block as missing. An abandoned block found at startup has no hashes yet, computing them is slow,
        // and other datanodes have the block too.
        return Err(StoreError::NotFound { key }.into());
    }
    let groups = readable.groups(source.length);
    let groups = groups.map_err(|failure| node.store.judge(&readable, failure))?;
    if readable.file_offset() != source.offset
        || !groups_match_hash(&groups, &source.chaining_value)
    {
        return Err(StoreError::OtherBytes { key, length: source.length }.into());
    }
    let mut buffer = node.buffers.take();
    while wanted.at < wanted.end {
        let (start, end) = wanted.in_groups();
        let end = end.min(start + FRAME_PAYLOAD_BYTES as u64);
        buffer.resize((end - start) as usize, 0);
        let read = readable.data().read_exact_at(&mut buffer, start);
        read.map_err(|cause| readable.failed("reading a block", cause))
            .map_err(|failure| node.store.judge(&readable, failure))?;
        let values = &groups[(start / GROUP_BYTES) as usize..groups_of(end)];
        let Some(verified) = wanted.verified(start, values, &buffer) else {
            let what = format!("checksum mismatch from offset {start}");
            let damage = StoreError::Damaged { key, what };
            return Err(node.store.judge(&readable, damage).into());
        };
        take(verified).map_err(PieceError::Storing)?;
        // Let the other streams on this thread run.
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// Reads the wanted range from another datanode.
async fn read_remote(
    node: &Node,
    replica: &NodeAddress,
    wanted: &mut Wanted<'_>,
    relay: &Relay,
    take: &mut impl FnMut(&[u8]) -> Result<(), StoreError>,
) -> Result<(), PieceError> {
    let gone = |cause: StreamError| Failure::downstream(replica, with_causes(&cause));
    let wrong = |what: &str| PieceError::Source(Failure::downstream(replica, what));
    let pool = node.pool_to(replica.id, relay)?;
    let request = wire::BlockRequest { token: relay.token.clone(), ..wanted.request(relay).into() };
    let asked = pool.request::<wire::BlockResponse>(&replica.address, &request).await;
    let (mut connection, response) = asked.map_err(gone)?;
    let (start, end) = wanted.in_groups();
    let source = wanted.source;
    match response.kind {
        Some(Kind::Read(read))
            if (read.offset, read.byte_count) == (start, end - start)
                && (read.block_length, read.file_offset) == (source.length, source.offset) => {}
        Some(Kind::Failure(failure)) => {
            connection.put_back();
            return Err(Failure::reported_by(replica, failure).into());
        }
        Some(Kind::Read(_) | Kind::Progress(_) | Kind::Done(_)) | None => {
            return Err(wrong("it sent an unexpected response"));
        }
    }
    connection.halves().0.set_progress_deadline(node.config.downstream_timeout.0);
    let mut buffer = node.buffers.take();
    let proof = recv_frame(&mut connection, replica, &mut buffer).await?;
    let groups = (start / GROUP_BYTES) as usize..groups_of(end);
    let values = match proof.kind {
        FrameKind::Proof => {
            verify_proof(&source.chaining_value, groups_of(source.length), groups, &buffer)
                .map_err(|_unproved| wrong("its replica's proof is invalid"))?
        }
        FrameKind::Data | FrameKind::Error => return Err(wrong("it sent no proof")),
    };
    let mut position = start;
    while position < end {
        let frame = recv_frame(&mut connection, replica, &mut buffer).await?;
        let next = position + buffer.len() as u64;
        let is_whole = next == end || (next < end && next.is_multiple_of(GROUP_BYTES));
        let is_due = frame.kind == FrameKind::Data && frame.offset == position;
        if !is_due || !is_whole || next == position {
            return Err(wrong("it sent a different range than requested"));
        }
        let first = ((position - start) / GROUP_BYTES) as usize;
        let Some(verified) = wanted.verified(position, &values[first..], &buffer) else {
            return Err(wrong("checksum mismatch in its replica"));
        };
        take(verified).map_err(PieceError::Storing)?;
        position = next;
    }
    connection.put_back();
    Ok(())
}

/// Receives the next frame, and puts its payload in `buffer`. An error frame is returned as a failure.
async fn recv_frame(
    connection: &mut PooledConnection,
    replica: &NodeAddress,
    buffer: &mut bytes::BytesMut,
) -> Result<FrameHeader, Failure> {
    let gone = |cause: StreamError| Failure::downstream(replica, with_causes(&cause));
    let header = connection.recv_frame_header().await.map_err(gone)?;
    buffer.clear();
    let received = connection.read_exact_into(buffer, header.payload_bytes as usize).await;
    received.map_err(gone)?;
    if header.kind != FrameKind::Error {
        return Ok(header);
    }
    Err(match decode_message::<wire::BlockFailure>(buffer) {
        Ok(failure) => Failure::reported_by(replica, failure),
        Err(_malformed) => Failure::downstream(replica, "it sent a malformed failure"),
    })
}

impl Wanted<'_> {
    /// Returns the remaining range, extended to checksum group boundaries.
    fn in_groups(&self) -> (u64, u64) {
        let end = self.end.next_multiple_of(GROUP_BYTES).min(self.source.length);
        (self.at / GROUP_BYTES * GROUP_BYTES, end)
    }

    fn request(&self, relay: &Relay) -> BlockRequest {
        let operation = BlockOperation::Read(ReadBlock {
            id: self.source.id,
            generation: self.source.generation,
            offset: self.at,
            length: self.end - self.at,
            block_length: Some(self.source.length),
            values_only: false,
        });
        BlockRequest { trace: relay.trace.as_str().to_owned(), operation }
    }

    /// Verifies `bytes`, which are whole checksum groups at block offset `start`, against the leading hashes of
    /// `values`. Returns the wanted part and advances past it, or `None` on a mismatch.
    fn verified<'b>(
        &mut self,
        start: u64,
        values: &[ChainingValue],
        bytes: &'b [u8],
    ) -> Option<&'b [u8]> {
        let groups = bytes.chunks(GROUP_BYTES as usize);
        if groups.len() > values.len() {
            return None;
        }
        let mut at = self.source.offset + start;
        for (group, value) in groups.zip(values) {
            if group_chaining_value(at, group) != *value {
                return None;
            }
            at += group.len() as u64;
        }
        let from = (self.at - start) as usize;
        let to = (self.end - start).min(bytes.len() as u64) as usize;
        self.at = start + to as u64;
        Some(&bytes[from..to])
    }
}
