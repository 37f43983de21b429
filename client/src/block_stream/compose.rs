//! Asks a datanode to build a replica of a new block from data that is already in the cluster.

use bytes::Bytes;
use doldam_proto::block::BlockCommit;
use doldam_proto::convert::block_stream::{BlockOperation, BlockRequest};
use doldam_proto::convert::compose::{BlockPiece, BlockPieces, ComposeBlock};
use doldam_proto::digest::{ChainingValue, FileDigest};
use doldam_proto::id::{BlockId, Generation};
use doldam_proto::limits::BLOCK_PIECES_MAX;
use doldam_proto::node::NodeAddress;
use doldam_proto::wire::block_request::Operation;
use doldam_proto::wire::{self, block_response::Kind};

use super::patch::{Patched, try_patch};
use super::{StreamFailure, Streams, retry_while_busy};
use crate::engine::write_pipeline::BUSY_TIMEOUT;
use crate::write::driver::OpenWrite;

/// The identity of the block to build.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NewBlock {
    pub(crate) id: BlockId,
    pub(crate) generation: Generation,
    pub(crate) index: u32,
}

/// How a block is built.
#[derive(Clone, Copy)]
pub(crate) enum Recipe<'a> {
    /// From these pieces of existing blocks.
    Pieces(&'a [BlockPiece]),
    Patch(Patched<'a>),
}

/// Asks `node` to build `block`. Returns the commit (the block's length, hash and locations) to send to the namenode.
pub(crate) async fn compose_block(
    streams: &Streams,
    write: &OpenWrite,
    node: &NodeAddress,
    block: NewBlock,
    recipe: Recipe<'_>,
) -> Result<BlockCommit, StreamFailure> {
    let attempt = || async move {
        match recipe {
            Recipe::Pieces(pieces) => try_compose(streams, write, node, block, pieces).await,
            Recipe::Patch(patched) => try_patch(streams, write, node, block, patched).await,
        }
    };
    retry_while_busy(BUSY_TIMEOUT, attempt).await
}

async fn try_compose(
    streams: &Streams,
    write: &OpenWrite,
    node: &NodeAddress,
    block: NewBlock,
    pieces: &[BlockPiece],
) -> Result<BlockCommit, StreamFailure> {
    let length: u64 = pieces.iter().map(|piece| piece.length).sum();
    let token = streams.token(block.id, Some(block.generation)).await?;
    // Fewer source ranges (pieces) fit into a message when each carries a block token.
    let per_message = if token.is_empty() { BLOCK_PIECES_MAX } else { BLOCK_PIECES_MAX / 8 };
    let mut batches = pieces.chunks(per_message).peekable();
    let mut told = 0;
    let mut next = || {
        let pieces = batches.next()?.to_vec();
        told += pieces.iter().map(|piece| piece.length).sum::<u64>();
        Some((told, BlockPieces { pieces, more: batches.peek().is_some() }))
    };
    let Some((mut due, first)) = next() else {
        return Err(StreamFailure::protocol("an empty block was requested"));
    };
    let request = compose_request(streams, write, block, first, token).await?;
    let (mut connection, mut response) = streams
        .pool
        .expecting(node.id)
        .request::<wire::BlockResponse>(&node.address, &request)
        .await?;
    // The datanode reports progress while it copies, but its final disk sync may take as long as `sync_timeout`.
    connection.halves().0.set_progress_deadline(streams.sync_timeout);
    loop {
        match response.kind {
            Some(Kind::Progress(progress)) if progress.received >= due => {
                if let Some((then_due, pieces)) = next() {
                    due = then_due;
                    let mut pieces = wire::BlockPieces::from(pieces);
                    add_tokens(streams, &mut pieces.pieces).await?;
                    connection.send_message(&pieces).await?;
                }
            }
            Some(Kind::Progress(_)) => {}
            Some(Kind::Done(done)) => {
                connection.put_back();
                return commit_of(&done, node, block, length);
            }
            Some(Kind::Failure(failure)) => return Err(failure.into()),
            Some(Kind::Read(_)) | None => {
                return Err(StreamFailure::protocol("sent an unexpected response"));
            }
        }
        response = connection.recv_message().await?;
    }
}

pub(super) async fn compose_request(
    streams: &Streams,
    write: &OpenWrite,
    block: NewBlock,
    pieces: BlockPieces,
    token: Bytes,
) -> Result<wire::BlockRequest, StreamFailure> {
    let operation = BlockOperation::Compose(ComposeBlock {
        id: block.id,
        generation: block.generation,
        file_offset: u64::from(block.index) * write.block_bytes.get(),
        block_bytes: write.block_bytes,
        // Each datanode builds its replica independently and may be the only one to finish in time. So every datanode
        // syncs its replica if the durability level requires at least one synced replica.
        sync: write.durability.syncs_at(0),
        pieces,
    });
    let request = BlockRequest { trace: write.trace.as_str().to_owned(), operation };
    let mut request = wire::BlockRequest { token, ..request.into() };
    if let Some(Operation::Compose(wire::ComposeBlock { pieces: Some(pieces), .. })) =
        &mut request.operation
    {
        add_tokens(streams, &mut pieces.pieces).await?;
    }
    Ok(request)
}

pub(super) async fn add_tokens(
    streams: &Streams,
    pieces: &mut [wire::BlockPiece],
) -> Result<(), StreamFailure> {
    for piece in pieces {
        if let Some(source) = &mut piece.source {
            source.token = streams.token(BlockId(source.block_id), None).await?;
        }
    }
    Ok(())
}

pub(super) fn commit_of(
    done: &wire::WriteDone,
    node: &NodeAddress,
    block: NewBlock,
    length: u64,
) -> Result<BlockCommit, StreamFailure> {
    if let Some(other) = done.replicas.iter().find(|receipt| receipt.node_id != node.id.0) {
        return Err(StreamFailure::protocol(format!(
            "its address leads to datanode {}",
            other.node_id
        )));
    }
    let chaining_value = ChainingValue::from_slice(&done.chaining_value);
    let root_value = FileDigest::from_slice(&done.root_value);
    match chaining_value {
        Some(chaining_value)
            if done.length == length && root_value.is_some() == (block.index == 0) =>
        {
            let id = block.id;
            let generation = block.generation;
            let nodes = vec![node.id];
            Ok(BlockCommit { id, generation, length, chaining_value, root_value, nodes })
        }
        Some(_) | None => Err(StreamFailure::protocol(format!(
            "built {} bytes instead of the requested {length}, or reported no hash",
            done.length
        ))),
    }
}
