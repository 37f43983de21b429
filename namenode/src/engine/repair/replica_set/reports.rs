//! Handles what datanodes report about their replicas: those that are missing, corrupt, unfinished or unexpected.

use doldam_proto::digest::ChainingValue;
use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::NodeId;
use doldam_proto::wire::MarkBadReplicaCommand;
use doldam_proto::wire::command::Change;
use doldam_runtime::planted::{Safeguard, is_off};

use super::deletions::{DeletionReason, Key};
use super::finish::{Source, finish};
use super::remove::propose_removal;
use super::verifications::Priority;
use super::{ReplicaSets, SuspectedFault, newer_replicas};
use crate::engine::cluster::block_report::Finding;
use crate::engine::namespace::view::{self, Block, ReplicaVerdict};
use crate::engine::repair::assess::Assessment;
use crate::engine::repair::scheduler::Turn;
use crate::engine::tables::{StoreError, Tables};

impl ReplicaSets {
    /// Handles a node's report that it deleted its replica with this generation stamp.
    pub(crate) fn dropped(&mut self, turn: &mut Turn<'_>, key: Key) -> Result<(), StoreError> {
        let (node, id, generation) = key;
        self.deletions.dropped(node, id, generation);
        if block_of(turn.around.tables, key)?.is_none() {
            return Ok(()); // Only the committed generation stamp matters for the block's locations.
        }
        self.pending_additions.denied(turn.now, key);
        self.lost(turn, key)
    }

    /// Handles a replica that its node no longer has, by proposing to remove it from the block's locations if it is
    /// listed.
    pub(super) fn lost(&mut self, turn: &mut Turn<'_>, key: Key) -> Result<(), StoreError> {
        let (node, id, _) = key;
        let Some(block) = block_of(turn.around.tables, key)? else { return Ok(()) };
        if block.good == [node] {
            return self.bad(turn, key); // The last replica is marked corrupt, never removed.
        }
        if block.good.contains(&node) || block.bad.contains(&node) {
            self.suspected_faults.insert((id, node, SuspectedFault::Lost));
            propose_removal(turn.scheduler, key);
        }
        Ok(())
    }

    /// Handles a report of an unfinished replica that no writer is using. The node repeats the report until it is
    /// commanded to delete the replica.
    pub(crate) fn open(&mut self, turn: &mut Turn<'_>, key: Key) -> Result<(), StoreError> {
        let (node, id, _) = key;
        let is_useless = if let Some(block) = block_of(turn.around.tables, key)? {
            if block.good.is_empty() {
                finish(turn, node, &block, Source::Unfinished);
                return Ok(());
            }
            // The block was committed. Keep the partial replica if a copy to the node is in progress. Also keep it if
            // the node is among the block's locations or is about to be, because the deletion would also take the
            // node's finalized replica.
            !block.good.contains(&node)
                && !block.bad.contains(&node)
                && turn.scheduler.tasks().find(id, node).is_none()
                && !self.verifications.is_pending(node, id)
        } else {
            is_unowned(turn.around.tables, key)?
        };
        if is_useless {
            self.delete(turn, key, DeletionReason::Unowned);
        }
        Ok(())
    }

    /// Handles a node's report that it quarantined a corrupt replica. The node repeats the report until it is commanded
    /// to delete the replica.
    pub(crate) fn quarantined(&mut self, turn: &mut Turn<'_>, key: Key) -> Result<(), StoreError> {
        self.pending_additions.denied(turn.now, key);
        self.bad(turn, key)
    }

    /// Marks a replica as corrupt, or deletes it if it is not listed.
    pub(crate) fn bad(&mut self, turn: &mut Turn<'_>, key: Key) -> Result<(), StoreError> {
        let (node, id, generation) = key;
        self.verifications.failed(node, id);
        let Some(block) = block_of(turn.around.tables, key)? else {
            if is_unowned(turn.around.tables, key)? {
                self.delete(turn, key, DeletionReason::Unowned);
            }
            return Ok(());
        };
        if block.good.contains(&node) {
            if self.suspected_faults.insert((id, node, SuspectedFault::Bad)) {
                turn.scheduler.propose(Change::MarkBadReplica(MarkBadReplicaCommand {
                    block_id: id.0,
                    generation: generation.0,
                    node_id: node.0,
                }));
            }
        } else if !block.bad.contains(&node) && !block.good.is_empty() {
            // The replica was already removed from the block's locations, but the deletion command was lost.
            self.delete(turn, key, DeletionReason::Bad);
        }
        Ok(())
    }

