//! Issues the verifications of replicas, and handles their results.

use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::wire::{VerifyOrder, order};

use super::ReplicaSets;
use super::verifications::{Priority, Running};
use crate::engine::cluster::{Node, Uptime};
use crate::engine::namespace::view::{self, ReplicaVerdict};
use crate::engine::repair::OrderEnd;
use crate::engine::repair::scheduler::{SHORT_ORDER_TIMEOUT, Turn};
use crate::engine::tables::StoreError;

impl ReplicaSets {
    /// Issues as many of the queued verifications as their nodes may get.
    pub(super) fn issue_verifications(&mut self, turn: &mut Turn<'_>) -> Result<(), StoreError> {
        let Turn { now, around, .. } = *turn;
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
                let timeout =
                    turn.scheduler.timeout_for(bytes_ahead + block.length).max(SHORT_ORDER_TIMEOUT);
                let order = turn.scheduler.send(node, kind, timeout);
                let running = Running {
                    order,
                    replica: block.replica_id(),
                    since: now,
                    until: now + timeout,
                };
                self.verifications.started(node, running);
            }
        }
        Ok(())
    }

    /// Requests the verifications that the pending removal of a replica of `block` still needs.
    pub(super) fn verify_keepers(&mut self, now: Uptime, block: BlockId) {
        for keeper in self.pending_removals.unverified(block) {
            self.verifications.request(now, *keeper, block, Priority::Normal);
        }
    }

    /// Handles the result of a datanode command, if it is a verification. After a success, a good replica may justify a
    /// removal, and another one is added. Returns the block if a good replica was verified.
    pub(crate) fn verification_answered(
        &mut self,
        turn: &mut Turn<'_>,
        node: NodeId,
        order: u64,
        end: OrderEnd,
    ) -> Result<Option<BlockId>, StoreError> {
        let Turn { now, around, .. } = *turn;
        let Some(Running { replica, since, .. }) = self.verifications.answered(node, order) else {
            return Ok(None);
        };
        if end != OrderEnd::Done {
            self.pending_removals.verification_failed(now, node, replica.block);
            return Ok(None);
        }
        let key = (node, replica.block, replica.generation);
        match view::standing(around.tables, node, &replica)? {
            ReplicaVerdict::Good => {
                self.pending_removals.verified(now, key, since);
                // If the command was older than the removal, it must be repeated.
                if self.pending_removals.unverified(replica.block).contains(&node) {
                    self.verifications.request(now, node, replica.block, Priority::Normal);
                }
                return Ok(Some(replica.block));
            }
            ReplicaVerdict::Unlisted | ReplicaVerdict::Bad if !self.is_leaving(now, &key) => {
                if let Some(block) = view::block(around.tables, replica.block)? {
                    self.add(turn, node, &replica, block.chaining_value)?;
                }
            }
            ReplicaVerdict::Unlisted
            | ReplicaVerdict::Bad
            | ReplicaVerdict::BeingWritten
            | ReplicaVerdict::Unowned
            | ReplicaVerdict::Contradiction => {}
        }
        Ok(None)
    }
}
