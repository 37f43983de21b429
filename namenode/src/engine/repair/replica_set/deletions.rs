//! Queues of the commands that make datanodes delete replicas.
//!
//! Deletions are queued per node and sent in bounded batches. While a deletion may still run, its node gets no new
//! replica of that block, and its old one is not added to the block's locations
//! ([`pending_additions`](super::pending_additions)).
//!
//! A deletion may run until the node responds, or its timeout has certainly passed. The timeout starts when the node
//! receives the command, which can wait in a buffer while the node is paused or partitioned. A node reads everything
//! from an old stream before it registers again. So the deletions of a disconnected node are kept, and their timeout
//! restarts when it registers.
//!
//! A command is lost if its stream was closed or full. It is then sent again, after registration or a short delay, if
//! it is still correct. It keeps its number, so a node never runs it twice. The deletion of a good excess replica is
//! not repeated, because one of the others may have been lost meanwhile. The next block report adds that replica again,
//! and its [removal](super::pending_removals) starts over.

use std::collections::{BTreeMap, BTreeSet, VecDeque, btree_map};
use std::time::Duration;

use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_runtime::limit::Limit;

use crate::engine::cluster::Uptime;

/// The maximum number of deletions in flight to one node.
pub const DELETIONS_PENDING_MAX: Limit = Limit::new("namenode.deletions_pending", 4096);
/// The maximum number of deletions queued for one node.
pub const DROPS_WAITING_MAX: Limit = Limit::new("namenode.deletions_waiting", 100_000);
/// The delay before a command that could not be sent is issued again.
const UNSENT_FOR: Duration = Duration::from_secs(1);

/// The reason for deleting a replica. Each reason has its own safety condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeletionReason {
    /// The block was deleted, or the replica never became part of it.
    Unowned,
    /// The block is over-replicated.
    Surplus,
    /// The node is being decommissioned, and enough other replicas exist.
    Drained,
    /// The replica is or may be corrupt, and a good one exists.
    Bad,
}

impl DeletionReason {
    /// Returns whether the reason stays valid whatever happens to the other replicas, so that a lost command may be
    /// repeated.
    fn is_repeatable(self) -> bool {
        match self {
            Self::Unowned | Self::Bad => true,
            Self::Surplus | Self::Drained => false,
        }
    }
}

/// A replica to delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deletion {
    /// The replica's block.
    pub block: BlockId,
    /// The replica's generation stamp.
    pub generation: Generation,
    /// The reason for the deletion.
    pub why: DeletionReason,
}

/// Identifies a replica by node, block and generation stamp. A node may hold several generations of a block.
pub type Key = (NodeId, BlockId, Generation);

/// All queued and in-flight replica deletions. They are indexed, so handling one does not require scanning the others.
#[derive(Debug, Default)]
pub struct Deletions {
    waiting: BTreeMap<NodeId, Waiting>,
    ordered: BTreeMap<Key, Ordered>,
    by_order: BTreeMap<u64, Key>,
    /// The number of deletions in flight to each node.
    working: BTreeMap<NodeId, usize>,
    until: BTreeSet<(Uptime, u64)>,
    /// The deletions whose commands may have been lost, by node and by the time at which to send them again.
    lost: BTreeMap<NodeId, BTreeSet<(Uptime, BlockId, Generation)>>,
}

/// The queued deletions of one node, without duplicates.
#[derive(Debug, Default)]
struct Waiting {
    order: VecDeque<(BlockId, Generation)>,
    why: BTreeMap<(BlockId, Generation), DeletionReason>,
}

#[derive(Debug)]
struct Ordered {
    order: u64,
    why: DeletionReason,
    until: Uptime,
    /// How many times a command with this id may have reached the node.
    times: u32,
    /// When to send the command again, if it may have been lost.
    again_at: Option<Uptime>,
}

impl Deletions {
    /// Queues a deletion. If the node's queue is full, the replica is left for a later block report to find.
    pub fn push(&mut self, node: NodeId, drop: Deletion) {
        if self.ordered.contains_key(&key(node, &drop)) {
            return;
        }
        let waiting = self.waiting.entry(node).or_default();
        let replica = (drop.block, drop.generation);
        if let Some(why) = waiting.why.get_mut(&replica) {
            *why = drop.why;
        } else if waiting.order.len() < DROPS_WAITING_MAX.get() {
            waiting.order.push_back(replica);
            waiting.why.insert(replica, drop.why);
        }
    }

