//! Files: the only door to the disk.
//!
//! Everything here blocks; call it where blocking is allowed. Nothing is durable before it was synced: bytes by
//! [`DiskFile::sync_data`], names (created, renamed, removed) by [`Disk::sync_dir`] of their folder. An
//! implementation may lose everything else in a crash, and a simulated one does.

#[cfg(any(test, feature = "conformance"))]
pub mod conformance;
pub mod direct;
pub mod huge_buffer;
mod publish;
mod real;
#[cfg(any(test, feature = "conformance"))]
pub mod unreliable;

use std::io;
use std::path::Path;

pub use publish::{create_dir_durably, read_file_bounded, write_file_durably, write_private_file};
pub use real::RealDisk;

/// How to open a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// It exists; reading only.
    Read,
    /// It exists; reading and writing.
    Write,
    /// It must not exist; reading and writing.
    CreateNew,
}

/// One name in a folder.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// Its name; what is not UTF-8 (never one of ours) is replaced and thus cannot be opened by it.
    pub name: String,
    /// Whether it is a folder.
    pub is_dir: bool,
    /// Length, if it is a file.
    pub bytes: u64,
}

/// Room on the file system of a folder, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// In all.
    pub total: u64,
    /// Free for this process.
    pub available: u64,
}

/// Space and inodes of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// Its size and free space.
    pub space: Space,
    /// Bytes in use by all programs, including metadata and partly filled blocks.
    pub used: u64,
    /// Its inodes, or `None` if their number is not limited.
    pub inodes: Option<Inodes>,
}

/// The inodes of a file system. Every file and directory needs one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Inodes {
    /// All inodes.
    pub total: u64,
    /// Inodes that this process can still use.
    pub available: u64,
}

/// Held as long as it lives: see [`Disk::lock_dir`].
pub type DirLock = Box<dyn Send + Sync>;

/// A file system.
///
/// # Errors
/// Every operation fails as the system's own does; `NotFound`, `AlreadyExists` and `StorageFull` are told apart
/// by [`io::Error::kind`].
#[allow(clippy::missing_errors_doc, reason = "said once, above")]
pub trait Disk: Send + Sync + 'static {
    /// Opens or creates the file at `path`.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>>;

    /// As [`OpenMode::CreateNew`], for a file that only its owner can ever read.
    fn create_private(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.open(path, OpenMode::CreateNew)
    }

    /// Gives a file or folder another name on the same file system; replaces a file of that name atomically.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Gives the file at `original` a second name on the same file system: one file, whatever is written through
    /// either; it lives until both are removed. Fails if `link` is there.
    fn hard_link(&self, original: &Path, link: &Path) -> io::Result<()>;

    /// Removes the name of a file; who has it open may go on using it.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// The same for a file that may be large: its room is given back bit by bit where that spares others a wait.
    fn remove_large_file(&self, path: &Path) -> io::Result<()> {
        self.remove_file(path)
    }

    /// Creates a folder with all its parents; it may exist. See [`create_dir_durably`].
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Removes a folder with all that is in it.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Makes the names in a folder durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// The names in a folder, in order.
    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>>;

    /// Size and free space of the file system that holds `path`. One without free inodes has no free space.
    fn space(&self, path: &Path) -> io::Result<Space>;

    /// Space and inodes of the file system that holds `path`.
    fn usage(&self, path: &Path) -> io::Result<Usage> {
        let space = self.space(path)?;
        Ok(Usage { space, used: space.total.saturating_sub(space.available), inodes: None })
    }

    /// Identifies the file system that holds `path` among those of this machine, if that is known.
    fn file_system_id(&self, _path: &Path) -> io::Result<Option<u64>> {
        Ok(None)
    }

    /// Length of the file at `path`; `None` if nothing is there.
    fn file_bytes(&self, path: &Path) -> io::Result<Option<u64>>;

    /// Takes a folder for this process alone, until the lock is dropped or the process ends in any way.
    /// `WouldBlock` if another one, or another part of this one, has it.
    fn lock_dir(&self, path: &Path) -> io::Result<DirLock>;
}

/// An open file. Reads and writes name their offset, so that several threads may share it.
///
/// # Errors
/// Every operation fails as the system's own does. A failed sync is final: what was written since the last good
/// one may be lost, and a later sync that succeeds proves nothing.
#[allow(clippy::missing_errors_doc, reason = "said once, above")]
pub trait DiskFile: Send + Sync {
    /// Reads at most `buffer.len()` bytes at `offset`; 0 only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Fills `buffer` from `offset`; `UnexpectedEof` if the file ends before.
    fn read_exact_at(&self, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
        while !buffer.is_empty() {
            match self.read_at(buffer, offset)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => {
                    buffer = &mut buffer[count..];
                    offset += count as u64;
                }
            }
        }
        Ok(())
    }

    /// Writes all of `bytes` at `offset`, beyond the end too. After an error any part of it may be written.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Fills `buffer` from `offset` unless that would wait for the disk, and returns whether it did. An implementation
    /// that cannot tell always reads.
    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        self.read_exact_at(buffer, offset).map(|()| true)
    }

    /// Starts to read `bytes` bytes from `offset` into the page cache. It is only a hint, and may wait for the disk.
    fn prefetch(&self, _offset: u64, _bytes: u64) {}

    /// Reads `count` bytes from `offset` into the start of `buffer`, bypassing the page cache where possible. That
    /// needs [aligned](direct) arguments, and a buffer that reaches the next multiple of the alignment after `count`.
    fn read_direct_at(&self, buffer: &mut [u8], count: usize, offset: u64) -> io::Result<()> {
        self.read_exact_at(&mut buffer[..count], offset)
    }

    /// Writes [aligned](direct) `parts` one after another, bypassing the page cache where possible.
    ///
    /// The bytes are not durable before a sync. But they and the file's new length may survive a power failure that
    /// loses earlier cached writes, which then read as zeros.
    fn write_direct_at(&self, parts: &[&[u8]], mut offset: u64) -> io::Result<()> {
        for part in parts {
            self.write_all_at(part, offset)?;
            offset += part.len() as u64;
        }
        Ok(())
    }

    /// Allocates disk space for `bytes` bytes from `offset`, without changing the file's length. The space stays
    /// allocated, also after a crash, until [`release_preallocated`](Self::release_preallocated). After an error a
    /// part of it may be allocated.
    fn preallocate(&self, _offset: u64, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Frees the space that is preallocated after the end of the file. No write may be in progress.
    fn release_preallocated(&self) -> io::Result<()> {
        Ok(())
    }

    /// Cuts the file, or lets it grow by a hole that reads as zeros.
    fn set_len(&self, bytes: u64) -> io::Result<()>;

    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Whether the length is 0.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Makes content and length durable.
    fn sync_data(&self) -> io::Result<()>;

    /// Makes content, length and attributes (times, owner) durable.
    fn sync_all(&self) -> io::Result<()>;

    /// Writes zeros from the present end up to `bytes`: later writes below change neither length nor allocation,
    /// and a sync of them is half as dear. Not durable until synced.
    fn preallocate_zeroed(&self, bytes: u64) -> io::Result<()> {
        const ZEROS: &[u8] = &[0; 1 << 20];
        let mut offset = self.len()?;
        while offset < bytes {
            let count = ZEROS.len().min((bytes - offset) as usize);
            self.write_all_at(&ZEROS[..count], offset)?;
            offset += count as u64;
        }
        Ok(())
    }
}
