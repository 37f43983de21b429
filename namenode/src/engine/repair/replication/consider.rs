//! Assesses the blocks that events name and that scans find, and gives each its place in the repair queue.

use doldam_proto::id::{BlockId, NodeId};
use doldam_runtime::limit::Limit;

use crate::engine::cluster::{Cluster, Uptime};
use crate::engine::namespace::view::{self, Block};
use crate::engine::repair::assess::Assessment;
use crate::engine::repair::overflow::Origin;
use crate::engine::repair::replica_set::over_replicated;
use crate::engine::repair::retirement::maintenance;
use crate::engine::repair::scan::PassSlice;
use crate::engine::repair::under_replicated::Place;
use crate::engine::repair::{PlannerContext, RepairPlanner};
use crate::engine::tables::StoreError;

/// The maximum number of blocks that each scan examines per poll.
const SLICE_BLOCKS: Limit = Limit::new("namenode.repair_scan", 128);
/// The same for a survey, whose blocks share pages of the store.
const SURVEY_BLOCKS: Limit = Limit::new("namenode.survey_batch", 512);

impl RepairPlanner {
    /// Assesses the next batch of each running scan, and of the blocks whose retry time has come.
    pub(in crate::engine::repair) fn scan(
        &mut self,
        now: Uptime,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let count = self.slice_blocks();
        self.queue.unpark_due(now, count);
        self.survey(now, self.survey_blocks(), around)?;
        if self.queue.overflow_mut().take_misplaced() {
            self.scans.repeat_placement();
        }
        let slice = self.scans.next_slice(now, count, &self.queue, around)?;
        for block in slice.tracked {
            self.queue.unpark(block);
            self.consider_from(block, Origin::Revisit, around)?;
        }
        for block in slice.found {
            self.consider_from(block, Origin::Revisit, around)?;
        }
        if let Some(batch) = slice.placement {
            if batch.is_first {
                self.queue.overflow_mut().begin_placement_scan();
            }
            for block in batch.blocks {
                self.consider_from(block, Origin::Placement, around)?;
            }
            if batch.is_last {
                self.queue.overflow_mut().end_placement_scan();
            }
        }
        if let Some(node) = slice.scanned {
            self.node_scanned(node, around.cluster);
        }
        if let Some(pass) = slice.leaving {
            let needy = self.consider_pass(&pass, around)?;
            self.scans.passed(now, &pass, needy);
        }
        Ok(())
    }

    /// Returns the size of a batch. The queue must be able to take one, or it would refuse work before any was tried.
    pub(in crate::engine::repair) fn slice_blocks(&self) -> usize {
        SLICE_BLOCKS.get().min(self.limits.tracked_max.div_ceil(4))
    }

    pub(in crate::engine::repair) fn survey_blocks(&self) -> usize {
        SURVEY_BLOCKS.get().min(self.limits.tracked_max.div_ceil(4))
    }

    /// Schedules the assessment of the blocks of a datanode that became suspect or dead. If the loss will probably
    /// overflow the queue, a survey is needed anyway, and costs far less than a scan of each datanode.
    pub(in crate::engine::repair) fn scan_lost(
        &mut self,
        node: NodeId,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let replicas = view::replica_sum(around.tables, node)?.count as usize;
        let together = around.cluster.lost_together(node);
        let is_large = replicas.saturating_mul(together) > self.limits.tracked_max;
        if is_large {
            self.surveys.hurry();
        }
        if !(is_large && self.surveys.is_reading(node) && self.surveys.replaces_scans(together)) {
            self.scans.start_node(node);
        }
        Ok(())
    }

    fn survey(
        &mut self,
        now: Uptime,
        count: usize,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let PlannerContext { cluster, tables, .. } = *around;
        if self.surveys.begin_if_due(now, &mut self.queue, cluster, tables)? {
            let surveys = &self.surveys;
            self.scans.stop_nodes(|node| {
                surveys.covers(node) && surveys.replaces_scans(cluster.lost_together(node))
            });
        }
        let Some((source, blocks)) = self.surveys.next_batch(count, tables)? else {
            return Ok(());
        };
        for id in blocks {
            let Some(block) = self.needed_block(id, around)? else { continue };
            if self.surveys.belongs_to(&block, source) {
                self.consider_block(&block, Origin::Survey, around);
                self.consider_fellows(&block, Origin::Survey, around)?;
            }
        }
        self.counted.extend(self.surveys.batch_done(now, &mut self.queue).unwrap_or_default());
        Ok(())
    }

