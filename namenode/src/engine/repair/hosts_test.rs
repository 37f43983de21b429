//! Tests that re-replication, excess replica removal and balancing treat hosts as failure domains.

use std::collections::BTreeSet;

use doldam_proto::id::{BlockId, NodeId};

use super::Event;
use super::test_world::{LENGTH, World, copies};

/// Returns a cluster of datanodes 1, 2, ... on these hosts, all in one rack.
fn world(hosts: &[&str]) -> World {
    let mut world = World::new(&[]);
    for host in hosts {
        world.join_on("/r", host);
    }
    world.poll();
    world
}

/// Returns a block's number of replicas, and the number of distinct hosts that they are on.
fn spread(world: &World, block: BlockId) -> (usize, usize) {
    let good: Vec<NodeId> = world.good(block).into_iter().map(NodeId).collect();
    (good.len(), world.cluster.hosts(&good).len())
}

#[test]
fn the_last_copy_waits_for_a_busy_datanode_in_another_rack() {
    let mut world = World::new(&["/a", "/a", "/a", "/a", "/b"]);
    let files = (0..4).map(|number| world.file(&format!("/{number}"), 3, &[1, 2]));
    let blocks: Vec<BlockId> = files.collect();
    let started = copies(&world.poll());
    let targets: Vec<u32> = started.iter().map(|(.., target)| *target).collect();
    assert_eq!(targets, [5, 5]);
    for (block, _, target) in started {
        world.store(BlockId(block), target);
    }
    world.settle();
    assert!(blocks.into_iter().all(|block| world.good(block) == BTreeSet::from([1, 2, 5])));
}

#[test]
fn a_block_with_one_replica_does_not_wait_for_a_busy_rack() {
    let mut world = World::new(&["/a", "/a", "/a", "/a", "/b"]);
    for number in 0..4 {
        world.file(&format!("/{number}"), 2, &[1 + number % 2]);
    }
    assert_eq!(copies(&world.poll()).len(), 4);
}

#[test]
fn one_host_needs_no_repair_until_a_second_joins() {
    let mut world = world(&["a", "a", "a"]);
    let block = world.file("/f", 2, &[1, 2]);
    world.event(Event::BlocksChanged(vec![block]));
    assert_eq!(world.poll(), []);
    assert_eq!(world.planner.stats().waiting, 0);
    world.join_on("/r", "b");
    world.settle();
    assert_eq!(spread(&world, block), (2, 2));
}

#[test]
fn a_block_written_while_the_other_host_was_offline_is_spread_when_it_returns() {
    let mut world = world(&["a", "a", "b"]);
    world.lose(3);
    world.poll();
    let block = world.file("/f", 2, &[1, 2]);
    assert_eq!(world.poll(), []);
    world.come_back(3);
    world.confirm(NodeId(3));
    world.settle();
    assert_eq!(spread(&world, block), (2, 2));
}

#[test]
fn trimming_keeps_the_only_replica_of_a_host_even_on_the_fullest_datanode() {
    let mut world = world(&["a", "a", "b"]);
    let block = world.file("/f", 2, &[1, 3]);
    world.set_room(3, 1);
    world.store(block, 2);
    world.settle();
    assert_eq!(spread(&world, block), (2, 2));
}

#[test]
fn balancing_does_not_move_two_replicas_onto_one_host() {
    let mut world = world(&["a", "b", "b"]);
    let blocks: Vec<BlockId> =
        (0..30).map(|file| world.file(&format!("/f{file}"), 2, &[1, 2])).collect();
    world.measure_disks(LENGTH);
    world.event(Event::BalanceStarted { threshold_ppm: 10_000, bytes_per_sec: 0 });
    world.settle();
    assert!(world.replicas_on(3) > 0, "replicas move within host b");
    assert_eq!(world.replicas_on(1), 30);
    let spreads: BTreeSet<_> = blocks.iter().map(|block| spread(&world, *block)).collect();
    assert_eq!(spreads, [(2, 2)].into());
}

#[test]
fn a_block_is_spread_again_when_its_datanodes_move_to_one_machine() {
    let mut world = world(&["a", "b", "c"]);
    let block = world.file("/f", 2, &[1, 2]);
    world.settle();
    world.move_to(1, "machine");
    world.move_to(2, "machine");
    world.settle();
    assert!(world.good(block).contains(&3));
    assert_eq!(spread(&world, block), (2, 2));
}
