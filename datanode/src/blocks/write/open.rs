//! The data file of an open (unfinished) block, shared by its writer and its readers.
//!
//! A single writer appends after the verified prefix, and verified bytes are never overwritten in this file. A reader
//! that knows the verified length can therefore read up to it at any time without a lock, even if the file is renamed
//! or deleted.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use doldam_proto::digest::block::subtree_value;
use doldam_proto::digest::group::group_chaining_value;
use doldam_proto::digest::{BlockTree, ChainingValue};
use doldam_proto::id::Generation;
use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::planted::{Safeguard, is_off};
use parking_lot::Mutex;

use super::hashes_file::{self, HashesFile, Record};
use crate::blocks::StoreError;
use crate::blocks::data::ReplicaData;
use crate::blocks::format::sidecar::groups_of;
use crate::blocks::read::verify::STEP_BYTES;
use crate::blocks::volume::Volume;
use crate::engine::replica::ReplicaKey;
use crate::engine::startup_plan::Place;

/// The data file of an open (unfinished) block.
pub(crate) struct OpenFile {
    /// The data directory that holds the file.
    pub(crate) volume: Arc<Volume>,
    /// The block's offset in its file.
    pub(crate) file_offset: u64,
    data: ReplicaData,
    /// Whether space may be preallocated after the end of the file.
    is_preallocated: AtomicBool,
    view: Mutex<View>,
}

/// The mutable state of an open file: its current path, verified length and sync status.
#[expect(clippy::struct_excessive_bools, reason = "independent facts about one file")]
struct View {
    path: PathBuf,
    length: u64,
    /// The hash of each 64 KiB group in the first `length` bytes. For a file found at start-up, it is `None` until
    /// first needed.
    groups: Option<Vec<ChainingValue>>,
    /// For a file found at start-up, the length of the prefix that matches its hashes file. It is valid once `groups`
    /// is set. `None` if this process received all bytes.
    proven: Option<u64>,
    /// Whether a verification has discarded bytes of the last writer.
    is_shortened: bool,
    /// The generation stamp of the last writer, as far as it is known.
    written_under: Generation,
    /// The block's [hashes file](hashes_file), if it has one.
    hashes: Option<HashesFile>,
    /// Whether the directory entry for `path` has been synced.
    is_name_synced: bool,
    /// Whether the file was ever synced, in which case clients may rely on its durability. For a file found at start-up
    /// this is unknown, so it is assumed to have been synced.
    was_synced: bool,
    /// Whether a sync has failed. Data may then be lost even if a later sync succeeds. A file found at start-up is
    /// assumed to have had a failed sync.
    sync_failed: bool,
}

impl OpenFile {
    /// Wraps the file at `path`, which has `length` verified bytes. `groups` has the hash of each 64 KiB group of those
    /// bytes, and is `None` for a file found at start-up.
    pub(crate) fn new(
        volume: Arc<Volume>,
        path: PathBuf,
        file_offset: u64,
        written_under: Generation,
        data: ReplicaData,
        length: u64,
        groups: Option<Vec<ChainingValue>>,
    ) -> Self {
        let is_found = groups.is_none();
        let view = View {
            path,
            length,
            groups,
            proven: is_found.then_some(0),
            is_shortened: false,
            written_under,
            hashes: None,
            is_name_synced: false,
            was_synced: is_found,
            sync_failed: is_found,
        };
        Self { volume, file_offset, data, is_preallocated: is_found.into(), view: Mutex::new(view) }
    }

    /// Assigns the hashes file that start-up found for this block.
    pub(crate) fn adopt_hashes(&self, key: ReplicaKey) {
        let mut view = self.view.lock();
        (view.hashes, view.written_under) =
            (Some(HashesFile::new(&self.volume, key)), key.generation);
    }

    /// Returns the generation stamp of the last writer, as far as it is known.
    pub(crate) fn written_under(&self) -> Generation {
        self.view.lock().written_under
    }

    /// Returns the length of the prefix that the last writer is known to have sent. It is shorter than the file only if
    /// start-up found the file.
    ///
    /// # Errors
    ///
    /// Fails if the file or its hashes cannot be read.
    pub(crate) fn received(&self) -> Result<u64, StoreError> {
        self.learn()?;
        let view = self.view.lock();
        Ok(view.proven.map_or(view.length, |proven| proven.min(view.length)))
    }

    /// Returns the length and the group hashes of the file, if it certainly has all bytes that were acknowledged to its
    /// last writer.
    pub(super) fn complete_content(&self) -> Option<(u64, Vec<ChainingValue>)> {
        let view = self.view.lock();
        let groups =
            view.groups.as_ref().filter(|_| view.proven.is_none() && !view.is_shortened)?;
        Some((view.length, groups.clone()))
    }

