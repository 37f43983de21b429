//! Measures the throughput of re-replication over the last minute, and estimates the remaining time.

use std::collections::VecDeque;
use std::time::Duration;

use crate::engine::cluster::Uptime;

/// The period over which throughput is measured.
const WINDOW: Duration = Duration::from_mins(1);

/// Counts the completed copies, per second and in total.
#[derive(Debug, Default)]
pub struct Progress {
    seconds: VecDeque<(u64, Copied)>,
    total: Copied,
}

/// A number of copied replicas and their total size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Copied {
    /// The number of replicas copied.
    pub copies: u64,
    /// The total bytes copied.
    pub bytes: u64,
}

impl Copied {
    fn add(&mut self, other: Self) {
        self.copies = self.copies.saturating_add(other.copies);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

impl Progress {
    /// Records a completed copy of `bytes`.
    pub fn confirmed(&mut self, now: Uptime, bytes: u64) {
        let one = Copied { copies: 1, bytes };
        self.total.add(one);
        let second = now.as_secs();
        match self.seconds.back_mut() {
            Some((last, copied)) if *last == second => copied.add(one),
            Some(_) | None => self.seconds.push_back((second, one)),
        }
        let oldest = second.saturating_sub(WINDOW.as_secs());
        while self.seconds.front().is_some_and(|(second, _)| *second < oldest) {
            self.seconds.pop_front();
        }
    }

    /// Returns the copies completed since the planner started.
    pub fn total(&self) -> Copied {
        self.total
    }

    /// Returns the copies completed within the last minute.
    pub fn last_minute(&self, now: Uptime) -> Copied {
        let mut sum = Copied::default();
        for (second, copied) in &self.seconds {
            if second + WINDOW.as_secs() > now.as_secs() {
                sum.add(*copied);
            }
        }
        sum
    }

    /// Estimates the time to copy `bytes`. The rate is measured from the first copy that completed within the last
    /// minute. Returns `None` if there was none.
    pub fn estimate(&self, now: Uptime, bytes: u64) -> Option<Duration> {
        let within = |second: u64| second + WINDOW.as_secs() > now.as_secs();
        let first =
            self.seconds.iter().map(|(second, _)| *second).find(|second| within(*second))?;
        let taken = now.as_secs().saturating_sub(first).max(1);
        let copied = self.last_minute(now).bytes;
        let secs = u128::from(bytes) * u128::from(taken) / u128::from(copied.max(1));
        Some(Duration::from_secs(u64::try_from(secs).unwrap_or(u64::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(secs: u64) -> Uptime {
        Duration::from_secs(secs)
    }

    #[test]
    fn last_minute_statistics_exclude_older_copies() {
        let mut progress = Progress::default();
        progress.confirmed(at(10), 100);
        progress.confirmed(at(10), 100);
        progress.confirmed(at(40), 50);
        assert_eq!(progress.last_minute(at(69)), Copied { copies: 3, bytes: 250 });
        assert_eq!(progress.last_minute(at(70)), Copied { copies: 1, bytes: 50 });
        assert_eq!(progress.last_minute(at(100)), Copied::default());
        assert_eq!(progress.total(), Copied { copies: 3, bytes: 250 });
    }

    #[test]
    fn the_remaining_time_is_estimated_from_the_recent_copy_rate() {
        let mut progress = Progress::default();
        assert_eq!(progress.estimate(at(10), 100), None);
        progress.confirmed(at(10), 100);
        progress.confirmed(at(19), 100);
        assert_eq!(progress.estimate(at(20), 400), Some(at(20)));
        assert_eq!(progress.estimate(at(20), 0), Some(at(0)));
        assert_eq!(progress.estimate(at(200), 400), None, "nothing was copied lately");
    }
}
