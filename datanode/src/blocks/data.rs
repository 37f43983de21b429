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
pub(crate) struct ReplicaData(Box<dyn DiskFile>);

impl ReplicaData {
    /// Opens an existing data file.
    pub(crate) fn open(volume: &Volume, path: &Path, mode: OpenMode) -> io::Result<Self> {
        volume.disk().open(path, mode).map(Self)
    }

    /// Creates an empty data file, and replaces any file at `path`.
    pub(crate) fn create(volume: &Volume, path: &Path) -> io::Result<Self> {
        create_replacing(volume, path).map(Self)
    }

    /// Wraps the read-only bytes of a replica that has no data file.
    pub(crate) fn in_memory(bytes: Vec<u8>) -> Self {
        Self(Box::new(MemoryFile(bytes)))
    }

    /// Returns the read-only bytes of a block of `length` bytes, whose groups are in these `slots` of this file.
    pub(crate) fn layered(self, slots: Vec<u32>, length: u64) -> Self {
        Self(Box::new(LayeredFile { file: self.0, slots, length }))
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
        &*self.0
    }
}
