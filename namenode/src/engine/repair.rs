//! The repair planner: decides which replicas are copied, verified and deleted.
//!
//! [`RepairPlanner`] takes events ([`handle_event`](RepairPlanner::handle_event)) and returns actions
//! ([`poll_actions`](RepairPlanner::poll_actions)), in any order, with a monotonic time. It reads the metadata but
//! never changes it: it proposes changes, and receives their results ([`Event::Proposed`]). It persists nothing. Work
//! that is lost to a restart or a full queue is found again by a [`survey`] of the metadata, or by the block reports.
//!
//! A *copy* is the transfer of a replica to another datanode. A *removal* takes a replica out of its block's locations
//! in the metadata, and a *deletion* makes the datanode delete it.
//!
//! [`policy`] and [`balance`] decide which copies a block needs besides reaching its replication factor. [`explain`]
//! reports why a block is waiting. [`erasure`] converts files to stripes and back, and repairs stripes.
//!
//! Guarantees:
//!
//! - A copy comes only from a live node, and the limits per node hold.
//! - A replica is deleted only after its removal from the block's locations is durable, and only while enough others
//!   are known to exist.
//! - A good replica is removed only after the others were verified ([`replica_set::pending_removals`]).
//! - A replica that only a block report mentions counts only after it was verified.
//! - No replica is added while it may still be deleted ([`replica_set::pending_additions`]).

pub mod assess;
pub mod balance;
pub mod copy;
pub(crate) mod crowded_index;
mod disputes;
pub mod erasure;
pub mod explain;
pub mod overflow;
pub mod policy;
pub mod replica_probe;
pub mod replica_set;
mod replication;
pub mod retirement;
pub mod scan;
pub mod survey;
pub mod tally;
pub mod under_replicated;
mod upcoming;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use doldam_proto::digest::ChainingValue;
use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{Order, order};
use doldam_runtime::limit::Limit;
use doldam_runtime::planted::{Safeguard, is_off};

use self::balance::automatic::Schedule;
use self::balance::moves::{Balancing, Move};
use self::copy::budget::{Budget, BudgetLimits, Resource};
use self::copy::progress::{Copied, Progress};
use self::copy::task::{CopyTask, Tasks};
use self::copy::throttle::RateLimiter;
use self::erasure::convert::Conversions;
use self::erasure::scan::FileScan;
use self::policy::pause;
use self::policy::pause::PauseLimits;
use self::policy::rack_repair::TopologyWatch;
use self::replica_set::deletions::{DELETIONS_PENDING_MAX, Deletions};
use self::replica_set::over_replicated::Removal;
use self::replica_set::pending_additions::PendingAdditions;
use self::replica_set::pending_removals::PendingRemovals;
use self::replica_set::verifications::Verifications;
use self::scan::Scans;
use self::survey::Surveys;
use self::tally::{Counts, Tally};
use self::under_replicated::RepairQueue;
use super::cluster::block_report::Finding;
use super::cluster::capacity::Reserved;
use super::cluster::{Cluster, Node, Uptime};
use super::placement::SeededRng;
use super::records::meta;
use super::tables::{StoreError, Tables};

/// The settings of re-replication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepairLimits {
    /// The limits on concurrent copies per datanode.
    pub budget: BudgetLimits,
    /// The conditions under which a mass outage pauses repair.
    pub pause: PauseLimits,
    /// The base timeout of a copy. The time to transfer the block at `copy_rate_min` is added to it.
    pub copy_timeout: Duration,
    /// The slowest transfer rate that the copy timeout allows for, in bytes per second.
    pub copy_rate_min: u64,
    /// The cluster-wide rate limit of copies, in bytes per second; 0 means unlimited.
    pub bytes_per_sec: u64,
    /// The capacity of the repair queue; see [`under_replicated`].
    pub tracked_max: usize,
}

