//! Merges the hashes of a block's groups (64 KiB checksum chunks) into the block's hash, as a left-balanced tree. Also
//! defines the order in which that tree is stored.

use blake3::hazmat::{HasherExt, Mode, merge_subtrees_non_root, merge_subtrees_root};

use super::group::{GroupValue, group_value, value_of};
use super::{ChainingValue, FileDigest};
use crate::limits::{BLOCK_BYTES_MAX, GROUP_BYTES};

/// The maximum number of groups (64 KiB checksum chunks) in a block, and so of leaves in a block's hash tree.
pub const GROUPS_MAX: usize = (BLOCK_BYTES_MAX / GROUP_BYTES) as usize;

/// The hashes that identify a block's contents at its position in its file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockDigest {
    /// The block's hash, as a non-root node of the file's tree.
    pub chaining_value: ChainingValue,
    /// The digest that the whole file has if it ends with this block. Set only for the file's first block.
    pub root_value: Option<FileDigest>,
}

/// Merges the hashes of two adjacent subtrees into their parent, which must not be the root of the file's tree.
pub fn merge(left: &ChainingValue, right: &ChainingValue) -> ChainingValue {
    ChainingValue(merge_subtrees_non_root(&left.0, &right.0, Mode::Hash))
}

/// Merges the hashes of the root's two subtrees into the file's digest.
pub fn merge_root(left: &ChainingValue, right: &ChainingValue) -> FileDigest {
    FileDigest(*merge_subtrees_root(&left.0, &right.0, Mode::Hash).as_bytes())
}

/// Returns how many of a tree's `leaves` (at least 2) are in its left subtree: the largest power of two below `leaves`.
pub(crate) fn left_leaves(leaves: usize) -> usize {
    leaves.next_power_of_two() / 2
}

/// The hash tree of one block, kept as the list of the hashes of its groups (64 KiB checksum chunks).
///
/// A writer pushes each group as it sends it, and a datanode as it receives it. Both arrive at the same block hash.
#[derive(Debug, Clone)]
pub struct BlockTree {
    file_offset: u64,
    groups: Vec<ChainingValue>,
    first_root: Option<FileDigest>,
    length: u64,
    /// The hash state of the last group, if that is short.
    partial: Option<Box<blake3::Hasher>>,
}

impl BlockTree {
    /// Creates the hash tree of an empty block that starts at `file_offset`.
    ///
    /// # Panics
    /// Panics if `file_offset` is not a multiple of the checksum chunk size (64 KiB).
    pub fn new(file_offset: u64) -> Self {
        assert!(file_offset.is_multiple_of(GROUP_BYTES), "blocks start at a multiple of a group");
        Self { file_offset, groups: Vec::new(), first_root: None, length: 0, partial: None }
    }

    /// Creates a tree from the hashes of a block's full groups (64 KiB checksum chunks), so that a write can resume
    /// after them. `first_root` is the digest that the file has if it ends with its first group, which cannot be
    /// derived from that group's hash.
    ///
    /// # Panics
    /// Panics if `file_offset` is not a multiple of the group size.
    pub fn from_full_groups(
        file_offset: u64,
        groups: Vec<ChainingValue>,
        first_root: Option<FileDigest>,
    ) -> Self {
        let length = groups.len() as u64 * GROUP_BYTES;
        Self { groups, first_root, length, ..Self::new(file_offset) }
    }

    /// Creates the tree of a finished block of `length` bytes from the hashes of its groups. It must not be extended.
    ///
    /// # Panics
    /// Panics if `file_offset` is not a multiple of the group size, or `length` needs another number of groups.
    pub fn finished(
        file_offset: u64,
        length: u64,
        groups: Vec<ChainingValue>,
        first_root: Option<FileDigest>,
    ) -> Self {
        assert_eq!(length.div_ceil(GROUP_BYTES), groups.len() as u64, "each group has a hash");
        Self { groups, first_root, length, ..Self::new(file_offset) }
    }

    /// Truncates the tree to its first `count` groups (64 KiB checksum chunks), which must be full.
    ///
    /// # Panics
    /// Panics if the tree has fewer than `count` full groups.
    pub fn keep_groups(&mut self, count: usize) {
        let length = count as u64 * GROUP_BYTES;
        assert!(length <= self.length, "{count} full groups of {} bytes", self.length);
        self.groups.truncate(count);
        (self.length, self.partial) = (length, None);
    }

    /// Returns the digest that the file has if it ends with its first group (64 KiB checksum chunk). Returns `None` if
    /// this tree does not contain that group, or the digest is unknown.
    pub fn first_root(&self) -> Option<FileDigest> {
        self.first_root.filter(|_| !self.groups.is_empty())
    }

