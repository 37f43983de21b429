//! The temporary local file that a download writes before renaming it to the target.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use doldam_proto::file::FileStatus;
use doldam_runtime::disk::direct::{DirectIo, preallocate};
use doldam_runtime::replacement::ReplacedFile;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::GetOptions;
use crate::client::Inner;
use crate::error::ClientError;
use crate::resume::{Resume, partial_name};

/// How many times to retry locking a partial file that another transfer has just renamed or removed.
const LOCK_ATTEMPTS_MAX: u32 = 8;

/// A partial file next to the download's target. If it is never renamed to the target, it is removed on drop, unless a
/// later transfer can resume it.
pub(super) struct PartFile {
    pub(super) path: PathBuf,
    file: File,
    direct: DirectIo,
    /// Whether to keep the file on drop, because it contains blocks and has a name that a later transfer will find.
    is_kept: AtomicBool,
    is_named_for_resuming: bool,
    is_published: AtomicBool,
    _unfinished: TaskTrackerToken,
}

impl PartFile {
    /// Creates a partial file for `bytes` bytes, with `mode` minus the umask. If `resume` allows it, opens the partial
    /// file of an earlier transfer instead.
    pub(super) fn open(
        inner: &Inner,
        target: &Path,
        bytes: u64,
        resume: Resume,
        mode: u32,
    ) -> Result<Self, ClientError> {
        let failed = |source| {
            let path = target.to_owned();
            ClientError::Local { action: "create", path, source }
        };
        if resume != Resume::Never {
            let name = target.file_name().unwrap_or_default();
            let path = directory_of(target).join(partial_name(name.as_bytes()));
            match (lock(&path, mode), resume) {
                (Ok(Some(file)), _) => {
                    return Self::new(inner, path, file, true).reduced_to(bytes, resume);
                }
                (Ok(None), Resume::Now) => {
                    let why = "another transfer to this file is in progress";
                    return Err(failed(io::Error::new(io::ErrorKind::ResourceBusy, why)));
                }
                (Err(error), Resume::Now) => return Err(failed(error)),
                // Fall back to a temporary file with a unique name.
                (Ok(None) | Err(_), Resume::Later | Resume::Never) => {}
            }
        }
        let unique = inner.metadata.seams.random.next_u64();
        let path = directory_of(target).join(partial_name(format!("{unique:016x}").as_bytes()));
        let file = options(mode).create_new(true).open(&path).map_err(failed)?;
        let part = Self::new(inner, path, file, false);
        part.file.set_len(bytes).map_err(|source| part.failed(source))?;
        Ok(part)
    }

    fn new(inner: &Inner, path: PathBuf, file: File, is_named_for_resuming: bool) -> Self {
        let (is_kept, is_published) = (AtomicBool::new(false), AtomicBool::new(false));
        let unfinished = inner.unfinished.token();
        let direct = DirectIo::default();
        Self {
            path,
            file,
            direct,
            is_kept,
            is_named_for_resuming,
            is_published,
            _unfinished: unfinished,
        }
    }

    /// Truncates the file to at most `bytes`, or to 0 if the transfer does not resume. It then grows as blocks are
    /// written, so its length shows the transfer's progress.
    fn reduced_to(self, bytes: u64, resume: Resume) -> Result<Self, ClientError> {
        let reduced = self.file.metadata().and_then(|metadata| {
            let length = if resume == Resume::Now { metadata.len().min(bytes) } else { 0 };
            // Truncate only if necessary. ext4 treats any truncation to 0, even of an empty file, as a replacement, and
            // then writes back all of the file's data on close (`auto_da_alloc`).
            if length < metadata.len() {
                self.file.set_len(length)?;
            }
            Ok(length)
        });
        if reduced.map_err(|source| self.failed(source))? > 0 {
            self.has_block();
        }
        Ok(self)
    }

    fn failed(&self, source: io::Error) -> ClientError {
        ClientError::Local { action: "write to", path: self.path.clone(), source }
    }

    /// Restricts the partial file to the permissions `mode`. The owner keeps read and write access, because a
    /// later transfer may have to resume it.
    pub(super) fn protect(&self, mode: u32) -> Result<(), ClientError> {
        let permissions = Permissions::from_mode(mode | 0o600);
        self.file.set_permissions(permissions).map_err(|source| self.failed(source))
    }

    /// Gives the partial file the access rights of the local file that it will replace, if there is one, plus the
    /// permission bits `extra_bits`.
    pub(super) fn inherit(
        &self,
        replaced: Option<&ReplacedFile>,
        extra_bits: u32,
    ) -> Result<(), ClientError> {
        let inherited =
            replaced.map_or(Ok(()), |replaced| replaced.apply_to(&self.file, extra_bits));
        inherited.map_err(|source| self.failed(source))
    }

