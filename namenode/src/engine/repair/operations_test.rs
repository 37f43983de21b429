//! Tests of decommissioning, maintenance, rack placement, and the explanations of why a block is waiting.

use std::collections::BTreeSet;
use std::time::Duration;

use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{AgeHistoryCommand, RemoveReplicaCommand};

use super::explain::{Explanation, WaitReason};
use super::replica_set::deletions::DELETIONS_PENDING_MAX;
use super::replication::plan::PARKED_FOR;
use super::test_world::{LENGTH, LIMITS, LIVENESS, World, copies, drops, proposals};
use super::{Event, OrderEnd};
use crate::engine::cluster::Mode;
use crate::engine::namespace::testing::world::delete;

const DRAINING: Mode = Mode::Draining { accept_fewer: false };
const MAINTENANCE: Mode = Mode::Maintenance { until: Duration::from_hours(1), until_ms: 1 };
const IN_A_MOMENT: Duration = Duration::from_secs(2);

fn set(ids: &[u32]) -> BTreeSet<u32> {
    ids.iter().copied().collect()
}

fn remove(block: BlockId, node: u32) -> Change {
    Change::RemoveReplica(RemoveReplicaCommand { block_id: block.0, generation: 1, node_id: node })
}

/// Applies proposals and completes copies until the planner is idle. Returns all deletions that it issued.
fn settle(world: &mut World) -> Vec<(u64, u32)> {
    let mut dropped = Vec::new();
    for _ in 0..1000 {
        let actions = world.poll();
        if actions.is_empty() {
            return dropped;
        }
        dropped.extend(drops(&actions));
        for change in proposals(&actions) {
            world.carry_out(change);
        }
        for (block, _, target) in copies(&actions) {
            world.store(BlockId(block), target);
        }
    }
    panic!("no end of actions");
}

fn explain(world: &World, block: BlockId) -> Explanation {
    world.explain(block).unwrap()
}

#[test]
fn a_drained_replica_is_copied_then_removed_from_the_block_map_then_deleted() {
    let mut world = World::new(&["/a", "/a", "/a", "/a"]);
    let block = world.file("/f", 3, &[1, 2, 3]);
    world.poll();
    world.set_mode(1, DRAINING);
    let actions = world.poll();
    let [(copied, _, 4)] = copies(&actions)[..] else { panic!("{actions:?}") };
    assert_eq!((copied, drops(&actions)), (block.0, vec![]));
    world.store(block, 4);
    let [add] = &proposals(&world.poll())[..] else { panic!("no proposal") };
    world.carry_out(add.clone());
    assert_eq!(world.good(block), set(&[1, 2, 3, 4]), "never fewer than before");
    let actions = world.poll();
    assert_eq!((proposals(&actions), drops(&actions)), (vec![remove(block, 1)], vec![]));
    world.carry_out(remove(block, 1));
    assert_eq!(drops(&world.poll()), [(block.0, 1)]);
    assert_eq!(world.good(block), set(&[2, 3, 4]));
    assert_eq!(world.replicas_on(1), 0);
}

#[test]
fn decommissioning_starts_despite_a_backlog_of_over_replicated_blocks() {
    let mut world = World::new(&["/a", "/a", "/b", "/b"]);
    let block = world.file("/drained", 2, &[1, 4]);
    let gone = |block| (NodeId(2), BlockId((1 << 40) + block), Generation(1));
    world.event(Event::OrphanReplicas((0..DELETIONS_PENDING_MAX.get() as u64).map(gone).collect()));
    world.poll();
    for file in 0..1100 {
        world.file(&format!("/f{file}"), 2, &[1, 2, 3]);
    }
    assert_eq!((world.poll(), world.planner.stats().waiting), (vec![], 1100));
    world.set_mode(4, DRAINING);
    let copied: Vec<u64> = copies(&world.poll()).iter().map(|(block, _, _)| *block).collect();
    assert_eq!(copied, [block.0]);
}

