//! Reads or writes a whole file in one call, for files that fit in memory.

use bytes::Bytes;

use crate::client::Client;
use crate::error::ClientError;
use crate::write::writer::WriteReport;

impl Client {
    /// Reads and verifies the whole file at `path`. For files that do not fit in memory, use [`open`](Self::open).
    /// Cancel-safe.
    ///
    /// # Errors
    /// Fails if the path does not exist or is a directory, or if no replica of a block can be read.
    pub async fn read(&self, path: impl AsRef<str>) -> Result<Bytes, ClientError> {
        self.open(path).await?.read_at(0, usize::MAX).await
    }

    /// Writes `content` to `path`, atomically replacing any existing file: readers see either the complete old file or
    /// the complete new one.
    ///
    /// Use [`create`](Self::create) to set options, or to write data that does not fit in memory.
    ///
    /// If the future is dropped, the write is aborted in the background. Only if the file was already being completed
    /// may it still become visible, with its whole content.
    ///
    /// # Errors
    /// Fails if the parent directory does not exist, `path` is a directory, another client is writing it, or no
    /// datanodes accept the blocks.
    pub async fn write(
        &self,
        path: impl AsRef<str>,
        content: impl AsRef<[u8]>,
    ) -> Result<WriteReport, ClientError> {
        self.create(path).overwrite(true).write(content).await
    }
}
