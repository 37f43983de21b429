//! A block that is put together of bytes from elsewhere, in order. They are verified before they come here, at the
//! place that they had; here they get the values of their new place.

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

/// A block on its way in.
pub(crate) struct Assembly {
    partial: PartialReplica,
    tree: BlockTree,
    /// Not hashed and written yet.
    waiting: Vec<u8>,
}

/// What it has become.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Assembled {
    /// In bytes.
    pub(crate) length: u64,
    /// What they are.
    pub(crate) digest: BlockDigest,
    /// Whether it is on stable storage.
    pub(crate) durable: bool,
}

impl Assembly {
    /// Begins a block that starts at `file_offset` of its file.
    ///
    /// # Errors
    /// If it is here already, somebody else writes it, or no folder can take it.
    pub(crate) fn begin(
        store: &Arc<BlockStore>,
        key: ReplicaKey,
        file_offset: u64,
        length_max: u64,
    ) -> Result<Self, StoreError> {
        let partial = store.begin_write(key, file_offset, length_max)?;
        Ok(Self { partial, tree: BlockTree::new(file_offset), waiting: Vec::new() })
    }

    /// Cancelled when this is to end, for the block is given up.
    pub(crate) fn fenced(&self) -> CancellationToken {
        self.partial.fenced()
    }

    /// Bytes so far.
    pub(crate) fn length(&self) -> u64 {
        self.tree.length() + self.waiting.len() as u64
    }

    /// Appends bytes.
    ///
    /// # Errors
    /// If the disk is full or fails.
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

    /// Makes the block a replica, with `sync` on stable storage.
    ///
    /// Blocks on the disk.
    ///
    /// # Errors
    /// If it has no bytes, or the disk is full or fails.
    pub(crate) fn publish(mut self, sync: bool) -> Result<Assembled, StoreError> {
        self.store_waiting()?;
        let (key, length) = (self.partial.key(), self.tree.length());
        let digest = self.tree.digest().ok_or(StoreError::TooShort { key, length: 1 })?;
        let durable = self.partial.publish(&self.tree, &digest, sync)?;
        Ok(Assembled { length, digest, durable })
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
