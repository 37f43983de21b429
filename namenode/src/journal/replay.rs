//! Replays a journal from a given record to its end, in bounded memory, and prepares the end for appending.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use doldam_proto::id::{Epoch, JournalIndex};
use doldam_runtime::disk::{Disk, OpenMode};

use super::JournalError;
use super::covered::{self, CoveredDamage, Resume};
use super::record::{self, AtBody, AtHeader, HEADER_BYTES, Header, RecordRef};
use super::segment::{RECORDS_START, Segment};
use super::segment_allocator::SegmentList;
use super::tail::{self, Stop, Tail};
use super::window::Window;

/// The maximum number of [`CoveredDamage`] entries that are reported.
const COVERED_DAMAGE_MAX: usize = 100;

/// Streams the records of a journal. Call [`next_record`](Self::next_record) until it returns `None`, and then
/// [`finish`](Self::finish).
pub struct Replay {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    mode: OpenMode,
    /// The index of the first record that the caller needs.
    from: JournalIndex,
    /// The number and first record index of each segment.
    segments: Vec<(u64, JournalIndex)>,
    /// The position in `segments` of the oldest readable segment. All later ones are readable too.
    oldest_readable: usize,
    /// The position in `segments` of the segment being read.
    current: usize,
    /// The segment being read; `None` if the journal is empty.
    segment: Option<Segment>,
    window: Window,
    position: u64,
    /// The index that the record at `position` must have.
    expected: JournalIndex,
    epoch: Epoch,
    acknowledged: JournalIndex,
    /// The offset of the last batch read from the current segment.
    batch_start: u64,
    /// The offsets at which the newest segment's records end, and at which any torn bytes after them end. Both are
    /// determined when the journal is opened.
    end: Option<End>,
    last_index: JournalIndex,
    last_epoch: Epoch,
    cut: Option<CutTail>,
    covered_damage: Vec<CoveredDamage>,
}

#[derive(Debug, Clone, Copy)]
struct End {
    position: u64,
    leftover: u64,
}

/// The torn, unacknowledged bytes that a crash left at the end of the journal, and that were erased.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CutTail {
    /// The segment file.
    pub path: PathBuf,
    /// The offset of the first erased byte.
    pub offset: u64,
    /// The number of erased bytes.
    pub bytes: u64,
}

/// The end of a replayed journal, ready for appending with [`start`](super::start).
pub struct JournalEnd {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    pub(super) segments: Vec<(u64, JournalIndex)>,
    pub(super) segment: Option<Segment>,
    pub(super) position: u64,
    pub(super) last_index: JournalIndex,
    pub(super) last_epoch: Epoch,
    cut: Option<CutTail>,
}

impl fmt::Debug for JournalEnd {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("JournalEnd")
            .field("last_index", &self.last_index)
            .field("last_epoch", &self.last_epoch)
            .field("cut", &self.cut)
            .finish_non_exhaustive()
    }
}

impl JournalEnd {
    /// Returns the index of the last record, or 0 if there is none.
    pub const fn last_index(&self) -> JournalIndex {
        self.last_index
    }

    /// Returns the newest epoch in which the journal was written, or 0 if it never was. A restarted namenode uses a
    /// greater one.
    pub const fn last_epoch(&self) -> Epoch {
        self.last_epoch
    }

    /// Returns the number and first record index of each segment, oldest first.
    pub(crate) fn segments(&self) -> &[super::SegmentStart] {
        &self.segments
    }

    /// Durably removes the segments that hold only records before `index`. If there were any, returns the first
    /// remaining record.
    pub(crate) fn remove_before(
        &mut self,
        index: JournalIndex,
    ) -> Result<Option<JournalIndex>, JournalError> {
        let list =
            SegmentList::new(Arc::clone(&self.disk), self.dir.clone(), self.segments.clone());
        let removed = list.remove_before(index)?;
        self.segments = list.all();
        Ok(self.segments.first().filter(|_| removed > 0).map(|(_, first)| *first))
    }

    /// Returns the torn bytes that were erased from the end, if any, for the caller to log.
    pub const fn cut_tail(&self) -> Option<&CutTail> {
        self.cut.as_ref()
    }
}

