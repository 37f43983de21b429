//! The bytes of a replica, wherever they are stored.
//!
//! Every read of a replica's bytes, and every write to a data file, goes through a [`ReplicaData`]. Its constructors
//! are the only code that decides how the stored bytes map to those of the block.

use std::io;
use std::ops::{Deref, Range};
use std::path::Path;

use doldam_runtime::disk::{DiskFile, OpenMode};

use super::StoreError;
use super::read::layered_file::LayeredFile;
use super::read::memory_file::MemoryFile;
use super::volume::Volume;
use super::write::partial::create_replacing;

/// The open data of a replica, as a file whose offsets are those of the block.
pub(crate) struct ReplicaData {
    file: Box<dyn DiskFile>,
    is_layered: bool,
}

impl ReplicaData {
    fn plain(file: Box<dyn DiskFile>) -> Self {
        Self { file, is_layered: false }
    }

    /// Opens an existing data file.
    pub(crate) fn open(volume: &Volume, path: &Path, mode: OpenMode) -> io::Result<Self> {
        volume.disk().open(path, mode).map(Self::plain)
    }

    /// Creates an empty data file, and replaces any file at `path`.
    pub(crate) fn create(volume: &Volume, path: &Path) -> io::Result<Self> {
        create_replacing(volume, path).map(Self::plain)
    }

    /// Wraps the read-only bytes of a replica that has no data file.
    pub(crate) fn in_memory(bytes: Vec<u8>) -> Self {
        Self::plain(Box::new(MemoryFile(bytes)))
    }

    /// Returns the read-only bytes of a block of `length` bytes, whose groups are in these `slots` of this file.
    pub(crate) fn layered(self, slots: Vec<u32>, length: u64) -> Self {
        Self { file: Box::new(LayeredFile { file: self.file, slots, length }), is_layered: true }
    }

    /// Returns whether consecutive groups may be far apart on the disk.
    pub(crate) fn is_layered(&self) -> bool {
        self.is_layered
    }

    /// Reads `range` into a new buffer. An error names `path`.
    pub(crate) fn read_range(&self, path: &Path, range: Range<u64>) -> Result<Vec<u8>, StoreError> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        let read = self.read_exact_at(&mut bytes, range.start);
        read.map_err(|cause| StoreError::disk(path, "reading a block")(cause))?;
        Ok(bytes)
    }
}

impl Deref for ReplicaData {
    type Target = dyn DiskFile;

    fn deref(&self) -> &Self::Target {
        &*self.file
    }
}
