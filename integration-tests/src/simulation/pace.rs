//! Simulates the time that disk operations take. A simulated disk operation returns immediately and only records a
//! delay. The task that requested it sleeps off that delay at its next pause point, where the runtime checks for
//! pending delays.
//!
//! Freezing a process uses the same pause points: each of its threads stops at the next one.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use doldam_runtime::tasks::inline::Pace;
use tokio::task;
use tokio::time::Instant;

use super::log::current_process;

thread_local! {
    static STATE: RefCell<State> = RefCell::default();
}

#[derive(Debug, Default)]
struct State {
    /// Whether a disk delay is charged only to the task that caused it. Otherwise any task may have to wait for it.
    is_per_task: bool,
    owed: HashMap<Option<task::Id>, Duration>,
    frozen_until: BTreeMap<String, Instant>,
}

impl State {
    fn debtor(&self) -> Option<task::Id> {
        task::try_id().filter(|_| self.is_per_task)
    }

    fn frozen_for(&self) -> Option<Duration> {
        if self.frozen_until.is_empty() {
            return None;
        }
        Some(self.frozen_until.get(&current_process()?)?.saturating_duration_since(Instant::now()))
    }
}

/// Adds `time` to the pending disk delay, which is slept off at the next pause point.
pub(super) fn owe(time: Duration) {
    STATE.with_borrow_mut(|state| *state.owed.entry(state.debtor()).or_default() += time);
}

/// Clears all pending disk delays at the start of a run. A run with a namenode group needs `is_per_task`, or one slow
/// disk would stall all members.
pub(super) fn reset(is_per_task: bool) {
    STATE.set(State { is_per_task, ..State::default() });
}

/// Suspends the threads of `process` for `time`.
pub(super) fn freeze(process: &str, time: Duration) {
    let until = Instant::now() + time;
    STATE.with_borrow_mut(|state| state.frozen_until.insert(process.to_owned(), until));
}

/// Ends the freeze of `process`, so that no more of its threads are suspended.
pub(super) fn thaw(process: &str) {
    STATE.with_borrow_mut(|state| state.frozen_until.remove(process));
}

/// Tells the runtime how long to sleep at each pause point, for disk delays and freezes.
#[derive(Debug)]
pub(super) struct DiskPace;

impl Pace for DiskPace {
    fn take_owed(&self) -> Duration {
        STATE.with_borrow_mut(|state| {
            // Sleep for half of the delay now, and keep the other half for the next pause point. This delays both the
            // response to the finished disk operation and the start of the next operation.
            let debtor = state.debtor();
            let owed = state.owed.remove(&debtor).unwrap_or_default() / 2;
            if !owed.is_zero() {
                state.owed.insert(debtor, owed);
            }
            owed.max(state.frozen_for().unwrap_or_default())
        })
    }
}