    /// Records on disk that the writer `key` has sent all verified bytes, of which the first `before` are not new.
    ///
    /// The first bytes of a block of one group get no record, so that small files cost nothing. If they are flushed,
    /// the namenode has their hash.
    ///
    /// # Errors
    ///
    /// Fails if the record cannot be written. The bytes would then not count after a restart.
    pub(crate) fn record_hashes(
        &self,
        key: ReplicaKey,
        before: u64,
        handle: &mut hashes_file::Handle,
    ) -> Result<(), StoreError> {
        let mut view = self.view.lock();
        view.written_under = key.generation;
        let current = view.hashes.clone().filter(|file| file.key == key);
        let is_new = current.is_none();
        let first = if is_new { 0 } else { (before / GROUP_BYTES) as usize };
        let is_needed = before > 0 && !is_off(Safeguard::HashesOfShortBlocks);
        let groups = view.groups.as_deref().filter(|groups| groups.len() > 1 || is_needed);
        let Some(groups) = groups else { return Ok(()) };
        let file = current.unwrap_or_else(|| HashesFile::new(&self.volume, key));
        let records = file.encode(&self.volume, groups, first, view.length);
        let older = view.hashes.replace(file.clone()).filter(|_| is_new);
        drop(view);
        let written = file.write(&self.volume, first, &records, is_new, handle);
        if let Some(older) = older {
            older.remove(&self.volume);
        }
        written.map_err(|cause| {
            StoreError::disk(self.path(), "recording the hashes of a block")(cause)
        })
    }

    /// Deletes the hashes file, once the block is finalized or deleted.
    pub(crate) fn remove_hashes(&self) {
        let hashes = self.view.lock().hashes.take();
        if let Some(file) = hashes {
            file.remove(&self.volume);
        }
    }

    /// Returns the underlying file. Only the writer may write to it, and only after [`length`](Self::length).
    pub(crate) fn data(&self) -> &ReplicaData {
        &self.data
    }

    /// Returns the file's current path.
    pub(crate) fn path(&self) -> PathBuf {
        self.view.lock().path.clone()
    }

    /// Records that the file was renamed to `path`, and that the new directory entry is not synced.
    pub(crate) fn moved(&self, path: PathBuf) {
        let mut view = self.view.lock();
        view.path = path;
        view.is_name_synced = false;
    }

    /// Returns the number of verified bytes.
    pub(crate) fn length(&self) -> u64 {
        self.view.lock().length
    }

    /// Returns whether the hashes of the file's 64 KiB groups are available without reading the file.
    pub(crate) fn is_known(&self) -> bool {
        self.view.lock().groups.is_some()
    }

    /// Returns whether the open block was ever synced, or may have been before this process started.
    pub(crate) fn was_synced(&self) -> bool {
        self.view.lock().was_synced
    }

    /// Records that this file is a copy that replaces `other`. If `other` was synced, this file inherits its durability
    /// guarantee.
    pub(crate) fn inherit_durability(&self, other: &Self) {
        let was_synced = other.was_synced();
        self.view.lock().was_synced |= was_synced;
    }

    /// Takes over the hashes file of `other`, whose data file this one has replaced.
    pub(crate) fn inherit_hashes(&self, other: &Self) {
        let hashes = other.view.lock().hashes.take();
        self.view.lock().hashes = hashes;
    }

    /// Returns whether a sync of the file failed, or may have failed before this process started. Such a file is never
    /// synced again, so a writer that resumes the block must copy it.
    pub(crate) fn is_doubtful(&self) -> bool {
        self.view.lock().sync_failed
    }

    /// Records that the first `length` bytes are written and verified. `new` has the hashes of the 64 KiB groups from
    /// index `first` on.
    pub(crate) fn extend(&self, length: u64, first: usize, new: &[ChainingValue]) {
        let mut view = self.view.lock();
        view.length = length;
        let groups = view.groups.get_or_insert_default();
        groups.truncate(first);
        groups.extend_from_slice(new);
    }

    /// Preallocates `bytes` bytes from `offset`, and returns whether that succeeded.
    pub(crate) fn preallocate(&self, offset: u64, bytes: u64) -> bool {
        self.is_preallocated.store(true, Ordering::Release); // Even a failed call may allocate a part.
        self.data.preallocate(offset, bytes).is_ok()
    }

    /// Returns whether space may be preallocated after the end of the file.
    pub(crate) fn is_preallocated(&self) -> bool {
        self.is_preallocated.load(Ordering::Acquire)
    }

    /// Frees the space that is preallocated after the end of the file. No write may be in progress, and no bytes may be
    /// only in the page cache, because the file's length may become durable ahead of them.
    pub(crate) fn release_preallocated(&self) {
        if !self.is_preallocated.swap(false, Ordering::AcqRel) {
            return;
        }
        // A failure wastes at most one step of preallocation, until the replica is deleted.
        if let Err(cause) = self.data.release_preallocated() {
            let path = self.path();
            tracing::warn!(path = %path.display(), %cause, "cannot free preallocated space");
        }
    }

