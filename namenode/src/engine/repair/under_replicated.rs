//! The repair queue: under-replicated and otherwise mis-replicated blocks, the closest to loss first.
//!
//! Each block has one [`Place`]. Each kind of place has its own limit, so blocks that can only wait never displace
//! those that can be repaired:
//!
//! | Place | Limit | Evicted first |
//! |---|---|---|
//! | ready or blocked | the capacity, and half of it for one resource | the block with the most live replicas |
//! | parked | half the capacity | the block with the latest retry time |
//! | idle | half the capacity | the block with the most live replicas |
//! | running | those of the copies and removals in progress | none |
//!
//! The [`Overflow`] counts the blocks that are refused or evicted, and a [survey](super::survey) finds them again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};

use doldam_proto::id::{BlockId, NodeId};

use super::assess::Health;
use super::copy::budget::Resource;
use super::overflow::{LeftOut, Origin, Overflow};
use super::tally::Tally;
use crate::engine::cluster::Uptime;

/// The blocks that need repair, each with its health and its state in the queue.
#[derive(Debug)]
pub struct RepairQueue {
    capacity: usize,
    blocks: BTreeMap<BlockId, Tracked>,
    ready: BTreeSet<(usize, BlockId)>,
    blocked: BTreeSet<(Resource, usize, BlockId)>,
    /// The number of blocks that wait for each resource.
    blocked_on: BTreeMap<Resource, usize>,
    /// The resources that may have capacity for their waiting blocks.
    watched: BTreeSet<Resource>,
    /// The ready and the blocked blocks, by their number of live replicas.
    work: BTreeMap<usize, BTreeSet<BlockId>>,
    parked: BTreeSet<(Uptime, BlockId)>,
    /// Whether the last call of `unpark_due` left blocks whose retry time has come.
    has_due: bool,
    idle: BTreeSet<(usize, BlockId)>,
    tally: Tally,
    overflow: Overflow,
    repairs_started: u64,
}

#[derive(Debug, Clone, Copy)]
struct Tracked {
    health: Health,
    place: Place,
    failures: u32,
    /// The last survey that may have passed the block; 0 if there is none.
    surveyed_in: u64,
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
    /// A copy or a removal is in progress.
    Running,
    /// Nothing can be done for the block until an event occurs, such as a datanode's return or its timeout.
    Idle,
}

impl Place {
    fn is_work(self) -> bool {
        matches!(self, Self::Ready | Self::Blocked(_))
    }
}

impl RepairQueue {
    /// Creates a queue that holds at most `capacity` blocks that are ready or blocked.
    pub fn new(capacity: usize) -> Self {
        Self {
            capacity,
            blocks: BTreeMap::new(),
            ready: BTreeSet::new(),
            blocked: BTreeSet::new(),
            blocked_on: BTreeMap::new(),
            watched: BTreeSet::new(),
            work: BTreeMap::new(),
            parked: BTreeSet::new(),
            has_due: false,
            idle: BTreeSet::new(),
            tally: Tally::default(),
            overflow: Overflow::default(),
            repairs_started: 0,
        }
    }

    /// Records the result of a block's assessment.
    pub fn record(&mut self, block: BlockId, health: Health, place: Place, origin: Origin) {
        let before = self.take(block);
        let surveyed_in = match origin {
            Origin::Change | Origin::Survey => self.overflow.survey(),
            Origin::Placement | Origin::Revisit => before.map_or(0, |it| it.surveyed_in),
        };
        if !self.make_room(health, place, origin) {
            let is_uncounted = before.is_some() || origin == Origin::Change;
            let is_work = place.is_work();
            return self.overflow.left_out(LeftOut {
                health,
                is_work,
                is_uncounted,
                surveyed_in,
                origin,
            });
        }
        if before.is_none() {
            self.overflow.admitted(health, origin);
        }
        let failures = before.map_or(0, |it| it.failures);
        self.insert(block, Tracked { health, place, failures, surveyed_in });
    }

    /// Marks the block as waiting for the resource `hand`.
    pub fn block_on(&mut self, block: BlockId, health: Health, hand: Resource) {
        self.set(block, health, Place::Blocked(hand));
    }

    /// Defers the block until `until`, unless an event wakes it earlier.
    pub fn park(&mut self, block: BlockId, health: Health, until: Uptime) {
        self.set(block, health, Place::Parked(until));
    }

    /// Records that a copy or a removal of the block is in progress.
    pub fn run(&mut self, block: BlockId, health: Health) {
        self.repairs_started += 1;
        self.set(block, health, Place::Running);
    }

    /// Keeps the block in the statistics without scheduling it. A later event will reassess it.
    pub fn rest(&mut self, block: BlockId, health: Health) {
        self.set(block, health, Place::Idle);
    }

    /// Removes a block that is healthy again or was deleted.
    pub fn forget(&mut self, block: BlockId) {
        self.take(block);
    }

