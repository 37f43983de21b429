//! Tests of the repair planner: the exact actions for given events, just before and at each timeout.

use std::collections::BTreeSet;
use std::time::Duration;

use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_proto::wire;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{AddReplicaCommand, MarkBadReplicaCommand, RemoveReplicaCommand, order};

use super::explain::WaitReason;
use super::replica_set::deletions::DELETIONS_PENDING_MAX;
use super::replication::plan::PARKED_FOR;
use super::test_world::{
    LENGTH, LIMITS, LIVENESS, VALUE, World, copies, drops, proposals, replica,
};
use super::{Action, Event, OrderEnd};
use crate::engine::cluster::block_report::{ANSWER_MAX, Finding};

fn just_before(time: Duration) -> Duration {
    time.saturating_sub(Duration::from_nanos(1))
}

fn set(ids: &[u32]) -> BTreeSet<u32> {
    ids.iter().copied().collect()
}

fn remove(block: BlockId, node: u32) -> Change {
    Change::RemoveReplica(RemoveReplicaCommand { block_id: block.0, generation: 1, node_id: node })
}

fn add(block: BlockId, node: u32, replaces: u32) -> Change {
    Change::AddReplica(AddReplicaCommand {
        block_id: block.0,
        generation: 1,
        length: LENGTH,
        chaining_value: VALUE.to_bytes(),
        node_id: node,
        replaces_node_id: replaces,
    })
}

#[test]
fn a_block_is_re_replicated_when_a_node_is_dead_and_not_while_it_is_suspect() {
    let mut world = World::new(&["/a", "/a", "/a", "/a"]);
    let block = world.file("/f", 3, &[1, 2, 3]);
    world.lose(3);
    assert_eq!(world.poll(), []);
    world.advance_to(just_before(LIVENESS.dead_after));
    assert_eq!(world.poll(), []);
    world.advance_to(LIVENESS.dead_after);
    assert_eq!(copies(&world.poll()), [(block.0, 1, 4)]);
    assert_eq!(world.poll(), [], "it is under way");
}

#[test]
fn the_last_live_replica_is_copied_as_soon_as_the_other_replicas_nodes_are_suspect() {
    let mut world = World::new(&["/a", "/a", "/a", "/a", "/a"]);
    let block = world.file("/f", 3, &[1, 2, 3]);
    world.lose(3);
    assert_eq!(world.poll(), []);
    world.lose(2);
    let first = copies(&world.poll());
    assert_eq!(first.len(), 1);
    assert_eq!((first[0].0, first[0].1), (block.0, 1));
}

#[test]
fn a_copy_command_contains_the_block_metadata_target_and_timeout() {
    let mut world = World::new(&["/a", "/b"]);
    let block = world.file("/f", 2, &[1]);
    let actions = world.poll();
    let [Action::Order(NodeId(1), order)] = actions.as_slice() else { panic!("{actions:?}") };
    let target = world.cluster.address(NodeId(2)).unwrap();
    let expected = wire::CopyOrder {
        token: bytes::Bytes::new(),
        block_id: block.0,
        generation: 1,
        length: LENGTH,
        chaining_value: VALUE.to_bytes(),
        file_offset: 0,
        block_bytes: 64 << 10,
        targets: vec![target.into()],
    };
    assert_eq!(order.kind, Some(order::Kind::Copy(expected)));
    assert_eq!(order.deadline_ms, 20_000);
}

#[test]
fn the_block_nearest_to_loss_comes_first() {
    let mut world = World::new(&["/a", "/a", "/a", "/a"]);
    let two = world.file("/two", 3, &[1, 2]);
    let one = world.file("/one", 3, &[3]);
    let planned: Vec<u64> = copies(&world.poll()).iter().map(|copy| copy.0).collect();
    assert_eq!(planned, [one.0, one.0, two.0]);
}

#[test]
fn the_limits_per_node_hold_and_a_block_that_waits_does_not_stop_others() {
    let mut world = World::new(&["/a", "/a", "/a", "/a", "/a", "/a"]);
    for file in 0..4 {
        world.file(&format!("/hot{file}"), 2, &[1]);
    }
    let other = world.file("/other", 3, &[2, 3]);
    let planned = copies(&world.poll());
    let from_first = planned.iter().filter(|copy| copy.1 == 1).count();
    assert_eq!(from_first, LIMITS.budget.copies_max);
    assert!(planned.iter().any(|copy| copy.0 == other.0), "{planned:?}");
    assert_eq!(world.planner.stats().waiting, 2);

    let (block, _, target) = planned[0];
    world.store(BlockId(block), target);
    assert_eq!(copies(&world.poll()).len(), 1, "the budget of one copy is free again");
}

