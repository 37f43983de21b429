//! Lease recovery: closes files whose writer is gone.
//!
//! The metadata lists the files that wait for recovery: those whose lease the namenode holds ([`view::in_recovery`]).
//! An *attempt* takes a new generation stamp and asks the datanodes to report their replicas of the last block, which
//! fences any remaining writer. It finds the replicas' common prefix (`common_prefix.rs`), has the datanodes finalize
//! that prefix, and closes the file with the replicas that succeeded. A failed or interrupted attempt is followed by
//! another with a newer generation stamp, so attempts need no durable state.
//!
//! A file is never closed shorter than readers saw it, unless that data is lost: every node that may have it has
//! responded in this attempt, and none has it (`salvage.rs`). While any of those nodes does not respond, the file
//! waits.
//!
//! A byte is kept only if it matches a hash from the writer: one that the namenode recorded at a flush, or one that a
//! datanode recorded on arrival. Agreement between replicas is no evidence, because a power failure damages them alike.
//!
//! If the block has [deferred flushes](super::deferred_flush), the first successful attempt only records them. So no
//! reader can be shown more bytes while the next attempt truncates the replicas.
//!
//! Like [`RepairPlanner`](super::repair::RepairPlanner), [`LeaseRecoveryPlanner`] takes events and returns actions.

mod common_prefix;
mod phase;
mod report;
mod salvage;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use doldam_proto::digest::{ChainingValue, FileDigest};
use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::{Generation, InodeId, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{
    BeginRecoveryCommand, BlockCommit, BlockStart, FinishOrder, FinishRecoveryCommand, Order,
    RecoverOrder, order,
};

use self::common_prefix::{RecoveredPrefix, agree};
use self::phase::{Asking, Finishing, Phase, Stuck};
pub use self::report::{RecoveredReplica, Starts};
use self::salvage::{SalvagedLength, remains};
use super::cluster::{Cluster, Node, Uptime};
use super::deferred_flush::Absent;
use super::namespace::view::{self, Recovering};
use super::repair::{Action, Event, OrderEnd, ProposalEnd};
use super::tables::{StoreError, Tables};

/// The first id of lease recovery's datanode commands. The repair planner's commands use lower ids.
pub const FIRST_ORDER: u64 = doldam_proto::limits::RECOVERY_ORDERS_FROM;
/// The maximum number of files tracked at a time. Further files are picked up as these are closed.
pub const FILES_MAX: usize = 10_000;
/// The maximum number of concurrent recovery attempts. Each keeps the checksums of several replicas in memory.
pub const ATTEMPTS_MAX: usize = 16;
/// The interval at which the metadata is scanned for files that need lease recovery.
pub const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The delay before a failed attempt is retried.
pub const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The retry delay when no datanode had the flushed bytes. The attempt is retried immediately if one of the block's
/// nodes returns.
pub const PARKED_FOR: Duration = Duration::from_mins(1);
/// The timeout for a datanode's response, in addition to the time allowed for reading the block.
pub const ANSWER_MAX: Duration = Duration::from_secs(20);
/// The slowest disk read rate that the timeouts allow for, in bytes per second.
const READ_RATE_MIN: u64 = 16 << 20;
/// How long to wait for the other datanodes after the first has finalized its replica.
pub const STRAGGLERS_MAX: Duration = Duration::from_secs(10);

/// Lease recovery statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RecoveryStats {
    /// The number of files being recovered.
    pub running: usize,
    /// The number of files waiting for their first attempt or for a retry.
    pub waiting: usize,
    /// The number of waiting files for which no datanode had the flushed bytes.
    pub stuck: usize,
    /// The number of files closed shorter than their flushed length since the planner started.
    pub shortened: u64,
    /// The total flushed bytes lost from those shortened files.
    pub lost_bytes: u64,
}

/// A file whose lease recovery is waiting for datanodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StuckFile {
    /// The file's inode id.
    pub inode: InodeId,
    /// The datanodes that may have the flushed bytes and did not respond. If empty, all responded and even the synced
    /// bytes are lost.
    pub missing: Vec<NodeId>,
}

/// Plans the lease recovery of all files whose writer is gone.
#[derive(Debug, Default)]
pub struct LeaseRecoveryPlanner {
    files: BTreeMap<InodeId, Phase>,
    /// The deadline of each file's current phase.
    timers: BTreeSet<(Uptime, InodeId)>,
    look_at: Uptime,
    looked_to: InodeId,
    last_order: u64,
    shortened: u64,
    lost_bytes: u64,
    actions: Vec<Action>,
}

