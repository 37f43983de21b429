//! The repair planner: decides which replicas are copied, verified and deleted.
//!
//! [`RepairPlanner`] takes events ([`handle_event`](RepairPlanner::handle_event)) and returns actions
//! ([`poll_actions`](RepairPlanner::poll_actions)), in any order, with a monotonic time. It reads the state but never
//! changes it: it proposes changes, and receives their results ([`Event::Proposed`]). It stores nothing. The durable
//! state and the block reports recover whatever a restart or a full queue loses.
//!
//! [`policy`] and [`balance`] decide what a block needs besides its number of replicas. [`explain`] says why it waits.
//!
//! Guarantees:
//!
//! * A copy comes only from a live node, and the limits per node hold.
//! * A replica is deleted only after its removal from the block's locations is durable, and only while enough others
//!   are known to exist.
//! * A good replica is removed only after the others were confirmed ([`replica_set::pending_removals`]).
//! * No replica is added while it may still be deleted ([`replica_set::pending_additions`]).

pub mod assess;
pub mod balance;
pub mod copy;
mod disputes;
mod events;
pub mod explain;
mod plan;
pub mod policy;
mod proposal_results;
pub mod replica_set;
pub mod scan;
pub mod under_replicated;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use doldam_proto::digest::ChainingValue;
use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{Order, order};

use self::assess::Assessment;
use self::balance::moves::{Balancing, Move};
use self::copy::budget::{Budget, BudgetLimits, Resource};
use self::copy::progress::{Copied, Progress};
use self::copy::task::{CopyTask, Tasks};
use self::copy::throttle::RateLimiter;
use self::policy::maintenance;
use self::policy::pause;
use self::policy::pause::PauseLimits;
use self::policy::rack_repair::TopologyWatch;
use self::replica_set::deletions::{DELETIONS_PENDING_MAX, Deletions, Verifications};
use self::replica_set::over_replicated::Removal;
use self::replica_set::pending_additions::PendingAdditions;
use self::replica_set::pending_removals::PendingRemovals;
use self::scan::{PassSlice, Scans};
use self::under_replicated::RepairQueue;
use super::cluster::block_report::Finding;
use super::cluster::capacity::Reserved;
use super::cluster::{Cluster, Node, Uptime};
use super::namespace::view::{self, Block};
use super::placement::SeededRng;
use super::tables::{StoreError, Tables};

/// Settings of repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepairLimits {
    /// What each node may copy at once.
    pub budget: BudgetLimits,
    /// When repair holds still.
    pub pause: PauseLimits,
    /// Time for any copy, besides the time for its bytes.
    pub copy_timeout: Duration,
    /// Bytes per second below which a copy is given up.
    pub copy_rate_min: u64,
    /// Bytes per second of all copies together; 0 is no limit.
    pub bytes_per_sec: u64,
    /// Blocks that are tracked at the most.
    pub tracked_max: usize,
}

/// What happened.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// The node is there: live, or live again.
    NodeLive(NodeId),
    /// Its connection closed or it fell silent.
    NodeSuspect(NodeId),
    /// It counts as lost.
    NodeDead(NodeId),
    /// An administrator decided something about it, or a maintenance is over.
    ModeChanged(NodeId),
    /// Blocks are to be moved until every node is as near to the mean.
    BalanceStarted {
        /// How far a node's used share may be from the mean, in millionths.
        threshold_ppm: u64,
        /// Limit of all moves together; 0 is none.
        bytes_per_sec: u64,
    },
    /// No more moves are to be started.
    BalanceStopped,
    /// An administrator ended the repair pause.
    RepairResumed,
    /// It registered: orders it had are void, except that it may still drop what it was told to.
    NodeRegistered(NodeId),
    /// What it holds was compared with the state.
    NodeConfirmed(NodeId),
    /// It has all that it was listed with when it was asked.
    BlockReportConfirmed {
        /// Which.
        node: NodeId,
        /// When it was asked.
        at: Uptime,
    },
    /// Blocks whose replicas, or their wanted number, changed.
    BlocksChanged(Vec<BlockId>),
    /// More blocks were touched than could be told.
    Overflowed,
    /// These replicas are nobody's, and the change that made them so is durable.
    OrphanReplicas(Vec<(NodeId, BlockId, Generation)>),
    /// The node says that it has stored a replica.
    Stored(NodeId, ReplicaId, ChainingValue),
    /// The node says that it no longer has a replica.
    Dropped(NodeId, BlockId, Generation),
    /// The node has the start of a block that nobody is writing there any more.
    Open(NodeId, BlockId, Generation),
    /// The node found its own replica bad and put it aside.
    Bad(NodeId, BlockId, Generation),
    /// The node holds a quarantined replica that matches its own sidecar, which has this hash.
    Intact(NodeId, ReplicaId, ChainingValue),
    /// A reader says that the replica on this node is bad.
    Suspected(NodeId, BlockId, Generation),
    /// The inventory of the node shows something.
    Found(NodeId, Finding),
    /// The node finished an order, or failed at it.
    Answered(NodeId, u64, OrderEnd),
    /// A change that was proposed is applied and durable, or was refused.
    Proposed(Change, ProposalEnd),
}

