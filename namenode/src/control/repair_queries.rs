//! Administrators' queries about re-replication. The control loop responds to them, because it owns the repair planner.

use std::time::Duration;

use doldam_proto::id::{BlockId, NodeId};
use tokio::sync::{mpsc, oneshot};

use super::Control;
use crate::engine::lease_recovery::StuckFile;
use crate::engine::namespace::view;
use crate::engine::repair::balance::moves::BalanceStatus;
use crate::engine::repair::copy::progress::Copied;
use crate::engine::repair::copy::task::CopyTask;
use crate::engine::repair::explain::Explanation;
use crate::engine::repair::policy::pause;
use crate::engine::repair::{PlannerContext, RepairStats, uncounted};

/// The maximum number of queued queries. Further queries fail immediately.
pub(crate) const QUERIES_WAITING_MAX: usize = 16;

/// A request for the current state of re-replication.
#[derive(Debug)]
pub(crate) struct RepairQuery {
    /// The maximum length of two lists in the response: blocks that wait for repair, and files stuck in lease recovery.
    pub(crate) blocks_max: usize,
    /// The maximum number of running block transfers to list.
    pub(crate) copies_max: usize,
    /// If not empty, the response covers only these blocks, whether or not they are waiting for repair.
    pub(crate) about: Vec<BlockId>,
    /// The channel for the response.
    pub(crate) answer: oneshot::Sender<RepairView>,
}

/// The sending end of the query queue.
pub(crate) type RepairQueries = mpsc::Sender<RepairQuery>;

/// The current state of re-replication.
#[derive(Debug)]
pub(crate) struct RepairView {
    pub(crate) stats: RepairStats,
    /// A histogram of the under-replicated blocks, as (live good replicas, number of blocks).
    pub(crate) at_risk: Vec<(usize, u64)>,
    /// The running block transfers with their ages, oldest first.
    pub(crate) copies: Vec<(CopyTask, Duration)>,
    /// The blocks waiting for repair with their files' paths, closest to loss first.
    pub(crate) waiting: Vec<(Explanation, Option<String>)>,
    /// The files whose lease recovery is waiting for datanodes, with their paths.
    pub(crate) stuck: Vec<(StuckFile, Option<String>)>,
    pub(crate) last_minute: Copied,
    pub(crate) estimate: Option<Duration>,
    /// The datanodes whose simultaneous loss has paused repair.
    pub(crate) vanished: Vec<NodeId>,
    /// The maximum duration of a repair pause.
    pub(crate) pause_window: Duration,
    pub(crate) bytes_per_sec: u64,
    pub(crate) balance: BalanceStatus,
}

impl Control {
    /// Responds to one query.
    pub(super) fn answer(&self, question: RepairQuery) {
        let RepairQuery { blocks_max, copies_max, about, answer } = question;
        let now = self.cluster_state.now();
        let reserved = self.driver.reservations().for_repair();
        let (explained, _) = self.driver.peek(|tables| {
            let cluster = self.cluster_state.cluster();
            let around = PlannerContext { cluster: &cluster, reserved: &reserved, tables };
            let explanations = if about.is_empty() {
                self.planner.explain_waiting(now, blocks_max, &around)?
            } else {
                let explain = |block: &BlockId| self.planner.explain(now, *block, &around);
                about
                    .iter()
                    .filter_map(|block| explain(block).transpose())
                    .collect::<Result<_, _>>()?
            };
            let mut paths =
                view::paths_of_blocks(tables, explanations.iter().map(|it| it.block.id))?;
            let with_path = |explanation: Explanation| {
                let path = paths.remove(&explanation.block.id);
                (explanation, path)
            };
            let waiting = explanations.into_iter().map(with_path).collect();
            let stuck = self.recovery.stuck(blocks_max);
            let mut paths = view::paths_of_blocks(tables, stuck.iter().map(|it| it.block))?;
            let with_path = |file: StuckFile| {
                let path = paths.remove(&file.block);
                (file, path)
            };
            Ok((waiting, stuck.into_iter().map(with_path).collect()))
        });
        // The error can be ignored, because a store failure already stops the process.
        let Ok((waiting, stuck)) = explained else { return };
        let cluster = self.cluster_state.cluster();
        let stats = self.planner.stats();
        let limits = self.planner.limits();
        let is_asked = |task: &&CopyTask| about.is_empty() || about.contains(&task.block);
        let copies = self.planner.copies().filter(is_asked).take(copies_max);
        let age = |task: &CopyTask| (*task, now.saturating_sub(task.started));
        let vanished = pause::vanished(&cluster, &limits.pause, now);
        let vanished = vanished.filter(|_| stats.paused).map(|node| node.identity.id);
        let view = RepairView {
            at_risk: self.planner.at_risk().into_iter().collect(),
            copies: copies.map(age).collect(),
            waiting,
            stuck,
            last_minute: self.planner.progress().last_minute(now),
            estimate: self.planner.progress().estimate(now, stats.todo_bytes),
            vanished: vanished.collect(),
            pause_window: limits.pause.window,
            bytes_per_sec: limits.bytes_per_sec,
            balance: self.planner.balance_status(now, &cluster),
            stats,
        };
        let _ = answer.send(view); // The requester may have stopped waiting.
    }

    /// Publishes, for each node in maintenance, how many of its blocks still have too few live replicas elsewhere.
    pub(super) fn note_maintenance(&self) {
        let cluster = self.cluster_state.cluster();
        let nodes = cluster.summary().in_maintenance.iter().copied();
        let unknown: Vec<NodeId> = uncounted(&cluster, self.planner.counted()).take(2).collect();
        // Until the blocks of another offline datanode are assessed, any of them may need this one.
        let left = |id: NodeId| {
            let is_known = unknown.iter().all(|other| *other == id);
            Some((id, self.planner.left_on(id)?.max((!is_known).into())))
        };
        let left = nodes.filter_map(left).collect();
        drop(cluster);
        self.cluster_state.set_maintenance_left(left);
    }
}
