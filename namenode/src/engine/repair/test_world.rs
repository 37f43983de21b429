//! A small cluster for tests: the real namespace in memory, the repair planner, and datanodes modeled as sets of
//! replicas. The test controls the clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use doldam_proto::digest::ChainingValue;
use doldam_proto::fingerprint::{Fingerprint, ReplicaId};
use doldam_proto::id::{BlockId, Generation, NodeId, NodeUuid};
use doldam_proto::wire;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{Command, Outcome, outcome};

use super::balance::moves::BalanceStatus;
use super::copy::budget::BudgetLimits;
use super::explain::Explanation;
use super::policy::pause::PauseLimits;
use super::{Action, Event, OrderEnd, PlannerContext, ProposalEnd, RepairLimits, RepairPlanner};
use crate::engine::cluster::capacity::Reserved;
use crate::engine::cluster::{
    Automation, Cluster, LivenessLimits, Load, Mode, NodeIdentity, Session, Transition, Uptime,
};
use crate::engine::features::FEATURE_LEVEL;
use crate::engine::namespace::apply;
use crate::engine::namespace::snapshot::tests::Counting;
use crate::engine::namespace::view::{self, Block};
use crate::engine::placement::SeededRng;
use crate::engine::tables::{MemoryTables, Table};

pub(super) const LIVENESS: LivenessLimits =
    LivenessLimits { suspect_after: Duration::from_secs(3), dead_after: Duration::from_secs(30) };
pub(super) const LIMITS: RepairLimits = RepairLimits {
    budget: BudgetLimits { copies_max: 2, bytes_max: 1 << 30 },
    pause: PauseLimits { share_percent: 50, nodes_min: 3, window: Duration::from_mins(10) },
    copy_timeout: Duration::from_secs(20),
    copy_rate_min: 1 << 20,
    bytes_per_sec: 0,
    tracked_max: 10_000,
};
pub(super) const VALUE: ChainingValue = ChainingValue([7; 32]);
pub(super) const LENGTH: u64 = 1000;
pub(super) const BLOCK_BYTES: u64 = 64 << 10;
const CLIENT: [u8; 16] = [1; 16];

pub(super) struct World {
    pub(super) now: Uptime,
    pub(super) tables: MemoryTables,
    pub(super) cluster: Cluster,
    pub(super) planner: RepairPlanner,
    pub(super) sessions: BTreeMap<NodeId, Session>,
    /// The free space of the nodes for which a test has overridden it.
    room: BTreeMap<NodeId, u64>,
    /// If set, nodes report their usage according to the metadata, on disks with space for 100 blocks of this length.
    measured_length: Option<u64>,
    /// Whether the block reports that the planner waits for are confirmed automatically. Otherwise the test must send
    /// them.
    pub(super) auto_confirms: bool,
    /// Whether the verifications for removals and of unlisted replicas succeed automatically. Otherwise
    /// [`poll`](Self::poll) returns their commands.
    pub(super) auto_verifies: bool,
    /// Whether all nodes report that they yield to clients.
    pub(super) has_clients: bool,
    /// The blocks whose replicas share one file on each node.
    pub(super) shared: BTreeSet<BlockId>,
    /// The feature level whose rules commands follow.
    pub(super) level: u32,
    /// The number of records that the planner has read while it was polled.
    pub(super) reads: usize,
    rng: SeededRng,
    sequence: u64,
}

impl World {
    /// Creates a cluster of live, confirmed nodes 1, 2, ... on these racks.
    pub(super) fn new(racks: &[&str]) -> Self {
        Self::with_limits(racks, LIMITS)
    }

    /// Like `new`, but with custom repair limits.
    pub(super) fn with_limits(racks: &[&str], limits: RepairLimits) -> Self {
        let mut world = Self {
            now: Duration::ZERO,
            tables: MemoryTables::new(),
            cluster: Cluster::new(LIVENESS, [], Duration::ZERO),
            planner: RepairPlanner::new(limits, Duration::ZERO),
            room: BTreeMap::new(),
            measured_length: None,
            auto_confirms: true,
            auto_verifies: true,
            has_clients: false,
            shared: BTreeSet::new(),
            sessions: BTreeMap::new(),
            level: FEATURE_LEVEL,
            reads: 0,
            rng: SeededRng::new(1),
            sequence: 0,
        };
        let cluster_id = vec![9; 16].into();
        world.apply(Change::Format(wire::FormatCommand { cluster_id, is_automatic: false }));
        for rack in racks {
            world.join(rack);
        }
        world.poll();
        world
    }

