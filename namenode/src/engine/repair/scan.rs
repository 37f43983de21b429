//! Incremental scans of the metadata for blocks that need repair. Each scan advances one batch at a time.
//!
//! - The blocks recorded as mis-replicated (*debts*) are scanned at the start, periodically, and after the repair queue
//!   overflowed.
//! - A node's blocks are scanned when it becomes suspect, and again when it is declared dead.
//! - The blocks in the repair queue are scanned when a node returns.
//! - The blocks of a node that is draining or in maintenance are scanned repeatedly, in *passes*.
//! - All blocks are scanned once for their placement when a rack or host appears.
//!
//! The last two run only while little else is waiting.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_proto::id::{BlockId, NodeId};

use super::under_replicated::RepairQueue;
use crate::engine::cluster::Uptime;
use crate::engine::namespace::view;
use crate::engine::tables::{StoreError, Tables};

/// The interval at which the mis-replicated blocks are rescanned, in case an event was missed.
pub const RESCAN_EVERY: Duration = Duration::from_mins(1);

/// The positions of all scans in progress.
#[derive(Debug)]
pub struct Scans {
    /// The last block scanned for each node; `None` if its scan has not begun.
    nodes: BTreeMap<NodeId, Option<BlockId>>,
    debts: Option<BlockId>,
    tracked: Option<BlockId>,
    tracked_again: bool,
    debts_at: Uptime,
    /// The repeated scans of the nodes that are draining or in maintenance.
    passes: BTreeMap<NodeId, Pass>,
    /// The last block checked by the placement scan over all blocks; `None` if that scan is not running.
    placement: Option<BlockId>,
    placement_again: bool,
    /// Whether the last batch left a node's pass or the placement scan unfinished.
    has_more: bool,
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
    /// The final value of `needy` in the last complete pass.
    left: Option<u64>,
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
    /// Blocks that are mis-replicated, or that are on a node that went offline.
    pub found: Vec<BlockId>,
    /// The next batch of blocks of a node that is draining or in maintenance.
    pub leaving: Option<PassSlice>,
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
    /// Creates the scan state, with a scan of the mis-replicated blocks already started.
    pub fn new(now: Uptime) -> Self {
        let start = Some(BlockId(0));
        let nodes = BTreeMap::new();
        Self {
            nodes,
            debts: start,
            tracked: None,
            tracked_again: false,
            debts_at: now,
            passes: BTreeMap::new(),
            placement: None,
            placement_again: false,
            has_more: false,
        }
    }

    /// Starts or restarts a scan of the blocks on `node`.
    pub fn start_node(&mut self, node: NodeId) {
        self.nodes.insert(node, None);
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

    /// Starts a scan of the mis-replicated blocks, unless one is running.
    pub fn start_debts(&mut self) {
        self.debts.get_or_insert(BlockId(0));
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
            let wait = match pass.needy {
                0 => PASS_EVERY,
                // Spend at most a tenth of the time on scanning.
                _ => (took * 10).clamp(PASS_EVERY_MIN, PASS_EVERY),
            };
            let left = Some(pass.needy);
            *pass = Pass { next_at: now + wait, left, ..Pass::default() };
        }
    }

    /// Returns how many blocks of `node` still needed a copy in its last complete scan. Returns `None` until a scan has
    /// completed.
    pub fn left_on(&self, node: NodeId) -> Option<u64> {
        self.passes.get(&node)?.left
    }

    /// Schedules a scan that checks the placement of all blocks.
    pub fn start_placement(&mut self) {
        match self.placement {
            Some(_) => self.placement_again = true,
            None => self.placement = Some(BlockId(0)),
        }
    }

    /// Returns whether a scan is running that can find under-replicated blocks.
    pub fn is_finding_faults(&self) -> bool {
        !self.nodes.is_empty() || self.debts.is_some()
    }

    /// Returns whether any scan has a batch ready.
    pub fn has_work(&self) -> bool {
        self.is_finding_faults() || self.tracked.is_some() || self.has_more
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
        tables: &dyn Tables,
    ) -> Result<Slice, StoreError> {
        if now >= self.debts_at + RESCAN_EVERY {
            self.debts_at = now;
            self.start_debts();
        }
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
            }
            slice.found.extend(blocks);
        }
        if let Some(after) = self.debts {
            let blocks = view::debts(tables, after, count)?;
            self.debts = blocks.last().copied().filter(|_| blocks.len() == count);
            slice.found.extend(blocks);
        }
        self.has_more = false;
        if queue.has_fewer_to_copy(WAITING_MAX) {
            slice.leaving = self.next_of_passes(now, count, tables)?;
            if let Some(after) = self.placement {
                let blocks = view::blocks_after(tables, after, count)?;
                self.placement = blocks.last().copied().filter(|_| blocks.len() == count);
                if self.placement.is_none() && std::mem::take(&mut self.placement_again) {
                    self.placement = Some(BlockId(0));
                }
                slice.found.extend(blocks);
            }
            let is_running = self.passes.values().any(|pass| pass.is_running);
            self.has_more = is_running || self.placement.is_some();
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
