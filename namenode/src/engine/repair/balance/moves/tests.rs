//! Tests of the balancer: which blocks it moves, how fast, and when it ends.

use std::time::Duration;

use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{SetAutoBalanceCommand, SetSafeModeCommand};

use super::{BalanceEnd, BalanceStatus};
use crate::engine::cluster::reboot::REPLICA_BYTES_MIN;
use crate::engine::cluster::{Automation, Mode};
use crate::engine::repair::test_world::{
    BLOCK_BYTES, LENGTH, LIMITS, LIVENESS, World, copies, drops,
};
use crate::engine::repair::{Action, Event, OrderEnd, RepairPlanner};

const TWO_PERCENT: u64 = 20_000;

/// Returns three nodes that hold the same blocks, and an empty fourth. Each disk has space for 100 blocks.
fn with_an_empty_node(blocks: usize) -> (World, Vec<BlockId>) {
    let mut world = World::new(&["/a", "/a", "/a"]);
    world.measure_disks(LENGTH);
    let blocks = (0..blocks).map(|file| world.file(&format!("/f{file}"), 3, &[1, 2, 3])).collect();
    world.beat_all();
    world.poll();
    world.join("/a");
    world.poll();
    (world, blocks)
}

fn start(world: &mut World, threshold_ppm: u64, bytes_per_sec: u64) {
    world.event(Event::BalanceStarted { threshold_ppm, bytes_per_sec });
}

/// Runs the balancer for up to `seconds`, carrying out all commands and asserting that no block becomes
/// under-replicated.
fn run_for(world: &mut World, blocks: &[BlockId], seconds: u64) -> BalanceStatus {
    for _ in 0..seconds * 4 {
        world.settle();
        assert!(blocks.iter().all(|block| world.good(*block).len() >= 3));
        if world.balance().ended.is_some() {
            break;
        }
        world.advance_to(world.now + Duration::from_millis(250));
    }
    world.balance()
}

#[test]
fn balancing_fills_a_new_empty_node_without_losing_replicas() {
    let (mut world, blocks) = with_an_empty_node(40);
    start(&mut world, TWO_PERCENT, 0);
    let status = run_for(&mut world, &blocks, 200);
    assert_eq!(status.ended, Some(BalanceEnd::Reached), "{status:?}");
    assert!(blocks.iter().all(|block| world.good(*block).len() == 3));
    let counts: Vec<u64> = (1..=4).map(|node| world.replicas_on(node)).collect();
    assert!(counts.iter().all(|count| (28..=32).contains(count)), "{counts:?}");
    assert_eq!(status.moved.copies, counts[3]);
    world.join("/a");
    world.beat_all();
    assert_eq!(world.balance(), status, "who asks late is told the same");
}

#[test]
fn replicas_that_share_their_disk_space_stay_while_the_others_move() {
    let (mut world, blocks) = with_an_empty_node(60);
    world.shared.extend(&blocks[..40]);
    world.beat_all();
    start(&mut world, TWO_PERCENT, 0);
    let status = run_for(&mut world, &blocks, 200);
    assert_eq!(status.ended, Some(BalanceEnd::Reached), "{status:?}");
    assert!(blocks[..40].iter().all(|block| world.good(*block) == [1, 2, 3].into()));
    assert!((14..=16).contains(&world.replicas_on(4)), "{status:?}");
}

#[test]
fn a_target_keeps_free_space_for_clients() {
    let (mut world, blocks) = with_an_empty_node(40);
    world.automate(Automation { client_bytes: 100 * LENGTH, ..Automation::default() });
    start(&mut world, TWO_PERCENT, 0);
    assert_eq!(run_for(&mut world, &blocks, 200).ended, Some(BalanceEnd::NothingFits));
    assert_eq!(world.replicas_on(4), 0);
}

