//! The bytes of a simulated file: both the current bytes that programs read, and the durable bytes that survive a power
//! failure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use doldam_runtime::random::{Random, SeededRandom};

/// The unit in which the page cache is written to the disk.
pub(super) const PAGE_BYTES: usize = 4096;
/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

type Page = [u8; PAGE_BYTES];

static ZERO_PAGE: Page = [0; PAGE_BYTES];

/// Where a power failure can tear a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tearing {
    /// Each sector is written atomically.
    BetweenSectors,
    /// Writing can also stop at any byte, and then nothing after that byte reaches the disk.
    AnyByte,
}

/// A result of a power failure that a real file system produces on every machine alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Journal {
    /// ext4 with `data=ordered`, and XFS: cached data is lost. A file keeps the length that a sync, a direct write or a
    /// truncation recorded.
    Ordered,
    /// ext4 with `data=writeback`, after write-back has begun: cached data is lost, and a file keeps its whole length.
    Writeback,
}

/// A file's content. Pages of zeros are not stored, so a preallocated file uses no memory.
#[derive(Debug, Clone)]
pub(super) struct Content {
    /// A file id that is unique in the test process. Use it only as a cache key, never for anything that affects the
    /// trace.
    pub(super) id: u64,
    pages: BTreeMap<u64, Arc<Page>>,
    bytes: u64,
    durable_pages: BTreeMap<u64, Arc<Page>>,
    durable_bytes: u64,
    /// The lengths that the file may have after a power failure: every length that it had or grew through since the
    /// last sync.
    lengths: Vec<RangeInclusive<u64>>,
    /// The length that an ordered journal has recorded.
    journaled_bytes: u64,
    dirty: BTreeSet<u64>,
    /// Unsynced versions of pages that were written again, oldest first. Write-back may have stored any of them.
    superseded: Vec<(u64, Arc<Page>)>,
    /// The dirty pages that were written with direct I/O. They have reached the disk, but perhaps only its volatile
    /// cache.
    direct: BTreeSet<u64>,
    /// Whether a direct write left a part of the file out of the page cache.
    pub(super) is_uncached: bool,
    /// The end offset of the preallocated space. It survives a power failure.
    pub(super) preallocated_to: u64,
    /// Whether a failed sync has dropped dirty pages. Reads may then return bytes that are not durable, even after
    /// later syncs succeed.
    has_dropped: bool,
    /// Masks of the bits that read as flipped, by byte offset. Each lasts until the byte is overwritten or `undo_rot`
    /// is called.
    rot: BTreeMap<u64, u8>,
    /// A counter that increases whenever the current bytes change.
    pub(super) version: u64,
}

/// The possible lengths of a file whose length is certain.
fn only(length: u64) -> Vec<RangeInclusive<u64>> {
    std::iter::once(length..=length).collect()
}

impl Default for Content {
    fn default() -> Self {
        static IDS: AtomicU64 = AtomicU64::new(0);
        Self {
            id: IDS.fetch_add(1, Ordering::Relaxed),
            pages: BTreeMap::new(),
            bytes: 0,
            durable_pages: BTreeMap::new(),
            durable_bytes: 0,
            lengths: only(0),
            journaled_bytes: 0,
            dirty: BTreeSet::new(),
            superseded: Vec::new(),
            direct: BTreeSet::new(),
            is_uncached: false,
            preallocated_to: 0,
            has_dropped: false,
            rot: BTreeMap::new(),
            version: 0,
        }
    }
}

impl Content {
    pub(super) fn len(&self) -> u64 {
        self.bytes
    }

    /// Returns the size of the stored pages, which exclude pages of zeros.
    pub(super) fn stored_bytes(&self) -> u64 {
        (self.pages.len() * PAGE_BYTES) as u64
    }

    /// Returns whether all data was synced and no sync failed, so that a power failure would change nothing.
    pub(super) fn is_durable(&self) -> bool {
        !self.has_dropped && self.dirty.is_empty() && self.bytes == self.durable_bytes
    }

