//! The finalized replicas of one data directory that are stored as two files: the data file and the sidecar.
//!
//! A replica is deleted by moving its files to `trash/` and then unlinking them. A crash in between therefore leaves no
//! partial replica behind, and the next start-up finishes the deletion. Deletions are not synced: if a machine crash
//! brings a deleted replica back, the namenode detects it by comparing fingerprints (hashes of the replica set) and
//! deletes it again.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use doldam_proto::id::BlockId;
use doldam_runtime::disk::OpenMode;
use parking_lot::{Mutex, MutexGuard};
use tracing::warn;

use super::StoreError;
use super::data::ReplicaData;
use super::format::layout::{FileKind, ReplicaName};
use super::format::sidecar::{Sidecar, sidecar_bytes};
use super::read::open_replica::OpenReplica;
use super::volume::Volume;
use super::write::partial::{create_replacing, remove_unfinished};
use crate::engine::replica::{Replica, ReplicaKey, ReplicaState};
use crate::engine::startup_plan::Place;

/// The files of a replica, in the order in which they are moved. The unsynced sidecar precedes the synced one, because
/// a deferred sync may rename the former to the latter at any moment, but never the reverse.
const KINDS: [FileKind; 3] = [FileKind::Data, FileKind::UnsyncedSide, FileKind::Side];

/// Data files above this size are deleted by `remove_large_file`, which frees their space gradually. Smaller files are
/// simply unlinked. On a contended disk, the size of a step replaces this limit.
const LARGE_BYTES: u64 = 8 << 20;

/// Opens, syncs, moves and deletes the files of replicas. It knows nothing of the replica map, so its callers decide
/// what may be changed. All methods perform blocking I/O.
pub(crate) struct ReplicaFiles {
    volume: Arc<Volume>,
    /// Held while files move into or out of the quarantine, so that no file is orphaned there.
    quarantining: Mutex<()>,
    /// Held while a large file is deleted, so that such deletions run one at a time.
    removing: Mutex<()>,
    extending: Mutex<()>,
}

impl ReplicaFiles {
    pub(super) fn new(volume: Arc<Volume>) -> Self {
        let [quarantining, removing, extending] = Default::default();
        Self { volume, quarantining, removing, extending }
    }

