//! The namenode's orders: each carried out once, in time, and not too many at once.
//!
//! Orders name the epoch they were given in. Those of another epoch are not carried out: the
//! namenode that gave them is gone, and the present one plans for itself. Answers name it, too, for
//! each epoch counts its orders anew. An order that is sent again is not done again; if it is done
//! already, its answer is.
//!
//! The shell feeds [`OrderBook`] with [`received`](OrderBook::received) and
//! [`finished`](OrderBook::finished), and after each of them, and when a deadline passes, asks
//! [`poll_actions`](OrderBook::poll_actions).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use doldam_proto::convert::datanode::{Order, OrderKind};
use doldam_proto::limits::RECOVERY_ORDERS_FROM;
use doldam_runtime::clock::Uptime;

/// The epoch of a datanode that is not registered.
pub(crate) const NO_EPOCH: u64 = 0;
/// Orders that may wait at once; more are refused, and the namenode plans anew.
const WAITING_MAX: usize = 10_000;
/// Orders by which abandoned files are closed that may wait beyond these.
const RECOVERIES_WAITING_MAX: usize = 1000;
/// Answers that are remembered, for orders that are sent again.
const ANSWERS_MAX: usize = 10_000;

/// What of a kind may run at once: none of them may starve clients of the disk or the network.
#[expect(clippy::struct_field_names, reason = "a limit ends in `max` here")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OrderLimits {
    /// Copies to other nodes.
    pub(crate) copies_max: usize,
    /// Removals.
    pub(crate) drops_max: usize,
    /// Verifications.
    pub(crate) verifies_max: usize,
    /// Recoveries of blocks that writers left, and what is made of them.
    pub(crate) recoveries_max: usize,
}

/// What became of an order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Answer {
    /// The epoch that the order was given in.
    pub(crate) epoch: u64,
    /// Which order.
    pub(crate) order: u64,
    /// Why it was not carried out, if it was not.
    pub(crate) result: Result<(), String>,
}

/// What the shell is to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Action {
    /// Carry an order out, and report it by [`OrderBook::finished`]; give up at `until`.
    Start {
        /// The epoch to report it under.
        epoch: u64,
        /// What to do.
        order: Order,
        /// When it is too late.
        until: Uptime,
    },
    /// End a copy that was started, and report it like any other.
    Stop {
        /// The epoch it was started under.
        epoch: u64,
        /// Which order.
        order: u64,
    },
    /// Tell the namenode.
    Answer(Answer),
}

/// Kinds of orders that wait for each other.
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
    /// Those whose orders are started, each when there is room in it.
    const STARTED: [Self; 5] = [Self::Copy, Self::Drop, Self::Verify, Self::Recover, Self::Report];
}

/// Orders that were not begun. Each is found by its number, its lane and its deadline: after a large deletion there are
/// thousands, and one comes or goes at a time.
#[derive(Debug, Default)]
struct Waiting {
    orders: BTreeMap<(Lane, u64), (Order, Uptime)>,
    deadlines: BTreeSet<(Uptime, Lane, u64)>,
}

impl Waiting {
    fn push(&mut self, order: Order, until: Uptime) {
        let (lane, id) = (lane(&order.kind), order.id);
        self.deadlines.insert((until, lane, id));
        self.orders.insert((lane, id), (order, until));
    }

    fn remove(&mut self, lane: Lane, id: u64) -> Option<(Order, Uptime)> {
        let (order, until) = self.orders.remove(&(lane, id))?;
        self.deadlines.remove(&(until, lane, id));
        Some((order, until))
    }

    /// The first of a lane: the namenode numbers its orders as it gives them. Those by which an abandoned file is
    /// closed go before the others: there may be thousands of these, and such a file is to be closed soon.
    fn pop(&mut self, lane: Lane) -> Option<(Order, Uptime)> {
        let first = |from| self.orders.range((lane, from)..=(lane, u64::MAX)).next();
        let (&(_, id), _) = first(RECOVERY_ORDERS_FROM).or_else(|| first(0))?;
        self.remove(lane, id)
    }

