//! Direct I/O: reads and writes that bypass the page cache.
//!
//! The file offset, the length and the memory address of a direct transfer must be multiples of [`ALIGNMENT`]. A direct
//! write is not durable: the file's size and the disk's cache still need a sync.

use std::fs::File;
use std::io::{self, IoSlice};
use std::ops::Deref;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::io::Errno;

/// Alignment of direct transfers in bytes. It suits disks with 512-byte and with 4 KiB sectors.
pub const ALIGNMENT: usize = 4096;

/// Returns how many bytes to skip at the start of `memory` so that the address `lead` bytes later is aligned.
pub fn padding(memory: &[u8], lead: usize) -> usize {
    (memory.as_ptr().addr() + lead).wrapping_neg() % ALIGNMENT
}

/// Returns whether the address and length of `bytes`, and the file `offset`, are aligned for direct I/O.
pub fn is_aligned(bytes: &[u8], offset: u64) -> bool {
    padding(bytes, 0) == 0
        && bytes.len().is_multiple_of(ALIGNMENT)
        && offset.is_multiple_of(ALIGNMENT as u64)
}

/// Direct transfers to and from one open file, with a fallback to the page cache.
///
/// Each transfer opens a second descriptor, which costs microseconds. The file's own descriptor keeps using the cache,
/// and an idle file needs no extra descriptor.
///
/// The fallback is permanent for the file. Callers rely on that: a direct write after a cached one can make the file's
/// size durable before the cached bytes are.
#[derive(Debug, Default)]
pub struct DirectIo {
    is_unavailable: AtomicBool,
}

impl DirectIo {
    /// Writes `parts` consecutively from `offset`. If any part is not aligned, falls back to the page cache.
    ///
    /// # Errors
    /// Fails if the disk is full or faulty. Any part of the bytes may have been written.
    pub fn write_at(
        &self,
        file: &File,
        parts: &[impl Deref<Target = [u8]>],
        mut offset: u64,
    ) -> io::Result<()> {
        if !parts.iter().all(|part| is_aligned(part, offset)) {
            self.fall_back();
        }
        if let Some(direct) = self.reopen(file, true) {
            match write_all(&direct, parts, offset) {
                // The file system needs a larger alignment, or a short write ended inside a sector.
                Err(Errno::INVAL) => self.fall_back(),
                written => return Ok(written?),
            }
        }
        for part in parts {
            file.write_all_at(part, offset)?;
            offset += part.len() as u64;
        }
        Ok(())
    }

    /// Reads at most `buffer.len()` bytes at `offset`, and returns the count, which is 0 only at the end of the file.
    /// An unaligned read uses the page cache.
    ///
    /// # Errors
    /// Fails if the disk reports an error.
    pub fn read_at(&self, file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if is_aligned(buffer, offset)
            && let Some(direct) = self.reopen(file, false)
        {
            match rustix::io::retry_on_intr(|| rustix::io::pread(&direct, &mut *buffer, offset)) {
                Err(Errno::INVAL) => self.fall_back(),
                read => return Ok(read?),
            }
        }
        Ok(rustix::io::retry_on_intr(|| rustix::io::pread(file, &mut *buffer, offset))?)
    }

    /// Returns whether transfers have fallen back to the page cache.
    pub fn is_unavailable(&self) -> bool {
        self.is_unavailable.load(Ordering::Relaxed)
    }

    fn fall_back(&self) {
        self.is_unavailable.store(true, Ordering::Relaxed);
    }

    fn reopen(&self, file: &File, write: bool) -> Option<File> {
        if self.is_unavailable() {
            return None;
        }
        let opened = system::reopen_direct(file, write);
        opened
            .inspect_err(|cause| {
                tracing::debug!(%cause, "direct I/O is unavailable; using the page cache");
                self.fall_back();
            })
            .ok()
    }
}

fn write_all(
    file: &File,
    parts: &[impl Deref<Target = [u8]>],
    mut offset: u64,
) -> Result<(), Errno> {
    let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
    let mut rest = &mut slices[..];
    IoSlice::advance_slices(&mut rest, 0); // Skips empty parts.
    while !rest.is_empty() {
        match rustix::io::retry_on_intr(|| rustix::io::pwritev(file, rest, offset))? {
            0 => return Err(Errno::IO),
            count => {
                IoSlice::advance_slices(&mut rest, count);
                offset += count as u64;
            }
        }
    }
    Ok(())
}