    /// Returns whether the first `length` bytes would survive a power failure unchanged.
    pub(super) fn is_durable_to(&self, length: u64) -> bool {
        let page_of = |pages: &BTreeMap<u64, Arc<Page>>, page| {
            pages.get(&page).map_or(ZERO_PAGE, |bytes| **bytes)
        };
        let is_same = |page: u64| {
            let within = (length - page * PAGE_BYTES as u64).min(PAGE_BYTES as u64) as usize;
            page_of(&self.pages, page)[..within] == page_of(&self.durable_pages, page)[..within]
        };
        self.is_durable()
            || (length <= self.bytes.min(self.durable_bytes)
                && (0..length.div_ceil(PAGE_BYTES as u64)).all(is_same))
    }

    /// Returns the first `length` bytes, or all of a shorter file.
    pub(super) fn to_vec(&self, length: u64) -> Vec<u8> {
        let mut bytes = vec![0; length.min(self.bytes) as usize];
        self.read(&mut bytes, 0);
        bytes
    }

    /// Like [`to_vec`](Self::to_vec), for the bytes that the last sync has made durable.
    pub(super) fn durable_to_vec(&self, length: u64) -> Vec<u8> {
        let length = length.min(self.durable_bytes);
        let pages =
            (0..length.div_ceil(PAGE_BYTES as u64)).map(|page| self.durable_pages.get(&page));
        let mut bytes = pages
            .map(|page| page.map_or(ZERO_PAGE, |bytes| **bytes))
            .collect::<Vec<_>>()
            .into_flattened();
        bytes.truncate(length as usize);
        bytes
    }

    pub(super) fn read(&self, buffer: &mut [u8], offset: u64) -> usize {
        let count = buffer.len().min(self.bytes.saturating_sub(offset) as usize);
        for (page, within, part) in spans(offset, count) {
            let bytes = self.pages.get(&page).map_or(&ZERO_PAGE, |page| &**page);
            let start = part.start;
            buffer[part]
                .copy_from_slice(&bytes[within..within + (count - start).min(PAGE_BYTES - within)]);
        }
        for (at, mask) in self.rot.range(offset..offset + count as u64) {
            buffer[(at - offset) as usize] ^= mask;
        }
        count
    }

    /// Makes a random bit in a nonzero page read as flipped, and returns the offset of its byte.
    pub(super) fn rot(&mut self, chance: &SeededRandom) -> Option<u64> {
        let place = chance.below(self.pages.len().max(1) as u64) as usize;
        let (number, page) = self.pages.iter().nth(place)?;
        let used = page.iter().rposition(|byte| *byte != 0)? as u64 + 1;
        let offset = number * PAGE_BYTES as u64 + chance.below(used);
        self.rot.insert(offset, 1 << chance.below(8));
        self.version += 1;
        Some(offset)
    }

    /// Returns whether any of the `count` bytes at `offset` has bit rot.
    pub(super) fn has_rot(&self, offset: u64, count: usize) -> bool {
        self.rot.range(offset..offset + count as u64).next().is_some()
    }

    /// Undoes all bit rot, as restoring from a perfect backup would.
    pub(super) fn undo_rot(&mut self) {
        self.rot.clear();
        self.version += 1;
    }

    pub(super) fn write(&mut self, bytes: &[u8], offset: u64) {
        self.version += 1;
        for (page, within, part) in spans(offset, bytes.len()) {
            if let Some(version) = self.pages.get(&page).filter(|_| self.dirty.contains(&page)) {
                self.superseded.push((page, Arc::clone(version)));
            }
            let part = &bytes[part];
            let is_zero = part == &ZERO_PAGE[..part.len()];
            if is_zero && (part.len() == PAGE_BYTES || !self.pages.contains_key(&page)) {
                self.pages.remove(&page);
            } else {
                let page = self.pages.entry(page).or_insert_with(|| Arc::new(ZERO_PAGE));
                Arc::make_mut(page)[within..within + part.len()].copy_from_slice(part);
            }
            self.dirty.insert(page);
            self.direct.remove(&page);
        }
        let end = offset + bytes.len() as u64;
        self.rot.retain(|at, _| !(offset..end).contains(at));
        if end > self.bytes {
            // A write extends the file gradually, so a power failure may leave any length in between.
            match self.lengths.last_mut() {
                Some(last) if *last.end() == self.bytes => *last = *last.start()..=end,
                Some(_) | None => self.lengths.push(self.bytes..=end),
            }
            self.bytes = end;
        }
    }

