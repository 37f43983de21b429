//! Incremental scans of the metadata for blocks that need repair. Each scan advances one batch at a time.
//!
//! - A node's blocks are scanned when it becomes suspect, and again when it is declared dead.
//! - The blocks in the repair queue are scanned when a node returns.
//! - The blocks of a node that is draining or in maintenance are scanned repeatedly, in *passes*.
//! - The blocks that [may be misplaced](crowded_index) are scanned when a rack or host appears, and again if the queue
//!   has refused one of the findings.
//!
//! The last two run only while little else is waiting. [Surveys](super::survey) find the other blocks that the queue
//! has refused.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_proto::id::{BlockId, NodeId};

use super::survey::RECOUNT_EVERY;
use super::under_replicated::RepairQueue;
use super::{PlannerContext, crowded_index};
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
    /// The repeated scans of the nodes that are draining or in maintenance.
    passes: BTreeMap<NodeId, Pass>,
    placement: PlacementScan,
    /// Whether the last batch left a node's pass or the placement scan unfinished.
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

/// The progress of the repeated scan over one node's blocks.
#[derive(Debug, Clone, Copy, Default)]
struct Pass {
    after: Option<BlockId>,
    is_running: bool,
    started: Uptime,
    next_at: Uptime,
    /// The number of blocks seen in this pass that still need a copy.
    needy: u64,
    /// Whether another assessment has found such a block during this pass, which may have passed it before.
    is_needed: bool,
    /// The final value of `needy` in the last complete pass.
    left: Option<u64>,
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
/// The interval between two scans of a node that is draining or in maintenance, once its blocks need no more copies.
const PASS_EVERY: Duration = Duration::from_mins(1);
/// The minimum interval between two scans of a node that is draining or in maintenance, while some of its blocks still
/// need copies.
const PASS_EVERY_MIN: Duration = Duration::from_secs(1);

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
    /// The next batch of blocks of a node that is draining or in maintenance.
    pub leaving: Option<PassSlice>,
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

/// One batch of the scan over a node that is draining or in maintenance.
#[derive(Debug)]
pub struct PassSlice {
    /// The node being scanned.
    pub node: NodeId,
    /// The blocks to assess.
    pub blocks: Vec<BlockId>,
    /// Whether this is the last batch of the scan over the node's blocks.
    pub is_last: bool,
}

impl Scans {
    /// Creates the scan state, with no scan running.
    pub fn new(now: Uptime) -> Self {
        Self {
            nodes: BTreeMap::new(),
            tracked: None,
            tracked_again: false,
            passes: BTreeMap::new(),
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

    /// Starts repeated scans of the blocks on `node`, beginning now.
    pub fn start_passes(&mut self, now: Uptime, node: NodeId) {
        self.passes.insert(node, Pass { next_at: now, ..Pass::default() });
    }

    /// Stops the repeated scans of a node that is back in service.
    pub fn stop_passes(&mut self, node: NodeId) {
        self.passes.remove(&node);
    }

    /// Records that `needy` blocks of this batch still need a copy. After the last batch, schedules the next pass.
    pub fn passed(&mut self, now: Uptime, slice: &PassSlice, needy: u64) {
        let Some(pass) = self.passes.get_mut(&slice.node) else { return };
        pass.needy += needy;
        if slice.is_last {
            let took = now.saturating_sub(pass.started);
            let needy = pass.needy.max(pass.is_needed.into());
            let wait = match needy {
                0 => PASS_EVERY,
                // Spend at most a tenth of the time on scanning.
                _ => (took * 10).clamp(PASS_EVERY_MIN, PASS_EVERY),
            };
            *pass = Pass { next_at: now + wait, left: Some(needy), ..Pass::default() };
        }
    }

    /// Records that a block needs a copy before `node` may go offline, whatever its last scan has found.
    pub fn still_needed(&mut self, node: NodeId) {
        let Some(pass) = self.passes.get_mut(&node) else { return };
        pass.is_needed = true;
        if pass.left == Some(0) {
            pass.left = Some(1);
            pass.next_at = Uptime::ZERO;
        }
    }

    /// Returns how many blocks of `node` still needed a copy in its last complete scan. Returns `None` until a scan has
    /// completed.
    pub fn left_on(&self, node: NodeId) -> Option<u64> {
        self.passes.get(&node)?.left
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
        if let Some((node, pass)) = self.passes.iter().find(|(_, pass)| pass.is_running)
            && queue.has_fewer_to_copy(WAITING_MAX)
        {
            blocks.extend(view::blocks_of_node(tables, *node, pass.after, count)?);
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
        if queue.has_fewer_to_copy(WAITING_MAX) {
            slice.leaving = self.next_of_passes(now, count, tables)?;
            slice.placement = self.placement.next_batch(now, count, around)?;
            let is_running = self.passes.values().any(|pass| pass.is_running);
            self.has_more = is_running || self.is_checking_placement();
        }
        Ok(slice)
    }

    /// Returns the next batch of blocks of a node that is draining or in maintenance. Continues the running scan, or
    /// else starts the one that is most overdue.
    fn next_of_passes(
        &mut self,
        now: Uptime,
        count: usize,
        tables: &dyn Tables,
    ) -> Result<Option<PassSlice>, StoreError> {
        let due = self.passes.iter_mut().filter(|(_, pass)| pass.is_running || pass.next_at <= now);
        let next = due.min_by_key(|(node, pass)| (!pass.is_running, pass.next_at, **node));
        let Some((node, pass)) = next else { return Ok(None) };
        if !pass.is_running {
            *pass = Pass { is_running: true, started: now, left: pass.left, ..Pass::default() };
        }
        let blocks = view::blocks_of_node(tables, *node, pass.after, count)?;
        let is_last = blocks.len() < count;
        pass.after = blocks.last().copied();
        pass.is_running = !is_last;
        pass.next_at = if is_last { Duration::MAX } else { pass.next_at };
        Ok(Some(PassSlice { node: *node, blocks, is_last }))
    }
}
