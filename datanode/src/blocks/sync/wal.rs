//! The write-ahead log for the small blocks of one data directory.
//!
//! Making a small block durable by itself costs two file syncs and a directory sync. Instead it is finalized without a
//! sync and also appended to this log, where concurrent writers share one write and one sync. The deferred sync makes
//! the files durable later. A log segment is reused once none of its replicas still waits for the deferred sync. After
//! a power failure, start-up recreates the replicas from the log ([`replay`]).
//!
//! No writer waits for log space or repair: if the log is full, missing or failed, the block's own files are synced. A
//! failed sync of the log is final, because its data may be lost even if a later sync succeeds. Nothing more is
//! appended until the next start.

pub(crate) mod format;
pub(crate) mod replay;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use doldam_runtime::disk::{DiskFile, OpenMode};
use doldam_runtime::planted::{Bug, is_planted};
use parking_lot::{Condvar, Mutex};
use tracing::{info, warn};

use self::format::{SECTOR_BYTES, encode_record, encode_segment_header, record_bytes};
use crate::blocks::StoreError;
use crate::blocks::store::BlockStore;
use crate::blocks::volume::Volume;
use crate::blocks::write::partial::remove_unfinished;
use crate::engine::replica::{ReplicaKey, ReplicaState};
use crate::engine::wal_segments::{SEGMENTS, WalSegments};

/// The log is created only if it takes at most `1 / FREE_PARTS` of the disk's free space.
const FREE_PARTS: u64 = 16;

/// The write-ahead log for the small blocks of one data directory.
pub(crate) struct Wal {
    state: Mutex<State>,
    /// Signalled when the write of a batch has finished or failed.
    written: Condvar,
}

struct State {
    /// The size of newly created segments, or 0 if logging is disabled.
    segment_bytes: u64,
    phase: Phase,
    segments: WalSegments,
    files: [Option<Arc<dyn DiskFile>>; SEGMENTS],
    /// The records to be written next.
    batch: Batch,
    is_writing: bool,
    /// The number of the last batch that was synced.
    batches_written: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// No writer has needed the log yet.
    Unused,
    /// The segment files are being created.
    Making,
    /// The log accepts records.
    Open,
    /// The log has failed or could not be created, and is disabled until the next start-up.
    Off,
}

/// Records that are written with a single write and sync.
struct Batch {
    number: u64,
    /// The segment index and offset of the first record.
    place: Option<(usize, u64)>,
    bytes: Vec<u8>,
}

/// A guard for a block that is durable in the write-ahead log. It keeps the block's log segment from being reused, so
/// drop it only after the replica is in the inventory.
pub(crate) struct Logged {
    volume: Arc<Volume>,
    segment: usize,
}

impl Drop for Logged {
    fn drop(&mut self) {
        self.volume.small_log().state.lock().segments.entered(self.segment);
    }
}

impl Default for Wal {
    fn default() -> Self {
        let state = State {
            segment_bytes: 0,
            phase: Phase::Unused,
            segments: WalSegments::new(SECTOR_BYTES as u64),
            files: Default::default(),
            batch: Batch { number: 1, place: None, bytes: Vec::new() },
            is_writing: false,
            batches_written: 0,
        };
        Self { state: Mutex::new(state), written: Condvar::new() }
    }
}

/// An existing log segment that was found at start-up.
pub(crate) struct FoundSegment {
    /// The segment's index.
    pub(crate) index: usize,
    /// The segment's file, open for writing.
    pub(crate) file: Box<dyn DiskFile>,
    /// The length of the file.
    pub(crate) bytes: u64,
    /// The highest epoch (the segment's reuse counter) and the highest record sequence number in the segment.
    pub(crate) newest: (u64, u64),
    /// The replicas that depend on this segment until their own files are synced.
    pub(crate) keys: Vec<ReplicaKey>,
    /// Whether a record could not be restored to new replica files, so the segment must be kept until the next
    /// start-up.
    pub(crate) is_stuck: bool,
}

impl Wal {
    /// Sets the size of new log segments, which enables the logging of small blocks. 0 disables it.
    pub(crate) fn set_segment_bytes(&self, bytes: u64) {
        self.state.lock().segment_bytes = bytes;
    }

