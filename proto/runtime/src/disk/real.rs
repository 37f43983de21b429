//! The `Disk` implementation for the operating system's file system.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use rustix::fs::statvfs;

use super::direct::{self, ALIGNMENT, DirectIo};
use super::{DirEntry, DirLock, Disk, DiskFile, Inodes, OpenMode, Space, Usage, denial};

/// The name of the lock file that [`Disk::lock_dir`] creates in a directory.
const LOCK_NAME: &str = "LOCK";
/// How many bytes each truncation step frees by default when a large file is deleted.
const REMOVAL_STEP_BYTES: u64 = 8 << 20;

/// The operating system's file system.
#[derive(Debug, Default, Clone, Copy)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => &mut options,
            OpenMode::Write => options.write(true),
            OpenMode::CreateNew => options.write(true).create_new(true).mode(0o600),
        };
        let file = options.open(path)?;
        // Take a shared lock, which keeps `give_back_gradually` from truncating the file while it is open. If the lock
        // is unavailable and the file has no links, the file is being deleted. If it still has links, another program
        // holds the lock and the file is usable. On a file system without locks, `give_back_gradually` never truncates.
        let is_locked = matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        if is_locked && file.metadata()?.nlink() == 0 {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(Box::new(RealFile { file, direct: DirectIo::default() }))
    }

    fn restrict(&self, path: &Path) -> io::Result<()> {
        let metadata = fs::metadata(path)?;
        let mode = metadata.mode() & 0o7777;
        let private = mode & !0o077;
        // A log may be a device, such as `/dev/null`, which other accounts need.
        if private == mode || !(metadata.is_file() || metadata.is_dir()) {
            Ok(())
        } else {
            fs::set_permissions(path, fs::Permissions::from_mode(private))
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn hard_link(&self, original: &Path, link: &Path) -> io::Result<()> {
        fs::hard_link(original, link)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_large_file(&self, path: &Path) -> io::Result<()> {
        self.remove_in_steps(path, &|| None)
    }

    fn remove_in_steps(&self, path: &Path, step_bytes: &dyn Fn() -> Option<u64>) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(path);
        fs::remove_file(path)?;
        if let Ok(file) = file {
            give_back_gradually(&file, step_bytes);
        }
        Ok(())
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.list_with_denied(path).map(|(entries, _)| entries)
    }

    fn list_with_denied(&self, path: &Path) -> io::Result<(Vec<DirEntry>, Vec<String>)> {
        let user = rustix::process::geteuid().as_raw();
        let mut entries = Vec::new();
        let mut denied = Vec::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let metadata = match entry.metadata() {
                Err(cause) if cause.kind() == io::ErrorKind::NotFound => continue, // Just removed.
                metadata => metadata?,
            };
            let name = entry.file_name().to_string_lossy().into_owned();
            if denial::is_unreadable(&entry, &metadata, user) {
                denied.push(name.clone());
            }
            entries.push(DirEntry {
                name,
                is_dir: metadata.is_dir(),
                bytes: if metadata.is_file() { metadata.len() } else { 0 },
                link_id: (metadata.is_file() && metadata.nlink() > 1).then(|| metadata.ino()),
            });
        }
        entries.sort_unstable();
        denied.sort_unstable();
        Ok((entries, denied))
    }

    fn explain_denial(&self, path: &Path, root: &Path) -> String {
        match denial::obstacle(path) {
            Some((obstacle, metadata)) => denial::explain(obstacle, root, Some(&metadata)),
            None => denial::explain(path, root, None),
        }
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let Usage { space, inodes, .. } = self.usage(path)?;
        let has_inodes = inodes.is_none_or(|inodes| inodes.available > 0);
        Ok(if has_inodes { space } else { Space { available: 0, ..space } })
    }

    fn usage(&self, path: &Path) -> io::Result<Usage> {
        let found = statvfs(path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        let inodes = Inodes { total: found.f_files, available: found.f_favail };
        Ok(Usage {
            space: Space { total: bytes(found.f_blocks), available: bytes(found.f_bavail) },
            used: bytes(found.f_blocks.saturating_sub(found.f_bfree)),
            // A file system that allocates inodes on demand, such as Btrfs, reports a total of 0.
            inodes: (inodes.total > 0).then_some(inodes),
        })
    }

    fn file_system_id(&self, path: &Path) -> io::Result<Option<u64>> {
        Ok(Some(fs::metadata(path)?.dev()))
    }

    fn file_bytes(&self, path: &Path) -> io::Result<Option<u64>> {
        match fs::metadata(path) {
            Ok(metadata) => Ok(Some(metadata.len())),
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(cause) => Err(cause),
        }
    }

    fn lock_dir(&self, path: &Path) -> io::Result<DirLock> {
        // The lock belongs to the open file, so the kernel releases it when the process exits for any reason.
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(path.join(LOCK_NAME))?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(Locked(file))),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(cause)) => Err(cause),
        }
    }
}

