//! A view of a disk on which every file is encrypted, for files that are written only once.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::{DirectoryKey, EncryptedFile, SHORT_HEADER_BYTES};
use crate::disk::{DirEntry, DirLock, Disk, DiskFile, OpenMode, Space};

/// Encrypts the files that it creates, and expects all others to be encrypted. Lengths are those of the plaintext.
pub struct EncryptedDisk {
    disk: Arc<dyn Disk>,
    key: DirectoryKey,
}

impl EncryptedDisk {
    /// Returns the view of `disk` with `key`.
    pub fn over(disk: &Arc<dyn Disk>, key: &DirectoryKey) -> Arc<dyn Disk> {
        Arc::new(Self { disk: Arc::clone(disk), key: key.clone() })
    }
}

impl std::fmt::Debug for EncryptedDisk {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("EncryptedDisk").finish_non_exhaustive()
    }
}

impl Disk for EncryptedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let file = self.disk.open(path, mode)?;
        Ok(Box::new(match mode {
            OpenMode::CreateNew => EncryptedFile::create(file, &self.key, SHORT_HEADER_BYTES),
            OpenMode::Read | OpenMode::Write => {
                EncryptedFile::open(file, &self.key, SHORT_HEADER_BYTES)?
            }
        }))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = self.disk.list(path)?;
        for entry in &mut entries {
            entry.bytes = entry.bytes.saturating_sub(SHORT_HEADER_BYTES);
        }
        Ok(entries)
    }

    fn file_bytes(&self, path: &Path) -> io::Result<Option<u64>> {
        Ok(self.disk.file_bytes(path)?.map(|bytes| bytes.saturating_sub(SHORT_HEADER_BYTES)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn hard_link(&self, original: &Path, link: &Path) -> io::Result<()> {
        self.disk.hard_link(original, link)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file(path)
    }

    fn remove_large_file(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_large_file(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.disk.space(path)
    }

    fn lock_dir(&self, path: &Path) -> io::Result<DirLock> {
        self.disk.lock_dir(path)
    }
}
