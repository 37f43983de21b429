//! Starts a write at the first byte, or resumes after the bytes already stored, and opens the downstream pipeline.
//!
//! For re-replication, the first response states how much of an interrupted copy is already here.

use std::sync::Arc;

use doldam_proto::convert::block_stream::{Resume, WriteBlock};
use doldam_proto::digest::BlockTree;
use doldam_proto::id::NodeId;
use doldam_proto::node::NodeAddress;

use super::Next;
use super::forward::{self, Timeouts};
use crate::blocks::write::partial::PartialReplica;
use crate::blocks::write::takeover::Start;
use crate::engine::receive::{BlockReceiver, ExpectedReplica};
use crate::engine::replica::ReplicaKey;
use crate::failure::{Code, Failure};
use crate::node::Node;
use crate::relay::Relay;
use doldam_runtime::tasks::run_blocking;

/// A block write that is set up and ready to receive frames.
pub(crate) struct BegunWrite {
    /// The unfinalized replica being written.
    pub(crate) partial: PartialReplica,
    /// Validates the incoming frames.
    pub(crate) receiver: BlockReceiver,
}

/// Creates or resumes the local replica for a write request.
///
/// # Errors
/// Fails if a local copy has a newer generation stamp or does not match the request, or if there is not enough free
/// space.
pub(crate) async fn begin(
    node: &Arc<Node>,
    request: &WriteBlock,
    here: NodeId,
    key: ReplicaKey,
    ordered: Option<ExpectedReplica>,
) -> Result<BegunWrite, Failure> {
    let (file_offset, block_bytes) = (request.file_offset, request.block_bytes.get());
    let receiver = BlockReceiver::new(file_offset, block_bytes, ordered)?;
    if let Some(resume) = &request.resume {
        return resume_here(node, resume, here, key, file_offset, block_bytes).await;
    }
    let Some(copy) = ordered else {
        let partial = node.store.begin_write(key, file_offset, block_bytes)?;
        return Ok(BegunWrite { partial, receiver });
    };
    // Only a re-replication to a single target can resume an interrupted attempt. In a longer pipeline, a datanode
    // would have to send the next one the bytes that it lacks.
    let may_resume = request.position == 0 && request.downstream.is_empty();
    let (partial, groups) = node.store.begin_copy(key, copy.length, may_resume)?;
    if groups.is_empty() {
        return Ok(BegunWrite { partial, receiver });
    }
    let tree = BlockTree::from_full_groups(file_offset, groups, None);
    node.metrics.resumed(tree.length());
    Ok(BegunWrite { partial, receiver: BlockReceiver::resumed(tree, block_bytes, ordered)? })
}

async fn resume_here(
    node: &Arc<Node>,
    resume: &Resume,
    here: NodeId,
    key: ReplicaKey,
    file_offset: u64,
    block_bytes: u64,
) -> Result<BegunWrite, Failure> {
    if !resume.holders.contains(&here) {
        let message = format!("cannot resume {key}: datanode {here} is not listed as having it");
        return Err(Failure::here(Code::BadRequest, message));
    }
    let take = node.store.map.begin_take_over(key)?;
    node.store.map.wait_for_older_writers(key, node.config.downstream_timeout.0).await?;
    let start = Start {
        file_offset,
        length: resume.length,
        value: resume.chaining_value,
        length_max: block_bytes,
    };
    let store = Arc::clone(&node.store);
    // Use a blocking thread, because taking over the block reads from disk, and may have to read or copy all of it.
    let taken = run_blocking(move || store.take_over(take, start)).await;
    let (partial, tree) =
        taken.map_err(|_panicked| Failure::here(Code::Disk, "resuming a block failed"))??;
    Ok(BegunWrite { partial, receiver: BlockReceiver::resumed(tree, block_bytes, None)? })
}

/// Connects to the next datanode of the pipeline, if there is one. If it has the block's prefix, it is asked to resume
/// after it. Otherwise it gets the prefix from this datanode.
///
/// # Errors
/// Fails if that datanode is unreachable. The failure names it.
pub(crate) async fn open_next(
    node: &Node,
    request: WriteBlock,
    relay: &Relay,
) -> Result<Option<Next>, Failure> {
    let mut downstream = request.downstream.into_iter();
    let Some(address) = downstream.next() else { return Ok(None) };
    let downstream: Vec<NodeAddress> = downstream.collect();
    let timeouts = Timeouts::of(&node.config, downstream.len());
    let resume = request.resume.filter(|resume| resume.holders.contains(&address.id));
    let has = resume.as_ref().map_or(0, |resume| resume.length);
    let request = WriteBlock { downstream, position: request.position + 1, resume, ..request };
    let connection = forward::open(node, &address, request, relay).await?;
    Ok(Some(Next { address, connection, timeouts, has }))
}

#[cfg(test)]
mod tests;
