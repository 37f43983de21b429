//! A file as the simulator looks at it from outside, in place.

use std::path::{Path, PathBuf};

use super::content::Content;

/// One name of a file, and its bytes.
#[derive(Debug)]
pub struct Seen<'a> {
    /// Within its folder.
    pub name: &'a str,
    pub(super) folder: &'a Path,
    pub(super) content: &'a Content,
}

impl Seen<'_> {
    /// Where it is.
    pub fn path(&self) -> PathBuf {
        self.folder.join(self.name)
    }

    /// What all names of the file have in common, and what changes with its bytes.
    pub fn version(&self) -> (u64, u64) {
        (self.content.id, self.content.version)
    }

    /// Its first `length` bytes, or all if it is shorter.
    pub fn bytes(&self, length: u64) -> Vec<u8> {
        let mut bytes = vec![0; length.min(self.content.len()) as usize];
        self.content.read(&mut bytes, 0);
        bytes
    }

    /// Whether a power loss would change nothing of its first `length` bytes.
    pub fn is_durable(&self, length: u64) -> bool {
        self.content.is_durable_to(length)
    }
}
