//! Wakes a group member's thread, which has several sources of work.

use std::time::Duration;

use doldam_runtime::tasks::Signal;
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub(crate) struct Wakeup {
    state: Mutex<State>,
    signal: Signal,
}

#[derive(Debug, Default)]
struct State {
    is_set: bool,
    /// How many more calls the thread lingers for.
    missing_calls: usize,
}

impl Wakeup {
    /// Wakes the thread. Call it only after the new work is visible to that thread.
    pub(crate) fn wake(&self) {
        self.wake_if(|_| true);
    }

    /// Like [`wake`](Self::wake), for a call that needs the followers. It wakes the thread only if it is the last call
    /// that the thread lingers for, or else the first in its queue.
    pub(super) fn note_call(&self, is_first: bool) {
        self.wake_if(|missing| {
            let was_missing = std::mem::replace(missing, missing.saturating_sub(1));
            was_missing == 1 || (was_missing == 0 && is_first)
        });
    }

    fn wake_if(&self, is_due: impl FnOnce(&mut usize) -> bool) {
        let mut state = self.state.lock();
        if is_due(&mut state.missing_calls) && !std::mem::replace(&mut state.is_set, true) {
            drop(state);
            self.signal.notify_one();
        }
    }

    /// Lets the thread sleep until as many more calls have arrived as `missing` returns. Returns whether any are
    /// missing. No call is noted while `missing` runs.
    pub(super) fn linger(&self, missing: impl FnOnce() -> usize) -> bool {
        let mut state = self.state.lock();
        state.missing_calls = missing();
        state.missing_calls > 0
    }

    /// Returns when there was a wakeup since the last call, or after `timeout`.
    pub(crate) async fn wait(&self, timeout: Duration) {
        let take = |state: &mut State| std::mem::take(&mut state.is_set).then_some(());
        self.signal.wait_for(&self.state, timeout, take).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_missing_call_or_else_the_first_one_wakes_the_thread() {
        let wakeup = Wakeup::default();
        let wakes = |is_first| {
            wakeup.note_call(is_first);
            std::mem::take(&mut wakeup.state.lock().is_set)
        };
        assert!(wakeup.linger(|| 3));
        assert_eq!([true, false, false, false, true].map(wakes), [false, false, true, false, true]);
        assert!(wakeup.linger(|| 3) && !wakeup.linger(|| 0));
        assert!(wakes(true));
    }
}