    /// Handles the report that a quarantined replica is intact and has this hash; see
    /// [`disputes`](crate::engine::repair::disputes).
    pub(crate) fn intact(
        &mut self,
        turn: &mut Turn<'_>,
        node: NodeId,
        replica: ReplicaId,
        hash: ChainingValue,
    ) -> Result<(), StoreError> {
        let key = (node, replica.block, replica.generation);
        self.pending_additions.denied(turn.now, key);
        let block = view::block(turn.around.tables, replica.block)?;
        let Some(block) = block.filter(|block| block.generation == replica.generation) else {
            return self.bad(turn, key);
        };
        let matches = (replica.length, hash) == (block.length, block.chaining_value);
        if !matches && (block.good.contains(&node) || block.bad.contains(&node)) {
            self.disputes.note(&block, node, (replica.length, hash));
        }
        if block.good.contains(&node) || !matches {
            self.bad(turn, key)?;
        }
        if matches {
            self.verifications.failed(node, block.id);
            self.verifications.request(turn.now, node, block.id, Priority::Urgent);
        } else {
            // Verify the other replicas, to find out whether they agree with this one or with the metadata.
            for other in block.good.iter().filter(|other| **other != node) {
                self.verifications.request(turn.now, *other, block.id, Priority::Urgent);
            }
        }
        Ok(())
    }

    /// Has a good replica verified, because it may be corrupt.
    pub(crate) fn verify(&mut self, turn: &Turn<'_>, key: Key) -> Result<(), StoreError> {
        let (node, id, _) = key;
        if block_of(turn.around.tables, key)?.is_some_and(|block| block.good.contains(&node)) {
            self.verifications.request(turn.now, node, id, Priority::Urgent);
        }
        Ok(())
    }

    /// Handles a difference between a node's block report and the metadata.
    pub(crate) fn found(
        &mut self,
        turn: &mut Turn<'_>,
        node: NodeId,
        finding: Finding,
    ) -> Result<(), StoreError> {
        let tables = turn.around.tables;
        let replica = match finding {
            // Each block report lacks this replica again, until its removal from the metadata is applied.
            Finding::Missing(id, _)
                if self.suspected_faults.contains(&(id, node, SuspectedFault::Lost)) =>
            {
                return Ok(());
            }
            Finding::Missing(id, generation) => {
                // Block reports omit quarantined replicas, so this one may not be lost. A quarantined replica is
                // replaced first and deleted afterwards.
                let is_quarantined =
                    self.suspected_faults.contains(&(id, node, SuspectedFault::Bad))
                        || view::block(tables, id)?.is_some_and(|block| block.bad.contains(&node));
                if is_quarantined {
                    return Ok(());
                }
                return self.lost(turn, (node, id, generation));
            }
            Finding::Unexpected(replica) => replica,
        };
        let key = (node, replica.block, replica.generation);
        if self.is_leaving(turn.now, &key) || self.pending_additions.is_under_way(&key) {
            return Ok(());
        }
        let verdict = view::standing(tables, node, &replica)?;
        newer_replicas::found(turn, node, &replica, verdict)?;
        match verdict {
            ReplicaVerdict::Unlisted | ReplicaVerdict::Bad => {
                self.found_unlisted(turn, node, &replica)
            }
            // After a restore, the block's id may have been allocated twice. Verification then finds the replica
            // corrupt, and it is deleted.
            ReplicaVerdict::Contradiction
                if view::ReservedIdRanges::of(tables)?.is_ambiguous(&replica) =>
            {
                self.found_unlisted(turn, node, &replica)
            }
            ReplicaVerdict::Unowned => {
                self.delete(turn, key, DeletionReason::Unowned);
                Ok(())
            }
            // If the node is listed for the block, its replica has the wrong length, and verification will mark it
            // corrupt.
            ReplicaVerdict::Contradiction => self.verify(turn, key),
            ReplicaVerdict::Good | ReplicaVerdict::BeingWritten => Ok(()),
        }
    }

    /// Handles a replica that does not count for its block. Its name says nothing about its content, so its node must
    /// verify it first.
    fn found_unlisted(
        &mut self,
        turn: &mut Turn<'_>,
        node: NodeId,
        replica: &ReplicaId,
    ) -> Result<(), StoreError> {
        let key = (node, replica.block, replica.generation);
        let Some(block) = block_of(turn.around.tables, key)? else { return Ok(()) };
        if is_off(Safeguard::VerifyUnlisted) {
            return self.add(turn, node, replica, block.chaining_value).map(drop);
        }
        let is_needed = Assessment::of(&block, turn.around.cluster).health().is_under_replicated();
        let priority = if is_needed { Priority::Urgent } else { Priority::Normal };
        self.verifications.request(turn.now, node, block.id, priority);
        Ok(())
    }
}

/// Returns the committed block of a replica, if it has the replica's generation stamp and wants replicas.
fn block_of(tables: &dyn Tables, key: Key) -> Result<Option<Block>, StoreError> {
    let (_, id, generation) = key;
    Ok(view::block(tables, id)?.filter(|block| block.generation == generation && block.wanted > 0))
}

/// Returns whether a partial or corrupt replica, whose length says nothing, belongs to no block that wants it.
fn is_unowned(tables: &dyn Tables, key: Key) -> Result<bool, StoreError> {
    let (node, block, generation) = key;
    let length = view::block(tables, block)?.map_or(0, |block| block.length);
    let replica = ReplicaId { block, generation, length };
    Ok(view::standing(tables, node, &replica)? == ReplicaVerdict::Unowned)
}
