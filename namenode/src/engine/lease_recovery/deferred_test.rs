//! Tests the recovery of a block whose deferred flushes only a dead datanode has.

use std::time::Duration;

use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::{Generation, NodeId};

use super::test_world::World;
use super::{DEFERRED_WAIT, Loss, RecoveryReport};
use crate::engine::cluster::block_report::Finding;
use crate::engine::repair::Event;

const RECORDED: u64 = 2000;
const FLUSHED: u64 = 12_000;
const LATE: NodeId = NodeId(2);

/// Datanode 1 has lost power and returned with the recorded bytes. The others are dead, and have all flushed bytes.
fn waiting_world() -> World {
    let mut world = World::deferred(&[RECORDED, FLUSHED, FLUSHED], RECORDED);
    world.die(&[LATE, NodeId(3)]);
    world.settle();
    world.pass(DEFERRED_WAIT.saturating_sub(Duration::from_secs(1)));
    world.settle();
    assert_eq!(world.ended(), None);
    assert!(world.why().contains("which may have more flushed data"), "{}", world.why());
    world
}

fn stale(world: &World, length: u64) -> ReplicaId {
    ReplicaId { block: world.block, generation: Generation(1), length }
}

#[test]
fn a_dead_datanode_that_returns_in_time_contributes_its_flushes() {
    let mut world = waiting_world();
    world.come(LATE);
    world.settle();
    world.pass(Duration::from_secs(1));
    world.settle();
    assert_eq!(world.closed(), Some((FLUSHED, vec![LATE])));
    world.report(NodeId(3), RecoveryReport::Unfinished(stale(&world, FLUSHED)));
    assert_eq!(world.planner.take_losses(), []);
}

#[test]
fn lost_bytes_on_a_datanode_that_returns_late_are_counted_once_even_after_a_restart() {
    let mut world = waiting_world();
    world.pass(Duration::from_secs(1));
    world.settle();
    assert_eq!(world.closed(), Some((RECORDED, vec![NodeId(1)])));
    assert!(world.dropped.iter().all(|it| it.node_id == 1), "the others must be reported first");
    world.restart();

    world.report(NodeId(1), RecoveryReport::Unfinished(stale(&world, FLUSHED)));
    for node in [LATE, LATE, NodeId(3)] {
        world.report(node, RecoveryReport::Unfinished(stale(&world, FLUSHED)));
    }
    let bytes = FLUSHED - RECORDED;
    let loss = Loss { inode: world.inode, block: world.block, bytes, found_on: Some(LATE) };
    assert_eq!(world.planner.take_losses(), [loss]);
    // A datanode may also have finalized its replica.
    world.event(&Event::Found(NodeId(3), Finding::Unexpected(stale(&world, FLUSHED + 5))));
    let stats = world.planner.stats();
    assert_eq!((stats.shortened, stats.lost_bytes), (1, bytes + 5));
}

#[test]
fn lost_bytes_on_a_datanode_that_returns_during_the_last_attempt_are_counted() {
    let mut world = waiting_world();
    world.pass(Duration::from_secs(1));
    world.arrive(0);
    world.come(LATE);
    world.orders.clear();
    world.restart();
    world.settle();
    assert_eq!(world.ended(), Some(RECORDED));
    assert_eq!(world.planner.stats().lost_bytes, FLUSHED - RECORDED);
}
