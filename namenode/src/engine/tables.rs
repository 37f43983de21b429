//! The state the engine decides on, as ordered tables of bytes: the seam to the store.
//!
//! `get` and `scan` are all that [`apply`](super::namespace) needs to know the past; what it
//! changes goes to a [`WriteSet`], which becomes part of the state only as a whole. Keys are
//! big-endian so that their byte order is the order of what they name; the layout of each key
//! stands in the file of its table.

mod changes;
mod memory;

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

pub use self::changes::{Change, Changes, WriteSet};
pub use self::memory::MemoryTables;

/// A table. The numbers are persistent: never change or reuse one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Table {
    /// Counters and the identity of the cluster: name -> value.
    Meta = 1,
    /// Inode id -> `InodeRecord`.
    Inodes = 2,
    /// (parent inode id, name) -> inode id.
    Children = 3,
    /// (parent inode id, name) -> inode id of the write that will appear there: one writer per
    /// path.
    Pending = 4,
    /// (client id, inode id) -> nothing: what a client is writing.
    Leases = 5,
    /// (inode id, block index) -> `BlockRecord`.
    Blocks = 6,
    /// Block id -> (inode id, block index).
    BlockOwners = 7,
    /// (node id, bucket, block id) -> (generation, length) of every good replica.
    Replicas = 8,
    /// (node id, bucket) -> fingerprint and count.
    Fingerprints = 9,
    /// Node id -> `NodeRecord`.
    Nodes = 10,
    /// Node uuid -> node id.
    NodeUuids = 11,
    /// Position -> `GarbageRecord`: unlinked, its blocks and children still to be collected.
    Garbage = 12,
    /// (client id, sequence) -> `RequestRecord`.
    Requests = 13,
    /// Block id -> nothing: committed, and its replicas are not what is wanted.
    Misreplicated = 14,
    /// (inode id, name) -> value of an extended attribute.
    Xattrs = 15,
    /// Inode id of a directory -> `TotalsRecord`: what is below it, and what is set for it.
    Totals = 16,
    /// (inode id of a directory, name) -> `SnapshotRecord`.
    Snapshots = 17,
    /// (table, key, directory, snapshot) -> `HistoryRecord`: what snapshots see of what has changed.
    History = 18,
    /// (snapshot, table, key) -> nothing: the same by snapshot.
    HistoryOf = 19,
    /// Inode id -> `KeptRecord`: what snapshots have to do with an inode that is not where they see it.
    SnapshotRefs = 20,
}

impl Table {
    /// How many tables there are.
    pub const COUNT: usize = 20;

    /// Every table, in order of their numbers.
    pub const ALL: [Self; Self::COUNT] = [
        Self::Meta,
        Self::Inodes,
        Self::Children,
        Self::Pending,
        Self::Leases,
        Self::Blocks,
        Self::BlockOwners,
        Self::Replicas,
        Self::Fingerprints,
        Self::Nodes,
        Self::NodeUuids,
        Self::Garbage,
        Self::Requests,
        Self::Misreplicated,
        Self::Xattrs,
        Self::Totals,
        Self::Snapshots,
        Self::History,
        Self::HistoryOf,
        Self::SnapshotRefs,
    ];

    /// The place of the table in [`ALL`](Self::ALL).
    pub const fn index(self) -> usize {
        self as usize - 1
    }
}

/// How to recover from damaged metadata. Every error that reports such damage ends with it.
pub const RECOVERY: &str = "To recover, keep this directory and restore a backup into a new one with \
                            `doldam admin restore FILE --dir DIR`";

/// The store failed. The namenode stops: it must not answer from a state it cannot read.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The medium or the storage engine failed.
    #[error("the metadata store failed while {what}")]
    Storage {
        /// Which operation.
        what: &'static str,
        /// The engine's own words.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// A record that does not decode or contradicts another.
    #[error("damaged metadata in table {table:?}: {what}. {RECOVERY}")]
    Damaged {
        /// Where.
        table: Table,
        /// What is wrong.
        what: String,
    },
    /// Written by another version of Doldam.
    #[error("the metadata store has format version {found}, but this release reads {known}")]
    UnknownVersion {
        /// What the store says.
        found: u64,
        /// What this program reads and writes.
        known: u64,
    },
    /// A file of the store is damaged.
    #[error("the metadata store is damaged: {what}. {RECOVERY}")]
    DamagedStore {
        /// The file, the offset and what is wrong there.
        what: String,
    },
}

impl StoreError {
    /// Whether stored data is wrong, as opposed to a disk that fails.
    pub const fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::DamagedStore { .. })
    }
}

/// Called with each entry of a scan, in order of keys.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// Read access to a state.
pub trait Tables {
    /// The value at `key`.
    ///
    /// # Errors
    /// If the store fails.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Visits the entries from `from` on, in order of keys, until `visit` breaks or the table ends.
    ///
    /// # Errors
    /// If the store fails.
    fn scan(
        &self,
        table: Table,
        from: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError>;
}

#[cfg(test)]
mod tests;
