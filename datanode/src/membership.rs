//! The datanode's place in its cluster: its ids, its session with the leader and its connections to other datanodes.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use doldam_proto::id::{ClusterId, NodeId, NodeUuid};
use doldam_runtime::connection::Deadlines;
use doldam_runtime::descriptors::Budget;
use doldam_runtime::grpc::Channel;
use doldam_runtime::net::Net;
use doldam_runtime::pool::ConnectionPool;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::descriptor_limits::pool_limits;

/// A datanode's identity and registration state. The UUID is fixed at its first start. It learns its cluster id when it
/// first registers, and its short node id when it registers after each start.
pub(crate) struct Membership {
    /// The datanode's permanent UUID.
    pub(crate) uuid: NodeUuid,
    /// The address that clients and other datanodes connect to.
    pub(crate) address: String,
    joined: OnceLock<Joined>,
    node_id: AtomicU32,
    connected: AtomicBool,
    confirmed: AtomicBool,
    /// The number of the latest session with a namenode, and its connection while it lasts.
    session: Mutex<(u64, Option<Channel>)>,
    changed: Notify,
}

struct Joined {
    cluster: ClusterId,
    plain: ConnectionPool,
    secure: ConnectionPool,
}

impl Membership {
    /// Creates the state of a datanode that has not registered since it started.
    pub(crate) fn new(uuid: NodeUuid, address: String) -> Self {
        Self {
            uuid,
            address,
            joined: OnceLock::new(),
            node_id: AtomicU32::new(0),
            connected: AtomicBool::new(false),
            confirmed: AtomicBool::new(false),
            session: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Records that the datanode belongs to `cluster`, and creates its connection pools. Later calls have no effect.
    pub(crate) fn join(
        &self,
        cluster: ClusterId,
        plain: &Arc<dyn Net>,
        secure: &Arc<dyn Net>,
        deadlines: Deadlines,
    ) {
        self.joined.get_or_init(|| {
            let limits = pool_limits(Budget::of_server());
            let [plain, secure] = [plain, secure]
                .map(|net| ConnectionPool::new(Arc::clone(net), cluster, deadlines, limits));
            Joined { cluster, plain, secure }
        });
        self.changed.notify_waiters();
    }

    /// Records the short node id that the namenode assigned.
    pub(crate) fn register(&self, id: NodeId) {
        self.node_id.store(id.0, Ordering::Release);
        self.changed.notify_waiters();
    }

    /// Records whether the heartbeat stream to the namenode is up.
    pub(crate) fn set_connected(&self, connected: bool) {
        self.connected.store(connected, Ordering::Release);
    }

    /// Returns whether the heartbeat stream to the namenode is up.
    pub(crate) fn is_connected(&self) -> bool {
        self.connected.load(Ordering::Acquire)
    }

    /// Records that a namenode has counted this datanode's replicas.
    pub(crate) fn confirm(&self) {
        self.confirmed.store(true, Ordering::Release);
    }

    /// Returns whether a namenode has counted the replicas since the datanode started.
    pub(crate) fn was_confirmed(&self) -> bool {
        self.confirmed.load(Ordering::Acquire)
    }

    /// Starts or ends a session with the leader.
    pub(crate) fn set_leader(&self, channel: Option<Channel>) {
        let mut session = self.session.lock();
        *session = (session.0 + 1, channel);
        drop(session);
        self.changed.notify_waiters();
    }

    /// Waits for a session with the leader, and returns its number and its connection. Cancel-safe.
    pub(crate) async fn leader(&self) -> (u64, Channel) {
        let current = |this: &Self| {
            let (number, channel) = this.session.lock().clone();
            Some((number, channel?))
        };
        self.until(current).await
    }

    /// Waits until the session `number` has ended. Cancel-safe.
    pub(crate) async fn left(&self, number: u64) {
        self.until(|this| (this.session.lock().0 != number).then_some(())).await;
    }

    /// Returns the datanode's cluster id, if it has joined a cluster.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.joined.get().map(|joined| joined.cluster)
    }

    /// Returns the pool of TLS or plain connections to other datanodes, or `None` before joining a cluster.
    pub(crate) fn pool(&self, is_secure: bool) -> Option<&ConnectionPool> {
        self.joined.get().map(|joined| if is_secure { &joined.secure } else { &joined.plain })
    }

    /// Returns the short node id, if the datanode has registered since it started.
    pub(crate) fn node_id(&self) -> Option<NodeId> {
        let id = self.node_id.load(Ordering::Acquire);
        (id != 0).then_some(NodeId(id))
    }

    /// Waits until the node belongs to a cluster. Cancel-safe.
    pub(crate) async fn joined(&self) -> ClusterId {
        self.until(Self::cluster).await
    }

    /// Waits until the node has registered. Cancel-safe.
    pub(crate) async fn registered(&self) -> NodeId {
        self.until(Self::node_id).await
    }

    async fn until<T>(&self, known: impl Fn(&Self) -> Option<T>) -> T {
        loop {
            let mut changed = std::pin::pin!(self.changed.notified());
            changed.as_mut().enable(); // Subscribe before checking, so that no change is missed.
            if let Some(found) = known(self) {
                return found;
            }
            changed.await;
        }
    }
}
