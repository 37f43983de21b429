//! Test helpers that write a small journal to a `SimDisk`, without threads.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use doldam_proto::id::{Epoch, JournalIndex};
use doldam_runtime::clock::ManualClock;
use doldam_test_support::disk::SimDisk;

use super::{
    CommitLoop, JournalEnd, JournalError, JournalOptions, JournalWriter, Record, Replay,
    SegmentKeeper, start,
};

pub(super) const DIR: &str = "/journal";

/// Returns options for the smallest segments, which hold 4 KiB of records each.
pub(super) fn small() -> JournalOptions {
    JournalOptions { segment_bytes: 8192, ..JournalOptions::default() }
}

/// Returns a record whose payload is determined by its index and length.
pub(super) fn record_of(index: u64, payload_bytes: usize) -> Record {
    let payload: Vec<u8> =
        (0..payload_bytes as u64).map(|at| (index * 31 + at * 7) as u8 | 1).collect();
    Record { index: JournalIndex(index), epoch: Epoch(1), payload: Bytes::from(payload) }
}

/// Replays the journal from record `from`, and returns the records and the journal's end.
pub(super) fn read_all(
    disk: &Arc<SimDisk>,
    from: u64,
) -> Result<(Vec<Record>, JournalEnd), JournalError> {
    let disk = Arc::clone(disk) as Arc<_>;
    let mut replay = Replay::open(disk, Path::new(DIR), JournalIndex(from))?;
    let mut records = Vec::new();
    while let Some(record) = replay.next_record()? {
        let payload = Bytes::copy_from_slice(record.payload);
        records.push(Record { index: record.index, epoch: record.epoch, payload });
    }
    Ok((records, replay.finish()?))
}

/// Opens the journal for appending at `end`, in epoch 1 and with the smallest segments.
pub(super) fn start_small(
    end: JournalEnd,
) -> Result<(JournalWriter, CommitLoop, SegmentKeeper), JournalError> {
    start_with(end, small())
}

/// Opens the journal for appending at `end`, in epoch 1 and with these options.
pub(super) fn start_with(
    end: JournalEnd,
    options: JournalOptions,
) -> Result<(JournalWriter, CommitLoop, SegmentKeeper), JournalError> {
    start(end, Epoch(1), options, Arc::new(ManualClock::default()), Box::new(|_| ()))
}

/// Creates a journal from batches, each given as its records' payload lengths. All records are acknowledged. `marked`
/// says whether the segment's header records that too.
pub(super) fn journal_of(batches: &[&[usize]], marked: bool) -> (Arc<SimDisk>, Vec<Record>) {
    let disk = SimDisk::with_directory(DIR);
    let (_, end) = read_all(&disk, 1).unwrap();
    let (_writer, mut commit_loop, _keeper) = start_small(end).unwrap();
    let mut records: Vec<Record> = Vec::new();
    for batch in batches {
        let first = records.len() as u64 + 1;
        let batch: Vec<Record> = (first..)
            .zip(*batch)
            .map(|(index, payload_bytes)| record_of(index, *payload_bytes))
            .collect();
        commit_loop.appender.append(&batch).unwrap();
        records.extend(batch);
    }
    if marked {
        commit_loop.appender.mark().unwrap();
    }
    (disk, records)
}

/// Returns the path of the test journal's segment with this number.
pub(super) fn segment_path(number: u64) -> PathBuf {
    super::segment::path_of(Path::new(DIR), number)
}
