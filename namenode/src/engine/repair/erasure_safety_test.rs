//! Tests that stripes stay as safe as their scheme promises, and that no change of policy harms the cluster.

use std::time::Duration;

use doldam_proto::erasure::Scheme;
use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::derive_order::Kind;
use doldam_proto::wire::erasure_command::Change as Step;
use doldam_proto::wire::{
    CollectGarbageCommand, CreateCommand, MarkBadReplicaCommand, StripeState,
};

use super::erasure::inherited::{Reported, Verdict, judge};
use super::erasure_test::{converted, derivations};
use super::policy::pause::PauseLimits;
use super::test_world::{BLOCK_BYTES, LIMITS, LIVENESS, World, drops};
use super::{OrderEnd, RepairLimits};
use crate::engine::cluster::{Automation, Cluster, Mode};
use crate::engine::namespace::erasure::tests::step;
use crate::engine::namespace::testing::world::{commit, complete, create_command, created, delete};
use crate::engine::namespace::view::{ReservedIdRanges, Stripe};
use crate::engine::records::meta;

const SHORT: u64 = (1 << 20) + 5;

impl World {
    /// Creates a cluster that never pauses repair, however many nodes die.
    fn without_pause(racks: &[&str]) -> Self {
        let pause = PauseLimits { nodes_min: 100, ..LIMITS.pause };
        Self::with_limits(racks, RepairLimits { pause, ..LIMITS })
    }

    /// Creates a file whose only block is short, under a policy, and returns that block.
    fn short_file(&mut self, path: &str) -> BlockId {
        let create = CreateCommand { replication: 3, block_bytes: 2 << 20, ..create_command(path) };
        let file = created(self.apply(Change::Create(create)));
        self.apply(complete(file.inode_id, SHORT, vec![commit(file.block_id, 0, SHORT, &[1, 2])]));
        self.set_scheme(Some(Scheme::Rs22));
        BlockId(file.block_id)
    }

    fn kill(&mut self, nodes: &[u32]) {
        for node in nodes {
            self.lose(*node);
        }
        self.advance_to(self.now + LIVENESS.dead_after);
    }

    /// Runs until the stripe of `block` is in `state`, and returns it.
    fn convert_until(&mut self, block: BlockId, state: StripeState) -> Stripe {
        for _ in 0..100 {
            self.advance_to(self.now + Duration::from_millis(30));
            let actions = self.poll();
            self.obey(&actions, OrderEnd::Done);
            if self.block(block).stripe.is_some_and(|it| it.state == state) {
                return self.stripe_of(block);
            }
        }
        panic!("the stripe is never {state:?}");
    }

    fn misplaced(&self) -> u64 {
        self.planner.stats().counts.misplaced_stripes
    }
}

#[test]
fn a_short_block_is_split_and_is_put_together_again_before_its_pieces_are_deleted() {
    let mut world = World::new(&["/a"; 5]);
    let block = world.short_file("/f");
    let jobs = derivations(&world.run(OrderEnd::Done));
    let kinds: Vec<Kind> = jobs.iter().map(|(.., job)| job.kind()).collect();
    assert_eq!(kinds, [Kind::Split, Kind::Encode, Kind::Check]);
    assert_eq!((world.homes(block).len(), world.good(block).len()), (4, 0));
    let counts = world.planner.stats().counts;
    assert_eq!((counts.missing, counts.under_replicated), (0, 0));

    world.kill(&[world.homes(block)[0]]);
    world.run(OrderEnd::Done);
    assert_eq!((world.homes(block).len(), world.good(block).len()), (4, 0));

    world.set_scheme(None);
    let actions = world.run(OrderEnd::Done);
    assert_eq!(derivations(&actions).len(), 1);
    assert_eq!((world.good(block).len(), world.block(block).stripe), (3, None));
    assert_eq!(drops(&actions).len(), 4);
}

#[test]
fn no_file_is_converted_while_the_second_rack_is_offline() {
    let mut world = World::without_pause(&["/a", "/a", "/a", "/a", "/b", "/b"]);
    world.kill(&[5, 6]);
    let block = world.cold_file("/f");
    assert_eq!(derivations(&world.run(OrderEnd::Done)), []);
    assert_eq!(world.block(block).stripe, None);
}

