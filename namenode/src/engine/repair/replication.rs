//! Replication: gives each block the replicas that it needs, the blocks closest to loss first.
//!
//! A block passes through these steps, and returns to the first after each result:
//!
//! 1. [`consider`] assesses a block that an event names or the [`scanner`] finds, and gives it a place in the
//!    [queue](super::under_replicated).
//! 2. [`plan`] takes it from the queue, and starts a copy to a [`target`] or the removal of a replica.
//! 3. [`copies`] follows each copy until it fails or is stored, unless it is [cancelled](cancel).
//! 4. [`results`] handles the outcomes of the datanode commands and of the metadata changes.

mod cancel;
mod consider;
mod copies;
pub(super) mod plan;
mod results;
pub(super) mod scanner;
mod target;

use std::collections::BTreeMap;

use doldam_proto::id::{BlockId, NodeId};
use doldam_runtime::limit::Limit;
use doldam_runtime::planted::{Safeguard, is_off};

use super::copy::progress::Progress;
use super::copy::task::{CopyReason, CopyTask};
use super::replica_set::ReplicaSets;
use super::scheduler::{Scheduler, Turn};
use super::tally::Tally;
use super::under_replicated::RepairQueue;
use crate::engine::cluster::Node;
use crate::engine::tables::StoreError;

/// No block is planned while this many changes of locations await their results. Copies of small blocks can be faster
/// than the journal. They would then time out before they are recorded, and be repeated.
pub(super) const UNRECORDED_MAX: Limit = Limit::new("namenode.repair_unrecorded", 512);

/// The blocks that need a copy or a removal, and what is known about their earlier copies.
#[derive(Debug)]
pub(super) struct Replication {
    pub(super) replicas: ReplicaSets,
    queue: RepairQueue,
    /// The source and target of each block's last failed copy, so that the retry can choose other nodes.
    failed: BTreeMap<BlockId, (NodeId, NodeId)>,
    /// The target datanode of each block's interrupted copy. That node keeps the partial data for a while, so one retry
    /// goes there.
    resumable: BTreeMap<BlockId, NodeId>,
    progress: Progress,
    failures: u64,
    notices: Vec<Notice>,
}

/// Something that replication has done or found, and that another part may be waiting for.
#[derive(Debug, Clone, Copy)]
pub(super) enum Notice {
    /// The replica that this copy made was added to its block's locations.
    CopyAdded(CopyTask),
    /// A copy of this block failed or was aborted.
    CopyFailed(BlockId),
    /// The proposal to remove this replica from its block's locations has a result.
    RemovalEnded(BlockId, NodeId),
    /// A good replica of this block was verified.
    Verified(BlockId),
    /// A block needs a copy before this datanode, which is in maintenance, may go offline.
    StillNeeded(NodeId),
}

impl Replication {
    pub(super) fn new(queue_capacity: usize) -> Self {
        Self {
            replicas: ReplicaSets::default(),
            queue: RepairQueue::new(queue_capacity),
            failed: BTreeMap::new(),
            resumable: BTreeMap::new(),
            progress: Progress::default(),
            failures: 0,
            notices: Vec::new(),
        }
    }

    pub(super) fn queue(&self) -> &RepairQueue {
        &self.queue
    }

    #[cfg(test)]
    pub(super) fn queue_mut(&mut self) -> &mut RepairQueue {
        &mut self.queue
    }

    pub(super) fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Returns the number of copies that have failed.
    pub(super) fn failures(&self) -> u64 {
        self.failures
    }

    /// Returns the source and target of the block's last failed copy.
    pub(super) fn last_failed_copy(&self, block: BlockId) -> Option<(NodeId, NodeId)> {
        self.failed.get(&block).copied()
    }

    pub(super) fn take_notices(&mut self) -> impl Iterator<Item = Notice> {
        self.notices.drain(..)
    }

    /// Returns the sums of the blocks that do not fit in the queue.
    pub(super) fn outside(&self) -> Tally {
        if is_off(Safeguard::CountOutsideQueue) {
            return Tally::default();
        }
        let mut tally = self.queue.overflow().tally().clone();
        tally.counts.misplaced_stripes = self.queue.overflow().misplaced_stripes();
        tally
    }

    /// Returns whether no copy or removal may start, because the journal or the store must catch up first.
    pub(super) fn is_ahead_of_journal(&self, scheduler: &Scheduler) -> bool {
        self.replicas.unrecorded() >= UNRECORDED_MAX.get() || scheduler.is_store_behind
    }

    /// Returns whether blocks can be planned immediately, unless repair is paused.
    pub(super) fn has_plans(&self, scheduler: &Scheduler) -> bool {
        let has_blocks = self.queue.has_ready() || self.replicas.pending_removals.has_news();
        has_blocks && !self.is_ahead_of_journal(scheduler)
    }

    /// Returns whether blocks are waiting for the scheduler's budget, or are being repaired.
    pub(super) fn is_repairing(&self, scheduler: &Scheduler) -> bool {
        let mut copies = scheduler.tasks().iter();
        self.queue.waiting_at_once() > 0 || copies.any(|task| task.reason == CopyReason::Repair)
    }

    /// Applies the timeouts that are due.
    pub(super) fn expire(&mut self, turn: &mut Turn<'_>) -> Result<(), StoreError> {
        for order in turn.scheduler.tasks().due(turn.now) {
            self.fail_copy(turn, order)?;
        }
        let has_stream = |node| turn.around.cluster.node(node).is_some_and(Node::has_stream);
        for block in self.replicas.deletions.expire(turn.now, has_stream) {
            self.queue.unpark(block); // The node can be a copy target for this block again.
        }
        self.replicas.pending_additions.expire(turn.now);
        Ok(())
    }
}