    pub(super) fn automate(&mut self, automation: Automation) {
        self.cluster = self.cluster.clone().with_automation(automation);
    }

    /// Adds a live, confirmed node on a host of its own.
    pub(super) fn join(&mut self, rack: &str) -> NodeId {
        self.join_on(rack, &format!("h{}", self.sessions.len() + 1))
    }

    /// Adds a live, confirmed node on a host that may run other nodes.
    pub(super) fn join_on(&mut self, rack: &str, host: &str) -> NodeId {
        let uuid = NodeUuid((self.sessions.len() as u128 + 1).to_be_bytes());
        let neighbors = self.cluster.nodes().filter(|node| node.identity.location().host == host);
        let address = format!("{host}:{}", neighbors.count() + 1);
        let change = Change::RegisterNode(wire::RegisterNodeCommand {
            node_uuid: uuid.0.to_vec().into(),
            address: address.clone(),
            rack: rack.to_owned(),
            ..Default::default()
        });
        let Some(outcome::Kind::RegisterNode(registered)) = self.apply(change).kind else {
            panic!("no node")
        };
        let id = NodeId(registered.node_id);
        let identity = NodeIdentity::new(id, uuid, address, rack.to_owned());
        self.register(identity);
        self.confirm(id);
        id
    }

    fn register(&mut self, identity: NodeIdentity) {
        let id = identity.id;
        let transitions = self.cluster.register(self.now, identity, "1".to_owned());
        self.tell(transitions);
        let session = self.cluster.open_stream(id).unwrap();
        self.sessions.insert(id, session);
        self.beat(id);
    }

    /// Registers the node again at its address, with a configured host.
    pub(super) fn move_to(&mut self, id: u32, host: &str) {
        let identity = self.cluster.node(NodeId(id)).unwrap().identity.clone();
        self.register(NodeIdentity { host: host.to_owned(), ..identity });
        self.confirm(NodeId(id));
    }

    /// Registers the node again and sends one heartbeat.
    pub(super) fn come_back(&mut self, id: u32) {
        let identity = self.cluster.node(NodeId(id)).unwrap().identity.clone();
        self.register(identity);
    }

    /// Registers the node again in another rack, and confirms its replicas.
    pub(super) fn move_to_rack(&mut self, id: u32, rack: &str) {
        let mut identity = self.cluster.node(NodeId(id)).unwrap().identity.clone();
        rack.clone_into(&mut identity.rack);
        self.register(identity);
        self.confirm(NodeId(id));
    }

    pub(super) fn confirm(&mut self, id: NodeId) {
        if self.cluster.confirm(id) {
            self.event(Event::NodeConfirmed(id));
        }
    }

    /// Sends one heartbeat from the node.
    pub(super) fn beat(&mut self, id: NodeId) {
        let load = self.load(id);
        let session = self.sessions[&id];
        let transition = self.cluster.heartbeat(self.now, id, session, load).unwrap();
        self.tell(transition);
    }

    /// Applies proposals and completes copies until the planner is idle.
    pub(super) fn settle(&mut self) {
        for _ in 0..100 {
            let actions = self.poll();
            if actions.is_empty() {
                return;
            }
            for change in proposals(&actions) {
                self.carry_out(change);
            }
            for (block, _, target) in copies(&actions) {
                self.store(BlockId(block), target);
            }
        }
        panic!("no end of actions");
    }

    fn load(&self, id: NodeId) -> Load {
        let capacity = self.measured_length.map_or(1 << 40, |length| 100 * length);
        let links = self.shared_on(id).len().saturating_sub(1) as u64;
        let used =
            self.measured_length.map_or(0, |length| (self.replicas_on(id.0) - links) * length);
        let room = if self.measured_length.is_some() { capacity - used } else { capacity / 2 };
        let available = self.room.get(&id).copied().unwrap_or(room);
        let yields_to_clients = self.has_clients;
        let shared = links * LENGTH;
        Load { capacity, used, shared, available, yields_to_clients, ..Load::default() }
    }