    /// Returns the ready blocks in the order in which they will be taken.
    pub(super) fn next_ready(&self) -> impl Iterator<Item = BlockId> {
        self.ready.iter().map(|(_, block)| *block)
    }

    /// Takes the most urgent ready block. It stays in the queue as `Running` until its state is set again.
    pub fn pop_ready(&mut self) -> Option<BlockId> {
        let (_, block) = self.ready.first().copied()?;
        self.move_to(block, Place::Running);
        Some(block)
    }

    /// Marks as ready the `count` most urgent blocks that are waiting for the resource `hand`.
    pub fn unblock(&mut self, hand: Resource, count: usize) {
        let waiting = self.blocked.range(keys_of(hand)).take(count);
        let blocks: Vec<BlockId> = waiting.map(|(_, _, block)| *block).collect();
        for block in blocks {
            self.move_to(block, Place::Ready);
        }
    }

    /// Returns the distinct resources that blocks are waiting for, except those that were set aside and not `freed`.
    pub fn hands(&mut self, freed: impl IntoIterator<Item = Resource>) -> Vec<Resource> {
        self.watched.extend(freed);
        self.watched.retain(|hand| self.blocked_on.contains_key(hand));
        self.watched.iter().copied().collect()
    }

    /// Leaves an exhausted resource out of [`hands`](Self::hands), so that a poll does not visit every busy datanode.
    pub fn set_aside(&mut self, hand: Resource) {
        self.watched.remove(&hand);
    }

    /// Marks as ready up to `count` deferred blocks whose retry time has come. All of them together could displace the
    /// work in the queue, only to be deferred again.
    pub fn unpark_due(&mut self, now: Uptime, count: usize) {
        let due = self.parked.iter().take_while(|(until, _)| *until <= now);
        let due: Vec<BlockId> = due.map(|(_, block)| *block).take(count + 1).collect();
        self.has_due = due.len() > count;
        for block in due.into_iter().take(count) {
            self.move_to(block, Place::Ready);
        }
    }