/// An input to the repair and lease recovery planners.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// The datanode became live.
    NodeLive(NodeId),
    /// The datanode disconnected or stopped sending heartbeats.
    NodeSuspect(NodeId),
    /// The datanode was declared dead.
    NodeDead(NodeId),
    /// The datanode's admin state was changed, or its maintenance period expired.
    ModeChanged(NodeId),
    /// An administrator started the balancer, which moves blocks until every node's utilization is near the mean.
    BalanceStarted {
        /// How far a node's utilization may be from the mean, in parts per million.
        threshold_ppm: u64,
        /// The cluster-wide rate limit of balancer moves, in bytes per second; 0 means unlimited.
        bytes_per_sec: u64,
    },
    /// An administrator stopped the balancer. No further moves are started.
    BalanceStopped,
    /// An administrator turned automatic balancing on or off.
    AutoBalanceSet(bool),
    /// An administrator ended the repair pause.
    RepairResumed,
    /// An erasure coding policy was set or removed.
    ErasurePolicyChanged,
    /// The datanode registered. Earlier commands to it are void, except that it may still run earlier deletions.
    NodeRegistered(NodeId),
    /// The datanode's first block report since it registered was reconciled with the metadata.
    NodeConfirmed(NodeId),
    /// A block report showed that the datanode has all replicas that were recorded for it when the report was
    /// requested.
    BlockReportConfirmed {
        /// The datanode that sent the report.
        node: NodeId,
        /// When the report was requested.
        at: Uptime,
    },
    /// The locations or the replication factor of these blocks changed.
    BlocksChanged(Vec<BlockId>),
    /// More blocks changed than could be queued for the planner, so it must rescan the metadata.
    Overflowed,
    /// These replicas no longer belong to any block, and the change that released them is durable.
    OrphanReplicas(Vec<(NodeId, BlockId, Generation)>),
    /// The datanode reported that it has stored a replica.
    Stored(NodeId, ReplicaId, ChainingValue),
    /// The datanode reported that it no longer has a replica.
    Dropped(NodeId, BlockId, Generation),
    /// The datanode has an unfinished replica that no writer is using.
    Open(NodeId, BlockId, Generation),
    /// The datanode found its replica corrupt and quarantined it.
    Bad(NodeId, BlockId, Generation),
    /// The datanode has a quarantined replica that turned out to match its own checksum file. Includes the block hash
    /// from that file.
    Intact(NodeId, ReplicaId, ChainingValue),
    /// A reader reported the replica on this datanode as corrupt.
    Suspected(NodeId, BlockId, Generation),
    /// The datanode's block report differs from the metadata.
    Found(NodeId, Finding),
    /// The datanode command with this id has ended.
    Answered(NodeId, u64, OrderEnd),
    /// A proposed change was applied durably, or was rejected.
    Proposed(Change, ProposalEnd),
}

/// The result of a datanode command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OrderEnd {
    /// The command succeeded.
    Done,
    /// The command failed on the datanode.
    Failed,
    /// The command could not be sent, so the datanode never received it.
    Unsent,
}

/// The result of a proposed metadata change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProposalEnd {
    /// The change modified the state.
    Changed,
    /// The change was accepted, but had no effect.
    Unchanged,
    /// The change was rejected, or the namenode was overloaded.
    Refused,
}

/// Work that a planner requests from the control loop.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Send this command to the datanode, once the state that the planner has read is durable.
    Order(NodeId, Order),
    /// Journal and apply this change, and report the result to the planner.
    Propose(Change),
}

/// The read-only state that the planner consults.
#[derive(Clone, Copy)]
pub struct PlannerContext<'a> {
    /// The namenode's view of the datanodes.
    pub cluster: &'a Cluster,
    /// The disk space reserved for blocks that are being written.
    pub reserved: &'a Reserved,
    /// The metadata. It may include changes that are not durable yet.
    pub tables: &'a dyn Tables,
}

/// Re-replication statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RepairStats {
    /// The numbers of under-replicated, missing and corrupt blocks.
    pub counts: Counts,
    /// The number of copies in progress.
    pub running: usize,
    /// The number of blocks waiting for a copy or a removal.
    pub waiting: usize,
    /// The number of queued replica deletions.
    pub drops_waiting: usize,
    /// The same without the slowest third of the live datanodes, which must not delay the deletions of the others.
    pub drops_backlog: usize,
    /// Whether repair is paused because too many datanodes went offline together.
    pub paused: bool,
    /// The total bytes that still need to be copied.
    pub todo_bytes: u64,
    /// The copies completed since the planner started.
    pub copied: Copied,
    /// The number of copies that failed since the planner started.
    pub failures: u64,
    /// The number of balancer moves in progress.
    pub moves_running: usize,
    /// The number of blocks whose replicas all agree with each other and disagree with the metadata.
    pub disputed: usize,
    /// The number of stripes whose parity was discarded after a failure, since the planner started.
    pub failed_conversions: u64,
    /// Whether stripes are not converted back, because that would fill the cluster.
    pub lacks_space: bool,
    /// Whether the count of misplaced stripes is complete.
    pub has_checked_placement: bool,
}

