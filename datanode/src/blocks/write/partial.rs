//! A block on its way in: a file in `writing/` that becomes a replica when it is published.
//!
//! If its writer leaves before, what is verified of it stays, as an open block without a writer, and the namenode is
//! told. What came of a repair copy is kept for a while for the next one ([`partial_copies`](super::partial_copies)),
//! unless the copy was found to be wrong; and a block of which nothing is verified vanishes with its writer.
//!
//! Whoever has a [`PartialReplica`] is the only one that writes its file: a writer that is to leave is told so
//! ([`fenced`](PartialReplica::fenced)), and nobody gets the block before it has dropped this. So of a writer that was
//! overtaken no write can be under way when the next one begins.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use doldam_proto::digest::{BlockTree, ChainingValue};
use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::disk::{DiskFile, OpenMode};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::open::OpenFile;
use crate::blocks::StoreError;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::store::{BlockStore, Claim};
use crate::blocks::volume::{Reservation, Volume};
use crate::engine::outbox::ReplicaEvent;
use crate::engine::replica::ReplicaKey;
use crate::engine::startup_plan::Place;
use crate::engine::volume_choice;

/// Space that a writer is promised at a time. A whole block is not: most are asked for at full size
/// and many stay small, and a disk of a few hundred MiB would seem full with nothing on it. The
/// reserve of the folder is what keeps writers that grow together from filling the disk.
pub(crate) const PROMISE_BYTES: u64 = 16 << 20;

/// What becomes of a block whose writer leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A client's block: what is verified stays.
    Write,
    /// A repair copy: what came is kept for the next one for a while.
    Copy,
}

/// A block that is being received.
pub(crate) struct PartialReplica {
    pub(crate) store: Arc<BlockStore>,
    pub(crate) volume: Arc<Volume>,
    pub(crate) key: ReplicaKey,
    pub(crate) file: Arc<OpenFile>,
    pub(crate) purpose: Purpose,
    /// Set once the files are where a start finds a replica.
    pub(crate) published: bool,
    /// Of a copy: it is not what was ordered, or could not be published, and nothing of it is to be kept.
    pub(crate) spoiled: bool,
    reservation: Reservation,
    length_max: u64,
    /// Where the preallocated space ends. `None` if preallocation was never tried.
    preallocated_to: Option<u64>,
    /// The file may have bytes that are only in the page cache.
    has_cached_bytes: bool,
    fenced: CancellationToken,
    /// Last, so that all is done before somebody else may have the block.
    _claim: Claim,
}

impl BlockStore {
    /// Begins to receive a block of at most `length_max` bytes, which starts at `file_offset` of its file. Writers of
    /// older generations are told to leave.
    ///
    /// # Errors
    /// If it is here already, somebody else is writing it, it is out of date, or no folder can take
    /// it.
    pub(crate) fn begin_write(
        self: &Arc<Self>,
        key: ReplicaKey,
        file_offset: u64,
        length_max: u64,
    ) -> Result<PartialReplica, StoreError> {
        let fenced = CancellationToken::new();
        let claim = self.claim_anew(key, &fenced)?;
        let needed = length_max.min(PROMISE_BYTES);
        let (file, reservation) = self.create_open(key, file_offset, needed)?;
        let partial =
            self.partial(key, file, Purpose::Write, reservation, length_max, fenced, claim);
        self.state().open.insert(key, Arc::clone(&partial.file));
        Ok(partial)
    }

