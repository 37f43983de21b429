//! Tests that a replica is added, or relied on for a removal, only after its content was verified.

use std::collections::BTreeSet;
use std::time::Duration;

use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_proto::wire::SetReplicationCommand;
use doldam_proto::wire::command::Change;

use super::assess::Health;
use super::copy::budget::Resource;
use super::replica_set::deletions::DELETIONS_PENDING_MAX;
use super::replica_set::pending_removals::{PARTINGS_MAX, PendingRemoval};
use super::replication::UNRECORDED_MAX;
use super::test_world::{LIMITS, World, copies, drops, proposals, replica, verifications};
use super::{Event, OrderEnd, PlannerContext};
use crate::engine::cluster::Mode;
use crate::engine::cluster::block_report::Finding;
use crate::engine::cluster::capacity::Reserved;
use crate::engine::placement::SeededRng;

fn world_with_file(wanted: u32, nodes: &[u32]) -> (World, BlockId) {
    let mut world = World::new(&["/a", "/a", "/a"]);
    world.auto_verifies = false;
    let block = world.file("/f", wanted, nodes);
    (world, block)
}

/// Polls the planner, which must do nothing but verify one replica. Returns the node and the id of the command.
fn only_verification(world: &mut World) -> (NodeId, u64) {
    let actions = world.poll();
    let [(_, node, order)] = verifications(&actions)[..] else { panic!("{actions:?}") };
    assert_eq!(actions.len(), 1, "{actions:?}");
    (NodeId(node), order)
}

#[test]
fn an_unlisted_replica_counts_only_after_it_was_verified() {
    for end in [OrderEnd::Done, OrderEnd::Failed] {
        let (mut world, block) = world_with_file(1, &[1]);
        world.lose(1);
        world.event(Event::Found(NodeId(2), Finding::Unexpected(replica(block))));
        let (node, order) = only_verification(&mut world);
        world.event(Event::Answered(node, order, end));
        world.settle();
        let holder = if end == OrderEnd::Done { 2 } else { 1 };
        assert_eq!(world.good(block), BTreeSet::from([holder]));
    }
}

#[test]
fn a_datanode_that_reports_corruption_and_success_adds_no_replica() {
    let (mut world, block) = world_with_file(1, &[1]);
    world.event(Event::Found(NodeId(2), Finding::Unexpected(replica(block))));
    let (node, order) = only_verification(&mut world);
    world.event(Event::Bad(node, block, Generation(1)));
    world.event(Event::Answered(node, order, OrderEnd::Done));
    let actions = world.poll();
    assert_eq!((proposals(&actions), drops(&actions)), (vec![], vec![(block.0, 2)]));
}

#[test]
fn an_excess_replica_stays_if_the_other_one_is_corrupt() {
    let (mut world, block) = world_with_file(1, &[1, 2]);
    let (keeper, order) = only_verification(&mut world);
    world.event(Event::Bad(keeper, block, Generation(1)));
    world.event(Event::Answered(keeper, order, OrderEnd::Failed));
    world.settle();
    assert_eq!(world.good(block), BTreeSet::from([3 - keeper.0]));
}

#[test]
fn a_decommissioned_replica_stays_until_its_copy_was_verified() {
    let (mut world, block) = world_with_file(1, &[1]);
    world.set_mode(1, Mode::Draining { accept_fewer: false });
    let [(_, _, target)] = copies(&world.poll())[..] else { panic!("one copy") };
    world.store(block, target);
    let added = proposals(&world.poll()).remove(0);
    world.carry_out(added);
    let (keeper, order) = only_verification(&mut world);
    world.event(Event::Answered(keeper, order, OrderEnd::Done));
    world.settle();
    assert_eq!(world.good(block), BTreeSet::from([target]));
}

#[test]
fn a_verification_that_a_busy_datanode_refused_is_repeated_after_a_second() {
    let (mut world, block) = world_with_file(1, &[1, 2]);
    let (keeper, order) = only_verification(&mut world);
    world.event(Event::Answered(keeper, order, OrderEnd::Failed));
    assert_eq!(world.poll(), []);
    world.advance_to(world.now + Duration::from_secs(1));
    let (keeper, order) = only_verification(&mut world);
    world.event(Event::Answered(keeper, order, OrderEnd::Done));
    world.settle();
    assert_eq!(world.good(block), BTreeSet::from([keeper.0]));
}

