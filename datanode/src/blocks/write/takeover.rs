//! Lets a new writer take over a block, to resume an abandoned open block or to append to a finalized replica.
//!
//! 1. [`begin_take_over`](crate::blocks::map::ReplicaMap::begin_take_over) claims the block with its new generation
//!    stamp. From then on, older stamps are rejected and their writers are fenced.
//! 2. [`wait_for_older_writers`](crate::blocks::map::ReplicaMap::wait_for_older_writers) waits until each of those
//!    writers has dropped its [`PartialReplica`], without which it cannot write.
//! 3. [`take_over`](BlockStore::take_over) finds the newest copy that has the requested prefix, checks the prefix
//!    against the requested hash, truncates the rest, and renames the file to the new generation stamp.
//!
//! A data file may have several hard links. An append continues in the replica's own file, after the replica's end.
//! Both blocks stay valid, because each records its own length. For that reason, bytes below the length of any other
//! local copy of the block are never overwritten or truncated. If a takeover would require that, the prefix is copied
//! to a new file instead, as is that of a packed replica, and of one whose file may have [layers](super::layer)
//! or has a full encryption header.

use std::io;
use std::path::Path;
use std::sync::Arc;

use doldam_proto::digest::group::group_chaining_value;
use doldam_proto::digest::{BlockTree, ChainingValue};
use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::disk::OpenMode;

use super::open::{OpenFile, groups_match_hash, tree_of};
use super::partial::{
    PartialReplica, Purpose, RESERVATION_STEP_BYTES, link_replacing, remove_unfinished,
};
use crate::blocks::StoreError;
use crate::blocks::data::ReplicaData;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::map::claim::TakeOver;
use crate::blocks::read::verify::STEP_BYTES;
use crate::blocks::store::BlockStore;
use crate::blocks::volume::Volume;
use crate::engine::open_blocks::{Held, may_share_file, sources};
use crate::engine::replica::ReplicaKey;
use crate::engine::startup_plan::Place;

/// The prefix of a block that a new writer resumes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Start {
    /// The block's offset in its file.
    pub(crate) file_offset: u64,
    /// The length of the prefix to keep.
    pub(crate) length: u64,
    /// The expected hash of the prefix.
    pub(crate) value: ChainingValue,
    /// The maximum final length of the block.
    pub(crate) length_max: u64,
}

impl BlockStore {
    /// Turns the prefix `start` of a local copy into an open block with the new generation stamp. Also returns the
    /// prefix's hash tree, for the writer to extend.
    ///
    /// Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if no local copy has that prefix, or the disk returns an error.
    pub(crate) fn take_over(
        self: &Arc<Self>,
        take: TakeOver,
        start: Start,
    ) -> Result<(PartialReplica, BlockTree), StoreError> {
        let key = take.key;
        let held = {
            let state = self.map.lock();
            if let Some(found) = state.newer_than(key, Purpose::Write) {
                return Err(StoreError::OtherGeneration { key, found });
            }
            state.held(key)
        };
        let mut refusal = StoreError::NotFound { key };
        for source in sources(held, key.generation, start.length) {
            let taken = if source.is_open {
                self.take_open(key, source, start)
            } else {
                self.take_replica(key, source, start)
            };
            match taken {
                Ok((file, tree)) => {
                    let left = (start.length_max - start.length).min(RESERVATION_STEP_BYTES);
                    let full = StoreError::NoSpace {
                        needed: left,
                        available: file.volume.space().available,
                    };
                    // A writer needs at least one byte beyond the reserve. Lease recovery has no bytes left to write.
                    let reservation = file.volume.reserve(left).or_else(|| file.volume.reserve(1));
                    let reservation = reservation.ok_or(full)?;
                    let TakeOver { fenced, claim, .. } = take;
                    let purpose = Purpose::Write;
                    let max = start.length_max;
                    let partial = self.partial(key, file, purpose, reservation, max, fenced, claim);
                    if start.length < max {
                        partial.record_hashes(0)?; // The new writer's hash has confirmed the prefix.
                    }
                    return Ok((partial, tree));
                }
                Err(failure) => {
                    if let (StoreError::Damaged { key, what }, false) = (&failure, source.is_open) {
                        self.replicas.quarantine(*key, what);
                    }
                    refusal = failure;
                }
            }
        }
        Err(refusal)
    }

