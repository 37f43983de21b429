//! Reads a range of a block from another datanode, at the caller's pace.

use std::ops::Range;

use bytes::BytesMut;
use doldam_proto::block::LocatedBlock;
use doldam_proto::digest::ChainingValue;
use doldam_proto::digest::group::group_chaining_value;
use doldam_proto::digest::proof::verify_proof;
use doldam_proto::frame::codec::decode_message;
use doldam_proto::frame::header::{FrameHeader, FrameKind};
use doldam_proto::limits::GROUP_BYTES;
use doldam_proto::node::NodeAddress;
use doldam_proto::wire::read_block::Purpose;
use doldam_proto::wire::{self, block_response::Kind};
use doldam_runtime::connection::StreamError;
use doldam_runtime::pool::PooledConnection;
use doldam_runtime::tasks::with_causes;

use super::failure::Failure;
use crate::blocks::format::sidecar::groups_of;
use crate::node::Node;
use crate::relay::Relay;

/// A read from one replica of a block.
pub(crate) struct RemoteRead<'a> {
    pub(crate) block: &'a LocatedBlock,
    pub(crate) replica: &'a NodeAddress,
    pub(crate) relay: &'a Relay,
    pub(crate) purpose: Purpose,
}

/// A range that another datanode is sending, extended to checksum group boundaries.
pub(crate) struct RemoteRange {
    /// `None` once the whole range has arrived.
    connection: Option<PooledConnection>,
    replica: NodeAddress,
    file_offset: u64,
    range: Range<u64>,
    /// The offset of the next byte to arrive.
    position: u64,
    /// The offset at which the current frame ends.
    frame_end: u64,
    /// The hashes of the range's groups. They are verified against the block's hash.
    hashes: Vec<ChainingValue>,
}

impl RemoteRead<'_> {
    /// Requests `range`, and verifies its proof.
    pub(crate) async fn open(
        &self,
        node: &Node,
        range: Range<u64>,
    ) -> Result<RemoteRange, Failure> {
        self.request(node, range, false).await
    }

    /// Returns the verified hashes of all groups of the block.
    pub(crate) async fn hashes(&self, node: &Node) -> Result<Vec<ChainingValue>, Failure> {
        let mut opened = self.request(node, 0..self.block.length, true).await?;
        opened.finish();
        Ok(opened.hashes)
    }

    async fn request(
        &self,
        node: &Node,
        asked: Range<u64>,
        values_only: bool,
    ) -> Result<RemoteRange, Failure> {
        let Self { block, replica, relay, purpose } = *self;
        let wrong = |what: &str| Failure::downstream(replica, what);
        let read = wire::ReadBlock {
            block_id: block.id.0,
            generation: block.generation.0,
            offset: asked.start,
            length: asked.end - asked.start,
            block_length: block.length,
            values_only,
            purpose: purpose.into(),
        };
        let request = wire::BlockRequest {
            trace: relay.trace.as_str().to_owned(),
            operation: Some(wire::block_request::Operation::Read(read)),
            token: relay.token.clone(),
            ..wire::BlockRequest::default()
        };
        let pool = node.pool_to(replica.id, relay)?;
        let sent = pool.request::<wire::BlockResponse>(&replica.address, &request).await;
        let (mut connection, response) = sent.map_err(|cause| gone(replica, &cause))?;
        let start = asked.start / GROUP_BYTES * GROUP_BYTES;
        let end = asked.end.next_multiple_of(GROUP_BYTES).min(block.length);
        match response.kind {
            Some(Kind::Read(read))
                if (read.offset, read.byte_count) == (start, end - start)
                    && (read.block_length, read.file_offset) == (block.length, block.offset) => {}
            Some(Kind::Failure(failure)) => {
                connection.put_back();
                return Err(Failure::reported_by(replica, failure));
            }
            Some(Kind::Read(_) | Kind::Progress(_) | Kind::Done(_)) | None => {
                return Err(wrong("it sent an unexpected response"));
            }
        }
        connection.halves().0.set_progress_deadline(node.config.downstream_timeout.0);
        let header = recv_header(&mut connection, replica).await?;
        if header.kind != FrameKind::Proof {
            return Err(wrong("it sent no proof"));
        }
        let mut proof = BytesMut::new();
        let received = connection.read_exact_into(&mut proof, header.payload_bytes as usize).await;
        received.map_err(|cause| gone(replica, &cause))?;
        let groups = groups_of(start)..groups_of(end);
        let hashes = verify_proof(&block.chaining_value, groups_of(block.length), groups, &proof)
            .map_err(|_unproved| wrong("its replica's proof is invalid"))?;
        Ok(RemoteRange {
            connection: Some(connection),
            replica: replica.clone(),
            file_offset: block.offset,
            range: start..end,
            position: start,
            frame_end: start,
            hashes,
        })
    }
}

