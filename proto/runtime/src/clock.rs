//! The clock interface. All access to the system's clocks goes through this module.
//!
//! Decisions about leases, liveness and timeouts use only an [`Uptime`] that is passed as an argument. The wall clock
//! is for times that people read, such as modification times. Safety never depends on it.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

/// Time since the process started, on a monotonic clock. Not comparable between processes.
pub type Uptime = Duration;

/// A source of monotonic and wall-clock time.
pub trait Clock: Send + Sync + 'static {
    /// Returns the monotonic time since this clock was created.
    fn now(&self) -> Uptime;

    /// Returns this machine's wall-clock time in milliseconds since the Unix epoch. It may jump forwards or backwards.
    fn wall_ms(&self) -> u64;
}

/// The `Clock` implementation that reads the operating system's clocks.
#[derive(Debug)]
pub struct SystemClock {
    started: Instant,
}

impl Default for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "this is the door")]
    fn default() -> Self {
        Self { started: Instant::now() }
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Uptime {
        self.started.elapsed()
    }

    #[expect(clippy::disallowed_methods, reason = "this is the door")]
    fn wall_ms(&self) -> u64 {
        // Treat a time before 1970 as 0, so that a machine whose clock is not set can still start.
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
    }
}

/// A clock for tests, which moves only when `advance` is called.
#[derive(Debug, Default)]
pub struct ManualClock {
    now: Mutex<Uptime>,
}

impl ManualClock {
    /// The wall-clock time at uptime zero: an arbitrary moment in 2023.
    pub const WALL_START_MS: u64 = 1_700_000_000_000;

    /// Advances both the monotonic and the wall-clock time.
    pub fn advance(&self, by: Duration) {
        *self.now.lock() += by;
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Uptime {
        *self.now.lock()
    }

    fn wall_ms(&self) -> u64 {
        Self::WALL_START_MS + self.now().as_millis() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_clock_never_runs_backwards() {
        let clock = SystemClock::default();
        let (first, second) = (clock.now(), clock.now());
        assert!(first <= second);
        assert!(clock.wall_ms() > ManualClock::WALL_START_MS);
    }

    #[test]
    fn a_manual_clock_moves_uptime_and_wall_time_only_when_advanced() {
        let clock = ManualClock::default();
        assert_eq!((clock.now(), clock.now()), (Duration::ZERO, Duration::ZERO));
        clock.advance(Duration::from_millis(1500));
        assert_eq!(clock.now(), Duration::from_millis(1500));
        assert_eq!(clock.wall_ms(), ManualClock::WALL_START_MS + 1500);
    }
}
