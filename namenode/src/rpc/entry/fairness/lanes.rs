//! Keeps a user who makes most of the calls from delaying the others, as HDFS's `FairCallQueue` does.
//!
//! Calls normally start on their connection's task, so a user with many connections would occupy every thread. While
//! several users are active, the calls of each one with at least the average rate go through a [`Lane`].

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use doldam_runtime::clock::Uptime;
use doldam_runtime::shares::Holder;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// Each user's count of calls is halved at this interval.
const DECAY_INTERVAL: Duration = Duration::from_millis(250);
/// A user whose count is lower never waits.
const HEAVY_CALLS_MIN: u64 = 64;
/// How long a user counts as active after a call. It is long, so that an interactive user finds the lanes in place.
const ACTIVE_FOR: Duration = Duration::from_mins(1);
/// The maximum number of users that are tracked. Further ones never wait.
const USERS_MAX: usize = 4096;
/// The maximum number of calls in progress in one lane, and so of its changes that precede another user's.
const RUNNING_MAX: usize = 64;
/// The number of a lane's calls after which the runtime looks for other users' requests. Each look costs system calls.
const CALLS_PER_YIELD: usize = 4;

/// The recent calls of each user.
#[derive(Debug, Default)]
pub(super) struct Lanes {
    users: BTreeMap<Holder, Load>,
    total: u64,
    decayed_at: Uptime,
}

#[derive(Debug, Default)]
struct Load {
    calls: u64,
    last_call: Uptime,
    lane: Option<Arc<Lane>>,
}

impl Lanes {
    /// Counts a call of `holder`, and returns the lane in which it must wait, if any.
    pub(super) fn note_call(&mut self, now: Uptime, holder: &Holder) -> Option<Arc<Lane>> {
        self.decay(now);
        if !self.users.contains_key(holder) && self.users.len() < USERS_MAX {
            self.users.insert(holder.clone(), Load::default());
        }
        let users = self.users.len() as u64;
        let load = self.users.get_mut(holder)?;
        (load.calls, load.last_call) = (load.calls + 1, now);
        self.total += 1;
        let is_heavy = load.calls >= HEAVY_CALLS_MIN && load.calls * users >= self.total;
        // Calls keep their order while earlier ones still wait.
        let is_queued =
            load.lane.as_ref().is_some_and(|lane| lane.running.available_permits() == 0);
        let waits = users > 1 && *holder != Holder::Privileged && (is_heavy || is_queued);
        waits.then(|| Arc::clone(load.lane.get_or_insert_with(Lane::new)))
    }

    fn decay(&mut self, now: Uptime) {
        let intervals =
            now.saturating_sub(self.decayed_at).as_millis() / DECAY_INTERVAL.as_millis();
        if intervals == 0 {
            return;
        }
        self.users.retain(|_, load| {
            load.calls >>= intervals.min(63);
            now.saturating_sub(load.last_call) < ACTIVE_FOR
        });
        (self.total, self.decayed_at) = (self.users.values().map(|load| load.calls).sum(), now);
    }
}

/// The queue of one user's calls. They may use half of the threads.
#[derive(Debug)]
pub(super) struct Lane {
    running: Semaphore,
    starting: Semaphore,
    calls: AtomicUsize,
}

impl Lane {
    fn new() -> Arc<Self> {
        let threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        Arc::new(Self {
            running: Semaphore::new(RUNNING_MAX),
            starting: Semaphore::new(threads.div_ceil(2)),
            calls: AtomicUsize::new(0),
        })
    }

    /// Runs `call` in its turn. The turn ends with the first poll, in which a read does all its work.
    pub(super) async fn run<F: Future + Unpin>(&self, mut call: F) -> F::Output {
        let _running = self.running.acquire().await;
        let turn = self.starting.acquire().await;
        if self.calls.fetch_add(1, Ordering::Relaxed).is_multiple_of(CALLS_PER_YIELD) {
            tokio::task::yield_now().await;
        }
        if let Poll::Ready(output) =
            poll_fn(|context| Poll::Ready(Pin::new(&mut call).poll(context))).await
        {
            return output;
        }
        drop(turn);
        call.await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waits(lanes: &mut Lanes, now: Uptime, holder: &Holder, calls: u64) -> bool {
        (0..calls).map(|_| lanes.note_call(now, holder)).last().flatten().is_some()
    }

    #[test]
    fn only_a_heavy_user_waits_and_only_while_another_is_active() {
        let mut lanes = Lanes::default();
        let start = Uptime::ZERO;
        let [job, ann] = ["job", "ann"].map(|name| Holder::User(name.into()));
        assert!(!waits(&mut lanes, start, &job, 1000));
        assert!(!waits(&mut lanes, start, &ann, 100));
        assert!(waits(&mut lanes, start, &job, 1));
        assert!(!waits(&mut lanes, start, &Holder::Privileged, 5000));
        assert!(!waits(&mut lanes, 20 * DECAY_INTERVAL, &job, 1), "old calls still count");
        assert!(waits(&mut lanes, ACTIVE_FOR / 2, &job, 1000));
        assert!(!waits(&mut lanes, ACTIVE_FOR, &job, 1000));
    }
}
