//! An exponential moving average of durations, stored in one atomic integer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Each new sample contributes 1/`WEIGHT` of the average.
const WEIGHT: u64 = 8;

/// A moving average over roughly the last eight durations.
#[derive(Debug, Default)]
pub struct RecentTime(AtomicU64);

impl RecentTime {
    /// Adds the sample `took` to the average.
    pub fn note(&self, took: Duration) {
        // Store at least 1, because 0 means that there is no sample yet.
        let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(1);
        let smoothed = |before: u64| match before {
            0 => took,
            before => (before - before / WEIGHT).saturating_add(took / WEIGHT).max(1),
        };
        let update = |before| Some(smoothed(before));
        _ = self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, update); // Cannot fail.
    }

    /// Returns the average in microseconds, or 0 if there is no sample yet.
    pub fn micros(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_sample_sets_the_average_and_later_ones_are_weighted() {
        let recent = RecentTime::default();
        assert_eq!(recent.micros(), 0);
        recent.note(Duration::from_micros(800));
        assert_eq!(recent.micros(), 800);
        recent.note(Duration::from_micros(1600));
        assert_eq!(recent.micros(), 900);
        recent.note(Duration::MAX);
        assert!(recent.micros() > u64::MAX / 16);
    }

    #[test]
    fn zero_durations_are_distinguishable_from_no_samples() {
        let recent = RecentTime::default();
        (0..99).for_each(|_| recent.note(Duration::ZERO));
        assert_eq!(recent.micros(), 1);
    }
}
