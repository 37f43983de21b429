//! Tests of repair, balancing and erasure coding in clusters that are too large to examine for each copy.

use std::collections::BTreeSet;
use std::time::Duration;

use doldam_proto::id::{BlockId, NodeId};

use super::balance::moves::BalanceEnd;
use super::test_world::{LENGTH, LIVENESS, World, copies, proposals};
use super::{Event, OrderEnd, ProposalEnd};
use crate::engine::cluster::VISITS;

/// Returns a cluster whose node `n` is in the rack `n % racks`.
fn cluster(nodes: u32, racks: u32) -> World {
    let racks: Vec<String> = (1..=nodes).map(|node| format!("/r{}", node % racks)).collect();
    World::new(&racks.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Carries out all actions, and returns how many datanodes the planner has examined for them.
fn visits_to_settle(world: &mut World) -> usize {
    world.cluster.summary();
    let before = VISITS.get();
    world.auto_confirms = false; // It visits all datanodes.
    loop {
        let actions = world.poll();
        if actions.is_empty() {
            world.auto_confirms = true;
            return VISITS.get() - before;
        }
        world.obey(&actions, OrderEnd::Done);
    }
}

fn assert_flat(visits: impl Fn(u32) -> usize) {
    let [small, large] = [80, 400].map(visits);
    assert!(large < small * 3 / 2, "{small} and {large} visits");
}

#[test]
fn a_copy_examines_no_more_datanodes_in_a_larger_cluster() {
    for racks in [1, 2] {
        assert_flat(|nodes| {
            let mut world = cluster(nodes, racks);
            let blocks: Vec<BlockId> =
                (0..40).map(|file| world.file(&format!("/f{file}"), 3, &[1, 3])).collect();
            let visits = visits_to_settle(&mut world);
            let mut used = BTreeSet::new();
            for good in blocks.iter().map(|block| world.block(*block).good) {
                assert_eq!((good.len(), world.cluster.racks(&good).len()), (3, racks as usize));
                used.extend(good);
            }
            assert!(used.len() > 20, "{used:?}");
            visits
        });
    }
}

#[test]
fn a_conversion_examines_no_more_datanodes_in_a_larger_cluster() {
    assert_flat(|nodes| {
        let mut world = cluster(nodes, 2);
        let block = world.cold_file("/f");
        let mut visits = 0;
        for _ in 0..60 {
            world.now += Duration::from_millis(30);
            visits += visits_to_settle(&mut world);
        }
        assert!(world.stripe_of(block).is_protected());
        visits
    });
}

#[test]
fn a_rebuilt_member_finds_the_last_free_space_in_its_rack() {
    let mut world = cluster(80, 2);
    let block = world.cold_file("/f");
    world.run(OrderEnd::Done);
    let homes = world.homes(block);
    let in_rack = (1..=80).filter(|node| node % 2 == homes[0] % 2 && !homes.contains(node));
    in_rack.clone().for_each(|node| world.set_room(node, 0));
    // A sample has that datanode by chance one time in three.
    for last in in_rack.take(4) {
        world.set_room(last, 1 << 30);
        world.lose(world.homes(block)[0]);
        world.advance_to(world.now + LIVENESS.dead_after);
        let actions = world.run(OrderEnd::Done);
        assert_eq!((world.homes(block)[0], copies(&actions).len()), (last, 0));
    }
}

#[test]
fn a_copy_finds_the_last_free_space_in_another_rack() {
    let mut world = cluster(80, 2);
    (4..=80).step_by(2).for_each(|node| world.set_room(node, 0));
    for file in 0..10 {
        let block = world.file(&format!("/f{file}"), 3, &[1, 3]);
        assert_eq!(copies(&world.poll()), [(block.0, 1, 2)]);
        world.store(block, 2);
        world.settle();
    }
}

/// Starts the balancer on a cluster whose first four datanodes are full.
fn unbalanced(nodes: u32) -> World {
    let mut world = cluster(nodes, 1);
    for file in 0..400 {
        world.file(&format!("/f{file}"), 1, &[1 + file % 4]);
    }
    world.measure_disks(LENGTH);
    world.event(Event::BalanceStarted { threshold_ppm: 100_000, bytes_per_sec: 0 });
    world
}

#[test]
fn a_move_examines_no_more_datanodes_in_a_larger_cluster() {
    assert_flat(|nodes| {
        let mut world = unbalanced(nodes);
        let mut visits = 0;
        for _ in 0..20 {
            visits += visits_to_settle(&mut world);
            world.now += Duration::from_millis(20);
        }
        visits / world.balance().moved.copies as usize
    });
}

#[test]
fn a_large_cluster_is_balanced_without_the_targets_that_fail_meanwhile() {
    let mut world = unbalanced(130);
    let first = world.poll();
    world.obey(&first, OrderEnd::Done);
    let lost = copies(&first).last().unwrap().2 + 1;
    world.lose(lost);
    for _ in 0..100 {
        world.now += Duration::from_millis(20);
        world.settle();
    }
    assert_eq!(world.replicas_on(lost), 0);
    world.come_back(lost);
    world.confirm(NodeId(lost));
    for _ in 0..40 {
        world.advance_to(world.now + Duration::from_secs(1));
        world.settle();
    }
    assert_eq!(world.balance().ended, Some(BalanceEnd::Reached));
    assert!((1..=130).all(|node| world.replicas_on(node) <= 13));
}

#[test]
fn a_copy_that_cannot_be_recorded_is_repeated_after_growing_delays() {
    let mut world = cluster(3, 1);
    let block = world.file("/f", 3, &[1, 2]);
    let mut copied_at = Vec::new();
    for second in 0..8 {
        world.advance_to(Duration::from_secs(second));
        if !copies(&world.poll()).is_empty() {
            copied_at.push(second);
            world.store(block, 3);
            let addition = proposals(&world.poll()).remove(0);
            world.event(Event::Proposed(addition, ProposalEnd::Refused));
        }
    }
    assert_eq!(copied_at, [0, 1, 3, 7]);
}
