//! Files that fit into memory, in one call.

use bytes::Bytes;

use crate::client::Client;
use crate::error::ClientError;
use crate::write::create::WriteOptions;
use crate::write::writer::WriteReport;

impl Client {
    /// All bytes of the file at `path`, verified. For files that fit into memory; [`open`](Self::open) reads others.
    /// Cancel-safe.
    ///
    /// # Errors
    /// If nothing or a directory is there, or no replica of a block can be read.
    pub async fn read(&self, path: impl AsRef<str>) -> Result<Bytes, ClientError> {
        self.open(path).await?.read_at(0, usize::MAX).await
    }

    /// Stores `content` at `path`, in the place of the file that is there, if one is: readers see the old one or the
    /// new one, whole. [`create`](Self::create) has options, and takes what does not fit into memory.
    ///
    /// If the future is dropped half-way the write is given up in the background; only if that happens at its last step
    /// it is open whether the file becomes visible, whole.
    ///
    /// # Errors
    /// If the directory is missing, a directory is at `path`, another client writes there, or no datanodes take the
    /// blocks.
    pub async fn write(
        &self,
        path: impl AsRef<str>,
        content: impl AsRef<[u8]>,
    ) -> Result<WriteReport, ClientError> {
        let content = content.as_ref();
        let options = WriteOptions { overwrite: true, ..WriteOptions::default() };
        if content.is_empty() {
            return self.create_empty(path, options).await;
        }
        let mut file = self.create(path).options(options).open().await?;
        file.write_chunk(content).await?;
        file.close().await
    }
}
