//! Chooses the targets for copies of a stripe's members, and rebuilds a member that has no live replica.

use std::sync::Arc;

use doldam_proto::id::NodeId;
use doldam_proto::wire::{DeriveOrder, StripeState, derive_order, order};

use super::assess::{homes, replicas};
use super::{live_sources, located_stripe};
use crate::engine::cluster::{Cluster, Mode, Uptime};
use crate::engine::namespace::view::{self, Block, Stripe};
use crate::engine::placement::stripe::{in_service, stays};
use crate::engine::repair::assess::Assessment;
use crate::engine::repair::copy::budget::Resource;
use crate::engine::repair::copy::task::{CopyReason, CopyTask};
use crate::engine::repair::overflow::Origin;
use crate::engine::repair::{Action, PlannerContext, RepairPlanner};
use crate::engine::tables::StoreError;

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

    /// Returns the replicas that the other members have or are getting.
    fn others(&self, block: &Block, stripe: &Stripe, cluster: &Cluster) -> Vec<Vec<NodeId>> {
        let mut others = replicas(stripe, |node| stays(cluster, node));
        for (member, nodes) in stripe.members.iter().zip(&mut others) {
            nodes.extend(self.tasks.of_block(member.id).map(|task| task.target));
            if member.id == block.id {
                nodes.clear();
            }
        }
        others
    }

    /// Returns the datanodes on which `block` could not have its home.
    pub(in crate::engine::repair) fn unfit_homes(
        &self,
        block: &Block,
        cluster: &Cluster,
    ) -> Vec<NodeId> {
        let Some(stripe) = &block.stripe else { return Vec::new() };
        let (_, homes) = homes(cluster, stripe, &self.others(block, stripe, cluster));
        cluster.nodes().map(|node| node.identity.id).filter(|node| !homes.admit(*node)).collect()
    }

    /// Returns the datanodes to exclude as the target of a copy: one list for each attempt, the longest first.
    ///
    /// A member that is lost or must survive maintenance goes to a datanode with few other members if no home is free.
    /// Decommissioning does so only if an administrator has forced it.
    pub(in crate::engine::repair) fn exclusions(
        &self,
        block: &Block,
        assessment: &Assessment,
        cluster: &Cluster,
    ) -> Vec<Vec<NodeId>> {
        let reason = assessment.reason();
        let needs_home = assessment.stripe.as_ref().is_some_and(|stripe| stripe.needs_home);
        let is_bound = block.wanted == 1 || (needs_home && reason == CopyReason::Spread);
        let Some(stripe) = block.stripe.as_ref().filter(|_| is_bound) else {
            return vec![Vec::new()];
        };
        let mut attempts = vec![self.unfit_homes(block, cluster)];
        let is_forced = |it: &NodeId| cluster.mode(*it) == Mode::Draining { accept_fewer: true };
        if matches!(reason, CopyReason::Repair | CopyReason::Maintenance)
            || stripe.state == StripeState::Dissolving
            || assessment.draining.iter().any(is_forced)
        {
            let others = self.others(block, stripe, cluster).concat();
            let held = |node: &NodeId| others.iter().filter(|other| *other == node).count();
            let fullest =
                in_service(cluster).map(|node| held(&node.identity.id)).max().unwrap_or(0);
            let beyond = |most| others.iter().copied().filter(|node| held(node) > most).collect();
            attempts.extend((0..=fullest).map(beyond));
        }
        attempts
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
        let read = block.length * sources.len() as u64;
        let timeout = self.timeout_for(read);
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

    /// Assesses the other members of a block's stripe that are in the queue or may belong there. Their margin and their
    /// homes depend on the block.
    pub(in crate::engine::repair) fn consider_fellows(
        &mut self,
        block: &Block,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let (Some(stripe), cluster) = (&block.stripe, around.cluster) else { return Ok(()) };
        let (_, homes) = homes(cluster, stripe, &replicas(stripe, |node| stays(cluster, node)));
        let is_away = |node: &NodeId| {
            !cluster.standing(*node).is_live() || !cluster.mode(*node).is_in_service()
        };
        for (member, home) in stripe.members.iter().zip(homes.nodes) {
            let is_affected = home.is_none()
                || member.good.iter().any(is_away)
                || self.queue.place(member.id).is_some();
            if member.id != block.id
                && is_affected
                && let Some(fellow) = view::block(around.tables, member.id)?
                && !fellow.unlinked
            {
                self.consider_block(&fellow, Origin::Revisit, around);
            }
        }
        Ok(())
    }
}