#[test]
fn a_rebuilt_member_stays_out_of_a_rack_that_has_its_share() {
    let (mut world, block) = converted(&["/a", "/a", "/a", "/a", "/a", "/a", "/b", "/b", "/b"]);
    let lost = world.homes(block).into_iter().find(|node| *node > 6).unwrap();
    world.kill(&[lost]);
    let [(target, ..)] = derivations(&world.run(OrderEnd::Done))[..] else { panic!() };
    assert!(target.0 > 6, "{target}");
    assert_eq!(world.misplaced(), 0);
}

#[test]
fn a_change_of_the_topology_makes_a_stripe_misplaced_until_a_member_can_move() {
    let (mut world, block) = converted(&["/a", "/a", "/b", "/b"]);
    world.move_to_rack(3, "/a");
    world.run(OrderEnd::Done);
    assert_eq!(world.misplaced(), 1);
    world.join("/b");
    world.run(OrderEnd::Done);
    let homes = world.homes(block);
    assert!(homes.contains(&4) && homes.contains(&5), "{homes:?}");
    assert_eq!(world.misplaced(), 0);
}

#[test]
fn a_deleted_stripe_is_no_longer_misplaced() {
    let (mut world, _) = converted(&["/a", "/a", "/b", "/b"]);
    world.move_to_rack(3, "/a");
    world.run(OrderEnd::Done);
    assert_eq!(world.misplaced(), 1);
    world.apply(delete("/f", false));
    world.apply(Change::CollectGarbage(CollectGarbageCommand { max_items: 10, holds: None }));
    world.run(OrderEnd::Done);
    assert_eq!(world.misplaced(), 0);
}

#[test]
fn no_stripe_is_sealed_on_a_node_in_maintenance() {
    let mut world = World::new(&["/a"; 6]);
    let block = world.cold_file("/f");
    for node in [1, 2] {
        world.set_mode(node, Mode::Maintenance { until: Duration::MAX, until_ms: u64::MAX });
    }
    world.run(OrderEnd::Done);
    assert!(world.homes(block).iter().all(|node| *node > 2));
}

#[test]
fn the_surviving_block_of_an_unrecoverable_stripe_is_replicated_again() {
    let mut world = World::without_pause(&["/a"; 7]);
    let block = world.cold_file("/f");
    world.run(OrderEnd::Done);
    world.kill(&world.homes(block)[1..]);
    world.run(OrderEnd::Done);
    assert_eq!(world.good(block).len(), 3);
    assert_eq!(world.stripe_of(block).state, StripeState::Dissolving, "the others may return");
    assert_eq!(world.planner.stats().counts.missing, 1);
}

#[test]
fn a_stripe_outlasts_an_outage_from_which_its_datanodes_return_one_by_one() {
    for (returning, state) in [(4, StripeState::Sealed), (1, StripeState::Dissolving)] {
        let mut world = World::without_pause(&["/a"; 4]);
        let block = world.cold_file("/f");
        world.run(OrderEnd::Done);
        let homes = world.homes(block);
        world.kill(&homes);
        for home in &homes[..returning] {
            world.come_back(*home);
            world.confirm(NodeId(*home));
            let actions = world.poll();
            world.obey(&actions, OrderEnd::Done);
            assert_eq!(world.stripe_of(block).state, StripeState::Sealed);
        }
        world.advance_to(world.now + world.cluster.dead_after());
        world.run(OrderEnd::Done);
        assert_eq!(world.stripe_of(block).state, state);
    }
}

#[test]
fn a_stripe_outlasts_a_power_cut_after_which_its_datanodes_start_later_than_the_namenode() {
    let mut world = World::without_pause(&["/a"; 4]);
    let block = world.cold_file("/f");
    world.run(OrderEnd::Done);
    let (homes, start) = (world.homes(block), world.now);
    let known: Vec<_> = world.cluster.nodes().map(|node| node.identity.clone()).collect();
    world.cluster = Cluster::new(LIVENESS, known, start);
    world.sessions.clear();
    world.advance_to(start + LIVENESS.dead_after / 2);
    world.come_back(homes[0]);
    world.confirm(NodeId(homes[0]));
    world.advance_to(start + LIVENESS.dead_after);
    let actions = world.poll();
    assert_eq!(world.planner.stats().counts.missing, 1);
    world.obey(&actions, OrderEnd::Done);
    assert_eq!(world.stripe_of(block).state, StripeState::Sealed);

    world.advance_to(start + LIVENESS.dead_after * 3 / 2);
    world.run(OrderEnd::Done);
    assert_eq!(world.stripe_of(block).state, StripeState::Dissolving);
}