#[test]
fn balancing_ends_if_only_shared_replicas_are_left() {
    let (mut world, blocks) = with_an_empty_node(20);
    world.shared.extend(&blocks);
    world.beat_all();
    start(&mut world, 1, 0);
    assert_eq!(run_for(&mut world, &blocks, 200).ended, Some(BalanceEnd::NothingFits));
    assert_eq!(world.replicas_on(4), 0);
}

#[test]
fn balancing_does_not_finish_while_a_node_is_unresponsive_but_not_dead() {
    for silent in [1, 4] {
        let (mut world, blocks) = with_an_empty_node(40);
        world.lose(silent);
        start(&mut world, TWO_PERCENT, 0);
        assert_eq!(run_for(&mut world, &blocks, 5).ended, None, "node {silent}");
        world.come_back(silent);
        world.confirm(NodeId(silent));
        assert_eq!(run_for(&mut world, &blocks, 200).ended, Some(BalanceEnd::Reached));
        assert!(world.replicas_on(4) >= 28, "node {silent}");
    }
}

#[test]
fn balancing_finishes_without_a_dead_node() {
    let (mut world, blocks) = with_an_empty_node(40);
    world.lose(4);
    start(&mut world, TWO_PERCENT, 0);
    let status = run_for(&mut world, &blocks, LIVENESS.dead_after.as_secs() + 1);
    assert_eq!((status.ended, status.moved.copies), (Some(BalanceEnd::Reached), 0));
}

#[test]
fn balancing_waits_for_blocks_with_pending_deletions() {
    let (mut world, blocks) = with_an_empty_node(8);
    let strays = blocks.iter().map(|block| (NodeId(4), *block, Generation(1)));
    world.event(Event::OrphanReplicas(strays.collect()));
    assert_eq!(drops(&world.poll()).len(), blocks.len());
    start(&mut world, TWO_PERCENT, 0);
    let status = run_for(&mut world, &blocks, 2);
    assert_eq!((status.ended, status.moved.copies), (None, 0));
    for block in &blocks {
        world.event(Event::Dropped(NodeId(4), *block, Generation(1)));
    }
    assert_eq!(run_for(&mut world, &blocks, 200).ended, Some(BalanceEnd::Reached));
}

/// While moves are in progress, the lower bound on a source node's usage is often less than one block above the mean.
/// That must not end the run.
#[test]
fn balancing_ends_with_nothing_fits_only_when_less_than_a_block_remains_to_move() {
    let (mut world, blocks) = with_an_empty_node(41);
    start(&mut world, 1000, 0);
    let status = run_for(&mut world, &blocks, 200);
    assert_eq!(status.ended, Some(BalanceEnd::NothingFits), "{status:?}");
    assert_eq!(world.replicas_on(4), 30);
}

#[test]
fn balancing_respects_its_bandwidth_limit_and_stops_on_request() {
    let (mut world, _) = with_an_empty_node(40);
    start(&mut world, TWO_PERCENT, LENGTH);
    assert_eq!(copies(&world.poll()).len(), 1, "one a second");
    world.advance_to(Duration::from_millis(900));
    assert_eq!(copies(&world.poll()), []);
    world.advance_to(Duration::from_secs(1));
    assert_eq!(copies(&world.poll()).len(), 1);
    world.event(Event::BalanceStopped);
    world.advance_to(Duration::from_secs(5));
    assert_eq!(copies(&world.poll()), []);
    assert_eq!(world.balance().ended, Some(BalanceEnd::Stopped));
}

/// Turns automatic balancing on, with one move per second for each node.
fn automate(world: &mut World) {
    world.automate(Automation {
        balance_threshold_ppm: TWO_PERCENT,
        balance_bytes_per_node: REPLICA_BYTES_MIN,
        ..Automation::default()
    });
}

/// Lets `seconds` pass, and returns the number of replicas on node 4.
fn pass(world: &mut World, seconds: u64) -> u64 {
    for _ in 0..seconds {
        world.advance_to(world.now + Duration::from_secs(1));
        world.settle();
    }
    world.replicas_on(4)
}