    /// Takes the next queued deletion for `node`, unless the node has too many in flight.
    pub fn next_for(&mut self, node: NodeId) -> Option<Deletion> {
        if self.working.get(&node).is_some_and(|working| *working >= DELETIONS_PENDING_MAX.get()) {
            return None;
        }
        let waiting = self.waiting.get_mut(&node)?;
        let next = waiting.order.pop_front();
        let next = next.and_then(|(block, generation)| {
            let why = waiting.why.remove(&(block, generation))?;
            Some(Deletion { block, generation, why })
        });
        if waiting.order.is_empty() {
            self.waiting.remove(&node);
        }
        next
    }

    /// Takes the next deletion for `node` that is due to be sent again, with its original command id.
    pub fn next_lost(&mut self, now: Uptime, node: NodeId) -> Option<(u64, Deletion)> {
        let first = self.lost.get(&node)?.first().copied();
        let (at, block, generation) = first.filter(|(at, ..)| *at <= now)?;
        self.forget_lost(node, (at, block, generation));
        let ordered = self.ordered.get_mut(&(node, block, generation))?;
        ordered.again_at = None;
        Some((ordered.order, Deletion { block, generation, why: ordered.why }))
    }

    /// Records that a deletion from [`next_for`](Self::next_for) or [`next_lost`](Self::next_lost) was issued. The node
    /// may run it until `until`.
    pub fn ordered(&mut self, order: u64, node: NodeId, drop: &Deletion, until: Uptime) {
        let key = key(node, drop);
        let before = self.end(key);
        let is_same = before.as_ref().is_none_or(|before| before.order == order);
        debug_assert!(is_same, "the deletion of {key:?} is requested twice");
        let times = before.map_or(0, |before| before.times) + 1;
        let ordered = Ordered { order, why: drop.why, until, times, again_at: None };
        self.ordered.insert(key, ordered);
        self.by_order.insert(order, key);
        self.until.insert((until, order));
        *self.working.entry(node).or_default() += 1;
    }

    /// Handles a node's response to a command. Returns the block if the command was a deletion sent to this node.
    pub fn answered(&mut self, node: NodeId, order: u64) -> Option<BlockId> {
        let key = *self.by_order.get(&order).filter(|key| key.0 == node)?;
        self.end(key);
        Some(key.1)
    }

    /// Handles a command that could not be sent. Returns whether it is a deletion that will be sent again.
    pub fn unsent(&mut self, now: Uptime, node: NodeId, order: u64) -> bool {
        let Some(key) = self.by_order.get(&order).filter(|key| key.0 == node) else { return false };
        let ordered = self.ordered.get_mut(key).filter(|ordered| ordered.why.is_repeatable());
        let Some(ordered) = ordered else { return false };
        ordered.times = ordered.times.saturating_sub(1);
        schedule_resend(&mut self.lost, *key, ordered, now + UNSENT_FOR);
        true
    }

    /// Stops resending a deletion that is no longer safe. It still counts as in flight if an earlier attempt may have
    /// reached the node.
    pub fn give_up(&mut self, node: NodeId, drop: &Deletion) {
        let key = key(node, drop);
        if self.ordered.get(&key).is_some_and(|ordered| ordered.times == 0) {
            self.end(key);
        }
    }

    /// Handles a node's report that it deleted a replica. If the command was sent more than once, the last one may
    /// still be in transit, so the deletion stays in flight until the node responds to it.
    pub fn dropped(&mut self, node: NodeId, block: BlockId, generation: Generation) {
        let key = (node, block, generation);
        if self.ordered.get(&key).is_some_and(|ordered| ordered.times <= 1) {
            self.end(key);
        }
    }