    /// One for which it is too late.
    fn pop_overdue(&mut self, now: Uptime) -> Option<Order> {
        let (_, lane, id) = *self.deadlines.first().filter(|(until, ..)| *until <= now)?;
        self.remove(lane, id).map(|(order, _)| order)
    }
}

/// The orders of one node.
#[derive(Debug)]
pub(crate) struct OrderBook {
    limits: OrderLimits,
    epoch: u64,
    waiting: Waiting,
    /// Of this epoch and of earlier ones: what runs takes its place until it has ended.
    running: BTreeMap<(u64, u64), Lane>,
    /// How many of them there are in each lane.
    running_in: BTreeMap<Lane, usize>,
    answered: BTreeMap<u64, Result<(), String>>,
    answered_order: VecDeque<u64>,
    actions: Vec<Action>,
}

impl OrderBook {
    /// Without any order.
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

    /// The node registered in `epoch`. If it is another than before, what still waits is forgotten.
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

    /// Orders came in a message of `epoch`.
    pub(crate) fn received(&mut self, now: Uptime, epoch: u64, orders: Vec<Order>) {
        for order in orders {
            if epoch != self.epoch {
                let why = format!("command from epoch {epoch} received in epoch {}", self.epoch);
                self.tell(order.id, Err(why));
            } else if let Some(result) = self.answered.get(&order.id).cloned() {
                self.tell(order.id, result);
            } else if self.is_known(&order) {
                // Its answer is still to come.
            } else if let OrderKind::Cancel(copy) = order.kind {
                self.cancel(copy);
                self.answer(order.id, Ok(()));
            } else if !self.has_room_for(&order) {
                self.answer(order.id, Err(format!("{WAITING_MAX} commands are already queued")));
            } else {
                let until = now.saturating_add(order.deadline);
                self.waiting.push(order, until);
            }
        }
    }

    /// A copy that waits is not begun, one that runs is stopped; the namenode wants to hear of neither.
    fn cancel(&mut self, copy: u64) {
        self.waiting.remove(Lane::Copy, copy);
        if self.running.get(&(self.epoch, copy)) == Some(&Lane::Copy) {
            self.actions.push(Action::Stop { epoch: self.epoch, order: copy });
        }
    }

    /// An order that was started under `epoch` has ended.
    pub(crate) fn finished(&mut self, epoch: u64, order: u64, result: Result<(), String>) {
        let Some(lane) = self.running.remove(&(epoch, order)) else { return };
        *self.running_in.entry(lane).or_default() -= 1;
        if epoch == self.epoch {
            self.answer(order, result);
        }
    }

    /// What to do now.
    pub(crate) fn poll_actions(&mut self, now: Uptime) -> Vec<Action> {
        while let Some(order) = self.waiting.pop_overdue(now) {
            self.answer(order.id, Err("timed out in the queue".to_owned()));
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

    /// When [`poll_actions`](Self::poll_actions) is due even if nothing happens.
    pub(crate) fn next_deadline(&self) -> Option<Uptime> {
        self.waiting.deadlines.first().map(|(until, ..)| *until)
    }

    /// How many orders run or wait.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.waiting.orders.len() + self.running.len()
    }

    fn has_room_for(&self, order: &Order) -> bool {
        let more = if order.id >= RECOVERY_ORDERS_FROM { RECOVERIES_WAITING_MAX } else { 0 };
        self.waiting.orders.len() < WAITING_MAX + more
    }

    fn is_known(&self, order: &Order) -> bool {
        self.running.contains_key(&(self.epoch, order.id))
            || self.waiting.orders.contains_key(&(lane(&order.kind), order.id))
    }

    fn answer(&mut self, order: u64, result: Result<(), String>) {
        if self.answered_order.len() >= ANSWERS_MAX
            && let Some(oldest) = self.answered_order.pop_front()
        {
            self.answered.remove(&oldest);
        }
        self.answered.insert(order, result.clone());
        self.answered_order.push_back(order);
        self.tell(order, result);
    }

    fn tell(&mut self, order: u64, result: Result<(), String>) {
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
            Lane::Cancel => usize::MAX, // Done when it is received.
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
