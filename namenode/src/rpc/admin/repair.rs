//! Administrators' calls that monitor re-replication and the balancer.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::wire;

use super::report::Reports;
use crate::control::repair_queries::RepairView;
use crate::engine::repair::balance::automatic;
use crate::engine::repair::balance::moves::{BalanceEnd, BalanceStatus};
use crate::engine::repair::copy::task::{CopyReason, CopyTask};
use crate::engine::repair::explain::Explanation;

/// The maximum number of blocks, and of running copies, in one response.
const LISTED_MAX: u32 = 1000;
/// The maximum number of datanodes listed in the repair pause alert.
const NODES_NAMED_MAX: usize = 20;

impl Reports {
    /// Reports the blocks at risk, the running copies, and why the other blocks are waiting for repair.
    pub(in crate::rpc) async fn repair(
        &self,
        request: wire::RepairRequest,
    ) -> Result<wire::RepairResponse, FsError> {
        let blocks = request.blocks_max.min(LISTED_MAX);
        let copies = request.copies_max.min(LISTED_MAX);
        let view = self.repair_view(blocks as usize, copies as usize, Vec::new()).await?;
        let leaving = self.reports_of(|node| !node.mode.is_in_service()).await?;
        let state = &self.cluster_state;
        let stuck =
            self.driver.read(|tables| Ok(state.stuck_blocks(&state.cluster(), tables)?)).await?;
        let mut at_risk: BTreeMap<usize, u64> = view.at_risk.iter().copied().collect();
        *at_risk.entry(0).or_default() += stuck.missing;
        for (live, blocks) in stuck.counted_with {
            at_risk.entry(live).and_modify(|count| *count = count.saturating_sub(blocks));
        }
        for (live, blocks) in stuck.at_risk {
            *at_risk.entry(live).or_default() += blocks;
        }
        at_risk.retain(|_, blocks| *blocks > 0);
        let at_risk = at_risk.iter().map(|(live, blocks)| {
            let live = u32::try_from(*live).unwrap_or(u32::MAX);
            wire::AtRisk { live, blocks: *blocks }
        });
        Ok(wire::RepairResponse {
            paused: view.stats.paused,
            alarm: self.alarm(&view),
            at_risk: at_risk.collect(),
            running: view.stats.running as u64,
            waiting: view.stats.waiting as u64,
            copies: view.copies.iter().map(|(task, age)| self.copy(task, *age)).collect(),
            blocks: view
                .waiting
                .iter()
                .map(|(why, path)| self.waiting(why, path.as_deref()))
                .collect(),
            todo_bytes: view.stats.todo_bytes,
            minute_bytes: view.last_minute.bytes,
            minute_copies: view.last_minute.copies,
            estimate_ms: view
                .estimate
                .map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
            leaving,
            balance: Some(status(&view.balance)),
            bytes_per_sec: view.bytes_per_sec,
            drops_waiting: view.stats.drops_waiting as u64,
            stuck: self.cluster_state.recovery().stuck as u64,
            // A file without a path has been deleted since its last attempt.
            stuck_files: view
                .stuck
                .iter()
                .filter_map(|(file, path)| Some(self.stuck_file(file, path.clone()?)))
                .collect(),
        })
    }

    pub(super) async fn balances_automatically(&self) -> Result<bool, FsError> {
        self.driver
            .read(|tables| Ok(automatic::is_on(&self.cluster_state.cluster(), tables)?))
            .await
    }

    /// Queries the repair status with
    /// [`ClusterState::ask_repair`](crate::control::shared_state::ClusterState::ask_repair). Fails if too many queries
    /// are pending.
    pub(super) async fn repair_view(
        &self,
        blocks: usize,
        copies: usize,
        about: Vec<BlockId>,
    ) -> Result<RepairView, FsError> {
        let view = self.cluster_state.ask_repair(blocks, copies, about).await;
        view.ok_or_else(|| FsError::Unavailable {
            why: "too many concurrent repair requests".to_owned(),
        })
    }

    /// Returns a message that explains why re-replication is paused and how to resume it, or an empty string if it is
    /// not paused.
    fn alarm(&self, view: &RepairView) -> String {
        if !view.stats.paused {
            return String::new();
        }
        let names: Vec<String> =
            view.vanished.iter().take(NODES_NAMED_MAX).map(|id| self.name(*id)).collect();
        format!(
            "{} datanodes went offline together, which suggests a network partition: nothing is re-replicated until \
             some return, {} s have passed, or you run `doldam admin resume-repair`. Missing: {}",
            view.vanished.len(),
            view.pause_window.as_secs(),
            names.join(", ")
        )
    }

    pub(in crate::rpc) fn name(&self, id: NodeId) -> String {
        match self.cluster_state.cluster().address(id) {
            Some(node) => node.to_string(),
            None => format!("datanode {id}"),
        }
    }

    pub(in crate::rpc) fn copy(&self, task: &CopyTask, age: Duration) -> wire::RunningCopy {
        let address = |id| self.cluster_state.cluster().address(id).map(Into::into);
        let reason = match task.reason {
            CopyReason::Repair => wire::CopyReason::Repair,
            CopyReason::Drain => wire::CopyReason::Drain,
            CopyReason::Maintenance => wire::CopyReason::Maintenance,
            CopyReason::Spread => wire::CopyReason::Spread,
            CopyReason::Balance => wire::CopyReason::Balance,
        };
        wire::RunningCopy {
            block_id: task.block.0,
            source: address(task.source),
            target: address(task.target),
            bytes: task.bytes,
            age_ms: age.as_millis() as u64,
            reason: reason as i32,
            stored: task.is_stored,
        }
    }

    pub(in crate::rpc) fn waiting(
        &self,
        explained: &Explanation,
        path: Option<&str>,
    ) -> wire::WaitingBlock {
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let nodes = explained.nodes.iter().map(|(node, reason)| wire::NodeReason {
            node: self.name(*node),
            reason: reason.clone(),
        });
        wire::WaitingBlock {
            block_id: explained.block.id.0,
            path: path.unwrap_or_default().to_owned(),
            live: count(explained.live),
            wanted: count(explained.wanted),
            why: explained.why.sentence(),
            nodes: nodes.collect(),
            retry_ms: explained.retry_in.map_or(0, |time| time.as_millis() as u64),
            more_nodes: count(explained.more_nodes),
        }
    }
}

pub(super) fn status(status: &BalanceStatus) -> wire::BalanceStatus {
    let ppm = |share: u64| u32::try_from(share).unwrap_or(u32::MAX);
    let ended = match status.ended {
        None => "",
        Some(BalanceEnd::Reached) => "every datanode is within the threshold",
        Some(BalanceEnd::Stopped) => "stopped",
        Some(BalanceEnd::NothingFits) => {
            "no movable block is small enough for the remaining imbalance; blocks that copies share stay in place"
        }
    };
    wire::BalanceStatus {
        running: status.is_running,
        threshold_ppm: ppm(status.threshold_ppm),
        bytes_per_sec: status.bytes_per_sec,
        mean_ppm: ppm(status.balance.mean_ppm),
        farthest_ppm: ppm(status.balance.farthest_ppm),
        left_bytes: status.balance.left_bytes,
        moves_running: status.moves_running as u64,
        moved_blocks: status.moved.copies,
        moved_bytes: status.moved.bytes,
        elapsed_ms: status.elapsed.as_millis() as u64,
        ended: ended.to_owned(),
    }
}
