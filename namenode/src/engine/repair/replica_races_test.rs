//! Tests of races between adding a replica to its block's locations and deleting it. Only the first of the two may take
//! effect.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_proto::wire;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{MarkBadReplicaCommand, RemoveReplicaCommand, order};
use proptest::prelude::*;

use super::test_world::{LIMITS, LIVENESS, World, drops, proposals, replica};
use super::{Action, Event, OrderEnd, ProposalEnd, RepairPlanner};
use crate::engine::cluster::Uptime;
use crate::engine::cluster::block_report::{ANSWER_MAX, Finding};

const EXTRA: NodeId = NodeId(3);

/// Creates a block that is listed only on node 1. The tests give node 3 an unlisted replica of it.
fn with_an_extra() -> (World, BlockId) {
    let mut world = World::new(&["/a", "/b", "/c"]);
    let block = world.file("/f", 1, &[1]);
    assert_eq!(world.poll(), []);
    (world, block)
}

fn listed(block: BlockId) -> Event {
    Event::Found(EXTRA, Finding::Unexpected(replica(block)))
}

fn unowned(block: BlockId) -> Event {
    Event::OrphanReplicas(vec![(EXTRA, block, Generation(1))])
}

fn remove(block: BlockId, node: u32) -> Change {
    Change::RemoveReplica(RemoveReplicaCommand { block_id: block.0, generation: 1, node_id: node })
}

#[test]
fn a_replica_with_a_pending_delete_command_is_not_added_until_its_node_responds() {
    let (mut world, block) = with_an_extra();
    world.event(unowned(block));
    let actions = world.poll();
    let [Action::Order(EXTRA, order)] = &actions[..] else { panic!("{actions:?}") };
    world.store(block, EXTRA.0);
    assert_eq!(world.poll(), [], "it said so before it did as ordered");
    world.event(Event::Answered(EXTRA, order.order_id, OrderEnd::Failed));
    world.store(block, EXTRA.0);
    assert_eq!(proposals(&world.poll()).len(), 1);
}

#[test]
fn a_replica_being_added_is_not_deleted_unless_the_addition_is_refused() {
    let (mut world, block) = with_an_extra();
    world.event(listed(block));
    let joining = proposals(&world.poll()).remove(0);
    world.event(listed(block));
    world.event(unowned(block));
    assert_eq!(world.poll(), []);
    world.event(Event::Proposed(joining, ProposalEnd::Refused));
    world.event(unowned(block));
    assert_eq!(drops(&world.poll()), [(block.0, EXTRA.0)]);
}

#[test]
fn a_replica_lost_while_being_added_is_removed_and_causes_no_trimming() {
    let (mut world, block) = with_an_extra();
    world.event(listed(block));
    let joining = proposals(&world.poll()).remove(0);
    world.event(Event::Dropped(EXTRA, block, Generation(1)));
    world.carry_out(joining);
    assert_eq!(world.poll(), [Action::Propose(remove(block, EXTRA.0))], "no surplus is trimmed");
    world.carry_out(remove(block, EXTRA.0));
    assert_eq!(world.good(block), BTreeSet::from([1]));
}

#[test]
fn if_all_replicas_are_lost_concurrently_the_last_listed_one_is_marked_bad() {
    let mut world = World::new(&["/a", "/b", "/c"]);
    let block = world.file("/f", 2, &[1, 2]);
    for node in [1, 2] {
        world.event(Event::Found(NodeId(node), Finding::Missing(block, Generation(1))));
    }
    assert_eq!(proposals(&world.poll()), [remove(block, 1), remove(block, 2)]);
    assert_eq!(world.carry_out(remove(block, 1)), ProposalEnd::Changed);
    assert_eq!(world.carry_out(remove(block, 2)), ProposalEnd::Refused);
    let bad = MarkBadReplicaCommand { block_id: block.0, generation: 1, node_id: 2 };
    assert_eq!(world.poll(), [Action::Propose(Change::MarkBadReplica(bad))]);
}

#[test]
fn a_repeatedly_reported_missing_replica_has_one_proposal_at_a_time() {
    for (replication, nodes) in [(1, &[2][..]), (2, &[1, 2])] {
        let mut world = World::new(&["/a", "/b", "/c"]);
        let block = world.file("/f", replication, nodes);
        let gone = Event::Found(NodeId(2), Finding::Missing(block, Generation(1)));
        world.event(gone.clone());
        world.event(gone.clone());
        let noted = proposals(&world.poll());
        assert_eq!(noted.len(), 1);
        world.event(Event::Proposed(noted[0].clone(), ProposalEnd::Refused));
        world.event(gone);
        assert!(!proposals(&world.poll()).is_empty(), "it is still to be noted");
    }
}

