//! The file `KEY` of an encrypted data directory, which has its key in wrapped forms. The calls block.
//!
//! There are two copies, so that a bad sector cannot cost a disk. They are overwritten in place, one after the other.
//! That needs no free space, and leaves no former wrapping behind in freed sectors.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use doldam_proto::id::NodeUuid;
use doldam_proto::security::Secret;
use doldam_proto::wire::{RecoveryWrapping, WrappedKeys};

use super::file::Buffer;
use super::machine_key::{MachineKey, MachineKeyError};
use super::{DirectoryKey, NodeRecoveryKeys, unwrap};
use crate::disk::direct::ALIGNMENT;
use crate::disk::{Disk, OpenMode};
use crate::random::Random;
use crate::security::secret_file;

const NAMES: [&str; 2] = ["KEY", "KEY.copy"];
const MAGIC: &[u8; 4] = b"DLDK";
const BYTES_MAX: u64 = 1 << 20;

/// The contents of a `KEY` file.
#[derive(Debug, Clone, PartialEq)]
pub struct KeyFile {
    node: NodeUuid,
    wrapped: WrappedKeys,
}

impl KeyFile {
    /// Wraps the `key` of a new directory of the datanode `node`.
    ///
    /// # Errors
    /// Fails if the machine key cannot be used.
    pub fn new(
        key: &DirectoryKey,
        node: NodeUuid,
        machine: &MachineKey,
    ) -> Result<Self, MachineKeyError> {
        let wrapped = WrappedKeys { node_uuid: node.to_bytes(), ..WrappedKeys::default() };
        let mut file = Self { node, wrapped };
        file.wrap_by_machine(key, machine).map(|()| file)
    }

    /// Returns the key file in a message, unless that names no datanode.
    pub fn from_message(wrapped: WrappedKeys) -> Option<Self> {
        Some(Self { node: NodeUuid::from_slice(&wrapped.node_uuid)?, wrapped })
    }

    /// Returns the message, which has no secret.
    pub fn message(&self) -> &WrappedKeys {
        &self.wrapped
    }

    /// Returns the datanode that owns the directory.
    pub fn node(&self) -> NodeUuid {
        self.node
    }