#[test]
fn a_node_with_much_to_send_does_not_keep_another_from_sending() {
    let mut world = World::new(&["/a", "/a", "/a", "/a", "/a", "/a"]);
    for node in [1, 2] {
        for file in 0..6 {
            world.file(&format!("/n{node}f{file}"), 2, &[node]);
        }
    }
    let from_second = |copy: &&(u64, u32, u32)| copy.1 == 2;
    let planned = copies(&world.poll());
    assert_eq!(planned.iter().filter(from_second).count(), LIMITS.budget.copies_max);
    let (block, _, target) = *planned.iter().find(from_second).unwrap();
    world.store(BlockId(block), target);
    assert_eq!(copies(&world.poll()).iter().filter(from_second).count(), 1);
}

#[test]
fn a_timed_out_copy_is_retried_on_another_target_after_a_delay() {
    let mut world = World::new(&["/a", "/a", "/a"]);
    world.file("/f", 2, &[1]);
    let (_, _, first_target) = copies(&world.poll())[0];
    world.advance_to(just_before(LIMITS.copy_timeout));
    assert_eq!(world.poll(), []);
    world.advance_to(LIMITS.copy_timeout);
    assert_eq!(world.poll(), [], "it waits a second first");
    world.advance_to(just_before(LIMITS.copy_timeout + Duration::from_secs(1)));
    assert_eq!(world.poll(), []);
    world.advance_to(LIMITS.copy_timeout + Duration::from_secs(1));
    let again = copies(&world.poll());
    assert_eq!(again.len(), 1);
    assert_ne!(again[0].2, first_target);
}

#[test]
fn a_copy_that_its_source_reports_as_failed_is_retried_from_another_source() {
    let mut world = World::new(&["/a", "/a", "/a"]);
    let block = world.file("/f", 3, &[1, 2]);
    let actions = world.poll();
    let [Action::Order(NodeId(1), order)] = actions.as_slice() else { panic!("{actions:?}") };
    let id = order.order_id;
    world.event(Event::Answered(NodeId(2), id, OrderEnd::Failed));
    assert_eq!(world.planner.stats().running, 1, "it is not the order of node 2");
    world.event(Event::Answered(NodeId(1), id, OrderEnd::Failed));
    assert_eq!(world.planner.stats().running, 0);
    world.advance_to(Duration::from_secs(1));
    assert_eq!(copies(&world.poll()), [(block.0, 2, 3)]);
}

#[test]
fn copies_that_keep_failing_together_are_retried_at_different_times() {
    let mut world = World::new(&["/a", "/a"]);
    world.file("/f", 2, &[1]);
    world.file("/g", 2, &[1]);
    let mut batches = Vec::new();
    for _ in 0..75 {
        let actions = world.poll();
        batches.extend(Some(actions.len()).filter(|count| *count > 0));
        for action in actions {
            let Action::Order(source, order) = action else { panic!("{action:?}") };
            world.event(Event::Answered(source, order.order_id, OrderEnd::Failed));
        }
        world.advance_to(world.now + Duration::from_millis(100));
    }
    assert_eq!(batches, [2, 2, 2, 1, 1]);
}

#[test]
fn an_interrupted_copy_resumes_on_its_target_once_and_then_uses_another() {
    let mut world = World::new(&["/a", "/a", "/a", "/a", "/a", "/a"]);
    let block = world.file("/f", 3, &[1, 2]);
    let ordered = |actions: &[Action]| match actions {
        [Action::Order(source, order)] => (*source, order.order_id, copies(actions)[0].2),
        other => panic!("{other:?}"),
    };
    let (source, order, target) = ordered(&world.poll());
    world.event(Event::Answered(source, order, OrderEnd::Failed));
    world.advance_to(Duration::from_secs(1));
    let (source, order, again) = ordered(&world.poll());
    assert_eq!((source, again), (NodeId(2), target), "from the other, to where a part is");
    world.event(Event::Answered(source, order, OrderEnd::Failed));
    world.advance_to(Duration::from_secs(3));
    let (source, _, elsewhere) = ordered(&world.poll());
    assert_ne!(elsewhere, target, "it may be the target that fails");
    // The loss of the source does not count against the target, so the target is reused.
    world.lose(source.0);
    let [(_, _, target)] = copies(&world.poll())[..] else { panic!("one copy") };
    assert_eq!(target, elsewhere);
    assert_eq!(world.block(block).good.len(), 2);
}

