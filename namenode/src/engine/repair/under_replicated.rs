//! The repair queue: under-replicated and otherwise mis-replicated blocks, the closest to loss first.
//!
//! Each block is in one state: *ready* to be assessed, *blocked* until a certain node has budget, *parked* until a time
//! because nothing could be done, or *watched* while work is in progress or a timer runs. So a block that cannot be
//! repaired never delays one that can. The queue is bounded. When it is full the least urgent blocks are evicted, and
//! [`overflowed`](RepairQueue::take_overflowed) requests a later scan of the durable state.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use doldam_proto::id::{BlockId, NodeId};

use super::assess::Health;
use super::copy::budget::Resource;
use crate::engine::cluster::Uptime;

/// The blocks that need repair, each with its health and its state in the queue.
#[derive(Debug)]
pub struct RepairQueue {
    tracked_max: usize,
    blocks: BTreeMap<BlockId, Tracked>,
    ready: BTreeSet<(usize, BlockId)>,
    blocked: BTreeSet<(Resource, usize, BlockId)>,
    parked: BTreeSet<(Uptime, BlockId)>,
    counts: Counts,
    at_risk: BTreeMap<usize, u64>,
    todo_bytes: u64,
    overflowed: bool,
}

/// The number of queued blocks in each unhealthy condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// Blocks with fewer live good replicas than their replication factor.
    pub under_replicated: u64,
    /// Blocks without any live good replica.
    pub missing: u64,
    /// Blocks with a corrupt replica.
    pub corrupt: u64,
    /// Stripes with a member that has no live replica.
    pub degraded_stripes: u64,
}

#[derive(Debug, Clone, Copy)]
struct Tracked {
    health: Health,
    place: Place,
    failures: u32,
}

/// A block's state in the repair queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// The block is ready to be planned.
    Ready,
    /// The block is waiting for this resource.
    Blocked(Resource),
    /// The block will be retried at this time.
    Parked(Uptime),
    /// The block is waiting for an event, such as the end of a copy or a node's timeout.
    Watched,
}

impl RepairQueue {
    /// Creates a queue that holds at most `tracked_max` blocks.
    pub fn new(tracked_max: usize) -> Self {
        Self {
            tracked_max,
            blocks: BTreeMap::new(),
            ready: BTreeSet::new(),
            blocked: BTreeSet::new(),
            parked: BTreeSet::new(),
            counts: Counts::default(),
            at_risk: BTreeMap::new(),
            todo_bytes: 0,
            overflowed: false,
        }
    }

    /// Marks the block as ready to be planned.
    pub fn make_ready(&mut self, block: BlockId, health: Health) {
        self.set(block, health, Place::Ready);
    }

    /// Marks the block as waiting for the resource `hand`.
    pub fn block_on(&mut self, block: BlockId, health: Health, hand: Resource) {
        self.set(block, health, Place::Blocked(hand));
    }

    /// Defers the block until `until`, unless an event wakes it earlier.
    pub fn park(&mut self, block: BlockId, health: Health, until: Uptime) {
        self.set(block, health, Place::Parked(until));
    }

    /// Keeps the block in the statistics without scheduling it. A later event will reassess it.
    pub fn watch(&mut self, block: BlockId, health: Health) {
        self.set(block, health, Place::Watched);
    }

    /// Removes a block that is healthy again or was deleted.
    pub fn forget(&mut self, block: BlockId) {
        if let Some(tracked) = self.blocks.remove(&block) {
            self.leave(block, tracked);
        }
    }

    /// Takes the most urgent ready block. It stays in the queue as `Watched` until its state is set again.
    pub fn pop_ready(&mut self) -> Option<BlockId> {
        let (_, block) = self.ready.pop_first()?;
        if let Some(tracked) = self.blocks.get_mut(&block) {
            tracked.place = Place::Watched;
        }
        Some(block)
    }

    /// Marks as ready the `count` most urgent blocks that are waiting for the resource `hand`.
    pub fn unblock(&mut self, hand: Resource, count: usize) {
        let waiting = self.blocked.range((hand, 0, BlockId(0))..);
        let waiting = waiting.take_while(|(other, _, _)| *other == hand).take(count);
        let blocks: Vec<BlockId> = waiting.map(|(_, _, block)| *block).collect();
        for block in blocks {
            self.wake(block);
        }
    }

    /// Returns the distinct resources that blocks are waiting for.
    pub fn hands(&self) -> Vec<Resource> {
        let mut hands = Vec::new();
        let mut next = self.blocked.first();
        while let Some((hand, _, _)) = next {
            hands.push(*hand);
            let after = (*hand, usize::MAX, BlockId(u64::MAX));
            next = self.blocked.range((Bound::Excluded(after), Bound::Unbounded)).next();
        }
        hands
    }

