//! Plans the copies, removals and deletions for one block, and handles failed copies.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{CopyOrder, DropOrder, RemoveReplicaCommand, order};

use super::target::Target;
use crate::engine::cluster::{Cluster, Node, Uptime};
use crate::engine::namespace::view::{self, Block};
use crate::engine::placement::SeededRng;
use crate::engine::repair::assess::Assessment;
use crate::engine::repair::copy::budget::Resource;
use crate::engine::repair::copy::task::{CopyReason, CopyTask};
use crate::engine::repair::replica_set::deletions::{Deletion, DeletionReason};
use crate::engine::repair::replica_set::over_replicated;
use crate::engine::repair::replica_set::over_replicated::Removal;
use crate::engine::repair::replica_set::pending_removals::PendingRemoval;
use crate::engine::repair::retirement::decommission;
use crate::engine::repair::{
    Action, DELETIONS_PER_POLL, PlannerContext, ProposedRemoval, RepairPlanner,
    SHORT_ORDER_TIMEOUT, SuspectedFault,
};
use crate::engine::tables::StoreError;

/// The delay before a rejected proposal is repeated.
pub(in crate::engine::repair) const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The delay before retrying a block that no node can accept. It is retried sooner if a node joins.
pub(in crate::engine::repair) const PARKED_FOR: Duration = Duration::from_mins(1);
/// The longest backoff after failed copies.
const RETRY_MAX: Duration = Duration::from_mins(1);
/// The maximum number of blocks whose last failed or interrupted copy is remembered.
const ATTEMPTS_MAX: usize = 100_000;

/// The result of choosing a source and a target for a copy.
enum Pair {
    Found(NodeId, NodeId),
    /// The target rebuilds the block from these members of its stripe, each a position and a datanode.
    Rebuild(Vec<(usize, NodeId)>, NodeId),
    /// A suitable pair exists, but this resource is exhausted.
    Busy(Resource),
    /// No suitable pair exists.
    None,
}

impl RepairPlanner {
    /// Starts the copies or the removal that one block needs.
    pub(in crate::engine::repair) fn plan(
        &mut self,
        now: Uptime,
        id: BlockId,
        around: &PlannerContext<'_>,
        rng: &mut SeededRng,
    ) -> Result<(), StoreError> {
        let Some(block) = self.needed_block(id, around)? else { return Ok(()) };
        let block = self.without_departures(block);
        let assessment = Assessment::of(&block, around.cluster);
        let health = assessment.health();
        let under_way = self.tasks.of_block(id).count();
        let needed = assessment.copies_needed().saturating_sub(under_way);
        let is_leaving = self.removing.contains_key(&id);
        // Stick to a removal that has begun, even if another node has become the fullest since.
        let preferred = self.pending_removals.leaves(id).or_else(|| self.moved_from(id));
        let removal = over_replicated::removal(&assessment, around.cluster, preferred);
        // Remove nothing while another change to the block's locations is in flight. Its result triggers a new
        // assessment.
        let may_remove = under_way == 0 && !is_leaving && !self.has_suspected_fault(id);
        let mut removal = removal.filter(|_| may_remove);
        if is_leaving {
            self.queue.run(id, health);
        } else if let Some(stripe) = block.stripe.as_ref().filter(|_| assessment.needs_rescue()) {
            let wait = self.rescue(now, stripe, around.cluster);
            self.queue.park(id, health, now + wait);
        } else if needed > 0 {
            let has_target = self.start_copies(now, &block, &assessment, needed, around, rng);
            // A block whose placement cannot be improved for now may still have a replica removed.
            removal = removal.filter(|_| assessment.only_spreads() && !has_target);
        } else if under_way > 0 || removal.is_some() {
            self.queue.run(id, health);
        } else if assessment.is_settled() {
            self.forget(id);
        } else {
            self.queue.rest(id, health);
        }
        match removal {
            Some(removal) => self.remove(now, &block, &assessment, removal, around.cluster),
            None => self.pending_removals.forget(id),
        }
        Ok(())
    }

    /// Removes a replica from its block's locations. A good replica is removed only after the remaining ones were
    /// verified.
    fn remove(
        &mut self,
        now: Uptime,
        block: &Block,
        assessment: &Assessment,
        removal: Removal,
        cluster: &Cluster,
    ) {
        let Some(keepers) = over_replicated::keepers(assessment, removal, cluster) else {
            return self.propose_removal(block, ProposedRemoval { removal, verified: None });
        };
        if self.pending_removals.leaves(block.id).is_none() {
            let is_busy = self.room(now, Resource::Deletions(removal.node())) == 0;
            let busy_keeper = keepers.iter().find(|it| self.pending_removals.room_for(**it) == 0);
            if let Some(node) = is_busy.then_some(removal.node()).or(busy_keeper.copied()) {
                return self.queue.block_on(
                    block.id,
                    assessment.health(),
                    Resource::Deletions(node),
                );
            }
        }
        let leaves = (removal.node(), block.id, block.generation);
        let pending = PendingRemoval { leaves, keepers: keepers.clone() };
        let Some(began) = self.pending_removals.may_leave(now, pending) else {
            return self.verify_keepers(now, block.id);
        };
        let remain = |node: &&NodeId| **node != removal.node() && keepers.contains(node);
        let verified = block.good.iter().filter(remain).count();
        assert!(
            verified >= replicas_to_keep(block, removal.node(), cluster),
            "{removal:?} would leave only {verified} verified replicas of {block:?}"
        );
        self.propose_removal(block, ProposedRemoval { removal, verified: Some((verified, began)) });
    }

