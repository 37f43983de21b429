//! The bytes of a replica, wherever they are stored.
//!
//! Every read of a replica's bytes, and every write to a data file, goes through a [`ReplicaData`]. Its constructors
//! are the only code that decides how the stored bytes map to those of the block.

use std::io;
use std::ops::{Deref, Range};
use std::path::Path;

use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::disk::{DiskFile, OpenMode};
use doldam_runtime::encryption::{DATA_HEADER_BYTES, EncryptedFile, HOLE};

use super::StoreError;
use super::format::sidecar::Placement;
use super::read::layered_file::LayeredFile;
use super::read::memory_file::MemoryFile;
use super::volume::Volume;
use super::write::partial::create_replacing;

/// The open data of a replica, as a file whose offsets are those of the block.
pub(crate) enum ReplicaData {
    Plain(Box<dyn DiskFile>),
    Encrypted(Box<EncryptedFile>),
    Layered(LayeredFile),
}

impl ReplicaData {
    /// Opens an existing data file.
    pub(crate) fn open(volume: &Volume, path: &Path, mode: OpenMode) -> io::Result<Self> {
        let file = volume.disk().open(path, mode)?;
        Ok(match volume.encryption.key() {
            Some(key) => Self::Encrypted(EncryptedFile::open(file, key, DATA_HEADER_BYTES)?.into()),
            None => Self::Plain(file),
        })
    }

    /// Creates an empty data file, and replaces any file at `path`.
    pub(crate) fn create(volume: &Volume, path: &Path) -> io::Result<Self> {
        let file = create_replacing(volume.disk(), path)?;
        Ok(match volume.encryption.key() {
            Some(key) => {
                Self::Encrypted(EncryptedFile::create(file, key, DATA_HEADER_BYTES).into())
            }
            None => Self::Plain(file),
        })
    }

    /// Wraps the read-only bytes of a replica that has no data file.
    pub(crate) fn in_memory(bytes: Vec<u8>) -> Self {
        Self::Plain(Box::new(MemoryFile(bytes)))
    }

    /// Returns the read-only bytes of a block of `length` bytes, whose groups have these `placements` in this file.
    pub(crate) fn layered(self, placements: &[Placement], length: u64) -> Self {
        let file: Box<dyn DiskFile> = match self {
            Self::Plain(file) => file,
            Self::Encrypted(mut file) => {
                let own = placements.iter().filter(|placement| placement.nonce != 0);
                file.add_extents(
                    own.map(|it| (u64::from(it.slot) * GROUP_BYTES, it.nonce)).collect(),
                );
                file
            }
            Self::Layered(file) => Box::new(file),
        };
        let slots = placements.iter().map(|placement| placement.slot).collect();
        Self::Layered(LayeredFile { file, slots, length })
    }

    /// Returns whether consecutive groups may be far apart on the disk.
    pub(crate) fn is_layered(&self) -> bool {
        matches!(self, Self::Layered(_))
    }

    /// Returns whether writing can continue in this file after it was reopened or truncated.
    pub(crate) fn can_resume(&self) -> bool {
        match self {
            Self::Plain(_) => true,
            Self::Encrypted(file) => file.can_resume(),
            Self::Layered(_) => false,
        }
    }

    /// Fills the new `slot` of a [layer](super::write::layer) with `bytes`, or with zeros if there are none.
    pub(crate) fn write_slot(&self, slot: u32, bytes: &[u8]) -> io::Result<Placement> {
        let offset = u64::from(slot) * GROUP_BYTES;
        let nonce = match self {
            Self::Encrypted(_) if bytes.is_empty() => HOLE,
            Self::Encrypted(file) => file.write_extent(bytes, offset)?,
            Self::Plain(_) | Self::Layered(_) => self.write_all_at(bytes, offset).map(|()| 0)?,
        };
        Ok(Placement { slot, nonce })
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
        match self {
            Self::Plain(file) => &**file,
            Self::Encrypted(file) => &**file,
            Self::Layered(file) => file,
        }
    }
}