#[test]
fn a_draining_node_is_the_source_if_it_has_the_only_replica_and_gets_no_new_ones() {
    let mut world = World::new(&["/a", "/a", "/a"]);
    let only = world.file("/only", 1, &[1]);
    world.set_mode(1, DRAINING);
    world.set_mode(2, DRAINING);
    assert_eq!(copies(&world.poll()), [(only.0, 1, 3)]);
    world.file("/few", 2, &[3]);
    assert_eq!(copies(&world.poll()), [], "only draining nodes could take it");
}

#[test]
fn a_recommissioned_node_keeps_what_it_still_has_and_the_surplus_is_trimmed() {
    let mut world = World::new(&["/a", "/a", "/a", "/a", "/a"]);
    let blocks: Vec<BlockId> =
        (0..6).map(|file| world.file(&format!("/f{file}"), 3, &[1, 2, 3])).collect();
    world.set_mode(1, DRAINING);
    let started = copies(&world.poll());
    assert_eq!(started.len(), 2 * LIMITS.budget.copies_max, "as much as targets may receive");
    world.set_mode(1, Mode::InService);
    assert_eq!(copies(&world.poll()), []);
    for (block, _, target) in started {
        world.store(BlockId(block), target);
    }
    settle(&mut world);
    assert!(blocks.iter().all(|block| world.good(*block).len() == 3));
    assert_eq!(world.planner.stats().waiting, 0);
}

#[test]
fn a_node_that_dies_while_it_is_drained_is_replaced_like_any_other() {
    let mut world = World::new(&["/a", "/a", "/a", "/a"]);
    let block = world.file("/f", 3, &[1, 2, 3]);
    world.set_mode(1, DRAINING);
    world.lose(1);
    world.advance_to(LIVENESS.dead_after);
    settle(&mut world);
    assert_eq!(world.good(block), set(&[2, 3, 4]));
}

#[test]
fn blocks_written_to_a_node_before_it_was_drained_are_found_by_the_next_pass() {
    let mut world = World::new(&["/a", "/a", "/a", "/a"]);
    world.set_mode(1, DRAINING);
    world.poll();
    let block = world.file("/f", 3, &[1, 2, 3]);
    world.advance_to(Duration::from_mins(1));
    settle(&mut world);
    assert_eq!(world.good(block), set(&[2, 3, 4]));
}

#[test]
fn with_too_few_nodes_a_drain_waits_unless_fewer_replicas_are_accepted() {
    let mut world = World::new(&["/a", "/a", "/a"]);
    let block = world.file("/f", 3, &[1, 2, 3]);
    world.set_mode(1, DRAINING);
    assert_eq!(settle(&mut world), []);
    let explanation = explain(&world, block);
    assert_eq!((explanation.why, explanation.retry_in), (WaitReason::NoTarget, Some(PARKED_FOR)));
    world.set_mode(1, Mode::Draining { accept_fewer: true });
    assert_eq!(settle(&mut world), [(block.0, 1)]);
    assert_eq!(world.good(block), set(&[2, 3]));
}

#[test]
fn replicas_of_an_offline_node_are_not_re_replicated_until_its_maintenance_expires() {
    let mut world = World::new(&["/a", "/a", "/a", "/a"]);
    let block = world.file("/f", 3, &[1, 2, 3]);
    let end = Duration::from_mins(20);
    world.set_mode(1, Mode::Maintenance { until: end, until_ms: 1 });
    world.poll();
    assert_eq!(world.planner.left_on(NodeId(1)), Some(0), "it may go");
    world.lose(1);
    world.advance_to(Duration::from_mins(10));
    assert_eq!(world.poll(), []);
    world.advance_to(end.saturating_sub(Duration::from_nanos(1)));
    assert_eq!(world.poll(), []);
    world.advance_to(end);
    assert_eq!(copies(&world.poll()).len(), 1);
    world.store(block, 4);
    settle(&mut world);
    assert_eq!(world.good(block), set(&[2, 3, 4]));
}

