//! Queues of the commands that make datanodes verify the content of replicas.
//!
//! Each verification reads a whole block, so a node gets only a few at a time. A replica has at most one that is queued
//! or running, however often it is requested. A request may be dropped or time out. Its cause then makes it again: the
//! next block report, the next assessment of a pending removal, or the next reader.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::{BlockId, NodeId};
use doldam_runtime::limit::Limit;

use crate::engine::cluster::Uptime;

/// The maximum number of verifications in flight to one node.
pub const RUNNING_MAX: Limit = Limit::new("namenode.verifications_running", 128);
/// A node gets no further verification while those in flight cover this many bytes.
const RUNNING_BYTES_MAX: u64 = 256 << 20;
/// The maximum number of verifications queued for one node.
pub(super) const WAITING_MAX: Limit = Limit::new("namenode.verifications_waiting", 100_000);

/// The position of a new request in its node's queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// The block is or may be under-replicated.
    Urgent,
    /// The result only decides about excess replicas.
    Normal,
}

/// A verification that was sent to a datanode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Running {
    /// The id of the datanode command.
    pub order: u64,
    /// The replica that the node must have.
    pub replica: ReplicaId,
    /// When the command was issued.
    pub since: Uptime,
    /// When the command times out.
    pub until: Uptime,
}

#[derive(Debug, Default)]
struct NodeQueue {
    waiting: VecDeque<BlockId>,
    /// The blocks in `waiting` and `running`.
    known: BTreeSet<BlockId>,
    /// The oldest first.
    running: VecDeque<Running>,
    running_bytes: u64,
}

/// All queued and running replica verifications.
#[derive(Debug, Default)]
pub struct Verifications {
    nodes: BTreeMap<NodeId, NodeQueue>,
}

impl NodeQueue {
    fn end(&mut self, is_it: impl Fn(&Running) -> bool) -> Option<Running> {
        let ended = self.running.remove(self.running.iter().position(is_it)?)?;
        self.known.remove(&ended.replica.block);
        self.running_bytes -= ended.replica.length;
        Some(ended)
    }

    fn expire(&mut self, now: Uptime) {
        while self.running.front().is_some_and(|oldest| oldest.until <= now) {
            self.end(|_| true);
        }
    }
}

impl Verifications {
    /// Queues a verification of the node's replica, unless one is queued or running.
    pub fn request(&mut self, now: Uptime, node: NodeId, block: BlockId, priority: Priority) {
        let queue = self.nodes.entry(node).or_default();
        queue.expire(now);
        let has_room = queue.waiting.len() < WAITING_MAX.get();
        if !(has_room || priority == Priority::Urgent) || !queue.known.insert(block) {
            return;
        }
        if !has_room && let Some(last) = queue.waiting.pop_back() {
            queue.known.remove(&last);
        }
        match priority {
            Priority::Urgent => queue.waiting.push_front(block),
            Priority::Normal => queue.waiting.push_back(block),
        }
    }

    /// Forgets the verifications that have timed out, and returns the nodes that have queued ones.
    pub fn nodes_waiting(&mut self, now: Uptime) -> Vec<NodeId> {
        self.nodes.retain(|_, queue| {
            queue.expire(now);
            !queue.known.is_empty()
        });
        let waiting = self.nodes.iter().filter(|(_, queue)| !queue.waiting.is_empty());
        waiting.map(|(node, _)| *node).collect()
    }

    /// Takes the node's next block to verify, with the bytes that the node must read first. Returns `None` if there is
    /// none, or the node has enough in flight.
    pub fn next_for(&mut self, node: NodeId) -> Option<(BlockId, u64)> {
        let has_room = |queue: &&mut NodeQueue| {
            queue.running.len() < RUNNING_MAX.get() && queue.running_bytes < RUNNING_BYTES_MAX
        };
        let queue = self.nodes.get_mut(&node).filter(has_room)?;
        let block = queue.waiting.pop_front()?;
        queue.known.remove(&block);
        Some((block, queue.running_bytes))
    }

    /// Records that a verification from [`next_for`](Self::next_for) was issued.
    pub fn started(&mut self, node: NodeId, running: Running) {
        let queue = self.nodes.entry(node).or_default();
        queue.known.insert(running.replica.block);
        queue.running_bytes += running.replica.length;
        queue.running.push_back(running);
    }

    /// Handles a node's response to a command, and returns the verification if the command was one.
    pub fn answered(&mut self, node: NodeId, order: u64) -> Option<Running> {
        self.nodes.get_mut(&node)?.end(|running| running.order == order)
    }

    /// Ends the running verification of a replica that its node reported corrupt. Its result is then ignored.
    pub fn failed(&mut self, node: NodeId, block: BlockId) {
        if let Some(queue) = self.nodes.get_mut(&node) {
            queue.end(|running| running.replica.block == block);
        }
    }

    /// Returns whether a verification of the node's replica is queued or running.
    pub fn is_pending(&self, node: NodeId, block: BlockId) -> bool {
        self.nodes.get(&node).is_some_and(|queue| queue.known.contains(&block))
    }

    /// Forgets a node's verifications, which ended when its stream closed.
    pub fn forget_node(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use doldam_proto::id::Generation;

    use super::*;

    const NODE: NodeId = NodeId(1);
    const UNTIL: Duration = Duration::from_mins(1);

    /// Issues all verifications that the node may get, each of `length` bytes, with the block's id as the command id.
    fn issue(checks: &mut Verifications, length: u64) -> Vec<u64> {
        let next = || {
            let (block, _) = checks.next_for(NODE)?;
            let replica = ReplicaId { block, generation: Generation(1), length };
            let since = Duration::ZERO;
            checks.started(NODE, Running { order: block.0, replica, since, until: UNTIL });
            Some(block.0)
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn many_requests_for_one_replica_cause_one_verification_at_a_time() {
        let mut checks = Verifications::default();
        for (now, expected) in [(Duration::ZERO, 1), (UNTIL / 2, 0), (UNTIL, 1)] {
            checks.request(now, NODE, BlockId(7), Priority::Normal);
            checks.request(now, NODE, BlockId(7), Priority::Urgent);
            assert_eq!(issue(&mut checks, 1).len(), expected, "{now:?}");
        }
        assert!(checks.answered(NodeId(2), 7).is_none() && checks.answered(NODE, 7).is_some());
        assert!(checks.nodes_waiting(UNTIL).is_empty() && checks.nodes.is_empty());
    }

    #[test]
    fn a_node_gets_a_bounded_amount_of_work_and_the_urgent_part_first() {
        for (length, count) in [(1, RUNNING_MAX.get()), (RUNNING_BYTES_MAX / 2, 2), (1 << 30, 1)] {
            let mut checks = Verifications::default();
            for block in 1..=WAITING_MAX.get() as u64 + 1 {
                checks.request(Duration::ZERO, NODE, BlockId(block), Priority::Normal);
            }
            checks.request(Duration::ZERO, NODE, BlockId(0), Priority::Urgent);
            assert_eq!(checks.nodes[&NODE].known.len(), WAITING_MAX.get());
            assert_eq!(issue(&mut checks, length), (0..count as u64).collect::<Vec<_>>());
            checks.answered(NODE, 0);
            assert_eq!(issue(&mut checks, length), [count as u64]);
        }
    }
}
