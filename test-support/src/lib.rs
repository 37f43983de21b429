//! Code that the tests of several packages share.
//!
//! * [`disk`]: a disk in memory that can fail and lose power.
//! * [`VirtualClock`]: a clock that follows the time of a paused tokio runtime.
//! * [`noise`]: reproducible test data.
//! * [`cases`]: the number of cases of a slow property test.
//!
//! The disk over real files and the network in memory are in `doldam_runtime`, behind its `conformance` feature.

#![expect(clippy::missing_panics_doc, reason = "a panic fails the test")]

mod clock;
pub mod decryption;
pub mod disk;

pub use clock::VirtualClock;

/// Returns `length` pseudorandom bytes. For one seed, a shorter result is a prefix of a longer one.
pub fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

/// Returns how many cases a slow property test runs: `all` if `DOLDAM_TEST_CASES=all`, as in `.ci/full`, or an eighth.
pub fn cases(all: u32) -> u32 {
    let is_all = std::env::var("DOLDAM_TEST_CASES").is_ok_and(|value| value == "all");
    if is_all { all } else { all.div_ceil(8) }
}
