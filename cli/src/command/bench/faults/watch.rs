//! Measures the longest stall of a transfer.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use doldam_runtime::clock::{Clock, Uptime};
use tokio::sync::Notify;

use crate::output::progress::Advance;

/// Tracks a transfer's progress, signals when to inject a fault, and records the longest stall after that.
pub(super) struct Watch {
    clock: Arc<dyn Clock>,
    disturb_at: u64,
    seen: Mutex<Seen>,
    reached: Notify,
}

struct Seen {
    bytes: u64,
    last: Uptime,
    longest: Duration,
}

impl Watch {
    /// Starts watching. The fault is due when `disturb_at` bytes have been transferred.
    pub(super) fn start(clock: &Arc<dyn Clock>, disturb_at: u64) -> Arc<Self> {
        let seen = Seen { bytes: 0, last: clock.now(), longest: Duration::ZERO };
        Arc::new(Self {
            clock: Arc::clone(clock),
            disturb_at,
            seen: Mutex::new(seen),
            reached: Notify::new(),
        })
    }

    /// Returns the progress callback, which the transfer calls with the number of newly transferred bytes.
    pub(super) fn advance(self: &Arc<Self>) -> Advance {
        let watch = Arc::clone(self);
        Arc::new(move |bytes| watch.moved(bytes))
    }

    /// Waits until `disturb_at` bytes have been transferred. Only stalls after that point are measured.
    pub(super) async fn reached(&self) {
        self.reached.notified().await;
    }

    /// Wakes the task waiting in `reached`, because the transfer has finished or failed.
    pub(super) fn ended(&self) {
        self.reached.notify_one();
    }

    /// Returns the longest time without progress between the fault and now.
    pub(super) fn longest_stall(&self) -> Duration {
        self.moved(0);
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).longest
    }

    fn moved(&self, bytes: u64) {
        let now = self.clock.now();
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let before = seen.bytes;
        seen.bytes += bytes;
        if before >= self.disturb_at {
            seen.longest = seen.longest.max(now.saturating_sub(seen.last));
        } else if seen.bytes >= self.disturb_at {
            self.reached.notify_one();
        }
        seen.last = now;
    }
}

#[cfg(test)]
mod tests {
    use doldam_runtime::clock::ManualClock;

    use super::*;

    #[tokio::test]
    async fn waiting_for_progress_ends_when_the_transfer_fails() {
        let clock: Arc<dyn Clock> = Arc::new(ManualClock::default());
        let watch = Watch::start(&clock, 10);
        watch.advance()(9);
        watch.ended();
        watch.reached().await;
    }

    #[tokio::test]
    async fn stalls_before_the_fault_is_injected_are_not_measured() {
        let manual = Arc::new(ManualClock::default());
        let clock: Arc<dyn Clock> = manual.clone();
        let watch = Watch::start(&clock, 10);
        let advance = watch.advance();
        manual.advance(Duration::from_secs(9));
        advance(10);
        watch.reached().await;
        for secs in [1, 3, 2] {
            manual.advance(Duration::from_secs(secs));
            advance(1);
        }
        assert_eq!(watch.longest_stall(), Duration::from_secs(3));
        manual.advance(Duration::from_secs(4));
        assert_eq!(watch.longest_stall(), Duration::from_secs(4), "the end counts");
    }
}