#[test]
fn a_pending_delete_command_is_resent_with_the_same_id_when_its_node_re_registers() {
    let (mut world, block) = with_an_extra();
    world.event(unowned(block));
    let actions = world.poll();
    let [Action::Order(EXTRA, order)] = &actions[..] else { panic!("{actions:?}") };
    world.come_back(EXTRA.0);
    assert_eq!(world.poll(), actions, "the same order");
    world.event(Event::Dropped(EXTRA, block, Generation(1)));
    world.store(block, EXTRA.0);
    assert_eq!(world.poll(), [], "one of the two orders may be on its way");
    world.event(Event::Answered(EXTRA, order.order_id, OrderEnd::Done));
    world.store(block, EXTRA.0);
    assert_eq!(proposals(&world.poll()).len(), 1);
}

#[test]
fn an_unsent_delete_command_is_retried_unless_the_replica_is_needed_by_then() {
    for is_wanted in [false, true] {
        let (mut world, block) = with_an_extra();
        world.event(unowned(block));
        let actions = world.poll();
        let [Action::Order(EXTRA, order)] = &actions[..] else { panic!("{actions:?}") };
        world.event(Event::Answered(EXTRA, order.order_id, OrderEnd::Unsent));
        assert_eq!(world.poll(), [], "its stream is full");
        if is_wanted {
            world.lose(1);
        }
        world.advance_to(Duration::from_secs(1));
        assert_eq!(drops(&world.poll()).len(), usize::from(!is_wanted));
        world.event(listed(block));
        assert_eq!(proposals(&world.poll()).len(), usize::from(is_wanted));
    }
}

/// One step of a randomized test run.
#[derive(Debug, Clone, Copy)]
enum Step {
    /// A node produces a block report.
    List(u32),
    /// The namenode processes the node's earlier block report.
    Read(u32),
    /// A node sends an incremental report that it has the block.
    Tell(u32),
    /// The planner is told that the node's replica is orphaned.
    Disown(u32),
    /// The oldest proposed change is applied.
    Apply,
    /// A node runs its oldest command.
    Obey(u32),
    SetReplication(u32),
    Wait(u64),
    Register(u32),
    /// The namenode restarts.
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (1..=3_u32).prop_map(Step::List),
        4 => (1..=3_u32).prop_map(Step::Read),
        3 => (1..=3_u32).prop_map(Step::Tell),
        2 => (1..=3_u32).prop_map(Step::Disown),
        6 => Just(Step::Apply),
        6 => (1..=3_u32).prop_map(Step::Obey),
        2 => (1..=3_u32).prop_map(Step::SetReplication),
        3 => (1..=40_u64).prop_map(Step::Wait),
        1 => (1..=3_u32).prop_map(Step::Register),
        1 => Just(Step::Restart),
    ]
}

/// A block report in transit: whether the node had the block at time `at`, and whether it was among the block's
/// locations then.
struct List {
    at: Uptime,
    has_it: bool,
    is_good: bool,
}

/// A model of one block, with all reports, changes and commands in flight between the namenode and three nodes.
struct RaceModel {
    world: World,
    block: BlockId,
    holders: BTreeSet<u32>,
    lists: BTreeMap<u32, List>,
    changes: VecDeque<Change>,
    /// The commands in flight to each node, each with the deadline after which the node no longer runs it.
    orders: BTreeMap<u32, VecDeque<(wire::Order, Uptime)>>,
    /// The results of finished commands, by node and command id. A node never runs a command twice.
    ended: BTreeMap<(u32, u64), OrderEnd>,
}

