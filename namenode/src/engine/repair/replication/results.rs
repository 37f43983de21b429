//! Handles the result of a change that the planner proposed: applied or rejected.

use std::collections::btree_map::Entry;

use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{AddReplicaCommand, RemoveReplicaCommand};

use super::plan::RETRY_AFTER;
use crate::engine::cluster::Uptime;
use crate::engine::repair::copy::task::CopyReason;
use crate::engine::repair::replica_probe::{self, Step};
use crate::engine::repair::replica_set::deletions::DeletionReason;
use crate::engine::repair::replica_set::over_replicated::Removal;
use crate::engine::repair::{
    PlannerContext, ProposalEnd, ProposedRemoval, RepairPlanner, SuspectedFault,
};
use crate::engine::tables::StoreError;

impl RepairPlanner {
    /// Handles the result of a proposed change, which was applied or rejected.
    pub(in crate::engine::repair) fn proposed(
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
                self.suspected_faults.remove(&(block, node, SuspectedFault::Bad));
                self.after_proposal(now, block, end, around)
            }
            Change::Erasure(command) => {
                self.step_proposed(command, end);
                Ok(())
            }
            Change::Mkdir(_)
            | Change::Create(_)
            | Change::CreateWhole(_)
            | Change::Entry(_)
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
            | Change::CatchUp(_)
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
            | Change::Census(_)
            | Change::IndexCrowded(_)
            | Change::AdoptOpenBlocks(_)
            | Change::Object(_)
            | Change::SetUserQuota(_)
            | Change::ChangeAcl(_)
            | Change::SetAutoBalance(_)
            | Change::SetSafeMode(_)
            | Change::CreateSnapshot(_)
            | Change::DeleteSnapshot(_)
            | Change::Format(_) => Ok(()),
        }
    }

    /// Handles the result of a proposal to add a replica to its block's locations.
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
        if end != ProposalEnd::Refused {
            self.after_copy(now, block, node, end);
        } else if let Some(order) = self.tasks.find(block, node) {
            self.retry_later(now, order, around)?;
        }
        if end == ProposalEnd::Changed {
            self.disputes.forget(block);
            replica_probe::emit(Step::Added, (node, block, generation), around);
        }
        if was_denied {
            self.lost(node, block, generation, around)?;
        }
        self.consider(block, around)
    }

    /// Handles the result of a proposal to remove a replica from its block's locations.
    fn left(
        &mut self,
        now: Uptime,
        command: &RemoveReplicaCommand,
        end: ProposalEnd,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let (block, node) = (BlockId(command.block_id), NodeId(command.node_id));
        let generation = Generation(command.generation);
        let has_suspected_fault =
            self.suspected_faults.remove(&(block, node, SuspectedFault::Lost));
        let why = match self.removing.entry(block) {
            Entry::Occupied(entry) if entry.get().removal.node() == node => {
                let ProposedRemoval { removal, verified } = entry.remove();
                if let Some((kept, began)) = verified.filter(|_| end == ProposalEnd::Changed) {
                    let waited = now.saturating_sub(began);
                    replica_probe::emit(
                        Step::Removed { kept, waited },
                        (node, block, generation),
                        around,
                    );
                }
                match removal {
                    Removal::Surplus(_) => Some(DeletionReason::Surplus),
                    Removal::Drained(_) => Some(DeletionReason::Drained),
                    Removal::Bad(_) => Some(DeletionReason::Bad),
                    Removal::Gone(_) => None,
                }
            }
            // The node reported the replica missing, but may have just quarantined it. Delete it as corrupt.
            Entry::Occupied(_) | Entry::Vacant(_) => Some(DeletionReason::Bad),
        };
        self.move_left(now, block, node);
        if let Some(why) = why.filter(|_| end == ProposalEnd::Changed) {
            self.drop_if_reachable(node, block, generation, why, around);
        }
        self.after_proposal(now, block, end, around)?;
        if has_suspected_fault && end == ProposalEnd::Refused {
            // The removal is rejected if this has become the last replica. Mark it corrupt, so that nothing relies on
            // it.
            self.bad(node, block, generation, around)?;
        }
        Ok(())
    }

    /// Ends a copy after the proposal to add its replica was accepted, and updates the statistics.
    fn after_copy(&mut self, now: Uptime, block: BlockId, node: NodeId, end: ProposalEnd) {
        let task = self.end_task(block, node);
        if let Some(task) = task.filter(|_| end == ProposalEnd::Changed) {
            self.progress.confirmed(now, task.bytes);
            if task.reason == CopyReason::Balance {
                self.move_arrived(task.bytes);
            }
        }
        self.failed.remove(&block);
        self.resumable.remove(&block);
    }

    /// Assesses the block again. If the proposal was rejected, delays the retry by `RETRY_AFTER`.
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
