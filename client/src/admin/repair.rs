//! Reports on re-replication, datanode admin states and the balancer.

use doldam_proto::id::BlockId;
use doldam_proto::node::NodeAddress;
use doldam_proto::wire;
use serde::{Deserialize, Serialize};

use super::DatanodeReport;
use crate::error::ClientError;
use crate::metadata::bad_answer;

/// The admin state of a datanode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeMode {
    /// Normal operation.
    InService,
    /// The datanode is being decommissioned: it serves reads, gets no new replicas, and its replicas move elsewhere.
    Draining,
    /// The datanode may be offline until a given time without its blocks being re-replicated.
    Maintenance,
}

impl TryFrom<i32> for NodeMode {
    type Error = ClientError;

    fn try_from(mode: i32) -> Result<Self, ClientError> {
        match wire::NodeMode::try_from(mode) {
            Ok(wire::NodeMode::Unspecified) => Ok(Self::InService),
            Ok(wire::NodeMode::Draining) => Ok(Self::Draining),
            Ok(wire::NodeMode::Maintenance) => Ok(Self::Maintenance),
            Err(_) => Err(bad_answer(format!("a datanode in the unknown mode {mode}"))),
        }
    }
}

/// The current state of re-replication.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RepairReport {
    /// Whether re-replication is paused because too many datanodes went offline together.
    pub paused: bool,
    /// The reason for the pause and the recommended action; empty if re-replication is not paused.
    pub alarm: String,
    /// Under-replicated blocks, counted by their number of good replicas on live datanodes, fewest first.
    pub at_risk: Vec<AtRisk>,
    /// Number of active transfers.
    pub running: u64,
    /// Number of waiting blocks.
    pub waiting: u64,
    /// The oldest active transfers.
    pub copies: Vec<RunningCopy>,
    /// The waiting blocks, those most at risk first.
    pub blocks: Vec<WaitingBlock>,
    /// Total size of the waiting and active transfers.
    pub todo_bytes: u64,
    /// Total size of the transfers that were confirmed within the last minute.
    pub minute_bytes: u64,
    /// Number of transfers that were confirmed within the last minute.
    pub minute_copies: u64,
    /// Time to copy `todo_bytes` at the rate of the last minute; `None` if it is unknown or nothing is waiting.
    pub estimate_ms: Option<u64>,
    /// Datanodes that are draining or in maintenance.
    pub leaving: Vec<DatanodeReport>,
    /// The current or most recent run of the balancer.
    pub balance: BalanceReport,
    /// Cluster-wide bandwidth limit for re-replication; 0 means unlimited.
    pub bytes_per_sec: u64,
    /// Replica deletions not yet sent to datanodes.
    pub drops_waiting: u64,
    /// Number of abandoned files whose lease recovery is stuck.
    pub stuck: u64,
    /// A sample of the files whose lease recovery is stuck.
    pub stuck_files: Vec<StuckFile>,
}

/// An abandoned file whose lease recovery is stuck, because no responding datanode has all of its flushed data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct StuckFile {
    /// Path of the file.
    pub path: String,
    /// Datanodes that may have the flushed data but did not respond. Empty if even the synced data is missing.
    pub missing: Vec<String>,
}

/// The number of under-replicated blocks that have a given number of live replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct AtRisk {
    /// Number of good replicas on live datanodes.
    pub live: u32,
    /// Number of blocks with that many replicas.
    pub blocks: u64,
}

/// The reason for a replica transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyReason {
    /// The block is under-replicated.
    Repair,
    /// A datanode with a replica is draining.
    Drain,
    /// A datanode with a replica is in maintenance.
    Maintenance,
    /// All replicas are on one host or in one rack.
    Spread,
    /// The balancer is moving the replica off a datanode that is fuller than others.
    Balance,
}

/// A re-replication transfer in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RunningCopy {
    /// The id of the block being copied.
    pub block: BlockId,
    /// The sending datanode.
    pub source: NodeAddress,
    /// The receiving datanode.
    pub target: NodeAddress,
    /// Size in bytes.
    pub bytes: u64,
    /// Time since the namenode requested the transfer.
    pub age_ms: u64,
    /// The reason for the transfer.
    pub reason: CopyReason,
    /// Whether the target has stored the replica, which the namenode is about to record.
    pub stored: bool,
}

/// A block that waits for repair.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct WaitingBlock {
    /// The block's id.
    pub block: BlockId,
    /// The path of the block's file; empty if the file no longer has a path.
    pub path: String,
    /// Number of good replicas on live datanodes.
    pub live: u32,
    /// The replication factor of the block's file.
    pub wanted: u32,
    /// The reason why the block has not been repaired yet.
    pub why: String,
    /// The reason why each candidate datanode cannot be used; at most 100.
    pub nodes: Vec<NodeReason>,
    /// Number of unusable datanodes beyond those listed in `nodes`.
    pub more_nodes: u32,
    /// Maximum time until the block is examined again; `None` if it waits for a change in the cluster.
    pub retry_ms: Option<u64>,
}