    fn shared_on(&self, node: NodeId) -> Vec<u64> {
        let held = self.shared.iter().filter(|block| self.block(**block).good.contains(&node));
        held.map(|block| block.0).collect()
    }

    /// Responds if `action` asks for shared replicas, with a list that covers two blocks. Returns whether it did.
    fn list_shared(&mut self, action: &Action) -> bool {
        let Action::Order(node, order) = action else { return false };
        let Some(wire::order::Kind::ListShared(list)) = order.kind else { return false };
        let first_block = list.first_block;
        let block_ids = self.shared_on(*node);
        let list = wire::SharedBlocks { first_block, end_block: first_block + 2, block_ids };
        self.cluster.note_shared(self.now, *node, vec![list]);
        true
    }

    /// Makes all nodes report their real usage, on disks with space for 100 blocks of `length` bytes.
    pub(super) fn measure_disks(&mut self, length: u64) {
        self.measured_length = Some(length);
        self.beat_all();
    }

    pub(super) fn beat_all(&mut self) {
        for id in self.live() {
            self.beat(id);
        }
    }

    /// Sets the free space that the node reports.
    pub(super) fn set_room(&mut self, node: u32, bytes: u64) {
        self.room.insert(NodeId(node), bytes);
        self.beat(NodeId(node));
    }

    /// Sets the node's admin state.
    pub(super) fn set_mode(&mut self, node: u32, mode: Mode) {
        let transition = self.cluster.set_mode(NodeId(node), mode);
        self.tell(transition);
    }

    /// Returns the number of good replicas that the metadata lists for a node.
    pub(super) fn replicas_on(&self, node: u32) -> u64 {
        view::replica_sum(&self.tables, NodeId(node)).unwrap().count
    }

    /// Returns the planner's explanation of why a block is waiting.
    pub(super) fn explain(&self, block: BlockId) -> Option<Explanation> {
        let reserved = Reserved::default();
        let around =
            PlannerContext { cluster: &self.cluster, reserved: &reserved, tables: &self.tables };
        self.planner.explain(self.now, block, &around).unwrap()
    }

    pub(super) fn explain_waiting(&self, count: usize) -> Vec<Explanation> {
        let reserved = Reserved::default();
        let around =
            PlannerContext { cluster: &self.cluster, reserved: &reserved, tables: &self.tables };
        self.planner.explain_waiting(self.now, count, &around).unwrap()
    }

    pub(super) fn balance(&self) -> BalanceStatus {
        self.planner.balance_status(self.now, &self.cluster)
    }

    /// Closes the node's heartbeat stream.
    pub(super) fn lose(&mut self, id: u32) {
        let id = NodeId(id);
        let transition = self.cluster.stream_closed(self.now, id, self.sessions[&id]);
        self.tell(transition);
    }

    /// Advances the clock, and sends a heartbeat from each live node.
    pub(super) fn advance_to(&mut self, now: Uptime) {
        self.now = now;
        for id in self.live() {
            self.beat(id);
        }
        let transitions = self.cluster.tick(now);
        self.tell(transitions);
    }

    pub(super) fn live(&self) -> Vec<NodeId> {
        let live = self.cluster.nodes().filter(|node| node.standing().is_live());
        live.map(|node| node.identity.id).collect()
    }

    pub(super) fn tell(&mut self, transitions: impl IntoIterator<Item = Transition>) {
        for transition in transitions {
            let event = match transition {
                Transition::Registered(node) => Event::NodeRegistered(node),
                Transition::Live(node) => Event::NodeLive(node),
                Transition::Suspect(node) => Event::NodeSuspect(node),
                Transition::Dead(node) => Event::NodeDead(node),
                Transition::ModeChanged(node) | Transition::MaintenanceOver(node, _) => {
                    Event::ModeChanged(node)
                }
                Transition::CloseStream(..) => continue,
            };
            self.event(event);
        }
    }

    pub(super) fn event(&mut self, event: Event) {
        let reserved = Reserved::default();
        let around =
            PlannerContext { cluster: &self.cluster, reserved: &reserved, tables: &self.tables };
        self.planner.handle_event(self.now, event, &around).unwrap();
    }

