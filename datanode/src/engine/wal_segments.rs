//! Chooses the write-ahead log segment for the next record, and decides when a segment may be reused.
//!
//! A segment is filled from start to end. It is reused once every replica recorded in it is synced or deleted. Each
//! reuse gets a new *epoch*, a number that distinguishes new records from leftover ones.

use std::collections::BTreeSet;

use super::replica::ReplicaKey;

/// Number of segments in a log. One is filled while the replicas recorded in the other are synced.
pub(crate) const SEGMENTS: usize = 2;

/// The state of one log segment.
#[derive(Debug, Default)]
struct Segment {
    /// The size of the segment's file, or 0 if the file does not exist.
    capacity: u64,
    /// The epoch of the segment's records. It changes each time the segment is reused.
    epoch: u64,
    /// The offset of the next record.
    end: u64,
    /// The replicas that have a record in this segment.
    keys: Vec<ReplicaKey>,
    /// The number of records whose replicas are not in the inventory yet. These records must be kept, although their
    /// replicas would look deleted.
    entering: usize,
    /// Set if a recorded replica could not be restored from the log or synced. The segment is then kept unchanged until
    /// the next startup.
    is_stuck: bool,
    /// Set while the segment's header is being rewritten for reuse, after all its records became obsolete.
    is_reset: bool,
}

/// The segments of a log.
#[derive(Debug)]
pub(crate) struct WalSegments {
    first: u64,
    segments: [Segment; SEGMENTS],
    active: usize,
    next_epoch: u64,
    next_sequence: u64,
}

/// The position assigned to a log record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Slot {
    /// The index of the segment.
    pub(crate) segment: usize,
    /// The record's offset in the segment.
    pub(crate) offset: u64,
    /// The segment's epoch, which changes each time the segment is reused.
    pub(crate) epoch: u64,
    /// The record's sequence number across all segments.
    pub(crate) sequence: u64,
}

impl WalSegments {
    /// Creates the state of a log without segment files. In each segment, records start at offset `first`.
    pub(crate) fn new(first: u64) -> Self {
        let segments = Default::default();
        Self { first, segments, active: 0, next_epoch: 1, next_sequence: 1 }
    }

    /// Registers a segment found at startup, with the replicas that still need its records. Nothing is appended to it
    /// until it is reused.
    pub(crate) fn found(
        &mut self,
        segment: usize,
        capacity: u64,
        (epoch, sequence): (u64, u64),
        keys: Vec<ReplicaKey>,
        is_stuck: bool,
    ) {
        let (entering, is_reset) = (0, false);
        self.segments[segment] =
            Segment { capacity, epoch, end: capacity, keys, entering, is_stuck, is_reset };
        self.next_epoch = self.next_epoch.max(epoch + 1);
        self.next_sequence = self.next_sequence.max(sequence + 1);
    }

    /// Allocates an unused epoch for a new or reused segment. The epoch distinguishes the segment's new records from
    /// leftover ones.
    pub(crate) fn take_epoch(&mut self) -> u64 {
        self.next_epoch += 1;
        self.next_epoch - 1
    }

    /// Registers a newly created, empty segment.
    pub(crate) fn made(&mut self, segment: usize, capacity: u64, epoch: u64) {
        self.segments[segment] = Segment { capacity, epoch, end: self.first, ..Segment::default() };
    }

    /// Returns whether the segment's file exists.
    pub(crate) fn has_file(&self, segment: usize) -> bool {
        self.segments[segment].capacity > 0
    }

    /// Reserves `bytes` for a record of `key` in the active segment or, if that is full, in the other. `batch` is the
    /// segment of the records that will be written together with this one, if any, and then only that segment is tried.
    /// Returns `None` if the record does not fit.
    pub(crate) fn place(
        &mut self,
        key: ReplicaKey,
        bytes: u64,
        batch: Option<usize>,
    ) -> Option<Slot> {
        let other = (self.active + 1) % SEGMENTS;
        let candidates = batch.map_or([self.active, other], |segment| [segment; 2]);
        let index = candidates.into_iter().find(|index| self.segments[*index].has_room(bytes))?;
        self.active = index;
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        let segment = &mut self.segments[index];
        let slot = Slot { segment: index, offset: segment.end, epoch: segment.epoch, sequence };
        segment.end += bytes;
        segment.keys.push(key);
        segment.entering += 1;
        Some(slot)
    }

    /// Notes that a replica recorded in `segment` has been added to the inventory, or never will be.
    pub(crate) fn entered(&mut self, segment: usize) {
        self.segments[segment].entering -= 1;
    }

    /// Returns whether any segment holds a record of the replica.
    #[cfg(test)]
    pub(crate) fn covers(&self, key: ReplicaKey) -> bool {
        self.segments.iter().any(|segment| segment.keys.contains(&key))
    }

    /// Keeps the segments with a record of `key` until the next startup, because the replica's files could not be
    /// synced.
    pub(crate) fn keep(&mut self, key: ReplicaKey) {
        for segment in self.segments.iter_mut().filter(|segment| segment.keys.contains(&key)) {
            segment.is_stuck = true;
        }
    }

    /// Returns the replicas recorded in all segments, except segments that are kept because a replica could not be
    /// restored or synced. Directly after startup, these are the replicas that were restored from the log.
    pub(crate) fn sound(&self) -> BTreeSet<ReplicaKey> {
        let sound = self.segments.iter().filter(|segment| !segment.is_stuck);
        sound.flat_map(|segment| segment.keys.iter().copied()).collect()
    }

    /// Returns the replicas recorded in segments that accept no more records until they are reused.
    pub(crate) fn full(&self) -> BTreeSet<ReplicaKey> {
        let segments = self.segments.iter().enumerate();
        let full = segments.filter(|(index, it)| *index != self.active || it.end >= it.capacity);
        full.flat_map(|(_, segment)| segment.keys.iter().copied()).collect()
    }

    /// Returns whether any segment holds records, and so may have to be released later.
    pub(crate) fn is_used(&self) -> bool {
        self.segments.iter().any(|segment| segment.is_used(self.first))
    }

    /// Releases for reuse the segments in which `needs` is false for every recorded replica. Returns each segment's
    /// index and new epoch. The caller must write a header with that epoch, and then call [`reset`](Self::reset).
    pub(crate) fn release(&mut self, needs: impl Fn(ReplicaKey) -> bool) -> Vec<(usize, u64)> {
        let first = self.first;
        let mut released = Vec::new();
        for index in 0..SEGMENTS {
            let segment = &self.segments[index];
            let is_kept = segment.entering > 0 || segment.is_stuck || segment.is_reset;
            if !is_kept && segment.is_used(first) && !segment.keys.iter().any(|key| needs(*key)) {
                let epoch = self.take_epoch();
                let segment = &mut self.segments[index];
                segment.keys.clear();
                (segment.epoch, segment.is_reset) = (epoch, true);
                released.push((index, epoch));
            }
        }
        released
    }

    /// Marks a released segment as empty and writable, after its new header was written.
    pub(crate) fn reset(&mut self, segment: usize) {
        let first = self.first;
        let segment = &mut self.segments[segment];
        (segment.end, segment.is_reset) = (first, false);
    }
}

impl Segment {
    fn has_room(&self, bytes: u64) -> bool {
        !self.is_reset && self.capacity.saturating_sub(self.end) >= bytes
    }

    fn is_used(&self, first: u64) -> bool {
        self.capacity > 0 && self.end > first
    }
}

#[cfg(test)]
mod tests;
