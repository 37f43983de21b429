//! Retains the data that an application writes to a block, in pieces, until the block is acknowledged.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use doldam_proto::limits::GROUP_BYTES;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit};

use super::{Mark, Next, Payload, SourceFailure};

/// A flush or the end of the block, which follows the data written so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Then {
    /// The block ends here.
    End,
    /// A flush is waiting for this data.
    Flush { sync: bool },
}

/// The retained data of one block. The application appends to it, and the sender reads from any retained offset.
///
/// The data is stored in pieces. Each starts at a 64 KiB group boundary and fills one frame, unless a flush ended it
/// early. If a piece ends inside a group, the next piece repeats that group's bytes and replaces them, both here and on
/// the wire.
#[derive(Debug, Default)]
pub(crate) struct RetainedBlock {
    content: Mutex<Content>,
    grown: Notify,
}

#[derive(Debug, Default)]
struct Content {
    pieces: VecDeque<Piece>,
    /// The length of the block so far, including bytes that existed before this write.
    length: u64,
    /// The length that the whole pipeline has acknowledged.
    acknowledged: u64,
    /// Whether some of the block's data was released from memory before the whole block was acknowledged.
    shortened: bool,
    /// The block length that a pending flush is waiting for.
    mark: Option<Mark>,
    ended: bool,
}

#[derive(Debug)]
struct Piece {
    offset: u64,
    bytes: Bytes,
    /// This piece's share of the memory limit.
    _permit: Option<OwnedSemaphorePermit>,
}

impl Piece {
    fn end(&self) -> u64 {
        self.offset + self.bytes.len() as u64
    }
}

impl RetainedBlock {
    /// Creates a block that continues after `length` bytes that the cluster already has.
    pub(crate) fn behind(length: u64) -> Self {
        let content = Content { length, acknowledged: length, ..Content::default() };
        Self { content: Mutex::new(content), grown: Notify::new() }
    }

    /// Appends a piece of data at `offset`. That is the end of the previous piece or, if that piece ends inside a 64
    /// KiB group, the start of the group.
    pub(crate) fn push(
        &self,
        offset: u64,
        bytes: Bytes,
        permit: Option<OwnedSemaphorePermit>,
        then: Option<Then>,
    ) {
        let mut content = self.content.lock();
        while content.pieces.back().is_some_and(|last| last.offset >= offset) {
            content.pieces.pop_back();
        }
        if let Some(last) = content.pieces.back_mut() {
            last.bytes.truncate((offset - last.offset) as usize);
        }
        content.length = content.length.max(offset + bytes.len() as u64);
        content.pieces.push_back(Piece { offset, bytes, _permit: permit });
        content.note(then);
        drop(content);
        self.grown.notify_waiters();
    }

    /// Signals a flush or the end of the block without adding data.
    pub(crate) fn then(&self, then: Then) {
        self.content.lock().note(Some(then));
        self.grown.notify_waiters();
    }

    /// Returns the length of the block so far.
    pub(crate) fn length(&self) -> u64 {
        self.content.lock().length
    }

    /// Waits for the next data to send. See [`BlockSource::next`](super::BlockSource::next).
    pub(super) async fn next(
        &self,
        position: u64,
        noted: Option<Mark>,
    ) -> Result<Next, SourceFailure> {
        loop {
            let grown = self.grown.notified();
            if let Some(next) = self.content.lock().next(position, noted)? {
                return Ok(next);
            }
            grown.await;
        }
    }

    /// Returns the bytes from the last 64 KiB group boundary before `length` up to `length`.
    pub(super) fn cut_group(&self, length: u64) -> Result<Bytes, SourceFailure> {
        let start = length - length % GROUP_BYTES;
        let bytes = self.content.lock().bytes_at(start)?;
        Ok(bytes.slice(..((length - start) as usize).min(bytes.len())))
    }

    /// Records that the whole pipeline has the first `bytes` bytes.
    pub(crate) fn acknowledged(&self, bytes: u64) {
        let mut content = self.content.lock();
        content.acknowledged = content.acknowledged.max(bytes);
    }

    /// Returns whether the start of the block has been released. It then cannot be resent from its start, so releasing
    /// more pieces costs nothing.
    pub(crate) fn is_shortened(&self) -> bool {
        self.content.lock().shortened
    }

