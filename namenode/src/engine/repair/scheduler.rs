//! What all parts of the planner share: the transfers in progress, their limits, and the actions for the control loop.
//!
//! The [`Scheduler`] decides nothing. A part asks whether the limits allow a transfer, and then starts it here, so that
//! the other parts see the load.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{Order, order};

use super::copy::budget::Budget;
use super::copy::task::{CopyTask, Tasks};
use super::copy::throttle::RateLimiter;
use super::{Action, PlannerContext, RepairLimits};
use crate::engine::cluster::Uptime;
use crate::engine::cluster::sharing::{ASK_AGAIN_AFTER, Question};

/// The timeout of a command that transfers no block.
pub(super) const SHORT_ORDER_TIMEOUT: Duration = Duration::from_mins(1);

/// What a part works with during one event or poll.
pub(super) struct Turn<'a> {
    pub(super) now: Uptime,
    pub(super) around: &'a PlannerContext<'a>,
    pub(super) scheduler: &'a mut Scheduler,
}

/// The transfers in progress, their limits, and the actions that the next poll returns.
#[derive(Debug)]
pub(super) struct Scheduler {
    pub(super) limits: RepairLimits,
    /// The transfers of each datanode. Copies and rebuilds are charged when they start.
    pub(super) budget: Budget,
    /// The cluster-wide rate limit. It is charged by the caller, because the balancer has its own.
    pub(super) pace: RateLimiter,
    /// Whether too many datanodes went offline together; see [`pause`](super::policy::pause).
    pub(super) is_paused: bool,
    /// Whether a checkpoint is late. No block is planned then, which leaves the memory for changes to clients.
    pub(super) is_store_behind: bool,
    tasks: Tasks,
    /// The datanodes that each running rebuild reads from, by its block and target.
    rebuild_sources: BTreeMap<(BlockId, NodeId), Vec<NodeId>>,
    /// The recent questions about shared replicas, and when each was asked.
    asked: BTreeMap<Question, Uptime>,
    actions: Vec<Action>,
    last_order: u64,
}

impl Scheduler {
    pub(super) fn new(limits: RepairLimits) -> Self {
        Self {
            limits,
            budget: Budget::new(limits.budget),
            pace: RateLimiter::new(limits.bytes_per_sec),
            is_paused: false,
            is_store_behind: false,
            tasks: Tasks::default(),
            rebuild_sources: BTreeMap::new(),
            asked: BTreeMap::new(),
            actions: Vec::new(),
            last_order: 0,
        }
    }

    /// Returns the copies and rebuilds in progress.
    pub(super) fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    /// Returns the timeout for a transfer of `bytes`.
    pub(super) fn timeout_for(&self, bytes: u64) -> Duration {
        self.limits.copy_timeout + Duration::from_secs(bytes / self.limits.copy_rate_min.max(1))
    }

    /// Creates a datanode command with the next id.
    pub(super) fn order(&mut self, kind: order::Kind, timeout: Duration) -> Order {
        self.last_order += 1;
        let deadline_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        Order { order_id: self.last_order, deadline_ms, kind: Some(kind) }
    }

    /// Sends a command to `node`, and returns its id.
    pub(super) fn send(&mut self, node: NodeId, kind: order::Kind, timeout: Duration) -> u64 {
        self.send_as(None, node, kind, timeout)
    }

    /// Like [`send`](Self::send), but reuses the `earlier` id of a command that is repeated.
    pub(super) fn send_as(
        &mut self,
        earlier: Option<u64>,
        node: NodeId,
        kind: order::Kind,
        timeout: Duration,
    ) -> u64 {
        let order = self.order(kind, timeout);
        let order_id = earlier.unwrap_or(order.order_id);
        self.actions.push(Action::Order(node, Order { order_id, ..order }));
        order_id
    }

    /// Sends those of the `questions` that were not asked recently.
    pub(super) fn ask(&mut self, now: Uptime, questions: Vec<Question>) {
        self.asked.retain(|_, at| now < *at + ASK_AGAIN_AFTER);
        for question in questions {
            if let Entry::Vacant(entry) = self.asked.entry(question) {
                entry.insert(now);
                self.send(question.node, question.command(), SHORT_ORDER_TIMEOUT);
            }
        }
    }

    pub(super) fn propose(&mut self, change: Change) {
        self.actions.push(Action::Propose(change));
    }

    pub(super) fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// Sends the command for a copy to its source.
    pub(super) fn start_copy(&mut self, task: CopyTask, kind: order::Kind) {
        self.budget.take(task.source, task.target, task.bytes);
        self.start_task(task, kind);
    }

    /// Sends the command for a rebuild to its target. It counts as a copy from each of the `sources`.
    pub(super) fn start_rebuild(
        &mut self,
        task: CopyTask,
        kind: order::Kind,
        sources: Vec<NodeId>,
    ) {
        self.budget.take_all(&sources, task.target, task.bytes);
        self.rebuild_sources.insert((task.block, task.target), sources);
        self.start_task(task, kind);
    }

    fn start_task(&mut self, task: CopyTask, kind: order::Kind) {
        let order = self.send(task.source, kind, task.until.saturating_sub(task.started));
        self.tasks.start(order, task);
    }

    /// Records that `target` has stored `block`. The task lasts until the replica is added, but needs no budget.
    pub(super) fn mark_stored(&mut self, block: BlockId, target: NodeId) {
        if let Some(task) = self.tasks.mark_stored(block, target) {
            self.release_budget(&task);
        }
    }

    /// Ends and returns the task of a command, or returns `None` if it has already ended.
    pub(super) fn end_task(&mut self, order: u64) -> Option<CopyTask> {
        let task = self.tasks.end(order)?;
        if !task.is_stored {
            self.release_budget(&task);
        }
        Some(task)
    }

    fn release_budget(&mut self, task: &CopyTask) {
        match self.rebuild_sources.remove(&(task.block, task.target)) {
            Some(sources) => self.budget.give_back_all(&sources, task.target, task.bytes),
            None => self.budget.give_back(task.source, task.target, task.bytes),
        }
    }
}
