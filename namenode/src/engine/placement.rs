//! Block placement: chooses the datanodes for a block's replicas.
//!
//! First, every node that cannot take the block is excluded, with a reason ([`explain`]). Then a [`policy`] chooses
//! among the rest. If there are fewer nodes than requested replicas, the result is shorter. Placement fails only if no
//! node is left. The random number generator is an argument, so the result is deterministic.
//!
//! In a large cluster, a [`sample`] of the nodes is tried first.

pub mod explain;
pub(crate) mod favoured;
pub mod policy;
pub mod rack_aware;
pub mod rejoin;
pub mod rng;
pub(crate) mod sample;
pub mod stripe;

use doldam_proto::error::PlacementRejection;
use doldam_proto::id::NodeId;

pub use policy::{Candidate, PlacementPolicy};
pub use rack_aware::RackAware;
pub use rng::SeededRng;

use super::cluster::Cluster;
use super::cluster::capacity::ReservedSpace;

/// The free space with which a datanode is offered the first block of a file of unknown length.
pub const SMALL_BYTES: u64 = 64 << 10;

/// A request for datanodes to store one block.
#[derive(Debug, Clone, Copy, Default)]
pub struct PlacementRequest<'a> {
    /// The number of datanodes to choose.
    pub replicas: usize,
    /// The free space that each node must have, in bytes.
    pub bytes: u64,
    /// The writer's host; empty if it is unknown or irrelevant.
    pub client_host: &'a str,
    /// The nodes that must not be chosen.
    pub excluded: &'a [NodeId],
    /// The nodes that already have the block. They are not chosen again, but count when replicas are spread over racks
    /// and hosts.
    pub holders: &'a [NodeId],
}

/// Chooses up to `request.replicas` distinct nodes, in pipeline order.
///
/// # Errors
/// If no node is eligible, returns the reason for each. The list is empty if no node has ever registered.
pub fn place(
    policy: &dyn PlacementPolicy,
    cluster: &Cluster,
    reserved: &dyn ReservedSpace,
    request: &PlacementRequest<'_>,
    rng: &mut SeededRng,
) -> Result<Vec<NodeId>, Vec<PlacementRejection>> {
    if let Some(chosen) = sample::place(policy, cluster, reserved, request, rng) {
        return Ok(chosen);
    }
    let candidates = explain::candidates(cluster.nodes(), reserved, request);
    if candidates.is_empty() {
        return Err(explain::refusals(cluster, reserved, request, &[]));
    }
    Ok(policy.choose(cluster, candidates, request, rng))
}

/// Adds nodes with [`SMALL_BYTES`] of free space to those that [`place`] has `chosen`, for a block that may be small.
/// If it outgrows a node, that node refuses it, and the writer continues on the others.
///
/// # Errors
/// If there is no node at all, returns the reason for each.
pub fn add_small(
    policy: &dyn PlacementPolicy,
    cluster: &Cluster,
    reserved: &dyn ReservedSpace,
    request: &PlacementRequest<'_>,
    mut chosen: Vec<NodeId>,
    rng: &mut SeededRng,
) -> Result<Vec<NodeId>, Vec<PlacementRejection>> {
    let holders = [request.holders, &chosen].concat();
    let rest = PlacementRequest {
        replicas: request.replicas - chosen.len(),
        bytes: request.bytes.min(SMALL_BYTES),
        holders: &holders,
        ..*request
    };
    match place(policy, cluster, reserved, &rest, rng) {
        Ok(more) => chosen.extend(more),
        Err(refusals) if chosen.is_empty() => return Err(refusals),
        Err(_) => {}
    }
    Ok(chosen)
}

#[cfg(test)]
mod hosts_test;
#[cfg(test)]
mod large_test;
#[cfg(test)]
mod tests;
