//! Schedules datanode commands (`Order` in the code): each runs once, before its deadline, and within concurrency
//! limits.
//!
//! Each command carries the epoch in which the namenode issued it. Commands from another epoch are not executed: the
//! namenode that issued them is gone, and the current one makes its own plans. Results carry the epoch too, because
//! command ids restart in each epoch. A command that is sent twice is executed once. If it has already finished, its
//! result is sent again.
//!
//! The I/O layer passes events to [`OrderBook`] with [`received`](OrderBook::received) and
//! [`finished`](OrderBook::finished). After each event, and when a deadline passes, it calls
//! [`poll_actions`](OrderBook::poll_actions).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use doldam_proto::convert::datanode::{Order, OrderKind};
use doldam_proto::fault::Fault;
use doldam_proto::limits::RECOVERY_ORDERS_FROM;
use doldam_runtime::clock::Uptime;
use doldam_runtime::limit::Limit;

/// The epoch of a datanode that is not registered.
pub(crate) const NO_EPOCH: u64 = 0;
/// Maximum number of queued commands in each lane, so that a large deletion keeps out no other work. Further commands
/// are rejected, and the namenode plans them again.
const WAITING_MAX: Limit = Limit::new("datanode.waiting_orders", 10_000);
/// Additional queue capacity, beyond `WAITING_MAX`, for lease recovery commands.
const RECOVERIES_WAITING_MAX: Limit = Limit::new("datanode.waiting_recoveries", 1000);
/// Maximum number of results that are remembered in case a command is sent again.
const ANSWERS_MAX: Limit = Limit::new("datanode.remembered_answers", 10_000);

/// Concurrency limits for each kind of command, so that no kind starves clients of disk or network bandwidth.
#[expect(clippy::struct_field_names, reason = "a limit ends in `max` here")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OrderLimits {
    /// Maximum number of concurrent copies to other datanodes.
    pub(crate) copies_max: usize,
    /// Maximum number of concurrent replica deletions.
    pub(crate) drops_max: usize,
    /// Maximum number of concurrent replica verifications.
    pub(crate) verifies_max: usize,
    /// Maximum number of concurrent commands that recover or finalize abandoned blocks.
    pub(crate) recoveries_max: usize,
}

/// The result of a datanode command, to be sent to the namenode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Answer {
    /// The namenode epoch in which the command was issued.
    pub(crate) epoch: u64,
    /// The command's id.
    pub(crate) order: u64,
    /// Success, or the reason why the command failed.
    pub(crate) result: Result<(), Fault>,
}

/// An action for the I/O layer to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Action {
    /// Execute a command, and report its result with [`OrderBook::finished`]. Abort it at `until`.
    Start {
        /// The epoch to pass back with the result.
        epoch: u64,
        /// The command to execute.
        order: Order,
        /// The command's deadline.
        until: Uptime,
    },
    /// Cancel a running copy, and report its result like any other.
    Stop {
        /// The epoch in which the copy was started.
        epoch: u64,
        /// The id of the copy command.
        order: u64,
    },
    /// Send a command's result to the namenode.
    Answer(Answer),
}

/// A lane: a class of datanode commands that share a queue and a concurrency limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Copy,
    Drop,
    Verify,
    Recover,
    Report,
    Cancel,
}

impl Lane {
    /// The lanes whose commands are queued and started. `Cancel` commands are handled on receipt instead.
    const STARTED: [Self; 5] = [Self::Copy, Self::Drop, Self::Verify, Self::Recover, Self::Report];
}

/// Commands that have not started, indexed by lane (command class) and id, and by deadline. The indexes are needed
/// because a large deletion queues thousands, which are added and removed one at a time.
#[derive(Debug, Default)]
struct Waiting {
    orders: BTreeMap<(Lane, u64), (Order, Uptime)>,
    deadlines: BTreeSet<(Uptime, Lane, u64)>,
    counts: BTreeMap<Lane, usize>,
}

