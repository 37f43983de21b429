//! The replicas on this node's disks.
//!
//! A replica is two files that never change after they are published: the block's bytes, and a sidecar with their hash
//! tree. `docs/formats.md` specifies both.
//!
//! * [`store`]: the replicas of all data directories, and what may be read, written and deleted.
//! * [`volume`]: one data directory: its identity, free space and health.
//! * [`directories`]: tells a new disk from one that failed to mount.
//! * [`startup`]: builds the inventory from the files on disk.
//! * [`format`](mod@format): file names and formats.
//! * [`write`](mod@write): replicas being written, their publication, and recovery.
//! * [`read`]: reading and verifying.
//! * [`sync`]: deferred syncs and the write-ahead log.
//! * [`removal`]: quarantine and deletion.
//!
//! Everything here blocks. Block streams call operations that touch only the page cache inline. Bulk writes, uncached
//! reads, syncs and verification run on blocking threads.

pub(crate) mod directories;
pub(crate) mod format;
pub(crate) mod read;
pub(crate) mod reinstate;
pub(crate) mod removal;
pub(crate) mod startup;
pub(crate) mod store;
pub(crate) mod sync;
pub(crate) mod volume;
pub(crate) mod write;

#[cfg(test)]
mod crash_test;
#[cfg(test)]
mod flip_test;

use std::io;
use std::path::PathBuf;

use doldam_proto::id::Generation;

use crate::engine::open_blocks::Refusal;
use crate::engine::replica::ReplicaKey;

/// Why the store did not do as asked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    /// Nothing of this block is here.
    #[error("{key} is not on this datanode")]
    NotFound {
        /// As asked for.
        key: ReplicaKey,
    },
    /// The block is here, or on its way in, under another generation.
    #[error("{key} is not on this datanode, which has generation {found}")]
    OtherGeneration {
        /// As asked for.
        key: ReplicaKey,
        /// What is here.
        found: Generation,
    },
    /// It is here already.
    #[error("{key} already exists on this datanode")]
    Exists {
        /// As asked for.
        key: ReplicaKey,
    },
    /// Somebody else is writing it.
    #[error("{key} is already being written")]
    BeingWritten {
        /// As asked for.
        key: ReplicaKey,
    },
    /// A part of it is here, left by its writer.
    #[error("{key} was abandoned by its writer; resuming it requires a newer generation")]
    Left {
        /// As asked for.
        key: ReplicaKey,
    },
    /// What is here of it has other bytes.
    #[error("the first {length} bytes of {key} on this datanode differ from those requested")]
    OtherBytes {
        /// As asked for.
        key: ReplicaKey,
        /// How many were asked for.
        length: u64,
    },
    /// Less of it is here than asked for.
    #[error("{length} bytes of {key} were requested, but no replica on this datanode is that long")]
    TooShort {
        /// As asked for.
        key: ReplicaKey,
        /// How many were asked for.
        length: u64,
    },
    /// It is here, and known to be bad.
    #[error("{key} is corrupt and quarantined")]
    Quarantined {
        /// As asked for.
        key: ReplicaKey,
    },
    /// It was found to be bad just now.
    #[error("{key} is corrupt: {what}")]
    Damaged {
        /// As asked for.
        key: ReplicaKey,
        /// What is wrong.
        what: String,
    },
    /// No data folder has room.
    #[error(
        "no data directory has {needed} bytes of free space beyond its reserve (the largest has {available})"
    )]
    NoSpace {
        /// What the block needs at once.
        needed: u64,
        /// What the emptiest folder could give.
        available: u64,
    },
    /// The only data directories with free space have no free inodes.
    #[error("the file system of {} has no free inodes", path.display())]
    NoInodes {
        /// One of those directories.
        path: PathBuf,
    },
    /// Every data folder has failed.
    #[error("every data directory has failed")]
    NoFolder,
    /// The disk failed.
    #[error("{path}: {during} failed")]
    Disk {
        /// File or folder.
        path: PathBuf,
        /// Which operation.
        during: &'static str,
        /// What the system says.
        source: io::Error,
    },
}

impl StoreError {
    /// For `map_err`: `during` failed on `path`.
    pub(crate) fn disk(
        path: impl Into<PathBuf>,
        during: &'static str,
    ) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Disk { path, during, source }
    }

    /// What it means that a block may not be had.
    pub(crate) fn refused(key: ReplicaKey, refusal: Refusal) -> Self {
        match refusal {
            Refusal::Newer(found) => Self::OtherGeneration { key, found },
            Refusal::Claimed => Self::BeingWritten { key },
            Refusal::Left => Self::Left { key },
        }
    }

    /// Whether the disk is full, rather than broken.
    pub(crate) fn is_full(&self) -> bool {
        match self {
            Self::NoSpace { .. } | Self::NoInodes { .. } => true,
            Self::Disk { source, .. } => is_full(source),
            _ => false,
        }
    }
}

/// Whether an error means that there is no room, which harms nothing that is stored.
pub(crate) fn is_full(cause: &io::Error) -> bool {
    matches!(cause.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether an error while changing a folder means that the folder can no longer be trusted with new
/// blocks: all but a lack of room, of memory or of file handles, which pass.
pub(crate) fn is_folder_failure(cause: &io::Error) -> bool {
    use rustix::io::Errno;
    let passing = [Errno::NFILE, Errno::MFILE, Errno::NOMEM, Errno::INTR, Errno::AGAIN];
    let is_passing = cause
        .raw_os_error()
        .is_some_and(|code| passing.iter().any(|errno| errno.raw_os_error() == code));
    !is_full(cause) && !is_passing
}

/// Whether an error while reading means that this replica is damaged: a file is missing or too
/// short, or the disk cannot read it. A lack of memory or file handles says nothing about the
/// replica.
pub(crate) fn is_damage(cause: &io::Error) -> bool {
    matches!(
        cause.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData
    ) || (cause.raw_os_error().is_some() && is_folder_failure(cause))
}
