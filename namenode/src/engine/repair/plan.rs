//! What to do for one block now, and what becomes of copies that fail.

use std::time::Duration;

use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{CopyOrder, DropOrder, RemoveReplicaCommand, order};

use super::assess::Assessment;
use super::copy::budget::Resource;
use super::copy::task::{CopyReason, CopyTask};
use super::policy::decommission;
use super::replica_set::deletions::{Deletion, DeletionReason};
use super::replica_set::over_replicated;
use super::replica_set::over_replicated::Removal;
use super::replica_set::pending_removals::PendingRemoval;
use super::{
    Action, DROPS_AT_ONCE, PlannerContext, RepairPlanner, SHORT_ORDER_TIMEOUT, SuspectedFault,
};
use crate::engine::cluster::topology::SharedDomain;
use crate::engine::cluster::{Cluster, Node, Uptime};
use crate::engine::namespace::view::{self, Block};
use crate::engine::placement::{PlacementRequest, RackAware, SeededRng, place};
use crate::engine::tables::StoreError;

/// After this time a refused proposal is made again.
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(5);
/// After this time a block that no node can take is looked at again; sooner if a node joins.
pub(super) const PARKED_FOR: Duration = Duration::from_mins(1);
/// Longest wait after failed attempts.
const RETRY_MAX: Duration = Duration::from_mins(1);
/// What came of looking for a pair of nodes.
enum Pair {
    Found(NodeId, NodeId),
    /// There is one, but this hand of it is full.
    Busy(Resource),
    /// There is none.
    None,
}

/// What came of looking for a target.
enum Target {
    Free(NodeId),
    /// This one would do, and all like it receive as much as they may.
    Busy(NodeId),
}

impl RepairPlanner {
    /// Plans what one block needs.
    pub(super) fn plan(
        &mut self,
        now: Uptime,
        id: BlockId,
        around: &PlannerContext<'_>,
        rng: &mut SeededRng,
    ) -> Result<(), StoreError> {
        let Some(block) = view::block(around.tables, id)?.filter(|block| !block.unlinked) else {
            self.forget(id);
            return Ok(());
        };
        let assessment = Assessment::of(&block, around.cluster);
        let health = assessment.health();
        let under_way = self.tasks.of_block(id).count();
        let needed = assessment.copies_needed().saturating_sub(under_way);
        let is_leaving = self.removing.contains_key(&id);
        // Who is the fullest may be another by now: what has begun goes on.
        let preferred = self.pending_removals.leaves(id).or_else(|| self.moved_from(id));
        let removal = over_replicated::removal(&assessment, around.cluster, preferred);
        // While another replica may be about to leave, the set is not sure: what comes of that is told.
        let may_remove = under_way == 0 && !is_leaving && !self.is_doubted(id);
        let mut removal = removal.filter(|_| may_remove);
        if is_leaving {
            self.queue.watch(id, health);
        } else if needed > 0 {
            self.start_copies(now, &block, &assessment, needed, around, rng);
            // What cannot be spread for now is not kept from the rest.
            removal = removal.filter(|_| assessment.only_spreads() && self.queue.is_parked(id));
        } else if assessment.is_settled() && under_way == 0 {
            self.forget(id);
        } else {
            self.queue.watch(id, health);
        }
        match removal {
            Some(removal) => self.remove(now, &block, &assessment, removal, around.cluster),
            None => self.pending_removals.forget(id),
        }
        Ok(())
    }

    /// Removes a replica from the set of its block: a good one once those that stay have shown that they are there.
    fn remove(
        &mut self,
        now: Uptime,
        block: &Block,
        assessment: &Assessment,
        removal: Removal,
        cluster: &Cluster,
    ) {
        let Some(keepers) = over_replicated::keepers(assessment, removal, cluster) else {
            return self.propose_removal(block, removal);
        };
        let hand = Resource::Deletions(removal.node());
        if self.pending_removals.leaves(block.id).is_none() && self.room(now, hand) == 0 {
            return self.queue.block_on(block.id, assessment.health(), hand);
        }
        let leaves = (removal.node(), block.id, block.generation);
        if self.pending_removals.may_leave(now, PendingRemoval { leaves, keepers }) {
            self.propose_removal(block, removal);
        }
    }

