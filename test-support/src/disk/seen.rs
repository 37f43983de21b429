//! A read-only view through which the simulator inspects a file without copying it.

use std::path::{Path, PathBuf};

use super::content::Content;

/// A view of one directory entry and the content of its file.
#[derive(Debug)]
pub struct Seen<'a> {
    /// The file's name within its directory.
    pub name: &'a str,
    pub(super) folder: &'a Path,
    pub(super) content: &'a Content,
}

impl Seen<'_> {
    /// Returns the file's full path.
    pub fn path(&self) -> PathBuf {
        self.folder.join(self.name)
    }

    /// Returns the file's id, which all hard links to it share, and a version that changes whenever its bytes do.
    pub fn version(&self) -> (u64, u64) {
        (self.content.id, self.content.version)
    }

    /// Returns the file's length.
    pub fn length(&self) -> u64 {
        self.content.len()
    }

    /// Returns the first `length` bytes, or the whole file if it is shorter.
    pub fn bytes(&self, length: u64) -> Vec<u8> {
        self.content.to_vec(length)
    }

    /// Like [`bytes`](Self::bytes), as of the last sync.
    pub fn durable_bytes(&self, length: u64) -> Vec<u8> {
        self.content.durable_to_vec(length)
    }

    /// Returns whether the first `length` bytes would survive a power failure unchanged.
    pub fn is_durable(&self, length: u64) -> bool {
        self.content.is_durable_to(length)
    }
}
