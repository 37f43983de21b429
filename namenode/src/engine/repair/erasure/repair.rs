//! Chooses the targets for copies of a stripe's members, and rebuilds a member that has no live replica.

use std::collections::BTreeSet;
use std::sync::Arc;

use doldam_proto::id::NodeId;
use doldam_proto::wire::{DeriveOrder, StripeState, derive_order, order};

use super::assess::replicas;
use super::homes::{Placement, homes_to_seal, may_be_home, misplacement, promised};
use super::{live_sources, located_stripe, understands};
use crate::engine::cluster::{Cluster, Mode, Uptime};
use crate::engine::namespace::view::{self, Block, Stripe};
use crate::engine::placement::stripe::crowding::{Crowding, Gauge};
use crate::engine::placement::stripe::stays;
use crate::engine::repair::assess::Assessment;
use crate::engine::repair::copy::budget::Resource;
use crate::engine::repair::copy::task::{CopyReason, CopyTask};
use crate::engine::repair::overflow::Origin;
use crate::engine::repair::{Action, PlannerContext, RepairPlanner};
use crate::engine::tables::StoreError;

/// A datanode as the home of a member.
struct Rated {
    node: NodeId,
    /// The crowding that the member would add, and then the members in the rack if it would share a host.
    rank: (Crowding, usize),
}

/// Returns the datanodes whose release cannot rebuild `block` if it is lost, or store it if it is a piece.
fn too_old<'a>(
    block: &Block,
    stripe: &'a Stripe,
    cluster: &'a Cluster,
) -> impl Iterator<Item = NodeId> + use<'a> {
    let is_lost = !block.good.iter().any(|node| cluster.standing(*node).is_live());
    let is_piece = stripe.layout.is_split && stripe.position(block.id) < Some(stripe.data_blocks());
    let old =
        cluster.nodes().filter(move |node| (is_lost || is_piece) && !understands(node, stripe));
    old.map(|node| node.identity.id)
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

    /// Rates every datanode as the home of a member. Also returns the crowding at its best live replica. One on a
    /// draining datanode counts only if there is no other.
    fn rate(&self, block: &Block, stripe: &Stripe, cluster: &Cluster) -> (Vec<Rated>, Crowding) {
        let gauge = Gauge::for_repair(cluster, stripe.scheme, stripe.members.len());
        let others = gauge.arrange(&self.others(block, stripe, |node| stays(cluster, node)));
        let others: Vec<_> = others.homes.into_iter().flatten().collect();
        let rated = |node: NodeId| {
            let spot = gauge.spot(node);
            let crowding = gauge.added(spot, &others);
            let in_rack =
                others.iter().filter(|other| crowding.host > 0 && other.1.rack == spot.1.rack);
            Rated { node, rank: (crowding, in_rack.count()) }
        };
        let live = block.good.iter().filter(|node| cluster.standing(**node).is_live());
        let best = live.map(|node| (!stays(cluster, *node), rated(*node).rank.0)).min();
        let now = best.map(|(_, crowding)| crowding).unwrap_or_default();
        (cluster.nodes().map(|node| rated(node.identity.id)).collect(), now)
    }

    /// Returns the datanodes to which the balancer must not move `block`, because its stripe would be more crowded.
    pub(in crate::engine::repair) fn unfit_homes(
        &self,
        block: &Block,
        cluster: &Cluster,
    ) -> Vec<NodeId> {
        let Some(stripe) = block.stripe.as_ref().filter(|it| it.pieces_of(block.id).is_none())
        else {
            return Vec::new();
        };
        let (rated, now) = self.rate(block, stripe, cluster);
        let worse = rated.iter().filter(|it| !it.rank.0.is_within(now)).map(|it| it.node);
        worse.chain(too_old(block, stripe, cluster)).collect()
    }

    /// Returns the datanodes to exclude as the target of a copy: one list for each attempt, the longest first.
    ///
    /// A member that is lost or must survive maintenance goes to the least crowded datanode that can take it.
    /// Decommissioning accepts more crowding than the stripe has, or may have, only if an administrator has forced it.
    pub(in crate::engine::repair) fn exclusions(
        &self,
        block: &Block,
        assessment: &Assessment,
        cluster: &Cluster,
    ) -> Vec<Vec<NodeId>> {
        let Some(stripe) = &block.stripe else { return vec![Vec::new()] };
        let reason = assessment.reason();
        let needs_home = assessment.stripe.as_ref().is_some_and(|stripe| stripe.needs_home);
        let is_bound = block.wanted == 1 || (needs_home && reason == CopyReason::Spread);
        let mut unfit: Vec<NodeId> = too_old(block, stripe, cluster).collect();
        if !is_bound || stripe.pieces_of(block.id).is_some() {
            return vec![unfit];
        }
        if !stripe.is_protected() {
            let others = self.others(block, stripe, |node| may_be_home(cluster, node));
            let homes = homes_to_seal(cluster, stripe, &others);
            unfit.extend(
                cluster.nodes().map(|node| node.identity.id).filter(|it| !homes.admit(*it)),
            );
            return vec![unfit];
        }
        let is_forced = |it: &NodeId| cluster.mode(*it) == Mode::Draining { accept_fewer: true };
        let takes_any =
            stripe.state == StripeState::Dissolving || assessment.draining.iter().any(is_forced);
        let (rated, now) = self.rate(block, stripe, cluster);
        let spread = promised(cluster, stripe);
        let is_acceptable = |crowding: Crowding| match reason {
            CopyReason::Repair | CopyReason::Maintenance => true,
            CopyReason::Spread => crowding.is_below(now),
            CopyReason::Drain | CopyReason::Balance => {
                takes_any || crowding.is_within(now) || crowding.obeys(spread)
            }
        };
        unfit.extend(rated.iter().filter(|it| !is_acceptable(it.rank.0)).map(|it| it.node));
        let attempt = |rank| {
            let worse = rated.iter().filter(|it| it.rank > rank).map(|it| it.node);
            unfit.iter().copied().chain(worse).collect()
        };
        rated.iter().map(|it| it.rank).collect::<BTreeSet<_>>().into_iter().map(attempt).collect()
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
