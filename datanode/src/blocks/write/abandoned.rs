//! Unfinished replicas without a writer: found at start-up, and counted.

use std::sync::Arc;

use doldam_proto::id::BlockId;
use doldam_runtime::disk::OpenMode;
use doldam_runtime::planted::{Safeguard, is_off};
use tracing::{info, warn};

use super::open::OpenFile;
use super::partial::remove_unfinished;
use crate::blocks::data::ReplicaData;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::startup::FoundOpen;
use crate::blocks::store::{BlockStore, Claim, State};
use crate::blocks::volume::Volume;
use crate::engine::open_blocks::{Claimed, Held};
use crate::engine::replica::{Replica, ReplicaKey, ReplicaState, VolumeIndex};
use crate::engine::startup_plan::Place;

impl State {
    /// Returns all local copies of `key`'s block, open or finalized, except quarantined ones.
    pub(crate) fn held(&self, key: ReplicaKey) -> Vec<Held> {
        let open = self.open.of_block(key.block).map(|(key, file)| Held {
            generation: key.generation,
            length: file.length(),
            is_open: true,
        });
        let replicas = self.inventory.of_block(key.block).filter(|(_, held)| held.is_good());
        open.chain(replicas.map(|(key, held)| Held {
            generation: key.generation,
            length: held.length,
            is_open: false,
        }))
        .collect()
    }

    /// Returns all local copies of `key`'s block, including quarantined ones. A quarantined copy must not be
    /// overwritten either, because it may be the last copy of its data.
    pub(crate) fn held_with_corrupt(&self, key: ReplicaKey) -> Vec<Held> {
        let mut held = self.held(key);
        let bad = self.inventory.of_block(key.block).filter(|(_, held)| !held.is_good());
        held.extend(bad.map(|(key, Replica { length, .. })| Held {
            generation: key.generation,
            length,
            is_open: false,
        }));
        held
    }
}

impl BlockStore {
    /// Registers an unfinished block that start-up found. If it exists in two data directories, the first one found is
    /// used.
    pub(crate) fn register_open_block(&self, volume: &Arc<Volume>, found: FoundOpen) {
        let FoundOpen { key, file_offset, length, hashes } = found;
        let name = ReplicaName::open(key, file_offset);
        let path = volume.layout().file(Place::Writing, &name, FileKind::Data);
        if self.state().open.get(key).is_some() {
            warn!(path = %path.display(), "ignoring an open block that is in two data directories");
            self.state().open.mark_unloadable(key.block, path);
            return;
        }
        match ReplicaData::open(volume, &path, OpenMode::Write) {
            Ok(data) => {
                let volume = Arc::clone(volume);
                let file =
                    OpenFile::new(volume, path, file_offset, key.generation, data, length, None);
                if let Some(generation) = hashes {
                    file.adopt_hashes(ReplicaKey { generation, ..key });
                }
                // After a crash of the process, bytes may still be only in the page cache.
                if is_off(Safeguard::SyncBeforeTruncate) || file.data().sync_data().is_ok() {
                    file.release_preallocated();
                }
                self.state().open.insert(key, Arc::new(file));
            }
            Err(cause) => {
                warn!(path = %path.display(), %cause, "cannot open an abandoned block");
                self.state().open.mark_unloadable(key.block, path);
            }
        }
    }

    /// Deletes an abandoned open block if a durable, intact replica with the same generation stamp exists. Both exist
    /// if re-replication replaced the open block and a power failure then undid the open block's deletion. The namenode
    /// cannot clean this up, because a delete command for this key would delete the finalized replica.
    ///
    /// If there is such an open block, this call blocks while it verifies the whole replica.
    pub(crate) fn remove_superseded_open(self: &Arc<Self>, key: ReplicaKey) {
        let is_durable = |state: &State| {
            state.inventory.get(key).is_some_and(|held| held.state == ReplicaState::Final)
        };
        {
            let state = self.state();
            // Skip an unresponsive data directory, where I/O could block forever. The next start-up tries again.
            let is_here = state.open.get(key).is_some_and(|file| !file.volume.is_unresponsive());
            if !is_here || !is_durable(&state) {
                return;
            }
        }
        if self.verify(key, None).is_err() {
            return; // Keep the open block, which may be the better copy.
        }
        let (file, _claim) = {
            let mut state = self.state();
            if !is_durable(&state) || state.open.take(key, Claimed::Taken).is_err() {
                return;
            }
            let claim = Claim::held(Arc::clone(self), key);
            let Some(file) = state.open.remove(key) else { return };
            (file, claim)
        };
        info!(path = %file.path().display(), "removed an abandoned block that also has a finalized replica");
        remove_unfinished(&file.volume, &file.path());
        file.remove_hashes();
    }

    /// Returns the highest block id that this datanode has or recently had. A namenode that never allocated this id was
    /// restored from outdated metadata.
    pub(crate) fn last_block(&self) -> Option<BlockId> {
        let state = self.state();
        state.inventory.last_block().max(state.open.last_block())
    }

    /// Returns the total length of the blocks in one data directory, including open blocks.
    pub(crate) fn used_bytes(&self, volume: VolumeIndex) -> u64 {
        let state = self.state();
        let open = state.open.iter().filter(|(_, file)| file.volume.index() == volume);
        let open: u64 = open.map(|(_, file)| file.length()).sum();
        state.inventory.stored_bytes(volume) + open
    }
}
