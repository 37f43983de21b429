//! A pool of idle datanode connections, kept for reuse by later requests.
//!
//! A connection is bound to the reactor of the Tokio runtime that opened it. The pool therefore records each
//! connection's runtime, and hands the connection out only on that runtime. Several runtimes can thus share a pool, and
//! each sees only its own connections.

use std::collections::VecDeque;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::id::{ClusterId, NodeId};
use parking_lot::Mutex;
use prost::Message;
use tokio::runtime::{Handle, Id};
use tokio::time::Instant;

use crate::connection::{BlockConnection, Deadlines, StreamError};
use crate::external_address::{ExternalAddress, ExternalAddresses, verify_identity};
use crate::net::Net;

#[cfg(test)]
mod tests;

/// Limits on the idle connections that a pool keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PoolLimits {
    /// The maximum number of idle connections to one datanode on one runtime.
    pub idle_per_peer_max: usize,
    /// The maximum total number of idle connections. The one that has been idle longest is closed first.
    pub idle_max: usize,
    /// The idle time after which a connection is closed. It must be shorter than the datanodes' idle timeout, or the
    /// first request after each pause fails.
    pub idle_age_max: Duration,
}

impl Default for PoolLimits {
    fn default() -> Self {
        Self { idle_per_peer_max: 32, idle_max: 64, idle_age_max: Duration::from_mins(1) }
    }
}

/// Opens datanode connections and keeps idle ones for reuse. Clones are cheap and share the idle connections.
#[derive(Clone)]
pub struct ConnectionPool {
    shared: Arc<Shared>,
    external: Arc<ExternalAddresses>,
    /// On a secured network, the datanode whose certificate the peer must present.
    node: Option<NodeId>,
}

struct Shared {
    net: Arc<dyn Net>,
    cluster: ClusterId,
    deadlines: Deadlines,
    limits: PoolLimits,
    /// The idle connections, oldest first.
    idle: Mutex<VecDeque<Idle>>,
}

/// The check that a new connection must pass to be chosen, when both addresses of a datanode are tried concurrently.
#[derive(Clone, Copy)]
enum Check {
    Identity,
    Greeting,
}

struct Idle {
    connection: BlockConnection,
    node: Option<NodeId>,
    runtime: Id,
    since: Instant,
}

impl ConnectionPool {
    /// Creates an empty pool for the datanodes of `cluster`.
    pub fn new(
        net: Arc<dyn Net>,
        cluster: ClusterId,
        deadlines: Deadlines,
        limits: PoolLimits,
    ) -> Self {
        let idle = Mutex::new(VecDeque::new());
        let shared = Arc::new(Shared { net, cluster, deadlines, limits, idle });
        Self { shared, external: Arc::default(), node: None }
    }

    /// Returns a handle to the same pool for requests to `node`. On a secured network, its connections are verified to
    /// lead to that datanode.
    #[must_use]
    pub fn expecting(&self, node: NodeId) -> Self {
        Self { node: Some(node), ..self.clone() }
    }

    /// Also tries the external address of each datanode that has one in `external`. Callers and errors still name a
    /// datanode by its advertised address.
    #[must_use]
    pub fn with_external_addresses(self, external: Arc<ExternalAddresses>) -> Self {
        Self { external, ..self }
    }

    /// Returns a connection to the datanode at `address`: an idle one that still seems alive, or else a new one.
    ///
    /// An idle connection may turn out to be closed on first use, although the datanode is healthy. See
    /// [`is_reused`](PooledConnection::is_reused), and [`request`](Self::request), which handles this case.
    ///
    /// # Errors
    /// Fails if no connection can be established.
    pub async fn get(&self, address: &str) -> Result<PooledConnection, StreamError> {
        match self.take_idle(address) {
            Some(connection) => Ok(self.lend(connection, true)),
            None => self.get_fresh(address).await,
        }
    }

    /// Opens a new connection instead of reusing an idle one.
    ///
    /// # Errors
    /// Fails if no connection can be established.
    pub async fn get_fresh(&self, address: &str) -> Result<PooledConnection, StreamError> {
        let Shared { net, cluster, deadlines, .. } = &*self.shared;
        let connection = match self.external.get(address) {
            None => {
                BlockConnection::connect_as(
                    &**net, address, address, self.node, *cluster, *deadlines,
                )
                .await?
            }
            Some(external) => Box::pin(self.race(address, &external, Check::Identity)).await?,
        };
        Ok(self.lend(connection, false))
    }

    /// Connects to the datanode at `address` and waits for its handshake, which it sends even while its disks hang.
    ///
    /// # Errors
    /// Fails if no connection can be established, or the handshake times out or is invalid.
    pub async fn ping(&self, address: &str) -> Result<(), StreamError> {
        match self.external.get(address) {
            None => self.get_fresh(address).await?.recv_greeting().await,
            Some(external) => {
                Box::pin(self.race(address, &external, Check::Greeting)).await.map(drop)
            }
        }
    }

    /// Connects to both addresses of a datanode, and returns the first connection that passes `check`.
    async fn race(
        &self,
        advertised: &str,
        external: &ExternalAddress,
        check: Check,
    ) -> Result<BlockConnection, StreamError> {
        let attempt = |address: String| self.attempt(address, advertised, external.node, check);
        let connected = self.external.race(advertised, &external.address, attempt).await;
        connected.map_err(|both| both.combine(&external.address))
    }

