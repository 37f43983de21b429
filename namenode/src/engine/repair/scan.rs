//! Incremental scans of the metadata for blocks that need repair. Each scan advances one batch at a time.
//!
//! - A node's blocks are scanned when it becomes suspect, and again when it is declared dead.
//! - The blocks in the repair queue are scanned when a node returns.
//! - The blocks that [may be misplaced](crowded_index) are scanned when a rack or host appears, and again if the queue
//!   has refused one of the findings.
//!
//! The last one runs only while little else is waiting. [Surveys](super::survey) find the other blocks that the queue
//! has refused, and [`retirement`](super::retirement) scans the nodes that are draining or in maintenance.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_proto::id::{BlockId, NodeId};
use doldam_runtime::limit::Limit;

use super::survey::RECOUNT_EVERY;
use super::under_replicated::RepairQueue;
use super::{PlannerContext, RepairLimits, crowded_index};
use crate::engine::cluster::Uptime;
use crate::engine::namespace::view;
use crate::engine::tables::{StoreError, Tables};

/// The positions of all scans in progress.
#[derive(Debug)]
pub struct Scans {
    /// The last block scanned for each node; `None` if its scan has not begun.
    nodes: BTreeMap<NodeId, Option<BlockId>>,
    tracked: Option<BlockId>,
    tracked_again: bool,
    placement: PlacementScan,
    /// Whether the last batch left the placement scan unfinished.
    has_more: bool,
}

/// The scan that checks the placement of all blocks.
#[derive(Debug)]
struct PlacementScan {
    /// The last block checked; `None` if the scan is not running.
    after: Option<BlockId>,
    /// Whether another scan follows immediately.
    is_wanted: bool,
    /// Whether another scan follows after the pause.
    has_missed: bool,
    rest: Rest,
}

impl PlacementScan {
    fn next_batch(
        &mut self,
        now: Uptime,
        count: usize,
        around: &PlannerContext<'_>,
    ) -> Result<Option<PlacementSlice>, StoreError> {
        let is_due = self.is_wanted || (self.has_missed && self.rest.is_over(now, RECOUNT_EVERY));
        if self.after.is_none() && is_due {
            self.after = Some(BlockId(0));
            self.is_wanted = false;
            self.has_missed = false;
            self.rest.begin();
        }
        let Some(after) = self.after else { return Ok(None) };
        let blocks = crowded_index::candidates(around.tables, around.cluster, after, count)?;
        self.after = blocks.last().copied().filter(|_| blocks.len() == count);
        self.rest.add(blocks.len());
        if self.after.is_none() {
            self.rest.end(now);
        }
        Ok(Some(PlacementSlice {
            blocks,
            is_first: after == BlockId(0),
            is_last: self.after.is_none(),
        }))
    }
}

/// The pause between two runs of a scan. It grows with the scan's size, so that a large scan does not run all the time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rest {
    blocks: usize,
    since: Uptime,
}

impl Rest {
    /// About ten times as long as the assessment of a block takes.
    const PER_BLOCK: Duration = Duration::from_micros(100);

    pub(super) fn new(now: Uptime) -> Self {
        Self { blocks: 0, since: now }
    }

    /// Records that a run has begun.
    pub(super) fn begin(&mut self) {
        self.blocks = 0;
    }

    /// Records that the run has read further blocks.
    pub(super) fn add(&mut self, blocks: usize) {
        self.blocks += blocks;
    }

    /// Records that the run has ended.
    pub(super) fn end(&mut self, now: Uptime) {
        self.since = now;
    }

    /// Returns whether the pause, which lasts at least `shortest`, is over.
    pub(super) fn is_over(self, now: Uptime, shortest: Duration) -> bool {
        let blocks = u32::try_from(self.blocks).unwrap_or(u32::MAX);
        now >= self.since + shortest.max(Self::PER_BLOCK * blocks)
    }
}

/// The scans of draining nodes and of block placement pause while this many blocks are ready or waiting for a copy.
const WAITING_MAX: usize = 1024;
/// The maximum number of blocks that each scan examines per poll.
const SLICE_BLOCKS: Limit = Limit::new("namenode.repair_scan", 128);

/// Returns the size of a batch. The queue must be able to take one, or it would refuse work before any was tried.
pub(super) fn batch_blocks(limits: &RepairLimits) -> usize {
    SLICE_BLOCKS.get().min(limits.tracked_max.div_ceil(4))
}

/// Returns whether so little is waiting that the scans which are not urgent may continue.
pub(super) fn has_room(queue: &RepairQueue) -> bool {
    queue.has_fewer_to_copy(WAITING_MAX)
}

