//! The repair planner's event handlers.

use doldam_proto::digest::ChainingValue;
use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{
    AddReplicaCommand, FinishOrder, MarkBadReplicaCommand, RemoveReplicaCommand, order,
};
use doldam_runtime::planted::{Safeguard, is_off};

use crate::engine::cluster::block_report::Finding;
use crate::engine::cluster::{Mode, Node, Uptime};
use crate::engine::namespace::view::{self, Block, ReplicaVerdict};
use crate::engine::repair::assess::Assessment;
use crate::engine::repair::replica_set::deletions::{Deletion, DeletionReason, Key};
use crate::engine::repair::replica_set::verifications::Priority;
use crate::engine::repair::{
    Action, Event, OrderEnd, PlannerContext, RepairPlanner, SHORT_ORDER_TIMEOUT, SuspectedFault,
};
use crate::engine::tables::StoreError;

impl RepairPlanner {
    /// Handles an event that occurred at `now`.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn handle_event(
        &mut self,
        now: Uptime,
        event: Event,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        match event {
            Event::NodeLive(node) => {
                self.topology_changed = true;
                self.scans.stop_node(node);
                self.node_returned(node);
                self.reconsider_all();
            }
            Event::ModeChanged(node) => self.mode_changed(now, node, around),
            Event::BalanceStarted { threshold_ppm, bytes_per_sec } => {
                self.start_balance(now, threshold_ppm, bytes_per_sec);
            }
            Event::BalanceStopped => self.stop_balance(now),
            Event::AutoBalanceSet(on) => self.switch_balance(now, on),
            Event::NodeSuspect(node) => {
                self.topology_changed = true;
                self.end_tasks_of(node, around)?;
                self.scan_lost(node, around)?;
            }
            Event::NodeDead(node) => {
                self.topology_changed = true;
                self.drops.forget_waiting(node);
                self.end_tasks_of(node, around)?;
                self.scan_lost(node, around)?;
            }
            Event::NodeRegistered(node) => self.node_registered(now, node, around)?,
            Event::NodeConfirmed(_) | Event::RepairResumed => self.reconsider_all(),
            Event::BlockReportConfirmed { node, at } => self.pending_removals.shown(node, at),
            Event::BlocksChanged(blocks) => {
                for block in blocks {
                    self.consider(block, around)?;
                }
            }
            Event::ErasurePolicyChanged => self.file_scan.hurry(),
            Event::Overflowed => {
                self.scans.start_tracked();
                self.scans.repeat_placement();
                self.surveys.hurry();
            }
            Event::OrphanReplicas(replicas) => {
                for (node, block, generation) in replicas {
                    let why = DeletionReason::Unowned;
                    self.drop_if_reachable(node, block, generation, why, around);
                    // No scan finds a deleted block, so one that waits for an offline datanode would stay counted.
                    if self.queue.place(block).is_some() {
                        self.needed_block(block, around)?;
                    }
                }
            }
            Event::Stored(node, replica, value) => self.stored(node, &replica, value, around)?,
            Event::Dropped(node, block, generation) => {
                self.dropped(now, (node, block, generation), around)?;
            }
            Event::Open(node, block, generation) => self.open(node, block, generation, around)?,
            Event::Bad(node, block, generation) => {
                self.pending_additions.denied(now, (node, block, generation));
                self.bad(node, block, generation, around)?;
            }
            Event::Intact(node, replica, hash) => {
                self.pending_additions.denied(now, (node, replica.block, replica.generation));
                self.intact(now, node, replica, hash, around)?;
            }
            Event::Suspected(node, block, generation) => {
                self.verify(now, node, block, generation, around)?;
            }
            Event::Found(node, finding) => self.found(now, node, finding, around)?,
            Event::Answered(node, order, end) => self.answered(now, node, order, end, around)?,
            Event::Proposed(change, end) => self.proposed(now, &change, end, around)?,
        }
        Ok(())
    }

    fn node_registered(
        &mut self,
        now: Uptime,
        node: NodeId,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        self.node_returned(node);
        self.verifications.forget_node(node);
        self.abandon_jobs_of(node);
        self.drops.registered(now, node, now + SHORT_ORDER_TIMEOUT);
        self.end_tasks_of(node, around)?;
        for block in self.pending_removals.forget_keeper(node) {
            self.consider(block, around)?;
        }
        Ok(())
    }

    fn node_returned(&mut self, node: NodeId) {
        self.counted.remove(&node);
        self.surveys.node_returned(node);
    }

    /// Handles a change of a node's admin state by rescanning its blocks and the repair queue.
    fn mode_changed(&mut self, now: Uptime, node: NodeId, around: &PlannerContext<'_>) {
        self.topology_changed = true;
        match around.cluster.mode(node) {
            Mode::InService => {
                self.scans.stop_passes(node);
                self.scans.start_node(node);
                self.reconsider_all();
            }
            Mode::Draining { .. } | Mode::Maintenance { .. } => {
                self.scans.start_passes(now, node);
                self.reconsider_all();
            }
        }
    }

    pub(in crate::engine::repair) fn drop_if_reachable(
        &mut self,
        node: NodeId,
        block: BlockId,
        generation: Generation,
        why: DeletionReason,
        around: &PlannerContext<'_>,
    ) {
        if around.cluster.node(node).is_some_and(Node::has_stream) {
            self.drops.push(node, Deletion { block, generation, why });
        }
    }

    fn stored(
        &mut self,
        node: NodeId,
        replica: &ReplicaId,
        value: ChainingValue,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        self.pending_additions.told(&(node, replica.block, replica.generation));
        if let Some(task) = self.tasks.mark_stored(replica.block, node) {
            self.release_budget(&task);
        }
        self.parity_stored(node, replica.block, value);
        match view::standing(around.tables, node, replica)? {
            ReplicaVerdict::Unlisted | ReplicaVerdict::Bad => {
                self.propose_add(node, replica, value, around)
            }
            ReplicaVerdict::Unowned => {
                let (block, generation) = (replica.block, replica.generation);
                self.drop_if_reachable(node, block, generation, DeletionReason::Unowned, around);
                Ok(())
            }
            ReplicaVerdict::Good | ReplicaVerdict::BeingWritten | ReplicaVerdict::Contradiction => {
                self.end_task(replica.block, node);
                self.consider(replica.block, around)
            }
        }
    }

    /// Proposes to add a replica to its block's locations. If a deletion of the replica may still run, leaves it to the
    /// node's next block report. See [`pending_additions`](crate::engine::repair::replica_set::pending_additions).
    pub(in crate::engine::repair) fn propose_add(
        &mut self,
        node: NodeId,
        replica: &ReplicaId,
        value: ChainingValue,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let key = (node, replica.block, replica.generation);
        if self.drops.is_under_way(&key) {
            self.end_task(replica.block, node);
            return self.consider(replica.block, around);
        }
        let Some(block) = view::block(around.tables, replica.block)? else { return Ok(()) };
        if !self.pending_additions.start(key) {
            return Ok(());
        }
        let replaces = Assessment::of(&block, around.cluster).holder_to_replace();
        self.actions.push(Action::Propose(Change::AddReplica(AddReplicaCommand {
            block_id: replica.block.0,
            generation: replica.generation.0,
            length: replica.length,
            chaining_value: value.to_bytes(),
            node_id: node.0,
            replaces_node_id: replaces.map_or(0, |node| node.0),
        })));
        Ok(())
    }

    /// Handles a node's report that it deleted its replica with this generation stamp.
    fn dropped(
        &mut self,
        now: Uptime,
        key: Key,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let (node, id, generation) = key;
        self.drops.dropped(node, id, generation);
        self.queue.unpark(id); // The node can be a copy target for this block again.
        if block_at_generation(id, generation, around)?.is_none() {
            return Ok(()); // Only the committed generation stamp matters for the block's locations.
        }
        self.pending_additions.denied(now, (node, id, generation));
        self.lost(node, id, generation, around)
    }

    /// Handles a replica that its node no longer has, by proposing to remove it from the block's locations if it is
    /// listed.
    pub(in crate::engine::repair) fn lost(
        &mut self,
        node: NodeId,
        id: BlockId,
        generation: Generation,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let Some(block) = block_at_generation(id, generation, around)? else { return Ok(()) };
        if block.good == [node] {
            return self.bad(node, id, generation, around); // The last replica is marked corrupt, never removed.
        }
        if block.good.contains(&node) || block.bad.contains(&node) {
            self.suspected_faults.insert((id, node, SuspectedFault::Lost));
            self.actions.push(Action::Propose(Change::RemoveReplica(RemoveReplicaCommand {
                block_id: id.0,
                generation: generation.0,
                node_id: node.0,
            })));
        }
        Ok(())
    }

    /// Handles a report of an unfinished replica that no writer is using. The node repeats the report until it is
    /// commanded to delete the replica.
    fn open(
        &mut self,
        node: NodeId,
        id: BlockId,
        generation: Generation,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let is_useless = if let Some(block) = block_at_generation(id, generation, around)? {
            if block.good.is_empty() {
                self.finish(node, &block, around);
                return Ok(());
            }
            // The block was committed. Keep the partial replica if a copy to the node is in progress. Also keep it if
            // the node is among the block's locations or is about to be, because the deletion would also take the
            // node's finalized replica.
            !block.good.contains(&node)
                && !block.bad.contains(&node)
                && !block.good.is_empty()
                && !self.tasks.of_block(id).any(|task| task.target == node)
                && !self.verifications.is_pending(node, id)
        } else {
            is_unowned(node, id, generation, around)?
        };
        if is_useless {
            self.drop_if_reachable(node, id, generation, DeletionReason::Unowned, around);
        }
        Ok(())
    }

    /// Commands a node to finalize its unfinished replica of a block that has no good replica left. A crash may have
    /// undone only the renames that finalized it. If all bytes are present and correct, the node finalizes the replica
    /// again and reports it.
    ///
    /// Does nothing while the block is being written, because the writer or lease recovery may resume that very
    /// replica. The node will report it again.
    fn finish(&mut self, node: NodeId, block: &Block, around: &PlannerContext<'_>) {
        if block.being_written || !around.cluster.node(node).is_some_and(Node::has_stream) {
            return;
        }
        let order = order::Kind::Finish(FinishOrder {
            block_id: block.id.0,
            generation: block.generation.0,
            file_offset: block.offset,
            length: block.length,
            chaining_value: block.chaining_value.to_bytes(),
        });
        let order = self.order(order, self.timeout_for(block.length));
        self.actions.push(Action::Order(node, order));
    }

    /// Handles a node's report of a corrupt replica. The node repeats the report until it is commanded to delete the
    /// replica.
    pub(in crate::engine::repair) fn bad(
        &mut self,
        node: NodeId,
        id: BlockId,
        generation: Generation,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        self.verifications.failed(node, id);
        let Some(block) = block_at_generation(id, generation, around)? else {
            if is_unowned(node, id, generation, around)? {
                self.drop_if_reachable(node, id, generation, DeletionReason::Unowned, around);
            }
            return Ok(());
        };
        if block.good.contains(&node) {
            if self.suspected_faults.insert((id, node, SuspectedFault::Bad)) {
                self.actions.push(Action::Propose(Change::MarkBadReplica(MarkBadReplicaCommand {
                    block_id: id.0,
                    generation: generation.0,
                    node_id: node.0,
                })));
            }
        } else if !block.bad.contains(&node) && !block.good.is_empty() {
            // The replica was already removed from the block's locations, but the deletion command was lost.
            self.drop_if_reachable(node, id, generation, DeletionReason::Bad, around);
        }
        Ok(())
    }

    fn verify(
        &mut self,
        now: Uptime,
        node: NodeId,
        id: BlockId,
        generation: Generation,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let Some(block) = block_at_generation(id, generation, around)? else { return Ok(()) };
        if block.good.contains(&node) {
            self.verifications.request(now, node, id, Priority::Urgent);
        }
        Ok(())
    }

    /// Returns whether the replica is being deleted or is already gone. The next block report will show which.
    pub(in crate::engine::repair) fn is_leaving(&self, now: Uptime, key: &Key) -> bool {
        let (node, block, _) = *key;
        self.drops.is_ordered(node, block)
            || self.drops.is_waiting(key)
            || self.removing.contains_key(&block)
            || self.pending_additions.is_denied(now, key)
    }

    fn found(
        &mut self,
        now: Uptime,
        node: NodeId,
        finding: Finding,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let replica = match finding {
            // Each block report lacks this replica again, until its removal from the metadata is applied.
            Finding::Missing(block, _)
                if self.suspected_faults.contains(&(block, node, SuspectedFault::Lost)) =>
            {
                return Ok(());
            }
            Finding::Missing(block, generation) => {
                // Block reports omit quarantined replicas, so this one may not be lost. A quarantined replica is
                // replaced first and deleted afterwards.
                let is_quarantined =
                    self.suspected_faults.contains(&(block, node, SuspectedFault::Bad))
                        || view::block(around.tables, block)?
                            .is_some_and(|it| it.bad.contains(&node));
                if is_quarantined {
                    return Ok(());
                }
                return self.lost(node, block, generation, around);
            }
            Finding::Unexpected(replica) => replica,
        };
        let key = (node, replica.block, replica.generation);
        if self.is_leaving(now, &key) || self.pending_additions.is_under_way(&key) {
            return Ok(());
        }
        match view::standing(around.tables, node, &replica)? {
            ReplicaVerdict::Unlisted | ReplicaVerdict::Bad => {
                self.found_unlisted(now, node, &replica, around)
            }
            // After a restore, the block's id may have been allocated twice. Verification then finds the replica
            // corrupt, and it is deleted.
            ReplicaVerdict::Contradiction
                if view::ReservedIdRanges::of(around.tables)?.is_ambiguous(&replica) =>
            {
                self.found_unlisted(now, node, &replica, around)
            }
            ReplicaVerdict::Unowned => {
                let (block, generation) = (replica.block, replica.generation);
                self.drop_if_reachable(node, block, generation, DeletionReason::Unowned, around);
                Ok(())
            }
            // If the node is listed for the block, its replica has the wrong length, and verification will mark it
            // corrupt.
            ReplicaVerdict::Contradiction => {
                self.verify(now, node, replica.block, replica.generation, around)
            }
            ReplicaVerdict::Good | ReplicaVerdict::BeingWritten => Ok(()),
        }
    }

    /// Handles a replica that does not count for its block. Its name says nothing about its content, so its node must
    /// verify it first.
    fn found_unlisted(
        &mut self,
        now: Uptime,
        node: NodeId,
        replica: &ReplicaId,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let (id, generation) = (replica.block, replica.generation);
        let Some(block) = block_at_generation(id, generation, around)? else { return Ok(()) };
        if is_off(Safeguard::VerifyUnlisted) {
            return self.propose_add(node, replica, block.chaining_value, around);
        }
        let is_needed = Assessment::of(&block, around.cluster).health().is_under_replicated();
        let priority = if is_needed { Priority::Urgent } else { Priority::Normal };
        self.verifications.request(now, node, id, priority);
        Ok(())
    }

    fn answered(
        &mut self,
        now: Uptime,
        node: NodeId,
        order: u64,
        end: OrderEnd,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        if end == OrderEnd::Unsent && self.drops.unsent(now, node, order) {
            return Ok(()); // The deletion will be sent again.
        }
        if let Some(block) = self.drops.answered(node, order) {
            self.queue.unpark(block);
            return Ok(());
        }
        self.job_answered(now, node, order, end, around)?;
        if let Some(verification) = self.verifications.answered(node, order) {
            if end == OrderEnd::Done {
                return self.verified(now, node, verification, around);
            }
            self.pending_removals.verification_failed(now, node, verification.replica.block);
        }
        if end == OrderEnd::Done {
            return Ok(()); // A copy is complete only when its target reports the replica.
        }
        match self.tasks.get(order) {
            Some(task) if task.source == node && !task.is_stored => {
                self.note_resumable(*task);
                self.fail_task(now, order, around)
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// Returns the committed block, if it has this generation stamp and wants replicas.
fn block_at_generation(
    id: BlockId,
    generation: Generation,
    around: &PlannerContext<'_>,
) -> Result<Option<Block>, StoreError> {
    let block = view::block(around.tables, id)?;
    Ok(block.filter(|block| block.generation == generation && block.wanted > 0))
}

/// Returns whether a partial or corrupt replica, whose length says nothing, belongs to no block that wants it.
fn is_unowned(
    node: NodeId,
    block: BlockId,
    generation: Generation,
    around: &PlannerContext<'_>,
) -> Result<bool, StoreError> {
    let length = view::block(around.tables, block)?.map_or(0, |it| it.length);
    let replica = ReplicaId { block, generation, length };
    Ok(view::standing(around.tables, node, &replica)? == ReplicaVerdict::Unowned)
}
