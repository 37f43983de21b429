//! Handles the result of a change that the planner proposed: applied or rejected.

use std::collections::btree_map::Entry;

use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{AddReplicaCommand, RemoveReplicaCommand};

use super::copy::task::CopyReason;
use super::plan::RETRY_AFTER;
use super::replica_set::deletions::DeletionReason;
use super::replica_set::over_replicated::Removal;
use super::{PlannerContext, ProposalEnd, RepairPlanner, SuspectedFault};
use crate::engine::cluster::Uptime;
use crate::engine::tables::StoreError;

impl RepairPlanner {
    /// A change that was proposed is applied, or was refused.
    pub(super) fn proposed(
        &mut self,
        now: Uptime,
        change: &Change,
        end: ProposalEnd,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        match change {
            Change::AddReplica(command) => self.joined(now, command, end, around),
            Change::RemoveReplica(command) => self.left(now, command, end, around),
            Change::MarkBadReplica(command) => {
                let (block, node) = (BlockId(command.block_id), NodeId(command.node_id));
                self.doubted.remove(&(block, node, SuspectedFault::Bad));
                self.after_proposal(now, block, end, around)
            }
            Change::Mkdir(_)
            | Change::Create(_)
            | Change::Trash(_)
            | Change::ExpireTrash(_)
            | Change::Concat(_)
            | Change::AllocateBlock(_)
            | Change::CommitBlocks(_)
            | Change::Complete(_)
            | Change::RecoverBlock(_)
            | Change::Flush(_)
            | Change::Append(_)
            | Change::BeginRecovery(_)
            | Change::FinishRecovery(_)
            | Change::Abandon(_)
            | Change::ExpireLease(_)
            | Change::Rename(_)
            | Change::Delete(_)
            | Change::SetReplication(_)
            | Change::SetTimes(_)
            | Change::RegisterNode(_)
            | Change::CollectGarbage(_)
            | Change::ForgetRequests(_)
            | Change::SetNodeMode(_)
            | Change::SkipBlocks(_)
            | Change::DiscardUnknown(_)
            | Change::Hadoop(_)
            | Change::Security(_)
            | Change::SetAttributes(_)
            | Change::SetXattr(_)
            | Change::RemoveXattr(_)
            | Change::NoteReads(_)
            | Change::SetPolicy(_)
            | Change::CountTotals(_)
            | Change::CreateSnapshot(_)
            | Change::DeleteSnapshot(_)
            | Change::Format(_) => Ok(()),
        }
    }

    /// A replica was to join the set of its block.
    fn joined(
        &mut self,
        now: Uptime,
        command: &AddReplicaCommand,
        end: ProposalEnd,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let (block, node) = (BlockId(command.block_id), NodeId(command.node_id));
        let generation = Generation(command.generation);
        let was_denied = self.pending_additions.ended(&(node, block, generation));
        self.after_copy(now, block, node, end);
        if end == ProposalEnd::Changed {
            self.disputes.forget(block);
        }
        if was_denied {
            self.lost(node, block, generation, around)?;
        }
        self.consider(block, around)
    }

    /// A replica was to leave the set of its block.
    fn left(
        &mut self,
        now: Uptime,
        command: &RemoveReplicaCommand,
        end: ProposalEnd,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let (block, node) = (BlockId(command.block_id), NodeId(command.node_id));
        let generation = Generation(command.generation);
        let is_doubted = self.doubted.remove(&(block, node, SuspectedFault::Lost));
        let why = match self.removing.entry(block) {
            Entry::Occupied(entry) if entry.get().node() == node => match entry.remove() {
                Removal::Surplus(_) => Some(DeletionReason::Surplus),
                Removal::Drained(_) => Some(DeletionReason::Drained),
                Removal::Bad(_) => Some(DeletionReason::Bad),
                Removal::Gone(_) => None,
            },
            // Its node did not list it: it may have just found it bad, and keeps it in quarantine.
            Entry::Occupied(_) | Entry::Vacant(_) => Some(DeletionReason::Bad),
        };
        self.move_left(now, block, node);
        if let Some(why) = why.filter(|_| end == ProposalEnd::Changed) {
            self.drop_if_reachable(node, block, generation, why, around);
        }
        self.after_proposal(now, block, end, around)?;
        if is_doubted && end == ProposalEnd::Refused {
            // The others may have left before it, and the last one stays. But nothing may rest on it.
            self.bad(node, block, generation, around)?;
        }
        Ok(())
    }

    /// A copy was to become a replica of its block.
    fn after_copy(&mut self, now: Uptime, block: BlockId, node: NodeId, end: ProposalEnd) {
        let task = self.end_task(block, node);
        if let Some(task) = task.filter(|_| end == ProposalEnd::Changed) {
            self.progress.confirmed(now, task.bytes);
            if task.reason == CopyReason::Balance {
                self.move_arrived(task.bytes);
            }
        }
        if end != ProposalEnd::Refused {
            self.failed.remove(&block);
            self.resumable.remove(&block);
        }
    }

    /// Looks at the block again; a refused proposal is not repeated at once.
    fn after_proposal(
        &mut self,
        now: Uptime,
        block: BlockId,
        end: ProposalEnd,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        self.consider(block, around)?;
        if end == ProposalEnd::Refused {
            self.queue.park_ready(block, now + RETRY_AFTER);
        }
        Ok(())
    }
}