    /// Handles a node's registration. Earlier deletion commands have either reached the node by now or never will. It
    /// may run those that did until the time `until`.
    pub fn registered(&mut self, now: Uptime, node: NodeId, until: Uptime) {
        let of_node =
            (node, BlockId(0), Generation(0))..=(node, BlockId(u64::MAX), Generation(u64::MAX));
        for (key, ordered) in self.ordered.range_mut(of_node) {
            self.until.remove(&(ordered.until, ordered.order));
            ordered.until = ordered.until.max(until);
            self.until.insert((ordered.until, ordered.order));
            if ordered.why.is_repeatable() {
                schedule_resend(&mut self.lost, *key, ordered, now);
            }
        }
    }

    /// Forgets the deletions that have timed out, and returns their blocks. The deletions of a disconnected node are
    /// kept until it registers again.
    pub fn expire(&mut self, now: Uptime, has_stream: impl Fn(NodeId) -> bool) -> Vec<BlockId> {
        let mut blocks = Vec::new();
        while let Some((until, order)) = self.until.first().copied()
            && until <= now
        {
            self.until.remove(&(until, order));
            if let Some(key) = self.by_order.get(&order).copied()
                && has_stream(key.0)
            {
                self.end(key);
                blocks.push(key.1);
            }
        }
        blocks
    }

    fn end(&mut self, key: Key) -> Option<Ordered> {
        let ended = self.ordered.remove(&key)?;
        self.by_order.remove(&ended.order);
        self.until.remove(&(ended.until, ended.order));
        if let Some(at) = ended.again_at {
            self.forget_lost(key.0, (at, key.1, key.2));
        }
        if let btree_map::Entry::Occupied(mut working) = self.working.entry(key.0) {
            *working.get_mut() -= 1;
            if *working.get() == 0 {
                working.remove();
            }
        }
        Some(ended)
    }

    /// Removes a deletion from those that are to be sent again.
    fn forget_lost(&mut self, node: NodeId, drop: (Uptime, BlockId, Generation)) {
        if let btree_map::Entry::Occupied(mut lost) = self.lost.entry(node) {
            lost.get_mut().remove(&drop);
            if lost.get().is_empty() {
                lost.remove();
            }
        }
    }

    /// Discards the queued deletions of an offline node. Its block report will find those replicas again.
    pub fn forget_waiting(&mut self, node: NodeId) {
        self.waiting.remove(&node);
    }

    /// Returns whether a deletion of this replica was issued and may still run.
    pub fn is_under_way(&self, key: &Key) -> bool {
        self.ordered.contains_key(key)
    }

    /// Returns whether a deletion of this replica is queued and not yet issued.
    pub fn is_waiting(&self, key: &Key) -> bool {
        let (node, block, generation) = key;
        let waiting = self.waiting.get(node);
        waiting.is_some_and(|waiting| waiting.why.contains_key(&(*block, *generation)))
    }

    /// Returns whether `node` has a deletion in flight for any generation of `block`.
    pub fn is_ordered(&self, node: NodeId, block: BlockId) -> bool {
        let of_block = (node, block, Generation(0))..=(node, block, Generation(u64::MAX));
        self.ordered.range(of_block).next().is_some()
    }

    /// Returns the nodes with deletions that are queued or are to be sent again.
    pub fn nodes_waiting(&self) -> BTreeSet<NodeId> {
        self.waiting.keys().chain(self.lost.keys()).copied().collect()
    }

    /// Returns the number of deletions that are queued or in flight for `node`.
    pub fn pending(&self, node: NodeId) -> usize {
        let waiting = self.waiting.get(&node).map_or(0, |waiting| waiting.order.len());
        waiting + self.working.get(&node).copied().unwrap_or_default()
    }

    /// Returns the number of queued deletions for all nodes.
    pub fn waiting(&self) -> usize {
        self.waiting.values().map(|waiting| waiting.order.len()).sum()
    }

    /// Like [`waiting`](Self::waiting), but without the `slowest` nodes, which have the longest queues.
    pub fn waiting_without(&self, slowest: usize) -> usize {
        let mut lengths: Vec<usize> = self.waiting.values().map(|it| it.order.len()).collect();
        lengths.sort_unstable();
        lengths.into_iter().rev().skip(slowest).sum()
    }
}

