//! Loads the unfinished replicas that start-up finds.

use std::sync::Arc;

use doldam_runtime::disk::OpenMode;
use doldam_runtime::planted::{Safeguard, is_off};
use tracing::warn;

use super::open::OpenFile;
use crate::blocks::data::ReplicaData;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::startup::FoundOpen;
use crate::blocks::store::BlockStore;
use crate::blocks::volume::Volume;
use crate::engine::replica::ReplicaKey;
use crate::engine::startup_plan::Place;

impl BlockStore {
    /// Registers an unfinished block that start-up found. If it exists in two data directories, the first one found is
    /// used.
    pub(crate) fn register_open_block(&self, volume: &Arc<Volume>, found: FoundOpen) {
        let FoundOpen { key, file_offset, length, hashes } = found;
        let name = ReplicaName::open(key, file_offset);
        let path = volume.layout().file(Place::Writing, &name, FileKind::Data);
        if self.map.lock().open.get(key).is_some() {
            warn!(path = %path.display(), "ignoring an open block that is in two data directories");
            self.map.lock().open.mark_unloadable(key.block, path);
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
                self.map.lock().open.insert(key, Arc::new(file));
            }
            Err(cause) => {
                warn!(path = %path.display(), %cause, "cannot open an abandoned block");
                self.map.lock().open.mark_unloadable(key.block, path);
            }
        }
    }
}