impl fmt::Debug for Replay {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Replay")
            .field("segment", &self.segment)
            .field("position", &self.position)
            .field("expected", &self.expected)
            .finish_non_exhaustive()
    }
}

impl Replay {
    /// Opens the journal in `dir` for replay from record `from`, the first that the checkpoint does not contain. An
    /// empty directory is an empty journal.
    ///
    /// The end is repaired first: torn bytes after the last record are erased, and records that are not known to be
    /// durable are rewritten and synced. So no replayed record can be lost in a later crash.
    ///
    /// # Errors
    /// Fails if a disk operation fails, if segments are missing, damaged or of another format version, or if the
    /// journal starts after `from` or ends before the checkpoint does. The journal is unchanged then.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, from: JournalIndex) -> Result<Self, JournalError> {
        let mut replay = Self::at_end(disk, dir, from, OpenMode::Write)?;
        replay.repair_end()?;
        let needed = replay.segments.partition_point(|(_, first)| *first <= from);
        replay.go_to(needed.saturating_sub(1))?;
        Ok(replay)
    }

    /// Like [`open`](Self::open), but changes nothing and also checks the segments before `from`. The result must be
    /// used only for reading.
    ///
    /// # Errors
    /// Fails in the same cases as [`open`](Self::open).
    pub fn inspect(
        disk: Arc<dyn Disk>,
        dir: &Path,
        from: JournalIndex,
    ) -> Result<Self, JournalError> {
        let mut replay = Self::at_end(disk, dir, from, OpenMode::Read)?;
        replay.go_to(replay.oldest_readable)?;
        Ok(replay)
    }

    fn at_end(
        disk: Arc<dyn Disk>,
        dir: &Path,
        from: JournalIndex,
        mode: OpenMode,
    ) -> Result<Self, JournalError> {
        let covered::Listing { segments, oldest_readable, damage } =
            covered::read_headers(disk.as_ref(), dir, from, mode)?;
        let dir = dir.to_owned();
        if let Some((_, first)) = segments.first().copied()
            && first > from
        {
            return Err(JournalError::MissingStart { dir, first, needed: from });
        }
        let mut replay = Self {
            disk,
            dir,
            mode,
            from,
            oldest_readable,
            current: segments.len().saturating_sub(1),
            segments,
            segment: None,
            window: Window::default(),
            position: RECORDS_START,
            expected: JournalIndex(1),
            epoch: Epoch(0),
            acknowledged: JournalIndex(0),
            batch_start: RECORDS_START,
            end: None,
            last_index: JournalIndex(0),
            last_epoch: Epoch(0),
            cut: None,
            covered_damage: damage.into_iter().collect(),
        };
        replay.find_end()?;
        Ok(replay)
    }

    /// Reads the newest segment to find the journal's last index and epoch.
    fn find_end(&mut self) -> Result<(), JournalError> {
        if !self.segments.is_empty() {
            self.enter(self.current)?;
            while self.step()?.is_some() {}
        }
        self.last_index = JournalIndex(self.expected.0 - 1);
        let marked = self.segment.as_ref().map(|segment| segment.mark.epoch);
        self.last_epoch = self.epoch.max(marked.unwrap_or_default());
        if self.expected < self.from {
            let dir = self.dir.clone();
            let last = self.last_index;
            let needed = self.from;
            return Err(JournalError::MissingEnd { dir, last, needed });
        }
        Ok(())
    }

    fn repair_end(&mut self) -> Result<(), JournalError> {
        let (Some(segment), Some(end)) = (&self.segment, self.end) else { return Ok(()) };
        let is_sure = self.acknowledged >= self.last_index;
        if is_sure && end.leftover == end.position {
            return Ok(());
        }
        let again = if is_sure { end.position } else { self.batch_start };
        let file = segment.file.as_ref();
        tail::rewrite(file, again, end.position)
            .and_then(|()| tail::erase(file, end.position, end.leftover))
            .and_then(|()| file.sync_data())
            .map_err(JournalError::io("repairing the end of", &segment.path))?;
        self.cut = (end.leftover > end.position).then(|| CutTail {
            path: segment.path.clone(),
            offset: end.position,
            bytes: end.leftover - end.position,
        });
        Ok(())
    }

    fn go_to(&mut self, place: usize) -> Result<(), JournalError> {
        if self.segments.is_empty() {
            return Ok(());
        }
        self.epoch = Epoch(0);
        self.enter(place)
    }

    fn enter(&mut self, place: usize) -> Result<(), JournalError> {
        let segment =
            Segment::open(self.disk.as_ref(), &self.dir, self.segments[place].0, self.mode)?;
        self.current = place;
        self.expected = segment.header.first_index;
        self.epoch = self.epoch.max(segment.header.epoch);
        self.acknowledged = self.acknowledged.max(segment.mark.acknowledged);
        self.position = RECORDS_START;
        self.batch_start = RECORDS_START;
        self.window.clear();
        self.segment = Some(segment);
        Ok(())
    }

    /// Returns the index of the journal's last record.
    pub const fn last_index(&self) -> JournalIndex {
        self.last_index
    }

    /// Returns the damage skipped so far. It affects only records before `from`.
    pub fn covered_damage(&self) -> &[CoveredDamage] {
        &self.covered_damage
    }

    /// Returns the next record, or `None` at the end of the journal.
    ///
    /// # Errors
    /// Fails if a read fails or the journal is damaged. The error is permanent, and nothing from this replay may be
    /// used.
    pub fn next_record(&mut self) -> Result<Option<RecordRef<'_>>, JournalError> {
        while let Some(header) = self.step()? {
            if header.index >= self.from {
                // The read buffer still holds the record that `step` has just checked and moved past.
                let start = self.position - header.extent_bytes() as u64;
                let payload = self.window.held(start + HEADER_BYTES as u64, header.payload_bytes);
                return Ok(Some(RecordRef { index: header.index, epoch: header.epoch, payload }));
            }
        }
        Ok(None)
    }

    /// Reads and checks the record at `position`, and moves past it. Continues with the next segment when the current
    /// one ends.
    fn step(&mut self) -> Result<Option<Header>, JournalError> {
        loop {
            let Some(segment) = &self.segment else { return Ok(None) };
            let next = self.segments.get(self.current + 1).copied();
            if next.is_none() && self.end.is_some_and(|end| end.position == self.position) {
                return Ok(None);
            }
            let stop = match read_record(segment, &mut self.window, self.position)? {
                Ok(header) => match self.sequence_error(&header) {
                    None => return Ok(Some(self.advance(header))),
                    Some(what) if self.skip_covered(Stop::Damaged(what))? => continue,
                    Some(what) => return Err(self.damaged(what)),
                },
                Err(stop) => stop,
            };
            if next.is_some_and(|(_, first)| first == self.expected) {
                self.enter(self.current + 1)?;
            } else if self.skip_covered(stop)? {
                // Reading continues after the damage.
            } else if next.is_some() {
                return Err(self.damaged(match stop {
                    Stop::Damaged(what) => what,
                    Stop::Empty | Stop::Torn => "records before the next segment are missing",
                }));
            } else {
                let leftover = self.check_tail(stop)?;
                self.end = Some(End { position: self.position, leftover });
            }
        }
    }

    /// Skips the unreadable record at `position` if that provably loses no record from `from` on. Returns whether it
    /// did.
    fn skip_covered(&mut self, stop: Stop) -> Result<bool, JournalError> {
        let Some(segment) = self.segment.as_ref().filter(|_| self.expected < self.from) else {
            return Ok(false);
        };
        let next_first = self.segments.get(self.current + 1).map(|(_, first)| *first);
        let (position, index) =
            match covered::resume(segment, &mut self.window, self.position, self.expected)? {
                Resume::At { position, index } => (position, index),
                Resume::Nothing { end } => {
                    // The damage reaches the end of the segment, so other evidence must show which records it held.
                    let is_last_covered = self.acknowledged.next() == self.from
                        || (matches!(stop, Stop::Damaged(_)) && self.expected.next() == self.from);
                    match (next_first, self.end) {
                        (Some(first), _) => (end, first),
                        // This is the second read of the newest segment, so reuse the end that the first read found.
                        // The torn record at which the first read resumed may have been erased since.
                        (None, Some(found)) => (found.position, self.last_index.next()),
                        (None, None) if is_last_covered => (end, self.from),
                        (None, None) => return Ok(false),
                    }
                }
            };
        if index <= self.expected || index > next_first.map_or(self.from, |it| it.min(self.from)) {
            return Ok(false);
        }
        // The newest segment is read twice. The first pass only finds its end, so damage is reported in the second.
        if self.end.is_some() && self.covered_damage.len() < COVERED_DAMAGE_MAX {
            let what = format!("records {} to {} cannot be read", self.expected, index.0 - 1);
            let (path, offset) = (segment.path.clone(), self.position);
            self.covered_damage.push(CoveredDamage { path, offset, what });
        }
        (self.position, self.expected) = (position, index);
        Ok(true)
    }

    fn advance(&mut self, header: Header) -> Header {
        if header.acknowledged.next() == header.index {
            self.batch_start = self.position;
        }
        self.acknowledged = self.acknowledged.max(header.acknowledged);
        self.epoch = header.epoch;
        self.expected = header.index.next();
        self.position += header.extent_bytes() as u64;
        header
    }

    fn sequence_error(&self, header: &Header) -> Option<&'static str> {
        if header.index != self.expected {
            return Some("a different record is in its place");
        }
        (header.epoch < self.epoch)
            .then_some("the record has an earlier epoch than the previous record")
    }

    fn damaged(&self, what: &'static str) -> JournalError {
        let path = self.segment.as_ref().map_or(&self.dir, |segment| &segment.path);
        JournalError::damaged(path, self.position, self.expected, what)
    }

    fn check_tail(&self, stop: Stop) -> Result<u64, JournalError> {
        let Some(segment) = &self.segment else { unreachable!("a tail is part of a segment") };
        if segment.mark.sealed {
            let what = "the segment was sealed, but there is no next one";
            return Err(self.damaged(what));
        }
        let position = self.position;
        let expected = self.expected;
        let acknowledged = self.acknowledged;
        Tail { segment, position, expected, acknowledged, stop }.judge()
    }

    /// Returns the end of the journal, for appending. First reads and checks any records that
    /// [`next_record`](Self::next_record) has not returned.
    ///
    /// # Errors
    /// Fails if a read fails or the journal is damaged.
    pub fn finish(mut self) -> Result<JournalEnd, JournalError> {
        while self.step()?.is_some() {}
        Ok(JournalEnd {
            disk: self.disk,
            dir: self.dir,
            segments: self.segments,
            segment: self.segment,
            position: self.position,
            last_index: self.last_index,
            last_epoch: self.last_epoch,
            cut: self.cut,
        })
    }
}

