//! One data directory (a volume): its identity, free space and health. [`Storage`](super::storage::Storage) has its
//! replicas.

mod denial;
pub(crate) mod encryption;
mod file_system;
pub(crate) mod identity;
pub(crate) mod pacing;
pub(crate) mod service;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use doldam_proto::id::{ClusterId, NodeUuid};
use doldam_runtime::disk::{
    DirLock, Disk, OpenMode, Space, Usage, create_dir_durably, make_private, read_file_bounded,
};
use doldam_runtime::encryption::MachineKeyError;
use doldam_runtime::recent::SyncLatency;
use parking_lot::Mutex;
use tracing::error;

use self::denial::{Denied, explained};
use self::encryption::Encryption;
use self::file_system::fits_replica;
use self::identity::read_version;
use self::pacing::DiskPacer;
use self::service::Service;
use super::format::layout::Layout;
use super::format::sidecar::sidecar_bytes;
use super::format::version_file::{DirectoryIdentity, VERSION_FILE_BYTES, VersionFileError};
use super::{StoreError, is_directory_failure};
use crate::engine::replica::VolumeIndex;
use crate::engine::scrub_plan::ScrubPosition;
use crate::engine::startup_plan::Place;
use crate::engine::volume_choice::Candidate;

/// The length of the `CHECK` file, which is written to test that the disk still works.
const CHECK_FILE_BYTES: usize = 8;

/// The reason why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// Another process has locked the directory.
    #[error("another process is using this data directory")]
    InUse,
    /// The directory cannot be read or written.
    #[error("{during} failed")]
    Io {
        /// The operation that failed.
        during: &'static str,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The directory's `VERSION` file is invalid.
    #[error(transparent)]
    Version(#[from] VersionFileError),
    /// The directory has replicas but no `VERSION` file, so its owner is unknown.
    #[error(
        "the directory has replicas but no VERSION file; copy that file from another data directory of this \
         datanode, or start the datanode without this directory"
    )]
    NoVersion,
    /// The directory is encrypted, and has no usable copy of its own key.
    #[error(
        "the directory is encrypted, but its files KEY and KEY.copy {0}; restore one of this directory's, or empty it \
         once its blocks are re-replicated"
    )]
    NoKey(&'static str),
    /// Neither the machine key nor a recovery key unlocks the directory.
    #[error("it is locked: {0}; restore that key, and restart the datanode")]
    Locked(String),
    /// The machine key cannot wrap the key of a new directory.
    #[error(transparent)]
    MachineKey(#[from] MachineKeyError),
    /// The directory belongs to a different datanode than the other data directories.
    #[error("the directory belongs to datanode {found}, but the others belong to {expected}")]
    OtherNode {
        /// The datanode that owns the directories opened earlier.
        expected: NodeUuid,
        /// The datanode that owns this directory.
        found: NodeUuid,
    },
    /// This directory and all other data directories have failed.
    #[error("every data directory failed; this one with: {why}")]
    AllFailed {
        /// The cause of this directory's failure.
        why: String,
    },
    /// The directory belongs to a different cluster than the other data directories.
    #[error("the directory belongs to cluster {found}, but the others belong to {expected}")]
    OtherCluster {
        /// The cluster of the directories opened earlier.
        expected: ClusterId,
        /// The cluster of this directory.
        found: ClusterId,
    },
}

impl DirectoryError {
    pub(crate) fn io(during: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { during, source }
    }

    /// Returns whether the error indicates a broken disk rather than a configuration mistake. If so, the datanode may
    /// start with its other data directories.
    pub(crate) fn is_broken_disk(&self) -> bool {
        use io::ErrorKind::{
            AlreadyExists, InvalidInput, NotADirectory, NotFound, PermissionDenied,
        };
        let wrong = [AlreadyExists, InvalidInput, NotADirectory, NotFound, PermissionDenied];
        match self {
            Self::Io { source, .. } => {
                is_directory_failure(source) && !wrong.contains(&source.kind())
            }
            Self::NoKey(_) => true,
            _ => false,
        }
    }
}

/// The reason why a data directory was marked as failed.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Failure {
    why: String,
    /// Whether the directory is unresponsive, so that any I/O on it may block forever.
    silent: bool,
}

