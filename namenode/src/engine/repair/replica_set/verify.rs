//! Issues the verifications of replicas, and handles their results.

use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::wire::{VerifyOrder, order};

use crate::engine::cluster::{Node, Uptime};
use crate::engine::namespace::view::{self, ReplicaVerdict};
use crate::engine::repair::replica_set::verifications::{Priority, Running};
use crate::engine::repair::{Action, PlannerContext, RepairPlanner, SHORT_ORDER_TIMEOUT};
use crate::engine::tables::StoreError;

impl RepairPlanner {
    /// Issues as many of the queued verifications as their nodes may get.
    pub(in crate::engine::repair) fn issue_verifications(
        &mut self,
        now: Uptime,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        for node in self.verifications.nodes_waiting(now) {
            if !around.cluster.node(node).is_some_and(Node::has_stream) {
                self.verifications.forget_node(node);
                continue;
            }
            while let Some((id, bytes_ahead)) = self.verifications.next_for(node) {
                let Some(block) = view::block(around.tables, id)? else { continue };
                let kind = order::Kind::Verify(VerifyOrder {
                    block_id: id.0,
                    generation: block.generation.0,
                    length: block.length,
                    chaining_value: block.chaining_value.to_bytes(),
                });
                let timeout = self.timeout_for(bytes_ahead + block.length).max(SHORT_ORDER_TIMEOUT);
                let order = self.order(kind, timeout);
                let (replica, until) = (block.replica_id(), now + timeout);
                let running = Running { order: order.order_id, replica, since: now, until };
                self.verifications.started(node, running);
                self.actions.push(Action::Order(node, order));
            }
        }
        Ok(())
    }

    /// Requests the verifications that the pending removal of a replica of `block` still needs.
    pub(in crate::engine::repair) fn verify_keepers(&mut self, now: Uptime, block: BlockId) {
        for keeper in self.pending_removals.unverified(block) {
            self.verifications.request(now, *keeper, block, Priority::Normal);
        }
    }

    /// Handles a successful verification. A listed replica may then justify a removal, and another one is added.
    pub(in crate::engine::repair) fn verified(
        &mut self,
        now: Uptime,
        node: NodeId,
        Running { replica, since, .. }: Running,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let key = (node, replica.block, replica.generation);
        match view::standing(around.tables, node, &replica)? {
            ReplicaVerdict::Good => {
                self.pending_removals.verified(now, key, since);
                self.sole_replica_verified(replica.block);
                // If the command was older than the removal, it must be repeated.
                if self.pending_removals.unverified(replica.block).contains(&node) {
                    self.verifications.request(now, node, replica.block, Priority::Normal);
                }
            }
            ReplicaVerdict::Unlisted | ReplicaVerdict::Bad if !self.is_leaving(now, &key) => {
                if let Some(block) = view::block(around.tables, replica.block)? {
                    self.propose_add(node, &replica, block.chaining_value, around)?;
                }
            }
            ReplicaVerdict::Unlisted
            | ReplicaVerdict::Bad
            | ReplicaVerdict::BeingWritten
            | ReplicaVerdict::Unowned
            | ReplicaVerdict::Contradiction => {}
        }
        Ok(())
    }
}