    /// Marks the block as ready if it is waiting for its retry time.
    pub fn unpark(&mut self, block: BlockId) {
        if self.is_parked(block) {
            self.move_to(block, Place::Ready);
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

    /// Returns the block's retry time, unless it is closer to loss with this `health` than when it was deferred.
    pub fn stays_parked(&self, block: BlockId, health: Health) -> Option<Place> {
        let tracked = self.blocks.get(&block).filter(|it| matches!(it.place, Place::Parked(_)))?;
        let is_worse = health.live < tracked.health.live
            || (health.is_under_replicated() && !tracked.health.is_under_replicated());
        (!is_worse).then_some(tracked.place)
    }

    /// Defers the block until `until` if it is ready.
    pub fn park_ready(&mut self, block: BlockId, until: Uptime) {
        if self.blocks.get(&block).is_some_and(|tracked| tracked.place == Place::Ready) {
            self.move_to(block, Place::Parked(until));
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

    /// Returns whether any block is ready, or is due to be.
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty() || self.has_due
    }

    /// Returns the number of queued blocks that are waiting for a copy or a removal.
    pub fn waiting(&self) -> usize {
        self.ready.len() + self.blocked.len() + self.parked.len()
    }

    /// Returns the number of blocks that are ready, or are waiting only for a resource.
    pub fn waiting_at_once(&self) -> usize {
        self.ready.len() + self.blocked.len()
    }

    /// Returns whether fewer than `count` blocks, and than half the capacity, are ready or waiting for a copy. Blocks
    /// that only wait for a removal do not count, because a node with many deletions can delay those for a long time.
    pub fn has_fewer_to_copy(&self, count: usize) -> bool {
        let deletions = Resource::Deletions(NodeId(0))..=Resource::Deletions(NodeId(u32::MAX));
        let removals: usize = self.blocked_on.range(deletions).map(|(_, blocks)| blocks).sum();
        self.waiting_at_once() - removals < count.min(self.half())
    }

    /// Returns whether work was left out, and less than a quarter of the capacity holds work that is as urgent.
    pub fn is_running_low(&self) -> bool {
        self.overflow.most_urgent().is_some_and(|live| {
            let as_urgent: usize = self.work.range(..=live).map(|(_, blocks)| blocks.len()).sum();
            as_urgent * 4 < self.capacity
        })
    }

    /// Returns a number that grows whenever a copy or a removal starts.
    pub fn repairs_started(&self) -> u64 {
        self.repairs_started
    }

    /// Returns the block's state and its number of failed attempts, or `None` if it is not in the queue.
    pub fn place(&self, block: BlockId) -> Option<(Place, u32)> {
        self.blocks.get(&block).map(|tracked| (tracked.place, tracked.failures))
    }

    /// Returns up to `count` waiting or missing blocks, those with the fewest live replicas first.
    pub fn nearest_to_loss(&self, count: usize) -> Vec<BlockId> {
        let waits = |tracked: &Tracked| match tracked.place {
            Place::Ready | Place::Blocked(_) | Place::Parked(_) => true,
            Place::Running | Place::Idle => tracked.health.is_missing(),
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

    /// Returns the idle blocks that are not missing, those with the fewest live replicas first.
    pub fn idle(&self) -> impl Iterator<Item = BlockId> {
        self.idle.range((1, BlockId(0))..).map(|(_, block)| *block)
    }

    /// Returns the sums of the queued blocks.
    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Returns what is known about the blocks outside the queue.
    pub fn overflow(&self) -> &Overflow {
        &self.overflow
    }

    /// Like [`overflow`](Self::overflow), for the scans that find those blocks again.
    pub fn overflow_mut(&mut self) -> &mut Overflow {
        &mut self.overflow
    }

    fn half(&self) -> usize {
        self.capacity.div_ceil(2)
    }

    fn move_to(&mut self, block: BlockId, place: Place) {
        if let Some(tracked) = self.blocks.get(&block) {
            self.set(block, tracked.health, place);
        }
    }

    fn set(&mut self, block: BlockId, health: Health, place: Place) {
        self.record(block, health, place, Origin::Revisit);
    }

    /// Returns whether there is space for a block with this `health` at `place`, if necessary after evicting another.
    fn make_room(&mut self, health: Health, place: Place, origin: Origin) -> bool {
        let if_less_urgent = |live: usize, block: BlockId| (live > health.live).then_some(block);
        let victim = match place {
            Place::Blocked(hand) if self.blocked_on.get(&hand) >= Some(&self.half()) => {
                let last = self.blocked.range(keys_of(hand)).next_back();
                last.and_then(|(_, live, block)| if_less_urgent(*live, *block))
            }
            Place::Ready | Place::Blocked(_) if self.waiting_at_once() >= self.capacity => {
                let last = self.work.last_key_value();
                last.and_then(|(live, blocks)| if_less_urgent(*live, *blocks.last()?))
            }
            Place::Parked(until) if self.parked.len() >= self.half() => {
                self.parked.last().filter(|(other, _)| *other > until).map(|(_, block)| *block)
            }
            Place::Idle if self.idle.len() >= self.half() => {
                self.idle.last().and_then(|(live, block)| if_less_urgent(*live, *block))
            }
            Place::Ready | Place::Blocked(_) | Place::Parked(_) | Place::Running | Place::Idle => {
                return true;
            }
        };
        let Some(Tracked { health, place, surveyed_in, .. }) = victim.and_then(|it| self.take(it))
        else {
            return false;
        };
        let is_work = place.is_work();
        self.overflow.left_out(LeftOut {
            health,
            is_work,
            is_uncounted: true,
            surveyed_in,
            origin,
        });
        true
    }

    fn insert(&mut self, block: BlockId, tracked: Tracked) {
        let live = tracked.health.live;
        match tracked.place {
            Place::Ready => _ = self.ready.insert((live, block)),
            Place::Blocked(hand) => {
                self.blocked.insert((hand, live, block));
                *self.blocked_on.entry(hand).or_default() += 1;
                self.watched.insert(hand);
            }
            Place::Parked(until) => _ = self.parked.insert((until, block)),
            Place::Idle => _ = self.idle.insert((live, block)),
            Place::Running => {}
        }
        if tracked.place.is_work() {
            self.work.entry(live).or_default().insert(block);
        }
        self.tally.add(tracked.health);
        self.blocks.insert(block, tracked);
        assert!(self.waiting_at_once() <= self.capacity, "the repair queue exceeds its capacity");
    }

    fn take(&mut self, block: BlockId) -> Option<Tracked> {
        let tracked = self.blocks.remove(&block)?;
        let live = tracked.health.live;
        let was_indexed = match tracked.place {
            Place::Ready => self.ready.remove(&(live, block)),
            Place::Blocked(hand) => {
                let waiting = self.blocked_on.entry(hand).or_default();
                *waiting -= 1;
                if *waiting == 0 {
                    self.blocked_on.remove(&hand);
                }
                self.blocked.remove(&(hand, live, block))
            }
            Place::Parked(until) => self.parked.remove(&(until, block)),
            Place::Idle => self.idle.remove(&(live, block)),
            Place::Running => true,
        };
        assert!(was_indexed, "block {block} is not at its place in the repair queue: {tracked:?}");
        if let Some(blocks) = self.work.get_mut(&live)
            && blocks.remove(&block)
            && blocks.is_empty()
        {
            self.work.remove(&live);
        }
        self.tally.remove(tracked.health);
        Some(tracked)
    }
}

/// Returns the possible keys in `blocked` of the blocks that are waiting for the resource `hand`.
fn keys_of(hand: Resource) -> RangeInclusive<(Resource, usize, BlockId)> {
    (hand, 0, BlockId(0))..=(hand, usize::MAX, BlockId(u64::MAX))
}

#[cfg(test)]
mod tests;