#[test]
fn a_verification_from_before_the_removal_is_repeated() {
    let (mut world, block) = world_with_file(2, &[1, 2]);
    world.event(Event::Suspected(NodeId(1), block, Generation(1)));
    let (node, order) = only_verification(&mut world);
    world.advance_to(Duration::from_secs(1));
    let (path, replication) = ("/f".to_owned(), 1);
    world.apply(Change::SetReplication(SetReplicationCommand {
        path,
        replication,
        needs_replicas: false,
    }));
    assert_eq!(world.poll(), []);
    world.event(Event::Answered(node, order, OrderEnd::Done));
    assert_eq!(only_verification(&mut world).0, node);
}

#[test]
fn a_verification_from_before_a_restart_of_its_datanode_is_repeated() {
    let (mut world, _) = world_with_file(1, &[1, 2]);
    let (keeper, order) = only_verification(&mut world);
    world.event(Event::Answered(keeper, order, OrderEnd::Done));
    world.come_back(keeper.0);
    world.confirm(keeper);
    assert_eq!(only_verification(&mut world).0, keeper);
}

#[test]
fn an_unresponsive_node_does_not_delay_removals_that_do_not_depend_on_it() {
    let mut world = World::new(&["/a", "/a", "/a", "/a"]);
    world.auto_verifies = false;
    let stalled = |block| PendingRemoval {
        leaves: (NodeId(2), BlockId((1 << 40) + block), Generation(1)),
        keepers: vec![NodeId(1)],
    };
    for block in
        0..world.planner.parts.replication.replicas.pending_removals.room_for(NodeId(1)) as u64
    {
        world
            .planner
            .parts
            .replication
            .replicas
            .pending_removals
            .may_leave(world.now, stalled(block));
    }
    let delayed = world.file("/delayed", 1, &[1, 2]);
    let free = world.file("/free", 1, &[3, 4]);
    let verified = |world: &mut World| -> Vec<BlockId> {
        verifications(&world.poll()).into_iter().map(|(block, ..)| BlockId(block)).collect()
    };
    assert_eq!(verified(&mut world), [free]);
    world.planner.parts.replication.replicas.pending_removals.forget(stalled(0).leaves.1);
    assert_eq!(verified(&mut world), [delayed]);
}

#[test]
fn only_the_deletions_of_most_datanodes_pause_garbage_collection() {
    let mut world = World::new(&["/a", "/a", "/a"]);
    for (node, backlog) in [(1, 0), (2, 7)] {
        let orphan = |block| (NodeId(node), BlockId((1 << 40) + block), Generation(1));
        let count = DELETIONS_PENDING_MAX.get() as u64 + 7;
        world.event(Event::OrphanReplicas((0..count).map(orphan).collect()));
        world.poll();
        let stats = world.planner.stats();
        assert_eq!((stats.drops_waiting, stats.drops_backlog), (backlog + 7, backlog));
    }
}

#[test]
fn no_copy_starts_while_the_journal_lags_behind() {
    let (mut world, block) = world_with_file(2, &[1]);
    let unrecorded = |block| (NodeId(3), BlockId((1 << 40) + block), Generation(1));
    for block in 0..UNRECORDED_MAX.get() as u64 {
        world.planner.parts.replication.replicas.pending_additions.start(unrecorded(block));
    }
    assert_eq!(world.poll(), []);
    world.planner.parts.replication.replicas.pending_additions.ended(&unrecorded(0));
    assert!(matches!(copies(&world.poll())[..], [(copied, 1, _)] if copied == block.0));
}

#[test]
fn ready_over_replicated_blocks_are_bounded_by_the_pending_removal_limit() {
    let mut world = World::new(&["/a", "/a"]);
    let health = Health { live: 3, wanted: 2, ..Health::default() };
    let queue = world.planner.parts.replication.queue_mut();
    for block in 0..LIMITS.tracked_max as u64 {
        let hand = Resource::Deletions(NodeId(1 + block as u32 % 40));
        queue.block_on(BlockId((1 << 40) + block), health, hand);
    }
    let reserved = Reserved::default();
    let (cluster, tables) = (&world.cluster, &world.tables);
    let around = PlannerContext { cluster, reserved: &reserved, tables };
    world.planner.poll_actions(world.now, &around, &mut SeededRng::new(1)).unwrap();
    let ready = world.planner.parts.replication.queue().ready();
    assert!((1..=PARTINGS_MAX.get()).contains(&ready), "{ready}");
}
