//! A condition variable that works on a thread and, under the simulator, in a task.

use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::Notify;

use super::inline;

/// A condition variable that does not block the simulator's thread. In production it is an ordinary condition variable,
/// and its futures block the calling thread until they are ready.
#[derive(Debug, Default)]
pub struct Signal {
    changed: Condvar,
    changed_inline: Notify,
}

impl Signal {
    /// Wakes one waiter. Call this after changing the state.
    pub fn notify_one(&self) {
        if inline::is_entered() {
            self.changed_inline.notify_one();
        } else {
            self.changed.notify_one();
        }
    }

    /// Wakes all waiters. Call this after changing the state.
    pub fn notify_all(&self) {
        if inline::is_entered() {
            self.changed_inline.notify_waiters();
            self.changed_inline.notify_one(); // Stores a permit for a task that is about to wait.
        } else {
            self.changed.notify_all();
        }
    }

    /// Waits until `take` returns `Some` for the locked `state`, and returns that value.
    pub async fn wait<T, R>(
        &self,
        state: &Mutex<T>,
        mut take: impl FnMut(&mut T) -> Option<R>,
    ) -> R {
        if !inline::is_entered() {
            return self.block(state, take);
        }
        loop {
            let changed = self.changed_inline.notified();
            if let Some(found) = take(&mut state.lock()) {
                return found;
            }
            changed.await;
        }
    }

    /// Like [`wait`](Self::wait), but returns `None` if no notification arrives for `timeout`.
    pub async fn wait_for<T, R>(
        &self,
        state: &Mutex<T>,
        timeout: Duration,
        mut take: impl FnMut(&mut T) -> Option<R>,
    ) -> Option<R> {
        if !inline::is_entered() {
            return self.block_for(state, timeout, take);
        }
        loop {
            let changed = self.changed_inline.notified();
            if let Some(found) = take(&mut state.lock()) {
                return Some(found);
            }
            if tokio::time::timeout(timeout, changed).await.is_err() {
                return take(&mut state.lock());
            }
        }
    }

    /// Releases `guard` and blocks until the next notification, like a plain condition variable. Only for real threads.
    ///
    /// # Panics
    /// Panics on the simulator's thread, where nothing may block.
    pub fn block_once<T>(&self, guard: &mut MutexGuard<'_, T>) {
        assert!(!inline::is_entered(), "nothing may block in a simulation");
        self.changed.wait(guard);
    }

    fn block<T, R>(&self, state: &Mutex<T>, mut take: impl FnMut(&mut T) -> Option<R>) -> R {
        let mut guard = state.lock();
        loop {
            if let Some(found) = take(&mut guard) {
                return found;
            }
            self.changed.wait(&mut guard);
        }
    }

    fn block_for<T, R>(
        &self,
        state: &Mutex<T>,
        timeout: Duration,
        mut take: impl FnMut(&mut T) -> Option<R>,
    ) -> Option<R> {
        let mut guard = state.lock();
        loop {
            if let Some(found) = take(&mut guard) {
                return Some(found);
            }
            if self.changed.wait_for(&mut guard, timeout).timed_out() {
                return take(&mut guard);
            }
        }
    }
}
