//! Chooses the target of a copy.
//!
//! A large cluster tries a random sample first, and keeps only those of its datanodes that need no compromise. If too
//! few remain, all datanodes are examined. So sampling never defers a block that a datanode could take, except behind
//! the running copies of several others, and never places it worse.

use doldam_proto::id::NodeId;

use super::Replication;
use crate::engine::cluster::Node;
use crate::engine::cluster::topology::SharedDomain;
use crate::engine::namespace::view::Block;
use crate::engine::placement::stripe::stays;
use crate::engine::placement::{
    Candidate, PlacementPolicy, PlacementRequest, RackAware, SeededRng, explain, sample,
};
use crate::engine::repair::PlannerContext;
use crate::engine::repair::assess::Assessment;
use crate::engine::repair::copy::task::CopyReason;
use crate::engine::repair::erasure::repair::tiers;
use crate::engine::repair::policy::rack_repair;
use crate::engine::repair::replica_set::deletions::Deletions;
use crate::engine::repair::scheduler::{Scheduler, Turn};

/// The result of choosing a target for a copy.
pub(super) enum Target {
    Free(NodeId),
    /// This node is suitable, but it and the other suitable nodes are at their limit for incoming copies.
    Busy(NodeId),
}

/// The search for one target.
struct Search<'a> {
    scheduler: &'a Scheduler,
    deletions: &'a Deletions,
    around: &'a PlannerContext<'a>,
    block: &'a Block,
    assessment: &'a Assessment,
    request: PlacementRequest<'a>,
    /// The target of the block's last failed copy.
    failed: Option<NodeId>,
    /// The target of an interrupted copy, which has part of the block.
    resumable: Option<NodeId>,
}

impl Replication {
    /// Returns the target for one more copy of `block`, or `None` if no datanode is suitable.
    pub(super) fn choose_target(
        &self,
        turn: &Turn<'_>,
        block: &Block,
        assessment: &Assessment,
        rng: &mut SeededRng,
    ) -> Option<Target> {
        let around = turn.around;
        let coming = turn.scheduler.tasks().of_block(block.id).map(|task| task.target);
        let mut holders: Vec<NodeId> = block.good.iter().copied().chain(coming).collect();
        if assessment.reason() == CopyReason::Maintenance {
            // The copy stands in for such a replica, so it may need to be in the same rack.
            holders.retain(|node| !around.cluster.mode(*node).is_maintenance());
        }
        let search = Search {
            scheduler: turn.scheduler,
            deletions: &self.replicas.deletions,
            around,
            block,
            assessment,
            request: PlacementRequest {
                replicas: 1,
                bytes: block.length,
                holders: &holders,
                ..Default::default()
            },
            failed: self.failed.get(&block.id).map(|(_, target)| *target),
            resumable: self.resumable.get(&block.id).copied(),
        };
        search.in_sample(rng).or_else(|| {
            let tiers = search.tiers(around.cluster.nodes());
            tiers.iter().find_map(|tier| search.in_tier(tier, rng))
        })
    }
}

impl<'a> Search<'a> {
    /// Returns those of `nodes` that can take the copy, as [`tiers`].
    fn tiers(&self, nodes: impl Iterator<Item = &'a Node>) -> Vec<Vec<Candidate<'a>>> {
        let Self { scheduler, deletions, around, block, assessment, .. } = *self;
        let avoided =
            assessment.crowded_domain(around.cluster).filter(|_| assessment.only_spreads());
        let mut candidates = explain::candidates(nodes, around.reserved, &self.request);
        candidates.retain(|candidate| {
            !deletions.is_ordered(candidate.node, block.id)
                && !avoided.is_some_and(|domain| domain.contains(candidate.location))
        });
        tiers(scheduler.tasks(), block, assessment, around.cluster, candidates)
    }

    fn in_sample(&self, rng: &mut SeededRng) -> Option<Target> {
        let cluster = self.around.cluster;
        let drawn = sample::scattered(cluster, self.resumable, rng)?;
        let staying = || self.request.holders.iter().filter(|id| stays(cluster, **id));
        let hosts = cluster.hosts(staying());
        // A replica on a suspect datanode may be about to be replaced, and then provides no second rack.
        let racks =
            cluster.racks(staying().filter(|id| {
                !cluster.standing(**id).is_lost() || cluster.mode(**id).is_maintenance()
            }));
        let only_rack = racks.first().copied().filter(|rack| {
            self.block.wanted > 1
                && racks.len() == 1
                && cluster.has_taker_outside(SharedDomain::Rack(rack))
        });
        let mut best = self.tiers(drawn.into_iter()).swap_remove(0);
        best.retain(|candidate| {
            !hosts.contains(&candidate.location)
                && Some(candidate.location.rack) != only_rack
                && !self.block.bad.contains(&candidate.node)
                && (Some(candidate.node) != self.failed || self.failed == self.resumable)
        });
        if best.len() < sample::targets_min() { None } else { self.in_tier(&best, rng) }
    }

    /// Prefers nodes without the block, and falls back to nodes whose replica is corrupt.
    fn in_tier(&self, tier: &[Candidate<'_>], rng: &mut SeededRng) -> Option<Target> {
        let mut without = tier.to_vec();
        without.retain(|candidate| !self.block.bad.contains(&candidate.node));
        let resumes = |node| Some(node) == self.resumable && self.is_free(node);
        self.place(&without, resumes, rng)
            .map(Target::Free)
            .or_else(|| self.among(&without, rng))
            .or_else(|| self.among(tier, rng))
    }

    fn among(&self, candidates: &[Candidate<'_>], rng: &mut SeededRng) -> Option<Target> {
        let is_untried = |node| Some(node) != self.failed;
        let free = self
            .place(candidates, |node| self.is_free(node) && is_untried(node), rng)
            .or_else(|| self.place(candidates, |node| self.is_free(node), rng));
        let Some(free) = free else {
            return self.place(candidates, |_| true, rng).map(Target::Busy);
        };
        // Waiting for a busy node is better than moving the replica afterwards.
        let crowds = |target: NodeId| {
            let holders = self.request.holders;
            rack_repair::ends_crowded(holders, target, self.block.wanted, self.around.cluster)
        };
        let better = crowds(free).then(|| self.place(candidates, is_untried, rng)).flatten();
        let better = better.filter(|node| !self.is_free(*node) && !crowds(*node));
        Some(better.map_or(Target::Free(free), Target::Busy))
    }

    fn is_free(&self, node: NodeId) -> bool {
        self.scheduler.budget.may_receive(node, self.block.length)
    }

    /// Returns the policy's choice among the `allowed` ones of `candidates`.
    fn place(
        &self,
        candidates: &[Candidate<'_>],
        allowed: impl Fn(NodeId) -> bool,
        rng: &mut SeededRng,
    ) -> Option<NodeId> {
        let candidates: Vec<_> =
            candidates.iter().copied().filter(|candidate| allowed(candidate.node)).collect();
        if candidates.is_empty() {
            return None;
        }
        RackAware.choose(self.around.cluster, candidates, &self.request, rng).pop()
    }
}
