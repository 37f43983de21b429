//! The files in which a server keeps its keys: one message and its BLAKE3 checksum, with mode 0600. The calls block.

use std::io;
use std::path::{Path, PathBuf};

use prost::Message;

use crate::disk::{Disk, create_dir_durably, read_file_bounded, write_private_file};

/// The subdirectory of a server's directory that holds its key files.
pub const DIRECTORY: &str = "security";
const FILE_BYTES_MAX: u64 = 1 << 20;

/// An error from reading or writing a key file.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {}", path.display())]
pub struct FileError {
    /// The operation that failed: "read" or "write".
    pub action: &'static str,
    /// The path of the key file.
    pub path: PathBuf,
    /// The underlying I/O error.
    pub source: io::Error,
}

impl FileError {
    /// Returns a closure that wraps an I/O error from `action` on `path`.
    pub fn of(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self { action, path: path.to_owned(), source }
    }
}

/// Returns the contents of a key file with `message`.
pub fn encode(message: &impl Message) -> Vec<u8> {
    let mut bytes = message.encode_to_vec();
    bytes.extend_from_slice(blake3::hash(&bytes).as_bytes());
    bytes
}

/// Parses the contents of a key file. Returns `None` if they are damaged.
pub fn decode<M: Message + Default>(bytes: &[u8]) -> Option<M> {
    bytes
        .split_last_chunk::<32>()
        .filter(|(content, checksum)| blake3::hash(content) == **checksum)
        .and_then(|(content, _)| M::decode(content).ok())
}

/// Reads a key file and verifies its checksum. Returns `None` if the file does not exist.
///
/// # Errors
/// Fails if the file cannot be read or is damaged.
pub fn read<M: Message + Default>(disk: &dyn Disk, path: &Path) -> Result<Option<M>, FileError> {
    let bytes = match read_file_bounded(disk, path, FILE_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(FileError::of("read", path))?,
    };
    let message = decode::<M>(&bytes);
    let damaged = io::Error::new(io::ErrorKind::InvalidData, "checksum mismatch: it is damaged");
    message.map(Some).ok_or_else(|| FileError::of("read", path)(damaged))
}

/// Like [`read`], for a file that must exist.
///
/// # Errors
/// Fails if the file is missing, cannot be read or is damaged.
pub fn read_existing<M: Message + Default>(disk: &dyn Disk, path: &Path) -> Result<M, FileError> {
    read(disk, path)?.ok_or_else(|| FileError::of("read", path)(io::ErrorKind::NotFound.into()))
}

/// Atomically replaces a key file, and creates its directory if necessary.
///
/// # Errors
/// Fails if a disk operation fails.
pub fn write(disk: &dyn Disk, path: &Path, message: &impl Message) -> Result<(), FileError> {
    let bytes = encode(message);
    let directory = path.parent().map_or(Ok(()), |parent| create_dir_durably(disk, parent));
    directory
        .and_then(|()| write_private_file(disk, path, &bytes))
        .map_err(FileError::of("write", path))
}