    /// Marks as ready the deferred blocks whose retry time has come.
    pub fn unpark_due(&mut self, now: Uptime) {
        while let Some((_, block)) = self.parked.first().copied().filter(|(until, _)| *until <= now)
        {
            self.wake(block);
        }
    }

    /// Marks the block as ready if it is waiting for its retry time.
    pub fn unpark(&mut self, block: BlockId) {
        if self.is_parked(block) {
            self.wake(block);
        }
    }

    /// Counts another failed attempt for the block, and returns the total.
    pub fn count_failure(&mut self, block: BlockId) -> u32 {
        let Some(tracked) = self.blocks.get_mut(&block) else { return 1 };
        tracked.failures = tracked.failures.saturating_add(1);
        tracked.failures
    }

    /// Returns whether the block is waiting for its retry time.
    pub fn is_parked(&self, block: BlockId) -> bool {
        self.blocks.get(&block).is_some_and(|tracked| matches!(tracked.place, Place::Parked(_)))
    }

    /// Defers the block until `until` if it is ready.
    pub fn park_ready(&mut self, block: BlockId, until: Uptime) {
        let tracked = self.blocks.get(&block).copied();
        if let Some(tracked) = tracked.filter(|tracked| tracked.place == Place::Ready) {
            self.set(block, tracked.health, Place::Parked(until));
        }
    }

    /// Returns up to `count` queued blocks with ids above `after`, in order of id.
    pub fn tracked_after(&self, after: BlockId, count: usize) -> Vec<BlockId> {
        let from = (Bound::Excluded(after), Bound::Unbounded);
        self.blocks.range(from).map(|(block, _)| *block).take(count).collect()
    }

    /// Returns the number of ready blocks.
    pub fn ready(&self) -> usize {
        self.ready.len()
    }

    /// Returns whether any block is ready.
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns the number of blocks that are waiting for a copy or a removal.
    pub fn waiting(&self) -> usize {
        self.ready.len() + self.blocked.len() + self.parked.len()
    }

    /// Returns the number of blocks that are ready, or are waiting only for a resource.
    pub fn waiting_at_once(&self) -> usize {
        self.ready.len() + self.blocked.len()
    }

    /// Returns whether fewer than `count` blocks are ready or waiting for a copy. Blocks that only wait for a removal
    /// do not count, because a node with many deletions can delay those for a long time.
    pub fn has_fewer_to_copy(&self, count: usize) -> bool {
        let (first, last) = removal_key_range();
        let others = self.blocked.range(..first);
        let others = others.chain(self.blocked.range((Bound::Excluded(last), Bound::Unbounded)));
        self.ready.len() + others.take(count).count() < count
    }

    /// Returns the block's state and its number of failed attempts, or `None` if it is not in the queue.
    pub fn place(&self, block: BlockId) -> Option<(Place, u32)> {
        self.blocks.get(&block).map(|tracked| (tracked.place, tracked.failures))
    }

    /// Returns up to `count` waiting or missing blocks, those with the fewest live replicas first.
    pub fn nearest_to_loss(&self, count: usize) -> Vec<BlockId> {
        let waits = |tracked: &Tracked| match tracked.place {
            Place::Ready | Place::Blocked(_) | Place::Parked(_) => true,
            Place::Watched => tracked.health.is_missing(),
        };
        let waiting = self.blocks.iter().filter(|(_, tracked)| waits(tracked));
        let mut nearest: Vec<(usize, BlockId)> = Vec::new();
        for (block, tracked) in waiting {
            nearest.push((tracked.health.live, *block));
            if nearest.len() >= 2 * count.max(1) {
                nearest.sort_unstable();
                nearest.truncate(count);
            }
        }
        nearest.sort_unstable();
        nearest.into_iter().take(count).map(|(_, block)| block).collect()
    }

    /// Returns a histogram of the queued under-replicated blocks: the number of blocks for each count of live good
    /// replicas.
    pub fn at_risk(&self) -> &BTreeMap<usize, u64> {
        &self.at_risk
    }

    /// Returns the total bytes that the queued blocks still need copied.
    pub fn todo_bytes(&self) -> u64 {
        self.todo_bytes
    }

    /// Returns the numbers of under-replicated, missing and corrupt blocks in the queue.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// Returns whether the full queue has evicted or rejected a block since the last call.
    pub fn take_overflowed(&mut self) -> bool {
        std::mem::take(&mut self.overflowed)
    }