/// Reads and checks the record at `position`. Returns its header, or the reason why no valid record is there.
pub(super) fn read_record(
    segment: &Segment,
    window: &mut Window,
    position: u64,
) -> Result<Result<Header, Stop>, JournalError> {
    let room = segment.header.bytes - position;
    if room < HEADER_BYTES as u64 {
        return Ok(Err(Stop::Empty));
    }
    let bytes = window.read(segment, position, HEADER_BYTES)?;
    let header = match bytes.first_chunk().map(record::parse_header) {
        Some(AtHeader::Header(header)) => header,
        Some(AtHeader::Empty) | None => return Ok(Err(Stop::Empty)),
        Some(AtHeader::Torn) => return Ok(Err(Stop::Torn)),
        Some(AtHeader::Damaged(what)) => return Ok(Err(Stop::Damaged(what))),
    };
    if header.extent_bytes() as u64 > room {
        return Ok(Err(Stop::Damaged("the record is longer than its segment")));
    }
    let extent = window.read(segment, position, header.extent_bytes())?;
    Ok(match record::check_body(&header, extent, position) {
        AtBody::Whole => Ok(header),
        AtBody::Torn => Err(Stop::Torn),
        AtBody::Damaged(what) => Err(Stop::Damaged(what)),
    })
}
