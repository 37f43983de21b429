//! Receives a range of a block from one replica and verifies every byte.
//!
//! The datanode extends the range to whole groups (64 KiB checksum chunks), and sends the hashes that link these groups
//! to the block's hash (`doldam_proto::digest::proof`). The block's hash, length and file offset come from the
//! namenode, so a corrupt, stale, swapped or truncated replica cannot pass verification.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use doldam_proto::block::LocatedBlock;
use doldam_proto::convert::block_stream::{BlockOperation, BlockRequest, ReadBlock};
use doldam_proto::digest::ChainingValue;
use doldam_proto::digest::group::group_chaining_value;
use doldam_proto::digest::proof::verify_proof;
use doldam_proto::frame::codec::decode_message;
use doldam_proto::frame::header::{FrameHeader, FrameKind};
use doldam_proto::limits::GROUP_BYTES;
use doldam_proto::node::NodeAddress;
use doldam_proto::wire::{self, block_response::Kind};
use doldam_runtime::pool::PooledConnection;

use super::{StreamFailure, Streams, retry_while_busy};

/// The verified hashes of consecutive groups (64 KiB checksum chunks) of a block.
#[derive(Debug, Default)]
pub(crate) struct GroupValues {
    first: usize,
    values: Vec<ChainingValue>,
}

impl GroupValues {
    /// Returns the hashes of the 64 KiB groups with the indexes `groups`, or an empty slice if any of them is missing.
    pub(crate) fn of(&self, groups: Range<usize>) -> &[ChainingValue] {
        let start = groups.start.checked_sub(self.first);
        let end = groups.end.checked_sub(self.first);
        start.zip(end).and_then(|(start, end)| self.values.get(start..end)).unwrap_or(&[])
    }
}

/// An open read of a range of a block. It returns only verified bytes.
#[derive(Debug)]
pub(crate) struct VerifiedStream {
    connection: PooledConnection,
    values: GroupValues,
    /// Whether the replica's generation stamp differs from the requested one.
    foreign: bool,
    file_offset: u64,
    /// `position..end` is the range of the block that remains to be read. Both are multiples of the 64 KiB group size,
    /// except that `end` may also be the end of the block.
    position: u64,
    end: u64,
}

impl VerifiedStream {
    /// Requests `range` of `block` from `node`, and verifies the response header and the hash proof.
    pub(crate) async fn open(
        streams: &Streams,
        node: &NodeAddress,
        block: &LocatedBlock,
        range: Range<u64>,
        trace: &str,
    ) -> Result<Self, StreamFailure> {
        let start = range.start - range.start % GROUP_BYTES;
        let end = range.end.next_multiple_of(GROUP_BYTES).min(block.length);
        let (mut connection, foreign) = request(streams, node, block, range, false, trace).await?;
        let values = receive_proof(&mut connection, block, start..end).await;
        let values = values.map_err(|failure| failure.unless(foreign))?;
        let file_offset = block.offset;
        Ok(Self { connection, values, foreign, file_offset, position: start, end })
    }

    /// Returns the offset in the block of the next bytes.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// Returns the next verified bytes, or `None` at the end of the range. The allocation of `buffer` is reused if the
    /// previously returned bytes have been dropped.
    ///
    /// Not cancel-safe: if the future is dropped, drop the stream too.
    pub(crate) async fn next(
        &mut self,
        buffer: &mut BytesMut,
    ) -> Result<Option<Bytes>, StreamFailure> {
        if self.position == self.end {
            return Ok(None);
        }
        let header = self.connection.recv_frame_header().await?;
        let bytes = u64::from(header.payload_bytes);
        buffer.clear();
        if header.kind != FrameKind::Data {
            return Err(receive_failure(&mut self.connection, header, buffer).await);
        }
        let next = self.position + bytes;
        let whole_groups = next.is_multiple_of(GROUP_BYTES) || next == self.end;
        if header.offset != self.position || bytes == 0 || next > self.end || !whole_groups {
            return Err(StreamFailure::protocol(format!(
                "sent bytes {}..{next} instead of {}..{}",
                header.offset, self.position, self.end
            )));
        }
        self.connection.read_exact_into(buffer, header.payload_bytes as usize).await?;
        self.verify(buffer)?;
        self.position = next;
        Ok(Some(buffer.split().freeze()))
    }

    fn verify(&self, bytes: &[u8]) -> Result<(), StreamFailure> {
        let mut position = self.position;
        for group in bytes.chunks(GROUP_BYTES as usize) {
            let index = (position / GROUP_BYTES) as usize;
            let value = group_chaining_value(self.file_offset + position, group);
            if self.values.of(index..index + 1) != [value] {
                let end = position + group.len() as u64;
                let what = format!("bytes {position}..{end} of the replica fail verification");
                return Err(StreamFailure::bad_data(what).unless(self.foreign));
            }
            position += group.len() as u64;
        }
        Ok(())
    }

    /// Returns whether the whole range has been returned.
    pub(crate) fn has_ended(&self) -> bool {
        self.position == self.end
    }

    /// Returns the hashes of the 64 KiB groups that the data is verified against.
    pub(crate) fn values(&self) -> &GroupValues {
        &self.values
    }