    /// Returns whether the log has a record of the replica.
    #[cfg(test)]
    pub(crate) fn covers(&self, key: ReplicaKey) -> bool {
        self.state.lock().segments.covers(key)
    }

    /// Keeps the replica's record until the next start-up, because the replica's own files could not be synced.
    pub(crate) fn keep(&self, key: ReplicaKey) {
        self.state.lock().segments.keep(key);
    }

    /// Returns the replicas that start-up restored from the log, except those in a segment that could not be fully
    /// restored for lack of space.
    pub(crate) fn restored_replicas(&self) -> BTreeSet<ReplicaKey> {
        self.state.lock().segments.sound()
    }

    /// Returns the replicas in full segments. They must be synced before those segments can be reused.
    pub(crate) fn full(&self) -> BTreeSet<ReplicaKey> {
        self.state.lock().segments.full()
    }

    /// Returns whether any segment holds records that have not been released yet.
    pub(crate) fn is_used(&self) -> bool {
        self.state.lock().segments.is_used()
    }

    /// Registers a segment that was found at start-up.
    pub(crate) fn found(&self, found: FoundSegment) {
        let FoundSegment { index, file, bytes, newest, keys, is_stuck } = found;
        let mut state = self.state.lock();
        state.segments.found(index, bytes, newest, keys, is_stuck);
        state.files[index] = Some(Arc::from(file));
    }
}

impl Volume {
    /// Appends a block to the log and syncs it. Returns `None` if the block could not be logged for any reason, in
    /// which case the caller must sync the block's own files.
    ///
    /// Performs blocking I/O.
    pub(crate) fn log_small(
        self: &Arc<Self>,
        key: ReplicaKey,
        sidecar: &[u8],
        data: &[u8],
    ) -> Option<Logged> {
        self.create_log();
        let log = self.small_log();
        let mut state = log.state.lock();
        if state.phase != Phase::Open {
            return None;
        }
        let batch = state.batch.place.map(|(segment, _)| segment);
        let slot = state.segments.place(key, record_bytes(data.len() as u64), batch)?;
        state.batch.place.get_or_insert((slot.segment, slot.offset));
        encode_record(&mut state.batch.bytes, slot.epoch, slot.sequence, sidecar, data);
        let number = state.batch.number;
        while state.batches_written < number {
            if state.phase == Phase::Off {
                state.segments.entered(slot.segment);
                return None;
            }
            if state.is_writing {
                log.written.wait(&mut state);
                continue;
            }
            // No write is in progress, so this thread writes the batch for all writers that have queued records since
            // the last write began.
            let next = Batch { number: state.batch.number + 1, place: None, bytes: Vec::new() };
            let batch = std::mem::replace(&mut state.batch, next);
            let file = batch.place.and_then(|(segment, _)| state.files[segment].clone());
            state.is_writing = true;
            drop(state);
            let written = write_batch(file.as_deref(), &batch);
            state = log.state.lock();
            state.is_writing = false;
            match written {
                Ok(()) => state.batches_written = batch.number,
                Err(cause) => state.phase = self.log_failed(cause),
            }
            log.written.notify_all();
        }
        drop(state);
        Some(Logged { volume: Arc::clone(self), segment: slot.segment })
    }

    fn log_failed(&self, cause: io::Error) -> Phase {
        let folder = self.layout().root();
        warn!(directory = %folder.display(), %cause, "the small-block log failed; it is disabled until the next start");
        self.note_error(&StoreError::disk(folder, "writing the small-block log")(cause));
        Phase::Off
    }

    /// Creates the missing segment files, unless another thread has already done so or is doing so.
    fn create_log(&self) {
        let log = self.small_log();
        let (bytes, missing) = {
            let mut state = log.state.lock();
            if state.phase != Phase::Unused || state.segment_bytes == 0 {
                return;
            }
            state.phase = Phase::Making;
            let missing = (0..SEGMENTS).filter(|index| !state.segments.has_file(*index));
            let missing: Vec<usize> = missing.collect();
            let epochs = missing.into_iter().map(|index| (index, state.segments.take_epoch()));
            let missing: Vec<(usize, u64)> = epochs.collect();
            (state.segment_bytes, missing)
        };
        let made = self.make_segments(bytes, &missing);
        let mut state = log.state.lock();
        state.phase = match made {
            Ok(files) => {
                for ((index, epoch), file) in missing.into_iter().zip(files) {
                    state.segments.made(index, bytes, epoch);
                    state.files[index] = Some(Arc::from(file));
                }
                Phase::Open
            }
            Err(cause) => {
                let folder = self.layout().root().display();
                info!(directory = %folder, %cause,
                    "cannot create the small-block log; small blocks are synced individually");
                Phase::Off
            }
        };
    }