    /// Truncates the file to `length` bytes. `groups` has the hash of each 64 KiB group (checksum chunk) of the bytes
    /// that remain. No write may be in progress.
    pub(crate) fn cut(&self, length: u64, groups: Vec<ChainingValue>) -> Result<(), StoreError> {
        let path = self.path();
        let cutting = |cause| StoreError::disk(&path, "truncating a block")(cause);
        if self.data.len().map_err(cutting)? > length {
            // Otherwise the new length could become durable ahead of the bytes before it.
            if !is_off(Safeguard::SyncBeforeTruncate) {
                self.sync_data()?;
            }
            self.data.set_len(length).map_err(cutting)?;
        }
        let mut view = self.view.lock();
        (view.length, view.is_shortened) = (length, false);
        view.groups = Some(groups);
        Ok(())
    }

    /// Returns the hash of each 64 KiB group in the first `length` bytes. Reads the file if the hashes are not known
    /// yet.
    ///
    /// # Errors
    ///
    /// Fails if the file is shorter than `length` or cannot be read.
    pub(crate) fn groups(&self, length: u64) -> Result<Vec<ChainingValue>, StoreError> {
        self.learn()?;
        let view = self.view.lock();
        let path = view.path.clone();
        let (Some(groups), true) = (&view.groups, length <= view.length) else {
            return Err(too_short(path));
        };
        let mut found = groups[..groups_of(length)].to_vec();
        let is_same_end = length == view.length || length.is_multiple_of(GROUP_BYTES);
        drop(view);
        if !is_same_end && let Some(last) = found.last_mut() {
            *last = partial_value(&self.data, &path, self.file_offset, length)?;
        }
        Ok(found)
    }

    /// Rereads and verifies the file, because the disk may have corrupted it since it was written. If a 64 KiB group is
    /// corrupt, the verified length is reduced to the start of the first such group. No write may be in progress.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read.
    pub(crate) fn verify_again(&self) -> Result<(), StoreError> {
        let (path, length, known) = {
            let view = self.view.lock();
            (view.path.clone(), view.length, view.groups.clone())
        };
        // A file found at start-up is compared with its hashes file when it is first read.
        let Some(known) = known else { return Ok(()) };
        let found = read_groups(&self.data, self.file_offset, length);
        let found = found.map_err(StoreError::disk(&path, "reading a block"))?;
        let good = known.iter().zip(&found).take_while(|(known, found)| known == found).count();
        if good < known.len() {
            let good_bytes = good as u64 * GROUP_BYTES;
            tracing::error!(path = %path.display(), good_bytes, "an open block was corrupted on disk");
            let mut view = self.view.lock();
            (view.length, view.is_shortened) = (good_bytes, true);
            view.groups = Some(known[..good].to_vec());
        }
        Ok(())
    }

    /// Rebuilds the hash tree over the first `length` bytes, so that a writer can append to it. `groups` has the hash
    /// of each 64 KiB group of those bytes.
    ///
    /// # Errors
    ///
    /// Fails if the last group cannot be read or does not match its hash.
    pub(crate) fn tree(
        &self,
        key: ReplicaKey,
        length: u64,
        groups: &[ChainingValue],
    ) -> Result<BlockTree, StoreError> {
        tree_of(key, &self.data, &self.path(), self.file_offset, length, groups)
    }

    /// Syncs the file's contents, but not its directory entry.
    ///
    /// Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if this sync fails, or an earlier one may have failed.
    pub(crate) fn sync_data(&self) -> Result<(), StoreError> {
        let path = self.path();
        if self.view.lock().sync_failed {
            let cause = std::io::Error::other("an earlier sync of it failed or may have failed");
            return Err(StoreError::disk(path, "syncing a block")(cause));
        }
        let synced = self.data.sync_data();
        synced.map_err(StoreError::disk(path, "syncing a block")).inspect_err(|failure| {
            self.view.lock().sync_failed = true;
            self.volume.note_error(failure);
        })
    }

