//! The interface between the engine and the metadata store: ordered tables of byte keys and values.
//!
//! [`apply`](super::namespace) reads the state only through lookups and scans. Its changes go to a [`WriteSet`], which
//! is applied atomically. Keys are big-endian, so their byte order matches their numeric order. Each table's key layout
//! is documented in that table's source file.

mod changes;
mod key;
mod memory;
mod spans;

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;

pub use self::changes::{Change, Changes, WriteSet};
pub use self::key::Key;
pub use self::memory::MemoryTables;
pub use self::spans::Spans;
pub(crate) use self::spans::SpansKey;

/// A metadata table. The numbers are stored on disk: never change or reuse one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Table {
    /// Name -> value, for the global counters and the cluster's identity.
    Meta = 1,
    /// Inode id -> `InodeRecord`.
    Inodes = 2,
    /// (parent inode id, name) -> inode id.
    Children = 3,
    /// (parent inode id, name) -> inode id of the unfinished file that has reserved this path. It enforces one writer
    /// per path.
    Pending = 4,
    /// (client id, inode id) -> nothing. Lists the files that each client is writing.
    Leases = 5,
    /// (inode id, block index) -> `BlockRecord`.
    Blocks = 6,
    /// Block id -> (inode id, block index).
    BlockOwners = 7,
    /// (node id, bucket, block id) -> (generation, length) of every good replica.
    Replicas = 8,
    /// (node id, bucket) -> set hash and count of the node's replicas, for block reports.
    Fingerprints = 9,
    /// Node id -> `NodeRecord`.
    Nodes = 10,
    /// Node uuid -> node id.
    NodeUuids = 11,
    /// Queue position -> `GarbageRecord`. Lists the unlinked inodes whose blocks and children have yet to be collected.
    Garbage = 12,
    /// (client id, sequence) -> `RequestRecord`. This is the retry cache.
    Requests = 13,
    /// Block id -> nothing. Lists the committed blocks that are under-replicated, over-replicated or have a corrupt
    /// replica.
    Misreplicated = 14,
    /// (inode id, name) -> value of an extended attribute.
    Xattrs = 15,
    /// Inode id of a directory -> `TotalsRecord`, which holds its content summary and its settings.
    Totals = 16,
    /// (inode id of a directory, name) -> `SnapshotRecord`.
    Snapshots = 17,
    /// (table, key, directory, snapshot) -> `HistoryRecord`, the old value of a changed record that snapshots need.
    History = 18,
    /// (snapshot, table, key) -> nothing. Indexes `History` by snapshot.
    HistoryOf = 19,
    /// Inode id -> `KeptRecord`. Tracks the snapshots' references to an inode that was moved or deleted.
    SnapshotRefs = 20,
    /// (kind, inode id) -> `StripeRecord` or `ErasurePolicy`. Holds the state of erasure coding.
    Stripes = 21,
    /// (inode id of a directory, name, stamp) -> `PastRecord`. Holds the rows of history.
    Past = 22,
    /// (inode id, stamp) -> `PastRecord`. Holds the same rows by inode.
    PastOf = 23,
    /// (queue, stamp, rank, inode id) -> nothing. Orders the rows for expiry.
    PastQueue = 24,
    /// (inode id of a bucket, key, inverted order) -> inode id. Lists the noncurrent S3 versions and delete markers.
    Versions = 25,
    /// (inode id, client id) -> `LockRecord`, with indexes by client and by user. Holds the advisory locks.
    Locks = 26,
}

impl Table {
    /// The number of tables.
    pub const COUNT: usize = 26;

    /// All tables, in order of their numbers.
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
        Self::Stripes,
        Self::Past,
        Self::PastOf,
        Self::PastQueue,
        Self::Versions,
        Self::Locks,
    ];

    /// Returns the table's index in [`ALL`](Self::ALL).
    pub const fn index(self) -> usize {
        self as usize - 1
    }
}

/// Advice on how to recover from damaged metadata. Every error that reports such damage ends with this text.
pub const RECOVERY: &str = "To recover, keep this directory and restore a backup into a new one with \
                            `doldam admin restore FILE --dir DIR`";

/// A failure of the metadata store. The namenode stops, because it must not serve a state that it cannot read.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The disk or the storage engine failed.
    #[error("the metadata store failed while {what}")]
    Storage {
        /// The operation that failed.
        what: &'static str,
        /// The storage engine's error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// A record cannot be decoded, or contradicts another record.
    #[error("damaged metadata in table {table:?}: {what}. {RECOVERY}")]
    Damaged {
        /// The table that contains the record.
        table: Table,
        /// A description of the damage.
        what: String,
    },
    /// The store has a format version that this release cannot read.
    #[error("the metadata store has format version {found}, but this release reads up to {known}")]
    UnknownVersion {
        /// The store's format version.
        found: u64,
        /// The newest format version that this release reads.
        known: u64,
    },
    /// A file of the store is damaged.
    #[error("the metadata store is damaged: {what}. {RECOVERY}")]
    DamagedStore {
        /// The file, the offset and a description of the damage.
        what: String,
    },
}

impl StoreError {
    /// Returns whether the stored data is corrupt, as opposed to an I/O failure.
    pub const fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::DamagedStore { .. })
    }
}

/// The callback of a scan. It receives each key and value, in key order.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// Read access to the metadata tables.
pub trait Tables {
    /// Returns the value at `key`.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Visits the entries in key order, starting at `from`, until `visit` breaks or a key does not start with `prefix`.
    /// `from` must not be before `prefix`.
    ///
    /// `visit` does not see deleted keys, so only `prefix` keeps a scan from passing all those that follow its range.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    fn scan_prefix(
        &self,
        table: Table,
        prefix: &[u8],
        from: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError>;

    /// Visits the entries in key order, starting at `from`, until `visit` breaks or the table ends.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    fn scan(
        &self,
        table: Table,
        from: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.scan_prefix(table, &[], from, visit)
    }

    /// Runs `work` on the remembered subtree hashes, if these tables keep any.
    fn with_spans(&self, _work: &mut dyn FnMut(&mut Spans)) {}

    /// Returns an object that is replaced by every change of a [security record](super::records::security), if these
    /// tables track that.
    fn security_version(&self) -> Option<&Arc<()>> {
        None
    }

    /// Returns the current state, if these tables show a snapshot or a past moment.
    fn current(&self) -> Option<&dyn Tables> {
        None
    }

    /// Whether these tables show a past moment. Its directories have no content summaries, and also need their current
    /// permissions.
    fn is_moment(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests;