    /// Removes the pages of an aligned range. This is durable immediately, which is the worst case for the old bytes.
    pub(super) fn punch_hole(&mut self, offset: u64, bytes: u64) {
        let page_bytes = PAGE_BYTES as u64;
        assert!(offset.is_multiple_of(page_bytes) && bytes.is_multiple_of(page_bytes));
        let hole = offset / page_bytes..(offset + bytes) / page_bytes;
        self.version += 1;
        self.pages.retain(|page, _| !hole.contains(page));
        self.durable_pages.retain(|page, _| !hole.contains(page));
        self.superseded.retain(|(page, _)| !hole.contains(page));
        self.rot.retain(|at, _| !hole.contains(&(at / page_bytes)));
    }

    /// Records that the write of `count` bytes at `offset` bypassed the page cache.
    pub(super) fn written_directly(&mut self, offset: u64, count: usize) {
        self.direct.extend(spans(offset, count).map(|(page, ..)| page));
        self.is_uncached = true;
        self.journaled_bytes = self.journaled_bytes.max(offset + count as u64);
    }

    /// Returns whether any of the first `length` bytes is only in the page cache.
    pub(super) fn has_cached_bytes(&self, length: u64) -> bool {
        let mut dirty = self.dirty.range(..length.div_ceil(PAGE_BYTES as u64));
        dirty.any(|page| !self.direct.contains(page)) && !self.is_durable_to(length)
    }

    /// Returns the end offset of the file's allocated space, including preallocation.
    pub(super) fn allocated_to(&self) -> u64 {
        self.bytes.max(self.preallocated_to)
    }

    pub(super) fn set_len(&mut self, bytes: u64) {
        self.version += 1;
        self.rot.retain(|at, _| *at < bytes);
        if bytes < self.bytes {
            let beyond: Vec<u64> = self
                .pages
                .range(bytes.div_ceil(PAGE_BYTES as u64)..)
                .map(|(page, _)| *page)
                .collect();
            for page in beyond {
                self.pages.remove(&page);
                self.dirty.insert(page);
            }
            let within = (bytes % PAGE_BYTES as u64) as usize;
            if let Some(page) = self.pages.get_mut(&(bytes / PAGE_BYTES as u64)) {
                Arc::make_mut(page)[within..].fill(0);
                self.dirty.insert(bytes / PAGE_BYTES as u64);
            }
        }
        self.bytes = bytes;
        // Setting the length is an atomic metadata change, so no length in between is possible.
        self.lengths.push(bytes..=bytes);
        self.journaled_bytes = bytes;
        self.preallocated_to = self.preallocated_to.min(bytes);
    }

    /// Makes the file's data and length durable.
    pub(super) fn sync(&mut self) {
        for page in std::mem::take(&mut self.dirty) {
            match self.pages.get(&page) {
                Some(bytes) => self.durable_pages.insert(page, Arc::clone(bytes)),
                None => self.durable_pages.remove(&page),
            };
        }
        self.direct.clear();
        self.superseded.clear();
        (self.durable_bytes, self.journaled_bytes) = (self.bytes, self.bytes);
        self.lengths = only(self.bytes);
    }

    /// Simulates a failed sync: the dirty pages stay readable, but never become durable.
    pub(super) fn fail_sync(&mut self) {
        self.has_dropped |= !self.dirty.is_empty();
        self.superseded.clear();
        self.dirty.clear();
    }

    /// Evicts the pages that a failed sync has marked clean, so that reads return what the disk has.
    pub(super) fn evict(&mut self) {
        self.version += 1;
        self.pages.clone_from(&self.durable_pages);
        self.pages.retain(|page, _| *page < self.bytes.div_ceil(PAGE_BYTES as u64));
    }

    /// Flips one bit in both the cached and the durable bytes, like a failing disk.
    pub(super) fn flip(&mut self, offset: u64, bit: u8) {
        let (page, within) = (offset / PAGE_BYTES as u64, (offset % PAGE_BYTES as u64) as usize);
        for pages in [&mut self.pages, &mut self.durable_pages] {
            let page = pages.entry(page).or_insert_with(|| Arc::new(ZERO_PAGE));
            Arc::make_mut(page)[within] ^= 1 << (bit % 8);
        }
        self.version += 1;
    }

