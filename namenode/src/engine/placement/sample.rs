//! Places a block on a random sample of a large cluster, at a cost that does not depend on its size.
//!
//! The result counts only if it is complete, shares no host and spans two racks where there are two. Otherwise the
//! caller examines all datanodes, so sampling never refuses a block or confines it to one host or rack.

use std::iter::repeat_n;

use doldam_proto::id::NodeId;
use doldam_runtime::limit::Limit;

use super::stripe::stays;
use super::{PlacementPolicy, PlacementRequest, SeededRng, explain};
use crate::engine::cluster::capacity::ReservedSpace;
use crate::engine::cluster::{Cluster, Node};

/// How many datanodes are drawn for a single target. A cluster of up to this many is not sampled.
const SAMPLE: Limit = Limit::new("namenode.placement_sample", FULL_SAMPLE);
const FULL_SAMPLE: usize = 32;
/// How often a rack is drawn, in proportion to its datanodes.
const RACKS: usize = 6;
/// How many datanodes are drawn from it each time.
const NODES_PER_RACK: usize = 4;
/// With fewer eligible datanodes in the sample, their weights would hardly matter.
const CANDIDATES_MIN: usize = 6;
/// The same for a single target. A stripe may leave only one rack in three.
const TARGETS_MIN: usize = 4;

/// Shrinks `count` together with the sample, or a simulated cluster would reject every sample.
fn scaled(count: usize) -> usize {
    (count * SAMPLE.get()).div_ceil(FULL_SAMPLE)
}

/// Returns how many datanodes of a [`scattered`] sample must be suitable.
pub(crate) fn targets_min() -> usize {
    scaled(TARGETS_MIN)
}

/// Draws the datanodes among which a single target is sought, and adds `also`. Returns `None` in a small cluster.
pub(crate) fn scattered<'a>(
    cluster: &'a Cluster,
    also: Option<NodeId>,
    rng: &mut SeededRng,
) -> Option<Vec<&'a Node>> {
    if cluster.size() <= SAMPLE.get() {
        return None;
    }
    let index = cluster.index();
    let mut below = |end: usize| rng.below(end as u64) as usize;
    let draws = (0..SAMPLE.get()).map(|_| {
        let rack = &index.racks[index.rack_of_each[below(cluster.size())]];
        rack[below(rack.len())]
    });
    let mut sample: Vec<NodeId> = draws.chain(also).collect();
    sample.sort_unstable();
    sample.dedup();
    Some(sample.into_iter().filter_map(|id| cluster.node(id)).collect())
}

/// Returns the block's datanodes, or `None` if all datanodes must be examined.
pub(super) fn place(
    policy: &dyn PlacementPolicy,
    cluster: &Cluster,
    reserved: &dyn ReservedSpace,
    request: &PlacementRequest<'_>,
    rng: &mut SeededRng,
) -> Option<Vec<NodeId>> {
    if cluster.size() <= SAMPLE.get() {
        return None;
    }
    let mut sample = draw(cluster, rng);
    for host in policy.hosts().into_iter().chain([request.client_host]) {
        sample.extend(cluster.on_host(host));
    }
    sample.sort_unstable();
    sample.dedup();
    let nodes = sample.iter().filter_map(|id| cluster.node(*id));
    let candidates = explain::candidates(nodes, reserved, request);
    if candidates.len() < scaled(CANDIDATES_MIN).max(request.replicas) {
        return None;
    }
    let chosen = policy.choose(cluster, candidates, request, rng);
    let holders = request.holders.iter().filter(|id| stays(cluster, **id));
    let all: Vec<NodeId> = holders.chain(&chosen).copied().collect();
    let racks = all.len().min(cluster.summary().takers.racks()).min(2);
    (cluster.hosts(&all).len() == all.len() && cluster.racks(&all).len() >= racks).then_some(chosen)
}

/// Draws datanodes, from at least two racks if there are two.
fn draw(cluster: &Cluster, rng: &mut SeededRng) -> Vec<NodeId> {
    let index = cluster.index();
    let mut below = |end: usize| rng.below(end as u64) as usize;
    let mut racks = [0; RACKS].map(|_| index.rack_of_each[below(cluster.size())]);
    if racks == [racks[0]; RACKS] {
        racks[0] = (racks[0] + 1 + below(index.racks.len() - 1)) % index.racks.len();
    }
    let draws = racks.iter().flat_map(|rack| repeat_n(&index.racks[*rack], scaled(NODES_PER_RACK)));
    draws.map(|nodes| nodes[below(nodes.len())]).collect()
}
