//! Hashes one checksum group (64 KiB), the unit of verification.

use blake3::hazmat::HasherExt;

use super::{ChainingValue, FileDigest};
use crate::limits::GROUP_BYTES;

/// The hashes of a checksum group. A file's first group also gets a root hash, in case the file ends with it. The two
/// differ only in BLAKE3's root flag, but the root hash cannot be derived from the other later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupValue {
    /// The group's hash, as a leaf of the file's tree.
    pub chaining_value: ChainingValue,
    /// Only for the group at file offset 0: the file's digest if the file ends with this group.
    pub root_value: Option<FileDigest>,
}

/// Hashes one group that starts at `file_offset`.
///
/// # Panics
/// Panics if `bytes` is empty or longer than a group, or `file_offset` is not a multiple of the group size. Callers
/// must validate input from peers first.
pub fn group_value(file_offset: u64, bytes: &[u8]) -> GroupValue {
    assert!(file_offset.is_multiple_of(GROUP_BYTES), "a group starts at a multiple of its size");
    assert!(!bytes.is_empty() && bytes.len() as u64 <= GROUP_BYTES, "a group has 1..=64 KiB");
    let mut hasher = blake3::Hasher::new();
    hasher.set_input_offset(file_offset).update(bytes);
    GroupValue {
        chaining_value: ChainingValue(hasher.finalize_non_root()),
        root_value: (file_offset == 0).then(|| FileDigest(*hasher.finalize().as_bytes())),
    }
}

/// Computes only a group's non-root hash, which is all that verification needs.
///
/// # Panics
/// Panics in the same cases as [`group_value`].
pub fn group_chaining_value(file_offset: u64, bytes: &[u8]) -> ChainingValue {
    assert!(file_offset.is_multiple_of(GROUP_BYTES), "a group starts at a multiple of its size");
    assert!(!bytes.is_empty() && bytes.len() as u64 <= GROUP_BYTES, "a group has 1..=64 KiB");
    let mut hasher = blake3::Hasher::new();
    ChainingValue(hasher.set_input_offset(file_offset).update(bytes).finalize_non_root())
}
