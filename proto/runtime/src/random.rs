//! The randomness interface. All random numbers come from this module, so that the simulator can replay a run from its
//! seed.

use parking_lot::Mutex;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha12Rng;

/// A source of random bytes. Cluster, datanode and client ids are drawn from it and must not collide.
pub trait Random: Send + Sync + 'static {
    /// Fills `bytes` with random data.
    fn fill(&self, bytes: &mut [u8]);

    /// Returns a uniformly distributed `u64`.
    fn next_u64(&self) -> u64 {
        let mut bytes = [0; 8];
        self.fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    /// Returns 16 random bytes for use as a unique id.
    fn next_id(&self) -> [u8; 16] {
        let mut bytes = [0; 16];
        self.fill(&mut bytes);
        bytes
    }

    /// Returns a random number below `bound`, which must not be 0. The bias is negligible: less than `bound` / 2^64.
    fn below(&self, bound: u64) -> u64 {
        ((u128::from(self.next_u64()) * u128::from(bound)) >> 64) as u64
    }
}

/// The real source of randomness: a cryptographically secure generator per thread, seeded by the operating system.
#[derive(Debug, Default, Clone, Copy)]
pub struct SystemRandom;

impl Random for SystemRandom {
    fn fill(&self, bytes: &mut [u8]) {
        rand::rng().fill_bytes(bytes);
    }

    /// Reseeds the generator from the operating system for every id. `fork` copies the generator's state, so forked
    /// processes would otherwise draw the same ids, trace ids and retry delays.
    fn next_id(&self) -> [u8; 16] {
        let mut generator = rand::rng();
        generator.reseed().expect("the operating system provides random bytes");
        let mut bytes = [0; 16];
        generator.fill_bytes(&mut bytes);
        bytes
    }
}

/// A deterministic generator, which produces the same sequence for the same seed.
#[derive(Debug)]
pub struct SeededRandom {
    generator: Mutex<ChaCha12Rng>,
}

impl SeededRandom {
    /// Creates a generator from `seed`.
    pub fn new(seed: u64) -> Self {
        Self { generator: Mutex::new(ChaCha12Rng::seed_from_u64(seed)) }
    }
}

impl Random for SeededRandom {
    fn fill(&self, bytes: &mut [u8]) {
        self.generator.lock().fill_bytes(bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_seed_names_one_sequence() {
        let take = |seed| {
            let random = SeededRandom::new(seed);
            (0..4).map(|_| random.next_u64()).collect::<Vec<_>>()
        };
        assert_eq!(take(7), take(7));
        assert_ne!(take(7), take(8));
    }

    #[test]
    fn below_reaches_every_value_and_none_beyond() {
        let random = SeededRandom::new(1);
        let seen: BTreeSet<u64> = (0..200).map(|_| random.below(5)).collect();
        assert_eq!(seen.into_iter().collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
    }

    #[test]
    fn ids_of_the_system_differ() {
        assert_ne!(SystemRandom.next_id(), SystemRandom.next_id());
    }
}
