//! Tests of the repair queue.

use std::time::Duration;

use super::*;
use crate::engine::repair::tally::Counts;

impl RepairQueue {
    fn make_ready(&mut self, block: BlockId, health: Health) {
        self.record(block, health, Place::Ready, Origin::Change);
    }
}

fn live(live: usize) -> Health {
    Health { live, wanted: 3, todo_bytes: 10, ..Health::default() }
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
    queue.unpark_due(until.saturating_sub(Duration::from_nanos(1)), 1);
    assert!(!queue.has_ready() && queue.is_parked(BlockId(1)));
    assert_eq!(queue.waiting(), 1);
    queue.unpark_due(until, 1);
    assert_eq!(drain(&mut queue), [1]);
}

#[test]
fn freed_budget_unblocks_the_most_urgent_waiting_blocks() {
    let mut queue = RepairQueue::new(10);
    let (one, other) = (Resource::Sends(NodeId(1)), Resource::Receives(NodeId(1)));
    for (block, replicas, hand) in [(1, 2, one), (2, 1, one), (3, 1, one), (4, 1, other)] {
        queue.block_on(BlockId(block), live(replicas), hand);
    }
    assert_eq!(queue.hands([]), [one, other]);
    queue.unblock(one, 2);
    assert_eq!(drain(&mut queue), [2, 3]);
    queue.unblock(other, 2);
    assert_eq!(drain(&mut queue), [4]);
    assert_eq!(queue.hands([]), [one]);
}

#[test]
fn counts_follow_every_change_of_health() {
    let mut queue = RepairQueue::new(10);
    queue.rest(BlockId(1), live(0));
    queue.make_ready(BlockId(2), Health { live: 3, wanted: 3, bad: 1, ..Health::default() });
    let counts = Counts { under_replicated: 1, missing: 1, corrupt: 1, ..Counts::default() };
    assert_eq!(queue.tally().counts, counts);
    assert_eq!((&queue.tally().at_risk, queue.tally().todo_bytes), (&BTreeMap::from([(0, 1)]), 10));
    queue.make_ready(BlockId(1), live(1));
    assert_eq!(queue.tally().counts, Counts { missing: 0, ..counts });
    queue.forget(BlockId(1));
    queue.forget(BlockId(2));
    assert_eq!(queue.tally().counts, Counts::default());
    assert_eq!((&queue.tally().at_risk, queue.tally().todo_bytes), (&BTreeMap::new(), 0));
}

#[test]
fn waiting_blocks_are_listed_with_the_fewest_live_replicas_first() {
    let mut queue = RepairQueue::new(10);
    for (block, replicas) in [(1, 2), (2, 1), (3, 2), (4, 0), (5, 1)] {
        queue.make_ready(BlockId(block), live(replicas));
    }
    queue.park(BlockId(2), live(1), Duration::from_secs(1));
    queue.rest(BlockId(4), live(0));
    queue.rest(BlockId(5), live(1));
    let nearest = |count| queue.nearest_to_loss(count).into_iter().map(|id| id.0).collect();
    let (all, two, none): (Vec<u64>, Vec<u64>, Vec<u64>) = (nearest(9), nearest(2), nearest(0));
    assert_eq!((all, two, none), (vec![4, 2, 1, 3], vec![4, 2], Vec::new()));
}

#[test]
fn a_full_queue_evicts_the_least_urgent_blocks_and_reports_overflow() {
    let mut queue = RepairQueue::new(2);
    queue.make_ready(BlockId(1), live(2));
    queue.make_ready(BlockId(2), live(2));
    assert!(!queue.overflow().has_blocks());
    queue.make_ready(BlockId(3), live(2));
    assert!(queue.overflow().has_blocks());
    queue.make_ready(BlockId(4), live(1));
    assert_eq!(drain(&mut queue), [4, 1]);
}

#[test]
fn a_full_queue_evicts_a_blocked_block_for_a_more_urgent_one() {
    let mut queue = RepairQueue::new(2);
    queue.block_on(BlockId(1), live(4), Resource::Deletions(NodeId(9)));
    queue.block_on(BlockId(2), live(2), Resource::Sends(NodeId(9)));
    queue.make_ready(BlockId(3), live(1));
    assert_eq!(queue.hands([]), [Resource::Sends(NodeId(9))]);
    queue.make_ready(BlockId(4), live(1));
    assert_eq!(drain(&mut queue), [3, 4]);
    assert_eq!((queue.waiting(), queue.overflow().tally().todo_blocks), (0, 2));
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

#[test]
fn neither_waiting_blocks_nor_one_busy_datanode_fill_the_queue() {
    let mut queue = RepairQueue::new(4);
    for block in 0..10 {
        queue.rest(BlockId(100 + block), live(0));
        queue.park(BlockId(200 + block), live(1), Duration::from_mins(1));
        queue.block_on(BlockId(300 + block), live(1), Resource::Sends(NodeId(1)));
    }
    queue.make_ready(BlockId(1), live(2));
    queue.make_ready(BlockId(2), live(2));
    assert_eq!(drain(&mut queue), [1, 2]);
    queue.park(BlockId(1), live(2), Duration::from_secs(1));
    assert!(queue.is_parked(BlockId(1)), "an early retry displaces a late one");
}
