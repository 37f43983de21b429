//! The [`Balancer`]: starts and stops [runs](super::run), and follows their moves.
//!
//! The balancer runs only while no block is waiting for repair. A move is an ordinary copy. Once it is confirmed, the
//! block has an excess replica, and the one on the source node is removed. If a restart forgets a move, the ordinary
//! rule for over-replicated blocks chooses the replica to remove.
//!
//! A run ends only while no move is in progress and every node in service is either live or dead. It reports that no
//! block fits only after it has examined all blocks under those conditions. Until then the usage figures are only
//! bounds, and blocks that are merely busy get skipped.
//!
//! An [`automatic`] run gives up sooner, because another follows, and leaves out slow nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_proto::id::{BlockId, NodeId};

use super::automatic::{self, Schedule};
use super::run::{Move, Moves, Run, fills};
use super::{Balance, weigh};
use crate::engine::cluster::{Cluster, Uptime};
use crate::engine::records::meta;
use crate::engine::repair::PlannerContext;
use crate::engine::repair::copy::progress::Copied;
use crate::engine::repair::copy::task::{CopyReason, CopyTask};
use crate::engine::repair::replication::Replication;
use crate::engine::repair::scheduler::{Scheduler, Turn};
use crate::engine::tables::StoreError;

/// The longest time until a node's reported usage reflects a finished move.
const SETTLES_WITHIN: Duration = Duration::from_secs(3);

/// The reason why a balancer run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BalanceEnd {
    /// Every node's utilization is within the threshold of the mean.
    Reached,
    /// An administrator stopped the balancer.
    Stopped,
    /// Every movable block is too large for the remaining imbalance, or no target node can take it.
    NothingFits,
}

/// The status of the current or latest balancer run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BalanceStatus {
    /// Whether the balancer is running.
    pub is_running: bool,
    /// Why the latest run ended; `None` while it is running, or if there was none.
    pub ended: Option<BalanceEnd>,
    /// How far a node's utilization may be from the mean, in parts per million.
    pub threshold_ppm: u64,
    /// The cluster-wide rate limit of moves, in bytes per second; 0 means unlimited.
    pub bytes_per_sec: u64,
    /// The number of moves in progress.
    pub moves_running: usize,
    /// The replicas and bytes that this run has moved.
    pub moved: Copied,
    /// The duration of the run so far, or until it ended.
    pub elapsed: Duration,
    /// The current imbalance or, for a run that finished by itself, the imbalance at its end.
    pub balance: Balance,
}

/// Moves blocks from full datanodes to empty ones.
#[derive(Debug)]
pub(in crate::engine::repair) struct Balancer {
    /// The current or latest run.
    run: Option<Run>,
    schedule: Schedule,
    moves: Moves,
}

impl Balancer {
    pub(crate) fn new(now: Uptime) -> Self {
        Self { run: None, schedule: Schedule::new(now), moves: BTreeMap::new() }
    }

    pub(crate) fn start(&mut self, now: Uptime, threshold_ppm: u64, bytes_per_sec: u64) {
        self.run = Some(Run::new(now, threshold_ppm, bytes_per_sec));
    }

    pub(crate) fn stop(&mut self, now: Uptime) {
        self.schedule.stopped(now);
        if let Some(run) = &mut self.run {
            run.ended.get_or_insert((now, BalanceEnd::Stopped));
        }
    }

    /// Ends any pause of automatic balancing, or ends an automatic run.
    pub(crate) fn switch_automatic(&mut self, now: Uptime, on: bool) {
        if !on && self.run.as_ref().is_some_and(|run| run.is_automatic) {
            self.stop(now);
        }
        self.schedule = Schedule::new(now);
    }

    /// Starts balancer moves, unless repair is paused or blocks are waiting for it.
    pub(crate) fn poll(
        &mut self,
        turn: &mut Turn<'_>,
        replication: &mut Replication,
    ) -> Result<(), StoreError> {
        let Turn { now, around, .. } = *turn;
        if !self.run.as_ref().is_some_and(|run| run.keeps_imbalance(now)) {
            self.moves.retain(|_, moved| moved.until > now);
        }
        self.start_if_due(now, around)?;
        let Some(run) = self.run.as_mut().filter(|run| run.is_due(now)) else { return Ok(()) };
        if turn.scheduler.is_paused
            || replication.queue().waiting_at_once() > 0
            || replication.is_ahead_of_journal(turn.scheduler)
        {
            return Ok(());
        }
        if run.is_automatic && !automatic::is_on(around.cluster, around.tables)? {
            self.switch_automatic(now, false);
            return Ok(());
        }
        if run.is_automatic && meta::counters(around.tables)?.safe_mode {
            return Ok(());
        }
        if let Some(balance) = run.start_moves(turn, replication, &mut self.moves)? {
            self.schedule.run_ended(now, run.is_automatic && run.moved.copies == 0);
            run.conclude(now, balance);
        }
        Ok(())
    }

    /// Starts an automatic run if one is due and a node is beyond the threshold.
    fn start_if_due(&mut self, now: Uptime, around: &PlannerContext<'_>) -> Result<(), StoreError> {
        if self.run.as_ref().is_some_and(|run| run.ended.is_none())
            || !self.schedule.take_check(now)
            || !automatic::is_on(around.cluster, around.tables)?
        {
            return Ok(());
        }
        let settings = around.cluster.automation();
        let threshold_ppm = settings.balance_threshold_ppm;
        if weigh(&fills(&self.moves, around.cluster, true), threshold_ppm).left_bytes > 0 {
            let run = Run::new(now, threshold_ppm, settings.balance_bytes_per_sec);
            self.run = Some(run.automatic_after(self.run.take()));
        }
        Ok(())
    }

    /// Returns the source node of a move of `block`, whose replica should be the one removed.
    pub(crate) fn moved_from(&self, block: BlockId) -> Option<NodeId> {
        self.moves.get(&block).map(|moved| moved.from)
    }

    /// Counts a copy whose new replica has been confirmed, if it is a move.
    pub(crate) fn copy_added(&mut self, task: &CopyTask) {
        if let Some(run) = self.run.as_mut().filter(|_| task.reason == CopyReason::Balance) {
            run.moved.copies += 1;
            run.moved.bytes = run.moved.bytes.saturating_add(task.bytes);
        }
    }

    /// Forgets the move of a block whose copy failed.
    pub(crate) fn copy_failed(&mut self, block: BlockId) {
        if let Some(Move { from, to, .. }) = self.moves.remove(&block)
            && let Some(run) = self.run.as_mut().filter(|run| run.is_automatic)
        {
            *run.failures.entry((from, to)).or_default() += 1;
        }
    }

    /// Completes the move of `block`, if its source is `node`.
    pub(crate) fn removal_ended(&mut self, now: Uptime, block: BlockId, node: NodeId) {
        if let Some(moved) = self.moves.get_mut(&block).filter(|moved| moved.from == node) {
            moved.until = now + SETTLES_WITHIN;
            if let Some(run) = &mut self.run {
                run.failures.remove(&(moved.from, moved.to));
            }
        }
    }

    /// Returns the status of the current or latest run.
    pub(crate) fn status(
        &self,
        now: Uptime,
        cluster: &Cluster,
        scheduler: &Scheduler,
    ) -> BalanceStatus {
        let Some(run) = &self.run else { return BalanceStatus::default() };
        run.status(now, cluster, &self.moves, scheduler.tasks().moves())
    }
}

#[cfg(test)]
mod tests;