/// How an order ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OrderEnd {
    /// As ordered.
    Done,
    /// It could not be done.
    Failed,
    /// It could not be sent: its node never heard of it.
    Unsent,
}

/// How a proposal ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProposalEnd {
    /// The state changed by it.
    Changed,
    /// There was nothing to change.
    Unchanged,
    /// It was refused, or the namenode had too much to do.
    Refused,
}

/// What to do.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Give the node this order, once the state the planner has read is durable.
    Order(NodeId, Order),
    /// Journal and apply this change, and tell the planner how it ended.
    Propose(Change),
}

/// What the planner sees of the world.
#[derive(Clone, Copy)]
pub struct PlannerContext<'a> {
    /// The datanodes.
    pub cluster: &'a Cluster,
    /// Room promised to writers.
    pub reserved: &'a Reserved,
    /// The durable state, or one that is about to be.
    pub tables: &'a dyn Tables,
}

/// Figures for reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RepairStats {
    /// Conditions of the blocks that are tracked.
    pub counts: under_replicated::Counts,
    /// Copies under way.
    pub running: usize,
    /// Blocks that wait.
    pub waiting: usize,
    /// Drops that wait.
    pub drops_waiting: usize,
    /// So many nodes are missing that nothing is copied.
    pub paused: bool,
    /// Bytes of copies that tracked blocks need.
    pub todo_bytes: u64,
    /// Confirmed copies since the start.
    pub copied: Copied,
    /// Copies that failed since the start.
    pub failures: u64,
    /// Copies under way to balance.
    pub moves_running: usize,
    /// Blocks whose replicas all agree with each other and disagree with the metadata.
    pub disputed: usize,
}

/// See the module.
#[derive(Debug)]
pub struct RepairPlanner {
    limits: RepairLimits,
    queue: RepairQueue,
    tasks: Tasks,
    budget: Budget,
    drops: Deletions,
    pending_additions: PendingAdditions,
    verifications: Verifications,
    scans: Scans,
    pending_removals: PendingRemovals,
    disputes: disputes::Disputes,
    /// Removals that were proposed, one for a block at most.
    removing: BTreeMap<BlockId, Removal>,
    /// Replicas said to be lost or bad, whose change of the set is under way: nothing may rest on them.
    doubted: BTreeSet<(BlockId, NodeId, SuspectedFault)>,
    /// Last failed pair of source and target per block, for the next attempt to choose others.
    failed: BTreeMap<BlockId, (NodeId, NodeId)>,
    /// Targets of copies that broke, which keep what came for a while: the next attempt goes there, once.
    resumable: BTreeMap<BlockId, NodeId>,
    actions: Vec<Action>,
    last_order: u64,
    paused: bool,
    pace: RateLimiter,
    progress: Progress,
    failures: u64,
    topology: TopologyWatch,
    /// Whether the datanodes that accept replicas may have changed since the last update of `topology`.
    topology_changed: bool,
    balancing: Option<Balancing>,
    /// Blocks being moved, and those whose move the figures of the nodes may not show yet.
    moves: BTreeMap<BlockId, Move>,
}

/// What a replica in a set is said to be, and so what change of the set is under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SuspectedFault {
    /// Not there: it is to leave the set.
    Lost,
    /// Bad: it is to be marked so.
    Bad,
}

