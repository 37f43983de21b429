//! Tests of the repair planner's work on stripes, with datanodes that carry out every command.

use std::collections::BTreeSet;
use std::time::Duration;

use doldam_proto::erasure::Scheme;
use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::derive_order::Kind;
use doldam_proto::wire::{self, DeriveOrder, ErasurePolicy, StripeState, order, outcome};

use super::copy::budget::BudgetLimits;
use super::test_world::{BLOCK_BYTES, LIMITS, LIVENESS, VALUE, World, copies, drops};
use super::{Action, Event, OrderEnd, RepairLimits};
use crate::engine::cluster::Mode;
use crate::engine::namespace::erasure::tests::set_policy;
use crate::engine::namespace::testing::world::{
    allocate, allocated, commit, complete, create_command,
};
use crate::engine::namespace::view::{self, Stripe};

/// Returns the commands in `actions` that derive members, each with its datanode and id.
pub(super) fn derivations(actions: &[Action]) -> Vec<(NodeId, u64, DeriveOrder)> {
    let derive = |action: &Action| match action {
        Action::Order(node, wire::Order { order_id, kind: Some(order::Kind::Derive(it)), .. }) => {
            Some((*node, *order_id, it.clone()))
        }
        Action::Order(..) | Action::Propose(_) => None,
    };
    actions.iter().filter_map(derive).collect()
}

impl World {
    /// Creates a file of two full blocks that want three replicas, under a policy, and returns its first block.
    pub(super) fn cold_file(&mut self, path: &str) -> BlockId {
        let create = wire::CreateCommand { replication: 3, ..create_command(path) };
        let Some(outcome::Kind::Create(file)) = self.apply(Change::Create(create)).kind else {
            panic!("no file")
        };
        let second = allocated(self.apply(allocate(file.inode_id, 1))).block_id;
        let commit = |id, index| commit(id, index, BLOCK_BYTES, &[1, 2]);
        let commits = vec![commit(file.block_id, 0), commit(second, 1)];
        self.apply(complete(file.inode_id, 2 * BLOCK_BYTES, commits));
        self.set_scheme(Some(Scheme::Rs22));
        BlockId(file.block_id)
    }

    pub(super) fn set_scheme(&mut self, scheme: Option<Scheme>) {
        self.apply(set_policy("/", scheme, ErasurePolicy::default()));
        self.event(Event::ErasurePolicyChanged);
    }

    fn report_stored(&mut self, node: NodeId, block: BlockId, length: u64) {
        let hash = view::block(&self.tables, block).unwrap().map_or(VALUE, |it| it.chaining_value);
        self.event(Event::Stored(
            node,
            ReplicaId { block, generation: Generation(1), length },
            hash,
        ));
    }

    /// Runs for 3 s, and returns all actions. Each check of parity ends with `check`.
    pub(super) fn run(&mut self, check: OrderEnd) -> Vec<Action> {
        let mut all = Vec::new();
        for _ in 0..100 {
            self.advance_to(self.now + Duration::from_millis(30));
            let actions = self.poll();
            self.obey(&actions, check);
            all.extend(actions);
        }
        all
    }

    pub(super) fn obey(&mut self, actions: &[Action], check: OrderEnd) {
        for action in actions {
            match action {
                Action::Propose(change) => _ = self.carry_out(change.clone()),
                Action::Order(
                    node,
                    wire::Order { order_id, kind: Some(order::Kind::Drop(_)), .. },
                ) => {
                    self.event(Event::Answered(*node, *order_id, OrderEnd::Done));
                }
                Action::Order(..) => {}
            }
        }
        for (block, _, target) in copies(actions) {
            self.report_stored(NodeId(target), BlockId(block), self.block(BlockId(block)).length);
        }
        for (node, id, derive) in derivations(actions) {
            let (stripe, position) = (derive.stripe.as_ref().unwrap(), derive.position as usize);
            let (data, parity) = stripe.members.split_at(stripe.data_blocks as usize);
            let (stored, end) = match derive.kind() {
                Kind::Split => (data.iter().collect(), OrderEnd::Done),
                Kind::Encode => (parity.iter().collect(), OrderEnd::Done),
                Kind::Rebuild => {
                    let mut all = stripe.members.iter().chain(&stripe.split_blocks);
                    (Vec::from_iter(all.nth(position)), OrderEnd::Done)
                }
                Kind::Check | Kind::Unspecified => (Vec::new(), check),
            };
            for it in stored {
                self.report_stored(node, BlockId(it.block_id), it.length);
            }
            self.event(Event::Answered(node, id, end));
        }
    }

