//! Chooses the data directory for a new block.
//!
//! It picks the directory with the most free space per active writer. Large and empty directories therefore fill first,
//! and concurrent writers spread across the disks instead of queueing on the emptiest.

use super::replica::VolumeIndex;

/// The state of a data directory that matters for placing a new block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Candidate {
    /// The directory's index.
    pub(crate) volume: VolumeIndex,
    /// Bytes available for new blocks: the free space, minus the configured reserve and the space reserved for active
    /// writers.
    pub(crate) available: u64,
    /// The number of blocks being received in this directory.
    pub(crate) writers: u64,
    /// Whether the directory has failed with I/O errors. It then receives no new blocks.
    pub(crate) failed: bool,
}

/// Returns the best data directory for a block that needs `bytes` immediately, or `None` if none has enough free space.
/// The first candidate wins a tie.
pub(crate) fn choose(candidates: &[Candidate], bytes: u64) -> Option<VolumeIndex> {
    let fits = |candidate: &&Candidate| !candidate.failed && candidate.available >= bytes;
    let mut best: Option<(u64, VolumeIndex)> = None;
    for candidate in candidates.iter().filter(fits) {
        let share = candidate.available / (candidate.writers + 1);
        if best.is_none_or(|(most, _)| share > most) {
            best = Some((share, candidate.volume));
        }
    }
    best.map(|(_, volume)| volume)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(index: u16, available: u64, writers: u64) -> Candidate {
        Candidate { volume: VolumeIndex(index), available, writers, failed: false }
    }

    #[test]
    fn the_volume_with_the_most_free_space_per_writer_is_chosen() {
        let idle = [candidate(0, 100, 0), candidate(1, 150, 0)];
        assert_eq!(choose(&idle, 10), Some(VolumeIndex(1)));
        let busy = [candidate(0, 100, 0), candidate(1, 150, 1)];
        assert_eq!(choose(&busy, 10), Some(VolumeIndex(0)));
    }

    #[test]
    fn a_failed_or_full_volume_is_never_chosen() {
        let failed = Candidate { failed: true, ..candidate(0, 100, 0) };
        assert_eq!(choose(&[failed, candidate(1, 9, 0)], 10), None);
        assert_eq!(choose(&[failed, candidate(1, 10, 5)], 10), Some(VolumeIndex(1)));
        assert_eq!(choose(&[], 0), None);
    }

    #[test]
    fn ties_go_to_the_first() {
        let equal = [candidate(0, 50, 0), candidate(1, 50, 0)];
        assert_eq!(choose(&equal, 1), Some(VolumeIndex(0)));
    }
}
