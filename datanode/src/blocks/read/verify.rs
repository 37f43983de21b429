//! Full verification of a replica: every byte of its data file and of its sidecar.

use doldam_proto::digest::{BlockTree, ChainingValue, VALUE_BYTES};
use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::disk::direct::{ALIGNMENT, padding};

use super::open_replica::OpenReplica;
use crate::blocks::StoreError;
use crate::engine::receive::ExpectedReplica;

/// The number of bytes that are read and hashed in one step.
pub(crate) const STEP_BYTES: usize = 1 << 20;

/// An in-progress verification of one replica. It runs in steps, so that the caller can throttle or cancel it between
/// them.
pub(crate) struct Verification {
    replica: OpenReplica,
    nodes: Vec<u8>,
    tree: BlockTree,
    buffer: Vec<u8>,
    /// The first offset in `buffer` that is aligned for direct I/O.
    start: usize,
    is_direct: bool,
}

impl Verification {
    /// Starts a verification by checking the sidecar. `expected` is the block's length and hash according to the
    /// namenode, if known.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Damaged`] if the replica is corrupt. Other errors mean that it could not be checked.
    pub(crate) fn begin(
        replica: OpenReplica,
        expected: Option<ExpectedReplica>,
    ) -> Result<Self, StoreError> {
        let header = *replica.sidecar.header();
        if let Some(ExpectedReplica { length, value }) = expected
            && (length, value) != (header.length, header.value)
        {
            let what = format!(
                "it has {} bytes with hash {}, but {length} bytes with hash {value} were committed",
                header.length, header.value
            );
            return Err(StoreError::Damaged { key: replica.key, what });
        }
        let nodes = replica.sidecar.read_all_nodes()?;
        let buffer = vec![0; STEP_BYTES.min(header.length as usize) + 2 * ALIGNMENT];
        let tree = BlockTree::new(header.file_offset);
        let start = padding(&buffer, 0);
        Ok(Self { replica, nodes, tree, buffer, start, is_direct: false })
    }

    /// Enables or disables direct I/O, which verifies the bytes on the disk instead of those in the page cache, and
    /// caches nothing.
    pub(crate) fn direct(self, is_direct: bool) -> Self {
        Self { is_direct, ..self }
    }

    /// Reads and verifies the next chunk of the block. Returns its length, or 0 once the whole block is verified.
    ///
    /// # Errors
    ///
    /// Fails in the same way as [`begin`](Self::begin).
    pub(crate) fn step(&mut self) -> Result<u64, StoreError> {
        let offset = self.tree.length();
        let left = self.replica.length - self.tree.length();
        let count = left.min(STEP_BYTES as u64);
        if count == 0 {
            return Ok(0);
        }
        let buffer = &mut self.buffer[self.start..];
        let data = &self.replica.data;
        let read = if self.is_direct {
            data.read_direct_at(buffer, count as usize, offset)
        } else {
            data.read_exact_at(&mut buffer[..count as usize], offset)
        };
        read.map_err(StoreError::disk(&self.replica.data_path, "reading a block"))?;
        for group in buffer[..count as usize].chunks(GROUP_BYTES as usize) {
            let offset = self.tree.length();
            let index = self.tree.groups().len();
            let stored = &self.nodes[2 * index * VALUE_BYTES..][..VALUE_BYTES];
            if self.tree.push_group(group).0 != stored {
                let what = format!("checksum mismatch at offset {offset}");
                return Err(StoreError::Damaged { key: self.replica.key, what });
            }
        }
        if count == left {
            self.check_tree()?;
        }
        Ok(count)
    }

    /// Returns the bytes that the last call of [`step`](Self::step) read. `count` must be that call's result.
    pub(in crate::blocks) fn last_bytes(&self, count: u64) -> &[u8] {
        &self.buffer[self.start..][..count as usize]
    }

    /// Returns whether the stored sidecar lists slots.
    pub(crate) fn is_layered(&self) -> Result<bool, StoreError> {
        Ok(self.replica.sidecar.placements()?.is_some())
    }

    /// Returns the sidecar of a plain copy. Its contents are fully verified only after the last step.
    pub(crate) fn sidecar(&self) -> Vec<u8> {
        [&self.replica.sidecar.header().encode()[..], &self.nodes[..]].concat()
    }

    /// Checks the inner nodes of the stored hash tree, and the block hash. It recomputes them from the leaves (the
    /// hashes of the 64 KiB groups), which are already verified.
    fn check_tree(&self) -> Result<(), StoreError> {
        let nodes = self.tree.nodes();
        let stored = self.nodes.as_chunks::<VALUE_BYTES>().0.iter().copied().map(ChainingValue);
        let value = self.tree.digest().map(|digest| digest.chaining_value);
        if stored.eq(nodes) && value == Some(self.replica.sidecar.header().value) {
            return Ok(());
        }
        let what = "the tree in its sidecar does not match its hash".to_owned();
        Err(StoreError::Damaged { key: self.replica.key, what })
    }
}
