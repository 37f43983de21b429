//! Whether a data directory is encrypted, and its key.
//!
//! A directory is encrypted if it has a `KEY` file or the layout version says so. Only a *blank* one can change that:
//! it is not formatted, or was drained and has no key.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use doldam_proto::id::NodeUuid;
use doldam_proto::wire::{ClusterKey, VolumeEncryption};
use doldam_runtime::backups::Shelf;
use doldam_runtime::disk::{Disk, write_private_file};
use doldam_runtime::encryption::{
    DATA_HEADER_BYTES, DirectoryKey, EncryptedDisk, KeyFile, MachineKeyError, SHORT_HEADER_BYTES,
};
use doldam_runtime::security::secret_file;
use parking_lot::Mutex;
use tracing::info;

use super::denial::explained;
use super::identity::holds_replicas;
use super::{DirectoryError, Volume};
use crate::blocks::directories::DRAINED;
use crate::blocks::disk_keys::DiskKeys;
use crate::blocks::format::layout::{FileKind, Layout};
use crate::blocks::format::version_file::{DirectoryIdentity, ENCRYPTED_VERSION};
use crate::blocks::write::partial::remove_unfinished;

/// The encryption state of one data directory.
#[derive(Default)]
pub(crate) struct Encryption {
    is_encrypted: AtomicBool,
    is_blank: bool,
    /// The key, and the view of the disk that encrypts with it.
    unlocked: OnceLock<(DirectoryKey, Arc<dyn Disk>)>,
    /// What the `KEY` files should have. It is locked while they are written.
    file: Mutex<Option<KeyFile>>,
    /// Whether the key is durably wrapped as the cluster asks.
    is_recoverable: AtomicBool,
    rotation: AtomicU64,
    is_exposed: AtomicBool,
    is_required: AtomicBool,
}

impl Encryption {
    /// Reads the state of a directory with the identity and layout version `found`. Writes nothing.
    pub(super) fn read(
        disk: &dyn Disk,
        layout: &Layout,
        found: Option<(DirectoryIdentity, u16)>,
    ) -> Result<Self, DirectoryError> {
        let blank = || Self { is_blank: true, ..Self::default() };
        let Some((identity, version)) = found else { return Ok(blank()) };
        let is_drained = || {
            disk.file_bytes(&layout.drain_marker()).is_ok_and(|it| it == Some(DRAINED.len() as u64))
        };
        match KeyFile::read(disk, layout.root()) {
            Ok(Some(file)) if file.node() != identity.node => {
                Err(DirectoryError::NoKey("belong to another datanode"))
            }
            Ok(Some(file)) => Ok(Self {
                is_encrypted: true.into(),
                is_recoverable: file.is_recoverable().into(),
                rotation: file.message().rotation.into(),
                file: Mutex::new(Some(file)),
                ..Self::default()
            }),
            Err(cause) if cause.kind() != io::ErrorKind::InvalidData => {
                let cause = explained(disk, layout.root(), &layout.root().join("KEY"), cause);
                Err(DirectoryError::io("reading the KEY file")(cause))
            }
            _ if is_drained()
                && (version == ENCRYPTED_VERSION || !holds_replicas(disk, layout)?) =>
            {
                Ok(blank())
            }
            Ok(None) if version < ENCRYPTED_VERSION => Ok(Self::default()),
            Ok(None) => Err(DirectoryError::NoKey("are missing")),
            Err(_) => Err(DirectoryError::NoKey("are damaged")),
        }
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.is_encrypted.load(Ordering::Relaxed)
    }

    /// Whether the directory was blank when it was opened.
    pub(crate) fn is_blank(&self) -> bool {
        self.is_blank
    }

    pub(crate) fn is_locked(&self) -> bool {
        self.is_encrypted() && self.unlocked.get().is_none()
    }

    /// Returns the key, or `None` for a plain directory.
    pub(crate) fn key(&self) -> Option<&DirectoryKey> {
        self.unlocked().map(|(key, _)| key)
    }

    fn unlocked(&self) -> Option<&(DirectoryKey, Arc<dyn Disk>)> {
        assert!(!self.is_locked(), "a locked data directory is not used");
        self.unlocked.get()
    }

    /// Returns by how much a file of `kind` is longer than its contents.
    pub(crate) fn header_bytes(&self, kind: FileKind) -> u64 {
        match kind {
            _ if !self.is_encrypted() => 0,
            FileKind::Data | FileKind::Copy => DATA_HEADER_BYTES,
            FileKind::Side | FileKind::UnsyncedSide => SHORT_HEADER_BYTES,
            FileKind::Hashes => 0,
        }
    }

    /// Returns the contents of the `KEY` file. It may wait for the disk.
    pub(crate) fn key_file(&self) -> Option<KeyFile> {
        self.file.lock().clone()
    }

    /// Whether the directory must not take replicas yet, because only the machine key could unlock them.
    pub(crate) fn awaits_recovery_key(&self) -> bool {
        self.is_encrypted() && !self.is_recoverable.load(Ordering::Acquire)
    }

    /// Returns the last rotation of the machine key that an encrypted directory has followed.
    pub(crate) fn rotation(&self) -> Option<u64> {
        self.is_encrypted().then(|| self.rotation.load(Ordering::Relaxed))
    }

    /// Records that the cluster requires encryption.
    pub(crate) fn require(&self) {
        self.is_required.store(true, Ordering::Relaxed);
    }

