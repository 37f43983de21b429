//! The replicas on this node's disks.
//!
//! A replica is two files that never change after they are published: the block's bytes, and a sidecar with their hash
//! tree. A small replica is instead a record in a pack. `docs/development/formats.md` specifies all of them.
//!
//! Each data directory has these parts:
//!
//! * [`volume`]: its identity, free space and health.
//! * [`files`]: the replicas that are stored as files.
//! * [`pack`]: the small replicas.
//! * [`storage`]: joins the three, and chooses between files and packs.
//!
//! These span all data directories. Each uses only those before it:
//!
//! * [`disks`]: the list of data directories. It chooses one for a new replica, and adds and drains them.
//! * [`map`]: the replicas and open blocks in memory, and the claims on them.
//! * [`replicas`]: reads, verifies, quarantines, moves and deletes replicas.
//! * [`sync`]: deferred syncs.
//! * [`store`]: connects the parts, and [writes](mod@write), publishes and recovers blocks.
//!
//! They share the following:
//!
//! * [`data`]: the bytes of a replica.
//! * [`read`]: open replicas and their verification.
//! * [`format`](mod@format): file names and formats.
//! * [`opening`]: identifies and formats the data directories.
//! * [`startup`]: builds the inventory from the files on disk.
//! * [`directories`]: tells a new disk from one that failed to mount.
//! * [`disk_keys`]: the keys that unlock encrypted directories.
//! * [`migrate`]: upgrades the layout of a data directory.
//!
//! Everything here blocks. Block streams call operations that touch only the page cache inline. Bulk writes, uncached
//! reads, syncs and verification run on blocking threads.

pub(crate) mod data;
pub(crate) mod directories;
pub(crate) mod disk_keys;
pub(crate) mod disks;
pub(crate) mod files;
pub(crate) mod format;
pub(crate) mod map;
pub(crate) mod migrate;
pub(crate) mod opening;
pub(crate) mod pack;
pub(crate) mod read;
pub(crate) mod replicas;
pub(crate) mod startup;
pub(crate) mod storage;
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
use rustix::io::Errno;

use crate::engine::open_blocks::Refusal;
use crate::engine::replica::ReplicaKey;

/// An error from a block store operation.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    /// This datanode has no replica of the block.
    #[error("{key} is not on this datanode")]
    NotFound {
        /// The requested replica.
        key: ReplicaKey,
    },
    /// The block is stored or being written here, but with a different generation stamp.
    #[error("{key} is not on this datanode, which has generation {found}")]
    OtherGeneration {
        /// The requested replica.
        key: ReplicaKey,
        /// The generation stamp that this datanode has.
        found: Generation,
    },
    /// The replica already exists on this datanode.
    #[error("{key} already exists on this datanode")]
    Exists {
        /// The requested replica.
        key: ReplicaKey,
    },
    /// Another writer or operation holds the exclusive right to write or delete the replica.
    #[error("{key} is already being written")]
    BeingWritten {
        /// The requested replica.
        key: ReplicaKey,
    },
    /// An unfinished replica with this generation stamp exists, and its writer has abandoned it.
    #[error("{key} was abandoned by its writer; resuming it requires a newer generation")]
    Left {
        /// The requested replica.
        key: ReplicaKey,
    },
    /// The local replica's prefix does not match the hash in the request.
    #[error("the first {length} bytes of {key} on this datanode differ from those requested")]
    OtherBytes {
        /// The requested replica.
        key: ReplicaKey,
        /// The length of the requested prefix, in bytes.
        length: u64,
    },
    /// Every local replica of the block is shorter than the requested length.
    #[error("{length} bytes of {key} were requested, but no replica on this datanode is that long")]
    TooShort {
        /// The requested replica.
        key: ReplicaKey,
        /// The requested length, in bytes.
        length: u64,
    },
    /// The replica was found corrupt earlier and is in quarantine.
    #[error("{key} is corrupt and quarantined")]
    Quarantined {
        /// The requested replica.
        key: ReplicaKey,
    },
    /// This operation found the replica to be corrupt.
    #[error("{key} is corrupt: {what}")]
    Damaged {
        /// The corrupt replica.
        key: ReplicaKey,
        /// A description of the corruption.
        what: String,
    },
    /// The replica's files cannot be used, for a reason that says nothing about their content.
    #[error("{key} is inaccessible: {why}")]
    Inaccessible {
        /// The requested replica.
        key: ReplicaKey,
        /// The file, the cause and the cure.
        why: String,
    },
    /// No data directory has enough free space.
    #[error(
        "no data directory has {needed} bytes of free space beyond its reserve (the largest has {available})"
    )]
    NoSpace {
        /// The bytes that must be reserved for the write to proceed.
        needed: u64,
        /// The usable free space of the emptiest data directory, in bytes.
        available: u64,
    },
    /// The only data directories with free space have no free inodes.
    #[error("the file system of {} has no free inodes", path.display())]
    NoInodes {
        /// One of the data directories that lack free inodes.
        path: PathBuf,
    },
    /// The data directory of the block has failed.
    #[error("the data directory {} has failed", path.display())]
    DirectoryFailed {
        /// The data directory.
        path: PathBuf,
    },
    /// Every data directory has failed.
    #[error("every data directory has failed")]
    NoDirectory,
    /// A disk operation failed.
    #[error("{path}: {during} failed")]
    Disk {
        /// The file or directory that was accessed.
        path: PathBuf,
        /// The operation that failed, such as "reading a block".
        during: &'static str,
        /// The error from the operating system.
        source: io::Error,
    },
}