    /// Simulates a power failure. One outcome is chosen at random: all unsynced data is lost, all of it is kept, only
    /// the direct I/O writes are kept, or each unsynced sector is kept or lost independently. The file's length may
    /// revert too.
    pub(super) fn lose_power(&mut self, chance: &SeededRandom, tearing: Tearing) {
        self.version += 1;
        let mut pages = std::mem::take(&mut self.durable_pages);
        let fate = chance.below(4); // 0: keep nothing, 1: keep everything, otherwise decide per sector.
        let direct = std::mem::take(&mut self.direct);
        let fate = if fate > 1 && !direct.is_empty() && chance.below(2) == 0 {
            self.dirty.retain(|page| direct.contains(page));
            1
        } else {
            fate
        };
        if fate > 1 && tearing == Tearing::AnyByte {
            self.keep_superseded(&mut pages, chance);
            if chance.below(2) == 0 {
                self.keep_prefix(&mut pages, chance);
            }
        }
        for page in std::mem::take(&mut self.dirty) {
            let new = self.pages.get(&page).map_or(&ZERO_PAGE, |page| &**page);
            let old = Arc::make_mut(pages.entry(page).or_insert_with(|| Arc::new(ZERO_PAGE)));
            for (old, new) in old.chunks_mut(SECTOR_BYTES).zip(new.chunks(SECTOR_BYTES)) {
                if fate == 1 || (fate > 1 && chance.below(2) == 0) {
                    old.copy_from_slice(new);
                }
            }
        }
        let bytes = match fate {
            0 => self.durable_bytes,
            1 => self.bytes,
            _ => {
                let had = &self.lengths[chance.below(self.lengths.len() as u64) as usize];
                let between = had.start() + chance.below(had.end() - had.start() + 1);
                [self.durable_bytes, self.bytes, between][chance.below(3) as usize]
            }
        };
        self.restart_with(pages, bytes);
    }

    /// Simulates a power failure that keeps only synced data, direct writes, and the length that `journal` has.
    pub(super) fn lose_page_cache(&mut self, journal: Journal) {
        self.dirty.retain(|page| self.direct.contains(page));
        let bytes = if journal == Journal::Ordered { self.journaled_bytes } else { self.bytes };
        self.sync();
        let pages = std::mem::take(&mut self.durable_pages);
        self.restart_with(pages, bytes);
    }

    fn restart_with(&mut self, pages: BTreeMap<u64, Arc<Page>>, bytes: u64) {
        let preallocated_to = self.preallocated_to;
        (self.pages, self.bytes) = (pages, u64::MAX);
        self.set_len(bytes);
        self.preallocated_to = preallocated_to;
        self.pages.retain(|_, page| **page != ZERO_PAGE);
        self.make_durable();
    }

    /// Writes random sectors of the superseded page versions to `durable`.
    fn keep_superseded(&self, durable: &mut BTreeMap<u64, Arc<Page>>, chance: &SeededRandom) {
        for (page, version) in &self.superseded {
            let old = Arc::make_mut(durable.entry(*page).or_insert_with(|| Arc::new(ZERO_PAGE)));
            for (old, new) in old.chunks_mut(SECTOR_BYTES).zip(version.chunks(SECTOR_BYTES)) {
                if chance.below(2) == 0 {
                    old.copy_from_slice(new);
                }
            }
        }
    }

    /// Writes the dirty pages to `durable` in order, stops at a random changed byte, and discards the rest.
    fn keep_prefix(&mut self, durable: &mut BTreeMap<u64, Arc<Page>>, chance: &SeededRandom) {
        let last = chance.below(self.dirty.len().max(1) as u64) as usize;
        for (place, page) in std::mem::take(&mut self.dirty).into_iter().take(last + 1).enumerate()
        {
            let new = self.pages.get(&page).map_or(&ZERO_PAGE, |page| &**page);
            let old = Arc::make_mut(durable.entry(page).or_insert_with(|| Arc::new(ZERO_PAGE)));
            let mut end = PAGE_BYTES;
            if place == last {
                let differs = |at: &usize| old[*at] != new[*at];
                let Some(first) = (0..PAGE_BYTES).find(differs) else { return };
                let span = (0..PAGE_BYTES).rfind(differs).unwrap_or(first) - first + 1;
                end = first + chance.below(span as u64) as usize;
            }
            old[..end].copy_from_slice(&new[..end]);
        }
    }