#[test]
fn a_block_without_a_possible_target_is_parked_until_a_node_joins() {
    let mut world = World::new(&["/a", "/a"]);
    let block = world.file("/f", 3, &[1, 2]);
    assert_eq!(world.poll(), []);
    assert_eq!(world.planner.stats().waiting, 1);
    world.advance_to(just_before(PARKED_FOR));
    assert_eq!(world.poll(), []);
    world.join("/a");
    assert_eq!(copies(&world.poll()), [(block.0, 1, 3)]);
}

#[test]
fn a_failed_copy_to_the_only_target_is_retried_after_the_backoff() {
    let mut world = World::new(&["/a", "/a"]);
    let block = world.file("/f", 3, &[1]);
    let actions = world.poll();
    let [Action::Order(source, order)] = actions.as_slice() else { panic!("{actions:?}") };
    world.event(Event::Answered(*source, order.order_id, OrderEnd::Failed));
    assert_eq!(world.poll(), []);
    world.advance_to(Duration::from_secs(1));
    assert_eq!(copies(&world.poll()), [(block.0, 1, 2)]);
}

#[test]
fn a_block_without_a_live_replica_is_counted_and_not_planned() {
    let mut world = World::new(&["/a", "/a"]);
    world.file("/f", 1, &[1]);
    world.lose(1);
    assert_eq!(world.poll(), []);
    let counts = world.planner.stats().counts;
    assert_eq!((counts.missing, counts.under_replicated), (1, 1));
    world.come_back(1);
    assert_eq!(world.poll(), []);
    assert_eq!(world.planner.stats().counts.missing, 0);
}

#[test]
fn a_new_replica_replaces_the_one_on_the_lost_node() {
    let mut world = World::new(&["/a", "/a", "/a"]);
    let block = world.file("/f", 2, &[1, 2]);
    world.lose(2);
    world.poll();
    world.store(block, 3);
    let actions = world.poll();
    assert_eq!(proposals(&actions), [add(block, 3, 2)]);
    for change in proposals(&actions) {
        world.carry_out(change);
    }
    assert_eq!(world.good(block), set(&[1, 3]));
    assert_eq!(world.poll(), []);
    assert_eq!(world.planner.stats().running, 0);
}

#[test]
fn while_most_nodes_are_missing_nothing_is_copied() {
    let mut world = World::new(&["/a", "/a", "/a", "/a", "/a"]);
    let block = world.file("/f", 3, &[1, 2, 3]);
    for id in [2, 3] {
        world.lose(id);
    }
    world.lose(4);
    assert_eq!(world.poll(), []);
    assert!(world.planner.stats().paused);
    world.come_back(4);
    let copies = copies(&world.poll());
    assert!(!world.planner.stats().paused);
    assert_eq!((copies.len(), copies[0].0), (1, block.0));
}

#[test]
fn an_excess_replica_is_deleted_only_after_its_removal_from_the_block_map() {
    let mut world = World::new(&["/a", "/a", "/b"]);
    let block = world.file("/f", 2, &[1, 2, 3]);
    let actions = world.poll();
    assert_eq!(proposals(&actions), [remove(block, 2)], "not the only one on its rack");
    assert_eq!(drops(&actions), []);
    assert_eq!(world.poll(), []);
    world.carry_out(remove(block, 2));
    assert_eq!(drops(&world.poll()), [(block.0, 2)]);
    assert_eq!(world.good(block), set(&[1, 3]));
}

#[test]
fn an_excess_replica_stays_until_block_reports_confirm_the_retained_replicas() {
    let mut world = World::new(&["/a", "/a", "/b"]);
    world.auto_confirms = false;
    let block = world.file("/f", 2, &[1, 2, 3]);
    assert_eq!(world.poll(), []);
    assert_eq!(world.explain(block).unwrap().why, WaitReason::Unconfirmed);
    let awaited = [1, 2, 3].map(|node| world.planner.awaits(NodeId(node)));
    assert_eq!(awaited, [true, false, true]);
    world.event(Event::BlockReportConfirmed { node: NodeId(1), at: world.now });
    assert_eq!(world.poll(), []);
    world.event(Event::BlockReportConfirmed { node: NodeId(3), at: world.now });
    assert_eq!(proposals(&world.poll()), [remove(block, 2)]);
}

