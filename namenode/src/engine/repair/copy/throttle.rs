//! Limits the bytes per second of all re-replication in the cluster.

use std::time::Duration;

use crate::engine::cluster::Uptime;

/// Unused rate is saved for at most this long, so that an idle period is not followed by a large burst.
const BURST: Duration = Duration::from_secs(1);

/// A rate limiter that decides when the next copy may start.
#[derive(Debug, Clone, Copy)]
pub struct RateLimiter {
    bytes_per_sec: u64,
    next_at: Uptime,
}

impl RateLimiter {
    /// Creates a limiter for `bytes_per_sec`; 0 means unlimited.
    pub fn new(bytes_per_sec: u64) -> Self {
        Self { bytes_per_sec, next_at: Duration::ZERO }
    }

    /// Returns the rate limit; 0 means unlimited.
    pub fn bytes_per_sec(&self) -> u64 {
        self.bytes_per_sec
    }

    /// Whether a copy may start at `now`, whatever its size.
    pub fn may_start(&self, now: Uptime) -> bool {
        self.next_at <= now
    }

    /// Charges a copy of `bytes` that starts at `now`, which delays the next one.
    pub fn take(&mut self, now: Uptime, bytes: u64) {
        if self.bytes_per_sec == 0 {
            return;
        }
        let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(self.bytes_per_sec);
        let lasts = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        self.next_at = self.next_at.max(now.saturating_sub(BURST)).saturating_add(lasts);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Uptime = Duration::from_secs(100);

    #[test]
    fn the_next_copy_waits_until_the_rate_limit_covers_earlier_copies() {
        let mut pace = RateLimiter::new(1000);
        pace.take(START, 3000);
        let paid = START + Duration::from_secs(2); // The limiter had saved one second of unused rate.
        assert!(!pace.may_start(paid.saturating_sub(Duration::from_nanos(1))));
        assert!(pace.may_start(paid));
    }

    #[test]
    fn small_copies_can_burst_up_to_one_second_of_bandwidth() {
        let mut pace = RateLimiter::new(1000);
        let mut started = 0;
        while pace.may_start(START) {
            pace.take(START, 100);
            started += 1;
        }
        assert_eq!(started, 11);
    }

    #[test]
    fn without_a_limit_nothing_waits() {
        let mut pace = RateLimiter::new(0);
        pace.take(START, u64::MAX);
        assert!(pace.may_start(Duration::ZERO));
    }
}
