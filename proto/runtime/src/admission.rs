//! The connection limit of a server, with eviction of idle connections.
//!
//! A connection is *idle* while it has no request in progress. At the limit, [`ConnectionLimit`] admits a new
//! connection by evicting the one that has been idle longest, so idle peers cannot lock out working ones. An evicted
//! connection counts until its task drops the [`Admitted`] guard. The total therefore exceeds the limit briefly, by at
//! most a sixteenth of the limit plus one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The minimum idle time before a connection can be evicted. Before that, its next request may still be in transit.
const IDLE_MIN: Duration = Duration::from_millis(250);
/// How often a waiting connection checks whether another has become evictable.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Limits the connections of one listener.
#[derive(Debug)]
pub struct ConnectionLimit {
    max: usize,
    open: Arc<OpenConnections>,
}

#[derive(Debug, Default)]
struct OpenConnections {
    by_id: Mutex<BTreeMap<u64, Arc<Activity>>>,
    closed: Notify,
}

impl ConnectionLimit {
    /// Creates a limit of `max` connections.
    pub fn new(max: usize) -> Self {
        Self { max, open: Arc::default() }
    }

    /// Admits a connection, evicting an idle one if necessary. Returns `None` if none can be evicted.
    pub fn try_admit(&self) -> Option<Admitted> {
        let mut open = self.open.by_id.lock();
        if open.len() > self.max.saturating_add(self.max / 16) {
            return None;
        }
        if open.len() >= self.max {
            let now = Instant::now();
            let idle = open.values().filter_map(|it| Some((it.evictable_since(now)?, it)));
            let (_, longest_idle) = idle.min_by_key(|(since, _)| *since)?;
            longest_idle.evicted.cancel();
        }
        let id = open.last_key_value().map_or(0, |(last, _)| last + 1);
        let activity = Arc::new(Activity::new());
        open.insert(id, Arc::clone(&activity));
        Some(Admitted { id, activity, open: Arc::clone(&self.open) })
    }

    /// Waits until a connection can be admitted. Cancel-safe.
    pub async fn admit(&self) -> Admitted {
        loop {
            if let Some(admitted) = self.try_admit() {
                return admitted;
            }
            _ = tokio::time::timeout(RETRY_INTERVAL, self.open.closed.notified()).await;
        }
    }
}

/// A connection that counts towards the limit until this guard is dropped.
#[derive(Debug)]
pub struct Admitted {
    id: u64,
    activity: Arc<Activity>,
    open: Arc<OpenConnections>,
}

impl Admitted {
    /// Returns the tracker in which the connection records its requests.
    pub fn activity(&self) -> &Arc<Activity> {
        &self.activity
    }

    /// Resolves when the connection must close to admit another. Cancel-safe.
    pub async fn evicted(&self) {
        self.activity.evicted.cancelled().await;
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.open.by_id.lock().remove(&self.id);
        self.open.closed.notify_one();
    }
}

/// Tracks one connection's requests, to determine how long it has been idle.
#[derive(Debug)]
pub struct Activity {
    accepted: Instant,
    started: AtomicU64,
    in_progress: AtomicUsize,
    /// Time from `accepted` to the end of the latest request.
    last_end_ms: AtomicU64,
    evicted: CancellationToken,
}

impl Activity {
    fn new() -> Self {
        Self {
            accepted: Instant::now(),
            started: AtomicU64::new(0),
            in_progress: AtomicUsize::new(0),
            last_end_ms: AtomicU64::new(0),
            evicted: CancellationToken::new(),
        }
    }

    /// Records the start of a request. The connection is not idle until the guard is dropped.
    pub fn begin_request(self: &Arc<Self>) -> RequestGuard {
        self.started.fetch_add(1, Ordering::Relaxed);
        self.in_progress.fetch_add(1, Ordering::Relaxed);
        RequestGuard(Arc::clone(self))
    }

    /// Returns whether the peer has ever sent a request.
    pub fn was_used(&self) -> bool {
        self.started.load(Ordering::Relaxed) > 0
    }

    /// Resolves once the connection has been idle for `period`. Cancel-safe.
    pub(crate) async fn idle_for(&self, period: Duration) {
        while self.idle_since().is_none_or(|since| since.elapsed() < period) {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn idle_since(&self) -> Option<Instant> {
        if self.in_progress.load(Ordering::Acquire) > 0 {
            return None;
        }
        Some(self.accepted + Duration::from_millis(self.last_end_ms.load(Ordering::Relaxed)))
    }

    /// Returns when the connection became idle, or `None` if it cannot be evicted at `now`.
    fn evictable_since(&self, now: Instant) -> Option<Instant> {
        self.idle_since().filter(|since| *since + IDLE_MIN <= now && !self.evicted.is_cancelled())
    }
}

/// Marks a request as in progress until this guard is dropped.
#[derive(Debug)]
pub struct RequestGuard(Arc<Activity>);

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.0.last_end_ms.store(self.0.accepted.elapsed().as_millis() as u64, Ordering::Relaxed);
        self.0.in_progress.fetch_sub(1, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn is_evicted(connection: &Admitted) -> bool {
        connection.activity.evicted.is_cancelled()
    }

    #[tokio::test(start_paused = true)]
    async fn the_connection_that_has_been_idle_longest_is_evicted() {
        let limit = ConnectionLimit::new(3);
        let [working, recent, idle] = [(); 3].map(|()| limit.try_admit().unwrap());
        assert!(limit.try_admit().is_none(), "new connections are not evicted");
        let _request = working.activity().begin_request();
        advance(IDLE_MIN).await;
        drop(recent.activity().begin_request());
        advance(IDLE_MIN).await;

        let _newcomer = limit.try_admit().unwrap();
        assert_eq!([&working, &recent, &idle].map(is_evicted), [false, false, true]);
        assert!(limit.try_admit().is_none(), "an evicted connection counts until it closes");
        drop(idle);
        assert!(limit.try_admit().is_some());
        assert_eq!([&working, &recent].map(is_evicted), [false, true]);
    }
}
