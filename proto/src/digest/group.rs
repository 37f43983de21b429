//! Hashes one group: a 64 KiB checksum chunk, which is the unit of verification.

use blake3::hazmat::HasherExt;

use super::{ChainingValue, FileDigest};
use crate::limits::GROUP_BYTES;

/// The hashes of a group (64 KiB checksum chunk). A file's first group is also hashed as the root of the tree, in case
/// the file ends with it. The two computations differ only in BLAKE3's root flag, but the root hash cannot be derived
/// from the other later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupValue {
    /// The checksum chunk's hash, as a leaf of the file's hash tree.
    pub chaining_value: ChainingValue,
    /// The digest that the whole file has if it ends with this checksum chunk. Set only for the file's first chunk.
    pub root_value: Option<FileDigest>,
}

/// Hashes one group (64 KiB checksum chunk) that starts at `file_offset`.
///
/// # Panics
/// Panics if `bytes` is empty or longer than a group, or `file_offset` is not a multiple of the group size. Callers
/// must validate input from peers first.
pub fn group_value(file_offset: u64, bytes: &[u8]) -> GroupValue {
    assert!(file_offset.is_multiple_of(GROUP_BYTES), "a group starts at a multiple of its size");
    assert!(!bytes.is_empty() && bytes.len() as u64 <= GROUP_BYTES, "a group has 1..=64 KiB");
    let mut hasher = blake3::Hasher::new();
    value_of(hasher.set_input_offset(file_offset).update(bytes), file_offset)
}

/// Returns the hashes of the group at `file_offset`, whose bytes `hasher` has consumed.
pub(super) fn value_of(hasher: &blake3::Hasher, file_offset: u64) -> GroupValue {
    GroupValue {
        chaining_value: ChainingValue(hasher.finalize_non_root()),
        root_value: (file_offset == 0).then(|| FileDigest(*hasher.finalize().as_bytes())),
    }
}

/// Computes only the leaf hash of a group (64 KiB checksum chunk), and not its root hash. That is enough to verify
/// data.
///
/// # Panics
/// Panics in the same cases as [`group_value`].
pub fn group_chaining_value(file_offset: u64, bytes: &[u8]) -> ChainingValue {
    assert!(file_offset.is_multiple_of(GROUP_BYTES), "a group starts at a multiple of its size");
    assert!(!bytes.is_empty() && bytes.len() as u64 <= GROUP_BYTES, "a group has 1..=64 KiB");
    let mut hasher = blake3::Hasher::new();
    ChainingValue(hasher.set_input_offset(file_offset).update(bytes).finalize_non_root())
}
