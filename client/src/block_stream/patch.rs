//! Asks a datanode to build a replica of a changed block.

use doldam_proto::block::BlockCommit;
use doldam_proto::convert::block_stream::{BlockOperation, BlockRequest};
use doldam_proto::convert::compose::BlockPiece;
use doldam_proto::convert::patch::PatchBlock;
use doldam_proto::node::NodeAddress;
use doldam_proto::wire::block_request::Operation;
use doldam_proto::wire::{self, block_response::Kind};
use doldam_runtime::connection::BlockConnection;
use doldam_runtime::tasks::with_causes;

use super::compose::{NewBlock, add_tokens, commit_of};
use super::{StreamFailure, Streams};
use crate::patch::BlockChanges;
use crate::write::driver::OpenWrite;

/// What a changed block is built from.
#[derive(Clone, Copy)]
pub(crate) struct Patched<'a> {
    pub(crate) base: Option<&'a BlockPiece>,
    pub(crate) changes: &'a BlockChanges,
    /// Whether the datanode must verify and copy all of `base`.
    pub(crate) must_copy: bool,
}

/// Makes one attempt to have `node` build `block`, and returns its commit.
pub(super) async fn try_patch(
    streams: &Streams,
    write: &OpenWrite,
    node: &NodeAddress,
    block: NewBlock,
    patched: Patched<'_>,
) -> Result<BlockCommit, StreamFailure> {
    let Patched { base, changes, must_copy } = patched;
    let operation = BlockOperation::Patch(PatchBlock {
        id: block.id,
        generation: block.generation,
        file_offset: u64::from(block.index) * write.block_bytes.get(),
        block_bytes: write.block_bytes,
        length: changes.length,
        base: base.cloned(),
        changed_bytes: changes.changed_bytes(),
        must_copy,
    });
    let token = streams.token(block.id, Some(block.generation)).await?;
    let request = BlockRequest { trace: write.trace.as_str().to_owned(), operation };
    let mut request = wire::BlockRequest { token, ..request.into() };
    if let Some(Operation::Patch(patch)) = &mut request.operation {
        add_tokens(streams, patch.base.as_mut_slice()).await?;
    }
    let pool = streams.pool.expecting(node.id);
    let (mut connection, mut response) =
        pool.request::<wire::BlockResponse>(&node.address, &request).await?;
    let mut unsent = None;
    if let Some(Kind::Progress(_)) = response.kind {
        // The datanode may copy the old block before it reads, and it syncs before it responds.
        let (reader, writer) = connection.halves();
        reader.set_progress_deadline(streams.sync_timeout);
        writer.set_progress_deadline(streams.sync_timeout);
        unsent = send_changes(&mut connection, changes).await?;
    }
    loop {
        match response.kind {
            Some(Kind::Progress(_)) => {}
            Some(Kind::Done(done)) if unsent.is_none() => {
                connection.put_back();
                return commit_of(&done, node, block, changes.length);
            }
            Some(Kind::Failure(failure)) => return Err(failure.into()),
            Some(Kind::Done(_) | Kind::Read(_)) | None => {
                return Err(StreamFailure::protocol("sent an unexpected response"));
            }
        }
        let next = connection.recv_message().await;
        response = next.map_err(|error| unsent.take().unwrap_or_else(|| error.into()))?;
    }
}

/// Returns the failure of the connection, if any. The datanode may have sent its cause.
async fn send_changes(
    connection: &mut BlockConnection,
    changes: &BlockChanges,
) -> Result<Option<StreamFailure>, StreamFailure> {
    let mut from = 0;
    loop {
        let read = changes.batch(from).await;
        let (batch, bytes) = read.map_err(|error| StreamFailure::protocol(with_causes(&error)))?;
        let next = batch.ranges.last().filter(|_| batch.more).map(|range| range.end);
        connection.halves().1.queue_message(&wire::PatchRanges::from(batch))?;
        let sent = connection.write_all_vectored(&[&bytes]).await;
        match (sent, next) {
            (Err(error), _) => return Ok(Some(error.into())),
            (Ok(()), None) => return Ok(None),
            (Ok(()), Some(next)) => from = next,
        }
    }
}
