//! Reads and writes the `VERSION` file, which says who owns a data directory.

use std::io;

use doldam_runtime::disk::{Disk, read_file_bounded, write_file_durably};

use super::denial::explained;
use super::{DirectoryError, Volume};
use crate::blocks::format::layout::Layout;
use crate::blocks::format::version_file::{
    DirectoryIdentity, ENCRYPTED_VERSION, LAYERS_VERSION, PACKS_VERSION, VERSION_FILE_BYTES,
    VersionFileError,
};
use crate::engine::startup_plan::Place;

impl Volume {
    /// Formats the data directory for `identity`: durably creates its subdirectories and writes its `VERSION` file.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be written.
    pub(crate) fn adopt(&self, identity: &DirectoryIdentity) -> Result<(), DirectoryError> {
        // Create the subdirectories before the `VERSION` file, because that file implies that they exist.
        for directory in self.layout.directories() {
            self.disk
                .create_dir_all(&directory)
                .map_err(DirectoryError::io("creating its subdirectories"))?;
        }
        for directory in [self.layout.place(Place::Blocks), self.layout.root().to_owned()] {
            self.disk.sync_dir(&directory).map_err(DirectoryError::io("syncing the directory"))?;
        }
        let found = read_version(&*self.disk, &self.layout)?.map_or(1, |(_, version)| version);
        let written = self.disk.file_bytes(&self.layout.packs()).and_then(|packs| {
            let version = match packs {
                _ if self.encryption.is_encrypted() => ENCRYPTED_VERSION,
                Some(_) => found.clamp(PACKS_VERSION, LAYERS_VERSION),
                None => found.min(LAYERS_VERSION),
            };
            write_file_durably(&*self.disk, &self.layout.version_file(), &identity.encode(version))
        });
        written.map_err(DirectoryError::io("writing the VERSION file"))
    }
}

/// Reads the datanode and cluster that own the directory. Returns `None` if it is empty or does not exist.
pub(in crate::blocks) fn read_identity(
    disk: &dyn Disk,
    layout: &Layout,
) -> Result<Option<DirectoryIdentity>, DirectoryError> {
    Ok(read_version(disk, layout)?.map(|(identity, _)| identity))
}

/// Like [`read_identity`], and also returns the layout version.
pub(super) fn read_version(
    disk: &dyn Disk,
    layout: &Layout,
) -> Result<Option<(DirectoryIdentity, u16)>, DirectoryError> {
    match read_file_bounded(disk, &layout.version_file(), 16 * VERSION_FILE_BYTES as u64) {
        Ok(bytes) => {
            Ok(Some((DirectoryIdentity::decode(&bytes)?, DirectoryIdentity::version(&bytes))))
        }
        Err(cause) if cause.kind() == io::ErrorKind::InvalidData => {
            Err(VersionFileError::NotOurs.into())
        }
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => {
            if holds_replicas(disk, layout)? {
                Err(DirectoryError::NoVersion)
            } else {
                Ok(None)
            }
        }
        Err(cause) => {
            let source = explained(disk, layout.root(), &layout.version_file(), cause);
            Err(DirectoryError::Io { during: "reading the VERSION file", source })
        }
    }
}

/// Returns whether any of the subdirectories for replicas contains a file.
pub(super) fn holds_replicas(disk: &dyn Disk, layout: &Layout) -> Result<bool, DirectoryError> {
    for directory in layout.directories().into_iter().chain([layout.packs()]) {
        match disk.list(&directory) {
            Ok(entries) if entries.iter().any(|entry| !entry.is_dir) => return Ok(true),
            Ok(_) => {}
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => {}
            Err(source) => {
                return Err(DirectoryError::Io { during: "listing the directory", source });
            }
        }
    }
    Ok(false)
}
