//! Finds the blocks that need repair although no event names them. It starts the [scans](crate::engine::repair::scan)
//! and [surveys](crate::engine::repair::survey), and has [`Replication`] assess their blocks.

use std::collections::BTreeSet;
use std::time::Duration;

use doldam_proto::id::{BlockId, NodeId};
use doldam_runtime::limit::Limit;

use super::Replication;
use crate::engine::cluster::{Cluster, Mode, Uptime};
use crate::engine::namespace::view;
use crate::engine::records::meta;
use crate::engine::repair::overflow::Origin;
use crate::engine::repair::policy::rack_repair::TopologyWatch;
use crate::engine::repair::scan::{Scans, batch_blocks};
use crate::engine::repair::scheduler::Turn;
use crate::engine::repair::survey::Surveys;
use crate::engine::repair::under_replicated::RepairQueue;
use crate::engine::repair::{PlannerContext, RepairLimits, uncounted};
use crate::engine::tables::{StoreError, Tables};

/// The maximum number of blocks that a survey examines per poll. It exceeds that of a scan, because its blocks share
/// pages of the store.
const SURVEY_BLOCKS: Limit = Limit::new("namenode.survey_batch", 512);
/// The pause between two checks for deleted files among the missing blocks. Each queued block adds a millisecond.
const DELETIONS_PAUSE: Duration = Duration::from_secs(2);

/// The scans and surveys, and their progress.
#[derive(Debug)]
pub(in crate::engine::repair) struct Scanner {
    scans: Scans,
    surveys: Surveys,
    /// The offline datanodes whose blocks are all included in the statistics.
    counted: BTreeSet<NodeId>,
    topology: TopologyWatch,
    /// Whether the datanodes that accept replicas may have changed since the last update of `topology`.
    topology_changed: bool,
    /// The space of history when the missing blocks were last checked for deleted files, and the earliest next check.
    deletions_checked: (u64, Uptime),
}

impl Scanner {
    /// Creates a scanner whose first survey is due immediately.
    pub(crate) fn new(now: Uptime) -> Self {
        Self {
            scans: Scans::new(now),
            surveys: Surveys::new(now),
            counted: BTreeSet::new(),
            topology: TopologyWatch::default(),
            topology_changed: true,
            deletions_checked: (0, now),
        }
    }

    pub(crate) fn has_work(&self) -> bool {
        self.scans.has_work() || self.surveys.has_work()
    }

    pub(crate) fn counted(&self) -> &BTreeSet<NodeId> {
        &self.counted
    }

    /// Returns whether a scan may still find unhealthy blocks that the statistics lack.
    pub(crate) fn is_counting(&self, cluster: &Cluster) -> bool {
        !self.surveys.has_completed() || uncounted(cluster, &self.counted).next().is_some()
    }

    /// Returns whether the count of misplaced stripes is complete.
    pub(crate) fn has_checked_placement(&self) -> bool {
        !self.topology_changed && !self.scans.is_checking_placement()
    }

    /// Returns the blocks that the next poll will probably read.
    pub(crate) fn upcoming(
        &self,
        limits: &RepairLimits,
        queue: &RepairQueue,
        tables: &dyn Tables,
    ) -> Result<Vec<BlockId>, StoreError> {
        let mut blocks = self.surveys.upcoming(survey_blocks(limits), tables)?;
        blocks.extend(self.scans.upcoming(batch_blocks(limits), queue, tables)?);
        Ok(blocks)
    }

    /// Schedules the assessment of the blocks in the queue.
    pub(crate) fn rescan_queue(&mut self) {
        self.scans.start_tracked();
    }

    /// Schedules the assessment of all blocks that need attention, because their repair may have become possible.
    pub(crate) fn reconsider_all(&mut self, queue: &RepairQueue) {
        self.scans.start_tracked();
        if queue.overflow().has_blocks() {
            self.surveys.hurry();
        }
    }

    /// Schedules every kind of scan, because blocks have changed without an event.
    pub(crate) fn changes_missed(&mut self) {
        self.scans.start_tracked();
        self.scans.repeat_placement();
        self.surveys.hurry();
    }

    /// Records that a datanode is no longer offline.
    pub(crate) fn node_returned(&mut self, node: NodeId) {
        self.counted.remove(&node);
        self.surveys.node_returned(node);
    }

    pub(crate) fn node_live(&mut self, node: NodeId, queue: &RepairQueue) {
        self.topology_changed = true;
        self.scans.stop_node(node);
        self.node_returned(node);
        self.reconsider_all(queue);
    }

    /// Handles a change of a node's admin state. One that leaves the service is scanned by
    /// [`retirement`](crate::engine::repair::retirement).
    pub(crate) fn mode_changed(&mut self, node: NodeId, mode: Mode, queue: &RepairQueue) {
        self.topology_changed = true;
        if mode.is_in_service() {
            self.scans.start_node(node);
        }
        self.reconsider_all(queue);
    }

