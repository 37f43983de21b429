//! Decides when a pack is compacted or deleted, and which of several copies of a packed replica start-up keeps.

/// A pack is compacted when its live records fill less than this percentage of it.
const LIVE_PERCENT_MIN: u64 = 60;
/// The open pack is compacted only if that frees this many bytes, because it must be sealed first.
const OPEN_WASTE_MIN: u32 = 1 << 20;

/// How much of a pack is in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct PackUsage {
    /// The offset at which the last record ends.
    pub(crate) end: u32,
    /// The size of the records that are not deleted.
    pub(crate) live: u32,
    /// Whether records may still be appended.
    pub(crate) is_open: bool,
    /// Whether the pack may have records that start-up could not read. It must then be left as it is.
    pub(crate) is_kept: bool,
    /// Whether a deletion could not be marked, so that the record would return at every start.
    pub(crate) has_unmarked: bool,
    /// The value of `live` after the last compaction, which could not move the remaining records.
    pub(crate) stuck_at: Option<u32>,
}

/// The next step in freeing a pack's space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reclaim {
    /// Stop appending to it.
    Seal,
    /// Move its live records to the open pack.
    Compact,
    /// Delete its files.
    Delete,
}

impl PackUsage {
    /// Records the deletion of records that take `bytes`.
    pub(crate) fn remove(&mut self, bytes: u32) {
        assert!(bytes <= self.live, "a record is deleted only once");
        self.live -= bytes;
    }

    /// Returns the step that is due, if any.
    pub(crate) fn next_step(&self) -> Option<Reclaim> {
        let is_sparse = u64::from(self.live) * 100 < u64::from(self.end) * LIVE_PERCENT_MIN;
        let is_due = is_sparse || self.has_unmarked;
        if self.is_kept {
            None
        } else if self.is_open {
            let is_worthwhile = self.has_unmarked || self.end - self.live >= OPEN_WASTE_MIN;
            (is_due && is_worthwhile).then_some(Reclaim::Seal)
        } else if self.live == 0 {
            Some(Reclaim::Delete)
        } else {
            (is_due && self.stuck_at != Some(self.live)).then_some(Reclaim::Compact)
        }
    }
}

/// The result of verifying a record at start-up, from the worst to the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RecordState {
    /// It is quarantined, torn or corrupt.
    Bad,
    /// It is intact, but may exist only in the page cache.
    Doubtful,
    /// It is intact and durable.
    Good,
}

/// A copy of a packed replica that is stored as files in the same data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FilesState {
    /// The files are quarantined.
    Bad,
    /// The files are in service, and may not be synced.
    Unsynced,
    /// The files are in service and synced.
    Synced,
}

/// Returns the index of the record to serve, or `None` to serve the files. `records` is ordered from the oldest to the
/// newest, and must not be empty.
pub(crate) fn choose_copy(records: &[RecordState], files: Option<FilesState>) -> Option<usize> {
    let (newest_best, state) = records.iter().enumerate().max_by_key(|(_, state)| **state)?;
    match (state, files) {
        (RecordState::Bad, Some(_)) | (RecordState::Doubtful, Some(FilesState::Synced)) => None,
        // A newer record may be a torn copy of the oldest.
        (RecordState::Bad, None) => Some(0),
        (RecordState::Doubtful | RecordState::Good, _) => Some(newest_best),
    }
}

#[cfg(test)]
mod tests {
    use super::RecordState::{Bad, Doubtful, Good};
    use super::*;

    #[test]
    fn only_a_sealed_pack_without_records_is_deleted() {
        let sealed = |live| PackUsage { end: 10 << 20, live, ..PackUsage::default() };
        let steps = [6 << 20, (6 << 20) - 1, 0].map(|live| sealed(live).next_step());
        assert_eq!(steps, [None, Some(Reclaim::Compact), Some(Reclaim::Delete)]);
        assert_eq!(PackUsage { is_open: true, ..sealed(0) }.next_step(), Some(Reclaim::Seal));
        assert_eq!(PackUsage { is_open: true, end: 4096, ..sealed(0) }.next_step(), None);
        assert_eq!(PackUsage { is_kept: true, ..sealed(0) }.next_step(), None);
        assert_eq!(PackUsage { stuck_at: Some(96), ..sealed(96) }.next_step(), None);
    }

    #[test]
    fn a_durable_copy_is_preferred_to_a_newer_one() {
        assert_eq!(choose_copy(&[Good, Good, Doubtful, Bad], Some(FilesState::Synced)), Some(1));
        assert_eq!(choose_copy(&[Doubtful], Some(FilesState::Synced)), None);
        assert_eq!(choose_copy(&[Doubtful], Some(FilesState::Unsynced)), Some(0));
        assert_eq!(choose_copy(&[Bad], Some(FilesState::Unsynced)), None);
        assert_eq!(choose_copy(&[Bad, Bad], None), Some(0));
    }
}