/// One data directory of a running datanode.
pub(crate) struct Volume {
    index: VolumeIndex,
    layout: Layout,
    disk: Arc<dyn Disk>,
    reserve_bytes: u64,
    file_system_id: Option<u64>,
    /// Space that writers have reserved but not written yet.
    writers_reserved_bytes: Mutex<u64>,
    /// The layout version that is known to be durable. It is locked while the version is raised.
    pub(super) layout_version: Mutex<u16>,
    writers: AtomicU64,
    recent_publish: SyncLatency,
    /// The position of this directory's block scanner.
    scrub: Mutex<ScrubPosition>,
    /// The number of health checks so far. Each check writes it to the `CHECK` file.
    checks: AtomicU64,
    /// The file system's usage at the last query.
    seen_usage: Mutex<Usage>,
    pub(crate) pacer: DiskPacer,
    failure: Mutex<Option<Failure>>,
    /// Locked before the replica map and before `failure`.
    denied: Mutex<Denied>,
    pub(crate) service: Service,
    pub(crate) encryption: Encryption,
    /// The lock on the directory, or `None` if the directory could not be opened or has been drained.
    lock: Mutex<Option<DirLock>>,
}

impl Volume {
    /// Creates the data directory if necessary, locks it, and reads its identity, which is `None` if it is not
    /// formatted.
    ///
    /// # Errors
    ///
    /// Fails if the directory is in use or inaccessible, or its `VERSION` file is invalid or missing despite replicas.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        layout: Layout,
        index: VolumeIndex,
        reserve_bytes: u64,
    ) -> Result<(Self, Option<DirectoryIdentity>), DirectoryError> {
        let root = layout.root();
        let failed = |during, path: &Path, cause| {
            DirectoryError::io(during)(explained(&*disk, root, path, cause))
        };
        create_dir_durably(&*disk, root).map_err(DirectoryError::io("creating the directory"))?;
        let lock = disk.lock_dir(root).map_err(|source| match source.kind() {
            io::ErrorKind::WouldBlock => DirectoryError::InUse,
            _ => failed("locking the directory", &root.join("LOCK"), source),
        })?;
        let found = read_version(&*disk, &layout)?;
        let encryption = Encryption::read(&*disk, &layout, found)?;
        make_private(&*disk, root);
        let file_system_id =
            disk.file_system_id(root).map_err(DirectoryError::io("identifying its file system"))?;
        let volume = Self {
            file_system_id,
            lock: Mutex::new(Some(lock)),
            service: Service::read(&*disk, &layout),
            encryption,
            ..Self::of(disk, layout, index, reserve_bytes)
        };
        volume.space(); // Fill the cached usage, so that it is valid before the first periodic query.
        volume.log_reserve();
        Ok((volume, found.map(|(identity, _)| identity)))
    }

    /// Creates a placeholder for a data directory whose disk is broken. It has no replicas, accepts none, and is
    /// reported as failed.
    pub(crate) fn broken(
        disk: Arc<dyn Disk>,
        layout: Layout,
        index: VolumeIndex,
        cause: &DirectoryError,
    ) -> Self {
        let volume = Self::of(disk, layout, index, 0);
        volume.give_up(cause);
        volume
    }

    /// Like [`broken`](Self::broken), for a directory whose disk is not mounted.
    pub(crate) fn missing(
        disk: Arc<dyn Disk>,
        layout: Layout,
        index: VolumeIndex,
        why: String,
    ) -> Self {
        error!(directory = %layout.root().display(), why, "skipping a data directory");
        let volume = Self::of(disk, layout, index, 0);
        *volume.failure.lock() = Some(Failure { why, silent: false });
        volume
    }

    fn of(disk: Arc<dyn Disk>, layout: Layout, index: VolumeIndex, reserve_bytes: u64) -> Self {
        let unknown = Usage { space: Space { total: 0, available: 0 }, used: 0, inodes: None };
        Self {
            index,
            layout,
            disk,
            reserve_bytes,
            file_system_id: None,
            writers_reserved_bytes: Mutex::new(0),
            layout_version: Mutex::new(0),
            writers: AtomicU64::new(0),
            recent_publish: SyncLatency::default(),
            scrub: Mutex::default(),
            checks: AtomicU64::new(0),
            seen_usage: Mutex::new(unknown),
            pacer: DiskPacer::default(),
            failure: Mutex::new(None),
            denied: Mutex::default(),
            service: Service::default(),
            encryption: Encryption::default(),
            lock: Mutex::default(),
        }
    }

    /// Marks the data directory as failed because of an error at start-up.
    pub(crate) fn give_up(&self, cause: &DirectoryError) {
        match cause {
            DirectoryError::Io { during, source } => self.fail(during, self.layout.root(), source),
            other => {
                self.fail("opening it", self.layout.root(), &io::Error::other(other.to_string()));
            }
        }
    }

    /// Returns this directory's position in the configured list of data directories.
    pub(crate) fn index(&self) -> VolumeIndex {
        self.index
    }

    /// Returns the layout, which builds the paths inside this directory.
    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Returns the interface for this directory's disk I/O.
    pub(crate) fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    /// Queries the disk, and returns its size and the space available for new blocks. A failed directory has no
    /// available space.
    pub(crate) fn space(&self) -> Space {
        if !self.has_failed() {
            match self.disk.usage(self.layout.root()) {
                Ok(usage) => *self.seen_usage.lock() = usage,
                Err(cause) => self.fail("querying its free space", self.layout.root(), &cause),
            }
        }
        self.seen_space()
    }

    /// Returns the disk's size and available space from the last query. It does no I/O, so it cannot hang on a bad
    /// disk.
    pub(crate) fn seen_space(&self) -> Space {
        let promised = *self.writers_reserved_bytes.lock();
        let space = self.space_excluding(promised);
        if self.lacks_inodes() || self.is_draining() || self.encryption.is_excluded() {
            Space { available: 0, ..space }
        } else {
            space
        }
    }

    /// Returns the usage of the whole file system from the last query.
    pub(crate) fn seen_usage(&self) -> Usage {
        *self.seen_usage.lock()
    }

    /// Whether the file system has too few free inodes for a new block.
    pub(crate) fn lacks_inodes(&self) -> bool {
        let writers = self.writers.load(Ordering::Relaxed);
        self.seen_usage().inodes.is_some_and(|inodes| !fits_replica(inodes, writers))
    }

    fn space_excluding(&self, promised: u64) -> Space {
        let space = self.seen_usage().space;
        let kept = self.reserve_on(space.total).saturating_add(promised);
        let available = if self.has_failed() { 0 } else { space.available.saturating_sub(kept) };
        Space { total: space.total, available }
    }

    /// Fails if the data directory has failed. It then has no free space either, but that is not the cause.
    pub(crate) fn check_working(&self) -> Result<(), StoreError> {
        if self.has_failed() {
            return Err(StoreError::DirectoryFailed { path: self.layout.root().into() });
        }
        Ok(())
    }

    /// Returns this data directory's state as a candidate for storing a new block.
    pub(crate) fn candidate(&self) -> Candidate {
        Candidate {
            volume: self.index,
            available: self.space().available,
            writers: self.writers.load(Ordering::Relaxed),
            failed: !self.takes_blocks(),
        }
    }

    /// Returns the cause of the data directory's failure, or `None` if it is healthy.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.lock().as_ref().map(|failure| failure.why.clone())
    }

    /// Returns whether the data directory has failed and accepts no new blocks.
    pub(crate) fn has_failed(&self) -> bool {
        self.failure.lock().is_some()
    }

    /// Returns the recent latency of syncing and finalizing a block in this directory.
    pub(crate) fn recent_publish(&self) -> &SyncLatency {
        &self.recent_publish
    }

    /// Returns the block scanner's position, for status reports.
    pub(crate) fn scrub(&self) -> ScrubPosition {
        *self.scrub.lock()
    }

    /// Records the block scanner's position.
    pub(crate) fn note_scrub(&self, position: ScrubPosition) {
        *self.scrub.lock() = position;
    }

    /// Returns whether the data directory was marked as failed because it is unresponsive.
    pub(crate) fn is_unresponsive(&self) -> bool {
        self.failure.lock().as_ref().is_some_and(|failure| failure.silent)
    }

    /// Returns the timeout error for an unresponsive data directory. Callers return it instead of accessing the
    /// directory again.
    pub(super) fn unresponsive_error(&self) -> StoreError {
        StoreError::Disk {
            path: self.layout.root().to_owned(),
            during: "accessing an unresponsive data directory",
            source: io::ErrorKind::TimedOut.into(),
        }
    }

    /// Marks the data directory as failed because it has not responded for `waited`.
    pub(crate) fn mark_unresponsive(&self, waited: Duration) {
        let mut failure = self.failure.lock();
        if !failure.as_ref().is_some_and(|failure| failure.silent) {
            let directory = self.layout.root().display();
            error!(%directory, ?waited, "data directory is unresponsive; marked as failed");
            *failure = Some(Failure { why: format!("no response for {waited:?}"), silent: true });
        }
    }

    /// Runs the health check, which detects failures even on an idle data directory. Marks the directory as failed
    /// unless it still belongs to `node` and can be written, synced and read. Performs blocking I/O.
    pub(super) fn check(&self, node: NodeUuid, has_packs: impl FnOnce() -> bool) {
        if let Err((during, path, cause)) = self.try_check(node, has_packs)
            && is_directory_failure(&cause)
        {
            self.fail(during, &path, &cause);
        }
    }

    fn try_check(
        &self,
        node: NodeUuid,
        has_packs: impl FnOnce() -> bool,
    ) -> Result<(), (&'static str, PathBuf, io::Error)> {
        let layout = &self.layout;
        let during = |during, path: PathBuf| move |cause| (during, path, cause);
        let is_ours = self.is_ours(node);
        is_ours.map_err(during("checking its datanode identity", layout.version_file()))?;
        let places = [Place::Blocks, Place::Writing, Place::Quarantine, Place::Trash];
        let places = places.into_iter().map(|place| layout.place(place));
        for directory in places.chain(has_packs().then(|| layout.packs())) {
            let found = self.disk.file_bytes(&directory);
            let found = found.and_then(|bytes| bytes.ok_or(io::ErrorKind::NotFound.into()));
            found.map_err(during("checking its contents", directory))?;
        }
        self.write_check_file().map_err(during("writing to it", layout.check_file()))
    }

    /// Checks that the data directory is readable and belongs to `node`.
    ///
    /// # Errors
    ///
    /// Fails if the `VERSION` file is unreadable or invalid, or names another datanode.
    pub(crate) fn is_ours(&self, node: NodeUuid) -> io::Result<()> {
        let path = self.layout.version_file();
        let bytes = read_file_bounded(&*self.disk, &path, VERSION_FILE_BYTES as u64)?;
        let found = DirectoryIdentity::decode(&bytes).map_err(io::Error::other)?.node;
        if found == node {
            return Ok(());
        }
        Err(io::Error::other(format!("it now belongs to datanode {found}")))
    }

    /// Writes, syncs and reads back the `CHECK` file. It overwrites the same few bytes each time, so it needs no free
    /// space once the file exists.
    fn write_check_file(&self) -> io::Result<()> {
        let path = self.layout.check_file();
        let file = match self.disk.open(&path, OpenMode::Write) {
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => {
                self.disk.open(&path, OpenMode::CreateNew)?
            }
            opened => opened?,
        };
        let written: [u8; CHECK_FILE_BYTES] =
            self.checks.fetch_add(1, Ordering::Relaxed).to_le_bytes();
        file.write_all_at(&written, 0)?;
        file.sync_data()?;
        let mut found = [0; CHECK_FILE_BYTES];
        file.read_exact_at(&mut found, 0)?;
        if found == written {
            return Ok(());
        }
        Err(io::Error::other("it returned different data than was written"))
    }

    /// Handles an error from modifying the data directory. Marks the directory as failed unless the error is transient.
    pub(crate) fn note_error(&self, error: &StoreError) {
        if let StoreError::Disk { during, path, source } = error
            && is_directory_failure(source)
        {
            self.fail(during, path, source);
        }
    }

    fn fail(&self, during: &str, path: &Path, cause: &io::Error) {
        let denial = (cause.kind() == io::ErrorKind::PermissionDenied).then(|| {
            self.disk.explain_denial(path, self.layout.root()) + ", and restart the datanode"
        });
        let cause = denial.clone().unwrap_or_else(|| cause.to_string());
        let mut denied = self.denied.lock();
        if let Some(denial) = denial {
            denied.why = denial;
        }
        let mut failure = self.failure.lock();
        if failure.is_none() {
            let directory = self.layout.root().display();
            error!(%directory, during, %cause, "data directory failed; it accepts no more blocks");
            *failure = Some(Failure { why: format!("{during}: {cause}"), silent: false });
        }
    }

    /// Registers a writer and reserves `bytes` of disk space for it. Returns `None` if there is not enough free space.
    pub(crate) fn reserve(self: &Arc<Self>, bytes: u64) -> Option<Reservation> {
        self.space();
        self.reserve_as_seen(bytes)
    }

    /// Like [`reserve`](Self::reserve), for a caller that has just queried the free space.
    pub(crate) fn reserve_as_seen(self: &Arc<Self>, bytes: u64) -> Option<Reservation> {
        self.writers.fetch_add(1, Ordering::Relaxed);
        let mut reservation = Reservation { volume: Arc::clone(self), outstanding: 0, sidecar: 0 };
        reservation.extend_as_seen(bytes).then_some(reservation)
    }
}