impl Waiting {
    fn push(&mut self, order: Order, until: Uptime) {
        let (lane, id) = (lane(&order.kind), order.id);
        self.deadlines.insert((until, lane, id));
        let earlier = self.orders.insert((lane, id), (order, until));
        assert!(earlier.is_none(), "command {id} is queued twice");
        *self.counts.entry(lane).or_default() += 1;
    }

    fn remove(&mut self, lane: Lane, id: u64) -> Option<(Order, Uptime)> {
        let (order, until) = self.orders.remove(&(lane, id))?;
        self.deadlines.remove(&(until, lane, id));
        *self.counts.entry(lane).or_default() -= 1;
        Some((order, until))
    }

    /// Removes the oldest command of a lane; the namenode assigns ids in ascending order. Lease recovery commands go
    /// first, because thousands of others may be queued and an abandoned file should be closed soon.
    fn pop(&mut self, lane: Lane) -> Option<(Order, Uptime)> {
        let first = |from| self.orders.range((lane, from)..=(lane, u64::MAX)).next();
        let (&(_, id), _) = first(RECOVERY_ORDERS_FROM).or_else(|| first(0))?;
        self.remove(lane, id)
    }

    /// Removes a command whose deadline has passed, if there is one.
    fn pop_overdue(&mut self, now: Uptime) -> Option<Order> {
        let (_, lane, id) = *self.deadlines.first().filter(|(until, ..)| *until <= now)?;
        self.remove(lane, id).map(|(order, _)| order)
    }
}

/// The scheduler for a datanode's queued and running commands.
#[derive(Debug)]
pub(crate) struct OrderBook {
    limits: OrderLimits,
    epoch: u64,
    waiting: Waiting,
    /// Running commands by epoch and id. Those of earlier epochs count against the limits until they finish.
    running: BTreeMap<(u64, u64), Lane>,
    /// The number of running commands in each lane.
    running_in: BTreeMap<Lane, usize>,
    answered: BTreeMap<u64, Result<(), Fault>>,
    answered_order: VecDeque<u64>,
    actions: Vec<Action>,
}

impl OrderBook {
    /// Creates a scheduler without any commands.
    pub(crate) fn new(limits: OrderLimits) -> Self {
        Self {
            limits,
            epoch: NO_EPOCH,
            waiting: Waiting::default(),
            running: BTreeMap::new(),
            running_in: BTreeMap::new(),
            answered: BTreeMap::new(),
            answered_order: VecDeque::new(),
            actions: Vec::new(),
        }
    }

    /// Records a registration in `epoch`. If the epoch has changed, queued commands and remembered results are
    /// discarded.
    pub(crate) fn registered(&mut self, epoch: u64) {
        if epoch == self.epoch {
            return;
        }
        self.epoch = epoch;
        self.waiting = Waiting::default();
        self.answered.clear();
        self.answered_order.clear();
        self.actions.retain(|action| !matches!(action, Action::Answer(_)));
    }

    /// Handles the commands in a message from namenode epoch `epoch`.
    pub(crate) fn received(&mut self, now: Uptime, epoch: u64, orders: Vec<Order>) {
        for order in orders {
            if epoch != self.epoch {
                let why = format!("command from epoch {epoch} received in epoch {}", self.epoch);
                self.tell(order.id, Err(why.into()));
            } else if let Some(result) = self.answered.get(&order.id).cloned() {
                self.tell(order.id, result);
            } else if self.is_known(&order) {
                // A duplicate of a queued or running command. Its result is sent when it finishes.
            } else if let OrderKind::Cancel(copy) = order.kind {
                self.cancel(copy);
                self.answer(order.id, Ok(()));
            } else if !self.has_room_for(&order) {
                let why = format!("{} commands are already queued", WAITING_MAX.get());
                self.answer(order.id, Err(why.into()));
            } else {
                let until = now.saturating_add(order.deadline);
                self.waiting.push(order, until);
            }
        }
    }

