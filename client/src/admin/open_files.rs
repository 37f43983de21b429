//! The files that are being written: their part of the cluster's status, and lease recovery.

use std::time::Duration;

use doldam_proto::id::NodeId;
use doldam_proto::wire;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::client::{Client, parse};
use crate::error::ClientError;

/// How often a lease recovery is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A file that keeps a datanode or a data directory from leaving service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BlockingFile {
    /// The datanode's id.
    pub node: NodeId,
    /// The draining data directory; `None` if the whole datanode is leaving.
    pub directory: Option<String>,
    /// Path of the file.
    pub path: String,
    /// The client that is writing the file; `None` if the file is closed.
    pub writer: Option<String>,
}

impl From<wire::BlockingFile> for BlockingFile {
    fn from(file: wire::BlockingFile) -> Self {
        let set = |text: String| Some(text).filter(|text| !text.is_empty());
        Self {
            node: NodeId(file.node_id),
            directory: set(file.directory),
            path: file.path,
            writer: set(file.writer),
        }
    }
}

impl Client {
    /// Takes the lease of an open file from its writer, and waits until the file is closed with at least its flushed
    /// data. The writer's next call fails. With `abort`, an upload that has flushed nothing is discarded.
    ///
    /// If the future is dropped, the recovery may continue.
    ///
    /// # Errors
    /// Fails unless the caller is a superuser, or if the file is not closed within the operation timeout.
    pub async fn recover_lease(
        &self,
        path: impl AsRef<str>,
        abort: bool,
    ) -> Result<(), ClientError> {
        let mut request = wire::RecoverLeaseRequest {
            path: parse(path.as_ref())?.to_string(),
            abort,
            inode_id: 0,
        };
        let began = Instant::now();
        loop {
            let response = self.metadata().recover_lease(request.clone()).await?;
            request.inode_id = response.recovering;
            if request.inode_id == 0 {
                return Ok(());
            }
            if began.elapsed() > self.inner.config.operation_timeout {
                let why = if response.why.is_empty() {
                    "waiting for datanodes, which `doldam admin repair` lists".to_owned()
                } else {
                    format!("stuck: {}", response.why)
                };
                return Err(ClientError::RecoveryPending { why });
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// The files that are being written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct OpenFiles {
    /// Space that is reserved for their open blocks, on all datanodes.
    pub reserved: u64,
    /// The users with the most reserved space, the largest share first.
    pub holders: Vec<SpaceHolder>,
    /// Number of files that are written to fewer live datanodes than their replication factor.
    pub under_replicated: u64,
    /// Paths of the first few under-replicated files.
    pub under_replicated_paths: Vec<String>,
    /// The first few abandoned files that lease recovery cannot close.
    pub stuck_recoveries: Vec<StuckRecovery>,
}

/// An abandoned file that lease recovery cannot close.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct StuckRecovery {
    /// Path of the file, or of a snapshot's version if the file was deleted.
    pub path: String,
    /// The cause and the next step.
    pub why: String,
}

/// A user whose open files reserve space.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SpaceHolder {
    /// The owner of the files.
    pub user: String,
    /// Space that the files reserve, on all datanodes.
    pub reserved: u64,
    /// Number of files that reserve space.
    pub files: u64,
    /// Path of the file that reserves the most.
    pub largest_path: String,
}

impl From<wire::OpenFiles> for OpenFiles {
    fn from(files: wire::OpenFiles) -> Self {
        let holder = |wire::SpaceHolder { user, reserved, files, largest_path }| SpaceHolder {
            user,
            reserved,
            files,
            largest_path,
        };
        let stuck = |wire::StuckFile { path, why, .. }| StuckRecovery { path, why };
        Self {
            reserved: files.reserved,
            holders: files.holders.into_iter().map(holder).collect(),
            under_replicated: files.under_replicated,
            under_replicated_paths: files.under_replicated_paths,
            stuck_recoveries: files.stuck.into_iter().map(stuck).collect(),
        }
    }
}