/// Disk space reserved for one writer. Dropping it releases the unused part.
pub(crate) struct Reservation {
    volume: Arc<Volume>,
    outstanding: u64,
    /// The space reserved for the block's sidecar. It stays reserved until the writer finishes.
    sidecar: u64,
}

impl Reservation {
    /// Reserves `bytes` more for the block, plus the corresponding space for its sidecar. Returns false if there is not
    /// enough free space.
    pub(crate) fn extend(&mut self, bytes: u64) -> bool {
        // Refresh the free space before locking, because the disk may be slow. Other writers can write only a frame or
        // two in the meantime.
        self.volume.space();
        self.extend_as_seen(bytes)
    }

    fn extend_as_seen(&mut self, bytes: u64) -> bool {
        // A block that needs no more bytes may use the reserve for its sidecar. Otherwise its replica would be lost.
        let sidecar = if bytes == 0 { 0 } else { sidecar_bytes(bytes) };
        let mut promised = self.volume.writers_reserved_bytes.lock();
        let available = self.volume.space_excluding(*promised).available;
        let fits = !self.volume.has_failed()
            && !self.volume.is_released()
            && available >= bytes.saturating_add(sidecar);
        if fits {
            *promised += bytes + sidecar;
            self.outstanding += bytes;
            self.sidecar += sidecar;
        }
        fits
    }

    /// Returns the bytes that are reserved but not written yet.
    pub(crate) fn outstanding(&self) -> u64 {
        self.outstanding
    }

    /// Releases `bytes` of the reservation after they are written, because the file system's usage then includes them.
    pub(crate) fn used(&mut self, bytes: u64) {
        let used = bytes.min(self.outstanding);
        self.outstanding -= used;
        *self.volume.writers_reserved_bytes.lock() -= used;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        *self.volume.writers_reserved_bytes.lock() -= self.outstanding + self.sidecar;
        self.volume.writers.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
