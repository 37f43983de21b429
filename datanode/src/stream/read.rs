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
use doldam_proto::id::Generation;
use doldam_proto::limits::{FRAME_PAYLOAD_BYTES, GROUP_BYTES};
use doldam_proto::wire;
use doldam_proto::wire::read_block::Purpose;
use doldam_runtime::connection::{BlockConnection, StreamError};
use prost::Message;
use tracing::{debug, info};

use super::read_ahead::{Caching, ReadAhead};
use super::{After, refuse_read};
use crate::blocks::StoreError;
use crate::blocks::format::sidecar::groups_of;
use crate::blocks::read::readable::Readable;
use crate::engine::replica::ReplicaKey;
use crate::erasure::degraded_read::Rebuild;
use crate::failure::{Code, Failure};
use crate::metrics::Operation;
use crate::node::Node;
use crate::relay::Relay;
use doldam_runtime::tasks::{run_blocking, with_causes};

/// Why a read did not finish.
enum ReadAbort {
    /// It failed before anything was sent, so the connection stays usable.
    Refused(Failure),
    /// The rest of the replica cannot be read.
    Failed(Failure),
    /// The reader disconnected, which it may do at any time.
    ReaderGone(StreamError),
}

/// A range of a block, aligned to checksum groups, with the hashes that prove it belongs to the block.
pub(crate) struct Prepared {
    origin: Origin,
    /// The block length for which the proof was built.
    block_length: u64,
    pub(crate) range: Range<u64>,
    pub(crate) proof: BytesMut,
}

/// Where the bytes of a read come from.
enum Origin {
    Stored(Readable),
    Rebuilt(Box<Rebuild>),
}

/// The frames of a prepared range.
pub(crate) enum Frames<'a> {
    Stored(ReadAhead<'a>),
    /// A rebuild, with the size of its frames.
    Rebuilt(&'a Node, Box<Rebuild>, u64),
}

impl Prepared {
    /// Returns the block's offset in its file, and the generation stamp of the bytes.
    pub(crate) fn identity(&self) -> (u64, Generation) {
        match &self.origin {
            Origin::Stored(readable) => (readable.file_offset(), readable.generation()),
            Origin::Rebuilt(rebuild) => (rebuild.file_offset(), rebuild.generation()),
        }
    }

    /// Starts to read the range. A read without a memory slot gets small frames.
    pub(crate) fn into_frames(self, node: &Node, has_slot: bool, purpose: Purpose) -> Frames<'_> {
        let frame_bytes = if has_slot { FRAME_PAYLOAD_BYTES as u64 } else { GROUP_BYTES };
        match self.origin {
            Origin::Stored(readable) => {
                let caching = match &readable {
                    Readable::Whole(replica) if is_background(purpose) => {
                        Caching::for_repair(node, replica)
                    }
                    _ if purpose == Purpose::Reader => Caching::IfShort,
                    Readable::Whole(_) | Readable::Open(..) => Caching::IfRepeated,
                };
                Frames::Stored(ReadAhead::new(node, readable, self.range, frame_bytes, caching))
            }
            Origin::Rebuilt(rebuild) => Frames::Rebuilt(node, rebuild, frame_bytes),
        }
    }
}

impl Frames<'_> {
    /// Returns the next frame, or an empty slice after the end of the range. Not cancel-safe.
    pub(crate) async fn next(&mut self) -> Result<&[u8], Failure> {
        match self {
            Self::Stored(frames) => Ok(frames.next().await?),
            // Boxed, so that it does not enlarge the future of every read.
            Self::Rebuilt(node, rebuild, bytes) => Box::pin(rebuild.next(node, *bytes)).await,
        }
    }
}

/// Whether a read serves a conversion or a repair, and so yields to clients.
pub(crate) fn is_background(purpose: Purpose) -> bool {
    matches!(purpose, Purpose::Background | Purpose::Check)
}

/// Serves a request to read one range of a block.
pub(crate) async fn serve_read(
    node: &Arc<Node>,
    connection: &mut BlockConnection,
    request: ReadBlock,
    purpose: Purpose,
    relay: &Relay,
) -> After {
    let key = ReplicaKey { block: request.id, generation: request.generation };
    let started = node.seams.clock.now();
    let slot = node.streams.for_read(relay.user.as_ref());
    let prepared = match purpose {
        Purpose::Unspecified => prepare_for(node, request, relay).await,
        _ => Box::pin(prepare_member(node, request, purpose)).await,
    };
    let sent = match prepared {
        Ok(prepared) => {
            send(node, connection, prepared, request.values_only, purpose, slot.is_some()).await
        }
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
            node.metrics.request(Operation::Read, Some(failure.code));
            info!(%key, peer = connection.peer(), %failure, "read ended early");
            send_error(node, connection, &failure).await
        }
    }
}