    /// Syncs the file's contents and its directory entry.
    ///
    /// Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if this sync fails, or an earlier one may have failed.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        self.sync_data()?;
        let (path, is_name_synced) = {
            let mut view = self.view.lock();
            // A client may now be told that the data is durable, so later operations on the block must keep it durable.
            view.was_synced = true;
            (view.path.clone(), view.is_name_synced)
        };
        if is_name_synced {
            return Ok(());
        }
        let directory = self.volume.layout().place(Place::Writing);
        let synced = self.volume.disk().sync_dir(&directory);
        synced
            .map_err(StoreError::disk(directory, "syncing the directory of open blocks"))
            .inspect_err(|failure| self.volume.note_error(failure))?;
        let mut view = self.view.lock();
        // If the file was renamed in the meantime, its new directory entry is not synced.
        view.is_name_synced |= view.path == path;
        Ok(())
    }

    /// Reads a file that was found at start-up, and computes the hash of each of its 64 KiB groups. Does nothing if the
    /// hashes are known.
    fn learn(&self) -> Result<(), StoreError> {
        if self.is_known() {
            return Ok(());
        }
        let path = self.path();
        let length = self.length();
        let learned = read_groups(&self.data, self.file_offset, length)
            .map_err(StoreError::disk(path, "reading a block"))
            .and_then(|groups| Ok((self.proven_length(&groups, length)?, groups)));
        let mut view = self.view.lock();
        if view.groups.is_some() {
            return Ok(()); // Another thread computed the hashes first, and may have appended since.
        }
        let (proven, groups) = learned?;
        (view.proven, view.groups) = (Some(proven), Some(groups));
        Ok(())
    }

    /// Returns the length of the prefix that matches the hashes file. The data file has `length` bytes, and its 64 KiB
    /// groups have the hashes `groups`.
    fn proven_length(&self, groups: &[ChainingValue], length: u64) -> Result<u64, StoreError> {
        let path = self.path();
        let hashes = self.view.lock().hashes.clone();
        let Some(file) = hashes else { return Ok(0) };
        let records = file.read(&self.volume, groups.len());
        let records = records.map_err(StoreError::disk(&path, "reading the hashes of a block"))?;
        let mut proven = 0;
        for (Record { end, hash }, stored) in records.into_iter().zip(groups) {
            let stored_end = length.min(proven + GROUP_BYTES);
            if end == stored_end && hash == file.mask(&self.volume, *stored) {
                proven = end;
                continue;
            }
            // The datanode may have stopped after it extended this group, and before it updated the record.
            let is_behind = (proven + 1..stored_end).contains(&end)
                && file
                    .mask(&self.volume, partial_value(&self.data, &path, self.file_offset, end)?)
                    == hash;
            return Ok(if is_behind { end } else { proven });
        }
        Ok(proven)
    }
}

fn too_short(path: PathBuf) -> StoreError {
    StoreError::disk(path, "reading a block")(std::io::ErrorKind::UnexpectedEof.into())
}

fn read_groups(
    data: &ReplicaData,
    file_offset: u64,
    length: u64,
) -> std::io::Result<Vec<ChainingValue>> {
    let mut buffer = vec![0; STEP_BYTES.min(length as usize)];
    let mut groups = Vec::with_capacity(groups_of(length));
    let mut offset = 0;
    while offset < length {
        let count = (length - offset).min(STEP_BYTES as u64) as usize;
        data.read_exact_at(&mut buffer[..count], offset)?;
        for group in buffer[..count].chunks(GROUP_BYTES as usize) {
            groups.push(group_chaining_value(file_offset + offset, group));
            offset += group.len() as u64;
        }
    }
    Ok(groups)
}

/// Returns the hash of the incomplete last 64 KiB group of a block of `length` bytes.
pub(crate) fn partial_value(
    data: &ReplicaData,
    path: &std::path::Path,
    file_offset: u64,
    length: u64,
) -> Result<ChainingValue, StoreError> {
    let start = length / GROUP_BYTES * GROUP_BYTES;
    Ok(group_chaining_value(file_offset + start, &data.read_range(path, start..length)?))
}

/// Rebuilds the hash tree of a block of `length` bytes from the hashes of its 64 KiB groups, so that a writer can
/// append to it.
pub(crate) fn tree_of(
    key: ReplicaKey,
    data: &ReplicaData,
    path: &std::path::Path,
    file_offset: u64,
    length: u64,
    groups: &[ChainingValue],
) -> Result<BlockTree, StoreError> {
    // If the whole file is exactly one 64 KiB group, reread that group although it is complete. The file's digest
    // cannot be derived from the group's hash alone.
    let is_whole_file = file_offset == 0 && length == GROUP_BYTES;
    let full = if is_whole_file { 0 } else { (length / GROUP_BYTES) as usize };
    let mut tree = BlockTree::from_full_groups(file_offset, groups[..full].to_vec(), None);
    if tree.length() < length {
        let last = data.read_range(path, tree.length()..length)?;
        let value = tree.push_group(&last);
        if groups.last() != Some(&value) {
            let what = "checksum mismatch in its last group".to_owned();
            return Err(StoreError::Damaged { key, what });
        }
    }
    Ok(tree)
}

/// Returns whether `groups`, the hashes of a block's 64 KiB groups, combine to the block hash `value`.
pub(crate) fn groups_match_hash(groups: &[ChainingValue], value: &ChainingValue) -> bool {
    subtree_value(groups).as_ref() == Some(value)
}