    fn wake(&mut self, block: BlockId) {
        if let Some(tracked) = self.blocks.get(&block).copied() {
            self.set(block, tracked.health, Place::Ready);
        }
    }

    fn set(&mut self, block: BlockId, health: Health, place: Place) {
        let mut failures = 0;
        if let Some(before) = self.blocks.remove(&block) {
            failures = before.failures;
            self.leave(block, before);
        } else if self.blocks.len() >= self.tracked_max && !self.make_room(health) {
            return;
        }
        match place {
            Place::Ready => _ = self.ready.insert((health.live, block)),
            Place::Blocked(hand) => _ = self.blocked.insert((hand, health.live, block)),
            Place::Parked(until) => _ = self.parked.insert((until, block)),
            Place::Watched => {}
        }
        self.counts.add(health);
        self.todo_bytes = self.todo_bytes.saturating_add(health.todo_bytes);
        if health.is_under_replicated() {
            *self.at_risk.entry(health.live).or_default() += 1;
        }
        self.blocks.insert(block, Tracked { health, place, failures });
    }

    /// Makes space for a block with this `health` by evicting a less urgent one. The victim is the least urgent block
    /// that is ready or only waits for a replica removal. Returns whether a block was evicted.
    fn make_room(&mut self, health: Health) -> bool {
        self.overflowed = true;
        let (first, last) = removal_key_range();
        let surplus = self.blocked.range(first..=last).next_back();
        let surplus = surplus.map(|(_, live, block)| (*live, *block));
        match self.ready.last().copied().max(surplus) {
            Some((live, block)) if live > health.live => {
                self.forget(block);
                true
            }
            Some(_) | None => false,
        }
    }

    fn leave(&mut self, block: BlockId, tracked: Tracked) {
        match tracked.place {
            Place::Ready => _ = self.ready.remove(&(tracked.health.live, block)),
            Place::Blocked(hand) => {
                self.blocked.remove(&(hand, tracked.health.live, block));
            }
            Place::Parked(until) => _ = self.parked.remove(&(until, block)),
            Place::Watched => {}
        }
        let health = tracked.health;
        self.counts.remove(health);
        self.todo_bytes = self.todo_bytes.saturating_sub(health.todo_bytes);
        if health.is_under_replicated()
            && let Some(blocks) = self.at_risk.get_mut(&health.live)
        {
            *blocks -= 1;
            if *blocks == 0 {
                self.at_risk.remove(&health.live);
            }
        }
    }
}

/// Returns the first and last possible keys in `blocked` of the blocks that are waiting for a replica removal.
fn removal_key_range() -> ((Resource, usize, BlockId), (Resource, usize, BlockId)) {
    let first = (Resource::Deletions(NodeId(0)), 0, BlockId(0));
    (first, (Resource::Deletions(NodeId(u32::MAX)), usize::MAX, BlockId(u64::MAX)))
}

impl Counts {
    fn add(&mut self, health: Health) {
        self.under_replicated += u64::from(health.is_under_replicated());
        self.missing += u64::from(health.is_missing());
        self.corrupt += u64::from(health.is_corrupt());
        self.degraded_stripes += u64::from(health.counts_stripe);
    }

