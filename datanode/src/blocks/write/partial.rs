//! A block that is being received: a file in `writing/` that becomes a finalized replica when it is published.
//!
//! If the writer stops before that, the verified prefix remains as an abandoned open block and is reported to the
//! namenode. The prefix of an interrupted re-replication is kept briefly for the next attempt
//! ([`partial_copies`](super::partial_copies)), unless it was found to be wrong. A block with no verified bytes is
//! deleted when its writer stops.
//!
//! The owner of a [`PartialReplica`] is the only writer of its file. A writer that must stop is signalled through
//! [`fenced`](PartialReplica::fenced), and no other writer gets the block until the `PartialReplica` is dropped. So no
//! write of a fenced writer can be in progress when the next writer starts.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::digest::{BlockTree, ChainingValue};
use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::disk::{Disk, DiskFile, OpenMode};
use doldam_runtime::planted::{Safeguard, is_off};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::hashes_file::Handle;
use super::open::OpenFile;
use crate::blocks::StoreError;
use crate::blocks::data::ReplicaData;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::map::claim::Claim;
use crate::blocks::pack::format::PACKED_BYTES_MAX;
use crate::blocks::storage::Storage;
use crate::blocks::store::BlockStore;
use crate::blocks::volume::{Reservation, Volume};
use crate::engine::outbox::ReplicaEvent;
use crate::engine::replica::ReplicaKey;
use crate::engine::startup_plan::Place;

/// The disk space that a writer reserves at a time. Reserving whole blocks would make an empty disk of a few hundred
/// MiB appear full, because most writes request the full block size although many blocks stay small. The free space
/// that each data directory holds back keeps concurrent writers from filling the disk.
pub(crate) const RESERVATION_STEP_BYTES: u64 = 16 << 20;
/// The space with which a write starts if no data directory has a whole step. The block may well be small.
const RESERVATION_MIN_BYTES: u64 = 4 << 10;

/// The reason why a block is being received. It determines how an interrupted block is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A client's write. If it is interrupted, the verified prefix remains as an open block.
    Write,
    /// A re-replication. If it is interrupted, the received prefix is kept briefly for the next attempt.
    Copy,
}

/// Where the bytes of a block are while it is received.
#[derive(PartialEq, Eq)]
pub(super) enum Content {
    /// None have arrived. If small blocks are packed, the file is created only for the first write.
    Absent,
    /// The whole block is [held](PartialReplica::hold) in memory.
    Held(Vec<u8>),
    /// They are in the open file.
    InFile,
}

/// A block that is being received.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct PartialReplica {
    pub(crate) store: Arc<BlockStore>,
    pub(crate) volume: Arc<Volume>,
    pub(crate) key: ReplicaKey,
    pub(crate) file: Arc<OpenFile>,
    pub(crate) purpose: Purpose,
    /// Set once the files are in `blocks/`, where start-up treats them as a finalized replica.
    pub(crate) published: bool,
    /// Set if a re-replicated block has the wrong hash or could not be finalized, so that its prefix must not be kept.
    pub(crate) spoiled: bool,
    /// Set if the block is copied from a replica with a newer generation stamp, which therefore does not fence it.
    pub(super) is_recreated: bool,
    /// Set if a re-replicated block may [share](super::relink) the file of an equal one.
    pub(crate) may_share: bool,
    reservation: Reservation,
    length_max: u64,
    /// The offset at which the preallocated space ends, or `None` if preallocation was never tried.
    preallocated_to: Option<u64>,
    /// Whether the file may have bytes that are only in the page cache.
    pub(super) has_cached_bytes: bool,
    /// See [`take_pacing_delay`](Self::take_pacing_delay).
    pub(super) pacing_delay: Duration,
    pub(super) content: Content,
    hashes: Mutex<Handle>,
    fenced: CancellationToken,
    /// Declared last, so that all other fields are dropped before another writer can claim the block.
    _claim: Claim,
}

