//! Tests of repair with many more unhealthy blocks than the queue holds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{CollectGarbageCommand, DeleteCommand};

use super::survey::RECOUNT_EVERY;
use super::test_world::{LENGTH, LIMITS, LIVENESS, World, copies, proposals};
use super::{Action, Event, OrderEnd, RepairLimits};
use crate::engine::cluster::Mode;

const CAPACITY: usize = 8;
const MAINTENANCE: Mode = Mode::Maintenance { until: Duration::from_hours(9), until_ms: 1 };

fn world(racks: &[&str]) -> World {
    World::with_limits(racks, RepairLimits { tracked_max: CAPACITY, ..LIMITS })
}

/// Creates `count` files with one block on `nodes`.
fn files(world: &mut World, count: usize, wanted: u32, nodes: &[u32]) -> Vec<BlockId> {
    let name = format!("{wanted}-{nodes:?}");
    (0..count).map(|number| world.file(&format!("/{name}-{number}"), wanted, nodes)).collect()
}

/// Lets the datanodes die, and returns the planner's first actions.
fn kill(world: &mut World, nodes: &[u32]) -> Vec<Action> {
    for node in nodes {
        world.lose(*node);
    }
    world.advance_to(world.now + LIVENESS.dead_after);
    world.poll()
}

/// Completes the copies and applies the proposals of `actions`, and returns the next actions.
fn step(world: &mut World, actions: &[Action]) -> Vec<Action> {
    for change in proposals(actions) {
        world.carry_out(change);
    }
    for (block, _, target) in copies(actions) {
        world.store(BlockId(block), target);
    }
    world.poll()
}

/// Completes all work without letting time pass.
fn finish(world: &mut World, mut actions: Vec<Action>) {
    while !actions.is_empty() {
        actions = step(world, &actions);
    }
}

/// Returns how many of the blocks have each number of replicas outside `dead`, for the numbers below three.
fn at_risk(world: &World, blocks: &[BlockId], dead: &[u32]) -> BTreeMap<usize, u64> {
    let mut at_risk = BTreeMap::new();
    for block in blocks {
        let live = world.good(*block).iter().filter(|node| !dead.contains(node)).count();
        if live < 3 {
            *at_risk.entry(live).or_default() += 1;
        }
    }
    at_risk
}

#[test]
fn every_block_of_a_lost_rack_is_counted_and_repaired() {
    let mut world = world(&["/a", "/a", "/b", "/b", "/c", "/c"]);
    let mut blocks = files(&mut world, 100, 3, &[1, 3, 4]);
    blocks.extend(files(&mut world, 100, 3, &[1, 2, 5]));
    blocks.extend(files(&mut world, 100, 3, &[2, 5, 6]));
    let mut actions = kill(&mut world, &[1, 2]);
    assert_eq!(world.planner.at_risk(), BTreeMap::from([(1, 100), (2, 200)]));
    assert!(!world.planner.is_counting(&world.cluster));
    while !actions.is_empty() {
        actions = step(&mut world, &actions);
        let truth = at_risk(&world, &blocks, &[1, 2]);
        let short: u64 = truth.values().sum();
        assert!(world.planner.stats().counts.under_replicated >= short);
    }
    assert_eq!(at_risk(&world, &blocks, &[1, 2]), BTreeMap::new());
    assert_eq!(world.planner.stats().counts.under_replicated, 0);
}

#[test]
fn blocks_with_one_replica_take_the_queue_from_those_that_were_found_earlier() {
    let mut world = world(&["/a"; 6]);
    files(&mut world, 100, 4, &[1, 3, 4, 5]);
    let last_replicas = files(&mut world, 100, 2, &[2, 3]);
    kill(&mut world, &[1, 2]);
    let waiting = world.explain_waiting(2);
    assert_eq!(waiting.len(), 2);
    assert!(waiting.iter().all(|it| last_replicas.contains(&it.block.id)), "{waiting:?}");
}

#[test]
fn counts_are_exact_while_no_repair_is_possible_and_after_a_datanode_returns() {
    let mut world = world(&["/a"; 4]);
    files(&mut world, 40, 1, &[1]);
    files(&mut world, 50, 3, &[1, 2, 3]);
    files(&mut world, 60, 3, &[3, 4]);
    assert_eq!(copies(&kill(&mut world, &[1, 2])).len(), 2, "only node 4 can take a copy");
    world.set_room(4, 0);
    for _ in 0..30 {
        world.advance_to(world.now + RECOUNT_EVERY);
        world.poll();
        assert_eq!(world.planner.at_risk(), BTreeMap::from([(0, 40), (1, 50), (2, 60)]));
        assert_eq!(world.planner.stats().counts.missing, 40);
    }
    world.come_back(1);
    world.confirm(NodeId(1));
    world.set_room(1, 0);
    world.poll();
    assert_eq!(world.planner.at_risk(), BTreeMap::from([(2, 110)]));
}

