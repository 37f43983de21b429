//! The file system interface. All disk access goes through this module.
//!
//! Every operation blocks, so call it only where blocking is allowed. Nothing is durable until it is synced: file
//! contents with [`DiskFile::sync_data`], and created, renamed or removed directory entries with [`Disk::sync_dir`] on
//! their directory. An implementation may lose all unsynced changes in a crash, and the simulated disk does.

#[cfg(any(test, feature = "conformance"))]
pub mod conformance;
mod denial;
pub mod direct;
pub mod huge_buffer;
mod publish;
mod real;
#[cfg(any(test, feature = "conformance"))]
pub mod unreliable;

use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;

pub use publish::{
    create_dir_durably, make_private, read_file_bounded, write_file_durably, write_private_file,
};
pub use real::RealDisk;

/// How to open a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// Open an existing file for reading.
    Read,
    /// Open an existing file for reading and writing.
    Write,
    /// Create a file for reading and writing, to which other accounts have no access. Fails if the file exists.
    CreateNew,
}

/// An entry in a directory listing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// The entry's name. Doldam creates only UTF-8 names. Invalid UTF-8 is replaced, so such an entry cannot be opened
    /// by this name.
    pub name: String,
    /// Whether the entry is a directory.
    pub is_dir: bool,
    /// The length in bytes of a file, or 0 for other entries.
    pub bytes: u64,
    /// An id that only the hard links to this file have in common. It may be `None` if the file has one name.
    pub link_id: Option<u64>,
}

/// The capacity and free space of a file system, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// The file system's total capacity.
    pub total: u64,
    /// The free space that this process can use.
    pub available: u64,
}

/// The space and inode usage of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// The file system's capacity and free space.
    pub space: Space,
    /// Bytes in use by all programs, including metadata and partly filled blocks.
    pub used: u64,
    /// The inode counts, or `None` if the file system has no inode limit.
    pub inodes: Option<Inodes>,
}

/// The inodes of a file system. Every file and directory needs one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Inodes {
    /// The total number of inodes.
    pub total: u64,
    /// The number of inodes that this process can still use.
    pub available: u64,
}

/// A directory lock from [`Disk::lock_dir`], which is released when it is dropped.
pub type DirLock = Box<dyn Send + Sync>;

/// A real or simulated file system.
///
/// # Errors
/// Every operation fails like the corresponding system call. Use [`io::Error::kind`] to recognise `NotFound`,
/// `AlreadyExists` and `StorageFull`.
#[allow(clippy::missing_errors_doc, reason = "said once, above")]
pub trait Disk: Send + Sync + 'static {
    /// Opens or creates the file at `path`.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>>;

    /// Creates a file as with [`OpenMode::CreateNew`].
    fn create_private(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.open(path, OpenMode::CreateNew)
    }

    /// Removes the permissions of the group and of other accounts from a file or directory.
    fn restrict(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Renames a file or directory within one file system. An existing file at `to` is replaced atomically.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Creates a hard link `link` to the file `original` on the same file system. Both names refer to the same
    /// contents, which exist until both are removed. Fails if `link` exists.
    fn hard_link(&self, original: &Path, link: &Path) -> io::Result<()>;

    /// Unlinks a file. Handles that are already open remain usable.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Unlinks a file that may be large. Its space may be freed gradually, to avoid stalling other I/O.
    fn remove_large_file(&self, path: &Path) -> io::Result<()> {
        self.remove_file(path)
    }

    /// Like [`remove_large_file`](Self::remove_large_file). Before each step, `step_bytes` may choose how much space it
    /// frees.
    fn remove_in_steps(
        &self,
        path: &Path,
        _step_bytes: &dyn Fn() -> Option<u64>,
    ) -> io::Result<()> {
        self.remove_large_file(path)
    }

    /// Creates a directory and any missing parents. Succeeds if it already exists. See also [`create_dir_durably`].
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory recursively.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Syncs a directory, which makes its entries durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Returns a directory's entries, sorted by name.
    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>>;

    /// Like [`list`](Self::list), and also returns the names of the files that this process may not read.
    fn list_with_denied(&self, path: &Path) -> io::Result<(Vec<DirEntry>, Vec<String>)> {
        Ok((self.list(path)?, Vec::new()))
    }

    /// Explains a `PermissionDenied` error for `path`, which is in the server's directory `root`. The text names the
    /// file or directory that denies access, its owner and the cure.
    fn explain_denial(&self, path: &Path, root: &Path) -> String {
        denial::explain(path, root, None)
    }

    /// Returns the capacity and free space of the file system that holds `path`. The free space is 0 if there are no
    /// free inodes.
    fn space(&self, path: &Path) -> io::Result<Space>;

    /// Returns the space and inode usage of the file system that holds `path`.
    fn usage(&self, path: &Path) -> io::Result<Usage> {
        let space = self.space(path)?;
        Ok(Usage { space, used: space.total.saturating_sub(space.available), inodes: None })
    }

    /// Returns an id, unique on this machine, of the file system that holds `path`, or `None` if it is unknown.
    fn file_system_id(&self, _path: &Path) -> io::Result<Option<u64>> {
        Ok(None)
    }

    /// Returns the length of the file at `path`, or `None` if the path does not exist.
    fn file_bytes(&self, path: &Path) -> io::Result<Option<u64>>;

    /// Locks a directory exclusively until the lock is dropped or the process exits for any reason. Fails with
    /// `WouldBlock` if the directory is already locked, even by this process.
    fn lock_dir(&self, path: &Path) -> io::Result<DirLock>;
}

