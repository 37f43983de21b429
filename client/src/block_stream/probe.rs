//! Finds the stuck datanode in an unresponsive pipeline.
//!
//! A pipeline may be silent for a good reason, such as a slow disk sync, or because one of its datanodes is frozen or
//! partitioned. Its first datanode may not know which. So the client opens a new connection to each datanode. A
//! datanode that does not complete the handshake while the others do is blamed
//! ([`stall_detector`](crate::engine::stall_detector)). If all of them respond, the client keeps waiting.

use doldam_proto::block::AllocatedBlock;
use doldam_proto::node::NodeAddress;
use doldam_runtime::connection::StreamError;
use doldam_runtime::tasks::with_causes;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, timeout_at};

use super::{StreamFailure, Streams};
use crate::engine::stall_detector::ProbeResponses;

/// Probes all datanodes of the block's pipeline, and returns a failure for the first unresponsive one. Returns `None`
/// if all respond or the result is inconclusive.
pub(super) async fn find_stuck(streams: &Streams, block: &AllocatedBlock) -> Option<StreamFailure> {
    let asked_at = Instant::now();
    let mut answers = ProbeResponses::default();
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
            Err(_elapsed) if !answers.is_conclusive(asked_at.elapsed()) => return None,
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

/// Checks that a datanode completes the connection handshake, which it does even while a slow disk blocks its data
/// transfer threads.
///
/// # Errors
/// Fails if the datanode cannot be reached.
async fn probe(streams: &Streams, node: &NodeAddress) -> Result<(), String> {
    let asked = streams.pool.ping(&node.address);
    match asked.await {
        // This process has run out of file descriptors, which is not the datanode's fault.
        Err(error) if error.is_out_of_descriptors() => Ok(()),
        Err(error @ (StreamError::Connect { .. } | StreamError::TimedOut { .. })) => {
            Err(with_causes(&error))
        }
        // The datanode may have rejected the handshake, but it is alive.
        Ok(()) | Err(_) => Ok(()),
    }
}