    /// Takes the lock under which the end of a replica's data file is claimed or cut; see
    /// [`layer`](super::write::layer). Take it before that of the replica map.
    pub(super) fn extending(&self) -> MutexGuard<'_, ()> {
        self.extending.lock()
    }

    /// Takes the lock that must be held while a replica moves into or out of the quarantine. Take it before that of the
    /// replica map.
    pub(super) fn quarantining(&self) -> MutexGuard<'_, ()> {
        self.quarantining.lock()
    }

    fn path(&self, place: Place, name: &ReplicaName, kind: FileKind) -> PathBuf {
        self.volume.layout().file(place, name, kind)
    }

    /// Opens a replica whose files are in `place`.
    pub(super) fn open(
        &self,
        place: Place,
        key: ReplicaKey,
        replica: Replica,
    ) -> Result<OpenReplica, StoreError> {
        let name = ReplicaName::whole(key, replica.length);
        let path = |kind| self.path(place, &name, kind);
        // The sidecar comes first, because a rewrite replaces it last.
        // A deferred sync may be renaming the sidecar concurrently, so try its final name too.
        let open =
            |kind| Sidecar::open(self.volume.sealing_disk(), &path(kind), key, replica.length);
        let sidecar = match open(FileKind::side_of(replica.state)) {
            Err(StoreError::Disk { source, .. })
                if source.kind() == io::ErrorKind::NotFound
                    && replica.state == ReplicaState::Unsynced =>
            {
                open(FileKind::Side)
            }
            opened => opened,
        };
        let data_path = path(FileKind::Data);
        let mut data = ReplicaData::open(&self.volume, &data_path, OpenMode::Read)
            .map_err(StoreError::disk(&data_path, "opening a block"))?;
        let found = data.len().map_err(StoreError::disk(&data_path, "opening a block"))?;
        // The data file may be longer than the replica, because an append continues in the same file.
        if found < replica.length {
            let what = format!("its data file has {found} bytes instead of {}", replica.length);
            return Err(StoreError::Damaged { key, what });
        }
        let sidecar = sidecar?;
        // A file of exactly the block's length is plain, even if its new sidecar is not in place yet.
        if found > replica.length
            && let Some(placements) = sidecar.placements()?
        {
            data = data.layered(&placements, replica.length);
        }
        let Replica { length, volume, .. } = replica;
        Ok(OpenReplica { key, length, data, data_path, volume, sidecar })
    }

    /// Syncs the contents of an unsynced replica's files, but not their directory entries.
    pub(super) fn sync(&self, name: &ReplicaName) -> Result<(), StoreError> {
        for kind in [FileKind::Data, FileKind::UnsyncedSide] {
            self.sync_file(&self.path(Place::Blocks, name, kind))?;
        }
        Ok(())
    }

    /// Syncs the directory that has the files of `block`.
    pub(super) fn sync_names(&self, block: BlockId) -> Result<(), StoreError> {
        let directory = self.volume.layout().directory(Place::Blocks, block);
        let synced = self.volume.disk().sync_dir(&directory);
        synced.map_err(StoreError::disk(directory, "syncing a directory"))
    }

    /// Gives the sidecar its final name. The files and their directory must be synced.
    pub(super) fn confirm(&self, name: &ReplicaName) -> Result<(), StoreError> {
        let old = self.path(Place::Blocks, name, FileKind::UnsyncedSide);
        let new = self.path(Place::Blocks, name, FileKind::Side);
        let renamed = self.volume.disk().rename(&old, &new);
        renamed.map_err(|cause| StoreError::disk(old, "confirming a replica")(cause))
    }

    /// Syncs and confirms a replica, whose deferred sync may be doing the same.
    pub(super) fn settle(&self, name: &ReplicaName) -> Result<(), StoreError> {
        let sync = |kind| self.sync_file(&self.path(Place::Blocks, name, kind));
        sync(FileKind::Data)?;
        match sync(FileKind::UnsyncedSide) {
            Err(failure) if is_gone(&failure) => sync(FileKind::Side)?,
            synced => synced?,
        }
        self.sync_names(name.key.block)?;
        match self.confirm(name) {
            Err(failure) if is_gone(&failure) => Ok(()),
            confirmed => confirmed,
        }
    }

    /// Returns whether the data file has bytes after the replica's `length`.
    pub(super) fn has_tail(&self, key: ReplicaKey, length: u64) -> io::Result<bool> {
        let path = self.path(Place::Blocks, &ReplicaName::whole(key, length), FileKind::Data);
        let stored = self.volume.disk().file_bytes(&path)?;
        Ok(stored > Some(length + self.volume.encryption.header_bytes(FileKind::Data)))
    }

    /// Truncates the data file to the replica's `length`, unless it has another name or is layered.
    pub(super) fn cut_tail(&self, key: ReplicaKey, length: u64) -> io::Result<()> {
        let volume = &self.volume;
        let path = |kind| self.path(Place::Blocks, &ReplicaName::whole(key, length), kind);
        if volume.sealing_disk().file_bytes(&path(FileKind::Side))? != Some(sidecar_bytes(length)) {
            return Ok(());
        }
        let file = ReplicaData::open(volume, &path(FileKind::Data), OpenMode::Write)?;
        let _extending = self.extending();
        // Another name may be an open block, a newer generation, or a clone of that generation under another block id.
        if file.is_shared()? || file.len()? <= length {
            return Ok(());
        }
        // A power failure must not bring a deleted name back without its bytes.
        volume.disk().sync_dir(&volume.layout().place(Place::Writing))?;
        volume.disk().sync_dir(&volume.layout().directory(Place::Blocks, key.block))?;
        file.set_len(length)
    }

    /// Durably moves a corrupt replica to `quarantine/`. A failure is only logged: the inventory already marks the
    /// replica as corrupt, and after a restart the corruption will be detected again.
    pub(super) fn quarantine(&self, name: &ReplicaName) {
        let volume = &self.volume;
        if let Err(failure) = self.move_files(name, Place::Blocks, Place::Quarantine) {
            volume.note_error(&failure);
            warn!(%failure, "cannot move a bad replica to quarantine");
        } else if let Err(cause) = volume.disk().sync_dir(&volume.layout().place(Place::Quarantine))
        {
            warn!(%cause, "cannot sync the quarantine");
        }
    }

    /// Durably moves a replica from `quarantine/` to `blocks/`. A crash between the two moves leaves one file in
    /// `quarantine/`, and start-up then quarantines both.
    pub(super) fn reinstate(&self, name: &ReplicaName) -> Result<(), StoreError> {
        let volume = &self.volume;
        let sync = |path: PathBuf| {
            volume.disk().sync_dir(&path).map_err(StoreError::disk(&path, "reinstating a replica"))
        };
        let moved = self
            .move_files(name, Place::Quarantine, Place::Blocks)
            .and_then(|()| sync(volume.layout().directory(Place::Blocks, name.key.block)))
            .and_then(|()| sync(volume.layout().place(Place::Quarantine)));
        if let Err(failure) = &moved {
            volume.note_error(failure);
            if let Err(failure) = self.move_files(name, Place::Blocks, Place::Quarantine) {
                warn!(%failure, "cannot move a replica back to quarantine");
            }
        }
        moved
    }

    /// Deletes a replica whose files are in any of `places`.
    ///
    /// # Errors
    ///
    /// Fails if the data file cannot be moved. The replica then still exists.
    pub(super) fn delete(&self, name: &ReplicaName, places: &[Place]) -> Result<(), StoreError> {
        let mut is_whole_in_trash = true;
        for place in places {
            // Move the data file first. Once it is gone, the replica counts as deleted, even if moving the sidecar
            // fails.
            match self.move_file(name, FileKind::Data, *place, Place::Trash) {
                Err(failure) if failure.is_full() => self.unlink_in_place(name, *place),
                moved => moved.inspect_err(|failure| self.volume.note_error(failure))?,
            }
            match self.move_files(name, *place, Place::Trash) {
                Err(failure) if failure.is_full() => self.unlink_in_place(name, *place),
                Err(failure) => {
                    self.volume.note_error(&failure);
                    warn!(%failure, "cannot fully remove a deleted replica; the next start will retry");
                    is_whole_in_trash = false; // Files left in `trash/` make the next start-up finish the deletion.
                }
                Ok(()) => {}
            }
        }
        if is_whole_in_trash {
            self.empty_trash(name);
        }
        Ok(())
    }

    /// Deletes a further corrupt copy of a replica from `quarantine/`, also on a full disk. A failure is only logged.
    pub(super) fn delete_quarantined(&self, name: &ReplicaName) {
        match self.move_files(name, Place::Quarantine, Place::Trash) {
            Err(failure) if failure.is_full() => self.unlink_in_place(name, Place::Quarantine),
            Err(failure) => warn!(%failure, "cannot remove another bad copy of a replica"),
            Ok(()) => {}
        }
        self.empty_trash(name);
    }

    /// Deletes a copy in `places` that a better one has replaced. A failure is only logged.
    pub(super) fn delete_replaced(&self, name: &ReplicaName, places: &[Place]) {
        for place in places {
            if let Err(failure) = self.move_files(name, *place, Place::Trash) {
                warn!(%failure, "cannot remove a replica that another copy has replaced");
            }
        }
        self.empty_trash(name);
    }

    /// Deletes a copy that a reader may have open. Its data file is only unlinked, never truncated.
    pub(super) fn discard(&self, name: &ReplicaName) {
        // On a full disk, the files are unlinked in place.
        let places: &[Place] = match self.move_files(name, Place::Blocks, Place::Trash) {
            Ok(()) => &[Place::Trash],
            Err(_) => &[Place::Blocks, Place::Trash],
        };
        for place in places {
            for kind in KINDS {
                remove_unfinished(&self.volume, &self.path(*place, name, kind));
            }
        }
    }

    /// Moves a replica's files from `from` to `to`. Missing files are skipped: they were moved earlier, or their
    /// absence is the corruption.
    pub(super) fn move_files(
        &self,
        name: &ReplicaName,
        from: Place,
        to: Place,
    ) -> Result<(), StoreError> {
        KINDS.into_iter().try_for_each(|kind| self.move_file(name, kind, from, to))
    }

    fn move_file(
        &self,
        name: &ReplicaName,
        kind: FileKind,
        from: Place,
        to: Place,
    ) -> Result<(), StoreError> {
        let file = |place| self.path(place, name, kind);
        match self.volume.disk().rename(&file(from), &file(to)) {
            Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
                Err(StoreError::disk(file(from), "moving a replica")(cause))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Unlinks a replica's files in place, for a disk that is too full even for a new directory entry in `trash/`. A
    /// crash in between leaves a partial replica, which start-up quarantines and the namenode deletes again.
    fn unlink_in_place(&self, name: &ReplicaName, place: Place) {
        for kind in KINDS {
            let path = self.path(place, name, kind);
            match self.volume.disk().remove_file(&path) {
                Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
                    warn!(path = %path.display(), %cause, "cannot remove a deleted replica");
                }
                Ok(()) | Err(_) => {}
            }
        }
    }

    /// Unlinks a replica's files in `trash/`.
    pub(super) fn empty_trash(&self, name: &ReplicaName) {
        for kind in KINDS {
            let path = self.path(Place::Trash, name, kind);
            let limit = || self.volume.pacer.step_bytes().unwrap_or(LARGE_BYTES);
            let is_large =
                kind == FileKind::Data && name.length.is_none_or(|bytes| bytes > limit());
            let removed = if is_large {
                self.remove_large_file(&path)
            } else {
                self.volume.disk().remove_file(&path)
            };
            match removed {
                Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
                    let path = path.display();
                    warn!(%path, %cause, "cannot empty the trash; the next start will retry");
                }
                Ok(()) | Err(_) => {}
            }
        }
    }

    /// Gives the synced `.copy` file of `name` its sidecar and its final name.
    pub(super) fn publish_copy(&self, name: &ReplicaName, sidecar: &[u8]) -> io::Result<()> {
        let disk = self.volume.disk();
        let file = |place, kind| self.path(place, name, kind);
        let aside = file(Place::Writing, FileKind::Side);
        let unsynced = file(Place::Blocks, FileKind::UnsyncedSide);
        let renamed = create_replacing(self.volume.sealing_disk(), &aside).and_then(|side| {
            side.write_all_at(sidecar, 0)?;
            side.sync_data()?;
            disk.rename(
                &file(Place::Writing, FileKind::Copy),
                &file(Place::Blocks, FileKind::Data),
            )?;
            disk.rename(&aside, &unsynced)
        });
        renamed.inspect_err(|_| remove_unfinished(&self.volume, &aside))?;
        disk.sync_dir(&self.volume.layout().directory(Place::Blocks, name.key.block))?;
        disk.rename(&unsynced, &file(Place::Blocks, FileKind::Side))
    }

    /// Syncs the contents of a replica's file, but not its directory entry.
    fn sync_file(&self, path: &Path) -> Result<(), StoreError> {
        let opened = self.volume.disk().open(path, OpenMode::Read);
        let file = opened.map_err(StoreError::disk(path, "opening a replica to sync it"))?;
        file.sync_data().map_err(StoreError::disk(path, "syncing a replica"))
    }

    /// Deletes a file that may be large. Such deletions run one at a time, because every sync on the disk waits until
    /// all deletions in progress have freed their space.
    fn remove_large_file(&self, path: &Path) -> io::Result<()> {
        let _alone = self.removing.lock();
        self.volume.disk().remove_in_steps(path, &|| self.volume.pacer.step_bytes())
    }
}

/// Returns whether an operation failed because its file no longer exists.
pub(super) fn is_gone(failure: &StoreError) -> bool {
    matches!(failure, StoreError::Disk { source, .. }
        if source.kind() == io::ErrorKind::NotFound)
}
