//! The files of a namenode's directory that are neither the journal nor the store, and the errors of opening it.

mod error;
pub(crate) mod history_file;
pub mod identity;

use std::io;
use std::path::Path;

use doldam_runtime::disk::{DirLock, Disk, write_file_durably};

pub use self::error::StartError;

/// The subdirectory for journal segments.
pub(crate) const JOURNAL_DIR: &str = "journal";
/// The subdirectory for the metadata store.
pub(crate) const STORE_DIR: &str = "store";
/// The file of cluster keys, in the subdirectory for security files.
pub(crate) const CLUSTER_KEY_FILE: &str = "cluster.key";
/// The lock file of a namenode directory.
pub(crate) const LOCK_FILE: &str = "LOCK";
/// The name of a marker file. It exists from the time a group's metadata is recovered or restored until a namenode
/// first serves that metadata.
pub(crate) const RECOVERED_FILE: &str = "RECOVERED";

/// Locks the directory for this process.
pub(crate) fn lock_dir(disk: &dyn Disk, dir: &Path) -> Result<DirLock, StartError> {
    disk.lock_dir(dir).map_err(|cause| match cause.kind() {
        io::ErrorKind::WouldBlock => StartError::InUse { dir: dir.to_owned() },
        _ => StartError::io("locking", dir)(cause),
    })
}

pub(crate) fn mark_recovered(disk: &dyn Disk, dir: &Path) -> Result<(), StartError> {
    let path = dir.join(RECOVERED_FILE);
    write_file_durably(disk, &path, &[]).map_err(StartError::io("writing", &path))
}