    fn make_segments(
        &self,
        bytes: u64,
        missing: &[(usize, u64)],
    ) -> io::Result<Vec<Box<dyn DiskFile>>> {
        let needed = bytes.saturating_mul(missing.len() as u64).saturating_mul(FREE_PARTS);
        if self.space().available < needed {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let made = missing.iter().map(|(index, epoch)| {
            let path = self.layout().log_file(*index);
            let aside = path.with_extension(format!("{index}.new"));
            let file = crate::blocks::write::partial::create_replacing(self, &aside)?;
            let prepared = file
                .write_all_at(&encode_segment_header(*epoch), 0)
                .and_then(|()| file.preallocate_zeroed(bytes))
                .and_then(|()| file.sync_data())
                .and_then(|()| self.disk().rename(&aside, &path));
            prepared.inspect_err(|_| remove_unfinished(self, &aside))?;
            Ok(file)
        });
        let files: Vec<_> = made.collect::<io::Result<_>>()?;
        self.disk().sync_dir(self.layout().root())?;
        Ok(files)
    }

    /// Invalidates the records of each released segment by writing a header with a new epoch (reuse counter). The
    /// header is not synced: if it is lost, start-up finds obsolete records, and at worst restores a deleted replica.
    fn reset_segments(&self, released: Vec<(usize, u64)>) {
        for (index, epoch) in released {
            let file = self.small_log().state.lock().files[index].clone();
            let written = file
                .map_or_else(no_file, |file| file.write_all_at(&encode_segment_header(epoch), 0));
            let mut state = self.small_log().state.lock();
            match written {
                Ok(()) => state.segments.reset(index),
                Err(cause) => state.phase = self.log_failed(cause),
            }
        }
    }

    /// Deletes the log of a data directory that is being formatted, because it belongs to the directory's previous
    /// owner.
    ///
    /// # Errors
    ///
    /// Fails if a segment cannot be deleted.
    pub(crate) fn discard_log(&self) -> io::Result<()> {
        for index in 0..SEGMENTS {
            match self.disk().remove_file(&self.layout().log_file(index)) {
                Err(cause) if cause.kind() != io::ErrorKind::NotFound => return Err(cause),
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }
}

impl BlockStore {
    /// Releases for reuse those segments of a data directory's log whose replicas are all synced or deleted.
    pub(crate) fn release_log(&self, volume: &Volume) {
        // Keep the records of a failed data directory, because its replica files may not be durable.
        if volume.has_failed() {
            return;
        }
        let released = {
            let state = self.state();
            let needs = |key| {
                state.inventory.get(key).is_some_and(|held| {
                    held.state == ReplicaState::Unsynced && held.volume == volume.index()
                })
            };
            volume.small_log().state.lock().segments.release(needs)
        };
        volume.reset_segments(released);
    }
}

fn write_batch(file: Option<&dyn DiskFile>, batch: &Batch) -> io::Result<()> {
    let (Some(file), Some((_, offset))) = (file, batch.place) else { return no_file() };
    file.write_all_at(&batch.bytes, offset)?;
    if is_planted(Bug::AckBeforeSync) { Ok(()) } else { file.sync_data() }
}

fn no_file() -> io::Result<()> {
    Err(io::Error::other("a segment of the small-block log has no file"))
}

/// Opens a log segment for reading and writing. Returns its file and length, or `None` if it does not exist.
pub(crate) fn open_segment(
    volume: &Volume,
    index: usize,
) -> io::Result<Option<(Box<dyn DiskFile>, u64)>> {
    let path = volume.layout().log_file(index);
    match volume.disk().open(&path, OpenMode::Write) {
        Ok(file) => {
            let bytes = file.len()?;
            Ok(Some((file, bytes)))
        }
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(cause) => Err(cause),
    }
}

#[cfg(test)]
mod tests;
