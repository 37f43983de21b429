//! Assembles a new block by appending bytes read from other blocks. The caller has verified the bytes at their old file
//! offsets. They are hashed again here, because hashes depend on the offset.

use std::sync::Arc;

use doldam_proto::digest::BlockTree;
use doldam_proto::digest::block::BlockDigest;
use doldam_proto::limits::GROUP_BYTES;
use tokio_util::sync::CancellationToken;

use super::partial::PartialReplica;
use crate::blocks::StoreError;
use crate::blocks::read::verify::STEP_BYTES;
use crate::blocks::store::BlockStore;
use crate::engine::replica::ReplicaKey;

/// A block that is being assembled.
pub(crate) struct Assembly {
    partial: PartialReplica,
    tree: BlockTree,
    /// Buffered bytes that are not hashed and written yet.
    waiting: Vec<u8>,
}

/// The finalized replica that results from assembling or cloning a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Assembled {
    /// The block's length in bytes.
    pub(crate) length: u64,
    /// The block's hash.
    pub(crate) digest: BlockDigest,
    /// Whether the replica is already durable.
    pub(crate) durable: bool,
}

impl Assembly {
    /// Starts assembling a block at `file_offset` of its file.
    ///
    /// # Errors
    ///
    /// Fails if the replica already exists or is being written, or no data directory can store it.
    pub(crate) fn begin(
        store: &Arc<BlockStore>,
        key: ReplicaKey,
        file_offset: u64,
        length_max: u64,
    ) -> Result<Self, StoreError> {
        let partial = store.begin_write(key, file_offset, length_max)?;
        Ok(Self { partial, tree: BlockTree::new(file_offset), waiting: Vec::new() })
    }

    /// Returns a token that is cancelled when this writer is fenced and must abandon the block.
    pub(crate) fn fenced(&self) -> CancellationToken {
        self.partial.fenced()
    }

    /// Returns the number of bytes appended so far.
    pub(crate) fn length(&self) -> u64 {
        self.tree.length() + self.waiting.len() as u64
    }

    /// Appends bytes to the block.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full or returns an error.
    pub(crate) fn push(&mut self, mut bytes: &[u8]) -> Result<(), StoreError> {
        while !bytes.is_empty() {
            let room = STEP_BYTES - self.waiting.len();
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            self.waiting.extend_from_slice(now);
            bytes = later;
            if self.waiting.len() == STEP_BYTES {
                self.store_waiting()?;
            }
        }
        Ok(())
    }

    /// Finalizes the block as a replica. With `sync`, the replica is durable on return.
    ///
    /// Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the block is empty, or the disk is full or returns an error.
    pub(crate) fn publish(mut self, sync: bool) -> Result<Assembled, StoreError> {
        self.store_waiting()?;
        let key = self.partial.key();
        let length = self.tree.length();
        let digest = self.tree.digest().ok_or(StoreError::TooShort { key, length: 1 })?;
        let durable = self.partial.publish(&self.tree, &digest, sync)?;
        Ok(Assembled { length, digest, durable })
    }

    /// Returns the unfinished block with all bytes so far, and their hashes.
    pub(super) fn into_parts(mut self) -> Result<(PartialReplica, BlockTree), StoreError> {
        self.store_waiting()?;
        Ok((self.partial, self.tree))
    }

    fn store_waiting(&mut self) -> Result<(), StoreError> {
        let offset = self.tree.length();
        for group in self.waiting.chunks(GROUP_BYTES as usize) {
            self.tree.push_group(group);
        }
        self.partial.write(offset, &self.waiting)?;
        self.waiting.clear();
        Ok(())
    }
}

const _: () =
    assert!((STEP_BYTES as u64).is_multiple_of(GROUP_BYTES), "only the last group is short");
