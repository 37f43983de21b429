//! Decides how the space of a pack's deleted records is freed, and which of several copies of a packed replica start-up
//! keeps.

use std::ops::Range;

/// A pack is compacted when its live records fill less than this percentage of it.
const LIVE_PERCENT_MIN: u64 = 60;
/// The open pack is compacted only if that frees this many bytes, because it must be sealed first.
const OPEN_WASTE_MIN: u32 = 1 << 20;
/// While space is tight, a pack is sealed or compacted for this many bytes.
const TIGHT_WASTE_MIN: u32 = 16 << 10;
/// While space is tight, compaction moves at most this many bytes for each one that it frees.
const MOVED_PER_FREED_MAX: u32 = 200;
/// Space is tight below this much, or below a twentieth of a small disk.
const TIGHT_BYTES: u64 = 1 << 30;
/// A disk with less free space than this, including its reserve, counts as full.
pub(crate) const FULL_BYTES: u64 = 16 << 20;
/// The number of observations for which pressure lasts, so that it covers the rest of a large deletion.
const PRESSURE_OBSERVATIONS: u8 = 12;
/// The unit in which file systems allocate space.
pub(crate) const PAGE_BYTES: u32 = 4096;

/// How much of a pack is in use.
#[expect(clippy::struct_excessive_bools, reason = "independent facts about one pack")]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct PackUsage {
    /// The offset at which the last record ends.
    pub(crate) end: u32,
    /// The size of the records that are not deleted.
    pub(crate) live: u32,
    /// The size of the records that are deleted.
    pub(crate) deleted: u32,
    /// The bytes that are known to have returned to the file system.
    pub(crate) freed: u32,
    /// Whether records may still be appended.
    pub(crate) is_open: bool,
    /// Whether the pack may have records that start-up could neither read nor save. It must then be left as it is.
    pub(crate) is_kept: bool,
    /// Whether the pack seems to be removed, shortened, replaced or inaccessible.
    pub(crate) is_suspect: bool,
    /// Whether a step has failed in this round, so that the other packs get their turn.
    pub(crate) is_postponed: bool,
    /// Whether a deletion is not marked, so that the record would return at every start.
    pub(crate) has_unmarked: bool,
    /// The value of `live` when holes were last punched.
    pub(crate) punched_at: Option<u32>,
    /// The value of `live` after the last compaction, which could not move the remaining records.
    pub(crate) stuck_at: Option<u32>,
}

/// The next step in maintaining a pack. Those that need no free space come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reclaim {
    /// Verify its records.
    Check,
    /// Delete its files.
    Delete,
    /// Stop appending to it.
    Seal,
    /// Free the pages that have only deleted records.
    Punch,
    /// Move its live records to the open pack.
    Compact,
    /// Write the marks of its deleted records.
    Mark,
}

impl PackUsage {
    /// Records the deletion of records that take `bytes`.
    pub(crate) fn remove(&mut self, bytes: u32) {
        assert!(bytes <= self.live, "a record is deleted only once");
        self.live -= bytes;
        self.deleted += bytes;
    }

    /// Returns the space that deleted records still take.
    pub(crate) fn waste(&self) -> u32 {
        self.deleted.saturating_sub(self.freed)
    }

    /// Returns the step that is due, if any.
    pub(crate) fn next_step(&self, pressure: Pressure) -> Option<Reclaim> {
        if self.is_postponed {
            None
        } else if self.is_suspect {
            Some(Reclaim::Check)
        } else {
            self.freeing_step(pressure).or(self.has_unmarked.then_some(Reclaim::Mark))
        }
    }

    fn freeing_step(&self, pressure: Pressure) -> Option<Reclaim> {
        let is_sparse = u64::from(self.live) * 100 < u64::from(self.end) * LIVE_PERCENT_MIN;
        let is_urgent = pressure.is_tight() && self.deleted > 0;
        if self.is_kept {
            None
        } else if self.is_open {
            let unused = self.end - self.live;
            let is_due =
                (is_sparse && unused >= OPEN_WASTE_MIN) || (is_urgent && unused >= TIGHT_WASTE_MIN);
            is_due.then_some(Reclaim::Seal)
        } else if self.live == 0 {
            Some(Reclaim::Delete)
        } else if is_urgent && self.punched_at != Some(self.live) {
            Some(Reclaim::Punch)
        } else {
            // Holes free most of a large record, and little of a small one.
            let worthwhile =
                TIGHT_WASTE_MIN.max(self.deleted / 4).max(self.live / MOVED_PER_FREED_MAX);
            let is_due = is_sparse || (is_urgent && self.waste() >= worthwhile);
            (is_due && self.stuck_at != Some(self.live)).then_some(Reclaim::Compact)
        }
    }
}

/// The space of a data directory's disk, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DiskSpace {
    pub(crate) capacity: u64,
    /// The free space, including the reserve.
    pub(crate) free: u64,
    /// The free space that new blocks may use.
    pub(crate) available: u64,
    /// The space that deleted records take.
    pub(crate) waste: u64,
}

/// How urgently a data directory needs the space of its deleted records.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Pressure {
    tight_for: u8,
    full_for: u8,
}

