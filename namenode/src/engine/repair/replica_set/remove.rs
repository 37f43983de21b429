//! Removes replicas from their blocks' locations, and then has their datanodes delete them.

use std::collections::btree_map::Entry;
use std::sync::Arc;

use doldam_proto::id::NodeId;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{DropOrder, RemoveReplicaCommand, order};
use doldam_runtime::limit::Limit;
use doldam_runtime::planted::{Safeguard, is_off};

use super::deletions::{DELETIONS_PENDING_MAX, Deletion, DeletionReason, Key};
use super::over_replicated::{self, Removal};
use super::pending_removals::PendingRemoval;
use super::{ReplicaSets, SuspectedFault};
use crate::engine::cluster::{Cluster, Node, Uptime};
use crate::engine::namespace::restore_gate::RestoreGate;
use crate::engine::namespace::view::{self, Block};
use crate::engine::repair::ProposalEnd;
use crate::engine::repair::assess::Assessment;
use crate::engine::repair::copy::budget::Resource;
use crate::engine::repair::replica_probe::{self, Step};
use crate::engine::repair::retirement::decommission;
use crate::engine::repair::scheduler::{SHORT_ORDER_TIMEOUT, Scheduler, Turn};
use crate::engine::tables::StoreError;

/// The maximum number of deletion commands issued per poll.
const DELETIONS_PER_POLL: Limit = Limit::new("namenode.deletions_per_poll", 1024);

/// The removal of a replica from its block's locations, while it has no result.
#[derive(Debug, Clone, Copy)]
pub(super) struct ProposedRemoval {
    removal: Removal,
    /// For a good replica: how many others were verified, and when that began.
    verified: Option<(usize, Uptime)>,
}

impl ReplicaSets {
    /// Returns how many more removals from `node` may begin: only as many as it can delete promptly. Otherwise the
    /// block reports that confirmed the other replicas would be outdated by the time of the deletion.
    pub(crate) fn removal_room(&self, node: NodeId) -> usize {
        let deletions = DELETIONS_PENDING_MAX.get().saturating_sub(self.deletions.pending(node));
        deletions.min(self.pending_removals.room_for(node))
    }

