//! Skips damage in the part of the journal that the checkpoint already contains.

use std::fmt;
use std::path::{Path, PathBuf};

use doldam_proto::id::JournalIndex;
use doldam_runtime::disk::{Disk, OpenMode};

use super::JournalError;
use super::record::{self, ALIGN_BYTES, AtHeader, HEADER_BYTES};
use super::segment::{self, Segment};
use super::window::Window;

/// Damage that was skipped because the checkpoint contains all the affected records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoveredDamage {
    /// The damaged segment file.
    pub path: PathBuf,
    /// The byte offset at which the damage begins.
    pub offset: u64,
    /// A description of the damage.
    pub what: String,
}

impl fmt::Display for CoveredDamage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.display();
        let offset = self.offset;
        let what = &self.what;
        write!(formatter, "{path}, offset {offset}: {what}; the checkpoint covers these records")
    }
}

/// The segments of a journal.
pub(super) struct Listing {
    /// The number and first record index of each segment, oldest first.
    pub(super) segments: Vec<(u64, JournalIndex)>,
    /// The position in `segments` of the oldest readable segment. Earlier ones are listed as empty, only so that they
    /// get removed.
    pub(super) oldest_readable: usize,
    /// The damage in the segment just before `oldest_readable`.
    pub(super) damage: Option<CoveredDamage>,
}

/// Reads the segment headers. The segment that contains record `from`, and all later ones, must be intact and without
/// gaps.
pub(super) fn read_headers(
    disk: &dyn Disk,
    dir: &Path,
    from: JournalIndex,
    mode: OpenMode,
) -> Result<Listing, JournalError> {
    let mut unread = segment::list(disk, dir, mode)?;
    let mut newest_first: Vec<(u64, JournalIndex)> = Vec::new();
    let mut damage = None;
    while let Some(number) = unread.last().copied() {
        let following = newest_first.last().copied();
        match first_index_of(disk, dir, number, following, mode) {
            Ok(first) => newest_first.push((number, first)),
            Err(JournalError::Damaged { path, offset, what, .. })
                if following.is_some_and(|(_, first)| first <= from) =>
            {
                damage = Some(CoveredDamage { path, offset, what: what.to_owned() });
                break;
            }
            Err(error) => return Err(error),
        }
        unread.pop();
    }
    let first = newest_first.last().map_or(from, |(_, first)| *first);
    let unreadable = unread.iter().map(|number| (*number, first));
    let segments = unreadable.chain(newest_first.into_iter().rev()).collect();
    Ok(Listing { segments, oldest_readable: unread.len(), damage })
}

fn first_index_of(
    disk: &dyn Disk,
    dir: &Path,
    number: u64,
    following: Option<(u64, JournalIndex)>,
    mode: OpenMode,
) -> Result<JournalIndex, JournalError> {
    let first = Segment::open(disk, dir, number, mode)?.header.first_index;
    let damaged =
        |number, what| JournalError::damaged(&segment::path_of(dir, number), 0, first, what);
    match following {
        Some((next, _)) if next != number + 1 => Err(damaged(number + 1, "the segment is missing")),
        Some((next, next_first)) if next_first < first => {
            Err(damaged(next, "the segment begins before the previous segment"))
        }
        Some(_) | None => Ok(first),
    }
}

/// Where reading can resume after an unreadable record.
pub(super) enum Resume {
    /// The record `index` begins at `position`, or will be written there.
    At { position: u64, index: JournalIndex },
    /// No later record exists. The segment holds only zeros from `end` on.
    Nothing { end: u64 },
}

/// Searches for the first record after record `expected`, which should be at offset `start` but cannot be read.
pub(super) fn resume(
    segment: &Segment,
    window: &mut Window,
    start: u64,
    expected: JournalIndex,
) -> Result<Resume, JournalError> {
    let mut end = start;
    for position in (start..segment.header.bytes).step_by(ALIGN_BYTES) {
        let slot = window.read(segment, position, HEADER_BYTES)?;
        match slot.first_chunk().map(record::parse_header) {
            Some(AtHeader::Empty) | None => continue,
            Some(AtHeader::Header(header)) => {
                // An intact header gives the exact length, so the payload need not be searched.
                let after = position + header.extent_bytes() as u64;
                if position == start && header.index == expected && after <= segment.header.bytes {
                    return Ok(Resume::At { position: after, index: expected.next() });
                }
                if header.index > expected {
                    return Ok(Resume::At { position, index: header.index });
                }
            }
            Some(AtHeader::Torn | AtHeader::Damaged(_)) => {}
        }
        end = position + HEADER_BYTES as u64;
    }
    Ok(Resume::Nothing { end })
}
