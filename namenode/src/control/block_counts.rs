//! The numbers of unhealthy blocks that the cluster report, the metrics and `/health` show.

use std::collections::BTreeMap;

use super::shared_state::ClusterState;
use crate::driver::Driver;
use crate::engine::cluster::{Cluster, Node};
use crate::engine::lease_recovery::StuckFile;
use crate::engine::namespace::view::{self, Block};
use crate::engine::repair::tally::Counts;
use crate::engine::tables::{StoreError, Tables};

/// What stuck lease recoveries add to the repair planner's counts.
#[derive(Default)]
pub(crate) struct StuckBlocks {
    under_replicated: u64,
    pub(crate) missing: u64,
    /// How many of the `missing` blocks the planner has counted as at risk, by their number of replicas.
    pub(crate) counted_with: BTreeMap<usize, u64>,
    /// The other blocks at risk that the planner has not counted, by their number of replicas.
    pub(crate) at_risk: BTreeMap<usize, u64>,
}

impl ClusterState {
    /// Returns the numbers of unhealthy blocks, including those of open files and of files in lease recovery.
    ///
    /// Each replica that may be lost, and that the repair planner has not counted, counts as an under-replicated block.
    /// That applies to a datanode without a confirmed block report, and to one that has only just gone offline. So the
    /// number may be too high for a while, but not too low.
    pub(crate) fn block_counts(
        &self,
        driver: &Driver,
        tables: &dyn Tables,
    ) -> Result<Counts, StoreError> {
        // Read the planner's counts before the datanodes' states. The counts may omit a block because its datanode has
        // just reconnected. In this order, that datanode is still seen as unconfirmed.
        let (own, counted) = self.own_counts();
        let reported = self.repair().counts;
        let cluster = self.cluster();
        let is_unsure = |node: &&Node| {
            if node.standing().is_lost() {
                !counted.contains(&node.identity.id)
            } else {
                !(node.standing().is_live() && node.confirmed)
            }
        };
        let totals = view::totals(tables)?;
        let mut at_most = own.under_replicated.max(totals.under_replicated);
        for node in cluster.with_forgotten().filter(is_unsure) {
            at_most += view::replica_sum(tables, node.identity.id)?.count;
        }
        let committed = at_most.max(reported.under_replicated).min(totals.blocks);
        let open = driver.reservations().under_replicated(&cluster).count() as u64;
        let stuck = self.stuck_blocks(&cluster, tables)?;
        Ok(Counts {
            under_replicated: committed + open + stuck.under_replicated,
            missing: reported.missing + stuck.missing,
            corrupt: totals.corrupt.max(reported.corrupt),
            ..reported
        })
    }

    /// Counts the blocks whose stuck lease recovery lacks a datanode. They are also missing if no live datanode has
    /// their flushed bytes. The repair planner knows only the committed replicas of those that were appended to, and
    /// has counted them accordingly.
    pub(crate) fn stuck_blocks(
        &self,
        cluster: &Cluster,
        tables: &dyn Tables,
    ) -> Result<StuckBlocks, StoreError> {
        let mut stuck = StuckBlocks::default();
        let is_short = |file: &&StuckFile| file.is_missing() || file.lacks_a_datanode(cluster);
        for file in self.stuck_files.lock().values().filter(is_short) {
            let left = |block: &Block| {
                block.good.iter().filter(|node| !cluster.standing(**node).is_lost()).count()
            };
            match view::block(tables, file.block)?.map(|it| (left(&it), it.wanted as usize)) {
                Some((0, _)) => continue,
                Some((left, wanted)) if left < wanted && !file.is_missing() => {}
                Some((left, wanted)) if left < wanted => {
                    *stuck.counted_with.entry(left).or_default() += 1;
                }
                Some(_) | None => {
                    stuck.under_replicated += 1;
                    if let Some(live @ 1..) = file.too_few_replicas(cluster)
                        && !file.is_missing()
                    {
                        *stuck.at_risk.entry(live).or_default() += 1;
                    }
                }
            }
            stuck.missing += u64::from(file.is_missing());
        }
        Ok(stuck)
    }
}
