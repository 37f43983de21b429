//! Clones a local replica for a copied file: the same bytes at the same file offset, under a new block id.
//!
//! The clone of a full block is a hard link, so only a sidecar is written. The shared file never changes: nothing is
//! appended to a full block, and a writer that resumes from a shorter length copies the prefix first
//! ([`takeover`](super::takeover)). Only a replica whose own files are synced is shared, so that one failed sync cannot
//! lose both the original and the clone.
//!
//! Other blocks are copied and verified. In both cases each replica is verified, replaced and deleted independently.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use doldam_proto::digest::{BlockTree, ChainingValue};
use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::disk::OpenMode;
use tokio_util::sync::CancellationToken;

use super::assembly::Assembled;
use super::open::{OpenFile, groups_match_hash};
use super::partial::{PartialReplica, Purpose, link_replacing, remove_unfinished};
use crate::blocks::StoreError;
use crate::blocks::data::ReplicaData;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::format::sidecar::sidecar_bytes;
use crate::blocks::read::open_replica::OpenReplica;
use crate::blocks::read::readable::Readable;
use crate::blocks::read::verify::STEP_BYTES;
use crate::blocks::store::BlockStore;
use crate::engine::replica::{ReplicaKey, ReplicaState};
use crate::engine::startup_plan::Place;

/// A request to clone a local replica under a new block id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CloneRequest {
    /// The replica to create.
    pub(crate) key: ReplicaKey,
    /// The local replica to clone.
    pub(crate) original: ReplicaKey,
    /// The offset of both blocks in their respective files.
    pub(crate) file_offset: u64,
    /// The length of the original's prefix to clone.
    pub(crate) length: u64,
    /// The expected hash of that prefix.
    pub(crate) value: ChainingValue,
    /// The block size of the new block's file.
    pub(crate) block_bytes: u64,
}

impl BlockStore {
    /// Creates the clone described by `twin`. With `sync`, it is durable on return. `done` is updated with the number
    /// of bytes copied so far.
    ///
    /// Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the original is missing, is corrupt or does not match the hash, or if the disk is full or returns an
    /// error.
    pub(crate) fn clone_replica(
        self: &Arc<Self>,
        twin: &CloneRequest,
        sync: bool,
        done: &AtomicU64,
    ) -> Result<Assembled, StoreError> {
        let original = self.replicas.open_to_read(twin.original, twin.length)?;
        let groups = original.groups(twin.length);
        let groups = groups.map_err(|failure| self.replicas.judge(&original, failure))?;
        if original.file_offset() != twin.file_offset || !groups_match_hash(&groups, &twin.value) {
            return Err(StoreError::OtherBytes { key: twin.original, length: twin.length });
        }
        let linked = match &original {
            Readable::Whole(replica) => self.link(twin, replica)?,
            Readable::Open(..) => None,
        };
        let linked_in = linked.as_ref().map(|partial| partial.volume.index());
        let (partial, tree) = match linked {
            Some(partial) => (partial, BlockTree::from_full_groups(twin.file_offset, groups, None)),
            None => self.copy_verified(twin, &original, &groups, done)?,
        };
        let empty = || StoreError::TooShort { key: twin.original, length: 0 };
        let digest = tree.digest().ok_or_else(empty)?;
        let durable = partial.publish(&tree, &digest, sync)?;
        if let Some(volume) = linked_in {
            self.map.lock().inventory.share(volume, twin.original, twin.key);
            // The namenode must not plan with usage figures that show no shared bytes.
            self.reports.hurry();
        }
        Ok(Assembled { length: twin.length, digest, durable })
    }

    /// Starts the clone as a hard link to the data file of `replica`. Returns `None` if the file cannot be shared and
    /// must be copied.
    fn link(
        self: &Arc<Self>,
        twin: &CloneRequest,
        replica: &OpenReplica,
    ) -> Result<Option<PartialReplica>, StoreError> {
        // A block of a single 64 KiB group is always copied: its digest requires reading its bytes, so a link saves
        // nothing.
        let is_full = replica.length == twin.length
            && twin.length == twin.block_bytes
            && twin.length > GROUP_BYTES;
        let is_final =
            self.map.find(replica.key).is_ok_and(|found| found.state == ReplicaState::Final);
        let volume = self.disks.volume(replica.volume);
        if !is_full
            || !is_final
            || !volume.takes_blocks()
            || replica.sidecar.placements()?.is_some()
        {
            return Ok(None);
        }
        // If this data directory is full, fall back to a copy, which may fit in another directory.
        let Some(reservation) = volume.reserve(sidecar_bytes(twin.length)) else { return Ok(None) };
        let fenced = CancellationToken::new();
        let claim = self.map.claim_for_new_write(twin.key, &fenced)?;
        let name = ReplicaName::open(twin.key, twin.file_offset);
        let link = volume.layout().file(Place::Writing, &name, FileKind::Data);
        let linked = link_replacing(volume, &replica.data_path, &link);
        // Fall back to a copy if the file system lacks hard links, the file has too many links, or the original was
        // just deleted.
        let Ok(data) = linked.and_then(|()| ReplicaData::open(volume, &link, OpenMode::Read))
        else {
            remove_unfinished(volume, &link);
            return Ok(None);
        };
        let offset = twin.file_offset;
        let generation = twin.key.generation;
        let file =
            OpenFile::new(Arc::clone(volume), link, offset, generation, data, 0, Some(Vec::new()));
        let file = Arc::new(file);
        let purpose = Purpose::Write;
        let partial =
            self.partial(twin.key, file, purpose, reservation, twin.length, fenced, claim);
        self.map.lock().open.insert(twin.key, Arc::clone(partial.file()));
        Ok(Some(partial))
    }

    /// Copies the original's bytes to the new block, and verifies each 64 KiB group against its hash in `groups`.
    fn copy_verified(
        self: &Arc<Self>,
        twin: &CloneRequest,
        original: &Readable,
        groups: &[ChainingValue],
        done: &AtomicU64,
    ) -> Result<(PartialReplica, BlockTree), StoreError> {
        let mut partial = self.begin_write(twin.key, twin.file_offset, twin.length)?;
        let mut tree = BlockTree::new(twin.file_offset);
        let mut buffer = vec![0; STEP_BYTES.min(twin.length as usize)];
        while tree.length() < twin.length {
            let offset = tree.length();
            let count = (twin.length - offset).min(STEP_BYTES as u64) as usize;
            let step = &mut buffer[..count];
            let read = original.data().read_exact_at(step, offset);
            read.map_err(|cause| original.failed("reading a block", cause))
                .map_err(|failure| self.replicas.judge(original, failure))?;
            for group in step.chunks(GROUP_BYTES as usize) {
                let at = tree.length();
                let index = tree.groups().len();
                if groups.get(index) != Some(&tree.push_group(group)) {
                    let key = ReplicaKey { generation: original.generation(), ..twin.original };
                    let what = format!("checksum mismatch at offset {at}");
                    return Err(self.replicas.judge(original, StoreError::Damaged { key, what }));
                }
            }
            partial.write(offset, step)?;
            done.store(tree.length(), Ordering::Relaxed);
        }
        Ok((partial, tree))
    }
}

#[cfg(test)]
mod tests;