    fn propose_removal(&mut self, block: &Block, removal: Removal) {
        self.removing.insert(block.id, removal);
        self.actions.push(Action::Propose(Change::RemoveReplica(RemoveReplicaCommand {
            block_id: block.id.0,
            generation: block.generation.0,
            node_id: removal.node().0,
        })));
    }

    fn start_copies(
        &mut self,
        now: Uptime,
        block: &Block,
        assessment: &Assessment,
        needed: usize,
        around: &PlannerContext<'_>,
        rng: &mut SeededRng,
    ) {
        let health = assessment.health();
        for _ in 0..needed {
            if !self.pace.may_start(now) {
                return self.queue.block_on(block.id, health, Resource::RateLimiter);
            }
            match self.choose_pair(block, assessment, around, rng) {
                Pair::Found(source, target) => {
                    self.pace.take(now, block.length);
                    let reason = assessment.reason();
                    self.start_copy(now, block, (source, target), reason, around.cluster);
                }
                Pair::Busy(hand) => return self.queue.block_on(block.id, health, hand),
                Pair::None => return self.queue.park(block.id, health, now + PARKED_FOR),
            }
        }
        self.queue.watch(block.id, health);
    }

    pub(super) fn start_copy(
        &mut self,
        now: Uptime,
        block: &Block,
        (source, target): (NodeId, NodeId),
        reason: CopyReason,
        cluster: &Cluster,
    ) {
        let Some(address) = cluster.address(target) else { return };
        let timeout = self.timeout_for(block.length);
        let order = self.order(
            order::Kind::Copy(CopyOrder {
                token: bytes::Bytes::new(),
                block_id: block.id.0,
                generation: block.generation.0,
                length: block.length,
                chaining_value: block.chaining_value.to_bytes(),
                file_offset: block.offset,
                block_bytes: block.block_bytes,
                targets: vec![address.into()],
            }),
            timeout,
        );
        let task = CopyTask {
            block: block.id,
            source,
            target,
            bytes: block.length,
            reason,
            started: now,
            until: now + timeout,
            resumes: self.resumable.remove(&block.id) == Some(target),
            is_stored: false,
        };
        self.tasks.start(order.order_id, task);
        self.budget.take(source, target, block.length);
        self.actions.push(Action::Order(source, order));
    }

    fn choose_pair(
        &self,
        block: &Block,
        assessment: &Assessment,
        around: &PlannerContext<'_>,
        rng: &mut SeededRng,
    ) -> Pair {
        let (failed_source, failed_target) = self.failed.get(&block.id).copied().unzip();
        let avoided =
            assessment.crowded_domain(around.cluster).filter(|_| assessment.only_spreads());
        let target = self.choose_target(block, avoided, failed_target, around, rng);
        let Some(target) = target else {
            return Pair::None;
        };
        let target = match target {
            Target::Free(target) => target,
            Target::Busy(target) => return Pair::Busy(Resource::Receives(target)),
        };
        let costs = |node: &&NodeId| {
            let is_full = !self.budget.may_send(**node, block.length);
            (is_full, Some(**node) == failed_source, self.budget.sending(**node), **node)
        };
        match assessment.live.iter().min_by_key(costs).copied() {
            Some(source) if self.budget.may_send(source, block.length) => {
                Pair::Found(source, target)
            }
            Some(source) => Pair::Busy(Resource::Sends(source)),
            None => Pair::None,
        }
    }

    /// A node for a new replica: one without the block if there is any, else one whose own replica is bad.
    fn choose_target(
        &self,
        block: &Block,
        avoided: Option<SharedDomain<'_>>,
        failed: Option<NodeId>,
        around: &PlannerContext<'_>,
        rng: &mut SeededRng,
    ) -> Option<Target> {
        let coming = self.tasks.of_block(block.id).map(|task| task.target);
        let holders: Vec<NodeId> = block.good.iter().copied().chain(coming).collect();
        let dropping = |node: &&Node| {
            let id = node.identity.id;
            self.drops.is_ordered(id, block.id)
                || avoided.is_some_and(|domain| domain.contains(node.identity.location()))
        };
        let mut unfit: Vec<NodeId> =
            around.cluster.nodes().filter(dropping).map(|node| node.identity.id).collect();
        let fit_without = unfit.len();
        unfit.extend(&block.bad);
        if let Some(target) = self.target_that_resumes(block, &holders, &unfit, around, rng) {
            return Some(Target::Free(target));
        }
        for excluded in [&unfit[..], &unfit[..fit_without]] {
            if let Some(target) =
                self.target_outside(block, &holders, excluded, failed, around, rng)
            {
                return Some(target);
            }
        }
        None
    }

