//! Decides when the changes of an open file are saved without a `close` or `fsync`.

use std::time::Duration;

/// The time over which a file's writes are counted.
const PERIOD: Duration = Duration::from_secs(5);
/// A file that receives this much in a period is being filled, and its program will close it.
const BUSY_BYTES: u64 = 1 << 20;

/// The unsaved writes of a file.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// The start of the current period, unless everything is saved.
    since: Option<Duration>,
    bytes: u64,
}

impl Pace {
    pub(crate) fn written(&mut self, now: Duration, bytes: u64) {
        self.since.get_or_insert(now);
        self.bytes += bytes;
    }

    pub(crate) fn is_due(&self, now: Duration) -> bool {
        self.since.is_some_and(|since| now >= since + PERIOD)
    }

    /// Ends the period if it is due, and returns whether the file must be saved now.
    pub(crate) fn end_period(&mut self, now: Duration) -> bool {
        if !self.is_due(now) {
            return false;
        }
        let is_slow = self.bytes < BUSY_BYTES;
        *self = Self { since: (!is_slow).then_some(now), bytes: 0 };
        is_slow
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_saved_once_after_a_slow_period() {
        let mut pace = Pace::default();
        assert!(!pace.end_period(PERIOD));
        pace.written(PERIOD, BUSY_BYTES);
        let ends = [2 * PERIOD, 5 * PERIOD / 2, 3 * PERIOD, 4 * PERIOD];
        assert_eq!(ends.map(|now| pace.end_period(now)), [false, false, true, false]);
    }
}