/// Prepares a client's read: from this datanode's replica, or else by rebuilding the block from its stripe.
pub(crate) async fn prepare_for(
    node: &Arc<Node>,
    request: ReadBlock,
    relay: &Relay,
) -> Result<Prepared, Failure> {
    let failure = match prepare_stored(node, request).await {
        Err(failure) if !matches!(failure.code, Code::BadRequest | Code::Busy) => failure,
        prepared => return prepared,
    };
    let Some(block_length) = request.block_length else { return Err(failure) };
    let key = ReplicaKey { block: request.id, generation: request.generation };
    let range = in_groups(&request, block_length)?;
    let rebuild = Box::pin(Rebuild::begin(node, key, block_length, range.clone(), relay)).await?;
    let (rebuild, proof) = rebuild.ok_or(failure)?;
    Ok(Prepared { origin: Origin::Rebuilt(Box::new(rebuild)), block_length, range, proof })
}

/// Prepares another datanode's read of a stripe's member. It is never rebuilt, or rebuilds could wait for each other.
async fn prepare_member(
    node: &Arc<Node>,
    request: ReadBlock,
    purpose: Purpose,
) -> Result<Prepared, Failure> {
    node.degraded_reads.enable();
    if purpose == Purpose::Check {
        let key = ReplicaKey { block: request.id, generation: request.generation };
        let store = Arc::clone(&node.store);
        let synced = run_blocking(move || store.deferred_syncs.settle(key)).await;
        synced.map_err(|_panicked| Failure::here(Code::Disk, "syncing a replica failed"))??;
    }
    prepare_stored(node, request).await
}

/// Opens the block and calls [`prepare`]. This uses a blocking thread for an open block found at startup, whose hashes
/// must first be computed by reading it.
async fn prepare_stored(node: &Arc<Node>, request: ReadBlock) -> Result<Prepared, Failure> {
    let key = ReplicaKey { block: request.id, generation: request.generation };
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
        Some(length) => node.store.replicas.open_to_read(key, length),
        None => Ok(Readable::Whole(Arc::new(node.store.replicas.open(key)?))),
    }
}

/// Validates the requested range, and extends it to checksum group boundaries.
fn in_groups(request: &ReadBlock, block_length: u64) -> Result<Range<u64>, Failure> {
    let asked = request.offset + request.length;
    if asked > block_length {
        let message =
            format!("bytes up to {asked} were requested, but the block has {block_length}");
        return Err(Failure::here(Code::BadRequest, message));
    }
    let start = request.offset / GROUP_BYTES * GROUP_BYTES;
    let end = asked.next_multiple_of(GROUP_BYTES).min(block_length);
    Ok(start..end)
}

/// Reads the hashes that the reader needs to verify the requested range.
fn prepare(node: &Node, readable: Readable, request: &ReadBlock) -> Result<Prepared, Failure> {
    let block_length = request.block_length.unwrap_or_else(|| readable.length());
    let range = in_groups(request, block_length)?;
    let proof = readable.proof(block_length, groups_of(range.start)..groups_of(range.end));
    let proof = proof.map_err(|failure| node.store.replicas.judge(&readable, failure))?;
    Ok(Prepared { origin: Origin::Stored(readable), block_length, range, proof })
}

/// Sends the response header, the proof hashes and the first frame with one system call, and then the other frames.
async fn send(
    node: &Node,
    connection: &mut BlockConnection,
    mut prepared: Prepared,
    values_only: bool,
    purpose: Purpose,
    has_slot: bool,
) -> Result<(), ReadAbort> {
    let (range, proof) = (prepared.range.clone(), std::mem::take(&mut prepared.proof));
    let (file_offset, generation) = prepared.identity();
    let proof_header = FrameHeader::plain(FrameKind::Proof, proof.len()).encode();
    let kind = Some(wire::block_response::Kind::Read(wire::ReadStart {
        offset: range.start,
        byte_count: range.end - range.start,
        block_length: prepared.block_length,
        file_offset,
        generation: generation.0,
    }));
    let (start, (_, writer)) = (wire::BlockResponse { kind }, connection.halves());
    if values_only {
        writer.queue_message(&start).map_err(ReadAbort::ReaderGone)?;
        return writer
            .write_all_vectored(&[&proof_header, &proof])
            .await
            .map_err(ReadAbort::ReaderGone);
    }
    let mut frames = prepared.into_frames(node, has_slot, purpose);
    let first = frames.next().await.map_err(ReadAbort::Refused)?;
    let header = FrameHeader::data(range.start, first.len(), false).encode();
    writer.queue_message(&start).map_err(ReadAbort::ReaderGone)?;
    let parts: [&[u8]; 4] = [&proof_header, &proof, &header, first];
    writer.write_all_vectored(&parts).await.map_err(ReadAbort::ReaderGone)?;
    node.metrics.sent(first.len() as u64);
    let mut offset = range.start + first.len() as u64;
    while offset < range.end {
        let began = is_background(purpose).then(|| node.seams.clock.now());
        let frame = frames.next().await.map_err(ReadAbort::Failed)?;
        if let Some(began) = began {
            // Only the time to read counts. The datanode that derives also pauses, which would be paid for twice.
            let (bytes, took) = (frame.len() as u64, node.seams.clock.now().saturating_sub(began));
            let share = node.config.repair_share();
            let pause = share.pause_after(bytes, took, node.has_clients(), node.repairs.sending());
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
        }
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
