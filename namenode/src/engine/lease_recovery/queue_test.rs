//! Tests that stuck files never keep others from being recovered, and that their causes are reported.

use doldam_proto::fault::{Code, Fault};

use std::time::Duration;

use doldam_proto::id::{InodeId, NodeId};
use doldam_proto::wire::ExpireLeaseCommand;
use doldam_proto::wire::command::Change;

use super::queue::Queue;
use super::test_world::{GROUP, World};
use super::{PARKED_FOR, RETRY_AFTER, RecoveryReport, StuckFile};
use crate::engine::namespace::testing::world::{self as namespace, client_id, commit, flush};
use crate::engine::namespace::view;
use crate::engine::repair::{Event, OrderEnd};

const SECOND: Duration = Duration::from_secs(1);

/// Adds `count` files that need lease recovery.
fn abandon(world: &mut namespace::World, count: usize) -> Vec<InodeId> {
    let mut inodes = Vec::new();
    for _ in 0..count {
        let write = world.create(1, &format!("/{}", world.time_ms()));
        let open = Some(commit(write.block_id, 0, 9, &[1, 2]));
        world.request(1, flush(write.inode_id, 9, open)).unwrap();
        inodes.push(InodeId(write.inode_id));
    }
    let client_id = client_id(1).to_bytes();
    world.own(Change::ExpireLease(ExpireLeaseCommand { client_id })).unwrap();
    inodes
}

fn stuck(world: &namespace::World, inode: InodeId) -> StuckFile {
    StuckFile::new(&view::recovering(&world.tables, inode).unwrap().unwrap(), vec![NodeId(1)])
}

#[test]
fn a_queue_full_of_stuck_files_tries_and_counts_every_file() {
    for files_max in 1..5 {
        let mut world = namespace::World::new();
        let mut untried = abandon(&mut world, 9);
        let mut queue = Queue::new(files_max, 2);
        // No retry is due within this time.
        for now in (0..30).map(|second| SECOND * second) {
            queue.look(now, &world.tables).unwrap();
            while let Some(inode) = queue.start_next(now) {
                untried.retain(|it| *it != inode);
                queue.park(now + PARKED_FOR, stuck(&world, inode));
            }
        }
        assert_eq!(untried, [], "{files_max}");
        assert_eq!((queue.waiting(), queue.stuck_count()), (9, 9), "{files_max}");
    }
}

#[test]
fn retries_leave_attempts_for_new_files_and_take_turns() {
    let mut world = namespace::World::new();
    let old = abandon(&mut world, 3);
    let mut queue = Queue::new(9, 2);
    queue.look(Duration::ZERO, &world.tables).unwrap();
    while let Some(inode) = queue.start_next(Duration::ZERO) {
        queue.park(SECOND, stuck(&world, inode));
    }
    assert_eq!((queue.start_next(SECOND), queue.start_next(SECOND)), (Some(old[0]), None));
    assert_eq!(queue.stuck_count(), 3, "a file is stuck until an attempt succeeds");

    let new = abandon(&mut world, 2);
    let now = 2 * SECOND;
    queue.look(now, &world.tables).unwrap();
    assert_eq!((queue.start_next(now), queue.start_next(now)), (Some(new[0]), None));
    queue.remove(new[0]);
    assert_eq!(queue.start_next(now), Some(new[1]));
    queue.park(now, stuck(&world, old[0]));
    assert_eq!(queue.start_next(now), Some(old[1]));
}

#[test]
fn a_datanode_whose_command_queue_was_full_is_asked_again_soon() {
    let mut world = World::new(&[GROUP + 7, 5], GROUP + 7);
    world.poll();
    let (node, order) = world.orders.pop_front().unwrap();
    world.event(&Event::Answered(node, order.order_id, OrderEnd::Unsent));
    world.settle();
    assert!(!world.planner.stuck(9)[0].is_missing());
    let why = world.why();
    assert!(why.contains("too many commands") && !why.contains("start it"), "{why}");

    world.pass(RETRY_AFTER);
    world.settle();
    assert_eq!(world.ended(), Some(GROUP + 7));
}

#[test]
fn full_disks_are_named_once_and_the_file_is_closed_when_they_have_space() {
    let mut world = World::new(&[GROUP, GROUP], GROUP);
    for attempt in 0..3 {
        world.pass(RETRY_AFTER);
        world.arrive(0);
        world.arrive(0);
        let errors =
            [Fault { code: Code::NoSpace, text: format!("attempt {attempt}") }, "I/O error".into()];
        for ((node, order), error) in std::mem::take(&mut world.orders).into_iter().zip(errors) {
            world.report(node, RecoveryReport::Failure(order.order_id, error));
            world.event(&Event::Answered(node, order.order_id, OrderEnd::Failed));
        }
        assert_eq!(world.planner.take_stuck_changes().len(), usize::from(attempt == 0));
    }
    let why = world.why();
    assert!(why.contains("h2:1) failed: I/O error") && why.contains("h1:1) are full"), "{why}");
    assert!(!why.contains("waiting"), "{why}");

    world.pass(RETRY_AFTER);
    world.settle();
    assert_eq!(world.ended(), Some(GROUP));
    assert_eq!(world.planner.take_stuck_changes(), [(world.inode, None)]);
}
