//! The moment a block becomes a replica.
//!
//! The order, and why each step is where it is:
//!
//! 1. Unused preallocated space is freed, and the sidecar is written to `writing/`.
//! 2. `fdatasync` of the data file and of the sidecar: a name must never be durable before the
//!    bytes it stands for.
//! 3. The data file is renamed into `blocks/`, then the sidecar. Only a pair counts as a replica,
//!    so a crash between the two leaves a half, of which the next start makes the whole, and verifies it
//!    ([`startup_plan`](crate::engine::startup_plan)).
//! 4. The folder of both is synced: names are not durable before.
//! 5. The replica enters the inventory, and the writer gets its acknowledgement.
//!
//! So an acknowledged replica needs two `fdatasync` and one folder sync. Not synced: `writing/`,
//! which the files leave (if a crash brings their old names back, the block is open again, or has both
//! names); the folders above, which exist since the data folder was set up; attributes such as times,
//! which nothing depends on.
//!
//! A writer that does not wait for stable storage skips 2 and 4. Its sidecar is named `.unsynced`
//! until a late sync has made up for both ([`deferred`](crate::blocks::sync::deferred)), and a start that finds
//! such a name verifies every byte.
//!
//! A small block of a client that waits for stable storage skips 2 and 4 too. Before 5 all of it goes to the folder's
//! log, whose one sync serves all that wait at the time ([`wal`](crate::blocks::sync::wal)); then it is durable, and
//! its own files become so by the late sync. If the log does not take it, its files are synced at once and its sidecar
//! gets its final name. Not logged is what stands in the place of a bad replica, or may once have: a start could not
//! tell which of the two came last.
//!
//! A block that was put on stable storage while it was open must be found again whatever a crash does to names: it is
//! published with all syncs, and `writing/` is synced too before step 3, so that its sidecar has a name as well. Nor is
//! one that grew out of a durable replica left to a late sync.

use std::path::Path;
use std::sync::Arc;

use doldam_proto::digest::BlockTree;
use doldam_proto::digest::block::BlockDigest;
use doldam_proto::digest::group::group_chaining_value;
use doldam_runtime::disk::OpenMode;
use doldam_runtime::planted::{Bug, is_planted};

use super::partial::{PartialReplica, Purpose, create_anew, remove_unfinished};
use crate::blocks::StoreError;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::format::sidecar::encode_sidecar;
use crate::blocks::sync::wal::Logged;
use crate::blocks::sync::wal::format::LOGGED_BYTES_MAX;
use crate::engine::replica::{Replica, ReplicaState};
use crate::engine::startup_plan::Place;

/// How a block is published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SyncMode {
    /// Its files are synced before it is acknowledged.
    Synced,
    /// It is in the log before it is acknowledged, if that takes it.
    Logged,
    /// It is durable some time after it is acknowledged.
    Unsynced,
}

impl SyncMode {
    /// The replica's state once its files are in place.
    fn state(self) -> ReplicaState {
        match self {
            Self::Synced => ReplicaState::Final,
            Self::Logged | Self::Unsynced => ReplicaState::Unsynced,
        }
    }
}

impl PartialReplica {
    /// Makes the block, whose bytes are all written and verified, a replica. With `sync` it is on
    /// stable storage when this returns, in its own files or in the log; without, a late sync will follow, unless too
    /// many wait already. Says whether it is durable.
    ///
    /// Blocks on the disk. After an error the block is as it was before.
    ///
    /// # Errors
    /// If the disk is full or fails, or a newer generation of the block came meanwhile.
    pub(crate) fn publish(
        mut self,
        tree: &BlockTree,
        digest: &BlockDigest,
        sync: bool,
    ) -> Result<bool, StoreError> {
        self.spoiled = true; // Of a copy that cannot be published nothing is kept.
        self.release_preallocated();
        let way = self.way(tree.length(), sync);
        let sync = way == SyncMode::Synced;
        let name = ReplicaName::whole(self.key, tree.length());
        let layout = self.volume.layout();
        let aside = layout.file(Place::Writing, &name, FileKind::Side);
        let state = way.state();
        let data = layout.file(Place::Blocks, &name, FileKind::Data);
        let side = layout.file(Place::Blocks, &name, FileKind::side_of(state));
        let open = self.file.path();

        let sidecar = encode_sidecar(self.key, tree, digest);
        let prepared = self
            .write_sidecar(&aside, &sidecar, sync)
            .and_then(|()| self.sync_names_of_open())
            .and_then(|()| self.check_newest())
            .and_then(|()| self.rename(&open, &data));
        let published = prepared.and_then(|()| {
            let renamed = self.rename(&aside, &side).and_then(|()| match way {
                SyncMode::Synced => self.sync_folder(&data).map(|()| (state, None)),
                SyncMode::Unsynced => Ok((state, None)),
                SyncMode::Logged => self.log_or_sync(&name, &sidecar, digest),
            });
            renamed.inspect_err(|_| {
                let sides = [FileKind::UnsyncedSide, FileKind::Side];
                for kind in sides {
                    remove_unfinished(&self.volume, &layout.file(Place::Blocks, &name, kind));
                }
                if let Err(failure) = self.rename(&data, &open) {
                    tracing::warn!(%failure, "an open block is not at the path that the next writer expects");
                }
            })
        });
        let (state, logged) = match self.note(published) {
            Ok(published) => published,
            Err(failure) => {
                remove_unfinished(&self.volume, &aside);
                return Err(failure);
            }
        };
        self.published = true;
        self.enter(name, state, logged.is_some());
        drop(logged); // From here on the inventory says whether the record is needed.
        Ok(way != SyncMode::Unsynced)
    }

