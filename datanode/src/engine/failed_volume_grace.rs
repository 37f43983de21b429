//! The grace period in which the namenode may delete the replicas of a failed data directory.
//!
//! Those replicas are withdrawn from block reports. The namenode compares block reports on every heartbeat, and deletes
//! a withdrawn replica if a live good one exists elsewhere. It works in batches, so a large directory takes a while. If
//! it deletes nothing during a minute of uninterrupted contact, the remaining replicas may be the last copies of their
//! blocks.

use std::time::Duration;

use doldam_runtime::clock::Uptime;

/// The grace period ends once the namenode has been connected for this long without deleting a replica of the failed
/// directory.
pub(crate) const GRACE_TIME: Duration = Duration::from_mins(1);

/// The grace period of one failed data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct GracePeriod {
    /// The start of the current period without deletions, and the number of replicas that were left then.
    quiet: Option<(Uptime, u64)>,
}

impl GracePeriod {
    /// Updates the timer, given that `left` replicas remain on the failed directory, and returns whether the grace
    /// period is over. Losing the namenode connection restarts the timer, because commands may have been lost.
    pub(crate) fn is_over(&mut self, now: Uptime, connected: bool, left: u64) -> bool {
        if !connected {
            self.quiet = None;
            return false;
        }
        match self.quiet {
            Some((since, before)) if left >= before => now.saturating_sub(since) >= GRACE_TIME,
            Some(_) | None => {
                self.quiet = Some((now, left));
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Uptime = Duration::from_secs(100);
    const ALMOST: Duration = Duration::from_secs(59);

    #[test]
    fn only_time_with_an_unbroken_stream_counts() {
        let mut wait = GracePeriod::default();
        assert!(!wait.is_over(START, false, 5));
        assert!(!wait.is_over(START + GRACE_TIME, true, 5));
        assert!(!wait.is_over(START + GRACE_TIME + ALMOST, true, 5));
        assert!(!wait.is_over(START + GRACE_TIME * 2, false, 5));
        assert!(!wait.is_over(START + GRACE_TIME * 3, true, 5));
        assert!(!wait.is_over(START + GRACE_TIME * 3 + ALMOST, true, 5));
        assert!(wait.is_over(START + GRACE_TIME * 4, true, 5));
    }

    #[test]
    fn the_grace_period_is_extended_while_the_namenode_makes_progress() {
        let mut wait = GracePeriod::default();
        for round in 0..10_u32 {
            let now = START + ALMOST * round;
            assert!(!wait.is_over(now, true, 100 - u64::from(round)), "{round}");
        }
        let last = START + ALMOST * 9;
        assert!(!wait.is_over(last + ALMOST, true, 91));
        assert!(wait.is_over(last + GRACE_TIME, true, 91));
    }
}