/// An open file. Reads and writes take an explicit offset, so several threads can share the file.
///
/// # Errors
/// Every operation fails like the corresponding system call. A failed sync cannot be retried: data written since the
/// last successful sync may be lost, even if a later sync succeeds.
#[allow(clippy::missing_errors_doc, reason = "said once, above")]
pub trait DiskFile: Send + Sync {
    /// Reads at most `buffer.len()` bytes at `offset`, and returns the count. Returns 0 only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Fills `buffer` from `offset`. Fails with `UnexpectedEof` if the file ends first.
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

    /// Writes all of `bytes` at `offset`, extending the file if needed. After an error, any part of the bytes may have
    /// been written.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Fills `buffer` from `offset` if the data is in the page cache, and returns whether it did. An implementation
    /// that cannot check the cache always reads.
    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        self.read_exact_at(buffer, offset).map(|()| true)
    }

    /// Returns the file's descriptor, if the system can [send](crate::net::Sender) its contents directly.
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    /// Starts to read `bytes` bytes from `offset` into the page cache. It is only a hint, and may wait for the disk.
    fn prefetch(&self, _offset: u64, _bytes: u64) {}

    /// Reads `count` bytes from `offset` into the start of `buffer`, bypassing the page cache where possible. Bypassing
    /// it requires [aligned](direct) arguments, and a buffer of at least `count` bytes rounded up to the alignment.
    fn read_direct_at(&self, buffer: &mut [u8], count: usize, offset: u64) -> io::Result<()> {
        self.read_exact_at(&mut buffer[..count], offset)
    }

    /// Writes [aligned](direct) `parts` one after another, bypassing the page cache where possible. Their contents
    /// are arbitrary afterwards, because an encrypted file encrypts them in place.
    ///
    /// The bytes are not durable before a sync. But they and the file's new length may survive a power failure that
    /// loses earlier cached writes, which then read as zeros.
    fn write_direct_at(&self, parts: &mut [&mut [u8]], mut offset: u64) -> io::Result<()> {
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
    ///
    /// Like [`set_len`](Self::set_len), this may make the file's length durable ahead of its data.
    fn release_preallocated(&self) -> io::Result<()> {
        Ok(())
    }

    /// Truncates the file to `bytes`, or extends it with a hole that reads as zeros.
    ///
    /// The new length may survive a power failure that loses earlier cached writes, which then read as zeros. Sync the
    /// file first if that matters.
    fn set_len(&self, bytes: u64) -> io::Result<()>;

    /// Frees the space of `bytes` bytes from `offset`, which then read as zeros. The file keeps its length. The change
    /// needs no free space, and is not durable until synced.
    fn punch_hole(&self, _offset: u64, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns whether `path` names this file, which it does not once the file was removed or replaced. An
    /// implementation that cannot tell returns true.
    fn is_at(&self, _path: &Path) -> io::Result<bool> {
        Ok(true)
    }

    /// Returns whether the file may have more than one name. An implementation that cannot tell returns true.
    fn is_shared(&self) -> io::Result<bool> {
        Ok(true)
    }

    /// Returns the file's length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Returns whether the file's length is 0.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Makes the file's contents and length durable.
    fn sync_data(&self) -> io::Result<()>;

    /// Makes the file's contents, length and attributes (times, owner) durable.
    fn sync_all(&self) -> io::Result<()>;

    /// Extends the file to `bytes` by writing zeros. Later writes in that range change neither the length nor the
    /// allocation, which halves the cost of syncing them. The zeros are not durable until synced.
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