    /// Releases the oldest piece of data if it is acknowledged and is not needed to resume the block. Resuming needs
    /// the 64 KiB group that contains the acknowledged length. Returns whether the piece was released.
    pub(crate) fn release_first_piece(&self) -> bool {
        let mut content = self.content.lock();
        let whole = content.acknowledged - content.acknowledged % GROUP_BYTES;
        let given_up = content.pieces.pop_front_if(|piece| piece.end() <= whole).is_some();
        content.shortened |= given_up;
        given_up
    }

    /// Returns whether the whole pipeline has all bytes so far.
    pub(crate) fn is_acknowledged(&self) -> bool {
        let content = self.content.lock();
        content.acknowledged >= content.length
    }

    /// Releases all acknowledged data that is not needed to resume the block, even a part of a piece.
    pub(crate) fn release_acknowledged(&self) {
        while self.release_first_piece() {}
        let mut content = self.content.lock();
        let whole = content.acknowledged - content.acknowledged % GROUP_BYTES;
        let Some(piece) = content.pieces.front_mut() else { return };
        let skipped = whole.saturating_sub(piece.offset);
        let bytes = Bytes::copy_from_slice(&piece.bytes[skipped as usize..]);
        *piece = Piece { offset: piece.offset + skipped, bytes, _permit: None };
        content.shortened |= skipped > 0;
    }

    /// Returns the block's memory to `buffers`. Call this once the block is acknowledged.
    pub(crate) fn release(&self, buffers: &Buffers) {
        let pieces = std::mem::take(&mut self.content.lock().pieces);
        for piece in pieces {
            // Reuse the buffer unless a send attempt that is being cancelled still shares it. In that case, the
            // attempt's task frees it.
            if let Ok(mut buffer) = piece.bytes.try_into_mut() {
                buffer.clear();
                buffers.put(buffer);
            }
        }
    }
}

impl Content {
    fn note(&mut self, then: Option<Then>) {
        match then {
            Some(Then::End) => self.ended = true,
            Some(Then::Flush { sync }) => self.mark = Some(Mark { length: self.length, sync }),
            None => {}
        }
    }

    /// Returns the bytes from `start`, a 64 KiB group boundary, to the end of the piece that contains it. They are
    /// empty if the block currently ends at `start`.
    fn bytes_at(&self, start: u64) -> Result<Bytes, SourceFailure> {
        let kept_from = self.pieces.front().map_or(self.length, |piece| piece.offset);
        if start < kept_from {
            return Err(SourceFailure::Gone { kept_from });
        }
        let after = self.pieces.partition_point(|piece| piece.offset <= start);
        let piece = after.checked_sub(1).and_then(|at| self.pieces.get(at));
        Ok(piece
            .filter(|piece| piece.end() > start)
            .map_or_else(Bytes::new, |piece| piece.bytes.slice((start - piece.offset) as usize..)))
    }

    fn next(&self, position: u64, noted: Option<Mark>) -> Result<Option<Next>, SourceFailure> {
        let start = position - position % GROUP_BYTES;
        let bytes = self.bytes_at(start)?;
        let end = start + bytes.len() as u64;
        let last = self.ended && end == self.length;
        let mark = self.mark.filter(|mark| mark.length == end && noted != Some(*mark) && !last);
        let new = end > position || last || mark.is_some();
        Ok(new.then_some(Next { payload: Payload::Kept(bytes), last, mark }))
    }
}

/// A pool of reusable buffers. On virtual machines, touching memory again after freeing it is expensive.
#[derive(Debug, Default)]
pub(crate) struct Buffers {
    free: Mutex<Vec<BytesMut>>,
}

impl Buffers {
    /// Returns an empty buffer. If the pool has none, the new buffer starts small, because most files are small.
    pub(crate) fn take(&self) -> BytesMut {
        self.free.lock().pop().unwrap_or_default()
    }

    pub(crate) fn clear(&self) {
        self.free.lock().clear();
    }

    fn put(&self, buffer: BytesMut) {
        self.free.lock().push(buffer);
    }
}

#[cfg(test)]
mod tests;