#[test]
fn an_excess_replica_stays_while_its_node_is_at_the_pending_deletion_limit() {
    let mut world = World::new(&["/a", "/a", "/b"]);
    let gone = |block| (NodeId(2), BlockId((1 << 40) + block), Generation(1));
    world.event(Event::OrphanReplicas((0..DELETIONS_PENDING_MAX.get() as u64).map(gone).collect()));
    let ordered = world.poll();
    assert_eq!(ordered.len(), DELETIONS_PENDING_MAX.get());
    let block = world.file("/f", 2, &[1, 2, 3]);
    assert_eq!((world.poll(), world.planner.stats().waiting), (vec![], 1));
    let Action::Order(node, order) = &ordered[0] else { panic!("{:?}", ordered[0]) };
    world.event(Event::Answered(*node, order.order_id, OrderEnd::Done));
    assert_eq!(proposals(&world.poll()), [remove(block, 2)]);
}

#[test]
fn an_excess_replica_is_kept_if_another_is_lost_before_the_deletion() {
    let mut world = World::new(&["/a", "/a", "/b"]);
    let block = world.file("/f", 2, &[1, 2, 3]);
    world.poll();
    world.lose(3);
    world.carry_out(remove(block, 2));
    let actions = world.poll();
    assert_eq!(drops(&actions), []);
}

#[test]
fn a_replica_on_an_unconfirmed_node_does_not_cause_trimming() {
    let mut world = World::new(&["/a", "/a", "/b"]);
    world.come_back(3);
    let block = world.file("/f", 2, &[1, 2, 3]);
    assert_eq!(proposals(&world.poll()), []);
    world.confirm(NodeId(3));
    assert_eq!(proposals(&world.poll()), [remove(block, 2)]);
}

#[test]
fn a_bad_replica_is_replaced_before_it_is_deleted() {
    let mut world = World::new(&["/a", "/a", "/a"]);
    let block = world.file("/f", 2, &[1, 2]);
    world.event(Event::Bad(NodeId(2), block, Generation(1)));
    let mark = MarkBadReplicaCommand { block_id: block.0, generation: 1, node_id: 2 };
    let marked = proposals(&world.poll());
    assert_eq!(marked, [Change::MarkBadReplica(mark)]);
    world.carry_out(marked[0].clone());
    assert_eq!(world.planner.stats().counts.corrupt, 1);

    let actions = world.poll();
    assert_eq!((copies(&actions), drops(&actions)), (vec![(block.0, 1, 3)], vec![]));
    world.store(block, 3);
    let added = proposals(&world.poll());
    assert_eq!(added, [add(block, 3, 0)]);
    world.carry_out(added[0].clone());
    assert_eq!(proposals(&world.poll()), [remove(block, 2)]);
    world.carry_out(remove(block, 2));
    assert_eq!(drops(&world.poll()), [(block.0, 2)]);
    assert_eq!(world.planner.stats().counts.corrupt, 0);
}

#[test]
fn an_unlisted_bad_replica_is_deleted_unless_its_block_was_never_allocated() {
    let mut world = World::new(&["/a", "/a", "/a"]);
    let block = world.file("/f", 2, &[1, 2]);
    world.event(Event::Bad(NodeId(3), block, Generation(1)));
    assert_eq!(drops(&world.poll()), [(block.0, 3)]);
    world.event(Event::Bad(NodeId(3), BlockId(block.0 + 1000), Generation(1)));
    assert_eq!(drops(&world.poll()), [], "a block that was never allocated is no reason to delete");
}

#[test]
fn an_unlisted_bad_replica_is_kept_until_a_good_one_is_confirmed() {
    let mut world = World::new(&["/a", "/a", "/a"]);
    let block = world.file("/f", 1, &[1]);
    let told = Event::Bad(NodeId(3), block, Generation(1));
    world.lose(1);
    world.event(told.clone());
    assert_eq!(drops(&world.poll()), [], "a part of it may be all that is left");
    world.come_back(1);
    world.event(told.clone());
    assert_eq!(drops(&world.poll()), [], "the good one may be lost");
    world.confirm(NodeId(1));
    world.event(told);
    assert_eq!(drops(&world.poll()), [(block.0, 3)]);
}