#[test]
fn a_maintenance_node_is_not_safe_to_stop_until_the_other_replicas_are_confirmed() {
    let mut world = World::new(&["/a", "/a", "/a"]);
    world.file("/f", 2, &[1, 2]);
    world.come_back(2);
    world.set_mode(1, MAINTENANCE);
    world.poll();
    assert_eq!(world.planner.left_on(NodeId(1)), Some(1));
    world.confirm(NodeId(2));
    world.advance_to(IN_A_MOMENT);
    world.poll();
    assert_eq!(world.planner.left_on(NodeId(1)), Some(0), "it may go");
}

#[test]
fn maintenance_copies_sole_replicas_first_and_trims_the_excess_afterwards() {
    let mut world = World::new(&["/a", "/a", "/a"]);
    let block = world.file("/only", 1, &[1]);
    world.set_mode(1, MAINTENANCE);
    let [(_, 1, target)] = copies(&world.poll())[..] else { panic!("no copy") };
    assert_eq!(world.planner.left_on(NodeId(1)), Some(1), "it may not go yet");
    world.store(block, target);
    settle(&mut world);
    assert_eq!(world.good(block), set(&[1, target]), "both stay for now");
    world.advance_to(IN_A_MOMENT * 10);
    settle(&mut world);
    assert_eq!(world.planner.left_on(NodeId(1)), Some(0));
    world.lose(1);
    world.advance_to(Duration::from_mins(5));
    assert_eq!(settle(&mut world), []);
    world.come_back(1);
    world.confirm(NodeId(1));
    world.set_mode(1, Mode::InService);
    assert_eq!(settle(&mut world).len(), 1);
    assert_eq!(world.good(block).len(), 1);
}

#[test]
fn the_replicas_that_stand_in_for_maintenance_are_in_two_racks() {
    for holders in [&[1, 3][..], &[1, 3, 4]] {
        let mut world = World::new(&["/a", "/a", "/b", "/b", "/b", "/b"]);
        world.cluster = world.cluster.with_maintenance_live_min(2);
        let block = world.file("/f", 2, holders);
        world.set_mode(1, MAINTENANCE);
        settle(&mut world);
        assert_eq!(world.good(block), &set(holders) | &set(&[2]));
    }
}

#[test]
fn when_a_second_rack_joins_each_block_with_several_replicas_moves_one_there() {
    let mut world = World::new(&["/a", "/a", "/a"]);
    let blocks: Vec<BlockId> =
        (0..5).map(|file| world.file(&format!("/f{file}"), 3, &[1, 2, 3])).collect();
    let two = world.file("/two", 2, &[1, 2]);
    let one = world.file("/one", 1, &[1]);
    assert_eq!(world.poll(), []);
    world.join("/b");
    let planned = copies(&world.poll());
    assert!(planned.iter().all(|copy| copy.2 == 4), "{planned:?}");
    assert_eq!(planned.len(), LIMITS.budget.copies_max, "within the limits");
    for (block, _, target) in planned {
        world.store(BlockId(block), target);
    }
    let dropped = settle(&mut world);
    assert_eq!(dropped.len(), 6);
    for block in blocks {
        assert_eq!((world.good(block).len(), world.good(block).contains(&4)), (3, true));
    }
    assert!(world.good(two).len() == 2 && world.good(two).contains(&4));
    assert_eq!(world.good(one), set(&[1]));
}

#[test]
fn a_mis_replicated_block_waits_until_the_other_rack_has_free_space() {
    let mut world = World::new(&["/a", "/a", "/a", "/b"]);
    let block = world.file("/f", 3, &[1, 2, 3]);
    let touched = Event::BlocksChanged(vec![block]);
    world.set_room(4, LENGTH - 1);
    world.event(touched.clone());
    assert_eq!(world.poll(), []);
    let explanation = explain(&world, block);
    assert_eq!(explanation.why, WaitReason::NoTarget);
    let reasons: Vec<&str> = explanation.nodes.iter().map(|(_, reason)| reason.as_str()).collect();
    let holder = "already has the block";
    assert_eq!(reasons, [holder, holder, holder, "full: 999 bytes free, 1000 needed"]);
    world.set_room(4, LENGTH);
    world.advance_to(PARKED_FOR);
    assert_eq!(copies(&world.poll()).len(), 1);
}

