//! Chooses the targets for copies of a stripe's members, and rebuilds a member that has no live replica.

use std::collections::BTreeSet;
use std::sync::Arc;

use doldam_proto::id::NodeId;
use doldam_proto::wire::{DeriveOrder, StripeState, derive_order, order};

use super::assess::replicas;
use super::homes::{Placement, homes_to_seal, may_be_home, misplacement, promised};
use super::{live_sources, located_stripe};
use crate::engine::cluster::{Cluster, Mode, Uptime};
use crate::engine::namespace::view::{self, Block, Stripe};
use crate::engine::placement::Candidate;
use crate::engine::placement::stripe::crowding::{Crowding, Gauge, Spot};
use crate::engine::placement::stripe::stays;
use crate::engine::repair::assess::Assessment;
use crate::engine::repair::copy::budget::Resource;
use crate::engine::repair::copy::task::{CopyReason, CopyTask};
use crate::engine::repair::overflow::Origin;
use crate::engine::repair::{Action, PlannerContext, RepairPlanner};
use crate::engine::tables::StoreError;

/// Rates datanodes as the home of one member.
struct Rating<'a> {
    gauge: Gauge<'a>,
    /// The homes of the other members.
    others: Vec<Spot<'a>>,
    /// The crowding at the member's best live replica. One on a draining datanode counts only if there is no other.
    now: Crowding,
}

impl Rating<'_> {
    /// Returns the crowding that the member would add, and then the members in the rack if it would share a host.
    fn rank(&self, spot: Spot<'_>) -> (Crowding, usize) {
        let crowding = self.gauge.added(spot, &self.others);
        let in_rack = self.others.iter().filter(|it| crowding.host > 0 && it.1.rack == spot.1.rack);
        (crowding, in_rack.count())
    }
}

impl RepairPlanner {
    /// Returns `block` as it will be once the removals of its fellow members' replicas are applied. Two members could
    /// otherwise each give up a replica in favour of the same datanode.
    pub(in crate::engine::repair) fn without_departures(&self, mut block: Block) -> Block {
        if let Some(stripe) = &mut block.stripe {
            for member in &mut Arc::make_mut(stripe).members {
                if let Some(leaving) =
                    self.removing.get(&member.id).filter(|_| member.id != block.id)
                {
                    member.good.retain(|node| *node != leaving.removal.node());
                }
            }
        }
        block
    }

    /// Returns the replicas on the `counted` datanodes that the other members have. A member that is being copied has
    /// only its targets.
    fn others(
        &self,
        block: &Block,
        stripe: &Stripe,
        counted: impl Fn(NodeId) -> bool,
    ) -> Vec<Vec<NodeId>> {
        let mut others = replicas(stripe, counted);
        for (member, nodes) in stripe.members.iter().zip(&mut others) {
            let targets: Vec<NodeId> =
                self.tasks.of_block(member.id).map(|task| task.target).collect();
            if member.id == block.id {
                nodes.clear();
            } else if !targets.is_empty() {
                *nodes = targets;
            }
        }
        others
    }