    /// Begins to receive a repair copy of `length` bytes. If it may go on behind what is kept of one that broke, the
    /// values of the groups that are here are returned, too.
    ///
    /// # Errors
    /// As [`begin_write`](Self::begin_write).
    pub(crate) fn begin_copy(
        self: &Arc<Self>,
        key: ReplicaKey,
        length: u64,
        may_resume: bool,
    ) -> Result<(PartialReplica, Vec<ChainingValue>), StoreError> {
        let claim = self.claim_copy(key)?;
        if !may_resume {
            self.forget_kept(key);
        }
        let kept = self.take_kept(key, length).and_then(|(file, groups)| {
            let left = length - groups.len() as u64 * GROUP_BYTES;
            let reservation = file.volume.reserve(left.min(PROMISE_BYTES));
            if reservation.is_none() {
                remove_unfinished(&file.volume, &file.path());
            }
            Some((file, reservation?, groups))
        });
        let (file, reservation, groups) = if let Some(kept) = kept {
            kept
        } else {
            let (name, kind) = (ReplicaName::copy(key), FileKind::Copy);
            let (file, reservation) = self.create(key, &name, kind, length.min(PROMISE_BYTES))?;
            (file, reservation, Vec::new())
        };
        let fenced = CancellationToken::new();
        let partial = self.partial(key, file, Purpose::Copy, reservation, length, fenced, claim);
        Ok((partial, groups))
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
            preallocated_to: None,
            file,
            purpose,
            published: false,
            spoiled: false,
            reservation,
            length_max,
            fenced,
            _claim: claim,
        }
    }

    fn create_open(
        &self,
        key: ReplicaKey,
        file_offset: u64,
        needed: u64,
    ) -> Result<(Arc<OpenFile>, Reservation), StoreError> {
        self.create(key, &ReplicaName::open(key, file_offset), FileKind::Data, needed)
    }

    /// Creates the file of a block in the folder that suits best.
    fn create(
        &self,
        key: ReplicaKey,
        name: &ReplicaName,
        kind: FileKind,
        needed: u64,
    ) -> Result<(Arc<OpenFile>, Reservation), StoreError> {
        // A folder that fails now is passed over at the next attempt.
        loop {
            let (volume, reservation) = self.choose_volume(needed)?;
            let path = volume.layout().file(Place::Writing, name, kind);
            match create_anew(&volume, &path) {
                Ok(data) => {
                    let (offset, nothing) =
                        (name.file_offset.unwrap_or_default(), (0, Some(Vec::new())));
                    let file = OpenFile::new(volume, path, offset, key.generation, data, nothing);
                    return Ok((Arc::new(file), reservation));
                }
                Err(cause) => {
                    let failure = StoreError::disk(path, "creating a block")(cause);
                    volume.note_error(&failure);
                    if !volume.has_failed() {
                        return Err(failure);
                    }
                }
            }
        }
    }

    fn choose_volume(&self, needed: u64) -> Result<(Arc<Volume>, Reservation), StoreError> {
        let candidates: Vec<_> = self.volumes().iter().map(|volume| volume.candidate()).collect();
        let best = candidates.iter().map(|candidate| candidate.available).max().unwrap_or(0);
        if candidates.iter().all(|candidate| candidate.failed) {
            return Err(StoreError::NoFolder);
        }
        let full = || match self.volumes().iter().find(|volume| volume.lacks_inodes()) {
            Some(volume) if best == 0 => {
                StoreError::NoInodes { path: volume.layout().root().into() }
            }
            Some(_) | None => StoreError::NoSpace { needed, available: best },
        };
        let Some(index) = volume_choice::choose(&candidates, needed) else { return Err(full()) };
        let volume = Arc::clone(self.volume(index));
        match volume.reserve(needed) {
            Some(reservation) => Ok((volume, reservation)),
            None => Err(full()),
        }
    }
}

impl PartialReplica {
    /// Which block.
    pub(crate) fn key(&self) -> ReplicaKey {
        self.key
    }

    /// Its file, as its readers know it.
    pub(crate) fn file(&self) -> &Arc<OpenFile> {
        &self.file
    }

    /// Cancelled when the writer is to leave, for the block is gone on with under a newer generation.
    pub(crate) fn fenced(&self) -> CancellationToken {
        self.fenced.clone()
    }