/// A directory lock that is explicitly unlocked on drop. Closing the file is not enough, because a child process that
/// another thread is spawning may still have a copy of the descriptor.
struct Locked(File);

impl Drop for Locked {
    fn drop(&mut self) {
        // If unlocking fails, the lock is released when the last copy of the descriptor is closed.
        drop(self.0.unlock());
    }
}

/// Frees an unlinked file's space by truncating it in steps, unless it is open elsewhere. With the `discard` mount
/// option, a plain delete discards all of the space in one go, and every sync waits until the device is done. That
/// takes about 100 ms for one block, and seconds for several.
fn give_back_gradually(file: &File, step_bytes: &dyn Fn() -> Option<u64>) {
    let Ok(found) = file.metadata() else { return };
    // Each `RealFile` holds a shared lock, so getting the exclusive lock proves that none has this file open.
    if found.nlink() > 0 || file.try_lock().is_err() {
        return;
    }
    let mut left = found.len();
    loop {
        // A cut inside a disk block rewrites that block. A cut inside a cached folio zeroes its rest, which `sendfile`
        // may have left in a socket. So cut at multiples of the step.
        let step = step_bytes().unwrap_or(REMOVAL_STEP_BYTES).max(ALIGNMENT as u64);
        left = left.saturating_sub(1) / step * step;
        if left == 0 || file.set_len(left).is_err() {
            return; // The rest is freed when the last descriptor is closed.
        }
    }
}

/// Returns the identity and length of `path` in the directory `base`, or of `base` itself if the path is empty.
///
/// Once a file's times were queried, Linux gives its next write an exact time. That dirties the inode, which the next
/// sync may have to write too.
#[cfg(target_os = "linux")]
fn stat_without_times(base: impl AsFd, path: &Path) -> Option<rustix::fs::Statx> {
    use rustix::fs::{AtFlags, StatxFlags, statx};
    let wanted = StatxFlags::INO | StatxFlags::SIZE;
    let found = statx(base, path, AtFlags::EMPTY_PATH, wanted).ok()?;
    StatxFlags::from_bits_retain(found.stx_mask).contains(wanted).then_some(found)
}

/// An open file. It holds a shared lock, which tells [`give_back_gradually`] not to truncate it.
struct RealFile {
    file: File,
    direct: DirectIo,
}

impl DiskFile for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        loop {
            match self.file.read_at(buffer, offset) {
                Err(cause) if cause.kind() == io::ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        match direct::read_cached_at(&self.file, buffer, offset) {
            Some(is_filled) => Ok(is_filled),
            None => self.read_exact_at(buffer, offset).map(|()| true),
        }
    }

    #[cfg(target_os = "linux")]
    fn prefetch(&self, offset: u64, bytes: u64) {
        // Prefetch in steps, because the kernel limits each call to about one disk request.
        const STEP_BYTES: u64 = 1 << 20;
        for start in (offset..offset + bytes).step_by(STEP_BYTES as usize) {
            let length = std::num::NonZero::new(STEP_BYTES.min(offset + bytes - start));
            _ = rustix::fs::fadvise(&self.file, start, length, rustix::fs::Advice::WillNeed);
        }
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        cfg!(target_os = "linux").then(|| self.file.as_fd())
    }

    fn read_direct_at(&self, buffer: &mut [u8], count: usize, offset: u64) -> io::Result<()> {
        let sectors = count.next_multiple_of(ALIGNMENT).min(buffer.len());
        let read = self.direct.read_at(&self.file, &mut buffer[..sectors], offset)?.min(count);
        self.read_exact_at(&mut buffer[read..count], offset + read as u64)
    }