/// Decides which replicas are copied, verified and deleted.
#[derive(Debug)]
pub struct RepairPlanner {
    limits: RepairLimits,
    queue: RepairQueue,
    tasks: Tasks,
    budget: Budget,
    drops: Deletions,
    /// [`RepairStats::drops_backlog`] as of the last poll.
    drops_backlog: usize,
    pending_additions: PendingAdditions,
    verifications: Verifications,
    scans: Scans,
    surveys: Surveys,
    /// The offline datanodes whose blocks are all included in the statistics.
    counted: BTreeSet<NodeId>,
    pending_removals: PendingRemovals,
    disputes: disputes::Disputes,
    /// The replica removals that were proposed and have no result yet, at most one per block.
    removing: BTreeMap<BlockId, ProposedRemoval>,
    /// Replicas reported lost or corrupt whose metadata update is in flight. No decision may rely on them.
    suspected_faults: BTreeSet<(BlockId, NodeId, SuspectedFault)>,
    /// The source and target of each block's last failed copy, so that the retry can choose other nodes.
    failed: BTreeMap<BlockId, (NodeId, NodeId)>,
    /// The target datanode of each block's interrupted copy. That node keeps the partial data for a while, so one retry
    /// goes there.
    resumable: BTreeMap<BlockId, NodeId>,
    actions: Vec<Action>,
    last_order: u64,
    paused: bool,
    /// Whether a checkpoint is late. No block is planned then, which leaves the memory for changes to clients.
    pub(crate) is_store_behind: bool,
    pace: RateLimiter,
    progress: Progress,
    failures: u64,
    topology: TopologyWatch,
    /// Whether the datanodes that accept replicas may have changed since the last update of `topology`.
    topology_changed: bool,
    balancing: Option<Balancing>,
    balance_schedule: Schedule,
    /// The balancer moves that are in progress, or that the nodes' reported usage may not reflect yet.
    moves: BTreeMap<BlockId, Move>,
    /// The datanodes that each running rebuild reads from, by its block and target.
    rebuild_sources: BTreeMap<(BlockId, NodeId), Vec<NodeId>>,
    conversions: Conversions,
    file_scan: FileScan,
}

/// The removal of a replica from its block's locations, while it has no result.
#[derive(Debug, Clone, Copy)]
struct ProposedRemoval {
    removal: Removal,
    /// For a good replica: how many others were verified, and when that began.
    verified: Option<(usize, Uptime)>,
}

/// The kind of fault that was reported for a replica among a block's locations. It determines which metadata change is
/// in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SuspectedFault {
    /// The replica is missing, and is being removed from the block's locations.
    Lost,
    /// The replica is corrupt, and is being marked as such.
    Bad,
}

/// The maximum number of ready blocks planned per poll.
const PLANNED_MAX: Limit = Limit::new("namenode.repair_plans", 256);
/// No block is planned while this many changes of locations await their results. Copies of small blocks can be faster
/// than the journal. They would then time out before they are recorded, and be repeated.
const UNRECORDED_MAX: Limit = Limit::new("namenode.repair_unrecorded", 512);
/// The maximum number of deletion commands issued per poll.
const DELETIONS_PER_POLL: Limit = Limit::new("namenode.deletions_per_poll", 1024);
/// The timeout for deleting or verifying a replica.
const SHORT_ORDER_TIMEOUT: Duration = Duration::from_mins(1);

impl RepairPlanner {
    /// Creates a planner with an empty queue. It starts with a survey.
    pub fn new(limits: RepairLimits, now: Uptime) -> Self {
        Self {
            limits,
            queue: RepairQueue::new(limits.tracked_max),
            tasks: Tasks::default(),
            budget: Budget::new(limits.budget),
            drops: Deletions::default(),
            drops_backlog: 0,
            pending_additions: PendingAdditions::default(),
            verifications: Verifications::default(),
            scans: Scans::new(now),
            surveys: Surveys::new(now),
            counted: BTreeSet::new(),
            pending_removals: PendingRemovals::default(),
            disputes: disputes::Disputes::default(),
            removing: BTreeMap::new(),
            suspected_faults: BTreeSet::new(),
            failed: BTreeMap::new(),
            resumable: BTreeMap::new(),
            actions: Vec::new(),
            last_order: 0,
            paused: false,
            is_store_behind: false,
            pace: RateLimiter::new(limits.bytes_per_sec),
            progress: Progress::default(),
            failures: 0,
            topology: TopologyWatch::default(),
            topology_changed: true,
            balancing: None,
            balance_schedule: Schedule::new(now),
            moves: BTreeMap::new(),
            rebuild_sources: BTreeMap::new(),
            conversions: Conversions::default(),
            file_scan: FileScan::default(),
        }
    }

