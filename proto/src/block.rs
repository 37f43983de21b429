//! Types that describe blocks as they are allocated, committed and located.

use crate::digest::{ChainingValue, FileDigest};
use crate::id::{BlockId, Generation, NodeId};
use crate::limits::{BLOCK_BYTES_MAX, BLOCK_BYTES_MIN};
use crate::node::NodeAddress;

/// A block size: a power of two within the protocol's limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlockBytes(u64);

impl BlockBytes {
    /// Returns `None` unless `bytes` is a power of two from 64 KiB to 1 GiB.
    pub fn new(bytes: u64) -> Option<Self> {
        let in_range = (BLOCK_BYTES_MIN..=BLOCK_BYTES_MAX).contains(&bytes);
        (bytes.is_power_of_two() && in_range).then_some(Self(bytes))
    }

    /// Returns the block size in bytes.
    pub fn get(self) -> u64 {
        self.0
    }

    /// Returns the number of blocks in a file of `length` bytes.
    pub fn blocks_of(self, length: u64) -> u64 {
        length.div_ceil(self.0)
    }
}

/// A newly allocated block, with the pipeline to write it to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllocatedBlock {
    /// The block's id.
    pub id: BlockId,
    /// The generation stamp to write the block under.
    pub generation: Generation,
    /// The block's index within its file.
    pub index: u32,
    /// The pipeline's datanodes in order. There is at least one, but there may be fewer than the replication factor.
    pub targets: Vec<NodeAddress>,
}

/// A writer's report of a finished block, sent once the pipeline has acknowledged all of its bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockCommit {
    /// The block's id.
    pub id: BlockId,
    /// The generation stamp that the block was written under.
    pub generation: Generation,
    /// The length in bytes, never 0. Only a file's last block may be shorter than the block size.
    pub length: u64,
    /// The block's hash, as a non-root node of its file's BLAKE3 tree.
    pub chaining_value: ChainingValue,
    /// The digest that the whole file has if it ends with this block. Set only for the file's first block.
    pub root_value: Option<FileDigest>,
    /// The datanodes that acknowledged the block. Never empty.
    pub nodes: Vec<NodeId>,
}

/// A block with its replica locations, as sent to a reader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocatedBlock {
    /// The block's id.
    pub id: BlockId,
    /// The block's committed generation stamp.
    pub generation: Generation,
    /// The block's index within its file.
    pub index: u32,
    /// The block's byte offset in its file.
    pub offset: u64,
    /// The length in bytes, never 0.
    pub length: u64,
    /// The block's hash, against which the reader verifies every byte.
    pub chaining_value: ChainingValue,
    /// The datanodes with a replica, best first. Empty if no good replica is known.
    pub replicas: Vec<NodeAddress>,
}
