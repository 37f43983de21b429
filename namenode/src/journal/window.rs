//! A read buffer over part of a segment, which bounds the memory use of a replay.

use super::JournalError;
use super::segment::Segment;

/// The size of each read. Only a longer record makes the buffer larger.
const WINDOW_BYTES: usize = 1 << 20;

/// The buffered part of a segment.
#[derive(Debug, Default)]
pub(super) struct Window {
    buffer: Vec<u8>,
    offset: u64,
}

impl Window {
    /// Empties the buffer, before it is used for another segment.
    pub(super) fn clear(&mut self) {
        self.buffer.clear();
    }

    /// Returns the `count` bytes at `offset`, reading them if they are not buffered. They must lie within the segment.
    pub(super) fn read(
        &mut self,
        segment: &Segment,
        offset: u64,
        count: usize,
    ) -> Result<&[u8], JournalError> {
        let end = offset + count as u64;
        if offset < self.offset || end > self.offset + self.buffer.len() as u64 {
            let rest = (segment.header.bytes - offset) as usize;
            let length = count.max(WINDOW_BYTES.min(rest));
            // Unlike `resize`, this does not write each byte in an unoptimised build.
            if self.buffer.len() < length {
                self.buffer = vec![0; length];
            }
            self.buffer.truncate(length);
            self.offset = offset;
            if let Err(error) = segment.file.read_exact_at(&mut self.buffer, offset) {
                self.buffer.clear();
                return Err(JournalError::io("reading", &segment.path)(error));
            }
        }
        Ok(self.held(offset, count))
    }

    /// Returns the `count` bytes at `offset`, which must already be buffered.
    pub(super) fn held(&self, offset: u64, count: usize) -> &[u8] {
        let start = (offset - self.offset) as usize;
        &self.buffer[start..start + count]
    }
}
