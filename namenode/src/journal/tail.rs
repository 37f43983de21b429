//! Classifies the bytes after the journal's last intact record: empty space, a batch torn by a crash, or damage.

use doldam_proto::id::JournalIndex;
use doldam_runtime::disk::DiskFile;

use super::JournalError;
use super::record::{self, ALIGN_BYTES, AtHeader, HEADER_BYTES};
use super::segment::Segment;

/// The size of each read or write.
const CHUNK_BYTES: usize = 1 << 20;
static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];

const _: () = assert!(CHUNK_BYTES.is_multiple_of(ALIGN_BYTES) && HEADER_BYTES == ALIGN_BYTES);

/// The reason why no further record can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    /// Nothing was written at this position, or the segment is full.
    Empty,
    /// The record was only partly written.
    Torn,
    /// The record was written in full and corrupted later.
    Damaged(&'static str),
}

/// The part of the newest segment after its last intact record.
#[derive(Debug)]
pub(super) struct Tail<'a> {
    pub(super) segment: &'a Segment,
    /// The byte offset at which the next record would start.
    pub(super) position: u64,
    /// The index that the next record would have.
    pub(super) expected: JournalIndex,
    /// The index of the last record known to have been durable.
    pub(super) acknowledged: JournalIndex,
    pub(super) stop: Stop,
}

impl Tail<'_> {
    /// Checks that the tail is empty or torn, not damaged. Returns the offset at which the torn bytes end, which equals
    /// `position` if there are none.
    ///
    /// # Errors
    /// Returns [`JournalError::Damaged`] if the expected record was acknowledged, or was written in full.
    pub(super) fn judge(&self) -> Result<u64, JournalError> {
        if self.acknowledged >= self.expected {
            return Err(self.damaged("an acknowledged record is missing or truncated"));
        }
        let leftover = self.scan_rest()?;
        match self.stop {
            Stop::Damaged(what) => Err(self.damaged(what)),
            Stop::Empty | Stop::Torn => Ok(leftover),
        }
    }

    fn damaged(&self, what: &'static str) -> JournalError {
        JournalError::damaged(&self.segment.path, self.position, self.expected, what)
    }

    /// Scans the rest of the segment, and returns the offset at which its nonzero bytes end. Fails if a later record's
    /// header proves that the expected record was durable.
    fn scan_rest(&self) -> Result<u64, JournalError> {
        let end = self.segment.header.bytes;
        let mut chunk = vec![0; CHUNK_BYTES.min((end - self.position) as usize)];
        let (mut offset, mut leftover) = (self.position, self.position);
        while offset < end {
            let count = chunk.len().min((end - offset) as usize);
            let bytes = &mut chunk[..count];
            self.segment
                .file
                .read_exact_at(bytes, offset)
                .map_err(JournalError::io("reading", &self.segment.path))?;
            if bytes != &ZEROS[..count] {
                for (slot, at) in bytes.as_chunks::<HEADER_BYTES>().0.iter().zip(0..) {
                    if slot != &[0; HEADER_BYTES] {
                        leftover = offset + (at + 1) * HEADER_BYTES as u64;
                        self.check_later(slot)?;
                    }
                }
            }
            offset += count as u64;
        }
        Ok(leftover)
    }

    fn check_later(&self, slot: &[u8; HEADER_BYTES]) -> Result<(), JournalError> {
        match record::parse_header(slot) {
            AtHeader::Header(later)
                if later.index > self.expected && later.acknowledged >= self.expected =>
            {
                Err(self.damaged("later records show that this one was acknowledged"))
            }
            AtHeader::Header(_) | AtHeader::Empty | AtHeader::Torn | AtHeader::Damaged(_) => Ok(()),
        }
    }
}

/// Overwrites the bytes `from..to` with zeros. They become durable with the next sync.
pub(super) fn erase(file: &dyn DiskFile, from: u64, to: u64) -> std::io::Result<()> {
    let mut offset = from;
    while offset < to {
        let count = CHUNK_BYTES.min((to - offset) as usize);
        file.write_all_at(&ZEROS[..count], offset)?;
        offset += count as u64;
    }
    Ok(())
}

/// Rewrites the bytes `from..to` with their current contents. After a failed sync, data may exist only in the page
/// cache while the kernel considers it clean. Only rewriting it makes the next sync store it on disk.
pub(super) fn rewrite(file: &dyn DiskFile, from: u64, to: u64) -> std::io::Result<()> {
    let mut chunk = vec![0; CHUNK_BYTES.min((to - from) as usize)];
    let mut offset = from;
    while offset < to {
        let count = chunk.len().min((to - offset) as usize);
        file.read_exact_at(&mut chunk[..count], offset)?;
        file.write_all_at(&chunk[..count], offset)?;
        offset += count as u64;
    }
    Ok(())
}