impl LeaseRecoveryPlanner {
    /// Returns the actions that are due at `now`.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn poll_actions(
        &mut self,
        now: Uptime,
        tables: &dyn Tables,
    ) -> Result<Vec<Action>, StoreError> {
        if now >= self.look_at {
            self.look(now, tables)?;
        }
        while let Some((until, inode)) = self.timers.first().copied()
            && until <= now
        {
            let is_start = matches!(self.files.get(&inode), Some(Phase::Waiting { .. }));
            if is_start && self.running() >= ATTEMPTS_MAX {
                self.wait(now + LOOK_EVERY, inode, None);
                continue;
            }
            self.timers.remove(&(until, inode));
            self.handle_deadline(now, inode);
        }
        Ok(std::mem::take(&mut self.actions))
    }

    /// Handles an event that occurred at `now`.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn handle_event(
        &mut self,
        now: Uptime,
        event: &Event,
        cluster: &Cluster,
        tables: &dyn Tables,
    ) -> Result<(), StoreError> {
        match event {
            Event::NodeLive(node) => self.retry_for_node(now, *node),
            Event::NodeSuspect(node) | Event::NodeRegistered(node) => self.node_left(now, *node),
            Event::NodeDead(node) => {
                self.node_left(now, *node);
                self.retry_for_node(now, *node); // Deferred flushes may no longer depend on it.
            }
            Event::Proposed(Change::CatchUp(command), end) => {
                let pause = if *end == ProposalEnd::Refused { RETRY_AFTER } else { Duration::ZERO };
                self.wait(now + pause, InodeId(command.inode_id), None);
            }
            Event::Stored(node, replica, value) => self.stored(now, *node, replica, *value),
            Event::Answered(node, order, OrderEnd::Failed | OrderEnd::Unsent) => {
                self.failed(now, *node, *order);
            }
            Event::Proposed(Change::BeginRecovery(begun), end) => {
                self.begun(now, InodeId(begun.inode_id), *end, cluster, tables)?;
            }
            Event::Proposed(Change::FinishRecovery(closed), end) => {
                let inode = InodeId(closed.inode_id);
                match end {
                    ProposalEnd::Changed | ProposalEnd::Unchanged => self.closed(inode),
                    ProposalEnd::Refused => self.wait(now + RETRY_AFTER, inode, None),
                }
            }
            Event::Proposed(Change::ExpireLease(_), _) => self.look_now(),
            // A successful command's result arrives in a separate report. The other events do not affect lease
            // recovery.
            Event::Answered(_, _, OrderEnd::Done)
            | Event::NodeConfirmed(_)
            | Event::BlockReportConfirmed { .. }
            | Event::BlocksChanged(_)
            | Event::Overflowed
            | Event::OrphanReplicas(_)
            | Event::Dropped(..)
            | Event::Open(..)
            | Event::Bad(..)
            | Event::Intact(..)
            | Event::Suspected(..)
            | Event::Found(..)
            | Event::ModeChanged(_)
            | Event::BalanceStarted { .. }
            | Event::BalanceStopped
            | Event::RepairResumed
            | Event::ErasurePolicyChanged
            | Event::Proposed(..) => {}
        }
        Ok(())
    }

    /// Makes the next poll scan the metadata for new files that need lease recovery.
    pub fn look_now(&mut self) {
        self.look_at = Uptime::ZERO;
    }

    /// Handles a datanode's report of its replica, which may be empty.
    pub fn recovered(&mut self, now: Uptime, node: NodeId, replica: RecoveredReplica) {
        let order = replica.order;
        let Some((inode, asking)) = self.asking_of(node, order) else { return };
        if asking.what.block != replica.block {
            return;
        }
        asking.asked.remove(&node);
        asking.found.insert(node, replica);
        if asking.asked.is_empty() {
            self.decide(now, inode);
        }
    }

    /// Returns the current statistics.
    pub fn stats(&self) -> RecoveryStats {
        let running = self.running();
        RecoveryStats {
            running,
            waiting: self.files.len() - running,
            stuck: self.files.values().filter(|phase| phase.stuck().is_some()).count(),
            shortened: self.shortened,
            lost_bytes: self.lost_bytes,
        }
    }

    /// Returns up to `max` files whose recovery is waiting for datanodes.
    pub fn stuck(&self, max: usize) -> Vec<StuckFile> {
        let stuck = self.files.iter().filter_map(|(inode, phase)| {
            let missing = phase.stuck()?.missing.clone();
            Some(StuckFile { inode: *inode, missing })
        });
        stuck.take(max).collect()
    }

    /// If the file is about to be closed, returns how many of its flushed bytes could not be recovered. Otherwise
    /// returns 0.
    pub fn closing(&self, inode: InodeId) -> u64 {
        match self.files.get(&inode) {
            Some(Phase::Closing { lost }) => *lost,
            Some(
                Phase::Waiting { .. } | Phase::Beginning | Phase::Asking(_) | Phase::Finishing(_),
            )
            | None => 0,
        }
    }

    fn running(&self) -> usize {
        self.files.values().filter(|phase| !matches!(phase, Phase::Waiting { .. })).count()
    }

    /// Scans the metadata for a bounded batch of files that need lease recovery.
    fn look(&mut self, now: Uptime, tables: &dyn Tables) -> Result<(), StoreError> {
        let found = view::in_recovery(tables, self.looked_to, FILES_MAX)?;
        self.looked_to = match found.last() {
            Some(last) if found.len() == FILES_MAX => *last,
            Some(_) | None => InodeId(0),
        };
        self.look_at = now + LOOK_EVERY;
        for inode in found {
            if self.files.len() >= FILES_MAX {
                break;
            }
            if !self.files.contains_key(&inode) {
                self.put(inode, Phase::Waiting { until: now, stuck: None });
            }
        }
        Ok(())
    }

    fn handle_deadline(&mut self, now: Uptime, inode: InodeId) {
        match self.files.get(&inode) {
            Some(Phase::Waiting { .. }) => {
                let command = BeginRecoveryCommand { inode_id: inode.0 };
                self.actions.push(Action::Propose(Change::BeginRecovery(command)));
                self.put(inode, Phase::Beginning);
            }
            Some(Phase::Asking(_)) => self.decide(now, inode),
            Some(Phase::Finishing(_)) => self.close(now, inode),
            Some(Phase::Beginning | Phase::Closing { .. }) | None => {}
        }
    }

    /// Handles the result of issuing a new generation stamp: asks every reachable datanode of the block to report its
    /// replica.
    fn begun(
        &mut self,
        now: Uptime,
        inode: InodeId,
        end: ProposalEnd,
        cluster: &Cluster,
        tables: &dyn Tables,
    ) -> Result<(), StoreError> {
        if !matches!(self.files.get(&inode), Some(Phase::Beginning)) {
            return Ok(());
        }
        if end == ProposalEnd::Refused {
            self.wait(now + RETRY_AFTER, inode, None);
            return Ok(());
        }
        let Some(what) = view::recovering(tables, inode)? else {
            self.forget(inode);
            return Ok(());
        };
        let is_reachable = |node: &&NodeId| cluster.node(**node).is_some_and(Node::has_stream);
        let nodes: Vec<NodeId> = what.nodes.iter().filter(is_reachable).copied().collect();
        if nodes.is_empty() {
            let Recovering { nodes, must_answer: missing, .. } = what;
            self.wait(now + PARKED_FOR, inode, Some(Stuck { nodes, missing }));
            return Ok(());
        }
        let timeout = ANSWER_MAX + Duration::from_secs(what.block_bytes / READ_RATE_MIN);
        let kind = order::Kind::Recover(RecoverOrder {
            block_id: what.block.0,
            generation: what.generation.0,
            file_offset: what.file_offset,
            block_bytes: what.block_bytes,
            shown: Some(start(what.length, what.chaining_value)),
            floor: what.floor.chaining_value().map(|value| start(what.floor.length(), value)),
        });
        let asked = nodes.into_iter().map(|node| (node, self.order(node, kind.clone(), timeout)));
        let asked = asked.collect();
        let deferred = view::deferred_block(tables, inode)?
            .map(|block| Box::new((Absent::among(&block.nodes, cluster), block)));
        let asking = Asking { what, deferred, asked, found: BTreeMap::new(), until: now + timeout };
        self.put(inode, Phase::Asking(asking));
        Ok(())
    }

    /// Chooses the block's final length, once all queried datanodes have responded or timed out.
    fn decide(&mut self, now: Uptime, inode: InodeId) {
        let Some(Phase::Asking(asking)) = self.files.get(&inode) else { return };
        let what = asking.what.clone();
        match asking.catch_up() {
            Some(Ok(command)) => {
                self.actions.push(Action::Propose(Change::CatchUp(command)));
                return self.put(inode, Phase::Beginning);
            }
            Some(Err(missing)) => {
                return self.wait(
                    now + PARKED_FOR,
                    inode,
                    Some(Stuck { nodes: what.nodes, missing }),
                );
            }
            None => {}
        }
        if let Some(agreed) = agree(&what, &asking.found) {
            self.finish(now, inode, what, agreed);
            return;
        }
        let missing = asking.missing();
        let remains = if missing.is_empty() { remains(&what, &asking.found) } else { None };
        match remains {
            Some(SalvagedLength::Block(agreed)) => self.finish(now, inode, what, agreed),
            Some(SalvagedLength::Nothing) => {
                let lost = what.length.saturating_sub(what.floor.length());
                self.propose_end(inode, None, what.generation, lost);
            }
            None => {
                let stuck = Stuck { nodes: what.nodes, missing };
                self.wait(now + PARKED_FOR, inode, Some(stuck));
            }
        }
    }

    /// Commands the chosen datanodes to finalize their replicas at the agreed length.
    fn finish(&mut self, now: Uptime, inode: InodeId, what: Recovering, agreed: RecoveredPrefix) {
        let timeout = ANSWER_MAX + Duration::from_secs(what.block_bytes / READ_RATE_MIN);
        let kind = order::Kind::Finish(FinishOrder {
            block_id: what.block.0,
            generation: what.generation.0,
            file_offset: what.file_offset,
            length: agreed.length,
            chaining_value: agreed.chaining_value.to_bytes(),
        });
        let nodes = agreed.nodes.clone();
        let ordered = nodes.into_iter().map(|node| (node, self.order(node, kind.clone(), timeout)));
        let ordered = ordered.collect();
        let stored = BTreeSet::new();
        let finishing = Finishing { what, agreed, ordered, stored, until: now + timeout };
        self.put(inode, Phase::Finishing(finishing));
    }

    fn stored(&mut self, now: Uptime, node: NodeId, replica: &ReplicaId, value: ChainingValue) {
        let is_it = |finishing: &Finishing| {
            finishing.what.block == replica.block
                && finishing.what.generation == replica.generation
                && finishing.agreed.length == replica.length
                && finishing.agreed.chaining_value == value
                && finishing.agreed.nodes.contains(&node)
        };
        let found = self.files.iter_mut().find_map(|(inode, phase)| {
            let finishing = phase.finishing().filter(|finishing| is_it(finishing))?;
            Some((*inode, finishing))
        });
        let Some((inode, finishing)) = found else { return };
        finishing.ordered.remove(&node);
        finishing.stored.insert(node);
        if finishing.ordered.is_empty() {
            self.close(now, inode);
            return;
        }
        let (before, until) = (finishing.until, finishing.until.min(now + STRAGGLERS_MAX));
        finishing.until = until;
        self.timers.remove(&(before, inode));
        self.timers.insert((until, inode));
    }

    /// Proposes to close the file, once all datanodes have finalized their replicas, failed or timed out. Retries later
    /// if none succeeded.
    fn close(&mut self, now: Uptime, inode: InodeId) {
        let Some(Phase::Finishing(finishing)) = self.files.get(&inode) else { return };
        let Finishing { what, agreed, stored, .. } = finishing;
        if stored.is_empty() {
            let (nodes, missing) = (what.nodes.clone(), agreed.nodes.clone());
            self.wait(now + RETRY_AFTER, inode, Some(Stuck { nodes, missing }));
            return;
        }
        let root_value = agreed.root_value.filter(|_| what.file_offset == 0);
        let block = BlockCommit {
            block_id: what.block.0,
            generation: what.generation.0,
            length: agreed.length,
            chaining_value: agreed.chaining_value.to_bytes(),
            root_value: root_value.map(FileDigest::to_bytes).unwrap_or_default(),
            node_ids: stored.iter().map(|node| node.0).collect(),
        };
        let (generation, lost) = (what.generation, finishing.lost());
        self.propose_end(inode, Some(block), generation, lost);
    }

    /// Proposes to close the file. `lost` is the number of flushed bytes that could not be recovered.
    fn propose_end(
        &mut self,
        inode: InodeId,
        block: Option<BlockCommit>,
        generation: Generation,
        lost: u64,
    ) {
        let command = FinishRecoveryCommand {
            inode_id: inode.0,
            lost: lost > 0 || block.is_none(),
            generation: generation.0,
            block,
            unheard: Vec::new(),
        };
        self.actions.push(Action::Propose(Change::FinishRecovery(command)));
        self.put(inode, Phase::Closing { lost });
    }

    fn closed(&mut self, inode: InodeId) {
        if let Some(Phase::Closing { lost }) = self.files.get(&inode)
            && *lost > 0
        {
            self.shortened += 1;
            self.lost_bytes += lost;
        }
        self.forget(inode);
    }

    /// Handles the failure of a datanode command.
    fn failed(&mut self, now: Uptime, node: NodeId, order: u64) {
        let found = self.files.iter().find(|(_, phase)| phase.order_of(node) == Some(order));
        let found = found.map(|(inode, _)| *inode);
        if let Some(inode) = found {
            self.stop_waiting_for(now, node, inode);
        }
    }

    /// Stops waiting for all commands to a node that disconnected or registered again.
    fn node_left(&mut self, now: Uptime, node: NodeId) {
        let files = self.files.iter().filter(|(_, phase)| phase.order_of(node).is_some());
        let files: Vec<InodeId> = files.map(|(inode, _)| *inode).collect();
        for inode in files {
            self.stop_waiting_for(now, node, inode);
        }
    }

    /// Stops waiting for the node's response about this file.
    fn stop_waiting_for(&mut self, now: Uptime, node: NodeId, inode: InodeId) {
        match self.files.get_mut(&inode) {
            Some(Phase::Asking(asking)) => {
                asking.asked.remove(&node);
                if asking.asked.is_empty() {
                    self.decide(now, inode);
                }
            }
            Some(Phase::Finishing(finishing)) => {
                finishing.ordered.remove(&node);
                if finishing.ordered.is_empty() {
                    self.close(now, inode);
                }
            }
            Some(Phase::Waiting { .. } | Phase::Beginning | Phase::Closing { .. }) | None => {}
        }
    }

    /// Schedules an immediate retry for the files that were waiting for this node.
    fn retry_for_node(&mut self, now: Uptime, node: NodeId) {
        let waits = |phase: &Phase| phase.stuck().is_some_and(|stuck| stuck.nodes.contains(&node));
        let files = self.files.iter().filter(|(_, phase)| waits(phase));
        let files: Vec<InodeId> = files.map(|(inode, _)| *inode).collect();
        for inode in files {
            self.wait(now, inode, None);
        }
    }

    fn asking_of(&mut self, node: NodeId, order: u64) -> Option<(InodeId, &mut Asking)> {
        self.files.iter_mut().find_map(|(inode, phase)| match phase {
            Phase::Asking(asking) => {
                let is_it = asking.asked.get(&node) == Some(&order);
                is_it.then_some((*inode, asking))
            }
            Phase::Waiting { .. }
            | Phase::Beginning
            | Phase::Finishing(_)
            | Phase::Closing { .. } => None,
        })
    }

    fn wait(&mut self, until: Uptime, inode: InodeId, stuck: Option<Stuck>) {
        if self.files.contains_key(&inode) {
            self.put(inode, Phase::Waiting { until, stuck });
        }
    }

    fn put(&mut self, inode: InodeId, phase: Phase) {
        self.forget(inode);
        if let Some(until) = phase.until() {
            self.timers.insert((until, inode));
        }
        self.files.insert(inode, phase);
    }

    fn forget(&mut self, inode: InodeId) {
        if let Some(until) = self.files.remove(&inode).and_then(|phase| phase.until()) {
            self.timers.remove(&(until, inode));
        }
    }

    fn order(&mut self, node: NodeId, kind: order::Kind, timeout: Duration) -> u64 {
        let order_id = FIRST_ORDER + self.last_order;
        self.last_order += 1;
        let deadline_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        self.actions.push(Action::Order(node, Order { order_id, deadline_ms, kind: Some(kind) }));
        order_id
    }
}

fn start(length: u64, value: ChainingValue) -> BlockStart {
    BlockStart { length, chaining_value: value.to_bytes() }
}

#[cfg(test)]
mod history_test;
#[cfg(test)]
mod test_world;
#[cfg(test)]
mod tests;
