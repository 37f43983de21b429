//! Decides when to start a hedged read (a request to a second replica when the first is slow), and limits how often
//! that happens.
//!
//! A *piece* is one frame of data from a replica. A replica is *late* once it has sent nothing for three times the 95th
//! percentile of recent waits for a piece, clamped to the configured minimum and maximum delay. First pieces, which
//! include connecting and seeking, are measured separately from pieces in the middle of a stream.
//!
//! Each hedge spends the credit earned by twenty pieces that arrived on time, and only a little credit can accumulate.
//! So hedges are at most 5% of the load. They stop when all datanodes are equally slow, where hedging would not help.

use std::time::Duration;

/// The number of pieces (frames of data) that must arrive on time to earn one hedged read. This limits hedges to that
/// fraction of the load.
const PIECES_PER_HEDGE: u32 = 20;
/// The maximum number of hedged reads that the budget can accumulate. It equals the number of blocks that a recursive
/// download has in flight, all of which may need a hedge when a datanode dies.
const SAVED_HEDGES_MAX: u32 = 32;
/// A replica is late after this multiple of the 95th percentile of recent waits.
const LATE_FACTOR: u32 = 3;

/// The bounds on the delay before a hedged read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HedgeLimits {
    /// The minimum delay.
    pub(crate) min: Duration,
    /// The maximum delay.
    pub(crate) max: Duration,
}

/// The kind of piece (frame of data) that a reader is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Piece {
    /// The first piece of a request.
    First,
    /// A piece in the middle of a stream.
    Next,
}

/// The delay and budget for all hedged reads of a client.
#[derive(Debug)]
pub(crate) struct Hedging {
    limits: Option<HedgeLimits>,
    first: RecentWaits,
    next: RecentWaits,
    /// The credit available for hedged reads. Each piece (frame of data) that arrives on time adds one.
    saved: u32,
}

impl Hedging {
    /// Starts with a full budget. `None` disables hedged reads.
    pub(crate) fn new(limits: Option<HedgeLimits>) -> Self {
        let saved = SAVED_HEDGES_MAX * PIECES_PER_HEDGE;
        Self { limits, first: RecentWaits::default(), next: RecentWaits::default(), saved }
    }

    /// Returns how long to wait for this kind of piece before the replica is late, or `None` if hedged reads are
    /// disabled.
    pub(crate) fn delay(&self, piece: Piece) -> Option<Duration> {
        let HedgeLimits { min, max } = self.limits?;
        let waits = match piece {
            Piece::First => &self.first,
            Piece::Next => &self.next,
        };
        let delay = waits.usual().map_or(max, |usual| usual.saturating_mul(LATE_FACTOR));
        Some(delay.clamp(min, max))
    }

    /// Records that a piece (frame of data) arrived `took` after it was first requested.
    pub(crate) fn delivered(&mut self, piece: Piece, took: Duration) {
        if self.delay(piece).is_some_and(|late| took <= late) {
            self.saved = (self.saved + 1).min(SAVED_HEDGES_MAX * PIECES_PER_HEDGE);
        }
        match piece {
            Piece::First => self.first.add(took),
            Piece::Next => self.next.add(took),
        }
    }

    /// Spends the credit for one hedged read. Returns false if the budget is exhausted or hedged reads are disabled.
    pub(crate) fn take(&mut self) -> bool {
        let left = self.saved.checked_sub(PIECES_PER_HEDGE);
        self.saved = left.unwrap_or(self.saved);
        self.limits.is_some() && left.is_some()
    }
}

/// A ring buffer of recent wait times for a frame of data, and their 95th percentile (`usual`).
#[derive(Debug, Default)]
struct RecentWaits {
    waits: Vec<Duration>,
    /// The index to overwrite next, once the buffer is full.
    oldest: usize,
    usual: Option<Duration>,
}

impl RecentWaits {
    const KEPT: usize = 64;
    /// The minimum number of samples for a meaningful percentile.
    const ENOUGH: usize = 16;