pub use system::preallocate;
pub(super) use system::read_cached_at;

#[cfg(target_os = "linux")]
mod system {
    use std::fs::{File, OpenOptions};
    use std::io::{self, IoSliceMut};
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::OpenOptionsExt;

    use rustix::fs::{FallocateFlags, OFlags};
    use rustix::io::{Errno, ReadWriteFlags};

    /// Reopens `file` with `O_DIRECT`. This works even if the file was renamed or unlinked.
    pub(super) fn reopen_direct(file: &File, write: bool) -> io::Result<File> {
        if write && !rustix::fs::fcntl_getfl(file)?.intersects(OFlags::ACCMODE) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        OpenOptions::new()
            .read(!write)
            .write(write)
            .custom_flags(OFlags::DIRECT.bits().cast_signed())
            .open(format!("/proc/self/fd/{}", file.as_raw_fd()))
    }

    /// Allocates disk space for `bytes` bytes from `offset`, without changing the file's length.
    ///
    /// # Errors
    /// Fails if the disk is full or the file system cannot preallocate. Part of the space may have been allocated.
    pub fn preallocate(file: &File, offset: u64, bytes: u64) -> io::Result<()> {
        Ok(rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, offset, bytes)?)
    }

    /// Tries to fill `buffer` from the page cache without blocking, and returns whether it did. Returns `None` if the
    /// file system does not support this.
    pub(crate) fn read_cached_at(file: &File, buffer: &mut [u8], offset: u64) -> Option<bool> {
        let wanted = buffer.len();
        let buffers = &mut [IoSliceMut::new(buffer)];
        match rustix::io::preadv2(file, buffers, offset, ReadWriteFlags::NOWAIT) {
            Ok(count) => Some(count == wanted),
            Err(Errno::AGAIN) => Some(false),
            // The caller falls back to an ordinary read, which reports any real I/O error.
            Err(_) => None,
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::fs::File;
    use std::io;

    pub(super) fn reopen_direct(_file: &File, _write: bool) -> io::Result<File> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// A stub for systems other than Linux, where preallocation is not implemented.
    ///
    /// # Errors
    /// Always fails with `Unsupported`.
    pub fn preallocate(_file: &File, _offset: u64, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn read_cached_at(_file: &File, _buffer: &mut [u8], _offset: u64) -> Option<bool> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn padding_aligns_the_address_after_the_lead() {
        let memory = vec![0; 3 * ALIGNMENT];
        for (start, lead) in [(0, 0), (1, 0), (7, 532), (4095, 4096)] {
            let at = start + padding(&memory[start..], lead) + lead;
            assert!(at < start + lead + ALIGNMENT);
            assert_eq!(memory[at..].as_ptr().addr() % ALIGNMENT, 0);
        }
    }

    #[test]
    fn an_unaligned_write_falls_back_permanently() {
        let (file, direct) = (tempfile::tempfile().unwrap(), DirectIo::default());
        direct.write_at(&file, &[b"abc".to_vec(), b"de".to_vec()], 1).unwrap();
        assert!(direct.is_unavailable());
        let mut found = [9; 8];
        assert_eq!(direct.read_at(&file, &mut found, 0).unwrap(), 6);
        assert_eq!(&found[..6], b"\0abcde");
    }

    /// Tests the fallback to the page cache on `/proc`, which refuses `O_DIRECT`.
    #[cfg(target_os = "linux")]
    #[test]
    fn a_file_system_without_direct_io_falls_back() {
        let (file, direct) = (File::open("/proc/version").unwrap(), DirectIo::default());
        let mut memory = vec![0; 2 * ALIGNMENT];
        let start = padding(&memory, 0);
        let count = direct.read_at(&file, &mut memory[start..start + ALIGNMENT], 0).unwrap();
        assert!(direct.is_unavailable());
        assert_eq!(memory[start..start + count], std::fs::read("/proc/version").unwrap());
    }
}
