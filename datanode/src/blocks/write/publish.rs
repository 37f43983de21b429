//! Publishes (finalizes) a fully written block as a replica.
//!
//! The steps, and the reasons for their order:
//!
//! 1. The sidecar is written to `writing/`.
//! 2. The data file and the sidecar are synced with `fdatasync`, because a final name must never be durable before the
//!    file's contents. Unused preallocated space is freed afterwards, because that can make the file's length durable.
//! 3. The data file is renamed into `blocks/`, and then the sidecar. Only the pair counts as a replica. After a crash
//!    between the two renames, start-up completes the pair and has it verified
//!    ([`startup_plan`](crate::engine::startup_plan)).
//! 4. The directory of both files is synced, which makes the renames durable.
//! 5. The replica is added to the inventory, and the writer gets its acknowledgement.
//!
//! An acknowledged replica therefore costs two `fdatasync` calls and one directory sync. The following are not synced:
//!
//! - `writing/`, which the files leave. If a crash brings their old names back, the block is open again or has both
//!   names.
//! - The parent directories, which have existed since the data directory was formatted.
//! - Attributes such as timestamps, on which nothing depends.
//!
//! A writer that does not wait for durability skips steps 2 and 4. Its sidecar is named `.unsynced` until a deferred
//! sync has performed both steps ([`deferred`](crate::blocks::sync::deferred)). If start-up finds such a name, it
//! verifies every byte of the replica.
//!
//! A small block that must be durable replaces steps 1 to 4 with a record in a [pack](crate::blocks::pack). Its open
//! file, if it has one, is deleted afterwards. If the pack does not accept the block, it is published as files.
//!
//! A block that was synced while it was open must survive a crash, whichever renames the crash undoes. It is published
//! with all syncs, and `writing/` is also synced before step 3, so that the sidecar's directory entry is durable too. A
//! block that continues a durable replica is not left to the deferred sync either.

use std::path::Path;
use std::sync::Arc;

use doldam_proto::digest::BlockTree;
use doldam_proto::digest::block::BlockDigest;
use doldam_runtime::planted::{Bug, is_planted};

use super::partial::{Content, PartialReplica, create_replacing, remove_unfinished};
use crate::blocks::StoreError;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::format::sidecar::encode_sidecar;
use crate::blocks::pack::append::Record;
use crate::blocks::pack::format::{Header, PACKED_BYTES_MAX};
use crate::engine::replica::{PackSlot, Replica, ReplicaState};
use crate::engine::startup_plan::Place;

impl PartialReplica {
    /// Finalizes the block, whose bytes must all be written and verified, as a replica. With `sync`, it is durable on
    /// return, either in its own files or in a pack. Without `sync`, the sync is deferred, unless too many
    /// replicas are already waiting for one. Returns whether the replica is durable.
    ///
    /// Performs blocking I/O. On an error, the block stays unfinished.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full or returns an error, or a newer generation stamp has fenced this writer.
    pub(crate) fn publish(
        mut self,
        tree: &BlockTree,
        digest: &BlockDigest,
        sync: bool,
    ) -> Result<bool, StoreError> {
        self.spoiled = true; // If finalizing a re-replicated block fails, its data is not kept for a retry.
        let must_sync = sync
            || self.file.was_synced()
            || self.replaces_durable()
            || !self.store.deferred_syncs.has_room();
        let record = if must_sync { self.record(tree, digest)? } else { None };
        let slot =
            self.storage().packs.append(record.into_iter().collect()).unwrap_or_default().pop();
        self.publish_as(slot, tree, digest, must_sync).map(|()| must_sync)
    }

    /// Finalizes the block as the synced record in `slot`, or else as files.
    pub(super) fn publish_as(
        mut self,
        slot: Option<PackSlot>,
        tree: &BlockTree,
        digest: &BlockDigest,
        sync: bool,
    ) -> Result<(), StoreError> {
        if let Some(slot) = slot {
            self.published = true;
            self.enter(tree.length(), ReplicaState::Final, Some(slot));
            if self.content == Content::InFile {
                remove_unfinished(&self.volume, &self.file.path());
            }
            return Ok(());
        }
        if let Content::Held(bytes) = &mut self.content {
            let bytes = std::mem::take(bytes);
            self.write(0, &bytes)?;
            self.advance(tree, 0)?;
        }
        self.publish_files(tree, digest, sync)
    }

    /// Whether this block can be packed if it ends after `length` bytes.
    pub(crate) fn fits_pack(&self, length: u64) -> bool {
        length <= PACKED_BYTES_MAX && self.storage().packs.is_enabled() && !self.volume.has_failed()
    }

    /// Returns the block as a record for a pack, or `None` if it cannot be packed.
    pub(super) fn record(
        &self,
        tree: &BlockTree,
        digest: &BlockDigest,
    ) -> Result<Option<Record>, StoreError> {
        let key = self.key;
        let length = tree.length();
        let hash = digest.chaining_value;
        if !self.fits_pack(length) {
            return Ok(None);
        }
        let header = Header { key, length: length as u32, file_offset: tree.file_offset(), hash };
        let data = if let Content::Held(data) = &self.content {
            data.clone()
        } else {
            let mut data = vec![0; length as usize];
            if self.file.data().read_exact_at(&mut data, 0).is_err() || !header.matches(&data) {
                return Ok(None);
            }
            data
        };
        self.check_newest()?;
        Ok(Some(Record { header, data }))
    }

