//! Limits the bulk I/O that a small synced write can find ahead of it on a disk.
//!
//! A sync waits for the disk's queue and for its whole write cache. So while a disk is *contended*, which means that
//! small syncs keep arriving, bulk work proceeds in *steps*, each of which is synced before the next. Between steps it
//! yields to small syncs, but only for a time that its earlier steps have earned, so it cannot starve.

use std::time::Duration;

use doldam_runtime::clock::Uptime;

/// Two small syncs within this time make a disk contended, until none has been seen for this time.
const CONTENTION_WINDOW: Duration = Duration::from_secs(1);
/// The size of a step on a disk with fast syncs.
const STEP_BYTES_MIN: u64 = 256 << 10;
/// The size of a step on a disk with slow syncs.
const STEP_BYTES_MAX: u64 = 1 << 20;
/// The bytes in a step for each microsecond that a sync takes. It is about the transfer rate of a hard disk.
const STEP_BYTES_PER_SYNC_MICRO: u64 = 128;
/// A step earns this multiple of its duration as time to yield.
const YIELD_FACTOR: u32 = 2;
/// The shortest yield that a timer can provide.
const YIELD_MIN: Duration = Duration::from_millis(2);
/// The most time to yield that can be saved up.
const YIELD_MAX: Duration = Duration::from_millis(50);

/// The pacing state of one disk.
#[derive(Debug, Default)]
pub(crate) struct BulkPacing {
    syncs_running: usize,
    /// When a small sync last began or ended.
    last_sync: Option<Uptime>,
    /// Whether the latest small sync began soon after another one.
    is_repeated: bool,
    /// The step size that suits the fastest recent sync. Slower syncs may have waited for other work.
    suitable_bytes: u64,
    yield_budget: Duration,
}

impl BulkPacing {
    /// Records that a client has started to wait for a small sync.
    pub(crate) fn sync_began(&mut self, now: Uptime) {
        self.is_repeated = self.has_recent_sync(now);
        self.syncs_running += 1;
        self.last_sync = Some(now);
    }

    /// Records the end of the small sync that `began` then.
    pub(crate) fn sync_ended(&mut self, began: Uptime, now: Uptime) {
        self.syncs_running -= 1;
        self.last_sync = Some(now);
        let micros = now.saturating_sub(began).as_micros() as u64;
        let grown = self.suitable_bytes + self.suitable_bytes / 64;
        let suitable = micros.saturating_mul(STEP_BYTES_PER_SYNC_MICRO).min(grown);
        self.suitable_bytes = suitable.clamp(STEP_BYTES_MIN, STEP_BYTES_MAX);
    }

    /// Returns the size of the next step, a power of two, or `None` if the disk is not contended.
    pub(crate) fn step_bytes(&self, now: Uptime) -> Option<u64> {
        (self.is_repeated && self.has_recent_sync(now))
            .then(|| 1 << self.suitable_bytes.max(STEP_BYTES_MIN).ilog2())
    }

    /// Returns whether the next step must wait.
    pub(crate) fn must_yield(&self) -> bool {
        self.syncs_running > 0 && self.yield_budget >= YIELD_MIN
    }

    /// Records the duration of a step.
    pub(crate) fn stepped(&mut self, took: Duration) {
        self.yield_budget = (self.yield_budget + took * YIELD_FACTOR).min(YIELD_MAX);
    }

    /// Records the duration of a yield.
    pub(crate) fn yielded(&mut self, took: Duration) {
        self.yield_budget = self.yield_budget.saturating_sub(took);
    }

    fn has_recent_sync(&self, now: Uptime) -> bool {
        self.syncs_running > 0 || self.last_sync.is_some_and(|last| now < last + CONTENTION_WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Runs a sync between two times in milliseconds, and returns the step size after it.
    fn sync(pacing: &mut BulkPacing, began: u32, ended: u32) -> Option<u64> {
        pacing.sync_began(MS * began);
        pacing.sync_ended(MS * began, MS * ended);
        pacing.step_bytes(MS * ended)
    }

    #[test]
    fn only_repeated_syncs_make_a_disk_contended() {
        let mut pacing = BulkPacing::default();
        assert_eq!(sync(&mut pacing, 0, 1), None);
        assert_eq!(sync(&mut pacing, 2000, 5000), None);
        assert_eq!(sync(&mut pacing, 5500, 5501), Some(STEP_BYTES_MIN));
        assert_eq!(pacing.step_bytes(MS * 5501 + CONTENTION_WINDOW), None);
    }

    #[test]
    fn steps_grow_only_while_every_sync_is_slow() {
        let mut pacing = BulkPacing::default();
        let steps: Vec<_> = (0..100).map(|at| sync(&mut pacing, at * 10, at * 10 + 10)).collect();
        assert_eq!([steps[30], steps[99]], [Some(STEP_BYTES_MIN), Some(STEP_BYTES_MAX)]);
        assert_eq!(sync(&mut pacing, 1000, 1001), Some(STEP_BYTES_MIN));
    }

    #[test]
    fn an_endless_sync_delays_bulk_work_only_by_what_it_has_earned() {
        for (step, earned) in [(MS * 4, MS * 4 * YIELD_FACTOR), (MS * 900, YIELD_MAX)] {
            let mut pacing = BulkPacing::default();
            pacing.stepped(step);
            assert!(!pacing.must_yield());
            pacing.sync_began(step);
            assert!(pacing.must_yield());
            pacing.yielded(earned);
            assert!(!pacing.must_yield());
        }
    }
}
