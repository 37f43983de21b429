//! Sends a range of a replica, or of the verified part of an open block. It sends the proof (the hashes that link the
//! range to the block's hash) and then the data, both extended to checksum group boundaries.
//!
//! The data is not verified here: the reader verifies it against the hash from the namenode, and no check on the
//! datanode could replace that. A replica that cannot be read is quarantined and reported.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use doldam_proto::convert::block_stream::ReadBlock;
use doldam_proto::frame::header::{FrameHeader, FrameKind};
use doldam_proto::limits::{FRAME_PAYLOAD_BYTES, GROUP_BYTES};
use doldam_proto::wire;
use doldam_runtime::connection::{BlockConnection, StreamError};
use doldam_runtime::shares::Holder;
use prost::Message;
use tracing::{debug, info};

use super::failure::{Code, Failure};
use super::read_ahead::{Caching, ReadAhead};
use super::serve::{After, refuse_read};
use crate::blocks::StoreError;
use crate::blocks::format::sidecar::groups_of;
use crate::blocks::read::readable::Readable;
use crate::engine::replica::ReplicaKey;
use crate::metrics::Operation;
use crate::node::Node;
use doldam_runtime::tasks::{run_blocking, with_causes};

/// Why a read did not finish.
enum ReadAbort {
    /// It failed before anything was sent, so the connection stays usable.
    Refused(Failure),
    /// The rest of the replica cannot be read.
    Failed(StoreError),
    /// The reader disconnected, which it may do at any time.
    ReaderGone(StreamError),
}

/// A range of a replica, aligned to checksum groups, with the hashes that prove it belongs to the block.
pub(crate) struct Prepared {
    pub(crate) readable: Readable,
    /// The block length for which the proof was built.
    block_length: u64,
    pub(crate) range: Range<u64>,
    pub(crate) proof: BytesMut,
}

/// Serves a request to read one range of a block.
pub(crate) async fn serve_read(
    node: &Arc<Node>,
    connection: &mut BlockConnection,
    request: ReadBlock,
    user: Option<&Holder>,
) -> After {
    let key = ReplicaKey { block: request.id, generation: request.generation };
    let started = node.seams.clock.now();
    let slot = node.streams.for_read(user);
    let sent = match prepare_anywhere(node, key, request).await {
        Ok(prepared) => send(node, connection, prepared, request.values_only, slot.is_some()).await,
        Err(failure) => Err(ReadAbort::Refused(failure)),
    };
    match sent {
        Ok(()) => {
            let took: Duration = node.seams.clock.now().saturating_sub(started);
            node.metrics.request(Operation::Read, None);
            node.metrics.served(Operation::Read, took);
            After::Next
        }
        Err(ReadAbort::Refused(failure)) => {
            node.metrics.request(Operation::Read, Some(failure.code));
            refuse_read(node, connection, &failure).await
        }
        Err(ReadAbort::ReaderGone(cause)) => {
            node.metrics.request(Operation::Read, Some(Code::Unspecified));
            debug!(%key, cause = with_causes(&cause), "the reader disconnected");
            After::Close
        }
        Err(ReadAbort::Failed(failure)) => {
            let failure = Failure::from(failure);
            node.metrics.request(Operation::Read, Some(failure.code));
            info!(%key, peer = connection.peer(), %failure, "read ended early");
            send_error(node, connection, &failure).await
        }
    }
}

/// Opens the block and calls [`prepare`]. This uses a blocking thread for an open block found at startup, whose hashes
/// must first be computed by reading it.
pub(crate) async fn prepare_anywhere(
    node: &Arc<Node>,
    key: ReplicaKey,
    request: ReadBlock,
) -> Result<Prepared, Failure> {
    let readable = open(node, key, &request)?;
    if readable.is_known() {
        return prepare(node, readable, &request);
    }
    let node = Arc::clone(node);
    let prepared = run_blocking(move || prepare(&node, readable, &request)).await;
    prepared.map_err(|_panicked| Failure::here(Code::Disk, "reading an open block failed"))?
}

