//! Frees the space of deleted records on a disk that has none left.
//!
//! Holes return the pages that have only deleted records, and need no free space. Records that share their pages with
//! live ones need [compaction](super::compact), which must write before it can free. The `SPARE` file holds the space
//! for its first step, and each step frees the space for the next.

use std::collections::BTreeSet;
use std::io;

use doldam_runtime::disk::{DiskFile, OpenMode};
use tracing::debug;

use super::Packs;
use super::format::{Entry, Mark, PackFile, PackName, record_bytes};
use crate::blocks::write::partial::{create_replacing, remove_unfinished};
use crate::blocks::{StoreError, is_damage};
use crate::engine::pack_plan::{DiskSpace, FULL_BYTES, PAGE_BYTES, unused_pages};

/// The size of the `SPARE` file: twice a step of compaction.
pub(super) const SPARE_BYTES: u64 = 2 << 20;

/// The records of a sealed pack that are not deleted.
pub(super) struct LiveRecords {
    pub(super) entries: Vec<Entry>,
    /// Whether `entries` certainly has all of them. Otherwise the space between them must not be freed.
    is_complete: bool,
    has_index: bool,
}

impl LiveRecords {
    /// Returns the end of the last page that is in use.
    fn pages_end(&self) -> u32 {
        self.entries.last().map_or(0, Entry::end).next_multiple_of(PAGE_BYTES)
    }
}

impl Packs {
    /// Starts a round of [reclaiming](Self::to_reclaim) with the free space that was last seen.
    pub(crate) fn plan_reclaiming(&self) {
        let disk = self.volume.seen_usage().space;
        let available = self.volume.seen_space().available;
        let mut table = self.table.lock();
        let mut waste = 0;
        for pack in table.packs.values_mut() {
            pack.usage.is_postponed = false;
            waste += u64::from(pack.usage.waste());
        }
        let space = DiskSpace { capacity: disk.total, free: disk.available, available, waste };
        table.pressure.observe(space);
    }

    /// Creates the `SPARE` file if there are packs and the disk has space for it. Performs blocking I/O.
    pub(crate) fn keep_spare(&self) {
        let is_full =
            self.pressure().is_full() || self.volume.seen_usage().space.available < FULL_BYTES;
        if is_full || !self.exist() || !self.volume.is_in_service() {
            return;
        }
        let size = self.table.lock().size;
        let bytes = size.map_or(SPARE_BYTES, |size| SPARE_BYTES.min(4 * u64::from(size.get())));
        let path = self.volume.layout().spare_file();
        if !self.volume.disk().file_bytes(&path).is_ok_and(|found| found != Some(bytes)) {
            return;
        }
        // Zeros would take no space on a file system that compresses.
        let mut noise = vec![0; bytes as usize];
        blake3::Hasher::new().finalize_xof().fill(&mut noise);
        if let Err(cause) = create_replacing(self.volume.disk(), &path)
            .and_then(|spare| spare.write_all_at(&noise, 0))
        {
            debug!(path = %path.display(), %cause, "cannot set space aside for compaction");
            self.release_spare();
        }
    }

    /// Deletes the `SPARE` file. Performs blocking I/O.
    pub(in crate::blocks) fn release_spare(&self) {
        remove_unfinished(&self.volume, &self.volume.layout().spare_file());
    }

    /// Lists the live records of a sealed pack. The inventory cannot tell them: it lacks records that were just
    /// written, and further copies of a replica.
    pub(super) fn live_records(&self, name: &PackName) -> io::Result<LiveRecords> {
        let index = name.decode_index(&self.read_beside(name, PackFile::Index)?);
        let has_index = index.is_some();
        let mut entries = match index {
            Some(entries) => entries,
            None => match self.read_pack(name) {
                Err(cause) if is_damage(&cause) => Vec::new(),
                read => name.scan(&read?.0).entries,
            },
        };
        let _no_deletions = self.marking.lock();
        let marks = name.decode_marks(&self.read_beside(name, PackFile::Marks)?);
        let (unmarked, live) = match self.table.lock().packs.get(&name.number) {
            Some(pack) => (pack.unmarked.clone(), pack.usage.live),
            None => (Vec::new(), 0),
        };
        let unmarked = BTreeSet::from_iter(unmarked);
        entries.retain(|entry| {
            marks.get(&entry.offset) != Some(&Mark::Deleted) && !unmarked.contains(&entry.offset)
        });
        let is_complete =
            entries.iter().map(|entry| record_bytes(entry.length)).sum::<u32>() == live;
        Ok(LiveRecords { entries, is_complete, has_index })
    }

