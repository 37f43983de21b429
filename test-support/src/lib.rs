//! Code that the tests of several packages share.
//!
//! * [`disk`]: a disk in memory that can fail and lose power.
//! * [`VirtualClock`]: a clock that follows the time of a paused tokio runtime.
//! * [`noise`]: reproducible test data.
//!
//! The disk over real files and the network in memory are in `doldam_runtime`, behind its `conformance` feature.

#![expect(clippy::missing_panics_doc, reason = "a panic fails the test")]

mod clock;
pub mod disk;

pub use clock::VirtualClock;

/// Returns `length` pseudorandom bytes. For one seed, a shorter result is a prefix of a longer one.
pub fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}
