//! The list of data directories, and its changes while the datanode runs.
//!
//! Errors are sentences for the administrator who asked for the change.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use doldam_proto::limits::DATA_DIRECTORIES_MAX;
use doldam_runtime::Seams;
use doldam_runtime::disk::{Space, read_file_bounded, write_file_durably};
use doldam_runtime::tasks::with_causes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::StoreError;
use super::directories::{absolute, has_marker, update};
use super::disk_keys::DiskKeys;
use super::format::layout::Layout;
use super::format::version_file::DirectoryIdentity;
use super::opening::format;
use super::startup::scan;
use super::storage::Storage;
use super::volume::identity::read_identity;
use super::volume::{DirectoryError, Reservation, Volume};
use crate::config::DatanodeConfig;
use crate::engine::replica::VolumeIndex;
use crate::engine::volume_choice;

const GROUP_FILE_BYTES_MAX: u64 = 1 << 20;

/// Who asks for a directory to be added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A remote administrator, who can only add a directory that was prepared on this machine.
    Command,
    /// The datanode's own settings.
    Settings,
}

/// Every data directory that this process has had. The list only grows, so a [`VolumeIndex`] stays valid.
pub(crate) struct Disks {
    slots: Vec<OnceLock<Arc<Storage>>>,
    /// The directories of the previous run that this one was started without.
    removed: Mutex<Vec<PathBuf>>,
    pub(crate) added: Notify,
    /// Held while a directory is added, starts to drain or is released.
    pub(crate) changing: Arc<tokio::sync::Mutex<()>>,
}

impl Disks {
    pub(super) fn new(storages: Vec<Arc<Storage>>) -> Self {
        let mut slots: Vec<_> = storages.into_iter().map(OnceLock::from).collect();
        slots.resize_with(DATA_DIRECTORIES_MAX.max(slots.len()), OnceLock::new);
        Self { slots, removed: Mutex::default(), added: Notify::new(), changing: Arc::default() }
    }

    /// Returns the data directory at `index`.
    pub(crate) fn volume(&self, index: VolumeIndex) -> &Arc<Volume> {
        &self.storage(index).volume
    }

