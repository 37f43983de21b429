//! Decides when a waiting client tells the other members that it cannot reach their leader.

use std::time::Duration;

/// The leader counts as unreached once it has responded to no poll for this long.
const SILENCE_MAX: Duration = Duration::from_millis(500);
/// Polls that are further apart than this belong to different searches for the leader.
const POLL_GAP_MAX: Duration = Duration::from_millis(400);

/// For how long the client has polled without a response from the leader. Times are uptimes.
#[derive(Debug, Default)]
pub(crate) struct LeaderSilence {
    leader: Option<u64>,
    since: Duration,
    polled_at: Duration,
}

impl LeaderSilence {
    /// Records a poll while the member `leader` is believed to lead. Returns that member if it is unreached.
    pub(crate) fn poll(&mut self, leader: Option<u64>, now: Duration) -> Option<u64> {
        if leader != self.leader || now > self.polled_at + POLL_GAP_MAX {
            (self.leader, self.since) = (leader, now);
        }
        self.polled_at = now;
        leader.filter(|_| now >= self.since + SILENCE_MAX)
    }

    pub(crate) fn responded(&mut self, member: u64, now: Duration) {
        if self.leader == Some(member) {
            self.since = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_uninterrupted_search_for_one_unresponsive_leader_counts() {
        let (mut silence, at) = (LeaderSilence::default(), Duration::from_millis);
        let mut polls = |leader, times: [u64; 3], responder| {
            silence.responded(responder, at(times[0]));
            times.map(|time| silence.poll(Some(leader), at(time)))
        };
        assert_eq!(polls(1, [1000, 1300, 1500], 2), [None, None, Some(1)]);
        assert_eq!(polls(1, [1600, 1700, 1800], 2), [Some(1); 3]);
        assert_eq!(polls(1, [1900, 2000, 2100], 1), [None; 3]);
        assert_eq!(polls(2, [2400, 2500, 2600], 3), [None; 3]);
        assert_eq!(polls(2, [4000, 4100, 4200], 3), [None; 3]);
    }
}