    /// Whether the directory takes no new replicas because it is plain.
    pub(crate) fn is_excluded(&self) -> bool {
        self.is_required.load(Ordering::Relaxed) && !self.is_encrypted()
    }

    pub(crate) fn status(&self) -> VolumeEncryption {
        match self.is_encrypted() {
            true if self.is_locked() => VolumeEncryption::Locked,
            true if self.is_exposed.load(Ordering::Relaxed) => VolumeEncryption::Exposed,
            true => VolumeEncryption::Encrypted,
            false if self.is_excluded() => VolumeEncryption::Excluded,
            false => VolumeEncryption::Plain,
        }
    }
}

/// The contents of the `KEYID` file.
fn id_of(key: &DirectoryKey) -> ClusterKey {
    ClusterKey { id: 0, secret: key.mask(b"KEYID").to_vec().into() }
}

impl Volume {
    /// Returns the view of the disk for files that are written once, which encrypts them if the directory does.
    pub(crate) fn sealing_disk(&self) -> &dyn Disk {
        &**self.shared_sealing_disk()
    }

    pub(crate) fn shared_sealing_disk(&self) -> &Arc<dyn Disk> {
        self.encryption.unlocked().map_or(&self.disk, |(_, disk)| disk)
    }

    /// Returns the directory's metadata backups.
    pub(crate) fn shelf(&self) -> Shelf {
        Shelf::new(Arc::clone(&self.disk), self.layout.root())
            .with_files(Arc::clone(self.shared_sealing_disk()))
    }

    /// Starts to use `key`, which the `KEY` file has yielded. If it is another directory's, this one fails instead of
    /// taking all its replicas for corrupt.
    pub(crate) fn use_key(&self, key: DirectoryKey) {
        match secret_file::read::<ClusterKey>(self.disk(), &self.layout.key_id_file()) {
            Ok(Some(id)) if id != id_of(&key) => {
                self.give_up(&DirectoryError::NoKey("belong to another directory"));
            }
            _ => {
                let disk = EncryptedDisk::over(&self.disk, &key);
                _ = self.encryption.unlocked.set((key, disk));
            }
        }
    }

    /// Makes a blank directory encrypted if the datanode `node` has a machine key, and plain otherwise.
    pub(crate) fn choose_key(&self, node: NodeUuid, keys: &DiskKeys) -> Result<(), DirectoryError> {
        assert!(self.encryption.is_blank, "only a blank directory gets a key");
        let failed = || DirectoryError::io("writing the KEY file");
        KeyFile::erase(self.disk(), self.layout.root()).map_err(failed())?;
        let Some(machine) = keys.machine() else { return Ok(()) };
        machine.prepare()?;
        if self.is_draining() {
            self.remove_plaintext().map_err(DirectoryError::io("deleting its former files"))?;
        }
        let key = DirectoryKey::generate(keys.random());
        let file = KeyFile::new(&key, node, machine)?;
        let id = secret_file::encode(&id_of(&key));
        write_private_file(self.disk(), &self.layout.key_id_file(), &id).map_err(failed())?;
        file.store(self.disk(), self.layout.root()).map_err(failed())?;
        *self.encryption.file.lock() = Some(file);
        self.encryption.is_encrypted.store(true, Ordering::Relaxed);
        self.use_key(key);
        Ok(())
    }

    /// Deletes the backups and private keys that draining has failed to delete.
    fn remove_plaintext(&self) -> io::Result<()> {
        self.shelf().remove(|_name| true)?;
        match self.disk.remove_dir_all(&self.layout.root().join(secret_file::DIRECTORY)) {
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Wraps the key with all recovery keys and the current machine key, and repairs the `KEY` files. If they cannot be
    /// written, the directory fails. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the machine key cannot be used. The former wrapping then stays.
    pub(crate) fn maintain_key(&self, keys: &DiskKeys) -> Result<(), MachineKeyError> {
        let this = &self.encryption;
        let mut stored = this.file.lock();
        let (Some(mut file), Some((key, _))) = (stored.clone(), this.unlocked.get()) else {
            return Ok(());
        };
        let granted = keys.granted();
        if let Some(granted) = &granted {
            file.add_recovery(key, &granted.recovery);
            if this.is_blank && this.awaits_recovery_key() {
                file.set_rotation(granted.rotation);
            }
        }
        let wrapped = keys.rewrap(&mut file, key);
        match file.store(self.disk(), self.layout.root()) {
            Ok(has_differed) => {
                if has_differed && stored.as_ref() == Some(&file) {
                    info!(directory = %self.layout.root().display(), "repaired a KEY file");
                }
                this.rotation.store(file.message().rotation, Ordering::Relaxed);
                this.is_recoverable.fetch_or(granted.is_some(), Ordering::Release);
                *stored = Some(file);
            }
            Err(cause) => {
                let path = self.layout.root();
                self.note_error(&crate::blocks::StoreError::disk(path, "writing the KEY file")(
                    cause,
                ));
            }
        }
        let is_exposed = self.file_system_id.is_some_and(|id| keys.is_on_file_system(id));
        this.is_exposed.store(is_exposed, Ordering::Relaxed);
        wrapped
    }

    /// Makes everything that a drained directory has ever held unreadable.
    pub(super) fn erase_key(&self) -> io::Result<()> {
        if self.encryption.file.lock().take().is_some() {
            KeyFile::erase(self.disk(), self.layout.root())?;
            remove_unfinished(self, &self.layout.key_id_file());
        }
        Ok(())
    }
}