    fn remove(&mut self, health: Health) {
        self.under_replicated -= u64::from(health.is_under_replicated());
        self.missing -= u64::from(health.is_missing());
        self.corrupt -= u64::from(health.is_corrupt());
        self.degraded_stripes -= u64::from(health.counts_stripe);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn live(live: usize) -> Health {
        Health { live, wanted: 3, bad: 0, todo_bytes: 10, counts_stripe: false }
    }

    fn drain(queue: &mut RepairQueue) -> Vec<u64> {
        std::iter::from_fn(|| queue.pop_ready()).map(|block| block.0).collect()
    }

    #[test]
    fn the_block_nearest_to_loss_comes_first_then_the_order_of_ids() {
        let mut queue = RepairQueue::new(10);
        for (block, replicas) in [(1, 2), (2, 1), (3, 2), (4, 1)] {
            queue.make_ready(BlockId(block), live(replicas));
        }
        queue.make_ready(BlockId(3), live(1));
        assert_eq!(drain(&mut queue), [2, 3, 4, 1]);
    }

    #[test]
    fn a_parked_block_is_ready_at_its_time_and_not_before() {
        let mut queue = RepairQueue::new(10);
        let until = Duration::from_secs(5);
        queue.park(BlockId(1), live(1), until);
        queue.unpark_due(until.saturating_sub(Duration::from_nanos(1)));
        assert!(!queue.has_ready() && queue.is_parked(BlockId(1)));
        assert_eq!(queue.waiting(), 1);
        queue.unpark_due(until);
        assert_eq!(drain(&mut queue), [1]);
    }

    #[test]
    fn budget_wakes_the_most_urgent_of_the_blocks_that_wait_for_it() {
        let mut queue = RepairQueue::new(10);
        let (one, other) = (Resource::Sends(NodeId(1)), Resource::Receives(NodeId(1)));
        for (block, replicas, hand) in [(1, 2, one), (2, 1, one), (3, 1, one), (4, 1, other)] {
            queue.block_on(BlockId(block), live(replicas), hand);
        }
        assert_eq!(queue.hands(), [one, other]);
        queue.unblock(one, 2);
        assert_eq!(drain(&mut queue), [2, 3]);
        queue.unblock(other, 2);
        assert_eq!(drain(&mut queue), [4]);
        assert_eq!(queue.hands(), [one]);
    }

    #[test]
    fn counts_follow_every_change_of_health() {
        let mut queue = RepairQueue::new(10);
        queue.watch(BlockId(1), live(0));
        queue.make_ready(
            BlockId(2),
            Health { live: 3, wanted: 3, bad: 1, todo_bytes: 0, counts_stripe: false },
        );
        let counts = Counts { under_replicated: 1, missing: 1, corrupt: 1, degraded_stripes: 0 };
        assert_eq!(queue.counts(), counts);
        assert_eq!((queue.at_risk(), queue.todo_bytes()), (&BTreeMap::from([(0, 1)]), 10));
        queue.make_ready(BlockId(1), live(1));
        assert_eq!(queue.counts(), Counts { missing: 0, ..counts });
        queue.forget(BlockId(1));
        queue.forget(BlockId(2));
        assert_eq!(queue.counts(), Counts::default());
        assert_eq!((queue.at_risk(), queue.todo_bytes()), (&BTreeMap::new(), 0));
    }

    #[test]
    fn those_that_wait_are_told_the_nearest_to_loss_first() {
        let mut queue = RepairQueue::new(10);
        for (block, replicas) in [(1, 2), (2, 1), (3, 2), (4, 0), (5, 1)] {
            queue.make_ready(BlockId(block), live(replicas));
        }
        queue.park(BlockId(2), live(1), Duration::from_secs(1));
        queue.watch(BlockId(4), live(0));
        queue.watch(BlockId(5), live(1));
        let nearest = |count| queue.nearest_to_loss(count).into_iter().map(|id| id.0).collect();
        let (all, two, none): (Vec<u64>, Vec<u64>, Vec<u64>) = (nearest(9), nearest(2), nearest(0));
        assert_eq!((all, two, none), (vec![4, 2, 1, 3], vec![4, 2], Vec::new()));
    }

    #[test]
    fn at_the_bound_the_least_urgent_give_way_and_it_is_said() {
        let mut queue = RepairQueue::new(2);
        queue.make_ready(BlockId(1), live(2));
        queue.make_ready(BlockId(2), live(2));
        assert!(!queue.take_overflowed());
        queue.make_ready(BlockId(3), live(2));
        assert!(queue.take_overflowed());
        queue.make_ready(BlockId(4), live(1));
        assert_eq!(drain(&mut queue), [4, 1]);
    }

    #[test]
    fn at_the_bound_what_waits_to_lose_a_replica_gives_way_though_it_is_not_ready() {
        let mut queue = RepairQueue::new(2);
        queue.block_on(BlockId(1), live(4), Resource::Deletions(NodeId(9)));
        queue.block_on(BlockId(2), live(2), Resource::Sends(NodeId(9)));
        queue.make_ready(BlockId(3), live(1));
        queue.make_ready(BlockId(4), live(1));
        assert_eq!(drain(&mut queue), [3]);
        assert_eq!((queue.waiting(), queue.take_overflowed()), (1, true));
    }

    #[test]
    fn failures_are_counted_until_the_block_is_forgotten() {
        let mut queue = RepairQueue::new(2);
        queue.make_ready(BlockId(1), live(2));
        assert_eq!(queue.count_failure(BlockId(1)), 1);
        queue.park(BlockId(1), live(2), Duration::ZERO);
        assert_eq!(queue.count_failure(BlockId(1)), 2);
        queue.forget(BlockId(1));
        queue.make_ready(BlockId(1), live(2));
        assert_eq!(queue.count_failure(BlockId(1)), 1);
    }
}