/// Schedules a deletion to be sent again at `at`.
fn schedule_resend(
    lost: &mut BTreeMap<NodeId, BTreeSet<(Uptime, BlockId, Generation)>>,
    key: Key,
    ordered: &mut Ordered,
    at: Uptime,
) {
    let (node, block, generation) = key;
    let of_node = lost.entry(node).or_default();
    if let Some(before) = ordered.again_at.replace(at) {
        of_node.remove(&(before, block, generation));
    }
    of_node.insert((at, block, generation));
}

fn key(node: NodeId, drop: &Deletion) -> Key {
    (node, drop.block, drop.generation)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(1);
    const BLOCK: BlockId = BlockId(7);
    const UNTIL: Duration = Duration::from_mins(1);

    fn drop_of(block: BlockId, generation: u64) -> Deletion {
        Deletion { block, generation: Generation(generation), why: DeletionReason::Unowned }
    }

    #[test]
    fn pending_deletions_per_node_are_bounded() {
        let mut drops = Deletions::default();
        for block in 0..=DELETIONS_PENDING_MAX.get() as u64 {
            drops.push(NODE, drop_of(BlockId(block), 1));
        }
        for order in 0..DELETIONS_PENDING_MAX.get() as u64 {
            let next = drops.next_for(NODE).unwrap();
            drops.ordered(order, NODE, &next, UNTIL);
        }
        assert_eq!(drops.next_for(NODE), None);
        let answered = (drops.answered(NODE, 0), drops.answered(NODE, 0));
        assert_eq!(answered, (Some(BlockId(0)), None));
        assert_eq!(
            drops.next_for(NODE).unwrap().block,
            BlockId(DELETIONS_PENDING_MAX.get() as u64)
        );
        assert_eq!(drops.waiting(), 0);
    }

    #[test]
    fn a_deletion_is_pending_until_it_is_reported_or_times_out() {
        let mut drops = Deletions::default();
        drops.ordered(1, NODE, &drop_of(BLOCK, 1), UNTIL);
        drops.expire(UNTIL.saturating_sub(Duration::from_nanos(1)), |_| true);
        assert!(drops.is_ordered(NODE, BLOCK));
        drops.expire(UNTIL, |_| true);
        assert!(!drops.is_ordered(NODE, BLOCK));
        drops.ordered(2, NODE, &drop_of(BLOCK, 1), UNTIL);
        drops.dropped(NODE, BLOCK, Generation(1));
        assert!(!drops.is_ordered(NODE, BLOCK) && drops.answered(NODE, 2).is_none());
    }

    #[test]
    fn a_deletion_does_not_time_out_while_its_node_is_offline() {
        let mut drops = Deletions::default();
        drops.ordered(1, NODE, &drop_of(BLOCK, 1), UNTIL);
        drops.expire(UNTIL * 9, |_| false);
        assert!(drops.is_ordered(NODE, BLOCK), "it may wait in a buffer");
        drops.registered(UNTIL * 9, NodeId(2), UNTIL * 9);
        drops.registered(UNTIL * 9, NODE, UNTIL * 10);
        drops.expire(UNTIL * 9, |_| true);
        assert!(drops.is_ordered(NODE, BLOCK));
        drops.expire(UNTIL * 10, |_| true);
        assert!(!drops.is_ordered(NODE, BLOCK));
    }

    #[test]
    fn a_response_from_another_node_does_not_complete_a_deletion() {
        let mut drops = Deletions::default();
        drops.ordered(1, NODE, &drop_of(BLOCK, 1), UNTIL);
        assert_eq!(drops.answered(NodeId(2), 1), None);
        assert!(drops.is_ordered(NODE, BLOCK));
    }

    #[test]
    fn each_generation_stamp_is_deleted_separately() {
        let mut drops = Deletions::default();
        drops.ordered(1, NODE, &drop_of(BLOCK, 1), UNTIL);
        drops.push(NODE, drop_of(BLOCK, 1));
        assert_eq!(drops.next_for(NODE), None, "it is under way");
        drops.push(NODE, drop_of(BLOCK, 2));
        let next = drops.next_for(NODE).unwrap();
        drops.ordered(2, NODE, &next, UNTIL);
        assert!(drops.answered(NODE, 1).is_some() && drops.is_ordered(NODE, BLOCK), "the other is");
        assert!(drops.answered(NODE, 2).is_some() && !drops.is_ordered(NODE, BLOCK));
    }

    #[test]
    fn a_deletion_queued_twice_is_sent_once() {
        let mut drops = Deletions::default();
        drops.push(NODE, drop_of(BLOCK, 1));
        drops.push(NODE, drop_of(BLOCK, 1));
        assert_eq!((drops.waiting(), drops.is_waiting(&(NODE, BLOCK, Generation(1)))), (1, true));
        let next = drops.next_for(NODE).unwrap();
        drops.ordered(1, NODE, &next, UNTIL);
        assert_eq!((drops.next_for(NODE), drops.waiting()), (None, 0));
    }

    #[test]
    fn a_finished_or_expired_deletion_frees_its_slot_and_leaks_no_state() {
        let mut drops = Deletions::default();
        for order in 0..3 {
            drops.ordered(order, NODE, &drop_of(BlockId(order), 1), UNTIL * (1 + order as u32));
        }
        assert_eq!(drops.working[&NODE], 3);
        drops.answered(NODE, 1);
        drops.expire(UNTIL, |_| true);
        assert_eq!(drops.working[&NODE], 1);
        drops.dropped(NODE, BlockId(2), Generation(1));
        drops.expire(UNTIL * 9, |_| true);
        drops.ordered(3, NODE, &drop_of(BLOCK, 1), UNTIL);
        assert!(drops.unsent(UNTIL, NODE, 3));
        drops.answered(NODE, 3);
        let Deletions { waiting, ordered, by_order, working, until, lost } = drops;
        assert!(waiting.is_empty() && ordered.is_empty() && by_order.is_empty());
        assert!(working.is_empty() && until.is_empty() && lost.is_empty());
    }

    #[test]
    fn a_pending_deletion_is_resent_with_the_same_id_when_its_node_re_registers() {
        let mut drops = Deletions::default();
        drops.ordered(1, NODE, &drop_of(BLOCK, 1), UNTIL);
        assert_eq!(drops.next_lost(UNTIL, NODE), None);
        drops.registered(UNTIL, NODE, UNTIL * 2);
        assert_eq!(drops.nodes_waiting(), BTreeSet::from([NODE]));
        let (order, again) = drops.next_lost(UNTIL, NODE).unwrap();
        assert_eq!((order, again), (1, drop_of(BLOCK, 1)));
        drops.ordered(order, NODE, &again, UNTIL * 2);
        assert_eq!((drops.next_lost(UNTIL * 2, NODE), drops.pending(NODE)), (None, 1));
        drops.dropped(NODE, BLOCK, Generation(1));
        assert!(drops.is_ordered(NODE, BLOCK), "the second order may be on its way");
        assert!(drops.answered(NODE, 1).is_some() && !drops.is_ordered(NODE, BLOCK));
    }

    #[test]
    fn an_unsent_deletion_is_retried_after_a_delay_and_can_be_aborted() {
        let mut drops = Deletions::default();
        drops.ordered(1, NODE, &drop_of(BLOCK, 1), UNTIL);
        assert!(!drops.unsent(UNTIL, NodeId(2), 1) && drops.unsent(UNTIL, NODE, 1));
        let again_at = UNTIL + UNSENT_FOR;
        let just_before = again_at.saturating_sub(Duration::from_nanos(1));
        assert_eq!(drops.next_lost(just_before, NODE), None);
        let (_, again) = drops.next_lost(again_at, NODE).unwrap();
        drops.give_up(NODE, &again);
        assert!(!drops.is_ordered(NODE, BLOCK), "its node never heard of it");
    }

    #[test]
    fn the_deletion_of_an_excess_or_drained_replica_is_never_resent() {
        for why in [DeletionReason::Surplus, DeletionReason::Drained] {
            let mut drops = Deletions::default();
            drops.ordered(1, NODE, &Deletion { why, ..drop_of(BLOCK, 1) }, UNTIL);
            drops.registered(UNTIL, NODE, UNTIL * 2);
            assert!(!drops.unsent(UNTIL, NODE, 1));
            assert_eq!(drops.next_lost(UNTIL * 9, NODE), None);
        }
    }
}