    /// The target of the attempt before, if it would do: it has a part already.
    fn target_that_resumes(
        &self,
        block: &Block,
        holders: &[NodeId],
        unfit: &[NodeId],
        around: &PlannerContext<'_>,
        rng: &mut SeededRng,
    ) -> Option<NodeId> {
        let target = self.resumable.get(&block.id).copied()?;
        if unfit.contains(&target) || !self.budget.may_receive(target, block.length) {
            return None;
        }
        let others = around.cluster.nodes().map(|node| node.identity.id);
        let excluded: Vec<NodeId> = others.filter(|node| *node != target).collect();
        place_one(block, holders, &excluded, around, rng)
    }

    fn target_outside(
        &self,
        block: &Block,
        holders: &[NodeId],
        excluded: &[NodeId],
        failed: Option<NodeId>,
        around: &PlannerContext<'_>,
        rng: &mut SeededRng,
    ) -> Option<Target> {
        let busy = around.cluster.nodes().map(|node| node.identity.id);
        let busy: Vec<NodeId> =
            busy.filter(|node| !self.budget.may_receive(*node, block.length)).collect();
        let mut choose =
            |also: &[NodeId]| place_one(block, holders, &[excluded, also].concat(), around, rng);
        let other_than_failed: Vec<NodeId> = busy.iter().copied().chain(failed).collect();
        choose(&other_than_failed)
            .or_else(|| choose(&busy))
            .map(Target::Free)
            .or_else(|| choose(&[]).map(Target::Busy))
    }

    /// The next attempt goes to the same target, which keeps what came for a while. Not twice in a row: it may be
    /// the target that fails.
    pub(super) fn note_resumable(&mut self, task: CopyTask) {
        if !task.resumes && task.reason != CopyReason::Balance {
            self.resumable.insert(task.block, task.target);
        }
    }

    /// Time a copy of `bytes` may take.
    pub(super) fn timeout_for(&self, bytes: u64) -> Duration {
        self.limits.copy_timeout + Duration::from_secs(bytes / self.limits.copy_rate_min.max(1))
    }

    /// A copy failed or is overdue: the block is tried again later, with other nodes if there are any.
    pub(super) fn fail_task(
        &mut self,
        now: Uptime,
        order: u64,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let Some(task) = self.release_task(order) else { return Ok(()) };
        self.failures += 1;
        self.move_failed(task.block);
        self.failed.insert(task.block, (task.source, task.target));
        self.consider(task.block, around)?;
        let failures = self.queue.count_failure(task.block).min(6);
        let wait = Duration::from_secs(1 << failures.saturating_sub(1)).min(RETRY_MAX);
        self.queue.park_ready(task.block, now + wait);
        Ok(())
    }

    /// The copy of `block` to `target` is over; `None` if there was none.
    pub(super) fn end_task(&mut self, block: BlockId, target: NodeId) -> Option<CopyTask> {
        let order = self.tasks.find(block, target)?;
        self.release_task(order)
    }

    /// Gives up the copies that a node which left had a part in, and plans them anew at once.
    pub(super) fn end_tasks_of(
        &mut self,
        node: NodeId,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        for order in self.tasks.of_node(node) {
            if self.tasks.get(order).is_some_and(|task| task.is_stored) {
                continue; // It is being added.
            }
            if let Some(task) = self.release_task(order) {
                if task.target != node {
                    self.note_resumable(task);
                }
                self.move_failed(task.block);
                self.consider(task.block, around)?;
            }
        }
        Ok(())
    }

    pub(super) fn give_up_overdue(
        &mut self,
        now: Uptime,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        for order in self.tasks.due(now) {
            self.fail_task(now, order, around)?;
        }
        Ok(())
    }

    /// Whether a replica of the block may be about to leave its set, so that what the set shows is not sure.
    pub(super) fn is_doubted(&self, block: BlockId) -> bool {
        let of_block = (block, NodeId(0), SuspectedFault::Lost)
            ..=(block, NodeId(u32::MAX), SuspectedFault::Bad);
        self.doubted.range(of_block).next().is_some()
    }