impl BlockStore {
    /// Starts receiving a block of at most `length_max` bytes at `file_offset` of its file. Writers with older
    /// generation stamps are fenced.
    ///
    /// # Errors
    ///
    /// Fails if the replica already exists or is being written, its generation stamp is stale, or no data directory can
    /// store it.
    pub(crate) fn begin_write(
        self: &Arc<Self>,
        key: ReplicaKey,
        file_offset: u64,
        length_max: u64,
    ) -> Result<PartialReplica, StoreError> {
        let fenced = CancellationToken::new();
        let claim = self.map.claim_for_new_write(key, &fenced)?;
        let choose =
            |bytes| self.choose_file(key, Purpose::Write, file_offset, length_max.min(bytes));
        let (file, reservation) = match choose(RESERVATION_STEP_BYTES) {
            Err(StoreError::NoSpace { .. }) => choose(RESERVATION_MIN_BYTES)?,
            chosen => chosen?,
        };
        let partial =
            self.partial(key, file, Purpose::Write, reservation, length_max, fenced, claim);
        self.map.lock().open.insert(key, Arc::clone(&partial.file));
        partial.without_file()
    }

    /// Starts receiving a block of `length` bytes through re-replication. With `may_resume`, it continues after the
    /// prefix kept from an interrupted attempt, if any, and also returns the hashes of that prefix's 64 KiB groups.
    ///
    /// # Errors
    ///
    /// Fails in the same way as [`begin_write`](Self::begin_write).
    pub(crate) fn begin_copy(
        self: &Arc<Self>,
        key: ReplicaKey,
        length: u64,
        may_resume: bool,
    ) -> Result<(PartialReplica, Vec<ChainingValue>), StoreError> {
        let claim = self.map.claim_copy(key)?;
        if !may_resume {
            self.partial_copies.delete(key);
        }
        let kept = self.partial_copies.resume(key, length).and_then(|(file, groups)| {
            let left = length - groups.len() as u64 * GROUP_BYTES;
            let reservation = file.volume.reserve(left.min(RESERVATION_STEP_BYTES));
            if reservation.is_none() {
                remove_unfinished(&file.volume, &file.path());
            }
            Some((file, reservation?, groups))
        });
        let purpose = Purpose::Copy;
        let fenced = CancellationToken::new();
        if let Some((file, reservation, groups)) = kept {
            return Ok((
                self.partial(key, file, purpose, reservation, length, fenced, claim),
                groups,
            ));
        }
        let (file, reservation) =
            self.choose_file(key, purpose, 0, length.min(RESERVATION_STEP_BYTES))?;
        let partial = self.partial(key, file, purpose, reservation, length, fenced, claim);
        Ok((partial.without_file()?, Vec::new()))
    }

    #[expect(clippy::too_many_arguments, reason = "the parts of one value, each made elsewhere")]
    pub(crate) fn partial(
        self: &Arc<Self>,
        key: ReplicaKey,
        file: Arc<OpenFile>,
        purpose: Purpose,
        reservation: Reservation,
        length_max: u64,
        fenced: CancellationToken,
        claim: Claim,
    ) -> PartialReplica {
        PartialReplica {
            store: Arc::clone(self),
            volume: Arc::clone(&file.volume),
            key,
            has_cached_bytes: file.length() > 0,
            pacing_delay: Duration::ZERO,
            preallocated_to: None,
            content: Content::InFile,
            hashes: Mutex::default(),
            file,
            purpose,
            published: false,
            spoiled: false,
            is_recreated: false,
            may_share: false,
            reservation,
            length_max,
            fenced,
            _claim: claim,
        }
    }