    /// Schedules the assessment of the blocks of a datanode that became suspect or dead. If the loss will probably
    /// overflow the queue, a survey is needed anyway, and costs far less than a scan of each datanode.
    pub(crate) fn node_lost(&mut self, turn: &Turn<'_>, node: NodeId) -> Result<(), StoreError> {
        self.topology_changed = true;
        let replicas = view::replica_sum(turn.around.tables, node)?.count as usize;
        let together = turn.around.cluster.lost_together(node);
        let is_large = replicas.saturating_mul(together) > turn.scheduler.limits.tracked_max;
        if is_large {
            self.surveys.hurry();
        }
        if !(is_large && self.surveys.is_reading(node) && self.surveys.replaces_scans(together)) {
            self.scans.start_node(node);
        }
        Ok(())
    }

    /// Refills the queue: wakes the blocks whose retry time has come, and assesses the next batch of the survey.
    pub(crate) fn survey(
        &mut self,
        turn: &mut Turn<'_>,
        replication: &mut Replication,
    ) -> Result<(), StoreError> {
        let now = turn.now;
        let PlannerContext { cluster, tables, .. } = *turn.around;
        replication.queue.unpark_due(now, batch_blocks(&turn.scheduler.limits));
        if self.surveys.begin_if_due(now, &mut replication.queue, cluster, tables)? {
            let surveys = &self.surveys;
            self.scans.stop_nodes(|node| {
                surveys.covers(node) && surveys.replaces_scans(cluster.lost_together(node))
            });
        }
        let count = survey_blocks(&turn.scheduler.limits);
        let Some((source, blocks)) = self.surveys.next_batch(count, tables)? else {
            return Ok(());
        };
        for id in blocks {
            let Some(block) = replication.needed_block(id, tables)? else { continue };
            if self.surveys.belongs_to(&block, source) {
                replication.consider_with_fellows(turn, &block, Origin::Survey)?;
            }
        }
        self.counted
            .extend(self.surveys.batch_done(now, &mut replication.queue).unwrap_or_default());
        Ok(())
    }

    /// Assesses the next batch of each running scan.
    pub(crate) fn scan(
        &mut self,
        turn: &mut Turn<'_>,
        replication: &mut Replication,
    ) -> Result<(), StoreError> {
        self.watch_topology(turn.around)?;
        self.watch_deletions(turn, &replication.queue)?;
        if replication.queue.overflow_mut().take_misplaced() {
            self.scans.repeat_placement();
        }
        let count = batch_blocks(&turn.scheduler.limits);
        let slice = self.scans.next_slice(turn.now, count, &replication.queue, turn.around)?;
        for block in slice.tracked {
            replication.queue.unpark(block);
            replication.consider_from(turn, block, Origin::Revisit)?;
        }
        for block in slice.found {
            replication.consider_from(turn, block, Origin::Revisit)?;
        }
        if let Some(batch) = slice.placement {
            if batch.is_first {
                replication.queue.overflow_mut().begin_placement_scan();
            }
            for block in batch.blocks {
                replication.consider_from(turn, block, Origin::Placement)?;
            }
            if batch.is_last {
                replication.queue.overflow_mut().end_placement_scan();
            }
        }
        if let Some(node) = slice.scanned {
            self.node_scanned(node, &replication.queue, turn.around.cluster);
        }
        Ok(())
    }

    /// Assesses the queue again if a missing block may have entered or left history. Those changes name no blocks.
    fn watch_deletions(&mut self, turn: &Turn<'_>, queue: &RepairQueue) -> Result<(), StoreError> {
        let (counts, (checked, due)) = (queue.tally().counts, self.deletions_checked);
        let missing = counts.missing + counts.missing_past;
        if missing > 0
            && turn.now >= due
            && let Some(past) = meta::counters(turn.around.tables)?.past
            && past.space != checked
        {
            let pause = DELETIONS_PAUSE + Duration::from_millis(missing + queue.waiting() as u64);
            self.deletions_checked = (past.space, turn.now + pause);
            self.scans.start_tracked();
        }
        Ok(())
    }

    /// Starts the scan of all blocks' placement if a change of the topology can have made some misplaced.
    fn watch_topology(&mut self, around: &PlannerContext<'_>) -> Result<(), StoreError> {
        if std::mem::take(&mut self.topology_changed) {
            let has_grown = self.topology.has_grown(around.cluster);
            let has_stripes = has_grown && meta::counters(around.tables)?.sealed_stripes > 0;
            if self.topology.update(around.cluster) || has_stripes {
                self.scans.start_placement();
            }
        }
        Ok(())
    }

    /// Handles the end of a scan of a datanode's blocks. They are all counted if they all fit in the queue.
    fn node_scanned(&mut self, node: NodeId, queue: &RepairQueue, cluster: &Cluster) {
        if queue.overflow().has_blocks() {
            self.surveys.hurry();
        } else if cluster.standing(node).is_lost() {
            self.counted.insert(node);
        }
    }

    #[cfg(test)]
    pub(crate) fn hurry_survey(&mut self) {
        self.surveys.hurry();
    }
}

fn survey_blocks(limits: &RepairLimits) -> usize {
    SURVEY_BLOCKS.get().min(limits.tracked_max.div_ceil(4))
}
