//! The namenode calls for advisory locks.

use doldam_proto::id::InodeId;
use doldam_proto::lock::LockRange;
use doldam_proto::wire;

use super::Metadata;
use super::calls::{call, change};
use crate::error::ClientError;

impl Metadata {
    /// Replaces this client's locks on a file, or returns another client's lock that prevents it.
    pub(crate) async fn set_locks(
        &self,
        inode: InodeId,
        ranges: Vec<LockRange>,
        is_held: bool,
    ) -> Result<Option<LockRange>, ClientError> {
        let (guard, trace, holder) =
            (self.requests.begin(), self.new_trace(), self.holder().into());
        let command = Some(wire::SetLocksCommand { inode_id: inode.0, ranges, holder, is_held });
        let request = wire::SetLocksRequest { request: guard.id(), command };
        Ok(change!(self.SET_LOCKS("lock", self.timeouts(), &trace, request)).await?.conflict)
    }

    /// Returns another client's lock that excludes `range`. With `wait`, it waits briefly for its release.
    pub(crate) async fn test_lock(
        &self,
        inode: InodeId,
        range: LockRange,
        wait: bool,
    ) -> Result<Option<LockRange>, ClientError> {
        let (client_id, trace) = (self.requests.client().to_bytes(), self.new_trace());
        let request =
            wire::TestLockRequest { client_id, inode_id: inode.0, range: Some(range), wait };
        Ok(call!(self.TEST_LOCK("test a lock", self.timeouts(), &trace, request)).await?.conflict)
    }

    /// Returns what identifies this client's locks on a file.
    pub(crate) fn fence(&self, inode: InodeId) -> wire::LockFence {
        wire::LockFence { inode_id: inode.0, client_id: self.requests.client().to_bytes() }
    }

    pub(crate) fn set_fence(&self, fence: Option<wire::LockFence>) {
        self.requests.set_fence(fence);
    }
}
