//! Collects the application's writes into the current block.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use doldam_proto::limits::{FRAME_PAYLOAD_BYTES, GROUP_BYTES};
use tokio::sync::OwnedSemaphorePermit;

use crate::write::buffer::WriteBuffer;
use crate::write::source::{RetainedBlock, Then};

/// The end of a partial block that an append continues: the block's length, and the bytes of its last 64 KiB group.
#[derive(Debug)]
pub(crate) struct TailEnd {
    pub(crate) length: u64,
    pub(crate) last_group: Bytes,
}

/// Collects written bytes into frame-sized pieces, and passes each to the write buffer when it is full or a flush needs
/// it.
#[derive(Debug)]
pub(super) struct Filling {
    feed: Arc<WriteBuffer>,
    block_bytes: u64,
    /// The length at which the current block ends.
    limit: u64,
    /// The current block. It is created and added to the write buffer (`feed`) once it has its first piece of data.
    block: Option<Arc<RetainedBlock>>,
    /// The number of bytes that the block had before this write.
    behind: u64,
    /// The frame-sized buffer that is being filled, which starts at `offset` in the block. `permit` is its share of the
    /// memory limit.
    piece: BytesMut,
    offset: u64,
    permit: Option<OwnedSemaphorePermit>,
    /// The length of the block so far. `handed_over` is how much of it was passed to the write buffer.
    filled: u64,
    handed_over: u64,
    /// Whether to allocate full-size buffers. It is false for a new file's first write, because most files are small.
    large: bool,
}

impl Filling {
    pub(super) fn new(feed: Arc<WriteBuffer>, block_bytes: u64, tail: Option<TailEnd>) -> Self {
        let (behind, last_group) =
            tail.map_or((0, Bytes::new()), |tail| (tail.length, tail.last_group));
        Self {
            feed,
            block_bytes,
            limit: block_bytes,
            block: None,
            behind,
            offset: behind - last_group.len() as u64,
            piece: last_group.into(),
            permit: None,
            filled: behind,
            handed_over: behind,
            large: behind > 0,
        }
    }

    /// Shortens the first block, so that it ends at a block boundary although it begins at `offset` in the file.
    pub(super) fn skip_to(&mut self, offset: u64) {
        self.limit = self.block_bytes - offset % self.block_bytes;
    }

    /// Returns whether a memory permit is needed before more bytes can be accepted.
    pub(super) fn needs_permit(&self) -> bool {
        self.permit.is_none()
    }

    pub(super) fn give(&mut self, permit: OwnedSemaphorePermit) {
        self.permit = Some(permit);
    }

    /// Accepts as many of `bytes` as fit in the frame-sized buffer that is being filled, and returns that count.
    pub(super) fn take(&mut self, bytes: &[u8]) -> usize {
        if self.piece.capacity() == 0 {
            self.piece = self.feed.buffers().take();
            if self.large {
                self.piece.reserve(self.block_bytes.min(FRAME_PAYLOAD_BYTES as u64) as usize);
            }
        }
        let piece_room = FRAME_PAYLOAD_BYTES - self.piece.len();
        let room = (self.limit - self.filled).min(piece_room as u64) as usize;
        let taken = bytes.len().min(room);
        self.piece.extend_from_slice(&bytes[..taken]);
        self.filled += taken as u64;
        self.large = true;
        if taken == room {
            let whole = self.filled == self.limit;
            self.hand_over(whole.then_some(Then::End));
        }
        taken
    }

    /// Ends the block at its current length.
    pub(super) fn end(&mut self) {
        if self.filled > self.handed_over {
            self.hand_over(Some(Then::End));
        } else if let Some(block) = &self.block {
            block.then(Then::End);
            self.ended();
        }
    }

    /// Ends the block at its starting length although nothing was written, as a truncate requires.
    pub(super) fn cut(&mut self) {
        if self.behind > 0 && self.block.is_none() {
            self.hand_over(Some(Then::End));
        }
    }

    /// Passes the buffered bytes to the write buffer and marks a flush point after them.
    pub(super) fn flush(&mut self, sync: bool) {
        if self.filled > self.handed_over {
            self.hand_over(Some(Then::Flush { sync }));
        } else if let Some(block) = &self.block {
            block.then(Then::Flush { sync });
            self.feed.grown();
        }
    }

    /// Passes the buffered bytes to the write buffer, and keeps the next buffer small.
    pub(super) fn pause(&mut self) {
        if self.filled > self.handed_over {
            self.hand_over(None);
        }
        self.large = false;
    }

    fn hand_over(&mut self, then: Option<Then>) {
        let piece = std::mem::take(&mut self.piece).freeze();
        // If the piece ends inside a 64 KiB group, that partial group is carried over and sent again at the start of
        // the next piece.
        let cut = piece.len() - piece.len() % GROUP_BYTES as usize;
        let offset = self.offset;
        self.offset += cut as u64;
        if then != Some(Then::End) && cut < piece.len() {
            self.piece = BytesMut::from(&piece[cut..]);
        }
        self.handed_over = self.filled;
        let new = self.block.is_none();
        let behind = self.behind;
        let block =
            self.block.get_or_insert_with(|| Arc::new(RetainedBlock::behind(behind))).clone();
        block.push(offset, piece, self.permit.take(), then);
        if new {
            self.feed.start(block);
        } else {
            self.feed.grown();
        }
        if then == Some(Then::End) {
            self.ended();
        }
    }

    fn ended(&mut self) {
        self.feed.whole();
        self.block = None;
        self.limit = self.block_bytes;
        self.piece.clear();
        (self.behind, self.offset, self.filled, self.handed_over) = (0, 0, 0, 0);
    }
}
