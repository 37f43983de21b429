//! Content summaries and directory policies: quotas, and default settings for new files.

use doldam_proto::file::FileStatus;

use crate::client::{Client, parse};
use crate::error::ClientError;

/// A change to a directory's [`DirectoryPolicy`](crate::DirectoryPolicy). For each field, `None` keeps the current
/// value and 0 clears it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PolicyChange {
    /// The name quota: the maximum number of files, directories and unfinished writes under the directory.
    pub names_quota: Option<u64>,
    /// The space quota: the maximum number of bytes under the directory, counting each file times its replication
    /// factor.
    pub space_quota: Option<u64>,
    /// The default replication factor of new files.
    pub replication: Option<u32>,
    /// The default block size of new files.
    pub block_bytes: Option<u64>,
}

impl Client {
    /// Like [`stat`](Self::stat), but a directory's status always has its content summary. A secured cluster may have
    /// to traverse the tree for that. Cancel-safe.
    ///
    /// # Errors
    /// Fails like `stat`. On a secured cluster, also fails if the caller may not list a directory in the tree.
    pub async fn summarize(&self, path: impl AsRef<str>) -> Result<FileStatus, ClientError> {
        self.metadata().summarize(&parse(path.as_ref())?).await
    }

    /// Sets the quotas and file defaults of the directory at `path`, which apply to its whole subtree.
    ///
    /// A quota may be set below the current usage. Operations that would increase the usage then fail until it drops
    /// below the quota.
    ///
    /// The call is idempotent: repeat it if the future was dropped.
    ///
    /// # Errors
    /// Fails if the path does not exist or is a file, or if a value is out of range.
    pub async fn set_policy(
        &self,
        path: impl AsRef<str>,
        change: PolicyChange,
    ) -> Result<(), ClientError> {
        self.metadata().set_policy(&parse(path.as_ref())?, change).await
    }
}