    fn propose_removal(&mut self, block: &Block, proposed: ProposedRemoval) {
        self.removing.insert(block.id, proposed);
        self.actions.push(Action::Propose(Change::RemoveReplica(RemoveReplicaCommand {
            block_id: block.id.0,
            generation: block.generation.0,
            node_id: proposed.removal.node().0,
        })));
    }

    /// Starts the `needed` copies, or makes the block wait. Returns false if no datanode can accept one of them.
    fn start_copies(
        &mut self,
        now: Uptime,
        block: &Block,
        assessment: &Assessment,
        needed: usize,
        around: &PlannerContext<'_>,
        rng: &mut SeededRng,
    ) -> bool {
        let health = assessment.health();
        for _ in 0..needed {
            if !self.pace.may_start(now) {
                self.queue.block_on(block.id, health, Resource::RateLimiter);
                return true;
            }
            match self.choose_pair(block, assessment, around, rng) {
                Pair::Found(source, target) => {
                    self.pace.take(now, block.length);
                    let reason = assessment.reason();
                    self.start_copy(now, block, source, target, reason, around.cluster);
                }
                Pair::Rebuild(sources, target) => {
                    let Some(stripe) = &block.stripe else {
                        unreachable!("only members are rebuilt")
                    };
                    self.start_rebuild(now, block, stripe, &sources, target, around.cluster);
                }
                Pair::Busy(hand) => {
                    self.queue.block_on(block.id, health, hand);
                    return true;
                }
                Pair::None => {
                    self.queue.park(block.id, health, now + PARKED_FOR);
                    return false;
                }
            }
        }
        self.queue.run(block.id, health);
        true
    }