    /// Writes `bytes` at `offset`, into the page cache.
    ///
    /// # Errors
    /// If the disk is full or fails. This takes no more bytes then.
    pub(crate) fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), StoreError> {
        let new = self.reserve(offset..offset + bytes.len() as u64)?;
        self.has_cached_bytes = true;
        self.note_write(self.file.data().write_all_at(bytes, offset))?;
        self.reservation.used(new);
        Ok(())
    }

    /// Writes aligned `parts` one after another from `offset`, with `direct` bypassing the page cache.
    ///
    /// Blocks on the disk.
    ///
    /// # Errors
    /// As [`write`](Self::write).
    pub(crate) fn write_bulk(
        &mut self,
        mut offset: u64,
        parts: &[&[u8]],
        direct: bool,
    ) -> Result<(), StoreError> {
        if !direct {
            return parts.iter().try_for_each(|part| {
                let start = offset;
                offset += part.len() as u64;
                self.write(start, part)
            });
        }
        if self.has_cached_bytes {
            // Otherwise a power failure could keep the direct write and leave zeros before it. Every replica would have
            // the same zeros, and lease recovery accepts the bytes on which replicas agree.
            self.file.sync_data()?;
            self.has_cached_bytes = false;
        }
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
        if needed > 0 && !self.reservation.extend(needed + left.min(PROMISE_BYTES)) {
            return Err(StoreError::NoSpace { needed, available: self.volume.space().available });
        }
        Ok(new)
    }

    /// Allocates all reserved space from `offset` on, and returns whether that succeeded. Direct writes of concurrent
    /// streams would otherwise interleave on the disk. A failure is ignored: the write reports a full or failed disk.
    fn preallocate(&mut self, offset: u64) -> bool {
        let bytes = self.reservation.outstanding();
        let is_allocated = self.file.data().preallocate(offset, bytes).is_ok();
        self.preallocated_to = Some(if is_allocated { offset + bytes } else { offset });
        if is_allocated {
            self.reservation.used(bytes);
        }
        is_allocated
    }

    /// Frees the preallocated space that was not written.
    pub(super) fn release_preallocated(&mut self) {
        if self.preallocated_to.take().is_some() {
            self.file.release_preallocated();
        }
    }

    fn note_write(&self, written: io::Result<()>) -> Result<(), StoreError> {
        let failed = |cause| StoreError::disk(self.file.path(), "writing a block")(cause);
        self.note(written.map_err(failed))
    }

    /// All of `tree` is verified and written; what is behind the full groups of the first `before` bytes is new.
    pub(crate) fn advance(&self, tree: &BlockTree, before: u64) {
        self.file.advance(tree, (before / GROUP_BYTES) as usize);
    }

    /// What came is not what was ordered: nothing of a copy is kept.
    pub(crate) fn spoil(&mut self) {
        self.spoiled = true;
    }

    /// Passes a result on, and notes on the folder what it says of it.
    pub(crate) fn note<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        result.inspect_err(|failure| self.volume.note_error(failure))
    }

    /// Leaves the block open: a part of a frame may be written behind what is verified.
    fn leave_open(&self, length: u64) {
        let data = self.file.data();
        let cut =
            data.len().and_then(|found| if found > length { data.set_len(length) } else { Ok(()) });
        if let Err(cause) = cut {
            let path = self.file.path();
            warn!(path = %path.display(), %cause, "cannot truncate an open block to its verified length");
        }
        // Who overtook the writer has it in hand from here on.
        if !self.fenced.is_cancelled() {
            self.store.pending_reports().event(self.key, ReplicaEvent::Open { length });
        }
    }
}

impl Drop for PartialReplica {
    fn drop(&mut self) {
        if self.published {
            return;
        }
        self.release_preallocated();
        let length = self.file.length();
        if self.purpose == Purpose::Write {
            if length > 0 {
                return self.leave_open(length);
            }
            self.store.state().open.remove(self.key);
        } else if length > 0 && !self.spoiled && !self.volume.has_failed() {
            return self.store.keep_copy(self.key, Arc::clone(&self.file));
        }
        remove_unfinished(&self.volume, &self.file.path());
    }
}

/// Removes the file of a block that came to nothing.
pub(crate) fn remove_unfinished(volume: &Volume, path: &Path) {
    // What cannot be removed now is removed by the next start.
    if let Err(cause) = volume.disk().remove_file(path)
        && cause.kind() != io::ErrorKind::NotFound
    {
        warn!(path = %path.display(), %cause, "cannot remove an unfinished block");
    }
}

/// Gives the file at `path` a second name; a file of that name, left there by a removal that failed, is replaced.
pub(crate) fn link_anew(volume: &Volume, path: &Path, link: &Path) -> io::Result<()> {
    match volume.disk().hard_link(path, link) {
        Err(cause) if cause.kind() == io::ErrorKind::AlreadyExists => {
            volume.disk().remove_file(link)?;
            volume.disk().hard_link(path, link)
        }
        linked => linked,
    }
}

/// Creates the file at `path`; one that was left there by a removal that failed is replaced.
pub(crate) fn create_anew(volume: &Volume, path: &Path) -> io::Result<Box<dyn DiskFile>> {
    match volume.disk().open(path, OpenMode::CreateNew) {
        Err(cause) if cause.kind() == io::ErrorKind::AlreadyExists => {
            volume.disk().remove_file(path)?;
            volume.disk().open(path, OpenMode::CreateNew)
        }
        opened => opened,
    }
}