#[test]
fn a_wait_explanation_lists_the_first_nodes_and_counts_the_rest() {
    let mut world = World::new(&["/a"; 130]);
    for node in 2..=130 {
        world.set_room(node, LENGTH - 1);
    }
    let block = world.file("/f", 2, &[1]);
    assert_eq!(world.poll(), []);
    let explanation = explain(&world, block);
    assert_eq!(explanation.why, WaitReason::NoTarget);
    assert_eq!((explanation.nodes.len(), explanation.more_nodes), (100, 30));
}

#[test]
fn the_cluster_wide_bandwidth_limit_is_enforced_and_reported() {
    let limits = super::RepairLimits { bytes_per_sec: LENGTH, ..LIMITS };
    let mut world = World::with_limits(&["/a", "/a", "/a"], limits);
    let files = [("/f0", 1), ("/f1", 1), ("/f2", 2)];
    let blocks = files.map(|(path, node)| world.file(path, 2, &[node]));
    world.advance_to(Duration::from_secs(10));
    assert_eq!(copies(&world.poll()).len(), 2, "one second was saved");
    assert_eq!(explain(&world, blocks[2]).why, WaitReason::RateLimiter);
    world.advance_to(Duration::from_millis(10_999));
    assert_eq!(copies(&world.poll()), []);
    world.advance_to(Duration::from_secs(11));
    assert_eq!(copies(&world.poll()).len(), 1);
}

#[test]
fn each_wait_reason_is_reported() {
    let mut world = World::new(&["/a", "/a", "/a", "/a"]);
    let blocks: Vec<BlockId> =
        (0..4).map(|file| world.file(&format!("/f{file}"), 2, &[1])).collect();
    let actions = world.poll();
    assert_eq!(explain(&world, blocks[0]).why, WaitReason::UnderWay);
    let busy = explain(&world, blocks[3]);
    assert_eq!(busy.why, WaitReason::Busy);
    let source = (NodeId(1), "is at its limit for outgoing repair copies".to_owned());
    assert!(busy.nodes.contains(&source), "{busy:?}");

    let super::Action::Order(node, order) = &actions[0] else { panic!("{actions:?}") };
    world.event(Event::Answered(*node, order.order_id, OrderEnd::Failed));
    let failed = explain(&world, blocks[0]);
    assert_eq!(failed.why, WaitReason::Failed { failures: 1 });
    assert_eq!(failed.retry_in, Some(Duration::from_secs(1)));

    world.lose(1);
    let missing = explain(&world, blocks[0]);
    assert_eq!(missing.why, WaitReason::NoLiveReplica);
    assert_eq!(missing.nodes, [(NodeId(1), "has a good replica and is suspect".to_owned())]);
    let nearest = world.explain_waiting(10);
    assert_eq!(nearest.len(), 4, "blocks without a live replica wait for a node");
    for node in [2, 3] {
        world.lose(node);
    }
    let other = world.file("/other", 2, &[4]);
    world.poll();
    assert_eq!(explain(&world, other).why, WaitReason::Paused);
    assert!(world.planner.stats().paused);
}

#[test]
fn confirmed_copies_are_counted_and_the_remaining_time_is_estimated() {
    let mut world = World::new(&["/a", "/a", "/a"]);
    for file in 0..10 {
        world.file(&format!("/f{file}"), 2, &[1]);
    }
    assert_eq!(world.planner.stats().todo_bytes, 10 * LENGTH);
    assert_eq!(world.planner.at_risk().get(&1), Some(&10));
    let started = copies(&world.poll());
    world.advance_to(Duration::from_secs(1));
    let (block, _, target) = started[0];
    world.store(BlockId(block), target);
    assert_eq!(world.planner.stats().copied.copies, 0, "stored is not confirmed");
    for change in proposals(&world.poll()) {
        world.carry_out(change);
    }
    assert_eq!(world.planner.stats().copied.copies, 1);
    let left = world.planner.progress().estimate(Duration::from_secs(2), 9 * LENGTH);
    assert_eq!(left, Some(Duration::from_secs(9)));
}