    pub(in crate::engine::repair) fn start_copy(
        &mut self,
        now: Uptime,
        block: &Block,
        source: NodeId,
        target: NodeId,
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
        let failed_source = self.failed.get(&block.id).map(|(source, _)| *source);
        let target = match self.choose_target(block, assessment, around, rng) {
            Some(Target::Free(target)) => target,
            Some(Target::Busy(target)) => return Pair::Busy(Resource::Receives(target)),
            None => return Pair::None,
        };
        if let Some(stripe) = block.stripe.as_ref().filter(|_| assessment.is_rebuildable()) {
            let sources = self.rebuild_sources(block, stripe, around.cluster);
            return sources.map_or_else(Pair::Busy, |sources| Pair::Rebuild(sources, target));
        }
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

    /// Makes the next attempt use the same target, which keeps the partial data for a while. This never happens twice
    /// in a row, because the target may be the cause of the failure.
    pub(in crate::engine::repair) fn note_resumable(&mut self, task: CopyTask) {
        if !task.resumes && task.reason != CopyReason::Balance {
            remember(&mut self.resumable, task.block, task.target);
        }
    }

    /// Returns the timeout for a copy of `bytes`.
    pub(in crate::engine::repair) fn timeout_for(&self, bytes: u64) -> Duration {
        self.limits.copy_timeout + Duration::from_secs(bytes / self.limits.copy_rate_min.max(1))
    }

    /// Handles a copy that failed or timed out.
    pub(in crate::engine::repair) fn fail_task(
        &mut self,
        now: Uptime,
        order: u64,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        self.failures += u64::from(self.tasks.get(order).is_some());
        self.retry_later(now, order, around)
    }

    /// Ends a copy that added no replica. The block is retried after a backoff, with other nodes if possible.
    pub(in crate::engine::repair) fn retry_later(
        &mut self,
        now: Uptime,
        order: u64,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let Some(task) = self.release_task(order) else { return Ok(()) };
        self.move_failed(task.block);
        remember(&mut self.failed, task.block, (task.source, task.target));
        self.consider(task.block, around)?;
        let failures = self.queue.count_failure(task.block).min(6);
        let mut wait = Duration::from_secs(1 << failures.saturating_sub(1)).min(RETRY_MAX);
        if failures > 2 {
            // Copies that a busy datanode has refused together must not keep returning together.
            wait -= wait / 32 * (order % 16) as u32;
        }
        self.queue.park_ready(task.block, now + wait);
        Ok(())
    }

    /// Ends the copy of `block` to `target` and returns its task, or `None` if there was none.
    pub(in crate::engine::repair) fn end_task(
        &mut self,
        block: BlockId,
        target: NodeId,
    ) -> Option<CopyTask> {
        let order = self.tasks.find(block, target)?;
        self.release_task(order)
    }

    /// Aborts the copies from or to a node that disconnected, and plans their blocks again immediately.
    pub(in crate::engine::repair) fn end_tasks_of(
        &mut self,
        node: NodeId,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        for order in self.tasks.of_node(node) {
            if self.tasks.get(order).is_some_and(|task| task.is_stored) {
                continue; // The replica is already being added to the block's locations.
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

    pub(in crate::engine::repair) fn fail_overdue_copies(
        &mut self,
        now: Uptime,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        for order in self.tasks.due(now) {
            self.fail_task(now, order, around)?;
        }
        Ok(())
    }

    /// Returns whether a replica of the block was reported lost or corrupt, and the metadata does not reflect that yet.
    pub(in crate::engine::repair) fn has_suspected_fault(&self, block: BlockId) -> bool {
        let of_block = (block, NodeId(0), SuspectedFault::Lost)
            ..=(block, NodeId(u32::MAX), SuspectedFault::Bad);
        self.suspected_faults.range(of_block).next().is_some()
    }

    pub(in crate::engine::repair) fn release_task(&mut self, order: u64) -> Option<CopyTask> {
        let task = self.tasks.end(order)?;
        if !task.is_stored {
            self.release_budget(&task);
        }
        // The block may be parked because this copy took its only possible target.
        self.queue.unpark(task.block);
        Some(task)
    }

    pub(in crate::engine::repair) fn release_budget(&mut self, task: &CopyTask) {
        match self.rebuild_sources.remove(&(task.block, task.target)) {
            Some(sources) => self.budget.give_back_all(&sources, task.target, task.bytes),
            None => self.budget.give_back(task.source, task.target, task.bytes),
        }
    }

    /// Issues the queued deletions. Each is checked again first, because much may have changed since it was queued, and
    /// is discarded if it is no longer safe. Such a replica is found again later: a good one by a block report, and a
    /// corrupt or unfinished one because its node reports it again within a minute.
    pub(in crate::engine::repair) fn issue_deletions(
        &mut self,
        now: Uptime,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let mut left = DELETIONS_PER_POLL.get();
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

    /// Issues a deletion command. A command that may have been lost is repeated with its old id (`before`), so that it
    /// runs at most once.
    fn order_drop(
        &mut self,
        now: Uptime,
        node: NodeId,
        drop: &Deletion,
        before: Option<u64>,
        cluster: &Cluster,
    ) {
        let (block_id, generation) = (drop.block.0, drop.generation.0);
        // Reports may arrive out of order, so the node deletes a corrupt replica only if it still considers it corrupt.
        let only_bad = drop.why == DeletionReason::Bad;
        let order = order::Kind::Drop(DropOrder { block_id, generation, only_bad });
        let mut order = self.order(order, SHORT_ORDER_TIMEOUT);
        order.order_id = before.unwrap_or(order.order_id);
        // The command can be in transit for up to `dead_after`, when the stream of an unresponsive node is closed.
        let until = now + SHORT_ORDER_TIMEOUT + cluster.dead_after();
        self.drops.ordered(order.order_id, node, drop, until);
        self.actions.push(Action::Order(node, order));
    }

    /// Returns whether `node` may delete its replica: the replica is not listed, is not being added (see
    /// [`pending_additions`](crate::engine::repair::replica_set::pending_additions)), and enough others remain. If the block was
    /// deleted, none need remain.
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
        // The deletion must not hit a new replica that is being copied to the same node.
        let is_coming = self.tasks.find(drop.block, node).is_some();
        if (is_current && (is_listed || is_coming)) || self.has_suspected_fault(drop.block) {
            return Ok(false);
        }
        let assessment = Assessment::of(&block, around.cluster);
        Ok(match drop.why {
            // Only the pieces of its stripe hold a split block.
            _ if block.wanted == 0 => assessment.under_parity().is_some_and(|it| it.is_whole),
            DeletionReason::Surplus if is_current => {
                over_replicated::sure_replicas(&assessment, around.cluster)
                    >= assessment.wanted.max(1)
            }
            DeletionReason::Drained if is_current => {
                let goal = decommission::goal(assessment.wanted, &[node], around.cluster).max(1);
                over_replicated::sure_replicas(&assessment, around.cluster) >= goal
            }
            // Wait until a block report has confirmed one of the block's listed replicas. Until then this one may be
            // the last data left, because a returning node may have lost its disk.
            DeletionReason::Surplus
            | DeletionReason::Drained
            | DeletionReason::Bad
            | DeletionReason::Unowned => {
                assessment.live.len() > assessment.unconfirmed(around.cluster)
            }
        })
    }
}

/// Records something about a block's last copy. It outlasts the block's place in the queue, so it needs its own limit.
fn remember<T>(attempts: &mut BTreeMap<BlockId, T>, block: BlockId, attempt: T) {
    if attempts.len() >= ATTEMPTS_MAX {
        attempts.pop_first();
    }
    attempts.insert(block, attempt);
}

/// Returns how many good replicas must remain when the one on `node` is removed. That is the replication factor, unless
/// an administrator decommissions the node and accepts fewer.
fn replicas_to_keep(block: &Block, node: NodeId, cluster: &Cluster) -> usize {
    let wanted = block.wanted as usize;
    let is_draining = cluster.mode(node).is_draining();
    (if is_draining { decommission::goal(wanted, &[node], cluster) } else { wanted }).max(1)
}