impl RaceModel {
    /// Creates a block that is listed on node 3. Node 1 has an unlisted replica, which is the one kept if there is an
    /// excess.
    fn new() -> Self {
        let mut world = World::new(&["/a", "/b", "/c"]);
        (world.auto_confirms, world.auto_verifies) = (false, false);
        let block = world.file("/f", 1, &[3]);
        Self {
            world,
            block,
            holders: BTreeSet::from([1, 3]),
            lists: BTreeMap::new(),
            changes: VecDeque::new(),
            orders: BTreeMap::new(),
            ended: BTreeMap::new(),
        }
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::List(node) => self.list(node),
            Step::Read(node) => self.read(node),
            Step::Tell(node) if self.holders.contains(&node) => self.world.store(self.block, node),
            Step::Tell(_) => {}
            Step::Disown(node) => {
                let replicas = vec![(NodeId(node), self.block, Generation(1))];
                self.world.event(Event::OrphanReplicas(replicas));
            }
            Step::Apply => _ = self.apply(),
            Step::Obey(node) => _ = self.obey(node),
            Step::SetReplication(replication) => {
                let path = "/f".to_owned();
                let command =
                    wire::SetReplicationCommand { path, replication, needs_replicas: false };
                self.world.apply(Change::SetReplication(command));
            }
            Step::Wait(secs) => self.world.advance_to(self.world.now + Duration::from_secs(secs)),
            Step::Register(node) => {
                self.lists.remove(&node);
                self.world.come_back(node);
            }
            Step::Restart => {
                self.lists.clear();
                self.changes.clear();
                self.orders.clear(); // Each node discards its pending commands when it registers.
                self.ended.clear();
                self.world.planner = RepairPlanner::new(LIMITS, self.world.now);
                (1..=3).for_each(|node| self.world.come_back(node));
            }
        }
        self.plan();
    }

    fn list(&mut self, node: u32) {
        let has_it = self.holders.contains(&node);
        let is_good = self.world.good(self.block).contains(&node);
        self.lists.insert(node, List { at: self.world.now, has_it, is_good });
    }

    /// Processes a node's block report like `BlockReports` does: a replica added after the report was requested does
    /// not count as missing.
    fn read(&mut self, node: u32) {
        let list = self.lists.remove(&node);
        let Some(list) = list.filter(|list| self.world.now < list.at + ANSWER_MAX) else { return };
        let is_good = self.world.good(self.block).contains(&node);
        if !list.has_it && list.is_good && is_good {
            let missing = Finding::Missing(self.block, Generation(1));
            self.world.event(Event::Found(NodeId(node), missing));
            return;
        }
        if list.has_it && !is_good {
            let unexpected = Finding::Unexpected(replica(self.block));
            self.world.event(Event::Found(NodeId(node), unexpected));
        }
        self.world.event(Event::BlockReportConfirmed { node: NodeId(node), at: list.at });
        self.world.confirm(NodeId(node));
    }

    fn apply(&mut self) -> bool {
        let change = self.changes.pop_front();
        change.map(|change| self.world.carry_out(change)).is_some()
    }

    fn obey(&mut self, node: u32) -> bool {
        let next = self.orders.entry(node).or_default().pop_front();
        let Some((wire::Order { order_id, kind, .. }, until)) = next else { return false };
        if let Some(end) = self.ended.get(&(node, order_id)).copied() {
            self.world.event(Event::Answered(NodeId(node), order_id, end));
            return true;
        }
        let mut end = OrderEnd::Done;
        match kind.filter(|_| self.world.now < until) {
            Some(order::Kind::Drop(drop)) => {
                if !drop.only_bad && self.holders.remove(&node) {
                    self.world.event(Event::Dropped(NodeId(node), self.block, Generation(1)));
                }
            }
            Some(order::Kind::Copy(copy)) if self.holders.contains(&node) => {
                let target = copy.targets[0].node_id;
                self.holders.insert(target);
                self.world.store(self.block, target);
            }
            Some(order::Kind::Verify(_)) if self.holders.contains(&node) => {}
            Some(order::Kind::Copy(_) | order::Kind::Verify(_)) | None => end = OrderEnd::Failed,
            Some(_) => {}
        }
        self.ended.insert((node, order_id), end);
        self.world.event(Event::Answered(NodeId(node), order_id, end));
        true
    }

    fn plan(&mut self) {
        for action in self.world.poll() {
            match action {
                Action::Propose(change) => self.changes.push_back(change),
                Action::Order(node, order) => {
                    let time = Duration::from_millis(u64::from(order.deadline_ms));
                    // The timeout starts when the command reaches the node, which may take up to `dead_after`.
                    let until = self.world.now + LIVENESS.dead_after + time;
                    self.orders.entry(node.0).or_default().push_back((order, until));
                }
            }
        }
        self.check();
    }

    /// Asserts that some node still has the block, and that no listed node is about to delete it.
    fn check(&self) {
        assert!(!self.holders.is_empty(), "nobody has it any more");
        let drops = |(order, until): &(wire::Order, Uptime)| match &order.kind {
            Some(order::Kind::Drop(drop)) => !drop.only_bad && self.world.now < *until,
            Some(_) | None => false,
        };
        for node in self.world.good(self.block) {
            let is_new = |(order, _): &&(wire::Order, Uptime)| {
                !self.ended.contains_key(&(node, order.order_id))
            };
            let mut orders = self.orders.get(&node).into_iter().flatten().filter(is_new);
            assert!(!orders.any(drops), "node {node} is in the set, and is to drop its replica");
        }
    }

    /// Delivers all reports, changes and commands promptly, until the state settles.
    fn settle(&mut self) {
        for _ in 0..150 {
            self.take(Step::Wait(1));
            for node in 1..=3 {
                self.list(node);
                self.read(node);
                self.plan();
            }
            while self.apply() {
                self.plan();
            }
            for node in 1..=3 {
                while self.obey(node) {
                    self.plan();
                }
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(doldam_test_support::cases(64)))]

    #[test]
    fn no_message_interleaving_leaves_a_deleted_replica_in_the_block_map(
        steps in prop::collection::vec(step(), 1..80),
    ) {
        let mut crossing = RaceModel::new();
        for step in steps {
            crossing.take(step);
        }
        crossing.settle();
        let block = crossing.world.block(crossing.block);
        prop_assert_eq!(block.good.len(), block.wanted as usize);
        prop_assert_eq!(crossing.world.good(crossing.block), crossing.holders);
    }
}
