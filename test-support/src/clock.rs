//! A clock for tests that run in tokio's virtual time.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use doldam_runtime::clock::{Clock, ManualClock, Uptime};
use tokio::time::Instant;

/// Follows the time of the tokio runtime, so every delay is exact while that time is paused.
#[derive(Debug)]
pub struct VirtualClock {
    started: Instant,
    step: Duration,
    readings: AtomicU32,
}

impl VirtualClock {
    /// Starts a clock that also advances by `step` after each call of [`Clock::now`], as if work took time.
    pub fn with_step(step: Duration) -> Self {
        Self { started: Instant::now(), step, readings: AtomicU32::new(0) }
    }
}

impl Default for VirtualClock {
    fn default() -> Self {
        Self::with_step(Duration::ZERO)
    }
}

impl Clock for VirtualClock {
    fn now(&self) -> Uptime {
        self.started.elapsed() + self.step * self.readings.fetch_add(1, Ordering::Relaxed)
    }

    fn wall_ms(&self) -> u64 {
        ManualClock::WALL_START_MS + self.started.elapsed().as_millis() as u64
    }
}
