//! Retirement: follows the datanodes that are being [decommissioned](decommission) or are in [`maintenance`].
//!
//! The blocks of such a node are scanned repeatedly, in *passes*, while little else is waiting. Replication makes the
//! copies that they need. A pass counts the blocks that still need one, so that an administrator knows when the node
//! may go offline.

pub mod decommission;
pub mod maintenance;

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_proto::id::{BlockId, NodeId};

use super::RepairLimits;
use super::assess::Assessment;
use super::overflow::Origin;
use super::replication::Replication;
use super::scan::{batch_blocks, has_room};
use super::scheduler::Turn;
use super::under_replicated::RepairQueue;
use crate::engine::cluster::{Cluster, Mode, Uptime};
use crate::engine::namespace::view::{self, Block};
use crate::engine::tables::{StoreError, Tables};

/// The interval between two passes over a node, once its blocks need no more copies.
const PASS_EVERY: Duration = Duration::from_mins(1);
/// The minimum interval between two passes over a node, while some of its blocks still need copies.
const PASS_EVERY_MIN: Duration = Duration::from_secs(1);

/// The passes over the nodes that are draining or in maintenance.
#[derive(Debug, Default)]
pub(super) struct Retirement {
    passes: BTreeMap<NodeId, Pass>,
    /// Whether the last batch left a pass unfinished.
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
    /// Whether another assessment has found such a block during this pass, which may have passed it before.
    is_needed: bool,
    /// The final value of `needy` in the last complete pass.
    left: Option<u64>,
}

/// The next blocks of a pass.
#[derive(Debug)]
pub(super) struct Batch {
    node: NodeId,
    blocks: Vec<BlockId>,
    is_last: bool,
}

impl Retirement {
    /// Starts the passes over a node that leaves the service, or stops them if it is back.
    pub(super) fn mode_changed(&mut self, now: Uptime, node: NodeId, mode: Mode) {
        match mode {
            Mode::InService => _ = self.passes.remove(&node),
            Mode::Draining { .. } | Mode::Maintenance { .. } => {
                self.passes.insert(node, Pass { next_at: now, ..Pass::default() });
            }
        }
    }

    pub(super) fn has_work(&self) -> bool {
        self.has_more
    }

    /// Returns how many blocks of `node` still needed a copy in its last complete pass, if one has completed.
    pub(super) fn left_on(&self, node: NodeId) -> Option<u64> {
        self.passes.get(&node)?.left
    }

    /// Records that a block needs a copy before `node` may go offline, whatever its last pass has found.
    pub(super) fn still_needed(&mut self, node: NodeId) {
        let Some(pass) = self.passes.get_mut(&node) else { return };
        pass.is_needed = true;
        if pass.left == Some(0) {
            pass.left = Some(1);
            pass.next_at = Uptime::ZERO;
        }
    }

    /// Returns the blocks that the next batch will probably have.
    pub(super) fn upcoming(
        &self,
        limits: &RepairLimits,
        queue: &RepairQueue,
        tables: &dyn Tables,
    ) -> Result<Vec<BlockId>, StoreError> {
        match self.passes.iter().find(|(_, pass)| pass.is_running) {
            Some((node, pass)) if has_room(queue) => {
                view::blocks_of_node(tables, *node, pass.after, batch_blocks(limits))
            }
            Some(_) | None => Ok(Vec::new()),
        }
    }

    /// Continues the running pass, or else starts the one that is most overdue. Call [`passed`](Self::passed) once the
    /// batch is [assessed](Batch::assess).
    pub(super) fn next_batch(
        &mut self,
        turn: &Turn<'_>,
        queue: &RepairQueue,
    ) -> Result<Option<Batch>, StoreError> {
        self.has_more = false;
        if !has_room(queue) {
            return Ok(None);
        }
        let now = turn.now;
        let due = self.passes.iter_mut().filter(|(_, pass)| pass.is_running || pass.next_at <= now);
        let next = due.min_by_key(|(node, pass)| (!pass.is_running, pass.next_at, **node));
        let Some((&node, pass)) = next else { return Ok(None) };
        if !pass.is_running {
            *pass = Pass { is_running: true, started: now, left: pass.left, ..Pass::default() };
        }
        let count = batch_blocks(&turn.scheduler.limits);
        let blocks = view::blocks_of_node(turn.around.tables, node, pass.after, count)?;
        let is_last = blocks.len() < count;
        pass.after = blocks.last().copied();
        pass.is_running = !is_last;
        pass.next_at = if is_last { Duration::MAX } else { pass.next_at };
        self.has_more = self.passes.values().any(|pass| pass.is_running);
        Ok(Some(Batch { node, blocks, is_last }))
    }

    /// Records that `needy` blocks of this batch still need a copy. After the last batch, schedules the next pass.
    pub(super) fn passed(&mut self, now: Uptime, batch: &Batch, needy: u64) {
        let Some(pass) = self.passes.get_mut(&batch.node) else { return };
        pass.needy += needy;
        if batch.is_last {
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
}

impl Batch {
    /// Has replication assess the blocks, and returns how many still need a copy before the node may go offline.
    pub(super) fn assess(
        &self,
        turn: &mut Turn<'_>,
        replication: &mut Replication,
    ) -> Result<u64, StoreError> {
        let mut needy = 0;
        for id in &self.blocks {
            let block = replication.consider_from(turn, *id, Origin::Revisit)?;
            needy += u64::from(block.is_some_and(|block| needs_copy(&block, turn.around.cluster)));
        }
        Ok(needy)
    }
}

fn needs_copy(block: &Block, cluster: &Cluster) -> bool {
    let mut assessment = Assessment::of(block, cluster);
    // An administrator may stop the node once no block needs a copy. So count only replicas that a block report has
    // confirmed.
    assessment.live.retain(|id| cluster.node(*id).is_some_and(|node| node.confirmed));
    match assessment.under_parity() {
        Some(stripe) if stripe.survives_maintenance => false,
        _ => assessment.live.is_empty() || maintenance::copies_needed(&assessment) > 0,
    }
}
