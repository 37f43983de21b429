//! File checksums: one BLAKE3 tree covers everything from a 64 KiB piece of a block to the whole file.
//!
//! BLAKE3 is a Merkle tree over 1 KiB chunks (BLAKE3 paper, sections 2.1 and 2.7), so the hash of any aligned subtree
//! can be stored and merged later. A block is divided into *groups* of 64 KiB, which correspond to HDFS's checksum
//! chunks. A group's hash, a [`ChainingValue`], depends on its offset in the *file*. Group hashes merge into the
//! block's hash, and block hashes into the [`FileDigest`], which equals the output of the standard `b3sum` tool.
//!
//! - [`group`]: hashes one group.
//! - [`block`]: merges group hashes into a block's hash and its stored tree. Also merges any left-balanced tree.
//! - [`file`](mod@file): merges block hashes into the file's digest.
//! - [`proof`]: Merkle proofs that a range of groups belongs to a block's hash.

pub mod block;
pub mod file;
pub mod group;
pub mod proof;

#[cfg(test)]
mod tests;

use std::fmt;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};

pub use block::{BlockDigest, BlockTree};
pub use group::GroupValue;

/// The length in bytes of a BLAKE3 hash, whether of a subtree (chaining value) or of a whole file.
pub const VALUE_BYTES: usize = 32;

/// The BLAKE3 hash of a part of a file, such as a 64 KiB checksum chunk or a block. It is a non-root node of the file's
/// hash tree.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct ChainingValue(pub [u8; VALUE_BYTES]);

/// The BLAKE3 hash of a whole file, as `b3sum` prints it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FileDigest(pub [u8; VALUE_BYTES]);

impl ChainingValue {
    /// Reads a hash from `bytes`. Returns `None` unless there are exactly 32 bytes.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Returns the hash as bytes for a protobuf field.
    pub fn to_bytes(self) -> bytes::Bytes {
        bytes::Bytes::copy_from_slice(&self.0)
    }
}

impl FileDigest {
    /// Returns the digest of an empty file.
    pub fn empty() -> Self {
        Self(*blake3::hash(b"").as_bytes())
    }

    /// Returns the digest of a symbolic link. No file has it, not even one that contains the text of `target`.
    pub fn of_link(target: &str) -> Self {
        Self(blake3::derive_key("doldam symbolic link", target.as_bytes()))
    }

    /// Reads a digest from `bytes`. Returns `None` unless there are exactly 32 bytes.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Parses the 64 hexadecimal digits that `b3sum` prints.
    pub fn from_hex(text: &str) -> Option<Self> {
        bytes_from_hex(text).map(Self)
    }

    /// Returns the digest as bytes for a protobuf field.
    pub fn to_bytes(self) -> bytes::Bytes {
        bytes::Bytes::copy_from_slice(&self.0)
    }
}

/// Parses exactly `2 * N` hexadecimal digits into `N` bytes.
pub fn bytes_from_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()?.try_into().ok()
}

impl fmt::Display for FileDigest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        HEXLOWER.encode_write(&self.0, formatter)
    }
}

impl fmt::Debug for FileDigest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "FileDigest({self})")
    }
}

impl fmt::Display for ChainingValue {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        HEXLOWER.encode_write(&self.0, formatter)
    }
}

impl fmt::Debug for ChainingValue {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "ChainingValue({self})")
    }
}
