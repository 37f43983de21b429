//! The calls that take, release and await advisory locks.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::id::{ClientId, InodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{self, Caller, ExpireLeaseCommand, LockRange};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use crate::callers::own_client_id;
use crate::control::shared_state::ClusterState;
use crate::driver::Driver;
use crate::engine::namespace::access;
use crate::engine::namespace::locks::{Conflict, conflict};
use crate::rpc::{Leader, check_text, request_of};

/// The longest time that one call waits. Its client then asks again, so a waiter that is gone costs nothing.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The number of queues. The waiters of several files share one.
const QUEUES: usize = 256;

pub(in crate::rpc) struct Locks {
    driver: Driver,
    cluster_state: Arc<ClusterState>,
    released: Box<[Notify]>,
}

impl Locks {
    pub(super) fn new(leader: &Leader) -> Self {
        Self {
            driver: leader.driver.clone(),
            cluster_state: Arc::clone(&leader.cluster_state),
            released: (0..QUEUES).map(|_| Notify::new()).collect(),
        }
    }

    pub(super) async fn set_locks(
        &self,
        caller: Caller,
        request: wire::SetLocksRequest,
    ) -> Result<wire::SetLocksResponse, FsError> {
        let (asked, client) = request_of(caller, request.request)?;
        let command = request.command.unwrap_or_default();
        check_text("holder", &command.holder)?;
        let inode = InodeId(command.inode_id);
        loop {
            self.cluster_state.leases().renew(client, self.cluster_state.now());
            match self.driver.propose(Some(asked.clone()), Change::SetLocks(command.clone())).await
            {
                Err(FsError::LeaseHeld { .. }) => {}
                outcome => break outcome.map(drop)?,
            }
            if let Some(range) = self.live_conflict(inode, client, &command.ranges).await? {
                return Ok(wire::SetLocksResponse { conflict: Some(range) });
            }
        }
        self.queue_of(inode).notify_waiters();
        Ok(wire::SetLocksResponse { conflict: None })
    }

    pub(super) async fn test_lock(
        &self,
        caller: Caller,
        request: wire::TestLockRequest,
    ) -> Result<wire::TestLockResponse, FsError> {
        let inode = InodeId(request.inode_id);
        let client = ClientId::from_slice(&own_client_id(&caller, &request.client_id));
        let client = client.unwrap_or(ClientId([0; 16]));
        self.driver.read(|tables| access::check_lock(tables, &caller, inode)).await?;
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            let released = self.queue_of(inode).notified();
            let conflict = self.live_conflict(inode, client, request.range.as_slice()).await?;
            if conflict.is_none() || !request.wait || timeout_at(deadline, released).await.is_err()
            {
                return Ok(wire::TestLockResponse { conflict });
            }
        }
    }

    fn queue_of(&self, inode: InodeId) -> &Notify {
        &self.released[inode.0 as usize % QUEUES]
    }

    /// Returns another client's lock that excludes `wanted`. Holders whose leases have passed the soft limit lose
    /// their locks instead.
    async fn live_conflict(
        &self,
        inode: InodeId,
        client: ClientId,
        wanted: &[LockRange],
    ) -> Result<Option<LockRange>, FsError> {
        loop {
            let found = self.driver.read(|tables| Ok(conflict(tables, inode, client, wanted)?));
            let Some(Conflict { client: other, holder, range }) = found.await? else {
                return Ok(None);
            };
            if !self.cluster_state.leases().soft_left(other, self.cluster_state.now()).is_zero() {
                return Ok(Some(range));
            }
            warn!(%inode, holder, "taking the locks of a client that has not renewed its lease");
            let expire = ExpireLeaseCommand { client_id: other.to_bytes() };
            self.driver.propose(None, Change::ExpireLease(expire)).await?;
        }
    }
}
