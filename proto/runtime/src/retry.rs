//! Exponential backoff with jitter. This module does no I/O.

use std::time::Duration;

use crate::random::Random;

/// Exponential backoff. Random jitter keeps clients that failed together from retrying together.
#[derive(Debug, Clone)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    /// Creates a backoff whose upper bound starts at `first` and doubles with each attempt, up to `max`.
    pub fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, next: first.min(max) }
    }

    /// Returns the pause before the next attempt: a random time between half of the current bound and the full bound.
    pub fn next_pause(&mut self, random: &dyn Random) -> Duration {
        let bound = self.next;
        self.next = bound.saturating_mul(2).min(self.max);
        let half_nanos = (bound.as_nanos() / 2) as u64;
        bound.saturating_sub(Duration::from_nanos(random.below(half_nanos + 1)))
    }

    /// Resets the backoff to its initial pause. Call this after a success.
    pub fn reset(&mut self) {
        self.next = self.first.min(self.max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::SeededRandom;

    const FIRST: Duration = Duration::from_millis(100);
    const MAX: Duration = Duration::from_secs(1);

    #[test]
    fn pauses_double_up_to_the_bound_and_never_fall_below_half_of_it() {
        let random = SeededRandom::new(3);
        let mut backoff = Backoff::new(FIRST, MAX);
        for bound_ms in [100, 200, 400, 800, 1000, 1000] {
            let bound = Duration::from_millis(bound_ms);
            let pause = backoff.next_pause(&random);
            assert!(bound / 2 <= pause && pause <= bound, "{pause:?} of {bound:?}");
        }
        backoff.reset();
        assert!(backoff.next_pause(&random) <= FIRST);
    }

    #[test]
    fn backoff_jitter_is_determined_by_the_seed() {
        let pauses = |seed| {
            let (random, mut backoff) = (SeededRandom::new(seed), Backoff::new(MAX, MAX));
            (0..4).map(|_| backoff.next_pause(&random)).collect::<Vec<_>>()
        };
        assert_eq!(pauses(1), pauses(1));
        assert_ne!(pauses(1), pauses(2));
    }
}