/// The next batch of blocks to assess.
#[derive(Debug, Default)]
pub struct Slice {
    /// Blocks from the repair queue. They are rescanned when a node returns or its block report is confirmed, because
    /// their repair may have become possible.
    pub tracked: Vec<BlockId>,
    /// Blocks of a node that went offline.
    pub found: Vec<BlockId>,
    /// Blocks whose placement is to be checked.
    pub placement: Option<PlacementSlice>,
    /// The node whose scan ends with this batch.
    pub scanned: Option<NodeId>,
}

/// One batch of the scan that checks the placement of all blocks.
#[derive(Debug)]
pub struct PlacementSlice {
    /// The blocks to assess.
    pub blocks: Vec<BlockId>,
    /// Whether the scan begins with this batch.
    pub is_first: bool,
    /// Whether the scan ends with this batch.
    pub is_last: bool,
}

impl Scans {
    /// Creates the scan state, with no scan running.
    pub fn new(now: Uptime) -> Self {
        Self {
            nodes: BTreeMap::new(),
            tracked: None,
            tracked_again: false,
            placement: PlacementScan {
                after: None,
                is_wanted: false,
                has_missed: false,
                rest: Rest::new(now),
            },
            has_more: false,
        }
    }

    /// Starts or restarts a scan of the blocks on `node`.
    pub fn start_node(&mut self, node: NodeId) {
        self.nodes.insert(node, None);
    }

    /// Cancels the scans of the nodes that match `is_replaced`.
    pub(super) fn stop_nodes(&mut self, is_replaced: impl Fn(NodeId) -> bool) {
        self.nodes.retain(|node, _| !is_replaced(*node));
    }

    /// Cancels the scan of the blocks on `node`.
    pub fn stop_node(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }

    /// Schedules a complete scan of the blocks in the repair queue.
    pub fn start_tracked(&mut self) {
        match self.tracked {
            Some(_) => self.tracked_again = true,
            None => self.tracked = Some(BlockId(0)),
        }
    }

    /// Schedules a scan that checks the placement of all blocks.
    pub fn start_placement(&mut self) {
        self.placement.is_wanted = true;
    }

    /// Schedules another such scan, after a pause, because a mis-replicated block may have been missed.
    pub fn repeat_placement(&mut self) {
        self.placement.has_missed = true;
    }

    /// Returns whether a scan of the placement of all blocks is running or due.
    pub fn is_checking_placement(&self) -> bool {
        self.placement.after.is_some() || self.placement.is_wanted
    }

    /// Returns whether any scan has a batch ready.
    pub fn has_work(&self) -> bool {
        !self.nodes.is_empty() || self.tracked.is_some() || self.has_more
    }

    /// Returns the scattered blocks that the next slice will probably have.
    pub(super) fn upcoming(
        &self,
        count: usize,
        queue: &RepairQueue,
        tables: &dyn Tables,
    ) -> Result<Vec<BlockId>, StoreError> {
        let mut blocks =
            self.tracked.map_or_else(Vec::new, |after| queue.tracked_after(after, count));
        if let Some((node, after)) = self.nodes.first_key_value() {
            blocks.extend(view::blocks_of_node(tables, *node, *after, count)?);
        }
        Ok(blocks)
    }

    /// Returns the next blocks to assess: up to `count` from each running scan.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn next_slice(
        &mut self,
        now: Uptime,
        count: usize,
        queue: &RepairQueue,
        around: &PlannerContext<'_>,
    ) -> Result<Slice, StoreError> {
        let tables = around.tables;
        let mut slice = Slice::default();
        if let Some(after) = self.tracked {
            let blocks = queue.tracked_after(after, count);
            self.tracked = blocks.last().copied().filter(|_| blocks.len() == count);
            if self.tracked.is_none() && std::mem::take(&mut self.tracked_again) {
                self.tracked = Some(BlockId(0));
            }
            slice.tracked = blocks;
        }
        if let Some((node, after)) = self.nodes.pop_first() {
            let blocks = view::blocks_of_node(tables, node, after, count)?;
            if blocks.len() == count {
                self.nodes.insert(node, blocks.last().copied());
            } else {
                slice.scanned = Some(node);
            }
            slice.found.extend(blocks);
        }
        self.has_more = false;
        if has_room(queue) {
            slice.placement = self.placement.next_batch(now, count, around)?;
            self.has_more = self.is_checking_placement();
        }
        Ok(slice)
    }
}