#[test]
fn unrecoverable_stripes_do_not_hold_up_converting_back() {
    let mut world = World::without_pause(&["/a"; 4]);
    (0..20).for_each(|file| _ = world.cold_file(&format!("/a{file}")));
    world.run(OrderEnd::Done);
    world.run(OrderEnd::Done);
    assert_eq!(meta::counters(&world.tables).unwrap().sealed_stripes, 20);
    world.kill(&[2, 3, 4]);
    (0..4).for_each(|_| _ = world.join("/a"));
    let block = world.cold_file("/z");
    world.run(OrderEnd::Done);
    world.run(OrderEnd::Done);
    world.homes(block);
    world.set_scheme(None);
    world.run(OrderEnd::Done);
    world.run(OrderEnd::Done);
    assert_eq!((world.good(block).len(), world.block(block).stripe), (3, None));
}

#[test]
fn a_scheme_is_changed_a_few_stripes_at_a_time_and_only_if_the_cluster_can_meet_it() {
    let mut world = World::new(&["/a"; 5]);
    let blocks: Vec<BlockId> = (0..30).map(|file| world.short_file(&format!("/f{file}"))).collect();
    (0..3).for_each(|_| _ = world.run(OrderEnd::Done));
    let sealed = |world: &World| meta::counters(&world.tables).unwrap().sealed_stripes;
    assert_eq!(sealed(&world), 30);
    world.set_scheme(Some(Scheme::Rs63));
    let mut actions = world.run(OrderEnd::Done);
    actions.retain(|it| !matches!(it, super::Action::Propose(change) if super::costs_test::is_backlog_update(change)));
    assert_eq!(actions, []);
    assert_eq!(world.run(OrderEnd::Done), []);

    world.set_scheme(Some(Scheme::Rs32));
    for _ in 0..1000 {
        world.advance_to(world.now + Duration::from_millis(30));
        let actions = world.poll();
        world.obey(&actions, OrderEnd::Done);
        assert!(sealed(&world) >= 20);
    }
    assert!(blocks.iter().all(|block| world.homes(*block).len() == 5));
}

#[test]
fn converting_back_stops_short_of_filling_the_cluster_and_says_so() {
    let mut world = World::new(&["/a"; 4]);
    let block = world.short_file("/f");
    world.run(OrderEnd::Done);
    (1..=4).for_each(|node| world.set_room(node, SHORT));
    world.set_scheme(None);
    assert_eq!(world.run(OrderEnd::Done), []);
    assert!(world.planner.stats().lacks_space);

    (1..=4).for_each(|node| world.set_room(node, 100 * SHORT));
    world.run(OrderEnd::Done);
    assert_eq!((world.good(block).len(), world.planner.stats().lacks_space), (3, false));
}

#[test]
fn files_that_share_their_replicas_are_converted_only_when_that_ends() {
    let mut world = World::new(&["/a"; 5]);
    let [shared, copy, other] = ["/f", "/copy", "/other"].map(|path| world.cold_file(path));
    world.shared.extend([shared, copy].iter().flat_map(|first| [*first, BlockId(first.0 + 1)]));
    world.run(OrderEnd::Done);
    world.homes(other);
    assert!(world.block(shared).stripe.is_none() && world.block(copy).stripe.is_none());

    world.shared.clear();
    world.run(OrderEnd::Done);
    assert_eq!([shared, copy].map(|block| world.homes(block).len()), [4, 4]);
}

#[test]
fn conversions_take_half_of_the_space_that_clients_do_not_need() {
    const CLIENTS: u64 = 100 * BLOCK_BYTES;
    let mut world = World::new(&["/a"; 5]);
    world.automate(Automation { client_bytes: CLIENTS, ..Automation::default() });
    let blocks = ["/f", "/g", "/h"].map(|path| world.cold_file(path));
    (1..=5).for_each(|node| world.set_room(node, CLIENTS + 3 * BLOCK_BYTES));
    assert_eq!(derivations(&world.run(OrderEnd::Done)), []);
    assert!(world.planner.stats().lacks_space);

    (1..=5).for_each(|node| world.set_room(node, CLIENTS + 5 * BLOCK_BYTES));
    for _ in 0..300 {
        world.advance_to(world.now + Duration::from_millis(30));
        let actions = world.poll();
        world.obey(&actions, OrderEnd::Done);
        assert!(meta::counters(&world.tables).unwrap().encoding_stripes <= 1);
    }
    assert_eq!(blocks.map(|block| world.homes(block).len()), [4; 3]);
    assert!(!world.planner.stats().lacks_space);
}

