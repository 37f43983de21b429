//! Backups of the metadata: a checksummed copy of all tables at one journal index.
//!
//! A [`BackupStream`] exports a pinned state (a read-only, point-in-time view of the store) while the namenode keeps
//! serving. Both `doldam admin backup` and the [scheduled backups](schedule) use it. [`verify_file`] checks a backup,
//! and [`restore`] makes a namenode directory from one. The file's layout is in [`format`](mod@format).

mod export;
pub mod format;
mod restore;
pub(crate) mod schedule;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use doldam_runtime::security::secret_file::FileError;

pub(crate) use self::export::BackupStream;
pub use self::format::{BackupInfo, BackupReader};
pub use self::restore::{
    DOWNLOAD_NAME, KeyState, Restored, prepare_target, recovery_keys, restore, verify_file,
    verify_with_key,
};
use crate::directory::StartError;

/// Why a backup cannot be written, read or restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// A file or directory cannot be used.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The file does not start like a backup.
    #[error("{} is not a Doldam metadata backup", path.display())]
    NotABackup {
        /// The path of the file.
        path: PathBuf,
    },
    /// A newer release wrote the file.
    #[error("{} has backup format {found}, but this release reads up to {}", path.display(), format::VERSION)]
    UnknownVersion {
        /// The path of the backup.
        path: PathBuf,
        /// The format version in the file's header.
        found: u32,
    },
    /// The file is damaged or incomplete.
    #[error("{} is damaged at offset {offset}: {what}", path.display())]
    Damaged {
        /// The path of the backup.
        path: PathBuf,
        /// The start of the first damaged part.
        offset: u64,
        /// A description of the damage.
        what: &'static str,
    },
    /// The target of a restore is not empty.
    #[error("{} is not empty: it contains {found:?}", dir.display())]
    NotEmpty {
        /// The target directory.
        dir: PathBuf,
        /// The name of one entry in the directory.
        found: String,
    },
    /// A file of cluster keys cannot be read or written.
    #[error(transparent)]
    KeyFile(#[from] FileError),
    /// The saved cluster key is not the one that the backup needs.
    #[error("{} is not the cluster key of this backup", path.display())]
    WrongKey {
        /// The path of the saved key.
        path: PathBuf,
    },
    /// The namenode directory cannot be created or opened.
    #[error(transparent)]
    Directory(#[from] StartError),
}

impl BackupError {
    fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { action, path, source }
    }
}