    /// Like [`take_over`](Self::take_over), but copies the prefix from a replica with a newer generation stamp.
    ///
    /// # Errors
    ///
    /// Fails if no such replica has that prefix, or the disk returns an error.
    pub(super) fn copy_from_newer(
        self: &Arc<Self>,
        take: TakeOver,
        start: Start,
    ) -> Result<(PartialReplica, BlockTree), StoreError> {
        let TakeOver { key, fenced, claim } = take;
        let mut held = self.map.lock().held(key);
        held.retain(|it| {
            !it.is_open && it.generation > key.generation && it.length >= start.length
        });
        for source in held {
            let from = ReplicaKey { generation: source.generation, ..key };
            let replica = self.replicas.open(from)?;
            let groups = replica.groups(start.length)?;
            if replica.sidecar.header().file_offset != start.file_offset
                || !groups_match_hash(&groups, &start.value)
            {
                continue;
            }
            let bytes =
                Bytes { key: from, data: &replica.data, path: &replica.data_path, groups: &groups };
            let tree =
                tree_of(from, bytes.data, bytes.path, start.file_offset, start.length, &groups)?;
            let (volume, mut reservation) = self.disks.choose_volume(start.length)?;
            reservation.used(start.length); // The copy reserves its own space.
            let file = self.copy_to(&volume, key, start, bytes)?;
            let mut partial =
                self.partial(key, file, Purpose::Write, reservation, start.length, fenced, claim);
            partial.is_recreated = true;
            return Ok((partial, tree));
        }
        Err(StoreError::OtherBytes { key, length: start.length })
    }

    /// Takes over an open block that its writer has abandoned.
    fn take_open(
        self: &Arc<Self>,
        key: ReplicaKey,
        source: Held,
        start: Start,
    ) -> Result<(Arc<OpenFile>, BlockTree), StoreError> {
        let from = ReplicaKey { generation: source.generation, ..key };
        let (file, _taken) = self.map.claim_open_file(from, key)?;
        file.verify_again()?;
        if file.length() < start.length {
            return Err(StoreError::OtherBytes { key, length: start.length });
        }
        let groups = file.groups(start.length)?;
        if file.file_offset != start.file_offset || !groups_match_hash(&groups, &start.value) {
            return Err(StoreError::OtherBytes { key, length: start.length });
        }
        let tree = file.tree(from, start.length, &groups)?;
        file.volume.check_working()?;
        let held = self.map.lock().held_with_corrupt(key);
        // Only a clone shares a file without a replica of its own block. Layers may follow it there.
        let is_clone = held.iter().all(|it| it.is_open) && file.data().is_shared().unwrap_or(true);
        if is_clone && !file.is_doubtful() || !may_share_file(&held, source, start.length) {
            let data = file.data();
            let path = file.path();
            let bytes = Bytes { key: from, data, path: &path, groups: &groups };
            let copied = self.copy_to(&file.volume, key, start, bytes)?;
            copied.inherit_durability(&file);
            return Ok((copied, tree));
        }
        let file = if file.is_doubtful() || !file.data().can_resume() {
            // After a sync that may have failed, the file must be copied. A client may rely on these bytes being
            // durable, so the copy must be synced. `copy_to` does that if the copy keeps the old name.
            let data = file.data();
            let path = file.path();
            let bytes = Bytes { key: from, data, path: &path, groups: &groups };
            self.copy_to(&file.volume, from, start, bytes)?
        } else {
            // Truncate before renaming to the new generation stamp. A crash in between then leaves the old stamp with
            // the prefix that all replicas share, rather than the new stamp with obsolete bytes.
            file.cut(start.length, groups)?;
            file
        };
        self.rename_open(&file, from, key)?;
        Ok((file, tree))
    }

