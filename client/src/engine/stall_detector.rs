//! Decides when to probe an unresponsive pipeline, and when a probed datanode counts as stuck.
//!
//! A probe costs each node one small request, so the first is sent early, and the interval grows while all nodes
//! respond. Excluding a healthy node is expensive, so the verdict compares a node with the others that were probed at
//! the same moment instead of using one timeout. A slow client or network delays all of them equally.

use std::time::Duration;

/// The probe timeout, as a multiple of the slowest response from the other datanodes.
const FACTOR: u32 = 8;
/// The minimum probe timeout.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// The maximum probe timeout. It also applies if no datanode responds, because this client may then be the one that is
/// cut off.
const TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// The maximum interval between probes, as a multiple of the first interval.
const WAIT_GROWTH_MAX: u32 = 8;

/// Tracks how long a pipeline with outstanding acknowledgements has made no progress.
#[derive(Debug)]
pub(crate) struct StallDetector {
    first_wait: Duration,
    wait: Duration,
    /// The time of the last progress or the last probe, and the value of the pipeline's progress counter at that time.
    since: Option<(Duration, u64)>,
}

impl StallDetector {
    /// Creates a detector that requests the first probe after `first_wait` without progress.
    pub(crate) fn new(first_wait: Duration) -> Self {
        Self { first_wait, wait: first_wait, since: None }
    }

    /// Returns whether to probe the pipeline at `now`. `heard` is a counter that changes whenever the pipeline makes
    /// progress. `is_ack_pending` is whether any acknowledgement is outstanding.
    pub(crate) fn handle(&mut self, now: Duration, heard: u64, is_ack_pending: bool) -> bool {
        let Some((since, _)) = self.since.filter(|(_, before)| is_ack_pending && *before == heard)
        else {
            self.wait = self.first_wait;
            self.since = is_ack_pending.then_some((now, heard));
            return false;
        };
        if now.saturating_sub(since) < self.wait {
            return false;
        }
        self.since = Some((now, heard));
        self.wait = (self.wait * 2).min(self.first_wait * WAIT_GROWTH_MAX);
        true
    }
}

/// The response times from probing all datanodes of a pipeline concurrently.
#[derive(Debug, Default)]
pub(crate) struct ProbeResponses {
    slowest: Option<Duration>,
}

impl ProbeResponses {
    /// Records that a datanode responded after `took`.
    pub(crate) fn answered(&mut self, took: Duration) {
        self.slowest = self.slowest.max(Some(took));
    }

    /// Returns the time after the start of the probe at which the datanodes that have not responded count as stuck.
    pub(crate) fn limit(&self) -> Duration {
        let limit = self.slowest.map_or(TIMEOUT_MAX, |slowest| slowest.saturating_mul(FACTOR));
        limit.clamp(TIMEOUT_MIN, TIMEOUT_MAX)
    }

    /// Returns whether a probe timeout that was noticed after `waited` proves that a datanode is stuck. It does not if
    /// it was noticed much too late: this process was then itself paused, and the responses may be waiting unread.
    pub(crate) fn is_conclusive(&self, waited: Duration) -> bool {
        let limit = self.limit();
        (limit..=limit + limit / 4).contains(&waited)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn a_pipeline_is_probed_when_an_outstanding_acknowledgement_stalls() {
        let mut silence = StallDetector::new(ms(500));
        assert!(!silence.handle(ms(0), 0, true));
        assert!(!silence.handle(ms(499), 0, true));
        assert!(silence.handle(ms(500), 0, true));
        let mut silence = StallDetector::new(ms(500));
        silence.handle(ms(0), 0, true);
        assert!(!silence.handle(ms(500), 1, true), "something was heard");
        assert!(!silence.handle(ms(999), 1, true));
        assert!(silence.handle(ms(1000), 1, true));
        let mut silence = StallDetector::new(ms(500));
        silence.handle(ms(0), 0, false);
        assert!(!silence.handle(ms(500), 0, true), "it owes something only now");
        assert!(silence.handle(ms(1000), 0, true));
    }

    #[test]
    fn the_probe_interval_backs_off_until_the_pipeline_makes_progress() {
        let mut silence = StallDetector::new(ms(500));
        let looks = |silence: &mut StallDetector, from: u64, heard| {
            let times = (from..from + 20_000).step_by(100);
            times.filter(|at| silence.handle(ms(*at), heard, true)).collect::<Vec<_>>()
        };
        assert_eq!(looks(&mut silence, 0, 0), [500, 1500, 3500, 7500, 11_500, 15_500, 19_500]);
        assert_eq!(looks(&mut silence, 20_000, 1)[..2], [20_500, 21_500]);
    }

    #[test]
    fn the_probe_timeout_scales_with_the_slowest_response() {
        let mut answers = ProbeResponses::default();
        assert_eq!(answers.limit(), ms(3000), "nobody answers: it may be us");
        answers.answered(ms(5));
        assert_eq!(answers.limit(), ms(1000));
        answers.answered(ms(200));
        answers.answered(ms(100));
        assert_eq!(answers.limit(), ms(1600), "the slowest counts");
        answers.answered(ms(900));
        assert_eq!(answers.limit(), ms(3000));
    }

    #[test]
    fn a_probe_is_inconclusive_if_the_client_was_paused() {
        let mut answers = ProbeResponses::default();
        answers.answered(ms(5));
        assert!(!answers.is_conclusive(ms(999)));
        assert!(answers.is_conclusive(ms(1000)) && answers.is_conclusive(ms(1250)));
        assert!(!answers.is_conclusive(ms(1251)));
    }
}