impl StoreError {
    /// Returns a closure for `map_err` that wraps an I/O error with the `path` and the operation (`during`) that
    /// failed.
    pub(crate) fn disk(
        path: impl Into<PathBuf>,
        during: &'static str,
    ) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Disk { path, during, source }
    }

    /// Converts a refused request for exclusive access to the replica `key` into an error.
    pub(crate) fn refused(key: ReplicaKey, refusal: Refusal) -> Self {
        match refusal {
            Refusal::Newer(found) => Self::OtherGeneration { key, found },
            Refusal::Claimed => Self::BeingWritten { key },
            Refusal::Left => Self::Left { key },
        }
    }

    /// Returns whether the same operation may succeed shortly.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, Self::Disk { source, .. } if is_transient(source))
    }

    /// Returns whether the error means that the disk is full, as opposed to broken.
    pub(crate) fn is_full(&self) -> bool {
        match self {
            Self::NoSpace { .. } | Self::NoInodes { .. } => true,
            Self::Disk { source, .. } => is_full(source),
            _ => false,
        }
    }
}

/// Returns whether an I/O error means that the disk or its quota is full. Such an error does not harm stored data.
pub(crate) fn is_full(cause: &io::Error) -> bool {
    matches!(cause.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns whether a write error means that the data directory has failed and must get no new blocks. That is true of
/// every error except transient ones, such as a lack of space, memory or file descriptors.
pub(crate) fn is_directory_failure(cause: &io::Error) -> bool {
    !is_full(cause) && !is_transient(cause)
}

fn is_transient(cause: &io::Error) -> bool {
    let transient =
        [Errno::NFILE, Errno::MFILE, Errno::NOMEM, Errno::NOBUFS, Errno::INTR, Errno::AGAIN];
    Errno::from_io_error(cause).is_some_and(|errno| transient.contains(&errno))
}

/// Returns whether a read error means that the replica is corrupt: a file is missing or too short, or the disk or its
/// file system cannot return the bytes.
pub(crate) fn is_damage(cause: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, IsADirectory, NotADirectory, NotFound, UnexpectedEof};
    /// `EUCLEAN`, with which Linux's file systems report their own corruption.
    const UNCLEAN: Errno = Errno::from_raw_os_error(117);
    let of_medium = [Errno::IO, Errno::BADMSG, Errno::ILSEQ, Errno::NODATA, UNCLEAN];
    matches!(cause.kind(), NotFound | UnexpectedEof | InvalidData | IsADirectory | NotADirectory)
        || Errno::from_io_error(cause).is_some_and(|errno| of_medium.contains(&errno))
}

/// Returns whether a read error will last, but says nothing about the data. Examples are a lack of permissions, a
/// missing encryption key and a disconnected file system.
pub(crate) fn is_inaccessible(cause: &io::Error) -> bool {
    cause.raw_os_error().is_some() && is_directory_failure(cause) && !is_damage(cause)
}