#[test]
fn blocks_that_can_only_wait_do_not_delay_the_others() {
    let mut world = world(&["/a"; 5]);
    world.set_mode(2, MAINTENANCE);
    files(&mut world, 50, 1, &[1]); // They will be missing.
    files(&mut world, 50, 3, &[2, 3, 4]); // They wait for the end of the maintenance.
    files(&mut world, 50, 5, &[3, 4, 5]); // No datanode is left for them.
    let repairable = files(&mut world, 50, 3, &[1, 3, 4]);
    let actions = kill(&mut world, &[1, 2]);
    finish(&mut world, actions);
    assert_eq!(at_risk(&world, &repairable, &[1, 2]), BTreeMap::new());
    world.advance_to(world.now + RECOUNT_EVERY);
    world.poll();
    let counts = world.planner.stats().counts;
    assert_eq!((counts.under_replicated, counts.missing), (150, 50));
}

#[test]
fn blocks_whose_copies_keep_failing_do_not_starve_the_others() {
    let mut world = world(&["/a"; 5]);
    let mut failing = files(&mut world, 60, 2, &[1, 2]);
    failing.extend(files(&mut world, 60, 2, &[1, 3]));
    let repairable = files(&mut world, 10, 2, &[2, 1]);
    let mut actions = kill(&mut world, &[1]);
    for _ in 0..500 {
        actions.retain(|action| {
            let is_failing = |(block, ..): &(u64, u32, u32)| failing.contains(&BlockId(*block));
            let fails = copies(std::slice::from_ref(action)).iter().any(is_failing);
            if let Action::Order(node, order) = action
                && fails
            {
                world.event(Event::Answered(*node, order.order_id, OrderEnd::Failed));
            }
            !fails
        });
        world.advance_to(world.now + Duration::from_millis(100));
        actions = step(&mut world, &actions);
    }
    assert!(repairable.iter().all(|block| !world.good(*block).contains(&1)));
}

#[test]
fn a_new_fault_is_counted_although_the_queue_refuses_it() {
    let mut world = world(&["/a"; 2]);
    files(&mut world, 100, 3, &[1, 2]);
    assert_eq!(world.planner.stats().counts.under_replicated, 100);
    assert_eq!(world.planner.stats().todo_bytes, 100 * LENGTH);
}

#[test]
fn decommissioning_moves_more_blocks_than_the_queue_holds() {
    let mut world = world(&["/a"; 3]);
    files(&mut world, 100, 2, &[1, 2]);
    world.set_mode(1, Mode::Draining { accept_fewer: false });
    let actions = world.poll();
    finish(&mut world, actions);
    assert_eq!((world.replicas_on(1), world.replicas_on(3)), (0, 100));
}

#[test]
fn misplaced_blocks_that_the_queue_refused_move_once_the_other_rack_has_space() {
    let mut world = world(&["/a", "/a"]);
    let blocks = files(&mut world, 100, 2, &[1, 2]);
    world.join("/b");
    world.set_room(3, 0);
    assert_eq!(world.poll(), []);
    world.set_room(3, 1 << 30);
    for _ in 0..30 {
        world.advance_to(world.now + RECOUNT_EVERY);
        let actions = world.poll();
        finish(&mut world, actions);
    }
    let holders: BTreeSet<_> = blocks.iter().map(|block| world.good(*block)).collect();
    assert!(holders.iter().all(|nodes| nodes.len() == 2 && nodes.contains(&3)), "{holders:?}");
}

#[test]
fn a_datanode_in_maintenance_may_no_longer_be_stopped_once_it_has_a_last_replica() {
    let mut world = world(&["/a"; 3]);
    world.file("/f", 2, &[1, 2]);
    world.set_mode(1, MAINTENANCE);
    world.poll();
    assert_eq!(world.planner.left_on(NodeId(1)), Some(0));
    world.lose(2);
    let actions = world.poll();
    assert_eq!(world.planner.left_on(NodeId(1)), Some(1));
    finish(&mut world, actions);
    world.advance_to(world.now + Duration::from_secs(1));
    world.poll();
    assert_eq!(world.planner.left_on(NodeId(1)), Some(0));
}

#[test]
fn deleted_blocks_of_an_offline_datanode_leave_the_counts() {
    let mut world = world(&["/a", "/a"]);
    world.file("/short", 2, &[1, 2]);
    world.file("/missing", 1, &[2]);
    world.lose(2);
    world.poll();
    let before = world.planner.stats().counts;
    assert!(before.under_replicated > 0 && before.missing == 1, "{before:?}");
    for path in ["/short", "/missing"] {
        world.apply(Change::Delete(DeleteCommand { path: path.into(), recursive: false }));
    }
    world.apply(Change::CollectGarbage(CollectGarbageCommand { max_items: 100, holds: None }));
    let after = world.planner.stats().counts;
    assert_eq!((after.under_replicated, after.missing), (0, 0));
}

#[test]
fn blocks_are_counted_but_not_copied_while_a_checkpoint_is_late() {
    let mut world = world(&["/a"; 3]);
    files(&mut world, 20, 2, &[1, 2]);
    world.planner.set_store_behind(true);
    assert_eq!(kill(&mut world, &[1]), []);
    assert_eq!(world.planner.stats().counts.under_replicated, 20);
    world.planner.set_store_behind(false);
    let actions = world.poll();
    finish(&mut world, actions);
    assert_eq!(world.replicas_on(3), 20);
}