    /// Returns the replicas in the data directory at `index`.
    pub(crate) fn storage(&self, index: VolumeIndex) -> &Arc<Storage> {
        self.slots[usize::from(index.0)].get().expect("a directory is listed before it is used")
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<Volume>> {
        self.slots.iter().map_while(OnceLock::get).map(|storage| &storage.volume)
    }

    /// Returns the data directories in their configured order, except those that have been drained.
    pub(crate) fn volumes(&self) -> Vec<&Arc<Volume>> {
        self.all().filter(|volume| !volume.is_released()).collect()
    }

    /// Returns all directories, except drained ones that have been added again.
    pub(crate) fn current(&self) -> Vec<&Arc<Volume>> {
        let is_last = |volume: &Volume| {
            self.named(volume.layout().root()).is_some_and(|last| last.index() == volume.index())
        };
        self.all().filter(|volume| !volume.is_released() || is_last(volume)).collect()
    }

    pub(crate) fn note_removed(&self, paths: Vec<PathBuf>) {
        *self.removed.lock() = paths;
    }

    pub(crate) fn removed(&self) -> Vec<PathBuf> {
        self.removed.lock().iter().filter(|path| self.named(path).is_none()).cloned().collect()
    }

    fn named(&self, path: &Path) -> Option<&Arc<Volume>> {
        let path = absolute(path);
        self.all().filter(|volume| absolute(volume.layout().root()) == path).last()
    }

    /// Chooses a data directory for a new replica, and reserves `needed` bytes in it.
    pub(super) fn choose_volume(
        &self,
        needed: u64,
    ) -> Result<(Arc<Volume>, Reservation), StoreError> {
        let candidates: Vec<_> = self
            .all()
            .filter(|volume| !volume.is_released())
            .map(|volume| volume.candidate())
            .collect();
        let best = candidates.iter().map(|candidate| candidate.available).max().unwrap_or(0);
        if candidates.iter().all(|candidate| candidate.failed) {
            return Err(StoreError::NoDirectory);
        }
        let full = || match self.volumes().iter().find(|volume| volume.lacks_inodes()) {
            Some(volume) if best == 0 => {
                StoreError::NoInodes { path: volume.layout().root().into() }
            }
            Some(_) | None => StoreError::NoSpace { needed, available: best },
        };
        let Some(index) = volume_choice::choose(&candidates, needed) else { return Err(full()) };
        let volume = Arc::clone(self.volume(index));
        match volume.reserve_as_seen(needed) {
            Some(reservation) => Ok((volume, reservation)),
            None => Err(full()),
        }
    }

    /// Returns the space to report for `volume`. Healthy directories on the same file system report equal shares of it,
    /// so that the datanode's total counts it once.
    pub(crate) fn reported_space(&self, volume: &Volume) -> Space {
        let space = volume.seen_space();
        let Some(id) = volume.file_system_id() else { return space };
        let same = self.volumes().into_iter().filter(|other| other.file_system_id() == Some(id));
        let directories = same.filter(|other| !other.has_failed()).count().max(1) as u64;
        Space { total: space.total / directories, available: space.available / directories }
    }

    /// Durably marks the data directory `path` as draining. Performs blocking I/O.
    pub(crate) fn begin_drain(&self, path: &Path) -> Result<Arc<Volume>, String> {
        let Some(volume) = self.named(path) else {
            return Err("it is not a data directory; `doldam admin disk ls` lists them".to_owned());
        };
        if !volume.is_released() {
            check_works(volume)?;
            if !self.all().any(|other| other.index() != volume.index() && other.takes_blocks()) {
                return Err("no other data directory is in service; add one with `doldam admin disk add`, or move all \
                            replicas off the datanode with `doldam admin decommission`"
                    .to_owned());
            }
            volume
                .set_draining(true)
                .map_err(|cause| format!("cannot write the DRAIN file: {cause}"))?;
        }
        Ok(Arc::clone(volume))
    }

    /// Puts the directory `path` into service, and formats it for `identity` if it is new. Performs blocking I/O.
    pub(crate) fn add_volume(
        &self,
        path: PathBuf,
        origin: Origin,
        identity: &DirectoryIdentity,
        config: &DatanodeConfig,
        seams: &Seams,
        keys: &DiskKeys,
    ) -> Result<Arc<Volume>, String> {
        let is_unlisted = origin == Origin::Command
            && config.dirs.iter().all(|dir| absolute(dir) != absolute(&path));
        let former = self.named(&path);
        if let Some(volume) = former.filter(|volume| !volume.is_released()) {
            check_works(volume)?;
            let resumed =
                volume.set_unlisted(is_unlisted).and_then(|()| volume.set_draining(false));
            return resumed
                .map(|()| Arc::clone(volume))
                .map_err(|cause| format!("cannot write to it: {cause}"));
        }
        let layout = Layout::new(path);
        let disk = Arc::clone(&seams.disk);
        let index = self.all().count();
        let slot =
            self.slots.get(index).ok_or("too many directories were added; restart the datanode")?;
        let failed = |cause: DirectoryError| with_causes(&cause);
        let may_format = origin == Origin::Settings && config.auto_format && former.is_none();
        match read_identity(&*disk, &layout).map_err(failed)? {
            Some(found) if found.node != identity.node => {
                return Err(failed(DirectoryError::OtherNode {
                    expected: identity.node,
                    found: found.node,
                }));
            }
            None if !may_format && !has_marker(&*disk, &layout.format_marker()) => {
                let dir = layout.root().display();
                return Err(format!(
                    "it is not prepared; mount its disk, and run `doldam datanode --prepare-dir {dir}`"
                ));
            }
            Some(_) | None => {}
        }
        let (volume, _) =
            Volume::open(disk, layout, VolumeIndex(index as u16), config.reserve_bytes.0)
                .map_err(failed)?;
        let volume = Arc::new(volume);
        let storage = Storage::of(&volume);
        storage.packs.configure(config.small_log_bytes.0, seams.random.next_u64());
        let damaged = volume.layout().damaged();
        if keys.machine().is_some() && volume.disk().list(&damaged).is_ok_and(|it| !it.is_empty()) {
            return Err(format!(
                "{} has former data, which would not be encrypted; delete it",
                damaged.display()
            ));
        }
        keys.unlock(&volume)?;
        check_works(&volume)?;
        format(&volume, identity, keys).map_err(failed)?;
        volume.maintain_key(keys).map_err(|cause| cause.to_string())?;
        if volume.encryption.awaits_recovery_key() {
            return Err(
                "it is encrypted, and the namenode has not sent a recovery key yet; try again"
                    .to_owned(),
            );
        }
        check_fresh(&storage, keys)?;
        if self.all().any(|other| other.encryption.is_excluded()) {
            volume.encryption.require();
        }
        self.introduce(&volume, is_unlisted).map_err(failed)?;
        let added = slot.get_or_init(|| storage);
        self.added.notify_waiters();
        Ok(Arc::clone(&added.volume))
    }

    /// Makes sure that the next start finds the `new` directory, before it gets any replica.
    fn introduce(&self, new: &Volume, is_unlisted: bool) -> Result<(), DirectoryError> {
        let marked = new.set_unlisted(is_unlisted).and_then(|()| new.set_draining(false));
        marked.map_err(DirectoryError::io("writing to the directory"))?;
        let working: Vec<&Volume> = self
            .volumes()
            .into_iter()
            .map(AsRef::as_ref)
            .filter(|volume| !volume.has_failed())
            .collect();
        let group = |volume: &&Volume| {
            read_file_bounded(volume.disk(), &volume.layout().group_file(), GROUP_FILE_BYTES_MAX)
                .ok()
        };
        if let Some(group) = working.iter().find_map(group) {
            let written = write_file_durably(new.disk(), &new.layout().group_file(), &group);
            written.map_err(DirectoryError::io("writing the GROUP file"))?;
        }
        let all = self.all().map(AsRef::as_ref).chain([new]);
        let paths: BTreeSet<_> = all.map(|volume| absolute(volume.layout().root())).collect();
        [new]
            .into_iter()
            .chain(working)
            .try_for_each(|volume| update(volume.disk(), volume.layout(), &paths))
    }
}

/// Checks that a directory to be added has no replicas, and is encrypted if this datanode encrypts.
fn check_fresh(storage: &Storage, keys: &DiskKeys) -> Result<(), String> {
    let content = scan(storage).map_err(|cause| format!("cannot list it: {cause}"))?;
    if !content.replicas.is_empty() || !content.open.is_empty() {
        return Err("it has replicas; add it to the datanode's settings, and restart the datanode"
            .to_owned());
    }
    if keys.machine().is_some() && !storage.volume.encryption.is_encrypted() {
        let dir = storage.volume.layout().root().display();
        return Err(format!(
            "it has no replicas, but former files would keep it plain; empty it, and run `doldam datanode \
             --prepare-dir {dir}`"
        ));
    }
    Ok(())
}

fn check_works(volume: &Volume) -> Result<(), String> {
    let failed =
        |why| Err(format!("it has failed ({why}); replace or remove it, and restart the datanode"));
    volume.failure().map_or(Ok(()), failed)
}