    /// Ends the read and returns the hashes of its 64 KiB groups. If the whole range was read, the connection goes back
    /// to the pool.
    pub(crate) fn finish(self) -> GroupValues {
        if self.has_ended() {
            self.connection.put_back();
        }
        self.values
    }
}

/// Requests `range` of `block` or, with `values_only`, just its hash proof.
///
/// Also returns whether the replica has a different generation stamp than the block. Such a replica is usable if it
/// passes verification, but a mismatch does not mean that it is corrupt.
async fn request(
    streams: &Streams,
    node: &NodeAddress,
    block: &LocatedBlock,
    range: Range<u64>,
    values_only: bool,
    trace: &str,
) -> Result<(PooledConnection, bool), StreamFailure> {
    let start = range.start - range.start % GROUP_BYTES;
    let end = range.end.next_multiple_of(GROUP_BYTES).min(block.length);
    let operation = BlockOperation::Read(ReadBlock {
        id: block.id,
        generation: block.generation,
        offset: range.start,
        length: range.end - range.start,
        block_length: Some(block.length),
        values_only,
    });
    let request: wire::BlockRequest = BlockRequest { trace: trace.to_owned(), operation }.into();
    let pool = streams.pool.expecting(node.id);
    let send = || async {
        let token = streams.token(block.id, None).await?;
        match pool.request(&node.address, &wire::BlockRequest { token, ..request.clone() }).await? {
            (connection, wire::BlockResponse { kind: Some(Kind::Failure(failure)) }) => {
                connection.put_back();
                Err(failure.into())
            }
            responded => Ok(responded),
        }
    };
    // If the datanode is busy, retry. Meanwhile a hedged read can try another replica.
    let (mut connection, response) = retry_while_busy(streams.read_timeout, send).await?;
    // A pooled connection may still have the timeouts of an earlier write.
    connection.halves().0.set_progress_deadline(streams.read_timeout);
    match response.kind {
        Some(Kind::Read(read)) => {
            let foreign = read.generation != block.generation.0;
            check_start(&read, block, start..end).map_err(|failure| failure.unless(foreign))?;
            Ok((connection, foreign))
        }
        Some(Kind::Progress(_) | Kind::Done(_) | Kind::Failure(_)) | None => {
            Err(StreamFailure::protocol("sent an unexpected response to a read"))
        }
    }
}

/// Fetches and verifies the hashes of the 64 KiB groups in `range`, without their data. `range` must be aligned to
/// group boundaries.
pub(crate) async fn receive_values(
    streams: &Streams,
    node: &NodeAddress,
    block: &LocatedBlock,
    range: Range<u64>,
    trace: &str,
) -> Result<Vec<ChainingValue>, StreamFailure> {
    let (mut connection, foreign) =
        request(streams, node, block, range.clone(), true, trace).await?;
    let values = receive_proof(&mut connection, block, range).await;
    let values = values.map_err(|failure| failure.unless(foreign))?;
    connection.put_back();
    Ok(values.values)
}

fn check_start(
    read: &wire::ReadStart,
    block: &LocatedBlock,
    expected: Range<u64>,
) -> Result<(), StreamFailure> {
    if read.block_length != block.length {
        return Err(StreamFailure::bad_data(format!(
            "the replica has {} bytes, but the block has {}",
            read.block_length, block.length
        )));
    }
    if read.file_offset != block.offset {
        return Err(StreamFailure::bad_data(format!(
            "the replica is for offset {} of its file, but the block is at {}",
            read.file_offset, block.offset
        )));
    }
    if read.offset != expected.start || read.byte_count != expected.end - expected.start {
        return Err(StreamFailure::protocol(format!(
            "offered {} bytes from {} instead of the requested {expected:?}",
            read.byte_count, read.offset
        )));
    }
    Ok(())
}

async fn receive_proof(
    connection: &mut PooledConnection,
    block: &LocatedBlock,
    range: Range<u64>,
) -> Result<GroupValues, StreamFailure> {
    let header = connection.recv_frame_header().await?;
    let mut proof = BytesMut::new();
    if header.kind != FrameKind::Proof {
        return Err(receive_failure(connection, header, &mut proof).await);
    }
    connection.read_exact_into(&mut proof, header.payload_bytes as usize).await?;
    let group = |offset: u64| offset.div_ceil(GROUP_BYTES) as usize;
    let groups = group(range.start)..group(range.end);
    let first = groups.start;
    match verify_proof(&block.chaining_value, group(block.length), groups, &proof) {
        Ok(values) => Ok(GroupValues { first, values }),
        Err(error) => {
            Err(StreamFailure::bad_data(format!("the replica's proof is invalid: {error}")))
        }
    }
}

/// Converts an unexpected frame to a failure, decoding the datanode's error if it is an error frame.
async fn receive_failure(
    connection: &mut PooledConnection,
    header: FrameHeader,
    buffer: &mut BytesMut,
) -> StreamFailure {
    if header.kind != FrameKind::Error {
        return StreamFailure::protocol(format!("sent an unexpected {:?} frame", header.kind));
    }
    if let Err(error) = connection.read_exact_into(buffer, header.payload_bytes as usize).await {
        return error.into();
    }
    match decode_message::<wire::BlockFailure>(buffer) {
        Ok(failure) => failure.into(),
        Err(error) => StreamFailure::protocol(format!("sent a malformed failure: {error}")),
    }
}