    /// Cancels a copy: removes it if it is queued, and stops it if it is running. The namenode needs no result for it.
    fn cancel(&mut self, copy: u64) {
        self.waiting.remove(Lane::Copy, copy);
        if self.running.get(&(self.epoch, copy)) == Some(&Lane::Copy) {
            self.actions.push(Action::Stop { epoch: self.epoch, order: copy });
        }
    }

    /// Records the result of a command that was started in `epoch`.
    pub(crate) fn finished(&mut self, epoch: u64, order: u64, result: Result<(), Fault>) {
        let Some(lane) = self.running.remove(&(epoch, order)) else { return };
        *self.running_in.entry(lane).or_default() -= 1;
        if epoch == self.epoch {
            self.answer(order, result);
        }
    }

    /// Fails overdue commands, starts queued commands within the limits, and returns the resulting actions.
    pub(crate) fn poll_actions(&mut self, now: Uptime) -> Vec<Action> {
        while let Some(order) = self.waiting.pop_overdue(now) {
            self.answer(order.id, Err("timed out in the queue".into()));
        }
        for lane in Lane::STARTED {
            while self.running_in(lane) < self.limit(lane)
                && let Some((order, until)) = self.waiting.pop(lane)
            {
                self.running.insert((self.epoch, order.id), lane);
                *self.running_in.entry(lane).or_default() += 1;
                self.actions.push(Action::Start { epoch: self.epoch, order, until });
            }
        }
        std::mem::take(&mut self.actions)
    }

    /// Returns the time at which [`poll_actions`](Self::poll_actions) must be called even if no event occurs.
    pub(crate) fn next_deadline(&self) -> Option<Uptime> {
        self.waiting.deadlines.first().map(|(until, ..)| *until)
    }

    /// Returns the number of running and queued commands.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.waiting.orders.len() + self.running.len()
    }

    fn has_room_for(&self, order: &Order) -> bool {
        let more = if order.id >= RECOVERY_ORDERS_FROM { RECOVERIES_WAITING_MAX.get() } else { 0 };
        self.waiting.counts.get(&lane(&order.kind)).copied().unwrap_or(0) < WAITING_MAX.get() + more
    }

    fn is_known(&self, order: &Order) -> bool {
        self.running.contains_key(&(self.epoch, order.id))
            || self.waiting.orders.contains_key(&(lane(&order.kind), order.id))
    }

    fn answer(&mut self, order: u64, result: Result<(), Fault>) {
        if self.answered_order.len() >= ANSWERS_MAX.get()
            && let Some(oldest) = self.answered_order.pop_front()
        {
            self.answered.remove(&oldest);
        }
        self.answered.insert(order, result.clone());
        self.answered_order.push_back(order);
        self.tell(order, result);
    }

    fn tell(&mut self, order: u64, result: Result<(), Fault>) {
        self.actions.push(Action::Answer(Answer { epoch: self.epoch, order, result }));
    }

    fn running_in(&self, lane: Lane) -> usize {
        self.running_in.get(&lane).copied().unwrap_or(0)
    }

    fn limit(&self, lane: Lane) -> usize {
        match lane {
            Lane::Copy => self.limits.copies_max,
            Lane::Drop => self.limits.drops_max,
            Lane::Verify => self.limits.verifies_max,
            Lane::Recover => self.limits.recoveries_max,
            Lane::Report => 1,
            Lane::Cancel => usize::MAX, // Executed immediately on receipt.
        }
    }
}

fn lane(kind: &OrderKind) -> Lane {
    match kind {
        OrderKind::Copy(_) => Lane::Copy,
        OrderKind::Drop { .. } => Lane::Drop,
        OrderKind::Verify(_) => Lane::Verify,
        OrderKind::Recover(_) | OrderKind::Finish(_) => Lane::Recover,
        OrderKind::ReportBuckets | OrderKind::ListBuckets(_) => Lane::Report,
        OrderKind::Cancel(_) => Lane::Cancel,
    }
}

#[cfg(test)]
mod tests;
