//! Types that identify and describe a replica: this datanode's copy of a block with one generation stamp.

use std::fmt;
use std::num::NonZeroU32;

use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::{BlockId, Generation};

/// Identifies a replica on this datanode, which has at most one per block id and generation stamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ReplicaKey {
    /// The block id.
    pub(crate) block: BlockId,
    /// The generation stamp.
    pub(crate) generation: Generation,
}

impl ReplicaKey {
    /// Creates a key from a raw block id and generation stamp.
    pub(crate) fn new(block: u64, generation: u64) -> Self {
        Self { block: BlockId(block), generation: Generation(generation) }
    }
}

impl fmt::Display for ReplicaKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "block {} (generation {})", self.block, self.generation)
    }
}

/// The index of a data directory in the datanode's configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct VolumeIndex(pub(crate) u16);

/// The state of a finalized replica.
///
/// A block that is still being received has no such state: it is tracked as an open block, not in the inventory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplicaState {
    /// Complete and on stable storage. It may be read, copied, deleted and verified.
    Final,
    /// Complete but not synced yet. It is used like a `Final` replica, but is fully verified if it is found at startup.
    Unsynced,
    /// Known to be corrupt. It is neither read nor copied, and is kept until the namenode commands its deletion or a
    /// good copy replaces it.
    Quarantined,
}

/// A replica in the inventory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Replica {
    /// The block's length in bytes.
    pub(crate) length: u64,
    /// The data directory that holds the replica.
    pub(crate) volume: VolumeIndex,
    /// Whether the replica is synced, unsynced or quarantined.
    pub(crate) state: ReplicaState,
    /// The replica's record, unless it is stored as files. A packed replica is never unsynced.
    pub(crate) packed: Option<PackSlot>,
}

/// The position of a record among the packs of a data directory. Newer records have greater positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PackSlot {
    /// The number of the pack.
    pub(crate) pack: NonZeroU32,
    /// The offset of the record in the pack.
    pub(crate) offset: u32,
}

impl Replica {
    /// Returns the identity of this replica in block reports: block id, generation stamp and length.
    pub(crate) fn id(&self, key: ReplicaKey) -> ReplicaId {
        ReplicaId { block: key.block, generation: key.generation, length: self.length }
    }

    /// Returns where the replica is stored. Compaction and draining change it.
    pub(crate) fn location(&self) -> (VolumeIndex, Option<PackSlot>) {
        (self.volume, self.packed)
    }

    /// Returns `true` unless the replica is known to be corrupt.
    pub(crate) fn is_good(&self) -> bool {
        match self.state {
            ReplicaState::Final | ReplicaState::Unsynced => true,
            ReplicaState::Quarantined => false,
        }
    }
}