    pub(super) fn release_task(&mut self, order: u64) -> Option<CopyTask> {
        let task = self.tasks.end(order)?;
        if !task.is_stored {
            self.budget.give_back(task.source, task.target, task.bytes);
        }
        Some(task)
    }

    /// Orders drops, each only if it is still right: much may have changed since it was queued. One that is not is
    /// left out. Its node shows a good replica by its inventory, and tells of a bad one and of a part every minute.
    pub(super) fn hand_out_drops(
        &mut self,
        now: Uptime,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let mut left = DROPS_AT_ONCE;
        for node in self.drops.nodes_waiting() {
            if !around.cluster.node(node).is_some_and(Node::has_stream) {
                self.drops.forget_waiting(node);
                continue;
            }
            while left > 0 {
                let (before, drop) = self.drops.next_lost(now, node).unzip();
                let Some(drop) = drop.or_else(|| self.drops.next_for(node)) else { break };
                left -= 1;
                if self.may_drop(node, &drop, around)? {
                    self.order_drop(now, node, &drop, before, around.cluster);
                } else {
                    self.drops.give_up(node, &drop);
                }
            }
        }
        Ok(())
    }

    /// Orders a drop, under its old number if that order may be lost: so it is carried out once all the same.
    fn order_drop(
        &mut self,
        now: Uptime,
        node: NodeId,
        drop: &Deletion,
        before: Option<u64>,
        cluster: &Cluster,
    ) {
        let (block_id, generation) = (drop.block.0, drop.generation.0);
        // Whatever was heard in which order: as bad goes only what its node knows to be bad.
        let only_bad = drop.why == DeletionReason::Bad;
        let order = order::Kind::Drop(DropOrder { block_id, generation, only_bad });
        let mut order = self.order(order, SHORT_ORDER_TIMEOUT);
        order.order_id = before.unwrap_or(order.order_id);
        // It may be so long on its way: of a node that is silent for longer the stream is closed.
        let until = now + SHORT_ORDER_TIMEOUT + cluster.dead_after();
        self.drops.ordered(order.order_id, node, drop, until);
        self.actions.push(Action::Order(node, order));
    }

    /// Whether `node` may drop its replica by what is known now: it is not in the set, nor on its way into it (see
    /// [`pending_additions`](super::replica_set::pending_additions)), and what stays is enough. Of a block that is gone
    /// nothing has to stay.
    fn may_drop(
        &self,
        node: NodeId,
        drop: &Deletion,
        around: &PlannerContext<'_>,
    ) -> Result<bool, StoreError> {
        if self.pending_additions.is_under_way(&(node, drop.block, drop.generation)) {
            return Ok(false);
        }
        let Some(block) = view::block(around.tables, drop.block)? else { return Ok(true) };
        let is_current = block.generation == drop.generation;
        let is_listed = block.good.contains(&node) || block.bad.contains(&node);
        // What comes in place of the old one must not be taken for it.
        let is_coming = self.tasks.find(drop.block, node).is_some();
        if (is_current && (is_listed || is_coming)) || self.is_doubted(drop.block) {
            return Ok(false);
        }
        let assessment = Assessment::of(&block, around.cluster);
        Ok(match drop.why {
            DeletionReason::Surplus if is_current => {
                over_replicated::sure_replicas(&assessment, around.cluster)
                    >= assessment.wanted.max(1)
            }
            DeletionReason::Drained if is_current => {
                let goal = decommission::goal(assessment.wanted, &[node], around.cluster).max(1);
                over_replicated::sure_replicas(&assessment, around.cluster) >= goal
            }
            // It may be all that is left, until one that is listed has shown its replica: who comes back may have lost
            // its disk.
            DeletionReason::Surplus
            | DeletionReason::Drained
            | DeletionReason::Bad
            | DeletionReason::Unowned => {
                assessment.live.len() > assessment.unconfirmed(around.cluster)
            }
        })
    }
}

/// The node that is best for one more replica, if any outside of `excluded` would do.
fn place_one(
    block: &Block,
    holders: &[NodeId],
    excluded: &[NodeId],
    around: &PlannerContext<'_>,
    rng: &mut SeededRng,
) -> Option<NodeId> {
    let (replicas, bytes) = (1, block.length);
    let request = PlacementRequest { replicas, bytes, excluded, holders, ..Default::default() };
    let chosen = place(&RackAware, around.cluster, around.reserved, &request, rng);
    chosen.ok().and_then(|nodes| nodes.first().copied())
}
