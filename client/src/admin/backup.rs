//! Downloads a backup of the namenode's metadata.

use bytes::Bytes;
use futures::{Stream, TryStreamExt};

use crate::client::Client;
use crate::error::ClientError;

/// One chunk of a backup file.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupPart {
    /// The bytes of this chunk.
    pub data: Bytes,
    /// An estimate of the whole file's size, which improves with each part.
    pub estimated_bytes: u64,
}

impl Client {
    /// Starts a consistent backup of the metadata. It contains every change that was acknowledged before this call.
    ///
    /// The parts, concatenated, are the backup file. A namenode that stops may end the stream early without an error,
    /// so verify the file before relying on it: `doldam admin verify FILE` detects a truncated backup.
    ///
    /// # Errors
    /// Fails if the user is not a superuser, another backup is running, or no namenode responds.
    pub async fn backup(
        &self,
    ) -> Result<impl Stream<Item = Result<BackupPart, ClientError>> + Send + use<>, ClientError>
    {
        let parts = self.metadata().backup().await?;
        Ok(parts
            .map_ok(|part| BackupPart { data: part.data, estimated_bytes: part.estimated_bytes }))
    }
}