    fn write_direct_at(&self, parts: &mut [&mut [u8]], offset: u64) -> io::Result<()> {
        self.direct.write_at(&self.file, parts, offset)
    }

    fn preallocate(&self, offset: u64, bytes: u64) -> io::Result<()> {
        direct::preallocate(&self.file, offset, bytes)
    }

    fn preallocate_zeroed(&self, bytes: u64) -> io::Result<()> {
        // Linux sizes a folio by the write that creates it, and each later write or sync visits the whole folio.
        static ZEROS: [u8; 32 << 10] = [0; 32 << 10];
        let write = |offset: u64| {
            self.write_all_at(&ZEROS[..ZEROS.len().min((bytes - offset) as usize)], offset)
        };
        (self.len()?..bytes).step_by(ZEROS.len()).try_for_each(write)
    }

    fn release_preallocated(&self) -> io::Result<()> {
        // Truncating to the same length frees the blocks after the end.
        self.file.set_len(self.len()?)
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    #[cfg(target_os = "linux")]
    fn punch_hole(&self, offset: u64, bytes: u64) -> io::Result<()> {
        use rustix::fs::FallocateFlags;
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(rustix::fs::fallocate(&self.file, flags, offset, bytes)?)
    }

    fn is_at(&self, path: &Path) -> io::Result<bool> {
        #[cfg(target_os = "linux")]
        if let Some((open, named)) = stat_without_times(&self.file, Path::new(""))
            .zip(stat_without_times(rustix::fs::CWD, path))
        {
            let identity = |it: rustix::fs::Statx| (it.stx_dev_major, it.stx_dev_minor, it.stx_ino);
            return Ok(identity(open) == identity(named));
        }
        let open = self.file.metadata()?;
        match fs::metadata(path) {
            Ok(named) => Ok((named.dev(), named.ino()) == (open.dev(), open.ino())),
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(cause) => Err(cause),
        }
    }

    fn is_shared(&self) -> io::Result<bool> {
        Ok(self.file.metadata()?.nlink() > 1)
    }

    fn len(&self) -> io::Result<u64> {
        #[cfg(target_os = "linux")]
        if let Some(found) = stat_without_times(&self.file, Path::new("")) {
            return Ok(found.stx_size);
        }
        Ok(self.file.metadata()?.len())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_lock_is_released_although_a_duplicate_descriptor_is_open() {
        let dir = tempfile::tempdir().unwrap();
        let file = File::create(dir.path().join(LOCK_NAME)).unwrap();
        file.lock().unwrap();
        let _inherited = file.try_clone().unwrap();
        assert!(RealDisk.lock_dir(dir.path()).is_err());
        drop(Locked(file));
        assert!(RealDisk.lock_dir(dir.path()).is_ok());
    }

    #[test]
    fn the_caller_chooses_each_step_of_a_removal() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = File::create(&path).unwrap();
        file.set_len(11 << 20).unwrap();
        let seen = std::cell::RefCell::new(Vec::new());
        let step_bytes = || {
            let mib = file.metadata().unwrap().len() >> 20;
            seen.borrow_mut().push(mib);
            (mib < 11).then_some(1_u64 << 20)
        };
        RealDisk.remove_in_steps(&path, &step_bytes).unwrap();
        assert_eq!(seen.into_inner(), [11, 8, 7, 6, 5, 4, 3, 2, 1]);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_removal_does_not_change_the_bytes_in_a_socket() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = File::create_new(&path).unwrap();
        file.write_all_at(&[7; 2000], 0).unwrap();
        file.set_len(REMOVAL_STEP_BYTES + 1000).unwrap();
        let (sender, mut receiver) = std::os::unix::net::UnixStream::pair().unwrap();
        assert_eq!(rustix::fs::sendfile(&sender, &file, None, 2000), Ok(2000));
        RealDisk.remove_large_file(&path).unwrap();
        let mut bytes = [0; 2000];
        io::Read::read_exact(&mut receiver, &mut bytes).unwrap();
        assert_eq!(bytes, [7; 2000]);
    }

    #[test]
    fn a_file_locked_by_another_program_can_be_opened() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let other = File::create(&path).unwrap();
        other.lock().unwrap();
        assert!(RealDisk.open(&path, OpenMode::Read).is_ok());
    }
}
