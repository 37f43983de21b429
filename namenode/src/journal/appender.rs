//! Writes batches to the newest segment, and starts the next segment when it is full. The caller provides the thread.

use std::path::PathBuf;
use std::sync::Arc;

use doldam_proto::id::{Epoch, JournalIndex};
use doldam_runtime::disk::Disk;

use super::JournalError;
use super::record::{self, Record};
use super::segment::{Mark, Segment, SegmentHeader};
use super::segment_allocator::{SegmentList, Spares};

/// The maximum number of records in a batch. Each stores its distance from the last acknowledged record in 16 bits.
pub(super) const BATCH_RECORDS_MAX: usize = u16::MAX as usize;

/// The writing end of a journal. Only one thread uses it.
pub(super) struct Appender {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    pub(super) spares: Arc<Spares>,
    pub(super) list: Arc<SegmentList>,
    pub(super) segment: Segment,
    /// The byte offset of the next record in the segment.
    pub(super) position: u64,
    /// The index of the last record, which is durable.
    pub(super) last: JournalIndex,
    /// The newest epoch in which the journal was written.
    pub(super) epoch: Epoch,
    /// The encoding buffer, reused for every batch.
    pub(super) buffer: Vec<u8>,
}

impl Appender {
    /// Creates a journal in an empty directory.
    pub(super) fn begin(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        spares: Arc<Spares>,
        epoch: Epoch,
    ) -> Result<Self, JournalError> {
        let prepared = spares.take()?;
        let header =
            SegmentHeader { number: 1, first_index: JournalIndex(1), epoch, bytes: prepared.bytes };
        let segment = Segment::publish(disk.as_ref(), &dir, prepared, header)?;
        let segments = vec![(header.number, header.first_index)];
        let list = Arc::new(SegmentList::new(Arc::clone(&disk), dir.clone(), segments));
        Ok(Self {
            disk,
            dir,
            spares,
            list,
            segment,
            position: super::segment::RECORDS_START,
            last: JournalIndex(0),
            epoch,
            buffer: Vec::new(),
        })
    }

    /// Writes `batch` with one write and one sync, and returns its size in bytes. The records must follow the last
    /// record, and must fit in one segment together.
    ///
    /// # Errors
    /// Fails if the write or sync fails. Nothing may be appended after that.
    pub(super) fn append(&mut self, batch: &[Record]) -> Result<usize, JournalError> {
        let Some(newest) = batch.last() else { return Ok(0) };
        self.buffer.clear();
        for (distance, record) in (1..=u16::MAX).zip(batch) {
            record::encode(record, distance, &mut self.buffer);
        }
        let batch_bytes = self.buffer.len() as u64;
        if self.position + batch_bytes > self.segment.header.bytes {
            self.rotate()?;
        }
        self.segment
            .file
            .write_all_at(&self.buffer, self.position)
            .map_err(JournalError::io("writing", &self.segment.path))?;
        self.segment.sync()?;
        self.position += batch_bytes;
        self.last = newest.index;
        self.epoch = newest.epoch;
        Ok(self.buffer.len())
    }

    /// Returns whether the segment's header already records the last record as acknowledged.
    pub(super) fn is_marked(&self) -> bool {
        self.segment.mark.acknowledged == self.last
    }

    /// Durably records in the segment's header that all records up to the last were acknowledged.
    ///
    /// # Errors
    /// Fails if the write or sync fails. Nothing may be appended after that.
    pub(super) fn mark(&mut self) -> Result<(), JournalError> {
        self.write_mark(false)
    }

    fn write_mark(&mut self, sealed: bool) -> Result<(), JournalError> {
        self.segment.write_mark(Mark { epoch: self.epoch, acknowledged: self.last, sealed })?;
        self.segment.sync()
    }

    /// Starts the next segment. The old one is marked as finished (sealed) only afterwards, because a sealed segment
    /// without a successor counts as damage.
    fn rotate(&mut self) -> Result<(), JournalError> {
        let prepared = self.spares.take()?;
        let header = SegmentHeader {
            number: self.segment.header.number + 1,
            first_index: self.last.next(),
            epoch: self.epoch,
            bytes: prepared.bytes,
        };
        let next = Segment::publish(self.disk.as_ref(), &self.dir, prepared, header)?;
        self.list.push(header.number, header.first_index);
        self.write_mark(true)?;
        self.segment = next;
        self.position = super::segment::RECORDS_START;
        Ok(())
    }
}