fn open(node: &Node, key: ReplicaKey, request: &ReadBlock) -> Result<Readable, StoreError> {
    match request.block_length {
        Some(length) => node.store.open_to_read(key, length),
        None => Ok(Readable::Whole(Arc::new(node.store.open(key)?))),
    }
}

/// Validates the requested range, and reads the hashes that the reader needs to verify it.
fn prepare(node: &Node, readable: Readable, request: &ReadBlock) -> Result<Prepared, Failure> {
    let block_length = request.block_length.unwrap_or_else(|| readable.length());
    let asked = request.offset + request.length;
    if asked > block_length {
        let message =
            format!("bytes up to {asked} were requested, but the block has {block_length}");
        return Err(Failure::here(Code::BadRequest, message));
    }
    let start = request.offset / GROUP_BYTES * GROUP_BYTES;
    let end = asked.next_multiple_of(GROUP_BYTES).min(block_length);
    let proof = readable.proof(block_length, (start / GROUP_BYTES) as usize..groups_of(end));
    let proof = proof.map_err(|failure| node.store.judge(&readable, failure))?;
    Ok(Prepared { readable, block_length, range: start..end, proof })
}

/// Sends the response header, the proof hashes and the first frame with one system call, and then the other frames.
async fn send(
    node: &Node,
    connection: &mut BlockConnection,
    Prepared { readable, block_length, range, proof }: Prepared,
    values_only: bool,
    has_slot: bool,
) -> Result<(), ReadAbort> {
    let proof_header = FrameHeader::plain(FrameKind::Proof, proof.len()).encode();
    let kind = Some(wire::block_response::Kind::Read(wire::ReadStart {
        offset: range.start,
        byte_count: range.end - range.start,
        block_length,
        file_offset: readable.file_offset(),
        generation: readable.generation().0,
    }));
    let (start, (_, writer)) = (wire::BlockResponse { kind }, connection.halves());
    if values_only {
        writer.queue_message(&start).map_err(ReadAbort::ReaderGone)?;
        return writer
            .write_all_vectored(&[&proof_header, &proof])
            .await
            .map_err(ReadAbort::ReaderGone);
    }
    let frame_bytes = if has_slot { FRAME_PAYLOAD_BYTES as u64 } else { GROUP_BYTES };
    let mut frames =
        ReadAhead::new(node, readable, range.clone(), frame_bytes, Caching::IfRepeated);
    let first = frames.next().await.map_err(|failure| ReadAbort::Refused(failure.into()))?;
    let header = FrameHeader::data(range.start, first.len(), false).encode();
    writer.queue_message(&start).map_err(ReadAbort::ReaderGone)?;
    let parts: [&[u8]; 4] = [&proof_header, &proof, &header, first];
    writer.write_all_vectored(&parts).await.map_err(ReadAbort::ReaderGone)?;
    node.metrics.sent(first.len() as u64);
    let mut offset = range.start + first.len() as u64;
    while offset < range.end {
        let frame = frames.next().await.map_err(ReadAbort::Failed)?;
        let header = FrameHeader::data(offset, frame.len(), false).encode();
        writer.write_all_vectored(&[&header, frame]).await.map_err(ReadAbort::ReaderGone)?;
        offset += frame.len() as u64;
        node.metrics.sent(frame.len() as u64);
    }
    Ok(())
}

/// Sends an error frame to abort a read in progress. The connection cannot be reused afterwards.
async fn send_error(node: &Node, connection: &mut BlockConnection, failure: &Failure) -> After {
    let payload = failure.to_wire(&node.membership).encode_to_vec();
    let header = FrameHeader::plain(FrameKind::Error, payload.len()).encode();
    match connection.write_all_vectored(&[&header, &payload]).await {
        Ok(()) => After::Linger,
        Err(_the_reader_is_gone) => After::Close,
    }
}

#[cfg(test)]
mod tests;
