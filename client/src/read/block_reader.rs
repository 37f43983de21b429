//! Reads a range of one block from any replica whose data passes verification. If a replica fails or is slow, the read
//! continues on another from the exact same byte.
//!
//! A block in a split stripe is read from its pieces. If those fail, it is read from the datanodes that relay them.

mod race;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use doldam_proto::block::LocatedBlock;
use doldam_proto::digest::ChainingValue;
use doldam_proto::limits::GROUP_BYTES;

use crate::block_stream::receive::{GroupValues, VerifiedStream};
use crate::engine::read_plan::{ReadPlan, ReadStep};
use crate::error::ClientError;
use crate::read::buffer_pool::BufferPool;
use crate::read::open_file::{Locations, OpenFile};

/// The pause before the block's locations are fetched again, which gives a restarting datanode time to return.
const RELOCATE_PAUSE: Duration = Duration::from_secs(1);

/// Reads a range of one block, failing over between its replicas.
#[derive(Debug)]
pub(crate) struct BlockReader {
    file: Arc<OpenFile>,
    block: Arc<LocatedBlock>,
    /// The block's pieces that may still be read.
    pieces: Vec<LocatedBlock>,
    /// What `plan` and `stream` refer to: the block or one of its pieces.
    source: Arc<LocatedBlock>,
    plan: ReadPlan,
    stream: Option<VerifiedStream>,
    /// The hashes of the 64 KiB groups that the last finished stream delivered.
    values: GroupValues,
    failed_over: bool,
    /// The offset in the block of the next byte to read.
    position: u64,
    end: u64,
}

impl BlockReader {
    /// Starts reading `range` of the block at `index`. The range is relative to the block and must lie within it.
    pub(crate) async fn open(
        file: &Arc<OpenFile>,
        index: u32,
        range: Range<u64>,
    ) -> Result<Self, ClientError> {
        let Locations { block, pieces } = file.locations(index).await?;
        let plan = ReadPlan::new(block.replicas.clone()); // Replicas are sorted when the first read starts.
        let block = Arc::new(block);
        file.note_block();
        let file = Arc::clone(file);
        let (position, end) = (range.start, range.end);
        let stream = None;
        let values = GroupValues::default();
        let failed_over = false;
        let source = Arc::clone(&block);
        Ok(Self { file, block, pieces, source, plan, stream, values, failed_over, position, end })
    }

    /// Returns the offset in the block of the next byte to read.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// Extends the range to `end`. Call this only after the previous range has been read completely.
    pub(crate) fn extend(&mut self, end: u64) {
        self.end = end;
    }

    /// Returns the block's hash in the file's hash tree.
    pub(crate) fn chaining_value(&self) -> ChainingValue {
        self.block.chaining_value
    }

    /// Returns the next verified piece of data, or `None` at the end of the range. See [`VerifiedStream::next`] for how
    /// `buffer` is reused.
    ///
    /// Cancel-safe: dropping the future closes a connection but loses no data.
    pub(crate) async fn next(
        &mut self,
        buffer: &mut BytesMut,
    ) -> Result<Option<Bytes>, ClientError> {
        while self.position < self.end {
            self.select_source();
            if self.select_replica().await?
                && let Some((start, bytes)) = self.race(buffer).await
            {
                return Ok(Some(self.accept(start, bytes)));
            }
        }
        Ok(None)
    }

    /// Like [`next`](Self::next), but takes the buffer from `buffer_pool`.
    pub(crate) async fn next_in(
        &mut self,
        buffer_pool: &mut BufferPool,
    ) -> Result<Option<Bytes>, ClientError> {
        let mut room = buffer_pool.take();
        let next = self.next(&mut room).await;
        buffer_pool.put_back(room);
        next
    }

    /// Returns the hashes of the 64 KiB groups that begin in `start..position`, which must be the range that was just
    /// read.
    pub(crate) fn group_values(&self, start: u64) -> &[ChainingValue] {
        let values = self.stream.as_ref().map_or(&self.values, VerifiedStream::values);
        let group = |offset: u64| self.in_source(offset).div_ceil(GROUP_BYTES) as usize;
        values.of(group(start)..group(self.position))
    }

    /// Converts an offset in the block to one in the source.
    fn in_source(&self, offset: u64) -> u64 {
        self.block.offset + offset - self.source.offset
    }

    /// Turns to the piece that has the next byte, or to the block if there is none.
    fn select_source(&mut self) {
        let at = self.block.offset + self.position;
        let piece = self.pieces.iter().find(|it| (it.offset..it.offset + it.length).contains(&at));
        let source = piece.unwrap_or(&self.block);
        if source.id != self.source.id {
            self.plan = ReadPlan::new(source.replicas.clone());
            self.source = Arc::new(source.clone());
            self.stream = None;
        }
    }

    /// Advances the position, and trims the bytes outside the requested range that were read only for verification.
    /// `start` is their offset in the source.
    fn accept(&mut self, start: u64, mut bytes: Bytes) -> Bytes {
        self.file.note_verified(bytes.len() as u64);
        bytes.advance((self.in_source(self.position) - start) as usize);
        bytes.truncate((self.end - self.position) as usize);
        self.position += bytes.len() as u64;
        bytes
    }

    /// Selects a replica to read if there is none. Returns false if the block's locations had to be fetched again
    /// instead.
    async fn select_replica(&mut self) -> Result<bool, ClientError> {
        if self.plan.current().is_some() {
            return Ok(true);
        }
        self.file.order(self.plan.queue_mut());
        match self.plan.next() {
            ReadStep::Read(_) => {
                if std::mem::take(&mut self.failed_over) {
                    self.file.note_failover();
                }
                Ok(true)
            }
            ReadStep::Relocate | ReadStep::GiveUp(_) if self.source.id != self.block.id => {
                self.block = Arc::new(self.file.relocate(self.block.index).await?);
                self.pieces.clear();
                Ok(false)
            }
            ReadStep::Relocate => {
                if self.plan.may_recover() {
                    tokio::time::sleep(RELOCATE_PAUSE).await;
                }
                let block = self.file.relocate(self.block.index).await?;
                self.plan.relocate(block.replicas.clone());
                self.block = Arc::new(block);
                self.source = Arc::clone(&self.block);
                self.pieces.clear();
                Ok(false)
            }
            ReadStep::GiveUp(tried) => Err(ClientError::BlockUnreadable {
                path: self.file.path().to_string(),
                block: self.block.id,
                offset: self.block.offset + self.position,
                tried,
            }),
        }
    }
}