    /// Parses the bytes of a `KEY` file. Returns `None` if they are damaged.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (length, rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
        Self::from_message(secret_file::decode(rest.get(..u32::from_le_bytes(*length) as usize)?)?)
    }

    fn encode(&self) -> Vec<u8> {
        let content = secret_file::encode(&self.wrapped);
        [MAGIC, &(content.len() as u32).to_le_bytes(), &content[..]].concat()
    }

    /// Reads the first intact copy in the data directory `dir`. Returns `None` if there is no copy.
    ///
    /// # Errors
    /// Fails if no copy is intact. The kind is `InvalidData` unless the disk has returned an error.
    pub fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Self>> {
        let mut failure = None;
        for path in paths(dir) {
            match read_copy(disk, &path) {
                Ok(file) => return Ok(Some(file)),
                Err(cause) if cause.kind() == io::ErrorKind::NotFound => {}
                Err(cause) => failure = Some(cause),
            }
        }
        failure.map_or(Ok(None), Err)
    }

    /// Returns whether the data directory `dir` has a copy, intact or not.
    pub fn exists(disk: &dyn Disk, dir: &Path) -> bool {
        paths(dir).iter().any(|path| matches!(disk.file_bytes(path), Ok(Some(_))))
    }

    /// Durably makes both copies in `dir` equal to this one. Returns whether one differed.
    ///
    /// # Errors
    /// Fails if a copy cannot be written. An intact one then remains, if there was any.
    pub fn store(&self, disk: &dyn Disk, dir: &Path) -> io::Result<bool> {
        let mut copies = paths(dir).map(|path| (read_copy(disk, &path).ok(), path));
        copies.sort_by_key(|(found, _)| found.is_some());
        let mut has_differed = false;
        for (_, path) in copies.iter().filter(|(found, _)| found.as_ref() != Some(self)) {
            overwrite(disk, path, self.encode())?;
            disk.sync_dir(dir)?;
            has_differed = true;
        }
        Ok(has_differed)
    }

    /// Overwrites and deletes both copies in `dir`, which makes all that it ever held unreadable.
    ///
    /// # Errors
    /// Fails if a copy cannot be overwritten or deleted.
    pub fn erase(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        for path in paths(dir) {
            if disk.file_bytes(&path)?.is_some() {
                overwrite(disk, &path, Vec::new())?;
                disk.remove_file(&path)?;
                disk.sync_dir(dir)?;
            }
        }
        Ok(())
    }

    /// Unwraps the directory's key with the machine key.
    ///
    /// # Errors
    /// Fails if the machine key cannot be used, or is another one.
    pub fn unlock(
        &self,
        machine: &MachineKey,
        random: &Arc<dyn Random>,
    ) -> Result<DirectoryKey, MachineKeyError> {
        let keys = machine.candidates(&self.wrapped.command_output)?;
        let secret = keys.iter().find_map(|key| unwrap(key, self.node, &self.wrapped.by_machine));
        let secret = secret.ok_or_else(|| machine.mismatch())?;
        Ok(DirectoryKey { secret, random: Arc::clone(random) })
    }

    /// Unwraps the directory's key with any of the datanode's recovery `keys`.
    pub fn recover(
        &self,
        keys: &NodeRecoveryKeys,
        random: &Arc<dyn Random>,
    ) -> Option<DirectoryKey> {
        let secret = keys.0.iter().find_map(|key| {
            let wrapping = self.wrapped.by_recovery.iter().find(|it| it.id == key.id)?;
            unwrap(&Secret::from_slice(&key.secret)?, self.node, &wrapping.wrapped)
        })?;
        Some(DirectoryKey { secret, random: Arc::clone(random) })
    }

    /// Returns whether a recovery key can unlock the directory.
    pub fn is_recoverable(&self) -> bool {
        !self.wrapped.by_recovery.is_empty()
    }

    /// Adds a wrapping of the directory's `key` for each new one of the recovery `keys`. Former wrappings stay, for
    /// older backups.
    pub fn add_recovery(&mut self, key: &DirectoryKey, keys: &NodeRecoveryKeys) {
        for recovery in &keys.0 {
            if self.wrapped.by_recovery.iter().all(|wrapping| wrapping.id != recovery.id)
                && let Some(secret) = Secret::from_slice(&recovery.secret)
            {
                let wrapped = key.wrap(&secret, self.node);
                self.wrapped.by_recovery.push(RecoveryWrapping { id: recovery.id, wrapped });
            }
        }
    }

    /// Returns whether the current machine key wraps the directory's key. It runs no command.
    ///
    /// # Errors
    /// Fails if the machine key's file cannot be used.
    pub fn is_wrapped_by(&self, machine: &MachineKey) -> Result<bool, MachineKeyError> {
        if machine.is_command() {
            return Ok(!self.wrapped.command_output.is_empty());
        }
        Ok(unwrap(&machine.current()?.0, self.node, &self.wrapped.by_machine).is_some())
    }

    /// Wraps the directory's `key` with the current machine key, instead of any earlier one.
    ///
    /// # Errors
    /// Fails if the machine key cannot be used.
    pub fn wrap_by_machine(
        &mut self,
        key: &DirectoryKey,
        machine: &MachineKey,
    ) -> Result<(), MachineKeyError> {
        let (secret, command_output) = machine.current()?;
        machine.sync()?;
        self.wrapped.by_machine = key.wrap(&secret, self.node);
        self.wrapped.command_output = command_output.into();
        Ok(())
    }

    /// Records that the machine key is newer than the cluster's `rotation`.
    pub fn set_rotation(&mut self, rotation: u64) {
        self.wrapped.rotation = rotation;
    }
}

fn paths(dir: &Path) -> [PathBuf; 2] {
    NAMES.map(|name| dir.join(name))
}

/// Bypasses the page cache, which would hide a bad sector.
fn read_copy(disk: &dyn Disk, path: &Path) -> io::Result<KeyFile> {
    let file = disk.open(path, OpenMode::Read)?;
    let count = file.len()?.min(BYTES_MAX) as usize;
    let mut buffer = Buffer::zeroed(count.next_multiple_of(ALIGNMENT));
    file.read_direct_at(&mut buffer, count, 0)?;
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "it is damaged");
    KeyFile::decode(&buffer[..count]).ok_or_else(damaged)
}

/// Writes and syncs `bytes`, followed by zeros to the end of the file's last page.
fn overwrite(disk: &dyn Disk, path: &Path, mut bytes: Vec<u8>) -> io::Result<()> {
    let file = match disk.open(path, OpenMode::Write) {
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => disk.create_private(path)?,
        opened => opened?,
    };
    let length = bytes.len().max(file.len()?.min(BYTES_MAX) as usize);
    bytes.resize(length.next_multiple_of(ALIGNMENT), 0);
    file.write_all_at(&bytes, 0)?;
    file.sync_data()
}
