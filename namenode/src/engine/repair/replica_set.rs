//! Changes a block's replica locations safely: additions, removals, and the verification and deletion of replicas.
//!
//! [`ReplicaSets`] knows which of these are in flight, and keeps the [planner's guarantees](super) about replicas. It
//! handles what datanodes [report](reports), and carries out the [removals](remove) that replication chooses.

pub mod deletions;
mod finish;
mod newer_replicas;
pub mod over_replicated;
pub mod pending_additions;
pub mod pending_removals;
mod remove;
mod reports;
pub mod verifications;
mod verify;

use std::collections::{BTreeMap, BTreeSet};

use doldam_proto::digest::ChainingValue;
use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::wire::AddReplicaCommand;
use doldam_proto::wire::command::Change;

use self::deletions::{Deletions, Key};
use self::pending_additions::PendingAdditions;
use self::pending_removals::PendingRemovals;
use self::remove::ProposedRemoval;
use self::verifications::Verifications;
use super::ProposalEnd;
use super::assess::Assessment;
use super::disputes::Disputes;
use super::replica_probe::{self, Step};
use super::scheduler::Turn;
use crate::engine::cluster::Uptime;
use crate::engine::namespace::view;
use crate::engine::tables::StoreError;

/// The changes to replica locations, and the commands about replicas, that are waiting or in flight.
#[derive(Debug, Default)]
pub(super) struct ReplicaSets {
    pub(super) pending_additions: PendingAdditions,
    pub(super) pending_removals: PendingRemovals,
    pub(super) verifications: Verifications,
    pub(super) deletions: Deletions,
    pub(super) disputes: Disputes,
    /// [`RepairStats::drops_backlog`](super::RepairStats::drops_backlog) as of the last poll.
    deletions_backlog: usize,
    /// The replica removals that were proposed and have no result yet, at most one per block.
    removing: BTreeMap<BlockId, ProposedRemoval>,
    /// Replicas reported lost or corrupt whose metadata update is in flight. No decision may rely on them.
    suspected_faults: BTreeSet<(BlockId, NodeId, SuspectedFault)>,
}

/// The kind of fault that was reported for a replica among a block's locations. It determines which metadata change is
/// in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SuspectedFault {
    /// The replica is missing, and is being removed from the block's locations.
    Lost,
    /// The replica is corrupt, and is being marked as such.
    Bad,
}

impl ReplicaSets {
    /// Returns the number of proposed changes that have no result yet.
    pub(super) fn unrecorded(&self) -> usize {
        self.pending_additions.under_way() + self.removing.len() + self.suspected_faults.len()
    }

    pub(super) fn deletions_backlog(&self) -> usize {
        self.deletions_backlog
    }

    /// Returns whether the removal of one of the block's replicas was proposed, and has no result yet.
    pub(super) fn is_removing(&self, block: BlockId) -> bool {
        self.removing.contains_key(&block)
    }

    /// Returns whether a replica of the block was reported lost or corrupt, and the metadata does not reflect that yet.
    pub(super) fn has_suspected_fault(&self, block: BlockId) -> bool {
        let of_block = (block, NodeId(0), SuspectedFault::Lost)
            ..=(block, NodeId(u32::MAX), SuspectedFault::Bad);
        self.suspected_faults.range(of_block).next().is_some()
    }

    /// Returns whether the replica is being deleted or is already gone. The next block report will show which.
    fn is_leaving(&self, now: Uptime, key: &Key) -> bool {
        let (node, block, _) = *key;
        self.deletions.is_ordered(node, block)
            || self.deletions.is_waiting(key)
            || self.is_removing(block)
            || self.pending_additions.is_denied(now, key)
    }

    /// Issues the queued verifications and deletions.
    pub(super) fn issue_commands(&mut self, turn: &mut Turn<'_>) -> Result<(), StoreError> {
        self.issue_verifications(turn)?;
        self.issue_deletions(turn)?;
        self.deletions_backlog =
            self.deletions.waiting_without(turn.around.cluster.summary().live / 3);
        Ok(())
    }

    /// Proposes to add a replica to its block's locations. If a deletion of the replica may still run, leaves it to the
    /// node's next block report, and returns false. See [`pending_additions`].
    pub(super) fn add(
        &mut self,
        turn: &mut Turn<'_>,
        node: NodeId,
        replica: &ReplicaId,
        hash: ChainingValue,
    ) -> Result<bool, StoreError> {
        let key = (node, replica.block, replica.generation);
        if self.deletions.is_under_way(&key) {
            return Ok(false);
        }
        if let Some(block) = view::block(turn.around.tables, replica.block)?
            && self.pending_additions.start(key)
        {
            let replaces = Assessment::of(&block, turn.around.cluster).holder_to_replace();
            turn.scheduler.propose(Change::AddReplica(AddReplicaCommand {
                block_id: replica.block.0,
                generation: replica.generation.0,
                length: replica.length,
                chaining_value: hash.to_bytes(),
                node_id: node.0,
                replaces_node_id: replaces.map_or(0, |node| node.0),
            }));
        }
        Ok(true)
    }

    /// Handles the result of [`add`](Self::add). A replica that its node has denied meanwhile is removed again.
    pub(super) fn addition_ended(
        &mut self,
        turn: &mut Turn<'_>,
        key: Key,
        end: ProposalEnd,
    ) -> Result<(), StoreError> {
        let (_, block, _) = key;
        let was_denied = self.pending_additions.ended(&key);
        if end == ProposalEnd::Changed {
            self.disputes.forget(block);
            replica_probe::emit(Step::Added, key, turn.around);
        }
        if was_denied { self.lost(turn, key) } else { Ok(()) }
    }

    /// Records that the proposal to mark a replica as corrupt has a result.
    pub(super) fn marking_ended(&mut self, block: BlockId, node: NodeId) {
        self.suspected_faults.remove(&(block, node, SuspectedFault::Bad));
    }
}