    /// Chooses a data directory, and reserves `needed` bytes in it. Returns an empty placeholder for the block's file.
    fn choose_file(
        &self,
        key: ReplicaKey,
        purpose: Purpose,
        file_offset: u64,
        needed: u64,
    ) -> Result<(Arc<OpenFile>, Reservation), StoreError> {
        let (volume, reservation) = self.disks.choose_volume(needed)?;
        let (name, kind) = match purpose {
            Purpose::Write => (ReplicaName::open(key, file_offset), FileKind::Data),
            Purpose::Copy => (ReplicaName::copy(key), FileKind::Copy),
        };
        let path = volume.layout().file(Place::Writing, &name, kind);
        let data = ReplicaData::in_memory(Vec::new());
        let file =
            OpenFile::new(volume, path, file_offset, key.generation, data, 0, Some(Vec::new()));
        Ok((Arc::new(file), reservation))
    }
}

impl PartialReplica {
    /// Notes that the file does not exist yet, and creates it unless the block may be packed.
    fn without_file(mut self) -> Result<Self, StoreError> {
        self.content = Content::Absent;
        if !self.storage().packs.is_enabled() {
            self.create_file()?;
        } else if self.purpose == Purpose::Write {
            // Many small files are written at once. A block that turns out to be larger reserves the space again.
            self.reservation.used(self.reservation.outstanding().saturating_sub(PACKED_BYTES_MAX));
        }
        Ok(self)
    }

