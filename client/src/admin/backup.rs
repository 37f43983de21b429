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

/// The state of the metadata's automatic backups.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct BackupReport {
    /// Whether the leader backs up to the datanodes.
    pub on_datanodes: bool,
    /// Whether the leader backs up to its `backup_dir`.
    pub in_directory: bool,
    /// When the newest backup on the datanodes was taken, in milliseconds since the Unix epoch; `None` if unknown.
    pub created_ms: Option<u64>,
    /// The number of datanodes that hold that backup.
    pub copies: u32,
    /// Why the backups to the datanodes fail; `None` if they succeed.
    pub failure: Option<String>,
}

impl From<doldam_proto::wire::BackupReport> for BackupReport {
    fn from(report: doldam_proto::wire::BackupReport) -> Self {
        Self {
            on_datanodes: report.on_datanodes,
            in_directory: report.in_directory,
            created_ms: Some(report.created_ms).filter(|created_ms| *created_ms > 0),
            copies: report.copies,
            failure: Some(report.failure).filter(|why| !why.is_empty()),
        }
    }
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