impl RemoteRange {
    /// Returns the part of the range that has not arrived.
    pub(crate) fn unread(&self) -> Range<u64> {
        self.position..self.range.end
    }

    /// Whether any data has arrived.
    pub(crate) fn has_progressed(&self) -> bool {
        self.position > self.range.start
    }

    /// Replaces the content of `buffer` with the next whole groups: `most` bytes, or the rest of the range. They are
    /// not verified. After a failure, the range must be opened again.
    pub(crate) async fn read(&mut self, buffer: &mut BytesMut, most: u64) -> Result<(), Failure> {
        assert!(most.is_multiple_of(GROUP_BYTES), "whole groups are read");
        let (mut at, end) = (self.position, self.range.end.min(self.position + most));
        buffer.clear();
        buffer.reserve((end - at) as usize);
        while let Some(connection) = self.connection.as_mut().filter(|_| at < end) {
            if at == self.frame_end {
                let frame = recv_header(connection, &self.replica).await?;
                self.frame_end = at + u64::from(frame.payload_bytes);
                let is_due = frame.kind == FrameKind::Data && frame.offset == at;
                if !is_due || !(at + 1..=self.range.end).contains(&self.frame_end) {
                    let what = "it sent a different range than requested";
                    return Err(Failure::downstream(&self.replica, what));
                }
            }
            let count = self.frame_end.min(end) - at;
            let received = connection.read_exact_into(buffer, count as usize).await;
            received.map_err(|cause| gone(&self.replica, &cause))?;
            at += count;
        }
        self.position = at;
        if at == self.range.end {
            self.finish();
        }
        Ok(())
    }

    /// Verifies the `bytes` that the last [`read`](Self::read) returned.
    pub(crate) fn verify(&self, bytes: &[u8]) -> Result<(), Failure> {
        let start = self.position - bytes.len() as u64;
        if match_hashes(
            self.file_offset + start,
            bytes,
            &self.hashes[groups_of(start - self.range.start)..],
        ) {
            return Ok(());
        }
        Err(Failure::downstream(&self.replica, "checksum mismatch in its replica"))
    }

    fn finish(&mut self) {
        if let Some(connection) = self.connection.take() {
            connection.put_back();
        }
    }
}

/// Whether `bytes`, which are whole groups at `file_offset`, have the leading `hashes`.
pub(crate) fn match_hashes(file_offset: u64, bytes: &[u8], hashes: &[ChainingValue]) -> bool {
    let groups = bytes.chunks(GROUP_BYTES as usize);
    let offsets = (file_offset..).step_by(GROUP_BYTES as usize);
    groups.len() <= hashes.len()
        && groups
            .zip(offsets)
            .zip(hashes)
            .all(|((it, at), hash)| group_chaining_value(at, it) == *hash)
}

fn gone(replica: &NodeAddress, cause: &StreamError) -> Failure {
    Failure::downstream(replica, with_causes(cause))
}

/// Receives the header of the next frame. An error frame is returned as a failure.
async fn recv_header(
    connection: &mut PooledConnection,
    replica: &NodeAddress,
) -> Result<FrameHeader, Failure> {
    let header = connection.recv_frame_header().await.map_err(|cause| gone(replica, &cause))?;
    if header.kind != FrameKind::Error {
        return Ok(header);
    }
    let mut payload = BytesMut::new();
    let received = connection.read_exact_into(&mut payload, header.payload_bytes as usize).await;
    received.map_err(|cause| gone(replica, &cause))?;
    Err(match decode_message::<wire::BlockFailure>(&payload) {
        Ok(failure) => Failure::reported_by(replica, failure),
        Err(_malformed) => Failure::downstream(replica, "it sent a malformed failure"),
    })
}