#[test]
fn a_replica_that_is_first_missing_and_then_reported_bad_is_deleted() {
    let mut world = World::new(&["/a", "/a", "/a"]);
    let block = world.file("/f", 2, &[1, 2]);
    let listed = Event::Found(NodeId(2), Finding::Missing(block, Generation(1)));
    let told = Event::Bad(NodeId(2), block, Generation(1));
    world.event(listed);
    world.event(told);
    let proposed = proposals(&world.poll());
    assert_eq!(proposed.len(), 2);
    for change in proposed {
        world.carry_out(change);
    }
    assert_eq!(world.block(block).good, [NodeId(1)]);
    assert_eq!(world.block(block).bad, []);
    let actions = world.poll();
    assert_eq!(drops(&actions), [(block.0, 2)]);
    let only_bad = |action: &Action| match action {
        Action::Order(_, order) => match &order.kind {
            Some(order::Kind::Drop(drop)) => drop.only_bad,
            _ => true,
        },
        Action::Propose(_) => true,
    };
    assert!(actions.iter().all(only_bad), "it may have a good one by now");
}

#[test]
fn a_quarantined_replica_that_a_block_report_omits_is_kept_until_it_is_replaced() {
    let mut world = World::new(&["/a", "/a", "/a"]);
    let block = world.file("/f", 2, &[1, 2]);
    world.event(Event::Bad(NodeId(2), block, Generation(1)));
    world.event(Event::Found(NodeId(2), Finding::Missing(block, Generation(1))));
    for change in proposals(&world.poll()) {
        world.carry_out(change);
    }
    assert_eq!(world.block(block).bad, [NodeId(2)]);
    let actions = world.poll();
    assert_eq!((drops(&actions), copies(&actions)), (vec![], vec![(block.0, 1, 3)]));
    world.store(block, 3);
    world.settle();
    let healed = world.block(block);
    assert_eq!((healed.good.len(), healed.bad.len()), (2, 0));
}

#[test]
fn an_excess_replica_is_not_deleted_if_the_retained_one_is_reported_missing() {
    let mut world = World::new(&["/a", "/a"]);
    let block = world.file("/f", 1, &[1, 2]);
    let removal = proposals(&world.poll()).remove(0);
    let Change::RemoveReplica(command) = &removal else { panic!("{removal:?}") };
    let kept = NodeId(3 - command.node_id);
    world.carry_out(removal);
    world.event(Event::Found(kept, Finding::Missing(block, Generation(1))));
    let actions = world.poll();
    assert_eq!(proposals(&actions).len(), 1, "it is the last of the set, and is marked bad");
    assert_eq!(drops(&actions), []);
}

#[test]
fn a_bad_replica_is_replaced_in_place_if_there_is_no_other_node() {
    let mut world = World::new(&["/a", "/a"]);
    let block = world.file("/f", 2, &[1, 2]);
    world.carry_out(Change::MarkBadReplica(MarkBadReplicaCommand {
        block_id: block.0,
        generation: 1,
        node_id: 2,
    }));
    assert_eq!(copies(&world.poll()), [(block.0, 1, 2)]);
    world.store(block, 2);
    world.settle();
    let healed = world.block(block);
    assert_eq!((healed.good.len(), healed.bad.len()), (2, 0));
}

#[test]
fn the_last_replica_is_never_deleted_even_if_it_is_bad() {
    let mut world = World::new(&["/a", "/a"]);
    let block = world.file("/f", 1, &[1]);
    world.carry_out(Change::MarkBadReplica(MarkBadReplicaCommand {
        block_id: block.0,
        generation: 1,
        node_id: 1,
    }));
    assert_eq!(world.poll(), []);
    world.event(Event::Found(NodeId(1), Finding::Missing(block, Generation(1))));
    for change in proposals(&world.poll()) {
        world.carry_out(change);
    }
    assert_eq!(world.block(block).bad, [NodeId(1)]);
}