    /// Starts an open block from the prefix of a finalized replica, which itself stays unchanged.
    fn take_replica(
        self: &Arc<Self>,
        key: ReplicaKey,
        source: Held,
        start: Start,
    ) -> Result<(Arc<OpenFile>, BlockTree), StoreError> {
        let from = ReplicaKey { generation: source.generation, ..key };
        // Verify the data, which may be corrupt even though the sidecar is intact. Other datanodes will delete their
        // old replicas in favour of the block that is built from it.
        self.replicas.verify(from, None)?;
        self.deferred_syncs.settle(from)?;
        let replica = self.replicas.open(from)?;
        let groups = replica.groups(start.length)?;
        let file_offset = replica.sidecar.header().file_offset;
        if file_offset != start.file_offset || !groups_match_hash(&groups, &start.value) {
            return Err(StoreError::OtherBytes { key, length: start.length });
        }
        let data = &replica.data;
        let path = &replica.data_path;
        let tree = tree_of(from, data, path, file_offset, start.length, &groups)?;
        let volume = Arc::clone(self.disks.volume(replica.volume));
        volume.check_working()?;
        let is_packed = path.starts_with(volume.layout().packs());
        let extending = self.disks.storage(replica.volume).files.extending();
        let has_layers = || Ok::<_, io::Error>(data.len()? > replica.length && data.is_shared()?);
        if is_packed
            || !data.can_resume()
            || !may_share_file(&self.map.lock().held_with_corrupt(key), source, start.length)
            || replica.sidecar.placements()?.is_some()
            || has_layers().unwrap_or(true)
        {
            drop(extending);
            let bytes = Bytes { key: from, data, path, groups: &groups };
            return Ok((self.copy_to(&volume, key, start, bytes)?, tree));
        }
        let name = ReplicaName::open(key, file_offset);
        let link = volume.layout().file(Place::Writing, &name, FileKind::Data);
        let opened = link_replacing(&volume, path, &link)
            .and_then(|()| ReplicaData::open(&volume, &link, OpenMode::Write));
        let data = match opened {
            // Fall back to a copy if the file system lacks hard links or the file has too many links.
            Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
                drop(extending);
                let bytes = Bytes { key: from, data, path, groups: &groups };
                return Ok((self.copy_to(&volume, key, start, bytes)?, tree));
            }
            opened => opened.map_err(StoreError::disk(&link, "linking a block"))?,
        };
        let file = OpenFile::new(
            volume,
            link,
            file_offset,
            key.generation,
            data,
            start.length,
            Some(groups.clone()),
        );
        file.cut(start.length, groups)?; // Remove any bytes that an earlier append left after the replica's end.
        let file = Arc::new(file);
        self.map.lock().open.insert(key, Arc::clone(&file));
        Ok((file, tree))
    }

    /// Renames an open block to its new generation stamp, on disk and in the table of open blocks.
    pub(crate) fn rename_open(
        &self,
        file: &Arc<OpenFile>,
        from: ReplicaKey,
        to: ReplicaKey,
    ) -> Result<(), StoreError> {
        if from == to {
            return Ok(());
        }
        let name = ReplicaName::open(to, file.file_offset);
        let path = file.volume.layout().file(Place::Writing, &name, FileKind::Data);
        let old = file.path();
        let renamed = file.volume.disk().rename(&old, &path);
        renamed
            .map_err(StoreError::disk(old, "renaming an open block"))
            .inspect_err(|failure| file.volume.note_error(failure))?;
        file.moved(path);
        let mut state = self.map.lock();
        state.open.remove(from);
        state.open.insert(to, Arc::clone(file));
        Ok(())
    }

    /// Copies a block's prefix to a new open block in the same data directory, and verifies it on the way. The copy
    /// gets its final name only when it is complete. If it replaces a file of that name or continues a packed replica,
    /// it is synced first, because a client may rely on those bytes being durable.
    fn copy_to(
        &self,
        volume: &Arc<Volume>,
        key: ReplicaKey,
        start: Start,
        from: Bytes<'_>,
    ) -> Result<Arc<OpenFile>, StoreError> {
        let file_of = |name, kind| volume.layout().file(Place::Writing, &name, kind);
        let path = file_of(ReplicaName::open(key, start.file_offset), FileKind::Data);
        let aside = file_of(ReplicaName::copy(key), FileKind::Copy);
        let replaced = self.map.lock().open.get(key).cloned();
        // Replacing a file needs no reservation, because the old file's space is freed.
        let needed = if replaced.is_some() { 0 } else { start.length };
        let available = volume.space().available;
        let mut reservation =
            volume.reserve(needed).ok_or(StoreError::NoSpace { needed, available })?;
        let failed = |cause| StoreError::disk(&aside, "copying a block")(cause);
        self.partial_copies.delete(key);
        let copied = ReplicaData::create(volume, &aside).map_err(failed).and_then(|data| {
            from.copy(volume, &data, &aside, start)?;
            let must_sync = replaced.is_some() || from.path.starts_with(volume.layout().packs());
            let synced = if must_sync { data.sync_data() } else { Ok(()) };
            let named = synced.and_then(|()| volume.disk().rename(&aside, &path));
            named.map_err(failed).inspect_err(|failure| volume.note_error(failure))?;
            Ok(data)
        });
        let data = copied.inspect_err(|_| remove_unfinished(volume, &aside))?;
        reservation.used(start.length);
        let volume = Arc::clone(volume);
        let offset = start.file_offset;
        let file = Arc::new(OpenFile::new(
            volume,
            path,
            offset,
            key.generation,
            data,
            start.length,
            Some(from.groups.to_vec()),
        ));
        if let Some(replaced) = replaced {
            file.inherit_durability(&replaced);
            file.inherit_hashes(&replaced);
        }
        self.map.lock().open.insert(key, Arc::clone(&file));
        Ok(file)
    }
}

