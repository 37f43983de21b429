//! Advisory locks on files, as the mount needs them.

use doldam_proto::id::InodeId;
pub use doldam_proto::lock::LockRange;
use doldam_proto::wire::LockFence;

use crate::client::Client;
use crate::error::ClientError;
use crate::metadata::Lease;

/// The locks that a client holds on one file. If it is dropped with any, they last until its lease expires.
#[derive(Debug)]
pub struct FileLocks {
    client: Client,
    inode: InodeId,
    /// Present while locks are held.
    lease: Option<Lease>,
}

/// A condition for a client's changes: that a holder has not lost its locks.
#[derive(Debug, Clone)]
pub struct Fence(LockFence);

impl FileLocks {
    /// Starts without locks. `client` must have its [own lease](Client::with_own_lease).
    pub fn new(client: Client, inode: InodeId) -> Self {
        Self { client, inode, lease: None }
    }

    /// Replaces the locks with `ranges`, or changes nothing and returns another client's lock that prevents it.
    ///
    /// # Errors
    /// Fails with [`LeaseLost`](crate::FsError::LeaseLost) if the locks were lost, and if a limit is exceeded.
    pub async fn set(&mut self, ranges: Vec<LockRange>) -> Result<Option<LockRange>, ClientError> {
        let (metadata, is_empty) = (&self.client.inner().metadata, ranges.is_empty());
        let conflict = metadata.set_locks(self.inode, ranges, self.lease.is_some()).await?;
        if is_empty {
            self.lease = None;
        } else if conflict.is_none() && self.lease.is_none() {
            self.lease = Some(Lease::hold(metadata));
        }
        Ok(conflict)
    }

    /// Returns a future for another client's lock that excludes `range`. With `wait`, it waits for up to a second for
    /// its release.
    pub fn test(
        &self,
        range: LockRange,
        wait: bool,
    ) -> impl Future<Output = Result<Option<LockRange>, ClientError>> + use<> {
        let (client, inode) = (self.client.clone(), self.inode);
        async move { client.metadata().test_lock(inode, range, wait).await }
    }

    /// Returns the condition that these locks are still held, unless there are none.
    pub fn fence(&self) -> Option<Fence> {
        self.lease.as_ref().map(|_| Fence(self.client.metadata().fence(self.inode)))
    }

    /// Returns the client for reuse, unless it holds locks.
    pub fn into_idle(self) -> Option<Client> {
        self.lease.is_none().then_some(self.client)
    }
}

impl Client {
    /// Makes all further changes of this client and its clones fail unless `fence` holds.
    #[doc(hidden)]
    pub fn set_fence(&self, fence: Option<Fence>) {
        self.metadata().set_fence(fence.map(|fence| fence.0));
    }
}