    /// Handles the end of a scan of a datanode's blocks. They are all counted if they all fit in the queue.
    fn node_scanned(&mut self, node: NodeId, cluster: &Cluster) {
        if self.queue.overflow().has_blocks() {
            self.surveys.hurry();
        } else if cluster.standing(node).is_lost() {
            self.counted.insert(node);
        }
    }

    /// Schedules the assessment of all blocks that need attention, because their repair may have become possible.
    pub(in crate::engine::repair) fn reconsider_all(&mut self) {
        self.scans.start_tracked();
        if self.queue.overflow().has_blocks() {
            self.surveys.hurry();
        }
    }

    /// Assesses a batch of blocks of a node that is draining or in maintenance, and returns how many still need a copy
    /// before the node may go offline.
    fn consider_pass(
        &mut self,
        pass: &PassSlice,
        around: &PlannerContext<'_>,
    ) -> Result<u64, StoreError> {
        let cluster = around.cluster;
        let is_confirmed = |id: &NodeId| cluster.node(*id).is_some_and(|node| node.confirmed);
        let needs = |block: &Block| {
            let mut assessment = Assessment::of(block, cluster);
            // An administrator may stop the node once no block needs a copy. So count only replicas that a block report
            // has confirmed.
            assessment.live.retain(is_confirmed);
            match assessment.under_parity() {
                Some(stripe) if stripe.survives_maintenance => false,
                _ => assessment.live.is_empty() || maintenance::copies_needed(&assessment) > 0,
            }
        };
        let mut needy = 0;
        for id in &pass.blocks {
            let Some(block) = self.needed_block(*id, around)? else { continue };
            self.consider_block(&block, Origin::Revisit, around);
            self.consider_fellows(&block, Origin::Revisit, around)?;
            needy += u64::from(needs(&block));
        }
        Ok(needy)
    }

    /// Assesses a block that may have changed. It becomes ready for planning, waits for an event, or leaves the queue.
    pub(in crate::engine::repair) fn consider(
        &mut self,
        id: BlockId,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        self.consider_from(id, Origin::Change, around)
    }

    fn consider_from(
        &mut self,
        id: BlockId,
        origin: Origin,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let Some(block) = self.needed_block(id, around)? else { return Ok(()) };
        self.consider_block(&block, origin, around);
        self.consider_fellows(&block, origin, around)
    }

    /// Returns the block, or forgets it if it was deleted.
    pub(in crate::engine::repair) fn needed_block(
        &mut self,
        id: BlockId,
        around: &PlannerContext<'_>,
    ) -> Result<Option<Block>, StoreError> {
        let block = view::block(around.tables, id)?.filter(|block| !block.unlinked);
        if block.is_none() {
            self.forget(id);
        }
        Ok(block)
    }

    pub(in crate::engine::repair) fn consider_block(
        &mut self,
        block: &Block,
        origin: Origin,
        around: &PlannerContext<'_>,
    ) {
        let id = block.id;
        let assessment = Assessment::of(block, around.cluster);
        self.cancel_unneeded(block, &assessment, around);
        if maintenance::copies_needed(&assessment) > 0 {
            for node in &assessment.leaving {
                self.scans.still_needed(*node);
            }
        }
        let under_way = self.tasks.of_block(id).count();
        let place = if self.removing.contains_key(&id) {
            Place::Running
        } else if assessment.copies_needed() > under_way
            || assessment.needs_rescue()
            || over_replicated::removal(&assessment, around.cluster, None).is_some()
        {
            self.queue.stays_parked(id, assessment.health()).unwrap_or(Place::Ready)
        } else if assessment.is_settled() && under_way == 0 {
            return self.forget(id);
        } else {
            self.pending_removals.forget(id);
            if under_way > 0 { Place::Running } else { Place::Idle }
        };
        self.queue.record(id, assessment.health(), place, origin);
    }

    pub(in crate::engine::repair) fn forget(&mut self, id: BlockId) {
        self.queue.forget(id);
        self.pending_removals.forget(id);
        self.disputes.forget(id);
        self.failed.remove(&id);
        self.resumable.remove(&id);
    }
}
