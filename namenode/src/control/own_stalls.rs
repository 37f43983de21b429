//! Keeps a stall of the namenode from counting against the datanodes, whose heartbeats wait unread meanwhile.

use std::time::Duration;

use tokio::time::Instant;

/// Infers up to when heartbeats have been read from the gaps between the control loop's ticks. It uses the clock that
/// schedules those ticks.
pub(super) struct OwnStalls {
    suspect_after: Duration,
    ticked_at: Instant,
    read_until: Instant,
    /// The ends of the first and the latest stall after `read_until`.
    stalls: Option<(Instant, Instant)>,
}

impl OwnStalls {
    pub(super) const fn new(suspect_after: Duration, now: Instant) -> Self {
        Self { suspect_after, ticked_at: now, read_until: now, stalls: None }
    }

    /// Records a tick, and returns for how long heartbeats may have been waiting.
    ///
    /// After a gap of a third of `suspect_after`, reading them may take as long again. During repeated stalls, those
    /// older than `suspect_after` count as read, so that a real loss is still reported.
    pub(super) fn tick(&mut self, now: Instant) -> Duration {
        let stall = self.suspect_after / 3;
        let before = std::mem::replace(&mut self.ticked_at, now);
        if now >= before + stall {
            self.stalls = Some((self.stalls.map_or(now, |(first, _)| first), now));
        }
        self.stalls.take_if(|(_, last)| now >= *last + stall);
        match &mut self.stalls {
            None => self.read_until = now,
            Some((first, last)) if before >= *first + self.suspect_after => {
                self.read_until = std::mem::replace(first, *last);
            }
            Some(_) => {}
        }
        now - self.read_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_until<const N: usize>(ticks_ms: [u64; N]) -> [u64; N] {
        let start = Instant::now();
        let mut stalls = OwnStalls::new(Duration::from_secs(3), start);
        ticks_ms.map(|ms| ms - stalls.tick(start + Duration::from_millis(ms)).as_millis() as u64)
    }

    #[test]
    fn a_stall_postpones_the_timeouts_but_repeated_stalls_do_not_prevent_them() {
        assert_eq!(read_until([100, 1000, 1900]), [100, 1000, 1900]);
        assert_eq!(read_until([100, 60_000, 60_900, 61_000]), [100, 100, 100, 61_000]);
        assert_eq!(read_until([1100, 1600, 60_000, 60_100]), [0, 0, 0, 1100]);
        let series = [2000, 4000, 6000, 8000, 10_000, 12_000, 14_000];
        assert_eq!(read_until(series), [0, 0, 0, 2000, 2000, 2000, 8000]);
    }
}
