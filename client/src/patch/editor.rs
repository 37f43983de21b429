//! [`FileEditor`], which reads and writes a file at any offset.

use std::path::PathBuf;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::file::FileStatus;
use doldam_proto::permissions::Access;

use super::Patch;
use crate::client::{Client, parse};
use crate::error::ClientError;
use crate::read::reader::FileReader;

/// A builder for changing a file in place. See [`Client::edit`].
#[derive(Debug, Clone)]
#[must_use = "nothing is opened before `open`"]
pub struct EditOptions {
    client: Client,
    path: String,
    staging_dir: PathBuf,
    staging_limit: u64,
}

/// A file that is open for reading and writing at any offset.
///
/// Changes are staged on the local disk. **They take effect with [`commit`](Self::commit)**, all at once, and are lost
/// if the editor is dropped before. It holds no lease. If another client changes the file, the next commit fails.
#[derive(Debug)]
pub struct FileEditor {
    options: EditOptions,
    /// The committed file that `patch` changes.
    status: FileStatus,
    /// It is opened again after each commit, when it is first needed.
    reader: Option<FileReader>,
    patch: Patch,
    /// Whether a change of `patch` has failed or was cancelled.
    is_broken: bool,
}

impl Client {
    /// Returns a builder that opens an existing file for random writes.
    ///
    /// ```no_run
    /// # async fn example(client: doldam_client::Client) -> Result<(), doldam_client::ClientError> {
    /// let mut file = client.edit("/images/disk.img").open().await?;
    /// file.write_at(510, &b"\x55\xaa"[..]).await?;
    /// file.commit().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn edit(&self, path: impl AsRef<str>) -> EditOptions {
        let (client, path) = (self.clone(), path.as_ref().to_owned());
        EditOptions { client, path, staging_dir: std::env::temp_dir(), staging_limit: 1 << 30 }
    }
}

impl EditOptions {
    /// Sets the local directory for uncommitted changes. The default is the system's temporary directory.
    pub fn staging_dir(mut self, directory: impl Into<PathBuf>) -> Self {
        self.staging_dir = directory.into();
        self
    }

    /// Sets the size of uncommitted changes at which a write commits them first. Default 1 GiB.
    pub fn staging_limit(mut self, bytes: u64) -> Self {
        self.staging_limit = bytes;
        self
    }

    /// Opens the file. Cancel-safe.
    ///
    /// # Errors
    /// Fails like [`Client::open`], unless the user may write the file, or if the staging directory is unusable.
    pub async fn open(self) -> Result<FileEditor, ClientError> {
        let reader = self.client.open(&self.path).await?;
        self.client.metadata().stat(&parse(&self.path)?, Some(Access::Write)).await?;
        let status = reader.status().clone();
        let patch = Patch::new(&self.staging_dir, status.length).await?;
        Ok(FileEditor { options: self, status, reader: Some(reader), patch, is_broken: false })
    }
}

impl FileEditor {
    /// Returns the status of the file as it was opened or last committed.
    pub fn status(&self) -> &FileStatus {
        &self.status
    }

    /// Returns the length of the file with all changes.
    pub fn length(&self) -> u64 {
        self.patch.length()
    }

    /// Returns whether there is anything to commit.
    pub fn has_changes(&self) -> bool {
        self.is_broken || self.patch.has_changes()
    }

    /// Reads `length` bytes at `offset`, or fewer at the end of the file. They include all changes. Cancel-safe.
    ///
    /// # Errors
    /// Fails like [`FileReader::read_at`], or if the local disk does.
    pub async fn read_at(&mut self, offset: u64, length: usize) -> Result<Bytes, ClientError> {
        self.check_intact()?;
        let range = offset..offset.saturating_add(length as u64).min(self.length()).max(offset);
        let needed = self.patch.needs(range.clone());
        let mut old = Bytes::new();
        if !needed.is_empty() {
            let reader = reader(&mut self.reader, &self.options, &self.status).await?;
            old = reader.read_at(needed.start, (needed.end - needed.start) as usize).await?;
        }
        self.patch.read(range, old).await
    }

    /// Writes `bytes` at `offset`. A gap after the end of the file reads as zeros.
    ///
    /// # Errors
    /// Fails if the local disk does, or an early [commit](Self::commit). After a local failure, or if the future is
    /// dropped, all further calls fail.
    pub async fn write_at(
        &mut self,
        offset: u64,
        bytes: impl Into<Bytes>,
    ) -> Result<(), ClientError> {
        self.check_intact()?;
        if self.patch.staged_bytes() >= self.options.staging_limit {
            self.commit().await?;
        }
        self.is_broken = true;
        let written = self.patch.write_at(offset, bytes.into()).await;
        self.is_broken = matches!(written, Err(ClientError::Local { .. }));
        written
    }

    /// Truncates the file, or extends it with zeros.
    ///
    /// # Errors
    /// Fails if `length` exceeds 2⁶³.
    pub fn set_length(&mut self, length: u64) -> Result<(), ClientError> {
        self.check_intact()?;
        self.patch.set_length(length)
    }

    /// Makes all changes durable and visible in one step, and returns the file's status. If the future is dropped,
    /// they may still take effect.
    ///
    /// # Errors
    /// Fails with [`FsError::FileChanged`] if another client has changed the file. After any failure the editor keeps
    /// its changes, and the call can be repeated.
    pub async fn commit(&mut self) -> Result<&FileStatus, ClientError> {
        self.check_intact()?;
        if self.patch.has_changes() {
            let EditOptions { client, path, .. } = &self.options;
            let base = reader(&mut self.reader, &self.options, &self.status).await?;
            let write = client.begin_patch(path, base, &self.patch).await?;
            self.status = write.commit(&mut self.patch).await?.status;
            self.reader = None;
        }
        Ok(&self.status)
    }

    fn check_intact(&self) -> Result<(), ClientError> {
        if self.is_broken { Err(ClientError::Stopped { operation: "write" }) } else { Ok(()) }
    }
}

/// Returns a reader of the committed file `status`, and keeps it in `slot`.
async fn reader<'r>(
    slot: &'r mut Option<FileReader>,
    options: &EditOptions,
    status: &FileStatus,
) -> Result<&'r FileReader, ClientError> {
    let reader = match slot.take() {
        Some(reader) => reader,
        None => options.client.open_tracked(&options.path, Some(status.inode)).await?,
    };
    if (reader.status().inode, reader.status().digest) != (status.inode, status.digest) {
        return Err(FsError::FileChanged { path: options.path.clone() }.into());
    }
    Ok(slot.insert(reader))
}