    /// Hashes and appends the block's next group (64 KiB checksum chunk), and returns its hash. Only the last group may
    /// be short.
    ///
    /// # Panics
    /// Panics if `bytes` is empty, is longer than a group, or follows a short group.
    pub fn push_group(&mut self, bytes: &[u8]) -> ChainingValue {
        assert!(self.length.is_multiple_of(GROUP_BYTES), "only the last group may be short");
        self.extend_group(bytes)
    }

    /// Appends `bytes` to the last group if that is short, and otherwise as a new group. Returns that group's hash.
    /// Only the new bytes are hashed.
    ///
    /// # Panics
    /// Panics if the group would be empty or too long.
    pub fn extend_group(&mut self, bytes: &[u8]) -> ChainingValue {
        let start = self.length / GROUP_BYTES * GROUP_BYTES;
        self.length += bytes.len() as u64;
        assert!((1..=GROUP_BYTES).contains(&(self.length - start)), "a group has 1..=64 KiB");
        let file_offset = self.file_offset + start;
        let GroupValue { chaining_value, root_value } = if bytes.len() as u64 == GROUP_BYTES {
            group_value(file_offset, bytes)
        } else {
            let hasher = self.partial.get_or_insert_with(|| {
                let mut hasher = Box::<blake3::Hasher>::default();
                hasher.set_input_offset(file_offset);
                hasher
            });
            value_of(hasher.update(bytes), file_offset)
        };
        if self.length - start == GROUP_BYTES {
            self.partial = None;
        }
        if start == 0 {
            self.first_root = root_value;
        }
        self.groups.truncate((start / GROUP_BYTES) as usize);
        self.groups.push(chaining_value);
        chaining_value
    }

    /// Returns the number of bytes that the tree covers.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Returns the block's byte offset in its file.
    pub fn file_offset(&self) -> u64 {
        self.file_offset
    }

    /// Returns the hashes of the groups (64 KiB checksum chunks) that were pushed so far.
    pub fn groups(&self) -> &[ChainingValue] {
        &self.groups
    }

    /// Returns the digest of the bytes pushed so far, or `None` if there are none. Blocks are never empty.
    pub fn digest(&self) -> Option<BlockDigest> {
        let is_first = self.file_offset == 0;
        if let [chaining_value] = self.groups[..] {
            let root_value = self.first_root.filter(|_| is_first);
            return Some(BlockDigest { chaining_value, root_value });
        }
        let (left, right) = self.groups.split_at(left_leaves(self.groups.len()));
        let (left, right) = (subtree_value(left)?, subtree_value(right)?);
        let root_value = is_first.then(|| merge_root(&left, &right));
        Some(BlockDigest { chaining_value: merge(&left, &right), root_value })
    }

    /// Returns all nodes of the tree in the order in which the replica's checksum file (sidecar) stores them. See
    /// [`node_count`].
    pub fn nodes(&self) -> Vec<ChainingValue> {
        stored_nodes(&self.groups)
    }
}

/// Returns the hash of the left-balanced tree over `leaves`, or `None` if there are no leaves.
pub fn subtree_value(leaves: &[ChainingValue]) -> Option<ChainingValue> {
    match leaves {
        [] => None,
        [only] => Some(*only),
        _ => {
            let (left, right) = leaves.split_at(left_leaves(leaves.len()));
            Some(merge(&subtree_value(left)?, &subtree_value(right)?))
        }
    }
}

/// Returns the number of nodes in a block's hash tree with `leaves` leaves.
///
/// Nodes are stored in in-order sequence: leaf `i` is at index `2 * i`, and the inner node whose right subtree starts
/// with leaf `m` is at `2 * m - 1`. So each node has a unique index that can be computed without pointers.
pub fn node_count(leaves: usize) -> usize {
    (2 * leaves).saturating_sub(1)
}

/// Returns all nodes of the hash tree over `leaves`, in the order in which they are stored on disk (in-order).
pub fn stored_nodes(leaves: &[ChainingValue]) -> Vec<ChainingValue> {
    let mut nodes = vec![ChainingValue([0; 32]); node_count(leaves.len())];
    if !leaves.is_empty() {
        store_subtree(leaves, 0, &mut nodes);
    }
    nodes
}

/// Writes the subtree over `leaves` into `nodes`, and returns its hash. `start` is the index of its first leaf.
fn store_subtree(
    leaves: &[ChainingValue],
    start: usize,
    nodes: &mut [ChainingValue],
) -> ChainingValue {
    if let [only] = leaves {
        nodes[2 * start] = *only;
        return *only;
    }
    let (left, right) = leaves.split_at(left_leaves(leaves.len()));
    let middle = start + left.len();
    let value = merge(&store_subtree(left, start, nodes), &store_subtree(right, middle, nodes));
    nodes[2 * middle - 1] = value;
    value
}

/// Returns the stored index of the node that covers the leaves `start..end`, which must form a non-empty subtree of the
/// left-balanced tree.
pub fn node_place(start: usize, end: usize) -> usize {
    if end - start == 1 { 2 * start } else { 2 * (start + left_leaves(end - start)) - 1 }
}