    async fn attempt(
        &self,
        address: String,
        advertised: &str,
        node: NodeId,
        check: Check,
    ) -> Result<BlockConnection, StreamError> {
        let Shared { net, cluster, deadlines, .. } = &*self.shared;
        let mut connection = BlockConnection::connect_as(
            &**net, &address, advertised, self.node, *cluster, *deadlines,
        )
        .await?;
        match check {
            Check::Identity => verify_identity(&mut connection, node).await?,
            Check::Greeting => connection.recv_greeting().await?,
        }
        Ok(connection)
    }

    /// Sends `request` to the datanode at `address` and receives the first message of the response.
    ///
    /// If a reused connection breaks before any response arrives, the request is sent once more on a new connection.
    /// `request` must therefore be idempotent, like a read.
    ///
    /// # Errors
    /// Fails if no connection can be established, or the request fails on a new connection.
    pub async fn request<M: Message + Default>(
        &self,
        address: &str,
        request: &impl Message,
    ) -> Result<(PooledConnection, M), StreamError> {
        let mut connection = self.get(address).await?;
        match exchange(&mut connection, request).await {
            Err(failure) if connection.is_reused() && failure.is_disconnect() => {
                tracing::debug!(peer = address, %failure, "an idle connection was dead");
                drop(connection);
                let mut connection = self.get_fresh(address).await?;
                let answer = exchange(&mut connection, request).await?;
                Ok((connection, answer))
            }
            answer => Ok((connection, answer?)),
        }
    }

    /// Like [`PooledConnection::put_back`], for a connection that was extracted with [`PooledConnection::into_inner`].
    pub fn put_back(&self, connection: BlockConnection) {
        if connection.is_reusable() {
            self.shared.put_back(connection, self.node);
        }
    }

    /// Returns the current number of idle connections.
    pub fn idle_count(&self) -> usize {
        self.shared.idle.lock().len()
    }

    /// Closes all idle connections to `address`. Call this when that datanode is known to be down.
    pub fn forget(&self, address: &str) {
        self.shared.idle.lock().retain(|idle| idle.connection.peer() != address);
    }

    fn lend(&self, connection: BlockConnection, reused: bool) -> PooledConnection {
        PooledConnection { connection, reused, node: self.node, pool: Arc::clone(&self.shared) }
    }

    /// Takes the most recently used idle connection to `address`. It is the most likely to be alive, and surplus older
    /// ones can then expire.
    fn take_idle(&self, address: &str) -> Option<BlockConnection> {
        let runtime = Handle::current().id();
        let mut idle = self.shared.idle.lock();
        self.shared.drop_expired(&mut idle);
        loop {
            let fits = |idle: &Idle| {
                (idle.runtime, idle.node) == (runtime, self.node)
                    && idle.connection.peer() == address
            };
            let last = idle.iter().rposition(fits)?;
            let mut found = idle.remove(last)?;
            if !found.connection.is_stale() {
                return Some(found.connection);
            }
        }
    }
}

impl Shared {
    fn drop_expired(&self, idle: &mut VecDeque<Idle>) {
        while idle.front().is_some_and(|idle| idle.since.elapsed() >= self.limits.idle_age_max) {
            idle.pop_front();
        }
    }

    fn put_back(&self, connection: BlockConnection, node: Option<NodeId>) {
        let (runtime, since) = (Handle::current().id(), Instant::now());
        let mut idle = self.idle.lock();
        self.drop_expired(&mut idle);
        let same =
            |idle: &&Idle| idle.runtime == runtime && idle.connection.peer() == connection.peer();
        if idle.iter().filter(same).count() >= self.limits.idle_per_peer_max {
            return;
        }
        idle.push_back(Idle { connection, node, runtime, since });
        if idle.len() > self.limits.idle_max {
            idle.pop_front();
        }
    }
}

impl fmt::Debug for ConnectionPool {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ConnectionPool").field("idle", &self.idle_count()).finish()
    }
}

async fn exchange<M: Message + Default>(
    connection: &mut BlockConnection,
    request: &impl Message,
) -> Result<M, StreamError> {
    connection.send_message(request).await?;
    connection.recv_message().await
}

/// A connection borrowed from the pool. Dropping it closes the connection instead of returning it.
pub struct PooledConnection {
    connection: BlockConnection,
    reused: bool,
    node: Option<NodeId>,
    pool: Arc<Shared>,
}

impl PooledConnection {
    /// Returns whether this connection was used before. If a reused connection fails without any response, the datanode
    /// may have closed it while it was idle. Retry on [a fresh one](ConnectionPool::get_fresh) before treating the
    /// datanode as failed.
    pub fn is_reused(&self) -> bool {
        self.reused
    }

    /// Returns the connection to the pool. Call this after a request has completed. If the connection has buffered
    /// bytes or has failed, it is closed instead.
    ///
    /// Must be called on the runtime on which the connection was obtained.
    pub fn put_back(self) {
        if self.connection.is_reusable() {
            self.pool.put_back(self.connection, self.node);
        }
    }

    /// Extracts the connection, for example to split it. [`ConnectionPool::put_back`] returns it to the pool.
    pub fn into_inner(self) -> BlockConnection {
        self.connection
    }
}

impl Deref for PooledConnection {
    type Target = BlockConnection;

    fn deref(&self) -> &BlockConnection {
        &self.connection
    }
}

impl DerefMut for PooledConnection {
    fn deref_mut(&mut self) -> &mut BlockConnection {
        &mut self.connection
    }
}

impl fmt::Debug for PooledConnection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = formatter.debug_struct("PooledConnection");
        debug.field("peer", &self.peer()).field("reused", &self.reused).finish_non_exhaustive()
    }
}