/// The source of a copy: a block's data file, and the expected hash of each of its 64 KiB groups.
struct Bytes<'a> {
    key: ReplicaKey,
    data: &'a ReplicaData,
    path: &'a Path,
    groups: &'a [ChainingValue],
}

impl Bytes<'_> {
    /// Copies and verifies the prefix `start`. Only write errors, not read errors, can mark the data directory as
    /// failed.
    fn copy(
        &self,
        volume: &Volume,
        to: &ReplicaData,
        to_path: &Path,
        start: Start,
    ) -> Result<(), StoreError> {
        let mut buffer = vec![0; STEP_BYTES.min(start.length as usize)];
        let mut offset = 0;
        while offset < start.length {
            let count = (start.length - offset).min(STEP_BYTES as u64) as usize;
            let step = &mut buffer[..count];
            let read = self.data.read_exact_at(step, offset);
            read.map_err(StoreError::disk(self.path, "reading a block"))?;
            let mut at = offset;
            for group in step.chunks(GROUP_BYTES as usize) {
                let value = group_chaining_value(start.file_offset + at, group);
                if self.groups.get((at / GROUP_BYTES) as usize) != Some(&value) {
                    let what = format!("checksum mismatch at offset {at}");
                    return Err(StoreError::Damaged { key: self.key, what });
                }
                at += group.len() as u64;
            }
            let written = to.write_all_at(step, offset);
            written
                .map_err(StoreError::disk(to_path, "copying a block"))
                .inspect_err(|failure| volume.note_error(failure))?;
            offset += count as u64;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
