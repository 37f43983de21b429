//! HDFS's default placement policy: the first replica near the writer, the second on another rack, the third on the
//! rack of the second, and the rest spread evenly. One rack can fail without data loss, and a write crosses between
//! racks only once.
//!
//! Spreading over hosts takes priority: a host gets a second replica only when every candidate's host has one.

use doldam_proto::id::NodeId;

use super::{Candidate, PlacementPolicy, PlacementRequest, SeededRng};
use crate::engine::cluster::Cluster;
use crate::engine::cluster::topology::Location;

/// A description of the policy, which `doldam explain` prints.
pub const RULE: &str = "the first replica goes to the writer's local datanode if there is one, the second to another \
    rack, the third to the rack of the second, and the rest to the racks with the fewest replicas; replicas share a \
    host only if no other host is available; free space breaks ties";

/// The rack-aware placement policy.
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
        // A replica on a dead or draining datanode is about to be replaced, so its rack and host are free again.
        let stays = |id: &&NodeId| {
            let mode = cluster.mode(**id);
            !mode.is_draining() && (cluster.standing(**id).is_present() || mode.is_maintenance())
        };
        let mut taken: Vec<Location<'_>> =
            request.holders.iter().filter(stays).map(|id| cluster.location(*id)).collect();
        let is_new_block = request.holders.is_empty();
        let mut chosen = Vec::new();
        while chosen.len() < request.replicas {
            let wish = match taken.as_slice() {
                [] => NodePreference::Host(request.client_host),
                [first] => NodePreference::NotRack(first.rack),
                [first, second] if is_new_block && first.rack != second.rack => {
                    NodePreference::Rack(second.rack)
                }
                _ => NodePreference::Spread,
            };
            let Some(index) = pick(cluster, &candidates, &taken, wish, rng) else { break };
            let candidate = candidates.swap_remove(index);
            taken.push(candidate.location);
            chosen.push(candidate.node);
        }
        chosen
    }
}

/// The preferred location of the next replica. If no candidate matches, the preference is ignored.
#[derive(Debug, Clone, Copy)]
enum NodePreference<'a> {
    Host(&'a str),
    NotRack(&'a str),
    Rack(&'a str),
    /// On a rack with as few replicas as possible.
    Spread,
}

/// Returns the index of the next target. It is on a host with the fewest replicas, and matches `wish` if possible.
fn pick(
    cluster: &Cluster,
    candidates: &[Candidate<'_>],
    taken: &[Location<'_>],
    wish: NodePreference<'_>,
    rng: &mut SeededRng,
) -> Option<usize> {
    let on_host = |each: &Candidate<'_>| taken.iter().filter(|at| **at == each.location).count();
    let on_rack =
        |each: &Candidate<'_>| taken.iter().filter(|at| at.rack == each.location.rack).count();
    let (fewest_on_host, fewest_on_rack) =
        candidates.iter().map(|each| (on_host(each), on_rack(each))).min()?;
    let suits = |candidate: &Candidate<'_>| match wish {
        NodePreference::Host(host) => cluster.is_on_host(candidate.node, host),
        NodePreference::NotRack(rack) => candidate.location.rack != rack,
        NodePreference::Rack(rack) => candidate.location.rack == rack,
        NodePreference::Spread => on_rack(candidate) == fewest_on_rack,
    };
    let eligible =
        |each: &Candidate<'_>| if on_host(each) == fewest_on_host { each.weight() } else { 0 };
    let preferred = |each: &Candidate<'_>| if suits(each) { eligible(each) } else { 0 };
    let drawn = rng.weighted(candidates.iter().map(preferred));
    drawn.or_else(|| rng.weighted(candidates.iter().map(eligible)))
}