/// A datanode that cannot be used to repair a block, and the reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NodeReason {
    /// The datanode's address.
    pub node: String,
    /// The reason why the datanode cannot be used.
    pub reason: String,
}

/// The progress of the current balancer run, or the final figures of the last one.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct BalanceReport {
    /// Whether the balancer is running.
    pub running: bool,
    /// Allowed difference between a datanode's utilization and the cluster's, in millionths; 0 if the balancer has not
    /// run.
    pub threshold_ppm: u32,
    /// Bandwidth limit for all moves together; 0 means unlimited.
    pub bytes_per_sec: u64,
    /// Utilization of the cluster, in millionths.
    pub mean_ppm: u32,
    /// The largest difference between a datanode's utilization and the cluster's.
    pub farthest_ppm: u32,
    /// Bytes that must still be moved to bring every datanode within the threshold.
    pub left_bytes: u64,
    /// Number of active moves.
    pub moves_running: u64,
    /// Blocks moved so far.
    pub moved_blocks: u64,
    /// Bytes moved so far.
    pub moved_bytes: u64,
    /// Time since the run started, or its total duration if it has ended.
    pub elapsed_ms: u64,
    /// The outcome of the run; empty while the balancer is running or if it has never run.
    pub ended: String,
}

impl TryFrom<wire::RepairResponse> for RepairReport {
    type Error = ClientError;

    fn try_from(report: wire::RepairResponse) -> Result<Self, ClientError> {
        let at_risk = report.at_risk.iter();
        Ok(Self {
            paused: report.paused,
            alarm: report.alarm,
            at_risk: at_risk.map(|risk| AtRisk { live: risk.live, blocks: risk.blocks }).collect(),
            running: report.running,
            waiting: report.waiting,
            copies: report.copies.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            blocks: report.blocks.into_iter().map(Into::into).collect(),
            todo_bytes: report.todo_bytes,
            minute_bytes: report.minute_bytes,
            minute_copies: report.minute_copies,
            estimate_ms: (report.estimate_ms > 0).then_some(report.estimate_ms),
            leaving: report.leaving.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            balance: report.balance.unwrap_or_default().into(),
            bytes_per_sec: report.bytes_per_sec,
            drops_waiting: report.drops_waiting,
            stuck: report.stuck,
            stuck_files: report
                .stuck_files
                .into_iter()
                .map(|wire::StuckFile { path, missing, .. }| StuckFile { path, missing })
                .collect(),
        })
    }
}

impl TryFrom<wire::RunningCopy> for RunningCopy {
    type Error = ClientError;

    fn try_from(copy: wire::RunningCopy) -> Result<Self, ClientError> {
        let reason = match copy.reason() {
            wire::CopyReason::Repair => CopyReason::Repair,
            wire::CopyReason::Drain => CopyReason::Drain,
            wire::CopyReason::Maintenance => CopyReason::Maintenance,
            wire::CopyReason::Spread => CopyReason::Spread,
            wire::CopyReason::Balance => CopyReason::Balance,
            wire::CopyReason::Unspecified => return Err(bad_answer("a copy without a reason")),
        };
        let node = |node: Option<wire::NodeAddress>| {
            node.ok_or_else(|| bad_answer("a copy without its nodes"))
        };
        Ok(Self {
            block: BlockId(copy.block_id),
            source: node(copy.source)?.try_into()?,
            target: node(copy.target)?.try_into()?,
            bytes: copy.bytes,
            age_ms: copy.age_ms,
            reason,
            stored: copy.stored,
        })
    }
}

impl From<wire::WaitingBlock> for WaitingBlock {
    fn from(block: wire::WaitingBlock) -> Self {
        let reason = |each: wire::NodeReason| NodeReason { node: each.node, reason: each.reason };
        Self {
            block: BlockId(block.block_id),
            path: block.path,
            live: block.live,
            wanted: block.wanted,
            why: block.why,
            nodes: block.nodes.into_iter().map(reason).collect(),
            more_nodes: block.more_nodes,
            retry_ms: (block.retry_ms > 0).then_some(block.retry_ms),
        }
    }
}

impl From<wire::BalanceStatus> for BalanceReport {
    fn from(status: wire::BalanceStatus) -> Self {
        Self {
            running: status.running,
            threshold_ppm: status.threshold_ppm,
            bytes_per_sec: status.bytes_per_sec,
            mean_ppm: status.mean_ppm,
            farthest_ppm: status.farthest_ppm,
            left_bytes: status.left_bytes,
            moves_running: status.moves_running,
            moved_blocks: status.moved_blocks,
            moved_bytes: status.moved_bytes,
            elapsed_ms: status.elapsed_ms,
            ended: status.ended,
        }
    }
}
