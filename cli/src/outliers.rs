//! Finds the nodes that are much slower than their peers. No I/O.

/// A data directory that syncs a block within this many microseconds is never reported as slow.
pub(crate) const SYNC_US_FLOOR: u64 = 200_000;
/// A datanode that responds within this many microseconds is never reported as slow.
pub(crate) const RESPONSE_US_FLOOR: u64 = 20_000;
/// A node is slow if it takes more than this many times the median.
const FACTOR: u64 = 4;

/// Returns the threshold above which a time is an outlier: `FACTOR` times the median of `times`, but at least `floor`.
/// Times of 0 mean "unknown" and are ignored.
pub(crate) fn slow_above(times: impl Iterator<Item = u64>, floor: u64) -> u64 {
    let mut known: Vec<u64> = times.filter(|time| *time > 0).collect();
    known.sort_unstable();
    let middle = known.len().saturating_sub(1) / 2;
    known.get(middle).map_or(floor, |median| median.saturating_mul(FACTOR).max(floor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slow_threshold_is_relative_to_peers_and_has_a_minimum() {
        let above = |times: &[u64]| slow_above(times.iter().copied(), 10);
        assert_eq!(above(&[]), 10);
        assert_eq!(above(&[900]), 3600, "with whom should it be compared");
        assert_eq!(above(&[5, 900]), 20);
        assert_eq!(above(&[0, 0, 0, 100, 100, 900]), 400);
        assert_eq!(above(&[1, 1, 9]), 10, "nobody minds");
    }
}