    /// Creates the file unless it exists. If its data directory fails, another one is chosen.
    pub(super) fn create_file(&mut self) -> Result<(), StoreError> {
        while self.content != Content::InFile {
            let key = self.key;
            let file_offset = self.file.file_offset;
            if self.volume.has_failed() {
                let needed = self.length_max.min(RESERVATION_STEP_BYTES);
                (self.file, self.reservation) =
                    self.store.choose_file(key, self.purpose, file_offset, needed)?;
                self.volume = Arc::clone(&self.file.volume);
            }
            let volume = Arc::clone(&self.volume);
            let path = self.file.path();
            let created = ReplicaData::create(&volume, &path);
            match self.note(created.map_err(StoreError::disk(&path, "creating a block"))) {
                Ok(data) => {
                    let file = OpenFile::new(
                        volume,
                        path,
                        file_offset,
                        key.generation,
                        data,
                        0,
                        Some(Vec::new()),
                    );
                    (self.file, self.content) = (Arc::new(file), Content::InFile);
                    if self.purpose == Purpose::Write {
                        self.store.map.lock().open.insert(key, Arc::clone(&self.file));
                    }
                }
                Err(_) if volume.has_failed() => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    /// Replaces the file with an empty one, before any of its bytes are readable. Returns the former, deleted file.
    pub(super) fn start_over(&mut self) -> Result<Arc<OpenFile>, StoreError> {
        let former = Arc::clone(&self.file);
        assert_eq!(former.length(), 0, "no reader has seen {}", self.key);
        remove_unfinished(&self.volume, &former.path());
        self.content = Content::Absent;
        self.create_file().map(|()| former)
    }

    /// Keeps `bytes`, which must end the block, in memory if they are the whole block and can be packed. Returns
    /// whether it did. They are then not readable, and must not be acknowledged, until the block is published.
    pub(crate) fn hold(&mut self, bytes: &[u8]) -> bool {
        let length = bytes.len() as u64;
        let lacking = length.saturating_sub(self.reservation.outstanding());
        let can_hold = self.content == Content::Absent
            && length <= PACKED_BYTES_MAX
            && (lacking == 0 || self.reservation.extend(lacking));
        if can_hold {
            self.content = Content::Held(bytes.to_vec());
        }
        can_hold
    }

    /// Returns where the block will be stored.
    pub(super) fn storage(&self) -> &Arc<Storage> {
        self.store.disks.storage(self.volume.index())
    }

    /// Returns the block id and generation stamp.
    pub(crate) fn key(&self) -> ReplicaKey {
        self.key
    }

    /// Returns the open file, which is shared with the block's readers.
    pub(crate) fn file(&self) -> &Arc<OpenFile> {
        &self.file
    }

    /// Returns a token that is cancelled when this writer is fenced by a newer generation stamp and must stop.
    pub(crate) fn fenced(&self) -> CancellationToken {
        self.fenced.clone()
    }

    /// Writes `bytes` at `offset`, through the page cache.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full or returns an error. The caller must not write any more after that.
    pub(crate) fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), StoreError> {
        self.create_file()?;
        let new = self.reserve(offset..offset + bytes.len() as u64)?;
        self.has_cached_bytes = true;
        self.note_write(self.file.data().write_all_at(bytes, offset))?;
        self.reservation.used(new);
        Ok(())
    }

    /// Writes the aligned `parts` consecutively, starting at `offset`. With `direct`, the writes bypass the page cache.
    ///
    /// Performs blocking I/O, and may change the contents of `parts`.
    ///
    /// # Errors
    ///
    /// Fails in the same way as [`write`](Self::write).
    pub(crate) fn write_bulk(
        &mut self,
        mut offset: u64,
        parts: &mut [&mut [u8]],
        direct: bool,
    ) -> Result<(), StoreError> {
        if !direct {
            return parts.iter().try_for_each(|part| {
                let start = offset;
                offset += part.len() as u64;
                self.write(start, part)
            });
        }
        self.create_file()?;
        // Otherwise a power failure could keep the direct write and leave zeros before it.
        self.sync_cached_bytes()?;
        let range = offset..offset + parts.iter().map(|part| part.len() as u64).sum::<u64>();
        let mut new = self.reserve(range.clone())?;
        if new > 0 && self.preallocate(range.end - new) {
            new = 0;
        }
        self.note_write(self.file.data().write_direct_at(parts, offset))?;
        self.reservation.used(new);
        Ok(())
    }

    /// Reserves space for writing `range`. Returns how many of its bytes are not preallocated.
    fn reserve(&mut self, range: Range<u64>) -> Result<u64, StoreError> {
        let new = range.end.saturating_sub(range.start.max(self.preallocated_to.unwrap_or(0)));
        let needed = new.saturating_sub(self.reservation.outstanding());
        let left = self.length_max.saturating_sub(range.end);
        if needed > 0
            && !self.reservation.extend(needed + left.min(RESERVATION_STEP_BYTES))
            && !self.reservation.extend(needed)
        {
            self.volume.check_working()?;
            return Err(StoreError::NoSpace { needed, available: self.volume.space().available });
        }
        Ok(new)
    }

    /// Preallocates all reserved space from `offset` on, so that the direct writes of concurrent streams do not
    /// interleave on the disk. Returns whether that succeeded. A failure is otherwise ignored, because the write that
    /// follows reports a full or failed disk.
    fn preallocate(&mut self, offset: u64) -> bool {
        let bytes = self.reservation.outstanding();
        let is_allocated = self.file.preallocate(offset, bytes);
        self.preallocated_to = Some(if is_allocated { offset + bytes } else { offset });
        if is_allocated {
            self.reservation.used(bytes);
        }
        is_allocated
    }

    fn sync_cached_bytes(&mut self) -> Result<(), StoreError> {
        if self.has_cached_bytes {
            self.file.sync_data()?;
            self.has_cached_bytes = false;
        }
        Ok(())
    }

    /// Frees the preallocated space that was not written. That truncates the file, which can make its length durable,
    /// so cached bytes are synced first.
    ///
    /// Performs blocking I/O.
    pub(super) fn release_preallocated(&mut self) -> Result<(), StoreError> {
        if self.file.is_preallocated() && !is_off(Safeguard::SyncBeforeTruncate) {
            self.sync_cached_bytes()?;
        }
        self.file.release_preallocated();
        Ok(())
    }

    fn note_write(&self, written: io::Result<()>) -> Result<(), StoreError> {
        let failed = |cause| StoreError::disk(self.file.path(), "writing a block")(cause);
        self.note(written.map_err(failed))
    }

    /// Records that all bytes of `tree` are written and verified, which makes them readable. `before` is the previous
    /// verified length.
    pub(crate) fn advance(&self, tree: &BlockTree, before: u64) -> Result<(), StoreError> {
        let first = (before / GROUP_BYTES) as usize;
        self.extend(before..tree.length(), &tree.groups()[first.min(tree.groups().len())..])
    }

    /// Records that the bytes in `range` are written and verified, which makes them readable. `new` has the hashes of
    /// the 64 KiB groups that they touch.
    pub(crate) fn extend(
        &self,
        range: Range<u64>,
        new: &[ChainingValue],
    ) -> Result<(), StoreError> {
        self.file.extend(range.end, (range.start / GROUP_BYTES) as usize, new);
        if self.purpose == Purpose::Write {
            self.note(self.record_hashes(range.start))?;
        }
        Ok(())
    }

    /// Updates the hashes file for the bytes from the offset `before` on.
    pub(super) fn record_hashes(&self, before: u64) -> Result<(), StoreError> {
        let mut handle = self.hashes.lock();
        self.file.record_hashes(self.key, before, &mut handle)?;
        handle.keep_within(&self.store.hashes_handles);
        Ok(())
    }

    /// Marks a re-replicated block as not matching the namenode's copy command, so that the received bytes are deleted
    /// instead of kept for a retry.
    pub(crate) fn spoil(&mut self) {
        self.spoiled = true;
    }

    /// Returns `result` unchanged, after marking the data directory as failed if the error indicates a disk failure.
    pub(crate) fn note<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        result.inspect_err(|failure| self.volume.note_error(failure))
    }

    /// Keeps the block as an abandoned open block. The file may have part of a failed write after the verified
    /// `length`, which the next writer truncates.
    fn leave_open(&self, length: u64) {
        // A fenced writer does not report the block, because the newer writer has taken it over.
        if !self.fenced.is_cancelled() {
            self.store.reports.event(self.key, ReplicaEvent::Open { length });
        }
    }
}

impl Drop for PartialReplica {
    fn drop(&mut self) {
        if self.published {
            return;
        }
        // This thread must not wait for a sync. If one is needed, the space is freed when the block is finalized or
        // deleted.
        if !self.has_cached_bytes || is_off(Safeguard::SyncBeforeTruncate) {
            self.file.release_preallocated();
        }
        let length = self.file.length();
        if self.purpose == Purpose::Write {
            if length > 0 {
                return self.leave_open(length);
            }
            self.store.map.lock().open.remove(self.key);
            self.file.remove_hashes();
        } else if length > 0 && !self.spoiled && !self.volume.has_failed() {
            return self.store.partial_copies.keep(self.key, Arc::clone(&self.file));
        }
        if self.content == Content::InFile {
            remove_unfinished(&self.volume, &self.file.path());
        }
    }
}

/// Deletes the file of an unfinished block. A failure is only logged.
pub(crate) fn remove_unfinished(volume: &Volume, path: &Path) {
    // A file that cannot be deleted is left for the next start-up to clean up.
    if let Err(cause) = volume.disk().remove_file(path)
        && cause.kind() != io::ErrorKind::NotFound
    {
        warn!(path = %path.display(), %cause, "cannot remove an unfinished block");
    }
}

/// Creates a hard link to `path` at `link`, replacing any file that a failed deletion left there.
pub(crate) fn link_replacing(volume: &Volume, path: &Path, link: &Path) -> io::Result<()> {
    match volume.disk().hard_link(path, link) {
        Err(cause) if cause.kind() == io::ErrorKind::AlreadyExists => {
            volume.disk().remove_file(link)?;
            volume.disk().hard_link(path, link)
        }
        linked => linked,
    }
}

/// Creates a file at `path`, replacing any file that a failed deletion left there.
pub(crate) fn create_replacing(disk: &dyn Disk, path: &Path) -> io::Result<Box<dyn DiskFile>> {
    match disk.open(path, OpenMode::CreateNew) {
        Err(cause) if cause.kind() == io::ErrorKind::AlreadyExists => {
            disk.remove_file(path)?;
            disk.open(path, OpenMode::CreateNew)
        }
        opened => opened,
    }
}