    /// Returns the actions that are due at `now`. Each call does a bounded amount of work. Call it again immediately
    /// while [`has_backlog`](Self::has_backlog) is true, and otherwise at the next event or tick.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn poll_actions(
        &mut self,
        now: Uptime,
        around: &PlannerContext<'_>,
        rng: &mut SeededRng,
    ) -> Result<Vec<Action>, StoreError> {
        self.fail_overdue_copies(now, around)?;
        let has_stream = |node| around.cluster.node(node).is_some_and(Node::has_stream);
        for block in self.drops.expire(now, has_stream) {
            self.queue.unpark(block); // The node can be a copy target for this block again.
        }
        self.pending_additions.expire(now);
        self.update_pause(now, around.cluster);
        if !self.is_ahead_of_journal() {
            self.unblock(now);
        }
        if std::mem::take(&mut self.topology_changed) {
            let has_grown = self.topology.has_grown(around.cluster);
            let has_stripes = has_grown && meta::counters(around.tables)?.sealed_stripes > 0;
            if self.topology.update(around.cluster) || has_stripes {
                self.scans.start_placement();
            }
        }
        self.scan(now, around)?;
        if self.paused {
            if self.pending_removals.clear() {
                self.scans.start_tracked();
            }
        } else if !self.is_ahead_of_journal() {
            for _ in 0..PLANNED_MAX.get() {
                let Some(block) = self.pending_removals.due(now) else { break };
                self.plan(now, block, around, rng)?;
            }
            for _ in 0..PLANNED_MAX.get() {
                let Some(block) = self.queue.pop_ready() else { break };
                self.plan(now, block, around, rng)?;
            }
        }
        self.convert(now, around, rng)?;
        self.issue_verifications(now, around)?;
        self.issue_deletions(now, around)?;
        self.drops_backlog = self.drops.waiting_without(around.cluster.summary().live / 3);
        self.balance(now, around)?;
        Ok(std::mem::take(&mut self.actions))
    }

    /// Returns whether another call of [`poll_actions`](Self::poll_actions) has work to do immediately.
    pub fn has_backlog(&self) -> bool {
        let has_blocks = self.queue.has_ready() || self.pending_removals.has_news();
        let has_plans = (has_blocks && !self.is_ahead_of_journal()) || self.file_scan.has_more;
        self.scans.has_work() || self.surveys.has_work() || (!self.paused && has_plans)
    }

    fn is_ahead_of_journal(&self) -> bool {
        self.pending_additions.under_way() + self.removing.len() + self.suspected_faults.len()
            >= UNRECORDED_MAX.get()
            || self.is_store_behind
    }

    /// Returns whether the [statistics](Self::stats) may still lack unhealthy blocks that a scan will find.
    pub fn is_counting(&self, cluster: &Cluster) -> bool {
        !self.surveys.has_completed() || uncounted(cluster, &self.counted).next().is_some()
    }

    /// Returns the offline datanodes whose blocks are all included in the [statistics](Self::stats).
    pub fn counted(&self) -> &BTreeSet<NodeId> {
        &self.counted
    }

    /// Returns whether a pending removal needs a fresh block report ([`Event::BlockReportConfirmed`]) from this node.
    pub fn awaits(&self, node: NodeId) -> bool {
        self.pending_removals.awaits(node)
    }

    /// Makes the blocks that wait for a resource ready again, as far as that resource has capacity.
    ///
    /// The number of pending replica removals is limited. Its free slots, less the blocks that are already ready, are
    /// divided among the datanodes that have blocks waiting for a removal. Otherwise many blocks would be planned only
    /// to wait again.
    fn unblock(&mut self, now: Uptime) {
        let hands = self.queue.hands(self.budget.take_freed());
        let losing = hands.iter().filter(|hand| matches!(hand, Resource::Deletions(_))).count();
        let left = self.pending_removals.room().saturating_sub(self.queue.ready());
        let share = left.div_ceil(losing.max(1));
        for hand in hands {
            let room = self.room(now, hand);
            if room == 0 && matches!(hand, Resource::Sends(_) | Resource::Receives(_)) {
                self.queue.set_aside(hand);
            }
            let is_shared = matches!(hand, Resource::Deletions(_));
            self.queue.unblock(hand, if is_shared { room.min(share) } else { room });
        }
    }

    /// Returns how many of the blocks that wait for the resource `hand` may be planned now.
    fn room(&self, now: Uptime, hand: Resource) -> usize {
        match hand {
            Resource::RateLimiter if !self.pace.may_start(now) => 0,
            // Remove only as many replicas as the node can delete promptly. Otherwise the block reports that confirmed
            // the other replicas would be outdated by the time of the deletion.
            Resource::Deletions(node) => {
                let drops = DELETIONS_PENDING_MAX.get().saturating_sub(self.drops.pending(node));
                drops.min(self.pending_removals.room_for(node)).min(PLANNED_MAX.get())
            }
            Resource::Sends(_) | Resource::Receives(_) | Resource::RateLimiter => {
                self.budget.room(hand)
            }
        }
    }

    /// Returns the current statistics.
    pub fn stats(&self) -> RepairStats {
        let inside = self.queue.tally();
        let outside = self.outside();
        RepairStats {
            counts: inside.counts.plus(outside.counts),
            running: self.tasks.len(),
            waiting: self.queue.waiting() + outside.todo_blocks as usize,
            drops_waiting: self.drops.waiting(),
            drops_backlog: self.drops_backlog,
            paused: self.paused,
            todo_bytes: inside.todo_bytes.saturating_add(outside.todo_bytes),
            copied: self.progress.total(),
            failures: self.failures,
            moves_running: self.tasks.moves(),
            disputed: self.disputed_blocks().len(),
            failed_conversions: self.conversions.failures,
            lacks_space: self.lacks_space(),
            has_checked_placement: !self.topology_changed && !self.scans.is_checking_placement(),
        }
    }

    /// Returns the sums of the blocks that do not fit in the queue.
    fn outside(&self) -> Tally {
        if is_off(Safeguard::CountOutsideQueue) {
            return Tally::default();
        }
        let mut tally = self.queue.overflow().tally().clone();
        tally.counts.misplaced_stripes = self.queue.overflow().misplaced_stripes();
        tally
    }

    /// Returns how many blocks of a node in maintenance had too few live replicas elsewhere in the last complete scan.
    /// Returns `None` until a scan has completed.
    pub fn left_on(&self, node: NodeId) -> Option<u64> {
        self.scans.left_on(node)
    }

    /// Returns the copies in progress, oldest first.
    pub fn copies(&self) -> impl Iterator<Item = &CopyTask> {
        self.tasks.iter()
    }

    /// Returns a histogram of the under-replicated blocks: the number of blocks for each count of live good replicas.
    pub fn at_risk(&self) -> BTreeMap<usize, u64> {
        let mut at_risk = self.outside().at_risk;
        for (live, blocks) in &self.queue.tally().at_risk {
            *at_risk.entry(*live).or_default() += blocks;
        }
        at_risk
    }

    /// Returns the totals and the recent rate of completed copies.
    pub fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Returns the planner's settings.
    pub fn limits(&self) -> &RepairLimits {
        &self.limits
    }

    /// Creates a datanode command with the next id.
    pub fn order(&mut self, kind: order::Kind, timeout: Duration) -> Order {
        self.last_order += 1;
        let deadline_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        Order { order_id: self.last_order, deadline_ms, kind: Some(kind) }
    }

    fn update_pause(&mut self, now: Uptime, cluster: &Cluster) {
        self.paused = pause::is_paused(cluster, &self.limits.pause, now);
    }
}

/// Returns the offline datanodes that are not among the `counted` ones.
pub fn uncounted<'a>(
    cluster: &'a Cluster,
    counted: &'a BTreeSet<NodeId>,
) -> impl Iterator<Item = NodeId> {
    let offline = cluster.absent().filter(|node| node.standing().is_lost());
    offline.map(|node| node.identity.id).filter(|node| !counted.contains(node))
}

#[cfg(test)]
mod convergence_test;
#[cfg(test)]
mod costs_test;
#[cfg(test)]
mod erasure_safety_test;
#[cfg(test)]
mod erasure_test;
#[cfg(test)]
mod hosts_test;
#[cfg(test)]
mod large_test;
#[cfg(test)]
mod open_part_test;
#[cfg(test)]
mod operations_test;
#[cfg(test)]
mod overflow_test;
#[cfg(test)]
mod reboot_test;
#[cfg(test)]
mod replica_races_test;
#[cfg(test)]
mod test_world;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod verify_test;
