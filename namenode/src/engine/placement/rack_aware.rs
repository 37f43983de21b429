//! HDFS's rule: the first replica near the writer, the second on another rack, the third on the rack of the second,
//! the rest spread. One rack can fail without loss, and a write crosses between racks only once.

use std::collections::BTreeMap;

use doldam_proto::id::NodeId;

use super::{Candidate, PlacementPolicy, PlacementRequest, SeededRng};
use crate::engine::cluster::Cluster;

/// The rule for people.
pub const RULE: &str = "the first replica goes to the writer's own datanode if it is one, the second to another rack, \
                        the third beside the second, the others where the fewest are; among equals free room counts";

/// The policy of this module.
#[derive(Debug, Clone, Copy, Default)]
pub struct RackAware;

impl PlacementPolicy for RackAware {
    fn choose(
        &self,
        cluster: &Cluster,
        mut candidates: Vec<Candidate<'_>>,
        request: &PlacementRequest<'_>,
        rng: &mut SeededRng,
    ) -> Vec<NodeId> {
        let mut racks: Vec<&str> = request.holders.iter().map(|id| cluster.rack(*id)).collect();
        let is_new_block = racks.is_empty();
        let mut chosen = Vec::new();
        while chosen.len() < request.replicas {
            let wish = match racks.as_slice() {
                [] => NodePreference::Host(request.client_host),
                [first] => NodePreference::NotRack(first),
                [first, second] if is_new_block && first != second => NodePreference::Rack(second),
                _ => NodePreference::Spread,
            };
            let Some(index) = pick(cluster, &candidates, &racks, wish, rng) else { break };
            let candidate = candidates.swap_remove(index);
            racks.push(candidate.rack);
            chosen.push(candidate.node);
        }
        chosen
    }
}

/// What the next node should be like; if none is, any will do.
#[derive(Debug, Clone, Copy)]
enum NodePreference<'a> {
    Host(&'a str),
    NotRack(&'a str),
    Rack(&'a str),
    /// On a rack with as few replicas as possible.
    Spread,
}

fn pick(
    cluster: &Cluster,
    candidates: &[Candidate<'_>],
    racks: &[&str],
    wish: NodePreference<'_>,
    rng: &mut SeededRng,
) -> Option<usize> {
    let fewest = match wish {
        NodePreference::Spread => fewest_on_a_rack(candidates, racks),
        NodePreference::Host(_) | NodePreference::NotRack(_) | NodePreference::Rack(_) => 0,
    };
    let suits = |candidate: &Candidate<'_>| match wish {
        NodePreference::Host(host) => cluster.is_on_host(candidate.node, host),
        NodePreference::NotRack(rack) => candidate.rack != rack,
        NodePreference::Rack(rack) => candidate.rack == rack,
        NodePreference::Spread => on_rack(racks, candidate.rack) == fewest,
    };
    let weight = |candidate: &Candidate<'_>| if suits(candidate) { candidate.weight() } else { 0 };
    let drawn = rng.weighted(candidates.iter().map(weight));
    drawn.or_else(|| rng.weighted(candidates.iter().map(Candidate::weight)))
}

fn on_rack(racks: &[&str], rack: &str) -> usize {
    racks.iter().filter(|other| **other == rack).count()
}

fn fewest_on_a_rack(candidates: &[Candidate<'_>], racks: &[&str]) -> usize {
    let per_rack: BTreeMap<&str, usize> =
        candidates.iter().map(|each| (each.rack, on_rack(racks, each.rack))).collect();
    per_rack.into_values().min().unwrap_or(0)
}
