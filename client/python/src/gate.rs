//! Keeps all threads outside the client library while the process forks.
//!
//! The library's locks share `parking_lot`'s global table of waiting threads, and some of its statics are initialized
//! at their first use. A child would inherit either in mid-change, without the thread that completes the change.
//! Between two polls of a future, a thread is involved in neither.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::Runtime;

/// The timeout of each wait. Another fork handler may need a lock that a paused Python thread holds.
const PAUSE_MAX: Duration = Duration::from_secs(4);

/// Uses the standard library's locks, which have no global state.
#[derive(Default)]
pub(crate) struct Gate {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    forks: usize,
    /// The Python threads that are in the library without the GIL.
    callers: usize,
    paused_workers: usize,
}

/// Counts a caller until it is dropped.
pub(crate) struct Entered<'a>(&'a Gate);

impl Gate {
    /// Waits until no fork is in progress. The caller must not hold or take the GIL before it leaves.
    pub(crate) fn enter(&self) -> Entered<'_> {
        self.wait_while(|state| state.forks > 0).callers += 1;
        Entered(self)
    }

    /// Admits no more callers, and waits for those inside.
    pub(crate) fn close(&self) {
        self.lock().forks += 1;
        drop(self.wait_while(|state| state.callers > 0));
    }

    /// Occupies each worker thread with a task that blocks until the gate opens.
    pub(crate) fn pause_workers(&'static self, runtime: &Runtime) {
        let workers = runtime.metrics().num_workers();
        for _ in 0..workers {
            runtime.spawn(async {
                self.lock().paused_workers += 1;
                self.changed.notify_all();
                self.wait_while(|state| state.forks > 0).paused_workers -= 1;
            });
        }
        drop(self.wait_while(|state| state.paused_workers < workers));
    }

    pub(crate) fn open(&self) {
        let mut state = self.lock();
        // The module may have been imported after the first handlers of this fork ran.
        state.forks = state.forks.saturating_sub(1);
        self.changed.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait_while(&self, condition: impl FnMut(&mut State) -> bool) -> MutexGuard<'_, State> {
        let waited = self.changed.wait_timeout_while(self.lock(), PAUSE_MAX, condition);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }
}

impl Drop for Entered<'_> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.callers -= 1;
        if state.forks > 0 {
            self.0.changed.notify_all();
        }
    }
}