/// Blocks looked at in one call.
const SLICE_BLOCKS: usize = 128;
/// Ready blocks planned in one call.
const PLANNED_MAX: usize = 256;
/// Drops handed out in one call.
const DROPS_AT_ONCE: usize = 1024;
/// Time for a drop or a verification.
const SHORT_ORDER_TIMEOUT: Duration = Duration::from_mins(1);

impl RepairPlanner {
    /// Starts without knowledge: it looks at all debts first.
    pub fn new(limits: RepairLimits, now: Uptime) -> Self {
        Self {
            limits,
            queue: RepairQueue::new(limits.tracked_max),
            tasks: Tasks::default(),
            budget: Budget::new(limits.budget),
            drops: Deletions::default(),
            pending_additions: PendingAdditions::default(),
            verifications: Verifications::default(),
            scans: Scans::new(now),
            pending_removals: PendingRemovals::default(),
            disputes: disputes::Disputes::default(),
            removing: BTreeMap::new(),
            doubted: BTreeSet::new(),
            failed: BTreeMap::new(),
            resumable: BTreeMap::new(),
            actions: Vec::new(),
            last_order: 0,
            paused: false,
            pace: RateLimiter::new(limits.bytes_per_sec),
            progress: Progress::default(),
            failures: 0,
            topology: TopologyWatch::default(),
            topology_changed: true,
            balancing: None,
            moves: BTreeMap::new(),
        }
    }

    /// What is to be done at `now`. Does a bounded amount of work: call again at once while
    /// [`has_backlog`](Self::has_backlog), else at the next event or tick.
    ///
    /// # Errors
    /// If the store fails.
    pub fn poll_actions(
        &mut self,
        now: Uptime,
        around: &PlannerContext<'_>,
        rng: &mut SeededRng,
    ) -> Result<Vec<Action>, StoreError> {
        self.give_up_overdue(now, around)?;
        let has_stream = |node| around.cluster.node(node).is_some_and(Node::has_stream);
        for block in self.drops.expire(now, has_stream) {
            self.queue.unpark(block); // Its node may take it again.
        }
        self.pending_additions.expire(now);
        self.queue.unpark_due(now);
        self.update_pause(now, around.cluster);
        self.unblock(now);
        if std::mem::take(&mut self.topology_changed) && self.topology.update(around.cluster) {
            self.scans.start_placement();
        }
        if self.queue.take_overflowed() {
            self.scans.start_debts();
        }
        let slice = self.scans.next_slice(now, SLICE_BLOCKS, &self.queue, around.tables)?;
        for block in slice.tracked {
            self.queue.unpark(block);
            self.consider(block, around)?;
        }
        for block in slice.found {
            self.consider(block, around)?;
        }
        if let Some(pass) = slice.leaving {
            let needy = self.consider_pass(&pass, around)?;
            self.scans.passed(now, &pass, needy);
        }
        if self.paused {
            if self.pending_removals.clear() {
                self.scans.start_tracked();
            }
        } else {
            for _ in 0..PLANNED_MAX {
                let Some(block) = self.pending_removals.due(now) else { break };
                self.plan(now, block, around, rng)?;
            }
            for _ in 0..PLANNED_MAX {
                let Some(block) = self.queue.pop_ready() else { break };
                self.plan(now, block, around, rng)?;
            }
        }
        self.hand_out_drops(now, around)?;
        self.balance(now, around)?;
        Ok(std::mem::take(&mut self.actions))
    }

    /// Whether another call of [`poll_actions`](Self::poll_actions) has something to do at once.
    pub fn has_backlog(&self) -> bool {
        let has_plans = self.queue.has_ready() || self.pending_removals.has_news();
        self.scans.has_work() || (!self.paused && has_plans)
    }

    /// Whether something waits for the node to be asked what it holds, and for [`Event::BlockReportConfirmed`].
    pub fn awaits(&self, node: NodeId) -> bool {
        self.pending_removals.awaits(node)
    }