    /// Returns `block` as it will be once the removals of its fellow members' replicas are applied. Two members could
    /// otherwise each give up a replica in favour of the same datanode.
    pub(crate) fn without_departures(&self, mut block: Block) -> Block {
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

    /// Removes a replica from its block's locations, or returns the resource that this must wait for. A good replica is
    /// removed only after the remaining ones were verified.
    pub(crate) fn remove(
        &mut self,
        turn: &mut Turn<'_>,
        block: &Block,
        assessment: &Assessment,
        removal: Removal,
    ) -> Result<(), Resource> {
        let cluster = turn.around.cluster;
        let key = (removal.node(), block.id, block.generation);
        let mut verified = None;
        if let Some(keepers) = over_replicated::keepers(assessment, removal, cluster) {
            if self.pending_removals.leaves(block.id).is_none() {
                let is_busy = self.removal_room(removal.node()) == 0;
                let busy_keeper =
                    keepers.iter().find(|keeper| self.pending_removals.room_for(**keeper) == 0);
                if let Some(node) = is_busy.then_some(removal.node()).or(busy_keeper.copied()) {
                    return Err(Resource::Deletions(node));
                }
            }
            let pending = PendingRemoval { leaves: key, keepers: keepers.clone() };
            let Some(began) = self.pending_removals.may_leave(turn.now, pending) else {
                self.verify_keepers(turn.now, block.id);
                return Ok(());
            };
            let remains = |node: &&NodeId| **node != removal.node() && keepers.contains(node);
            let kept = block.good.iter().filter(remains).count();
            assert!(
                kept >= replicas_to_keep(block, removal.node(), cluster),
                "{removal:?} would leave only {kept} verified replicas of {block:?}"
            );
            verified = Some((kept, began));
        }
        self.removing.insert(block.id, ProposedRemoval { removal, verified });
        propose_removal(turn.scheduler, key);
        Ok(())
    }

    /// Handles the result of a proposed removal, and queues the replica's deletion if it was applied. Returns whether
    /// the replica had been reported lost.
    pub(crate) fn removal_ended(&mut self, turn: &Turn<'_>, key: Key, end: ProposalEnd) -> bool {
        let (node, block, _) = key;
        let why = match self.removing.entry(block) {
            Entry::Occupied(entry) if entry.get().removal.node() == node => {
                let ProposedRemoval { removal, verified } = entry.remove();
                if let Some((kept, began)) = verified.filter(|_| end == ProposalEnd::Changed) {
                    let waited = turn.now.saturating_sub(began);
                    replica_probe::emit(Step::Removed { kept, waited }, key, turn.around);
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
        if let Some(why) = why.filter(|_| end == ProposalEnd::Changed) {
            self.delete(turn, key, why);
        }
        self.suspected_faults.remove(&(block, node, SuspectedFault::Lost))
    }

    /// Queues the deletion of a replica, if its node is connected.
    pub(crate) fn delete(&mut self, turn: &Turn<'_>, key: Key, why: DeletionReason) {
        let (node, block, generation) = key;
        if turn.around.cluster.node(node).is_some_and(Node::has_stream) {
            self.deletions.push(node, Deletion { block, generation, why });
        }
    }

    /// Issues the queued deletions. Each is checked again first, because much may have changed since it was queued, and
    /// is discarded if it is no longer safe. Such a replica is found again later: a good one by a block report, and a
    /// corrupt or unfinished one because its node reports it again within a minute.
    pub(super) fn issue_deletions(&mut self, turn: &mut Turn<'_>) -> Result<(), StoreError> {
        let mut left = DELETIONS_PER_POLL.get();
        for node in self.deletions.nodes_waiting() {
            if !turn.around.cluster.node(node).is_some_and(Node::has_stream) {
                self.deletions.forget_waiting(node);
                continue;
            }
            while left > 0 {
                let (earlier, lost) = self.deletions.next_lost(turn.now, node).unzip();
                let Some(deletion) = lost.or_else(|| self.deletions.next_for(node)) else { break };
                left -= 1;
                if self.may_delete(turn, node, &deletion)? {
                    self.order_deletion(turn, node, &deletion, earlier);
                } else {
                    self.deletions.give_up(node, &deletion);
                }
            }
        }
        Ok(())
    }

    /// Issues a deletion command. A command that may have been lost is repeated with its `earlier` id, so that it runs
    /// at most once.
    fn order_deletion(
        &mut self,
        turn: &mut Turn<'_>,
        node: NodeId,
        deletion: &Deletion,
        earlier: Option<u64>,
    ) {
        let kind = order::Kind::Drop(DropOrder {
            block_id: deletion.block.0,
            generation: deletion.generation.0,
            // Reports may arrive out of order, so the node deletes a corrupt replica only if it is still corrupt.
            only_bad: deletion.why == DeletionReason::Bad,
        });
        let order = turn.scheduler.send_as(earlier, node, kind, SHORT_ORDER_TIMEOUT);
        // The command can be in transit for up to `dead_after`, when the stream of an unresponsive node is closed.
        let until = turn.now + SHORT_ORDER_TIMEOUT + turn.around.cluster.dead_after();
        self.deletions.ordered(order, node, deletion, until);
    }

    /// Returns whether `node` may delete its replica: the replica is not listed, is not being added (see
    /// [`pending_additions`](super::pending_additions)), and enough others remain. If the block was deleted, none need
    /// remain, unless the [`RestoreGate`] protects it.
    fn may_delete(
        &self,
        turn: &Turn<'_>,
        node: NodeId,
        deletion: &Deletion,
    ) -> Result<bool, StoreError> {
        if self.pending_additions.is_under_way(&(node, deletion.block, deletion.generation)) {
            return Ok(false);
        }
        let block = view::block(turn.around.tables, deletion.block)?;
        let has_others =
            |block: &Block| block.generation == deletion.generation && block.wanted > 0;
        if !block.as_ref().is_some_and(has_others)
            && RestoreGate::of(turn.around.tables)?.protects(deletion.block)
            && !is_off(Safeguard::KeepAfterRestore)
        {
            return Ok(false);
        }
        let Some(block) = block else { return Ok(true) };
        let is_current = block.generation == deletion.generation;
        let is_listed = block.good.contains(&node) || block.bad.contains(&node);
        // The deletion must not hit a new replica that is being copied to the same node.
        let is_coming = turn.scheduler.tasks().find(deletion.block, node).is_some();
        if (is_current && (is_listed || is_coming)) || self.has_suspected_fault(deletion.block) {
            return Ok(false);
        }
        let cluster = turn.around.cluster;
        let assessment = Assessment::of(&block, cluster);
        Ok(match deletion.why {
            // Only the pieces of its stripe hold a split block.
            _ if block.wanted == 0 => {
                assessment.under_parity().is_some_and(|stripe| stripe.is_whole)
            }
            DeletionReason::Surplus if is_current => {
                over_replicated::sure_replicas(&assessment, cluster) >= assessment.wanted.max(1)
            }
            DeletionReason::Drained if is_current => {
                let goal = decommission::goal(assessment.wanted, &[node], cluster).max(1);
                over_replicated::sure_replicas(&assessment, cluster) >= goal
            }
            // Wait until a block report has confirmed one of the block's listed replicas. Until then this one may be
            // the last data left, because a returning node may have lost its disk.
            DeletionReason::Surplus
            | DeletionReason::Drained
            | DeletionReason::Bad
            | DeletionReason::Unowned => assessment.live.len() > assessment.unconfirmed(cluster),
        })
    }
}

/// Proposes to remove a replica from its block's locations.
pub(super) fn propose_removal(scheduler: &mut Scheduler, key: Key) {
    let (node, block, generation) = key;
    scheduler.propose(Change::RemoveReplica(RemoveReplicaCommand {
        block_id: block.0,
        generation: generation.0,
        node_id: node.0,
    }));
}

/// Returns how many good replicas must remain when the one on `node` is removed. That is the replication factor, unless
/// an administrator decommissions the node and accepts fewer.
fn replicas_to_keep(block: &Block, node: NodeId, cluster: &Cluster) -> usize {
    let wanted = block.wanted as usize;
    let is_draining = cluster.mode(node).is_draining();
    (if is_draining { decommission::goal(wanted, &[node], cluster) } else { wanted }).max(1)
}