    pub(super) fn stripe_of(&self, block: BlockId) -> Stripe {
        (*self.block(block).stripe.unwrap()).clone()
    }

    /// Returns the only replica of each member, and asserts that they are on different nodes.
    pub(super) fn homes(&self, block: BlockId) -> Vec<u32> {
        let stripe = self.stripe_of(block);
        assert_eq!(stripe.state, StripeState::Sealed);
        let homes: Vec<u32> =
            stripe.members.iter().flat_map(|it| &it.good).map(|it| it.0).collect();
        let width = stripe.members.len();
        assert_eq!((homes.len(), BTreeSet::from_iter(&homes).len()), (width, width), "{stripe:?}");
        homes
    }
}

pub(super) fn converted(racks: &[&str]) -> (World, BlockId) {
    let mut world = World::new(racks);
    let block = world.cold_file("/f");
    world.run(OrderEnd::Done);
    world.homes(block);
    (world, block)
}

#[test]
fn replicas_are_deleted_only_after_another_datanode_has_checked_the_parity() {
    let mut world = World::new(&["/a"; 5]);
    let block = world.cold_file("/f");
    let failed = world.run(OrderEnd::Failed);
    assert!(drops(&failed).iter().all(|(id, _)| *id > block.0 + 1), "only parity is deleted");
    assert_eq!(world.good(block).len(), 3);
    assert!(world.planner.last_conversion_failure().contains("could not confirm"));

    let actions = [world.run(OrderEnd::Done), world.run(OrderEnd::Done)].concat();
    let [.., (encoder, ..), (checker, _, check)] = &derivations(&actions)[..] else { panic!() };
    assert!(encoder != checker && check.kind() == Kind::Check);
    let read = check.stripe.iter().flat_map(|it| &it.members).flat_map(|it| &it.replicas);
    assert_eq!(read.map(|node| node.node_id).collect::<Vec<_>>(), world.homes(block));
    assert_eq!(drops(&actions).iter().filter(|(id, _)| *id == block.0).count(), 2);
    assert_eq!(world.planner.last_conversion_failure(), "");
}

#[test]
fn datanodes_with_clients_take_part_in_one_job_at_a_time() {
    for (has_clients, at_a_time) in [(false, 2), (true, 1)] {
        let budget = BudgetLimits { copies_max: 8, ..LIMITS.budget };
        let mut world = World::with_limits(&["/a"; 5], RepairLimits { budget, ..LIMITS });
        world.has_clients = has_clients;
        world.beat_all();
        let blocks = ["/f", "/g"].map(|path| world.cold_file(path));
        let mut most = 0;
        for _ in 0..100 {
            world.advance_to(world.now + Duration::from_millis(30));
            let actions = world.poll();
            most = most.max(derivations(&actions).len());
            world.obey(&actions, OrderEnd::Done);
        }
        assert_eq!(most, at_a_time);
        assert!(blocks.iter().all(|block| world.homes(*block).len() == 4));
    }
}

#[test]
fn a_rack_holds_no_more_members_than_there_is_parity() {
    let (world, block) = converted(&["/a", "/a", "/a", "/a", "/b", "/b"]);
    assert_eq!(world.homes(block).iter().filter(|node| **node > 4).count(), 2);

    let mut world = World::new(&["/a", "/a", "/a", "/a", "/b"]);
    let block = world.cold_file("/f");
    assert_eq!(derivations(&world.run(OrderEnd::Done)), []);
    assert_eq!(world.block(block).stripe, None);
}

#[test]
fn a_rebuild_waits_until_the_node_is_dead_unless_no_redundancy_is_left() {
    let (mut world, block) = converted(&["/a"; 8]);
    let homes = world.homes(block);
    world.lose(homes[0]);
    assert_eq!(world.run(OrderEnd::Done), []);
    world.lose(homes[3]);
    assert_ne!(derivations(&world.run(OrderEnd::Done)), []);
    assert_eq!(world.planner.stats().counts.missing, 0);

    world.advance_to(world.now + LIVENESS.dead_after);
    world.run(OrderEnd::Done);
    let healed = world.homes(block);
    assert!(
        healed[1..3] == homes[1..3] && !healed.contains(&homes[0]) && !healed.contains(&homes[3])
    );
    assert_eq!(world.planner.stats().counts.degraded_stripes, 0);
}