    /// Polls the planner until it has no more work, and returns all its actions.
    pub(super) fn poll(&mut self) -> Vec<Action> {
        let reserved = Reserved::default();
        let mut actions = Vec::new();
        loop {
            let counting = Counting { tables: &self.tables, seen: 0.into() };
            let around =
                PlannerContext { cluster: &self.cluster, reserved: &reserved, tables: &counting };
            let slice = self.planner.poll_actions(self.now, &around, &mut self.rng).unwrap();
            self.reads += counting.seen.get();
            let is_done = slice.is_empty() && !self.planner.has_backlog();
            for action in slice {
                if !(self.list_shared(&action)
                    || (self.auto_verifies && self.pass_verification(&action)))
                {
                    actions.push(action);
                }
            }
            if is_done && !(self.auto_confirms && self.show_awaited()) {
                return actions;
            }
        }
    }

    /// Reports success if `action` verifies a replica that is unlisted or is to remain. Returns whether it did.
    fn pass_verification(&mut self, action: &Action) -> bool {
        let [(block, node, order)] = verifications(std::slice::from_ref(action))[..] else {
            return false;
        };
        let (block, node) = (self.block(BlockId(block)), NodeId(node));
        let is_routine = !(block.good.contains(&node) || block.bad.contains(&node))
            || self
                .planner
                .parts
                .replication
                .replicas
                .pending_removals
                .unverified(block.id)
                .contains(&node);
        if is_routine {
            self.event(Event::Answered(node, order, OrderEnd::Done));
        }
        is_routine
    }

    /// Confirms a block report for each live node that the planner is waiting for. Returns whether there were any.
    fn show_awaited(&mut self) -> bool {
        let mut awaited = self.live();
        awaited.retain(|node| self.planner.awaits(*node));
        for node in &awaited {
            self.event(Event::BlockReportConfirmed { node: *node, at: self.now });
        }
        !awaited.is_empty()
    }

    /// Applies a change, and sends the planner the same events as the real driver would.
    pub(super) fn apply(&mut self, change: Change) -> Outcome {
        self.try_apply(change).unwrap()
    }

    fn try_apply(&mut self, change: Change) -> Result<Outcome, doldam_proto::FsError> {
        self.sequence += 1;
        let sequence = self.sequence;
        let request = wire::RequestId {
            client_id: CLIENT.to_vec().into(),
            sequence,
            answered_below: sequence,
            ignores_quotas: false,
            fence: None,
        };
        let command = Command {
            time_ms: 1,
            level: self.level,
            request: Some(request),
            change: Some(change),
            ..Command::default()
        };
        let applied = apply(&self.tables, &command).unwrap();
        let outcome = applied.outcome?;
        let is_in_debt = |block: &&u64| {
            applied.changes.get(Table::Misreplicated, &block.to_be_bytes()).is_some()
        };
        let touched = outcome.touched_blocks.iter().filter(is_in_debt);
        let touched = touched.chain(&outcome.late_commits);
        let touched: Vec<BlockId> = touched.copied().map(BlockId).collect();
        self.tables.apply_changes(applied.changes);
        if !touched.is_empty() {
            self.event(Event::BlocksChanged(touched));
        }
        let is_own =
            !matches!(command.change, Some(Change::AddReplica(_) | Change::RemoveReplica(_)));
        if is_own && !outcome.dropped.is_empty() {
            let dropped = outcome.dropped.iter().map(|replica| {
                let generation = Generation(replica.generation);
                (NodeId(replica.node_id), BlockId(replica.block_id), generation)
            });
            self.event(Event::OrphanReplicas(dropped.collect()));
        }
        Ok(outcome)
    }

    /// Applies a proposed change, and reports the result to the planner.
    pub(super) fn carry_out(&mut self, change: Change) -> ProposalEnd {
        let end = match self.try_apply(change.clone()) {
            Ok(Outcome { kind: Some(outcome::Kind::Replica(replica)), .. }) if !replica.changed => {
                ProposalEnd::Unchanged
            }
            Ok(_) => ProposalEnd::Changed,
            Err(_) => ProposalEnd::Refused,
        };
        self.event(Event::Proposed(change, end));
        end
    }

