//! Files and directories as a client sees them.

use serde::{Deserialize, Serialize};

use crate::digest::FileDigest;
use crate::id::InodeId;
use crate::permissions::Permissions;

/// Whether an inode is a file or a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileKind {
    /// A directory.
    Directory,
    /// A regular file, or a [symbolic link](FileStatus::is_link).
    File,
}

/// How many replicas must be synced to disk before a write is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Durability {
    /// Every datanode in the pipeline syncs. The data survives a power failure of all nodes.
    #[default]
    All,
    /// Only the first datanode syncs before acknowledging. The others sync within seconds.
    One,
    /// No datanode syncs before acknowledging. The data survives process crashes, but not a simultaneous power failure
    /// of all nodes.
    Memory,
}

impl Durability {
    /// Returns whether the datanode at `position` in the pipeline syncs before it acknowledges.
    pub fn syncs_at(self, position: u32) -> bool {
        match self {
            Self::All => true,
            Self::One => position == 0,
            Self::Memory => false,
        }
    }
}

impl std::fmt::Display for Durability {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Self::All => "all",
            Self::One => "one",
            Self::Memory => "memory",
        })
    }
}

/// The metadata of a file or directory, as returned by `stat`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileStatus {
    /// The path as given in the request. In a directory listing, only the entry's name.
    pub path: String,
    /// The inode id, which identifies the file even if it is renamed.
    pub inode: InodeId,
    /// Whether this is a file or a directory.
    pub kind: FileKind,
    /// The length in bytes, or 0 for a directory.
    pub length: u64,
    /// The replication factor, or 0 for a directory.
    pub replication: u32,
    /// The block size in bytes, or 0 for a directory.
    pub block_bytes: u64,
    /// The modification time, in milliseconds since the Unix epoch.
    pub modified_ms: u64,
    /// The creation time, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// The BLAKE3 hash of the contents, as `b3sum` prints it. `None` for a directory. On a secured cluster, also `None`
    /// for a file that the caller may not read.
    pub digest: Option<FileDigest>,
    /// The durability level with which the file was closed. `None` for a directory.
    pub durability: Option<Durability>,
    /// Whether the file is open for writing, after a flush or for an append. Its length and digest may still change.
    pub being_written: bool,
    /// The owner's user name, or empty if there is no owner.
    pub owner: String,
    /// The owning group's name, or empty if there is none.
    pub group: String,
    /// The permission bits.
    pub permissions: Permissions,
    /// The access time in milliseconds since the Unix epoch, at the namenode's configured precision. It is 0 if no
    /// access was recorded.
    pub accessed_ms: u64,
    /// A directory's content summary. `None` for a file. A secured cluster also withholds it unless the namenode can
    /// tell immediately that the caller may list the whole tree.
    pub below: Option<DirectoryTotals>,
    /// A directory's quotas and defaults for new files. Empty for a file.
    pub policy: DirectoryPolicy,
    /// For a directory, a version number with which [`is_same_below`](Self::is_same_below) detects whether any name or
    /// data under it changed between snapshots. `None` for a file, or if it is unknown.
    pub changed_below: Option<u64>,
    /// The target, if this is a [symbolic link](Self::is_link).
    pub link_target: Option<String>,
    /// In a bucket with versioning, each edit gives a file another inode. This is the one before the first edit.
    pub first_inode: Option<InodeId>,
}

/// A directory's content summary: recursive totals that exclude the directory itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DirectoryTotals {
    /// The number of visible files.
    pub files: u64,
    /// The number of directories.
    pub directories: u64,
    /// The number of files that are being written and are not visible yet. They count towards the name quota.
    pub writes: u64,
    /// The total length of the files in bytes, as visible to readers.
    pub bytes: u64,
    /// The space in bytes at each file's full replication factor. For a file being written, this includes its committed
    /// blocks.
    pub space: u64,
}

impl DirectoryTotals {
    /// Returns the number of entries that count towards the name quota.
    pub fn names(&self) -> u64 {
        self.files.saturating_add(self.directories).saturating_add(self.writes)
    }
}

/// A directory's quotas and defaults for new files, which apply to its whole subtree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DirectoryPolicy {
    /// The maximum number of names in the subtree.
    pub names_quota: Option<u64>,
    /// The maximum number of bytes in the subtree, counting all replicas.
    pub space_quota: Option<u64>,
    /// The default replication factor for new files.
    pub replication: Option<u32>,
    /// The default block size for new files.
    pub block_bytes: Option<u64>,
}

impl FileStatus {
    /// Returns the access time. As in HDFS, a file's access time starts as its creation time.
    pub fn effective_accessed_ms(&self) -> u64 {
        if self.accessed_ms == 0 && !self.is_dir() { self.created_ms } else { self.accessed_ms }
    }

    /// Returns whether this is a directory.
    pub fn is_dir(&self) -> bool {
        self.kind == FileKind::Directory
    }

    /// Returns whether this is a symbolic link. A link has the kind of a file, the length of its target's text, and the
    /// digest [`FileDigest::of_link`]. It cannot be read or appended to.
    pub fn is_link(&self) -> bool {
        self.link_target.is_some()
    }

    /// Returns whether this directory's subtree is known to be unchanged in `other`, with the same names, lengths and
    /// digests. One of the two statuses must come from a snapshot. The other must come from another snapshot of the
    /// same directory, or from the live namespace.
    pub fn is_same_below(&self, other: &Self) -> bool {
        self.inode == other.inode
            && self.changed_below.is_some()
            && self.changed_below == other.changed_below
    }
}