impl Pressure {
    /// Takes the periodic observation of the disk.
    pub(crate) fn observe(&mut self, space: DiskSpace) {
        let renewed = |left: u8, applies| {
            if applies { PRESSURE_OBSERVATIONS } else { left.saturating_sub(1) }
        };
        let wanted = space.waste + TIGHT_BYTES.min(space.capacity / 20);
        self.tight_for = renewed(self.tight_for, space.available < wanted);
        self.full_for = renewed(self.full_for, space.free < FULL_BYTES);
    }

    /// Records that a write found no space. The observations do not show a quota.
    pub(crate) fn note_full(&mut self) {
        self.full_for = PRESSURE_OBSERVATIONS;
    }

    /// Whether deleted records are freed whatever share of their pack they are.
    pub(crate) fn is_tight(self) -> bool {
        self.tight_for > 0 || self.is_full()
    }

    /// Whether nothing may be written that can wait.
    pub(crate) fn is_full(self) -> bool {
        self.full_for > 0
    }
}

/// Returns the runs of whole pages before and between `records`, which must be in order.
pub(crate) fn unused_pages(
    records: impl Iterator<Item = Range<u32>>,
) -> impl Iterator<Item = Range<u32>> {
    let mut start = 0;
    records.filter_map(move |record| {
        let pages = start..record.start / PAGE_BYTES * PAGE_BYTES;
        start = record.end.next_multiple_of(PAGE_BYTES);
        (!pages.is_empty()).then_some(pages)
    })
}

/// The result of verifying a record at start-up, from the worst to the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RecordState {
    /// Its pack is missing, or ends before the record does.
    Gone,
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
        (RecordState::Gone | RecordState::Bad, Some(_))
        | (RecordState::Doubtful, Some(FilesState::Synced)) => None,
        // A newer record may be a torn copy of the oldest.
        (RecordState::Gone | RecordState::Bad, None) => records.iter().position(|it| it == state),
        (RecordState::Doubtful | RecordState::Good, _) => Some(newest_best),
    }
}

#[cfg(test)]
mod tests {
    use super::RecordState::{Bad, Doubtful, Gone, Good};
    use super::*;

    const END: u32 = 10 << 20;

    fn sealed(live: u32) -> PackUsage {
        PackUsage { end: END, live, deleted: END - live, ..PackUsage::default() }
    }

    #[test]
    fn only_a_sealed_pack_without_records_is_deleted() {
        let step = |usage: PackUsage| usage.next_step(Pressure::default());
        let steps = [6 << 20, (6 << 20) - 1, 0].map(|live| step(sealed(live)));
        assert_eq!(steps, [None, Some(Reclaim::Compact), Some(Reclaim::Delete)]);
        assert_eq!(step(PackUsage { is_open: true, ..sealed(0) }), Some(Reclaim::Seal));
        assert_eq!(step(PackUsage { is_open: true, end: 4096, ..sealed(0) }), None);
        assert_eq!(step(PackUsage { is_kept: true, ..sealed(0) }), None);
        assert_eq!(step(PackUsage { stuck_at: Some(96), ..sealed(96) }), None);
    }

    #[test]
    fn at_the_reserve_a_dense_pack_is_compacted_unless_holes_have_freed_its_space() {
        let mut pressure = Pressure::default();
        pressure.observe(DiskSpace { capacity: 1 << 40, free: 1 << 30, available: 0, waste: 0 });
        let usage = sealed(END - (100 << 10));
        assert_eq!(usage.next_step(pressure), Some(Reclaim::Punch));
        let punched = |freed| PackUsage { freed, punched_at: Some(usage.live), ..usage };
        assert_eq!(punched(0).next_step(pressure), Some(Reclaim::Compact));
        assert_eq!(punched(90 << 10).next_step(pressure), None);
        assert_eq!(sealed(END).next_step(pressure), None);

        let ample = DiskSpace { capacity: 1 << 40, free: 1 << 39, available: 1 << 38, waste: 0 };
        for _ in 0..PRESSURE_OBSERVATIONS {
            assert!(pressure.is_tight() && !pressure.is_full());
            pressure.observe(ample);
        }
        assert_eq!(usage.next_step(pressure), None);
    }

    #[test]
    fn a_page_with_any_byte_of_a_record_is_in_use() {
        let records = [8192..8200, 8208..12_289, 20_479..20_500, 28_672..30_000];
        let unused: Vec<_> = unused_pages(records.into_iter()).collect();
        assert_eq!(unused, [0..8192, 24_576..28_672]);
    }

    #[test]
    fn a_durable_copy_is_preferred_to_a_newer_one() {
        assert_eq!(choose_copy(&[Good, Good, Doubtful, Bad], Some(FilesState::Synced)), Some(1));
        assert_eq!(choose_copy(&[Doubtful], Some(FilesState::Synced)), None);
        assert_eq!(choose_copy(&[Doubtful], Some(FilesState::Unsynced)), Some(0));
        assert_eq!(choose_copy(&[Bad], Some(FilesState::Unsynced)), None);
        assert_eq!(choose_copy(&[Bad, Bad], None), Some(0));
        assert_eq!(choose_copy(&[Gone, Bad], None), Some(1));
    }
}