    fn rating<'a>(&self, block: &Block, stripe: &Stripe, cluster: &'a Cluster) -> Rating<'a> {
        let gauge = Gauge::for_repair(cluster, stripe.scheme, stripe.members.len());
        let others = gauge.arrange(&self.others(block, stripe, |node| stays(cluster, node)));
        let others: Vec<_> = others.homes.into_iter().flatten().collect();
        let added = |node: NodeId| gauge.added(gauge.spot(node), &others);
        let live = block.good.iter().filter(|node| cluster.standing(**node).is_live());
        let best = live.map(|node| (!stays(cluster, *node), added(*node))).min();
        let now = best.map(|(_, crowding)| crowding).unwrap_or_default();
        Rating { gauge, others, now }
    }

    /// Returns a test of whether the balancer may move `block` to a datanode without making its stripe more crowded.
    pub(in crate::engine::repair) fn home_test<'a>(
        &self,
        block: &Block,
        cluster: &'a Cluster,
    ) -> impl Fn(NodeId) -> bool + use<'a> {
        let stripe = block.stripe.as_ref().filter(|it| it.pieces_of(block.id).is_none());
        let rated = stripe.map(|stripe| self.rating(block, stripe, cluster));
        move |node| {
            rated
                .as_ref()
                .is_none_or(|rating| rating.rank(rating.gauge.spot(node)).0.is_within(rating.now))
        }
    }

    /// Returns the `candidates` that the block's stripe allows as the target of a copy: one list for each attempt, each
    /// including the one before. The first has those that add no crowding, and may be empty.
    ///
    /// A member that is lost or must survive maintenance goes to the least crowded datanode that can take it.
    /// Decommissioning accepts more crowding than the stripe has, or may have, only if an administrator has forced it.
    pub(in crate::engine::repair) fn tiers<'a>(
        &self,
        block: &Block,
        assessment: &Assessment,
        cluster: &Cluster,
        mut candidates: Vec<Candidate<'a>>,
    ) -> Vec<Vec<Candidate<'a>>> {
        let Some(stripe) = &block.stripe else { return vec![candidates] };
        let reason = assessment.reason();
        let needs_home = assessment.stripe.as_ref().is_some_and(|stripe| stripe.needs_home);
        let is_bound = block.wanted == 1 || (needs_home && reason == CopyReason::Spread);
        if !is_bound || stripe.pieces_of(block.id).is_some() {
            return vec![candidates];
        }
        if !stripe.is_protected() {
            let others = self.others(block, stripe, |node| may_be_home(cluster, node));
            let homes = homes_to_seal(cluster, stripe, &others);
            candidates.retain(|it| homes.admit(it.node));
            return vec![candidates];
        }
        let is_forced = |it: &NodeId| cluster.mode(*it) == Mode::Draining { accept_fewer: true };
        let takes_any =
            stripe.state == StripeState::Dissolving || assessment.draining.iter().any(is_forced);
        let rating = self.rating(block, stripe, cluster);
        let spread = promised(cluster, stripe);
        let is_acceptable = |crowding: Crowding| match reason {
            CopyReason::Repair | CopyReason::Maintenance => true,
            CopyReason::Spread => crowding.is_below(rating.now),
            CopyReason::Drain | CopyReason::Balance => {
                takes_any || crowding.is_within(rating.now) || crowding.obeys(spread)
            }
        };
        let rated = candidates.into_iter().map(|it| (rating.rank((it.node, it.location)), it));
        let rated: Vec<_> = rated.filter(|(rank, _)| is_acceptable(rank.0)).collect();
        let mut ranks = BTreeSet::from([(Crowding::default(), 0)]);
        ranks.extend(rated.iter().map(|(rank, _)| *rank));
        let tier = |worst| rated.iter().filter(|it| it.0 <= worst).map(|it| it.1).collect();
        ranks.into_iter().map(tier).collect()
    }

    /// Chooses the members to rebuild `block` from, or returns the budget that they wait for.
    pub(in crate::engine::repair) fn rebuild_sources(
        &self,
        block: &Block,
        stripe: &Stripe,
        cluster: &Cluster,
    ) -> Result<Vec<(usize, NodeId)>, Resource> {
        let mut sources = live_sources(cluster, stripe, stripe.position(block.id).unwrap_or(0));
        let is_full = |node| !self.budget.may_send(node, block.length);
        sources.sort_by_key(|(_, node)| (is_full(*node), self.budget.sending(*node)));
        if let Some(pieces) = stripe.pieces_of(block.id)
            && pieces.clone().all(|piece| sources.iter().any(|(at, _)| *at == piece))
        {
            sources.retain(|(at, _)| pieces.contains(at));
        }
        sources.truncate(stripe.data_blocks());
        match sources.iter().find(|(_, node)| is_full(*node)) {
            Some((_, node)) => Err(Resource::Sends(*node)),
            None => Ok(sources),
        }
    }

    /// Has `target` derive `block` from `sources`. That counts as a copy from each of them.
    pub(in crate::engine::repair) fn start_rebuild(
        &mut self,
        now: Uptime,
        block: &Block,
        stripe: &Stripe,
        sources: &[(usize, NodeId)],
        target: NodeId,
        cluster: &Cluster,
    ) {
        let read = block.length.min(stripe.layout.member_bytes) * sources.len() as u64;
        let timeout = self.timeout_for(read + block.length);
        let derive = DeriveOrder {
            kind: derive_order::Kind::Rebuild.into(),
            stripe: Some(located_stripe(cluster, stripe, sources, false)),
            position: stripe.position(block.id).unwrap_or(0) as u32,
        };
        let order = self.order(order::Kind::Derive(derive), timeout);
        let task = CopyTask {
            block: block.id,
            source: target,
            target,
            bytes: block.length,
            reason: CopyReason::Repair,
            started: now,
            until: now + timeout,
            resumes: true, // A rebuild leaves nothing to resume.
            is_stored: false,
        };
        self.tasks.start(order.order_id, task);
        self.resumable.remove(&block.id);
        self.pace.take(now, read);
        let nodes: Vec<NodeId> = sources.iter().map(|(_, node)| *node).collect();
        self.budget.take_all(&nodes, target, block.length);
        self.rebuild_sources.insert((block.id, target), nodes);
        self.actions.push(Action::Order(target, order));
    }

    /// Assesses the other blocks of a member's stripe that are in the queue or may belong there. Their margin and their
    /// homes depend on the member.
    pub(in crate::engine::repair) fn consider_fellows(
        &mut self,
        block: &Block,
        origin: Origin,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let cluster = around.cluster;
        let Some(stripe) = block.stripe.as_ref().filter(|it| it.pieces_of(block.id).is_none())
        else {
            return Ok(());
        };
        let misplaced = misplacement(cluster, stripe).map(|_| stripe.members.len() - 1);
        let moving: Vec<usize> = match stripe.state {
            StripeState::Sealed => Placement::of(cluster, stripe).mover().into_iter().collect(),
            StripeState::Encoded => {
                let homes = homes_to_seal(
                    cluster,
                    stripe,
                    &replicas(stripe, |it| may_be_home(cluster, it)),
                );
                (0..stripe.members.len()).filter(|at| homes.nodes[*at].is_none()).collect()
            }
            StripeState::Encoding | StripeState::Dissolving => Vec::new(),
        };
        let is_away = |node: &NodeId| {
            !cluster.standing(*node).is_live() || !cluster.mode(*node).is_in_service()
        };
        for (position, member) in stripe.blocks().enumerate().filter(|(_, it)| it.id != block.id) {
            let is_affected = moving.contains(&position)
                || misplaced == Some(position)
                || (member.good.is_empty() && member.wanted > 0)
                || member.good.iter().any(is_away)
                || self.queue.place(member.id).is_some();
            if is_affected
                && let Some(fellow) = view::block(around.tables, member.id)?
                && !fellow.unlinked
            {
                // The change may have made the stripe misplaced, and no scan has counted that yet.
                let is_new = origin == Origin::Change && misplaced == Some(position);
                self.consider_block(&fellow, if is_new { origin } else { Origin::Revisit }, around);
            }
        }
        Ok(())
    }
}