    pub(super) fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), ClientError> {
        self.file.write_all_at(bytes, offset).map_err(|source| self.failed(source))
    }

    /// Writes aligned `bytes`, bypassing the page cache where possible. This call blocks on disk I/O.
    pub(super) fn write_direct(&self, offset: u64, bytes: &[u8]) -> Result<(), ClientError> {
        self.direct.write_at(&self.file, &[bytes], offset).map_err(|source| self.failed(source))
    }

    /// Returns whether direct writes have bypassed the page cache so far.
    pub(super) fn has_direct_io(&self) -> bool {
        !self.direct.is_unavailable()
    }

    /// Allocates space for a range that will be written, so that direct writes do not fragment the file.
    pub(super) fn preallocate(&self, offset: u64, bytes: u64) {
        // Ignore errors: the writes that follow report a full or failed disk.
        _ = preallocate(&self.file, offset, bytes);
    }

    /// Records that the file may contain a whole block, and so is worth keeping for a later transfer.
    pub(super) fn has_block(&self) {
        self.is_kept.store(self.is_named_for_resuming, Ordering::Release);
    }

    /// Atomically gives the finished file the name `target`.
    pub(super) async fn publish(
        self: &Arc<Self>,
        target: &Path,
        options: &GetOptions,
    ) -> Result<(), ClientError> {
        let (part, target) = (Arc::clone(self), target.to_owned());
        let (overwrite, sync) = (options.overwrite, options.sync);
        let published = doldam_runtime::tasks::run_blocking(move || {
            if sync {
                part.file.sync_all().map_err(|source| part.failed(source))?;
            }
            part.name(&target, overwrite)?;
            if sync {
                let folder = File::open(directory_of(&target)).and_then(|folder| folder.sync_all());
                folder.map_err(|source| part.failed(source))?;
            }
            Ok(())
        });
        published.await.map_err(|_| ClientError::Stopped { operation: "get" })?
    }

    fn name(&self, target: &Path, overwrite: bool) -> Result<(), ClientError> {
        let failed =
            |source| ClientError::Local { action: "create", path: target.to_owned(), source };
        if !overwrite {
            // Unlike a rename, a hard link never replaces an existing file.
            match fs::hard_link(&self.path, target) {
                Ok(()) => {
                    // Dropping `self` removes the temporary name.
                    self.is_kept.store(false, Ordering::Release);
                    return Ok(());
                }
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    return Err(ClientError::LocalExists { path: target.to_owned() });
                }
                // The file system has no hard links, so fall back to checking for the target before the rename.
                Err(_) if target.symlink_metadata().is_ok() => {
                    return Err(ClientError::LocalExists { path: target.to_owned() });
                }
                Err(_) => {}
            }
        }
        fs::rename(&self.path, target).map_err(failed)?;
        self.is_published.store(true, Ordering::Release);
        Ok(())
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        if self.is_published.load(Ordering::Acquire) || self.is_kept.load(Ordering::Acquire) {
            return;
        }
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "cannot remove a temporary file");
        }
    }
}

/// Gives the local file at `path` the modification time in `status` and the permissions `mode`.
pub(super) fn preserve(path: &Path, status: &FileStatus, mode: u32) -> Result<(), ClientError> {
    let set = File::open(path).and_then(|file| {
        file.set_modified(UNIX_EPOCH + Duration::from_millis(status.modified_ms))?;
        file.set_permissions(Permissions::from_mode(mode))
    });
    let action = "set the permissions and the time of";
    set.map_err(|source| ClientError::Local { action, path: path.to_owned(), source })
}

/// Returns open options that create the file with the permissions `mode`. Restricting them after creation would be
/// unsafe: a process that opened the file in between could read all later data.
fn options(mode: u32) -> OpenOptions {
    let mut options = File::options();
    options.read(true).write(true).mode(mode);
    options
}

/// Opens and exclusively locks the file at `path`, creating it with `mode` if necessary. Returns `None` if another
/// transfer holds the lock.
fn lock(path: &Path, mode: u32) -> io::Result<Option<File>> {
    if path.is_symlink() {
        let why = format!("its partial file {} is a symbolic link", path.display());
        return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
    }
    for _ in 0..LOCK_ATTEMPTS_MAX {
        let file = options(mode).create(true).truncate(false).open(path)?;
        if file.try_lock().is_err() {
            return Ok(None);
        }
        // The previous lock holder may have renamed the file to its target before unlocking it.
        let identity = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
        let metadata = file.metadata()?;
        let granted = metadata.mode() & 0o777;
        let locked = identity(metadata);
        if fs::symlink_metadata(path).is_ok_and(|found| identity(found) == locked) {
            // An earlier transfer created the file, and the source has become more private since.
            if granted & !mode & 0o044 != 0 {
                file.set_permissions(Permissions::from_mode(granted & mode))?;
            }
            return Ok(Some(file));
        }
    }
    Ok(None)
}

/// Returns the directory that contains `path`.
fn directory_of(path: &Path) -> &Path {
    match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_private_part_file_is_created_with_its_mode_and_locked() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("part");
        let file = lock(&path, 0o600).unwrap().unwrap();
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
        assert!(lock(&path, 0o600).unwrap().is_none(), "it is another's");
    }

    #[test]
    fn the_part_file_of_an_earlier_transfer_is_restricted() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("part");
        File::create(&path).unwrap().set_permissions(Permissions::from_mode(0o644)).unwrap();
        let file = lock(&path, 0o640).unwrap().unwrap();
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o640);
    }
}
