//! Test data that is determined by a seed and does not repeat within a file.

use std::fs;
use std::path::Path;

pub use doldam_test_support::noise as bytes;

/// Writes `length` bytes generated from `seed` to `path`, and returns their BLAKE3 hash as `b3sum` prints it.
pub fn write_file(path: &Path, seed: u64, length: usize) -> String {
    let bytes = bytes(seed, length);
    fs::write(path, &bytes).unwrap();
    blake3::hash(&bytes).to_string()
}

/// Returns the BLAKE3 hash of a local file, as `b3sum` prints it.
pub fn b3sum(path: &Path) -> String {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(fs::File::open(path).unwrap()).unwrap();
    hasher.finalize().to_string()
}
