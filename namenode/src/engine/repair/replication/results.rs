//! Handles the events that end a copy, a deletion or a proposed change, and assesses their blocks again.

use doldam_proto::digest::ChainingValue;
use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_proto::wire::{AddReplicaCommand, MarkBadReplicaCommand, RemoveReplicaCommand};

use super::plan::RETRY_AFTER;
use super::{Notice, Replication};
use crate::engine::namespace::view::{self, ReplicaVerdict};
use crate::engine::repair::replica_set::deletions::{DeletionReason, Key};
use crate::engine::repair::scheduler::{SHORT_ORDER_TIMEOUT, Turn};
use crate::engine::repair::{OrderEnd, ProposalEnd};
use crate::engine::tables::StoreError;

impl Replication {
    /// Forgets the commands that a node's registration has voided, and the removals that relied on it.
    pub(crate) fn node_registered(
        &mut self,
        turn: &mut Turn<'_>,
        node: NodeId,
    ) -> Result<(), StoreError> {
        self.replicas.verifications.forget_node(node);
        self.replicas.deletions.registered(turn.now, node, turn.now + SHORT_ORDER_TIMEOUT);
        self.end_copies_of(turn, node)?;
        for block in self.replicas.pending_removals.forget_keeper(node) {
            self.consider(turn, block)?;
        }
        Ok(())
    }

    /// Handles a replica that no longer belongs to any block.
    pub(crate) fn orphaned(&mut self, turn: &Turn<'_>, key: Key) -> Result<(), StoreError> {
        let (_, block, _) = key;
        self.replicas.delete(turn, key, DeletionReason::Unowned);
        // No scan finds a deleted block, so one that waits for an offline datanode would stay counted.
        if self.queue.place(block).is_some() {
            self.needed_block(block, turn.around.tables)?;
        }
        Ok(())
    }

    /// Handles a node's report that it has stored a replica.
    pub(crate) fn stored(
        &mut self,
        turn: &mut Turn<'_>,
        node: NodeId,
        replica: &ReplicaId,
        hash: ChainingValue,
    ) -> Result<(), StoreError> {
        let key = (node, replica.block, replica.generation);
        self.replicas.pending_additions.told(&key);
        turn.scheduler.mark_stored(replica.block, node);
        let has_copy_ended = match view::standing(turn.around.tables, node, replica)? {
            ReplicaVerdict::Unlisted | ReplicaVerdict::Bad => {
                !self.replicas.add(turn, node, replica, hash)?
            }
            ReplicaVerdict::Unowned => {
                self.replicas.delete(turn, key, DeletionReason::Unowned);
                false
            }
            ReplicaVerdict::Good | ReplicaVerdict::BeingWritten | ReplicaVerdict::Contradiction => {
                true
            }
        };
        if has_copy_ended {
            self.end_copy_to(turn.scheduler, replica.block, node);
            self.consider(turn, replica.block)?;
        }
        Ok(())
    }

    /// Handles a node's report that it deleted a replica.
    pub(crate) fn dropped(&mut self, turn: &mut Turn<'_>, key: Key) -> Result<(), StoreError> {
        let (_, block, _) = key;
        self.queue.unpark(block); // The node can be a copy target for this block again.
        self.replicas.dropped(turn, key)
    }

    /// Handles the result of a datanode command, if it is a deletion, a verification or a copy.
    pub(crate) fn answered(
        &mut self,
        turn: &mut Turn<'_>,
        node: NodeId,
        order: u64,
        end: OrderEnd,
    ) -> Result<(), StoreError> {
        if end == OrderEnd::Unsent && self.replicas.deletions.unsent(turn.now, node, order) {
            return Ok(()); // The deletion will be sent again.
        }
        if let Some(block) = self.replicas.deletions.answered(node, order) {
            self.queue.unpark(block);
            return Ok(());
        }
        let verified = self.replicas.verification_answered(turn, node, order, end)?;
        self.notices.extend(verified.map(Notice::Verified));
        if end == OrderEnd::Done {
            return Ok(()); // A copy is complete only when its target reports the replica.
        }
        match turn.scheduler.tasks().get(order).copied() {
            Some(task) if task.source == node && !task.is_stored => {
                self.note_resumable(task);
                self.fail_copy(turn, order)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Handles the result of a proposal to add a replica to its block's locations.
    pub(crate) fn addition_ended(
        &mut self,
        turn: &mut Turn<'_>,
        command: &AddReplicaCommand,
        end: ProposalEnd,
    ) -> Result<(), StoreError> {
        let block = BlockId(command.block_id);
        let node = NodeId(command.node_id);
        if end != ProposalEnd::Refused {
            let task = self.end_copy_to(turn.scheduler, block, node);
            if let Some(task) = task.filter(|_| end == ProposalEnd::Changed) {
                self.progress.confirmed(turn.now, task.bytes);
                self.notices.push(Notice::CopyAdded(task));
            }
            self.failed.remove(&block);
            self.resumable.remove(&block);
        } else if let Some(order) = turn.scheduler.tasks().find(block, node) {
            self.retry_later(turn, order)?;
        }
        self.replicas.addition_ended(turn, (node, block, Generation(command.generation)), end)?;
        self.consider(turn, block)
    }

    /// Handles the result of a proposal to remove a replica from its block's locations.
    pub(crate) fn removal_ended(
        &mut self,
        turn: &mut Turn<'_>,
        command: &RemoveReplicaCommand,
        end: ProposalEnd,
    ) -> Result<(), StoreError> {
        let block = BlockId(command.block_id);
        let node = NodeId(command.node_id);
        let key = (node, block, Generation(command.generation));
        let was_lost = self.replicas.removal_ended(turn, key, end);
        self.notices.push(Notice::RemovalEnded(block, node));
        self.after_proposal(turn, block, end)?;
        if was_lost && end == ProposalEnd::Refused {
            // The removal is rejected if this has become the last replica. Mark it corrupt, so that nothing relies on
            // it.
            self.replicas.bad(turn, key)?;
        }
        Ok(())
    }

    /// Handles the result of a proposal to mark a replica as corrupt.
    pub(crate) fn marking_ended(
        &mut self,
        turn: &mut Turn<'_>,
        command: &MarkBadReplicaCommand,
        end: ProposalEnd,
    ) -> Result<(), StoreError> {
        let block = BlockId(command.block_id);
        self.replicas.marking_ended(block, NodeId(command.node_id));
        self.after_proposal(turn, block, end)
    }

    /// Assesses the block again. If the proposal was rejected, delays the retry by `RETRY_AFTER`.
    fn after_proposal(
        &mut self,
        turn: &mut Turn<'_>,
        block: BlockId,
        end: ProposalEnd,
    ) -> Result<(), StoreError> {
        self.consider(turn, block)?;
        if end == ProposalEnd::Refused {
            self.queue.park_ready(block, turn.now + RETRY_AFTER);
        }
        Ok(())
    }
}