    /// Creates a closed file with one block on these nodes.
    pub(super) fn file(&mut self, path: &str, wanted: u32, nodes: &[u32]) -> BlockId {
        let created = self.apply(Change::Create(wire::CreateCommand {
            path: path.to_owned(),
            replication: wanted,
            block_bytes: BLOCK_BYTES,
            durability: wire::Durability::All as i32,
            allocate_first: true,
            first_targets: nodes.to_vec(),
            ..wire::CreateCommand::default()
        }));
        let Some(outcome::Kind::Create(created)) = created.kind else { panic!("no file") };
        let commit = wire::BlockCommit {
            block_id: created.block_id,
            generation: created.generation,
            length: LENGTH,
            chaining_value: VALUE.to_bytes(),
            root_value: vec![8; 32].into(),
            node_ids: nodes.to_vec(),
        };
        self.apply(Change::Complete(wire::CompleteCommand {
            inode_id: created.inode_id,
            length: LENGTH,
            commits: vec![commit],
            object: None,
            update: None,
        }));
        BlockId(created.block_id)
    }

    pub(super) fn block(&self, id: BlockId) -> Block {
        view::block(&self.tables, id).unwrap().unwrap()
    }

    /// Returns the ids of the nodes with a good replica of the block.
    pub(super) fn good(&self, id: BlockId) -> BTreeSet<u32> {
        self.block(id).good.iter().map(|node| node.0).collect()
    }

    /// Reports that `node` has stored a copy of the block.
    pub(super) fn store(&mut self, block: BlockId, node: u32) {
        self.event(Event::Stored(NodeId(node), replica(block), VALUE));
    }
}

pub(super) fn replica(block: BlockId) -> ReplicaId {
    ReplicaId { block, generation: Generation(1), length: LENGTH }
}

/// Returns the set hash and the number of these replicas, as a heartbeat would report them.
pub(super) fn sum<'a>(blocks: impl IntoIterator<Item = &'a BlockId>) -> (Fingerprint, u64) {
    let (mut sum, mut count) = (Fingerprint::default(), 0);
    for block in blocks {
        sum.add(&replica(*block));
        count += 1;
    }
    (sum, count)
}

/// Returns the copy commands in `actions`, as (block, source, target).
pub(super) fn copies(actions: &[Action]) -> Vec<(u64, u32, u32)> {
    let copy = |action: &Action| match action {
        Action::Order(source, wire::Order { kind: Some(wire::order::Kind::Copy(copy)), .. }) => {
            Some((copy.block_id, source.0, copy.targets[0].node_id))
        }
        Action::Order(..) | Action::Propose(_) => None,
    };
    actions.iter().filter_map(copy).collect()
}

/// Returns the deletion commands in `actions`, as (block, node).
pub(super) fn drops(actions: &[Action]) -> Vec<(u64, u32)> {
    let drop = |action: &Action| match action {
        Action::Order(node, wire::Order { kind: Some(wire::order::Kind::Drop(drop)), .. }) => {
            Some((drop.block_id, node.0))
        }
        Action::Order(..) | Action::Propose(_) => None,
    };
    actions.iter().filter_map(drop).collect()
}

/// Returns the verification commands in `actions`, as (block, node, id of the command).
pub(super) fn verifications(actions: &[Action]) -> Vec<(u64, u32, u64)> {
    let verify = |action: &Action| match action {
        Action::Order(
            node,
            wire::Order { order_id, kind: Some(wire::order::Kind::Verify(verify)), .. },
        ) => Some((verify.block_id, node.0, *order_id)),
        Action::Order(..) | Action::Propose(_) => None,
    };
    actions.iter().filter_map(verify).collect()
}

/// Returns the cancellations in `actions`, as (id of the copy command, source).
pub(super) fn cancelled(actions: &[Action]) -> Vec<(u64, u32)> {
    let cancel = |action: &Action| match action {
        Action::Order(node, wire::Order { kind: Some(wire::order::Kind::Cancel(cancel)), .. }) => {
            Some((cancel.copy_order_id, node.0))
        }
        Action::Order(..) | Action::Propose(_) => None,
    };
    actions.iter().filter_map(cancel).collect()
}

/// Returns the proposed changes in `actions`.
pub(super) fn proposals(actions: &[Action]) -> Vec<Change> {
    let change = |action: &Action| match action {
        Action::Propose(change) => Some(change.clone()),
        Action::Order(..) => None,
    };
    actions.iter().filter_map(change).collect()
}