    /// How a block of `length` bytes is published.
    fn way(&self, length: u64, sync: bool) -> SyncMode {
        let is_logged = || {
            let inventory = &self.store.state().inventory;
            self.purpose == Purpose::Write
                && length <= LOGGED_BYTES_MAX
                && inventory.get(self.key).is_none()
                && !self.volume.has_failed()
        };
        if self.file.was_synced() {
            SyncMode::Synced
        } else if sync || self.replaces_durable() {
            if is_logged() { SyncMode::Logged } else { SyncMode::Synced }
        } else if self.store.late_syncs().has_room() {
            SyncMode::Unsynced
        } else {
            SyncMode::Synced
        }
    }

    /// Whether some of the block is durable here under an older generation: that is dropped once this one is committed,
    /// which may be before a late sync.
    fn replaces_durable(&self) -> bool {
        let state = self.store.state();
        let mut older = state.inventory.of_block(self.key.block);
        older.any(|(_, held)| held.state == ReplicaState::Final)
    }

    /// Makes a block whose files are in place durable: by the log, or by its own files.
    fn log_or_sync(
        &self,
        name: &ReplicaName,
        sidecar: &[u8],
        digest: &BlockDigest,
    ) -> Result<(ReplicaState, Option<Logged>), StoreError> {
        if let Some(data) = self.content(name, digest)
            && let Some(logged) = self.volume.log_small(self.key, sidecar, &data)
        {
            return Ok((ReplicaState::Unsynced, Some(logged)));
        }
        self.sync_data()?;
        let file = |kind| self.volume.layout().file(Place::Blocks, name, kind);
        let (unsynced, side) = (file(FileKind::UnsyncedSide), file(FileKind::Side));
        let opened = self.volume.disk().open(&unsynced, OpenMode::Read);
        let synced = opened.and_then(|file| file.sync_data());
        synced.map_err(StoreError::disk(&unsynced, "syncing a sidecar"))?;
        self.rename(&unsynced, &side)?;
        self.sync_folder(&side)?;
        Ok((ReplicaState::Final, None))
    }

    /// All bytes of a small block, if they can be read and are right.
    fn content(&self, name: &ReplicaName, digest: &BlockDigest) -> Option<Vec<u8>> {
        let mut data = vec![0; name.length? as usize];
        self.file.data().read_exact_at(&mut data, 0).ok()?;
        let value = group_chaining_value(self.file.file_offset, &data);
        (value == digest.chaining_value).then_some(data)
    }

    fn write_sidecar(&self, aside: &Path, bytes: &[u8], sync: bool) -> Result<(), StoreError> {
        let failed = |during| StoreError::disk(aside, during);
        let side = create_anew(&self.volume, aside).map_err(failed("creating a sidecar"))?;
        side.write_all_at(bytes, 0).map_err(failed("writing a sidecar"))?;
        if sync && !is_planted(Bug::AckBeforeSync) {
            self.sync_data()?;
            side.sync_data().map_err(failed("syncing a sidecar"))?;
        }
        Ok(())
    }

    fn sync_data(&self) -> Result<(), StoreError> {
        self.file.sync_data()
    }

    /// If somebody relies on the block as it is open, its sidecar must not be lost with the name of the folder's.
    fn sync_names_of_open(&self) -> Result<(), StoreError> {
        if !self.file.was_synced() {
            return Ok(());
        }
        let folder = self.volume.layout().place(Place::Writing);
        let synced = self.volume.disk().sync_dir(&folder);
        synced.map_err(StoreError::disk(folder, "syncing the directory of open blocks"))
    }

    /// A writer that was overtaken must not publish: its generation is fenced off.
    fn check_newest(&self) -> Result<(), StoreError> {
        match self.store.state().newer_than(self.key, self.purpose) {
            Some(found) => Err(StoreError::OtherGeneration { key: self.key, found }),
            None => Ok(()),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), StoreError> {
        let renamed = self.volume.disk().rename(from, to);
        renamed.map_err(StoreError::disk(from, "publishing a block"))
    }

    fn sync_folder(&self, file: &Path) -> Result<(), StoreError> {
        let folder = file.parent().unwrap_or(file);
        let synced = self.volume.disk().sync_dir(folder);
        synced.map_err(StoreError::disk(folder, "syncing a directory of replicas"))
    }

    fn enter(&self, name: ReplicaName, state: ReplicaState, is_logged: bool) {
        let length = name.length.unwrap_or_default();
        let replica = Replica { length, volume: self.volume.index(), state };
        // In one step: a reader finds the one or the other.
        let (replaced, superseded) = {
            let mut state = self.store.state();
            let open = state.open.remove(self.key);
            (state.inventory.insert(self.key, replica), open)
        };
        if let Some(open) = superseded.filter(|open| !Arc::ptr_eq(open, &self.file)) {
            // A repair copy came where a writer of the same generation had left: it is the whole of that.
            remove_unfinished(&open.volume, &open.path());
        }
        match state {
            ReplicaState::Unsynced if is_logged => self.store.late_syncs().push_logged(self.key),
            ReplicaState::Unsynced => self.store.late_syncs().push(self.key, false),
            ReplicaState::Final | ReplicaState::Quarantined => {}
        }
        if let Some(bad) = replaced {
            // Only a bad one can have been here: see `claim`. The good one is in place, so it may
            // go.
            self.store.remove_bad_files(self.key, bad, replica);
        }
    }
}