#[test]
fn the_stripe_nearest_to_loss_is_repaired_first() {
    let mut world = World::new(&["/a"; 6]);
    let blocks: Vec<BlockId> = (0..8).map(|file| world.cold_file(&format!("/f{file}"))).collect();
    world.run(OrderEnd::Done);
    let lost =
        |world: &World, block| world.homes(block).iter().filter(|it| [1, 4].contains(it)).count();
    let urgent: Vec<u64> =
        blocks.iter().filter(|it| lost(&world, **it) == 2).map(|it| it.0).collect();
    assert!(!urgent.is_empty() && blocks.iter().any(|it| lost(&world, *it) == 1));
    world.lose(1);
    world.lose(4);
    world.advance_to(world.now + LIVENESS.dead_after);
    let (.., first) = derivations(&world.poll()).remove(0);
    assert!(urgent.contains(&first.stripe.unwrap().members[0].block_id));
}

#[test]
fn members_that_repair_has_put_together_move_apart_again() {
    let (mut world, block) = converted(&["/a"; 4]);
    world.lose(1);
    world.advance_to(world.now + LIVENESS.dead_after);
    world.run(OrderEnd::Done);
    assert!(
        world.stripe_of(block).members.iter().all(|it| it.good.len() == 1 && it.good[0].0 != 1)
    );
    world.join("/a");
    world.run(OrderEnd::Done);
    assert!(world.homes(block).contains(&5));
}

#[test]
fn decommissioning_copies_a_member_to_a_node_without_another() {
    let (mut world, block) = converted(&["/a"; 5]);
    let leaving = world.homes(block)[0];
    world.set_mode(leaving, Mode::Draining { accept_fewer: false });
    let actions = world.run(OrderEnd::Done);
    assert_eq!((copies(&actions).len(), derivations(&actions).len()), (1, 0));
    assert!(!world.homes(block).contains(&leaving));
}

#[test]
fn a_member_leaves_a_draining_node_although_its_other_replica_is_beside_another_member() {
    let (mut world, block) = converted(&["/a"; 5]);
    let homes = world.homes(block);
    world.set_mode(homes[0], Mode::Draining { accept_fewer: false });
    world.report_stored(NodeId(homes[1]), block, BLOCK_BYTES);
    world.run(OrderEnd::Done);
    assert!(!world.homes(block).contains(&homes[0]));
}

#[test]
fn maintenance_needs_copies_only_if_no_margin_would_remain() {
    let (mut world, block) = converted(&["/a"; 8]);
    let homes = world.homes(block);
    let mode = Mode::Maintenance { until: Duration::MAX, until_ms: 1 };
    world.set_mode(homes[0], mode);
    assert_eq!(world.run(OrderEnd::Done), []);
    assert_eq!(world.planner.left_on(NodeId(homes[0])), Some(0));
    world.set_mode(homes[2], mode);
    assert_ne!(copies(&world.run(OrderEnd::Done)), []);
    assert_eq!(world.planner.left_on(NodeId(homes[2])), Some(0));
}

#[test]
fn balancing_keeps_the_members_apart() {
    let mut world = World::new(&["/a"; 4]);
    let blocks: Vec<BlockId> = (0..12).map(|file| world.cold_file(&format!("/f{file}"))).collect();
    world.run(OrderEnd::Done);
    world.join("/a");
    world.measure_disks(BLOCK_BYTES);
    world.event(Event::BalanceStarted { threshold_ppm: 10_000, bytes_per_sec: 0 });
    let mut moved = BTreeSet::new();
    for _ in 0..5 {
        let copied = copies(&world.run(OrderEnd::Done));
        for (block, ..) in copied.iter().filter(|(.., target)| *target == 5) {
            assert!(moved.insert(world.stripe_of(BlockId(*block)).id), "{block} in {copied:?}");
        }
        world.advance_to(world.now + Duration::from_mins(1));
    }
    assert!(blocks.iter().filter(|block| world.homes(**block).contains(&5)).count() > 3);
}

#[test]
fn parity_is_deleted_only_after_the_data_is_replicated_again() {
    let (mut world, block) = converted(&["/a"; 5]);
    world.set_scheme(None);
    let mut held = Vec::new();
    for _ in 0..100 {
        world.advance_to(world.now + Duration::from_millis(30));
        let (proposals, orders): (Vec<_>, _) =
            world.poll().into_iter().partition(|it| matches!(it, Action::Propose(_)));
        world.obey(&proposals, OrderEnd::Done);
        held.extend(orders);
    }
    assert_eq!((world.stripe_of(block).state, drops(&held)), (StripeState::Dissolving, vec![]));
    world.obey(&held, OrderEnd::Done);
    assert_eq!(drops(&world.run(OrderEnd::Done)).len(), 2);
    assert_eq!((world.good(block).len(), world.block(block).stripe), (3, None));
}