#[test]
fn a_change_of_the_scheme_keeps_the_stripes_that_it_could_not_make_again() {
    let mut world = World::new(&["/a"; 5]);
    let block = world.short_file("/f");
    world.run(OrderEnd::Done);
    world.automate(Automation { client_bytes: 100 * SHORT, ..Automation::default() });
    (1..=5).for_each(|node| world.set_room(node, 100 * SHORT));
    world.set_scheme(Some(Scheme::Rs32));
    world.run(OrderEnd::Done);
    assert_eq!((world.homes(block).len(), world.planner.stats().lacks_space), (4, true));
}

#[test]
fn lost_replicas_are_a_sign_of_a_restore_only_if_uncommitted_parity_is_reported() {
    let mut world = World::without_pause(&["/a"; 5]);
    let block = world.cold_file("/f");
    let mut stripe = world.convert_until(block, StripeState::Encoding);
    stripe.encoder = NodeId(4);
    world.kill(&[1, 2, 3]);
    let mut verdict = |good: &[u32], parity: &[u32]| {
        stripe.members[0].good = good.iter().copied().map(NodeId).collect();
        stripe.members[1].good = vec![NodeId(5)];
        let found = stripe.members[2..].iter().zip(parity);
        let reported: Reported = found.map(|(it, node)| (it.id, [NodeId(*node)].into())).collect();
        judge(&stripe, &world.cluster, &reported)
    };
    assert_eq!(verdict(&[1], &[]), Verdict::Wait, "the last holder is offline");
    assert_eq!(verdict(&[], &[]), Verdict::Wait, "no parity exists");
    assert_eq!(verdict(&[1], &[4, 4]), Verdict::Wait, "a failover prevented the commit");
    assert_eq!(verdict(&[1, 2, 3], &[4, 5]), Verdict::Wait, "the holders may start late");
    assert_eq!(verdict(&[5], &[4, 5]), Verdict::Wait, "the block is readable");
    assert_eq!(verdict(&[1], &[4, 5]), Verdict::Forget, "the parity was copied");
    assert_eq!(verdict(&[1], &[4]), Verdict::Forget, "a seal left one member on the encoder");
    assert_eq!(verdict(&[], &[4, 4]), Verdict::Forget, "only the parity has the bytes");
}

#[test]
fn committed_parity_rebuilds_a_lost_block_without_assuming_a_restore() {
    for is_split in [false, true] {
        let mut world = World::without_pause(&["/a"; 8]);
        let block = if is_split { world.short_file("/f") } else { world.cold_file("/f") };
        let stripe = world.convert_until(block, StripeState::Encoded);
        let holders = world.good(block);
        let offline = *holders.iter().find(|node| **node != stripe.encoder.0).unwrap();
        for node_id in holders.into_iter().filter(|node| *node != offline) {
            let corrupt = MarkBadReplicaCommand { block_id: block.0, generation: 1, node_id };
            world.apply(Change::MarkBadReplica(corrupt));
        }
        world.kill(&[offline]);
        let verdict = judge(&world.stripe_of(block), &world.cluster, &Reported::new());
        assert_eq!(verdict, Verdict::Salvage);
        assert_eq!(world.apply(step(Step::Salvage(stripe.id.0))).dropped, []);
        assert!(world.stripe_of(block).is_adopted);

        world.set_scheme(None);
        let jobs = derivations(&world.run(OrderEnd::Done));
        assert!(jobs.iter().any(|(.., job)| job.kind() == Kind::Rebuild));
        assert_eq!(world.good(block).iter().filter(|node| **node != offline).count(), 3);
        assert_eq!(world.block(block).stripe, None);
        assert_eq!(ReservedIdRanges::of(&world.tables).unwrap().kept().next(), None);
    }
}
