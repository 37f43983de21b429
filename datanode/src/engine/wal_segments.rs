//! Chooses the write-ahead log segment for the next record, and decides when a segment may be reused.
//!
//! A segment is filled from start to end. It is reused under a new epoch once every replica recorded in it is synced or
//! deleted.

use std::collections::BTreeSet;

use super::replica::ReplicaKey;

/// Segments of a log: one is filled while the replicas of the other become durable.
pub(crate) const SEGMENTS: usize = 2;

/// What is known of one segment.
#[derive(Debug, Default)]
struct Segment {
    /// Of its file; 0 if there is none.
    capacity: u64,
    /// Under which it is written.
    epoch: u64,
    /// Where the next record goes.
    end: u64,
    /// The replicas recorded in it.
    keys: Vec<ReplicaKey>,
    /// Records whose replicas are not in the inventory yet, so that it says nothing of them.
    entering: usize,
    /// It holds what could not be written anew, or could not be synced: it stays as it is until the next start.
    is_stuck: bool,
    /// Nothing in it is needed, and it gets its new header now.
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

/// Where a record goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Slot {
    /// Which segment.
    pub(crate) segment: usize,
    /// Where in it.
    pub(crate) offset: u64,
    /// The segment's epoch.
    pub(crate) epoch: u64,
    /// The record's place in the order of all.
    pub(crate) sequence: u64,
}

impl WalSegments {
    /// Without any segment; records begin at `first` in each.
    pub(crate) fn new(first: u64) -> Self {
        let segments = Default::default();
        Self { first, segments, active: 0, next_epoch: 1, next_sequence: 1 }
    }

    /// A segment was found at a start, with records of replicas that need it still. Nothing more goes into it before
    /// it is used again.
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

    /// An epoch that was never used, for a segment that is to be made.
    pub(crate) fn take_epoch(&mut self) -> u64 {
        self.next_epoch += 1;
        self.next_epoch - 1
    }

    /// A new segment was made.
    pub(crate) fn made(&mut self, segment: usize, capacity: u64, epoch: u64) {
        self.segments[segment] = Segment { capacity, epoch, end: self.first, ..Segment::default() };
    }

    /// Whether the segment has a file.
    pub(crate) fn is_there(&self, segment: usize) -> bool {
        self.segments[segment].capacity > 0
    }

    /// Where the record of `key`, of so many bytes, goes: into the segment that is being filled or, if that has no
    /// room and no `batch` is begun in it, into the other. `None` if neither has room.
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

    /// A replica that was recorded in the segment is in the inventory now, or never will be.
    pub(crate) fn entered(&mut self, segment: usize) {
        self.segments[segment].entering -= 1;
    }

    /// Whether a record of the replica is kept.
    #[cfg(test)]
    pub(crate) fn covers(&self, key: ReplicaKey) -> bool {
        self.segments.iter().any(|segment| segment.keys.contains(&key))
    }

    /// The files of a replica could not be synced: what is recorded of it stays until the next start.
    pub(crate) fn keep(&mut self, key: ReplicaKey) {
        for segment in self.segments.iter_mut().filter(|segment| segment.keys.contains(&key)) {
            segment.is_stuck = true;
        }
    }

    /// The replicas recorded in segments that are not to stay as they are: after a start, those that it wrote anew.
    pub(crate) fn sound(&self) -> BTreeSet<ReplicaKey> {
        let sound = self.segments.iter().filter(|segment| !segment.is_stuck);
        sound.flat_map(|segment| segment.keys.iter().copied()).collect()
    }

    /// The replicas recorded in segments into which nothing more goes, before these are used again.
    pub(crate) fn full(&self) -> BTreeSet<ReplicaKey> {
        let segments = self.segments.iter().enumerate();
        let full = segments.filter(|(index, it)| *index != self.active || it.end >= it.capacity);
        full.flat_map(|(_, segment)| segment.keys.iter().copied()).collect()
    }

    /// Whether anything is recorded that may be let go one day.
    pub(crate) fn is_used(&self) -> bool {
        self.segments.iter().any(|segment| segment.is_used(self.first))
    }

    /// Lets those segments go in which nothing is needed any more: `needs` says it of a replica. Each is to get a
    /// header of the epoch that is returned with it, and then [`reset`](Self::reset).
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

    /// The segment has its new header: it may be filled.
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
