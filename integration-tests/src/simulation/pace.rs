//! Simulates the time that disk operations take. The disk adds a delay to an owed total, and the task that requested
//! the operation sleeps it off at its next pause point.
//!
//! The same pause points implement a freeze: each thread of a frozen process stops at its next one.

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
    /// Whether only the task that did the work waits. Otherwise a slow disk also delays unrelated tasks.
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

/// Adds `time` to the delay that the current disk work owes.
pub(super) fn owe(time: Duration) {
    STATE.with_borrow_mut(|state| *state.owed.entry(state.debtor()).or_default() += time);
}

/// Clears all owed delays at the start of a run. A group needs `is_per_task`, or one slow disk would stall all members.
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
            // Sleep half of the delay now and keep half for the next pause. This delays both the completion of the
            // finished work and the start of the next.
            let debtor = state.debtor();
            let owed = state.owed.remove(&debtor).unwrap_or_default() / 2;
            if !owed.is_zero() {
                state.owed.insert(debtor, owed);
            }
            owed.max(state.frozen_for().unwrap_or_default())
        })
    }
}