#[test]
fn at_risk_counts_stay_current_while_a_block_waits_for_a_target() {
    let mut world = World::new(&["/a", "/a"]);
    world.file("/f", 3, &[1, 2]);
    world.poll();
    assert_eq!(world.planner.at_risk().get(&2), Some(&1));
    world.lose(2);
    assert_eq!(world.poll(), []);
    let at_risk = world.planner.at_risk();
    assert_eq!((at_risk.get(&1), at_risk.get(&2)), (Some(&1), None));
    assert_eq!(world.planner.stats().waiting, 1, "it waits on");
}

#[test]
fn blocks_of_a_node_that_moved_to_the_rack_of_the_others_are_spread_again() {
    let mut world = World::new(&["/a", "/a", "/b", "/b"]);
    let block = world.file("/f", 3, &[1, 2, 3]);
    world.poll();
    world.move_to_rack(3, "/a");
    assert_eq!(copies(&world.poll()).iter().map(|copy| copy.2).collect::<Vec<_>>(), [4]);
    world.store(block, 4);
    settle(&mut world);
    assert_eq!((world.good(block).len(), world.good(block).contains(&4)), (3, true));
}

#[test]
fn when_a_node_dies_all_others_receive_copies_concurrently_up_to_their_limit() {
    let mut world = World::new(&["/a", "/a", "/a", "/b", "/b", "/b"]);
    for file in 0..60_u32 {
        let others = [2 + file % 2, 4 + file % 3];
        world.file(&format!("/f{file}"), 3, &[1, others[0], others[1]]);
    }
    world.poll();
    world.lose(1);
    world.advance_to(LIVENESS.dead_after);
    let started = copies(&world.poll());
    for node in 2..=6 {
        let receives = started.iter().filter(|copy| copy.2 == node).count();
        assert_eq!(receives, LIMITS.budget.copies_max, "node {node}: {started:?}");
    }
}

#[test]
fn an_orphaned_replica_is_not_deleted_while_its_block_is_copied_to_that_node() {
    let mut world = World::new(&["/a", "/a", "/a", "/a"]);
    let block = world.file("/f", 3, &[1, 2, 3]);
    world.poll();
    world.lose(3);
    world.advance_to(LIVENESS.dead_after);
    world.event(Event::OrphanReplicas(vec![(NodeId(4), block, Generation(1))]));
    let actions = world.poll();
    assert_eq!((copies(&actions), drops(&actions)), (vec![(block.0, 1, 4)], vec![]));
}

#[test]
fn no_excess_replica_is_trimmed_while_another_removal_is_pending() {
    let mut world = World::new(&["/a", "/a", "/a"]);
    let block = world.file("/f", 2, &[1, 2, 3]);
    world.event(Event::Dropped(NodeId(3), block, Generation(1)));
    let changes = proposals(&world.poll());
    assert_eq!(changes, [remove(block, 3)]);
    world.carry_out(remove(block, 3));
    assert_eq!(proposals(&world.poll()), []);
    assert_eq!(world.good(block), set(&[1, 2]));
}

#[test]
fn a_lost_block_in_history_is_counted_apart_and_repaired_when_a_replica_returns() {
    let mut world = World::new(&["/a"; 4]);
    world.apply(Change::AgeHistory(AgeHistoryCommand::default()));
    let block = world.file("/f", 2, &[1]);
    world.lose(1);
    let missing = |world: &mut World| {
        world.poll();
        let counts = world.planner.stats().counts;
        (counts.missing, counts.missing_past)
    };
    assert_eq!(missing(&mut world), (1, 0));
    world.apply(delete("/f", false));
    assert_eq!(missing(&mut world), (0, 1));
    world.come_back(1);
    world.confirm(NodeId(1));
    settle(&mut world);
    assert_eq!((missing(&mut world), world.good(block).len()), ((0, 0), 2));
}