#[test]
fn repeated_corruption_reports_from_readers_cause_one_verification_on_the_datanode() {
    let mut world = World::new(&["/a", "/a"]);
    let block = world.file("/f", 2, &[1, 2]);
    let report = Event::Suspected(NodeId(2), block, Generation(1));
    world.event(report.clone());
    world.event(report.clone());
    world.event(Event::Suspected(NodeId(2), block, Generation(9)));
    let actions = world.poll();
    let [Action::Order(NodeId(2), order)] = actions.as_slice() else { panic!("{actions:?}") };
    let expected = wire::VerifyOrder {
        block_id: block.0,
        generation: 1,
        length: LENGTH,
        chaining_value: VALUE.to_bytes(),
    };
    assert_eq!(order.kind, Some(order::Kind::Verify(expected)));
    world.advance_to(just_before(Duration::from_mins(1)));
    world.event(report.clone());
    assert_eq!(world.poll(), []);
    world.advance_to(Duration::from_mins(1));
    world.event(report);
    assert_eq!(world.poll().len(), 1, "the first order was lost");
}

#[test]
fn block_report_findings_add_remove_or_delete_replicas() {
    let mut world = World::new(&["/a", "/a", "/a"]);
    let block = world.file("/f", 2, &[1, 2]);
    let found = |world: &mut World, node, finding| {
        world.event(Event::Found(NodeId(node), finding));
        world.poll()
    };
    let listed = found(&mut world, 3, Finding::Unexpected(replica(block)));
    assert_eq!(proposals(&listed), [add(block, 3, 0)]);
    let gone = found(&mut world, 2, Finding::Missing(block, Generation(1)));
    assert_eq!(proposals(&gone), [remove(block, 2)]);
    let never = found(&mut world, 3, Finding::Unexpected(replica(BlockId(999))));
    assert_eq!(never, [], "this state may be older than the datanode's");
    world.apply(Change::Delete(wire::DeleteCommand { path: "/f".into(), recursive: false }));
    world
        .apply(Change::CollectGarbage(wire::CollectGarbageCommand { max_items: 100, holds: None }));
    world.poll();
    world.event(Event::Dropped(NodeId(1), block, Generation(1)));
    let unowned = found(&mut world, 1, Finding::Unexpected(replica(block)));
    assert_eq!(drops(&unowned), [(block.0, 1)]);
}

#[test]
fn a_stale_block_report_does_not_re_add_a_deleted_replica() {
    let mut world = World::new(&["/a", "/a", "/b"]);
    let block = world.file("/f", 2, &[1, 2, 3]);
    world.poll();
    world.carry_out(remove(block, 2));
    assert_eq!(drops(&world.poll()), [(block.0, 2)]);
    let finding = Event::Found(NodeId(2), Finding::Unexpected(replica(block)));
    world.event(finding.clone());
    assert_eq!(world.poll(), []);
    world.event(Event::Dropped(NodeId(2), block, Generation(1)));
    world.event(finding.clone());
    assert_eq!(world.poll(), [], "the list may have been made before");
    world.advance_to(ANSWER_MAX);
    world.event(finding);
    assert_eq!(proposals(&world.poll()), [add(block, 2, 0)], "then it is back for real");
}

#[test]
fn replicas_of_deleted_files_are_deleted_only_on_connected_nodes() {
    let mut world = World::new(&["/a", "/a"]);
    let block = world.file("/f", 2, &[1, 2]);
    world.lose(2);
    world.apply(Change::Delete(wire::DeleteCommand { path: "/f".into(), recursive: false }));
    assert_eq!(copies(&world.poll()), [], "repairing it would be wasted");
    world
        .apply(Change::CollectGarbage(wire::CollectGarbageCommand { max_items: 100, holds: None }));
    assert_eq!(drops(&world.poll()), [(block.0, 1)]);
}

#[test]
fn under_replicated_blocks_from_an_earlier_run_are_found_at_startup() {
    let mut world = World::new(&["/a", "/a", "/a"]);
    let block = world.file("/f", 3, &[1, 2]);
    world.planner = super::RepairPlanner::new(LIMITS, world.now);
    assert_eq!(copies(&world.poll()), [(block.0, 1, 3)]);
}

#[test]
fn a_lower_replication_is_trimmed_and_a_higher_one_copied() {
    let mut world = World::new(&["/a", "/a", "/a"]);
    let block = world.file("/f", 2, &[1, 2]);
    let replication = |world: &mut World, replication| {
        let path = "/f".to_owned();
        let command = wire::SetReplicationCommand { path, replication, needs_replicas: false };
        world.apply(Change::SetReplication(command));
        world.settle();
        world.good(block).len()
    };
    assert_eq!(replication(&mut world, 3), 3);
    assert_eq!(replication(&mut world, 1), 1);
}
