//! Decides which replica the scrubber (block scanner) verifies next, and how fast.
//!
//! The scrubber of a data directory repeatedly passes over its replicas in id order. A pass starts no sooner than the
//! configured interval after the start of the previous one. It reads no faster than the configured rate, or a fraction
//! of that rate while blocks are written, read or copied.

use std::time::Duration;

use super::replica::ReplicaKey;

/// While clients are active, the scrub rate is divided by this number. The scrubber yields to them but still completes
/// its pass.
pub(crate) const BUSY_DIVISOR: u32 = 4;

/// How often and how fast to verify.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ScrubLimits {
    /// The minimum time between the starts of two passes.
    pub(crate) interval: Duration,
    /// The scrub rate of an idle datanode, in bytes per second. Must not be 0.
    pub(crate) bytes_per_sec: u64,
}

/// The scrubber's progress. It is saved on disk, so that a restart resumes the pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ScrubPosition {
    /// The last replica verified in this pass. `None` at the start of a pass and between passes.
    pub(crate) last: Option<ReplicaKey>,
    /// The number of completed passes.
    pub(crate) passes: u64,
    /// The wall-clock time in milliseconds at which the current pass started, or the last pass if none is running. A
    /// clock adjustment only makes a pass start early or late.
    pub(crate) started_ms: u64,
    /// Whether a pass is in progress.
    pub(crate) under_way: bool,
    /// Bytes verified in the current pass, or in the last pass if none is running.
    pub(crate) pass_bytes: u64,
    /// The wall-clock time in milliseconds at which the last completed pass started, or 0 if none has completed.
    pub(crate) completed_ms: u64,
}

/// The scrubber's next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Verify this replica.
    Verify(ReplicaKey),
    /// The pass is complete: save the position.
    PassDone,
    /// Wait for this long before the next pass.
    Wait(Duration),
}

impl ScrubPosition {
    /// Returns the next step. `next_after` returns the replica that follows a given key.
    pub(crate) fn next_step(
        &mut self,
        now_ms: u64,
        limits: &ScrubLimits,
        next_after: impl FnOnce(Option<ReplicaKey>) -> Option<ReplicaKey>,
    ) -> Step {
        if !self.under_way {
            let interval_ms = limits.interval.as_millis() as u64;
            // A start time in the future means that the clock was set back. Start a pass instead of waiting.
            let elapsed_ms = now_ms.checked_sub(self.started_ms);
            match elapsed_ms {
                Some(elapsed_ms) if self.passes > 0 && elapsed_ms < interval_ms => {
                    return Step::Wait(Duration::from_millis(interval_ms - elapsed_ms));
                }
                _ => {
                    let fresh = Self { last: None, pass_bytes: 0, under_way: true, ..*self };
                    *self = Self { started_ms: now_ms, ..fresh };
                }
            }
        }
        if let Some(key) = next_after(self.last) {
            return Step::Verify(key);
        }
        let passes = self.passes + 1;
        let completed_ms = self.started_ms;
        *self = Self { last: None, passes, under_way: false, completed_ms, ..*self };
        Step::PassDone
    }

    /// Advances past a replica of which `bytes` were read, whether or not it passed verification.
    pub(crate) fn verified(&mut self, key: ReplicaKey, bytes: u64) {
        self.last = Some(key);
        self.pass_bytes += bytes;
    }

    /// Returns an upper bound, in milliseconds, on the time since any replica was verified. It is the time since the
    /// last completed pass started, or since the first pass started if none has completed.
    pub(crate) fn oldest_ms(&self, now_ms: u64) -> u64 {
        let since = if self.completed_ms == 0 { self.started_ms } else { self.completed_ms };
        if since == 0 { 0 } else { now_ms.saturating_sub(since) }
    }
}