    /// Blocks are ready for which there is room again. All that wait to lose a replica share the room for partings, and
    /// with what is ready already: else many would be planned only to wait again.
    fn unblock(&mut self, now: Uptime) {
        let hands = self.queue.hands();
        let losing = hands.iter().filter(|hand| matches!(hand, Resource::Deletions(_))).count();
        let left = self.pending_removals.room().saturating_sub(self.queue.ready());
        let share = left.div_ceil(losing.max(1));
        for hand in hands {
            let room = self.room(now, hand);
            let is_shared = matches!(hand, Resource::Deletions(_));
            self.queue.unblock(hand, if is_shared { room.min(share) } else { room });
        }
    }

    /// How many of the blocks that wait for this may be planned now.
    fn room(&self, now: Uptime, hand: Resource) -> usize {
        match hand {
            Resource::RateLimiter if !self.pace.may_start(now) => 0,
            // What leaves its set is to be dropped soon after, for what the others showed grows old.
            Resource::Deletions(node) => {
                let drops = DELETIONS_PENDING_MAX.saturating_sub(self.drops.pending(node));
                drops.min(self.pending_removals.room()).min(PLANNED_MAX)
            }
            Resource::Sends(_) | Resource::Receives(_) | Resource::RateLimiter => {
                self.budget.room(hand)
            }
        }
    }

    /// Figures for reports.
    pub fn stats(&self) -> RepairStats {
        RepairStats {
            counts: self.queue.counts(),
            running: self.tasks.len(),
            waiting: self.queue.waiting(),
            drops_waiting: self.drops.waiting(),
            paused: self.paused,
            todo_bytes: self.queue.todo_bytes(),
            copied: self.progress.total(),
            failures: self.failures,
            moves_running: self.moves_running(),
            disputed: self.disputed_blocks().len(),
        }
    }

    /// Blocks of `node`, which is in maintenance, that had too few live replicas elsewhere when they were last gone
    /// through; `None` if that is not known yet.
    pub fn left_on(&self, node: NodeId) -> Option<u64> {
        self.scans.left_on(node)
    }

    /// Copies under way, the oldest first.
    pub fn copies(&self) -> impl Iterator<Item = &CopyTask> {
        self.tasks.iter()
    }

    /// How many tracked blocks have how many live good replicas, of those that have too few.
    pub fn at_risk(&self) -> &BTreeMap<usize, u64> {
        self.queue.at_risk()
    }

    /// What was confirmed, and how fast.
    pub fn progress(&self) -> &Progress {
        &self.progress
    }

    /// When it holds still, and how fast it may copy.
    pub fn limits(&self) -> &RepairLimits {
        &self.limits
    }

    /// An order with the next id.
    pub fn order(&mut self, kind: order::Kind, timeout: Duration) -> Order {
        self.last_order += 1;
        let deadline_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        Order { order_id: self.last_order, deadline_ms, kind: Some(kind) }
    }

    fn update_pause(&mut self, now: Uptime, cluster: &Cluster) {
        self.paused = pause::is_paused(cluster, &self.limits.pause, now);
    }

    /// Looks at blocks of a node that is draining or in maintenance; how many of them still need a copy.
    fn consider_pass(
        &mut self,
        pass: &PassSlice,
        around: &PlannerContext<'_>,
    ) -> Result<u64, StoreError> {
        let cluster = around.cluster;
        let is_confirmed = |id: &NodeId| cluster.node(*id).is_some_and(|node| node.confirmed);
        let needs = |block: &Block| {
            let mut assessment = Assessment::of(block, cluster);
            // The node may be stopped when nothing needs a copy. So what others may have lost does not count.
            assessment.live.retain(is_confirmed);
            assessment.live.is_empty() || maintenance::copies_needed(&assessment) > 0
        };
        let mut needy = 0;
        for id in &pass.blocks {
            self.consider(*id, around)?;
            let block = view::block(around.tables, *id)?.filter(|block| !block.unlinked);
            needy += u64::from(block.as_ref().is_some_and(needs));
        }
        Ok(needy)
    }
}

#[cfg(test)]
mod convergence_test;
#[cfg(test)]
mod hosts_test;
#[cfg(test)]
mod open_part_test;
#[cfg(test)]
mod operations_test;
#[cfg(test)]
mod replica_races_test;
#[cfg(test)]
mod test_world;
#[cfg(test)]
mod tests;
