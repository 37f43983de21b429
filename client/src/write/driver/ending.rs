//! The ways to end a write: completing the file, concatenating it to another, or aborting.

use doldam_proto::block::BlockCommit;
use doldam_proto::file::FileStatus;

use super::OpenWrite;
use crate::error::{ClientError, NodeFailure};

impl OpenWrite {
    /// Fails if block `index` has fewer `replicas` than the client's minimum.
    pub(crate) fn check_replicas(&self, index: u32, replicas: usize) -> Result<(), ClientError> {
        let min = self.inner.config.min_replication;
        if replicas >= min as usize {
            return Ok(());
        }
        let cause =
            format!("the minimum replication is {min}, but the block can reach only {replicas}");
        let tried = vec![NodeFailure::new(None, cause, false)];
        Err(ClientError::BlockUnwritable { path: self.path.to_string(), index, tried })
    }

    /// Completes the file with `length` bytes, which makes it visible. The outcome is unknown until the namenode
    /// responds.
    pub(crate) async fn complete(
        &mut self,
        length: u64,
        commits: Vec<BlockCommit>,
    ) -> Result<(FileStatus, u32), ClientError> {
        self.settled = true;
        let (object, update) = (self.object_end.as_deref(), self.update.take());
        let completed =
            self.inner.metadata.complete(self.inode, length, commits, object, update, &self.trace);
        completed.await.inspect_err(|error| self.settled = error.refusal().is_none())
    }

    /// Appends the written blocks to `target`, giving it `length` bytes, and deletes `sources`. The outcome is unknown
    /// until the namenode responds.
    pub(crate) async fn concat(
        &mut self,
        target: &FileStatus,
        sources: &[FileStatus],
        length: u64,
        commits: Vec<BlockCommit>,
    ) -> Result<(FileStatus, u32), ClientError> {
        self.settled = true;
        let metadata = &self.inner.metadata;
        let joined = metadata.concat(self.inode, target, sources, length, commits, &self.trace);
        joined.await.inspect_err(|error| self.settled = error.refusal().is_none())
    }

    /// Aborts the write after an error, unless it may already have been completed.
    pub(crate) async fn give_up(self) {
        if !self.settled
            && let Err(error) = self.abandon().await
        {
            tracing::debug!(%error, "cannot abort an unfinished write; it ends when its lease expires");
        }
    }
}