    fn publish_files(
        mut self,
        tree: &BlockTree,
        digest: &BlockDigest,
        sync: bool,
    ) -> Result<(), StoreError> {
        let name = ReplicaName::whole(self.key, tree.length());
        let volume = Arc::clone(&self.volume);
        let layout = volume.layout();
        let aside = layout.file(Place::Writing, &name, FileKind::Side);
        let state = if sync { ReplicaState::Final } else { ReplicaState::Unsynced };
        let data = layout.file(Place::Blocks, &name, FileKind::Data);
        let side = layout.file(Place::Blocks, &name, FileKind::side_of(state));
        let open = self.file.path();

        let sidecar = encode_sidecar(self.key, tree, digest);
        let prepared = self
            .write_sidecar(&aside, &sidecar, sync)
            .and_then(|()| self.release_preallocated())
            .and_then(|()| self.sync_names_of_open())
            .and_then(|()| self.check_newest())
            .and_then(|()| self.rename(&open, &data));
        let published = prepared.and_then(|()| {
            let renamed = self.rename(&aside, &side);
            let synced = renamed.and_then(|()| if sync { self.sync_parent_dir(&data) } else { Ok(()) });
            synced.inspect_err(|_| {
                let sides = [FileKind::UnsyncedSide, FileKind::Side];
                for kind in sides {
                    remove_unfinished(&self.volume, &layout.file(Place::Blocks, &name, kind));
                }
                if let Err(failure) = self.rename(&data, &open) {
                    tracing::warn!(%failure, "an open block is not at the path that the next writer expects");
                }
            })
        });
        self.note(published).inspect_err(|_| remove_unfinished(&self.volume, &aside))?;
        self.published = true;
        self.enter(tree.length(), state, None);
        Ok(())
    }

    /// Returns whether a durable replica of this block with an older generation stamp exists. If so, this block's sync
    /// cannot be deferred: the old replica is deleted once this one is committed, which can happen before a deferred
    /// sync.
    fn replaces_durable(&self) -> bool {
        let state = self.store.map.lock();
        let mut older = state.inventory.of_block(self.key.block);
        older.any(|(_, held)| held.state == ReplicaState::Final)
    }

    fn write_sidecar(&mut self, aside: &Path, bytes: &[u8], sync: bool) -> Result<(), StoreError> {
        let failed = |during| StoreError::disk(aside, during);
        let side = create_replacing(self.volume.sealing_disk(), aside)
            .map_err(failed("creating a sidecar"))?;
        side.write_all_at(bytes, 0).map_err(failed("writing a sidecar"))?;
        if sync && !is_planted(Bug::AckBeforeSync) {
            self.sync_data()?;
            self.has_cached_bytes = false;
            side.sync_data().map_err(failed("syncing a sidecar"))?;
        }
        Ok(())
    }

    fn sync_data(&self) -> Result<(), StoreError> {
        self.file.sync_data()
    }

    /// Syncs `writing/` if the open block was ever synced. A client then relies on its durability, so a crash must not
    /// lose the new sidecar's directory entry.
    fn sync_names_of_open(&self) -> Result<(), StoreError> {
        if !self.file.was_synced() {
            return Ok(());
        }
        let directory = self.volume.layout().place(Place::Writing);
        let synced = self.volume.disk().sync_dir(&directory);
        synced.map_err(StoreError::disk(directory, "syncing the directory of open blocks"))
    }

    /// Checks that no newer generation stamp has fenced this writer, which must not finalize the block in that case.
    fn check_newest(&self) -> Result<(), StoreError> {
        match self
            .store
            .map
            .lock()
            .newer_than(self.key, self.purpose)
            .filter(|_| !self.is_recreated)
        {
            Some(found) => Err(StoreError::OtherGeneration { key: self.key, found }),
            None => Ok(()),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), StoreError> {
        let renamed = self.volume.disk().rename(from, to);
        renamed.map_err(StoreError::disk(from, "publishing a block"))
    }

    fn sync_parent_dir(&self, file: &Path) -> Result<(), StoreError> {
        let directory = file.parent().unwrap_or(file);
        let synced = self.volume.disk().sync_dir(directory);
        synced.map_err(StoreError::disk(directory, "syncing a directory of replicas"))
    }

    fn enter(&self, length: u64, state: ReplicaState, packed: Option<PackSlot>) {
        let replica = Replica { length, volume: self.volume.index(), state, packed };
        // Swap the open block for the replica under one lock, so that a reader always finds one of them.
        let (replaced, superseded) = {
            let mut state = self.store.map.lock();
            let open = state.open.remove(self.key);
            (state.inventory.insert(self.key, replica), open)
        };
        self.file.remove_hashes();
        if let Some(open) = superseded.filter(|open| !Arc::ptr_eq(open, &self.file)) {
            // Re-replication has delivered the complete block, so delete the abandoned prefix with the same generation
            // stamp.
            remove_unfinished(&open.volume, &open.path());
            open.remove_hashes();
        }
        if state == ReplicaState::Unsynced {
            self.store.deferred_syncs.push(self.key, false);
        }
        if let Some(bad) = replaced {
            // The replaced replica was corrupt or on a failed data directory (see `check_absent`). Its files can be
            // deleted, because the good replica is in place.
            self.store.replicas.remove_bad_files(self.key, bad, replica);
        }
    }
}
