//! The key of a changed record in memory.

use std::ops::Deref;

use smallvec::SmallVec;

/// A key that is ordered like its bytes. A search compares it within the map's node, and mostly as one integer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The first eight bytes, padded with zeros. In most tables they are an inode id.
    head: u64,
    bytes: SmallVec<[u8; 24]>,
}

impl Key {
    pub(crate) fn new(bytes: &[u8]) -> Self {
        let head = bytes.first_chunk().copied().unwrap_or_else(|| {
            let mut head = [0; size_of::<u64>()];
            head[..bytes.len()].copy_from_slice(bytes);
            head
        });
        Self { head: u64::from_be_bytes(head), bytes: SmallVec::from_slice(bytes) }
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}
