//! Whether a replica is what it should be: every byte of the block and of its sidecar.

use std::sync::Arc;

use doldam_proto::digest::{BlockTree, ChainingValue, VALUE_BYTES};
use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::disk::direct::{ALIGNMENT, padding};

use crate::blocks::StoreError;
use crate::blocks::store::{BlockStore, OpenReplica};
use crate::engine::receive::Ordered;
use crate::engine::replica::ReplicaKey;

/// Bytes read and hashed in one step.
pub(crate) const STEP_BYTES: usize = 1 << 20;

/// The verification of one replica, in steps, so that it can be slowed down or given up between any
/// two.
pub(crate) struct Verification {
    replica: OpenReplica,
    nodes: Vec<u8>,
    tree: BlockTree,
    buffer: Vec<u8>,
    /// The first aligned position in `buffer`.
    start: usize,
    is_direct: bool,
}

impl Verification {
    /// Begins, and checks the sidecar by itself; `expected` is what the namenode knows of the
    /// block.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] if the replica is bad, others if it cannot be told.
    pub(crate) fn begin(
        replica: OpenReplica,
        expected: Option<Ordered>,
    ) -> Result<Self, StoreError> {
        let header = *replica.sidecar.header();
        if let Some(Ordered { length, value }) = expected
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
        let (tree, start) = (BlockTree::new(header.file_offset), padding(&buffer, 0));
        Ok(Self { replica, nodes, tree, buffer, start, is_direct: false })
    }

    /// With `is_direct`, verifies the bytes on the disk instead of those in the page cache, and caches none.
    pub(crate) fn direct(self, is_direct: bool) -> Self {
        Self { is_direct, ..self }
    }

    /// Reads and hashes the next bytes. Returns how many; 0 once all is verified.
    ///
    /// # Errors
    /// As [`begin`](Self::begin).
    pub(crate) fn step(&mut self) -> Result<u64, StoreError> {
        let (offset, left) = (self.tree.length(), self.replica.length - self.tree.length());
        let count = left.min(STEP_BYTES as u64);
        if count == 0 {
            return Ok(0);
        }
        let (buffer, data) = (&mut self.buffer[self.start..], &self.replica.data);
        let read = if self.is_direct {
            data.read_direct_at(buffer, count as usize, offset)
        } else {
            data.read_exact_at(&mut buffer[..count as usize], offset)
        };
        read.map_err(StoreError::disk(&self.replica.data_path, "reading a block"))?;
        for group in buffer[..count as usize].chunks(GROUP_BYTES as usize) {
            let (offset, index) = (self.tree.length(), self.tree.groups().len());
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

    /// What [`step`](Self::step) read last, if it said that these were `count` bytes.
    fn last_bytes(&self, count: u64) -> &[u8] {
        &self.buffer[self.start..][..count as usize]
    }

    /// All bytes of the sidecar, which are verified once the steps are done.
    pub(crate) fn sidecar(&self) -> Vec<u8> {
        [&self.replica.sidecar.header().encode()[..], &self.nodes[..]].concat()
    }

    /// The inner nodes and the block's value follow from the groups, which are known to be right
    /// here.
    fn check_tree(&self) -> Result<(), StoreError> {
        let nodes = self.tree.nodes();
        let stored = self.nodes.chunks_exact(VALUE_BYTES).filter_map(ChainingValue::from_slice);
        let value = self.tree.digest().map(|digest| digest.chaining_value);
        if stored.eq(nodes) && value == Some(self.replica.sidecar.header().value) {
            return Ok(());
        }
        let what = "the tree in its sidecar does not match its hash".to_owned();
        Err(StoreError::Damaged { key: self.replica.key, what })
    }
}

impl BlockStore {
    /// Verifies a replica in full, against `expected` if that is known. A bad one goes to
    /// quarantine.
    ///
    /// Blocks on the disk for as long as reading the block takes.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] if it is bad, others if that cannot be told.
    pub(crate) fn verify(
        self: &Arc<Self>,
        key: ReplicaKey,
        expected: Option<Ordered>,
    ) -> Result<(), StoreError> {
        self.verify_each(key, expected, |_offset, _bytes| Ok(())).map(drop)
    }

    /// The same, and hands `each` the bytes with their offset as they are verified.
    ///
    /// # Errors
    /// As there, and as `each`, whose errors say nothing of the replica.
    pub(crate) fn verify_each(
        self: &Arc<Self>,
        key: ReplicaKey,
        expected: Option<Ordered>,
        mut each: impl FnMut(u64, &[u8]) -> Result<(), StoreError>,
    ) -> Result<Verification, StoreError> {
        self.close_kept(key); // Somebody may doubt just what is open.
        let judged = |failure| self.note_read_error(key, failure);
        let begun = self.open(key).and_then(|replica| Verification::begin(replica, expected));
        let mut verification = begun.map_err(judged)?;
        let mut offset = 0;
        loop {
            match verification.step().map_err(judged)? {
                0 => return Ok(verification),
                count => {
                    each(offset, verification.last_bytes(count))?;
                    offset += count;
                }
            }
        }
    }
}