    /// Makes the current content durable, including data that a failed sync discarded.
    pub(super) fn make_durable(&mut self) {
        self.dirty.clear();
        self.direct.clear();
        self.superseded.clear();
        self.has_dropped = false;
        (self.durable_pages, self.durable_bytes) = (self.pages.clone(), self.bytes);
        self.journaled_bytes = self.bytes;
        self.lengths = only(self.bytes);
    }
}

/// Splits `count` bytes at `offset` into pages. Yields each page's number, the start offset within that page, and the
/// matching range of the caller's buffer.
fn spans(offset: u64, count: usize) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        (done < count).then(|| {
            let at = offset + done as u64;
            let within = (at % PAGE_BYTES as u64) as usize;
            let part = done..count.min(done + PAGE_BYTES - within);
            done = part.end;
            (at / PAGE_BYTES as u64, within, part)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_power_loss_leaves_of_each_sector_the_old_bytes_or_the_new() {
        for seed in 0..200 {
            let mut content = Content::default();
            content.write(&[1; 9000], 0);
            content.sync();
            content.write(&[2; 3000], 3000);
            content.lose_power(&SeededRandom::new(seed), Tearing::BetweenSectors);
            let mut bytes = [0; 9000];
            assert_eq!(content.read(&mut bytes, 0), 9000);
            for (index, byte) in bytes.iter().enumerate() {
                let changed = (3000..6000).contains(&index);
                assert!(*byte == 1 || (changed && *byte == 2), "byte {index} is {byte}");
            }
        }
    }

    #[test]
    fn a_power_loss_can_leave_any_version_of_a_sector_since_the_last_sync() {
        let mut left = BTreeSet::new();
        for seed in 0..200 {
            let mut content = Content::default();
            for version in 1..=4 {
                content.write(&[version], 0);
                if version == 2 {
                    content.sync();
                }
            }
            content.lose_power(&SeededRandom::new(seed), Tearing::AnyByte);
            left.extend(content.to_vec(1));
        }
        assert_eq!(left, BTreeSet::from([2, 3, 4]));
    }

    #[test]
    fn a_power_loss_leaves_a_length_that_the_file_had_or_grew_over() {
        let mut left = BTreeSet::new();
        for seed in 0..400 {
            let mut content = Content::default();
            content.write(&[1; 10], 0);
            content.sync();
            content.write(&[2; 3], 10);
            content.set_len(100);
            content.set_len(50);
            content.lose_power(&SeededRandom::new(seed), Tearing::BetweenSectors);
            left.insert(content.len());
        }
        assert_eq!(left, BTreeSet::from([10, 11, 12, 13, 50, 100]));
    }

    #[test]
    fn a_truncation_makes_the_length_durable_ahead_of_cached_bytes() {
        let left = |journal, truncates| {
            let mut content = Content::default();
            content.write(b"synced", 0);
            content.sync();
            content.write(b"lost", 6);
            if truncates {
                content.set_len(10);
            }
            content.lose_page_cache(journal);
            content.to_vec(u64::MAX)
        };
        assert_eq!(left(Journal::Ordered, false), b"synced");
        assert_eq!(left(Journal::Ordered, true), b"synced\0\0\0\0");
        assert_eq!(left(Journal::Writeback, false), b"synced\0\0\0\0");
    }

    #[test]
    fn data_of_a_failed_sync_is_readable_only_until_a_power_failure() {
        let mut content = Content::default();
        content.write(b"old", 0);
        content.sync();
        content.write(b"new", 0);
        content.fail_sync();
        content.sync();
        let mut bytes = [0; 3];
        content.read(&mut bytes, 0);
        assert_eq!(&bytes, b"new");
        content.lose_power(&SeededRandom::new(1), Tearing::BetweenSectors);
        content.read(&mut bytes, 0);
        assert_eq!(&bytes, b"old");
    }
}
