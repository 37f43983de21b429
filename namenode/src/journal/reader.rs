//! Reads durable records of a journal by index, while it is being written.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use doldam_proto::id::JournalIndex;
use doldam_runtime::disk::{Disk, OpenMode};

use super::JournalError;
use super::record::HEADER_BYTES;
use super::replay::read_record;
use super::segment::{self, RECORDS_START, Segment};
use super::window::Window;

/// A segment's number and the index of its first record.
pub(crate) type SegmentStart = (u64, JournalIndex);

/// The maximum number of cached read positions, which allows a few for each sequential reader.
const CURSORS_MAX: usize = 32;

/// Returns the index of the first record of the oldest segment in `dir`, or `None` if there is no segment.
pub(crate) fn first_record(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<Option<JournalIndex>, JournalError> {
    let numbers = segment::list(disk, dir, OpenMode::Read)?;
    let oldest = numbers.first().map(|number| Segment::open(disk, dir, *number, OpenMode::Read));
    Ok(oldest.transpose()?.map(|segment| segment.header.first_index))
}

/// Reads records by index from a journal that is being written. A read that continues an earlier one is cheap. Any
/// other read scans its segment from the start.
pub(crate) struct JournalReader {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The record indexes at which earlier reads ended, with their byte offsets.
    cursors: VecDeque<(JournalIndex, u64)>,
}

impl JournalReader {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> Self {
        Self { disk, dir, cursors: VecDeque::new() }
    }

    /// Visits the payloads from record `from` on, until `visit` breaks or the segment ends. `visit` must break at the
    /// last durable record.
    pub(crate) fn read(
        &mut self,
        segments: &[SegmentStart],
        from: JournalIndex,
        mut visit: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), JournalError> {
        let after = segments.partition_point(|(_, first)| *first <= from);
        let Some(&(number, first)) = segments[..after].last() else {
            let first = segments.first().map_or(from, |(_, first)| *first);
            return Err(JournalError::MissingStart { dir: self.dir.clone(), first, needed: from });
        };
        let end = segments.get(after).map(|(_, first)| *first);
        let segment = Segment::open(self.disk.as_ref(), &self.dir, number, OpenMode::Read)?;
        let known = self.cursors.iter().filter(|(index, _)| (first..=from).contains(index));
        let (mut index, mut offset) = known.max().copied().unwrap_or((first, RECORDS_START));
        let mut window = Window::default();
        loop {
            let found = read_record(&segment, &mut window, offset)?.ok();
            let Some(header) = found.filter(|header| header.index == index) else {
                let what = "a durable record cannot be read";
                return Err(JournalError::damaged(&segment.path, offset, index, what));
            };
            let payload = window.held(offset + HEADER_BYTES as u64, header.payload_bytes);
            if (index >= from && visit(payload).is_break()) || Some(index.next()) == end {
                break;
            }
            (index, offset) = (index.next(), offset + header.extent_bytes() as u64);
        }
        if self.cursors.len() == CURSORS_MAX {
            self.cursors.pop_front();
        }
        self.cursors.push_back((index, offset));
        Ok(())
    }
}
