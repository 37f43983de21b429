//! Finds out which datanode of a silent pipeline is the one that is stuck.
//!
//! A pipeline may be silent for a good reason (a slow disk syncs a block) or because a node in it is frozen or cut
//! off, and its first node may know no better. So each is connected to once more: who does not greet though others do
//! is to blame ([`stall_detector`](crate::engine::stall_detector)), and if all do, waiting goes on.

use doldam_proto::block::AllocatedBlock;
use doldam_proto::node::NodeAddress;
use doldam_runtime::connection::StreamError;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, timeout_at};

use super::{StreamFailure, Streams, with_causes};
use crate::engine::stall_detector::Answers;

/// The first datanode of the block's pipeline that turns out not to answer; `None` if all do, or it cannot be told.
pub(super) async fn find_stuck(streams: &Streams, block: &AllocatedBlock) -> Option<StreamFailure> {
    let asked_at = Instant::now();
    let mut answers = Answers::default();
    let mut waiting: Vec<&NodeAddress> = block.targets.iter().collect();
    let asking = |node| async move { (node, probe(streams, node).await) };
    let mut probes: FuturesUnordered<_> = block.targets.iter().map(asking).collect();
    loop {
        let limit = answers.limit();
        match timeout_at(asked_at + limit, probes.next()).await {
            Ok(None) => return None,
            Ok(Some((node, Ok(())))) => {
                answers.answered(asked_at.elapsed());
                waiting.retain(|other| other.id != node.id);
            }
            Ok(Some((node, Err(cause)))) => return Some(stuck(node, cause)),
            Err(_elapsed) if !answers.is_proof(asked_at.elapsed()) => return None,
            Err(_elapsed) => {
                let node = *waiting.first()?;
                return Some(stuck(node, format!("{node} did not respond within {limit:?}")));
            }
        }
    }
}

fn stuck(node: &NodeAddress, cause: String) -> StreamFailure {
    StreamFailure { node: Some(node.id), cause, stuck: true, ..StreamFailure::default() }
}

/// A datanode greets whoever connects, also while a disk holds up the threads that carry blocks.
///
/// # Errors
/// If it cannot be reached.
async fn probe(streams: &Streams, node: &NodeAddress) -> Result<(), String> {
    let asked = streams.pool.ping(&node.address);
    match asked.await {
        // That says nothing about the datanode.
        Err(error) if error.is_out_of_descriptors() => Ok(()),
        Err(error @ (StreamError::Connect { .. } | StreamError::TimedOut { .. })) => {
            Err(with_causes(&error))
        }
        // It may refuse to talk, but it is alive.
        Ok(()) | Err(_) => Ok(()),
    }
}