impl ScrubLimits {
    /// Returns how long to pause after reading `bytes` in the time `took`.
    ///
    /// The read time counts towards the pause. A slower read earns no credit, so a disk that was slow for an hour is
    /// not read in a burst afterwards.
    pub(crate) fn pause_after(&self, bytes: u64, took: Duration, busy: bool) -> Duration {
        let at_full_rate = Duration::from_secs_f64(bytes as f64 / self.bytes_per_sec.max(1) as f64);
        let divisor = if busy { BUSY_DIVISOR } else { 1 };
        (at_full_rate * divisor).saturating_sub(took)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::ops::Bound;

    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const LIMITS: ScrubLimits =
        ScrubLimits { interval: Duration::from_hours(1), bytes_per_sec: 1000 };

    fn walk(position: &mut ScrubPosition, now_ms: u64, held: &BTreeSet<ReplicaKey>) -> Step {
        let step = position.next_step(now_ms, &LIMITS, |after| {
            let start = after.map_or(Bound::Unbounded, Bound::Excluded);
            held.range((start, Bound::Unbounded)).next().copied()
        });
        if let Step::Verify(key) = step {
            position.verified(key, 10);
        }
        step
    }

    #[test]
    fn a_pass_meets_every_replica_once_and_the_next_waits_for_its_time() {
        let held: BTreeSet<_> = [3, 1, 2].map(|block| ReplicaKey::new(block, 1)).into();
        let mut position = ScrubPosition::default();
        for block in [1, 2, 3] {
            assert_eq!(walk(&mut position, 5000, &held), Step::Verify(ReplicaKey::new(block, 1)));
        }
        assert_eq!(walk(&mut position, 6000, &held), Step::PassDone);
        let left = Duration::from_millis(HOUR_MS - 2000);
        assert_eq!(walk(&mut position, 7000, &held), Step::Wait(left));
        assert_eq!((position.pass_bytes, position.oldest_ms(7000)), (30, 2000));
        let due = walk(&mut position, 5000 + HOUR_MS, &held);
        assert_eq!((position.pass_bytes, position.oldest_ms(6000 + HOUR_MS)), (10, HOUR_MS + 1000));
        assert_eq!((due, position.passes), (Step::Verify(ReplicaKey::new(1, 1)), 1));
    }

    #[test]
    fn a_replica_removed_under_the_position_does_not_stop_the_walk() {
        let mut held: BTreeSet<_> = [1, 2, 3].map(|block| ReplicaKey::new(block, 1)).into();
        let mut position = ScrubPosition::default();
        walk(&mut position, 0, &held);
        walk(&mut position, 0, &held);
        held.remove(&ReplicaKey::new(2, 1));
        assert_eq!(walk(&mut position, 0, &held), Step::Verify(ReplicaKey::new(3, 1)));
    }

    #[test]
    fn a_clock_that_was_set_back_does_not_stop_the_scrubber() {
        let mut position = ScrubPosition { passes: 4, started_ms: HOUR_MS, ..Default::default() };
        let held = BTreeSet::from([ReplicaKey::new(1, 1)]);
        assert_eq!(walk(&mut position, 0, &held), Step::Verify(ReplicaKey::new(1, 1)));
    }

    #[test]
    fn during_the_first_pass_the_oldest_verification_dates_from_its_start() {
        let mut position = ScrubPosition::default();
        assert_eq!(position.oldest_ms(9999), 0);
        walk(&mut position, 5000, &BTreeSet::from([ReplicaKey::new(1, 1)]));
        assert_eq!(position.oldest_ms(9000), 4000);
    }

    /// In simulated time, reading plus pausing adds up to the time that the rate requires, however long each read took.
    #[test]
    fn the_rate_is_kept_and_a_busy_node_is_read_at_a_share_of_it() {
        for (busy, factor) in [(false, 1), (true, u64::from(BUSY_DIVISOR))] {
            let mut passed = Duration::ZERO;
            for step in 0..100_u64 {
                let took = Duration::from_millis(step % 50);
                passed += took + LIMITS.pause_after(50, took, busy);
            }
            assert_eq!(passed, Duration::from_millis(50 * 100 * factor), "busy: {busy}");
        }
    }

    #[test]
    fn a_slow_disk_earns_no_burst() {
        assert_eq!(LIMITS.pause_after(10, Duration::from_hours(1), false), Duration::ZERO);
        let pause = LIMITS.pause_after(10, Duration::ZERO, false);
        assert_eq!(pause, Duration::from_millis(10));
    }
}