#[test]
fn an_empty_node_is_filled_without_a_command_across_a_failover() {
    let (mut world, blocks) = with_an_empty_node(40);
    automate(&mut world);
    assert!((1..20).contains(&pass(&mut world, 35)));
    world.planner = RepairPlanner::new(LIMITS, world.now);
    assert!((28..=32).contains(&pass(&mut world, 100)));
    assert_eq!(world.balance().ended, Some(BalanceEnd::Reached));
    assert!(blocks.iter().all(|block| world.good(*block).len() == 3));
}

#[test]
fn automatic_balancing_keeps_the_rate_of_a_node_and_yields_to_its_clients() {
    for (has_clients, moves) in [(false, 12), (true, 3)] {
        let (mut world, _) = with_an_empty_node(40);
        automate(&mut world);
        world.has_clients = has_clients;
        let before = pass(&mut world, 30);
        assert_eq!(pass(&mut world, 12) - before, moves);
    }
}

#[test]
fn automatic_balancing_uses_all_sources_concurrently() {
    let mut world = World::new(&["/a"; 40]);
    // Ten sources remain the fullest while they are at their limits.
    for file in 0..450 {
        world.file(&format!("/f{file}"), 1, &[1 + file % if file < 400 { 20 } else { 10 }]);
    }
    world.measure_disks(LENGTH);
    automate(&mut world);
    world.advance_to(Duration::from_secs(30));
    assert_eq!(copies(&world.poll()).len(), 20 * LIMITS.budget.copies_max);
}

#[test]
fn the_switch_safe_mode_and_a_stop_hold_automatic_balancing_back() {
    let holds: [fn(&mut World, bool); 3] = [
        |world, holds| {
            _ = world.apply(Change::SetAutoBalance(SetAutoBalanceCommand { on: !holds }));
        },
        |world, on| _ = world.apply(Change::SetSafeMode(SetSafeModeCommand { on })),
        |world, holds| {
            world.event(if holds { Event::BalanceStopped } else { Event::AutoBalanceSet(true) });
        },
    ];
    for (number, hold) in holds.into_iter().enumerate() {
        let (mut world, _) = with_an_empty_node(40);
        automate(&mut world);
        let before = pass(&mut world, 31);
        hold(&mut world, true);
        assert_eq!(pass(&mut world, 100), before, "hold {number}");
        hold(&mut world, false);
        assert!(pass(&mut world, 31) > before, "hold {number}");
    }
}

#[test]
fn an_automatic_run_gives_up_on_a_failing_target_and_a_later_one_tries_again() {
    let (mut world, _) = with_an_empty_node(40);
    automate(&mut world);
    for second in 30..60 {
        world.advance_to(Duration::from_secs(second));
        for action in world.poll() {
            let Action::Order(node, order) = action else { continue };
            world.event(Event::Answered(node, order.order_id, OrderEnd::Failed));
        }
    }
    assert_eq!(world.balance().ended, Some(BalanceEnd::NothingFits));
    assert!(pass(&mut world, 70) > 0);
}

#[test]
fn no_member_moves_into_the_rack_of_one_that_is_still_draining() {
    let mut world = World::new(&["/a", "/b", "/a", "/b"]);
    let blocks: Vec<BlockId> = (0..10).map(|file| world.cold_file(&format!("/f{file}"))).collect();
    for _ in 0..3 {
        world.run(OrderEnd::Done);
    }
    assert!(blocks.iter().all(|block| world.homes(*block).len() == 4));
    world.join("/a");
    world.measure_disks(BLOCK_BYTES);
    world.set_room(5, 0);
    world.set_mode(1, Mode::Draining { accept_fewer: false });
    assert_eq!(copies(&world.poll()), []);
    world.set_room(5, 100 * BLOCK_BYTES);
    automate(&mut world);
    world.advance_to(Duration::from_secs(30));
    let moves = copies(&world.poll());
    assert!(world.balance().threshold_ppm > 0, "a run has started");
    assert!(moves.iter().all(|(_, from, _)| [1, 3].contains(from)), "{moves:?}");
}