    fn add(&mut self, wait: Duration) {
        if self.waits.len() < Self::KEPT {
            self.waits.push(wait);
        } else {
            self.waits[self.oldest] = wait;
        }
        self.oldest = (self.oldest + 1) % Self::KEPT;
        // Recompute only on every eighth sample, because sorting each time is not worth the cost.
        if self.waits.len() >= Self::ENOUGH && self.oldest.is_multiple_of(8) {
            let mut sorted = self.waits.clone();
            sorted.sort_unstable();
            self.usual = sorted.get(sorted.len() * 19 / 20).copied();
        }
    }

    fn usual(&self) -> Option<Duration> {
        self.usual
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn hedging(min: u64, max: u64) -> Hedging {
        Hedging::new(Some(HedgeLimits { min: ms(min), max: ms(max) }))
    }

    #[test]
    fn the_hedge_delay_is_three_times_the_usual_latency_within_the_limits() {
        let mut hedging = hedging(50, 400);
        assert_eq!(hedging.delay(Piece::First), Some(ms(400)), "nothing is known");
        for _ in 0..15 {
            hedging.delivered(Piece::First, ms(40));
        }
        assert_eq!(hedging.delay(Piece::First), Some(ms(400)), "too little is known");
        hedging.delivered(Piece::First, ms(40));
        assert_eq!(hedging.delay(Piece::First), Some(ms(120)));
        assert_eq!(hedging.delay(Piece::Next), Some(ms(400)), "of these nothing is known");
        for _ in 0..64 {
            hedging.delivered(Piece::First, ms(1));
            hedging.delivered(Piece::Next, ms(1000));
        }
        assert_eq!(hedging.delay(Piece::First), Some(ms(50)));
        assert_eq!(hedging.delay(Piece::Next), Some(ms(400)));
    }

    #[test]
    fn one_slow_piece_in_twenty_does_not_move_the_delay_and_two_do() {
        let mut hedging = hedging(1, 10_000);
        for turn in 0..64 {
            hedging.delivered(Piece::Next, if turn % 22 == 21 { ms(900) } else { ms(10) });
        }
        assert_eq!(hedging.delay(Piece::Next), Some(ms(30)));
        for turn in 0..64 {
            hedging.delivered(Piece::Next, if turn % 10 == 9 { ms(900) } else { ms(10) });
        }
        assert_eq!(hedging.delay(Piece::Next), Some(ms(2700)));
    }

    #[test]
    fn twenty_timely_pieces_earn_one_hedge_up_to_the_budget_limit() {
        let mut hedging = hedging(50, 400);
        let take_all = |hedging: &mut Hedging| (0..1000).take_while(|_| hedging.take()).count();
        assert_eq!(take_all(&mut hedging), 32);
        for _ in 0..19 {
            hedging.delivered(Piece::Next, ms(400));
        }
        assert!(!hedging.take());
        hedging.delivered(Piece::First, ms(401));
        assert!(!hedging.take(), "a piece that came late earns nothing");
        hedging.delivered(Piece::First, ms(400));
        assert!(hedging.take());
        assert!(!hedging.take());
        for _ in 0..100_000 {
            hedging.delivered(Piece::Next, ms(1));
        }
        assert_eq!(take_all(&mut hedging), 32);
    }

    #[test]
    fn uniformly_slow_reads_earn_no_hedges() {
        let mut hedging = hedging(50, 400);
        assert_eq!((0..100).filter(|_| hedging.take()).count(), 32);
        for _ in 0..10_000 {
            hedging.delivered(Piece::Next, ms(401));
        }
        assert!(!hedging.take());
    }

    #[test]
    fn without_limits_nothing_is_ever_late() {
        let mut hedging = Hedging::new(None);
        hedging.delivered(Piece::First, ms(1));
        assert_eq!(hedging.delay(Piece::First), None);
        assert!(!hedging.take());
    }
}