    /// Frees the pages of a sealed pack that have only deleted records.
    ///
    /// A restart must not take a record with a hole for a replica. So the marks are synced first. If they do not fit,
    /// the index is deleted instead, because start-up verifies all records of a pack without one.
    pub(super) fn punch(&self, name: &PackName) -> Result<(), StoreError> {
        let failed = |during| StoreError::disk(self.path(name, PackFile::Records), during);
        let live = self.live_records(name).map_err(failed("reading a pack"))?;
        let freed = if self.mark_durably(name)? || !live.is_complete {
            self.free_pages(name, &live, !live.has_index)
        } else {
            let freed = self.remove_durably(name, PackFile::Index);
            let freed = freed.and_then(|()| self.free_pages(name, &live, true));
            if live.has_index {
                self.write_index(name, &live.entries);
            }
            freed
        };
        let freed = freed.map_err(failed("freeing space in a pack"))?;
        // A record that was deleted meanwhile makes another pass due.
        let bytes = live.entries.iter().map(|entry| record_bytes(entry.length)).sum();
        self.update(name.number, |usage| {
            usage.freed = freed;
            usage.punched_at = Some(if live.is_complete { bytes } else { usage.live });
        });
        Ok(())
    }

    /// Deletes one of a pack's files, if it exists, and syncs the directory.
    pub(super) fn remove_durably(&self, name: &PackName, kind: PackFile) -> io::Result<()> {
        match self.volume.disk().remove_file(&self.path(name, kind)) {
            Err(cause) if cause.kind() != io::ErrorKind::NotFound => Err(cause),
            Ok(()) | Err(_) => self.volume.disk().sync_dir(&self.volume.layout().packs()),
        }
    }

    /// Makes the marks and the index of a pack durable. Returns false if the disk is too full for that.
    fn mark_durably(&self, name: &PackName) -> Result<bool, StoreError> {
        let directory = self.volume.layout().packs();
        let sync = || {
            for kind in [PackFile::Marks, PackFile::Index] {
                match self.volume.disk().open(&self.path(name, kind), OpenMode::Read) {
                    Err(cause) if cause.kind() == io::ErrorKind::NotFound => {}
                    opened => opened?.sync_data()?,
                }
            }
            self.volume.disk().sync_dir(&directory)
        };
        let marked = self.mark_deleted(&self.marking.lock(), name.number);
        match marked.and_then(|()| sync().map_err(StoreError::disk(&directory, "syncing marks"))) {
            Err(failure) if failure.is_full() => Ok(false),
            synced => synced.map(|()| true),
        }
    }

    /// Truncates a pack after its last live record. This needs no marks, because start-up notices what a pack's length
    /// excludes. Returns the file, unless it is missing or must not be changed.
    pub(super) fn truncate_pack(
        &self,
        name: &PackName,
        live: &LiveRecords,
    ) -> io::Result<Option<Box<dyn DiskFile>>> {
        if !live.is_complete {
            return Ok(None);
        }
        let path = self.path(name, PackFile::Records);
        let file = match self.volume.disk().open(&path, OpenMode::Write) {
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(|cause| self.volume.explained(&path, cause))?,
        };
        if file.len()? > live.pages_end().into() {
            file.set_len(live.pages_end().into())?;
        }
        Ok(Some(file))
    }

    /// Frees the pages that no live record touches. Returns their size. `is_scanned` means that the next start may find
    /// no index.
    fn free_pages(&self, name: &PackName, live: &LiveRecords, is_scanned: bool) -> io::Result<u32> {
        let Some(file) = self.truncate_pack(name, live)? else { return Ok(0) };
        let end = self.table.lock().packs.get(&name.number).map(|pack| pack.usage.end);
        let mut freed = end.unwrap_or(0).saturating_sub(live.pages_end());
        for pages in unused_pages(live.entries.iter().map(|entry| entry.offset..entry.end())) {
            let bytes = pages.end - pages.start;
            // Without holes, compaction frees the space.
            if let Err(cause) = file.punch_hole(pages.start.into(), bytes.into()) {
                debug!(pack = %name, %cause, "cannot punch a hole in a pack");
                break;
            }
            freed += bytes;
        }
        if is_scanned && let Err(cause) = erase_remains(&*file, &live.entries) {
            debug!(pack = %name, %cause, "cannot erase the remains of deleted records");
        }
        Ok(freed)
    }
}

/// Zeroes all bytes outside the live records. A scan would take the part of a deleted record that a hole or a
/// truncation has left for damage, and would need space to save it. Holes are not written to, so this needs no space.
fn erase_remains(file: &dyn DiskFile, entries: &[Entry]) -> io::Result<()> {
    let length = u32::try_from(file.len()?).unwrap_or(u32::MAX);
    let mut page = [0; PAGE_BYTES as usize];
    let starts = [0].into_iter().chain(entries.iter().map(Entry::end));
    let ends = entries.iter().map(|entry| entry.offset).chain([length]);
    for (mut start, end) in starts.zip(ends).filter(|(_, end)| *end <= length) {
        while start < end {
            let stop = end.min((start + 1).next_multiple_of(PAGE_BYTES));
            let part = &mut page[..(stop - start) as usize];
            file.read_exact_at(part, start.into())?;
            if part.iter().any(|byte| *byte != 0) {
                part.fill(0);
                file.write_all_at(part, start.into())?;
            }
            start = stop;
        }
    }
    file.sync_data()
}
