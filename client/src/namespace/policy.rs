//! Quotas of directories, and what files below them are created with.

use crate::client::{Client, parse};
use crate::error::ClientError;

/// What to change of a directory's [`DirectoryPolicy`](crate::DirectoryPolicy): `None` leaves it as it is, 0 takes it
/// away.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PolicyChange {
    /// Most files, directories and unfinished writes below it.
    pub names_quota: Option<u64>,
    /// Most bytes below it, all wanted replicas counted.
    pub space_quota: Option<u64>,
    /// Replicas of a new file whose creator does not choose.
    pub replication: Option<u32>,
    /// Block size of a new file whose creator does not choose.
    pub block_bytes: Option<u64>,
}

impl Client {
    /// Sets quotas and defaults of the directory at `path`, for all that is below it. A quota may be less than what is
    /// used: then nothing more fits until there is less.
    ///
    /// If the future is dropped half-way, it is open whether this was done; doing it again does no harm.
    ///
    /// # Errors
    /// If nothing or a file is there, or a value is out of range.
    pub async fn set_policy(
        &self,
        path: impl AsRef<str>,
        change: PolicyChange,
    ) -> Result<(), ClientError> {
        self.metadata().set_policy(&parse(path.as_ref())?, change).await
    }
}
