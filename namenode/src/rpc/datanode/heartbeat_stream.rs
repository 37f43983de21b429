//! A datanode's heartbeat stream.
//!
//! One bidirectional call carries heartbeats in and datanode commands out. A single future handles incoming heartbeats
//! and waits for outgoing commands, so no task outlives the call. When the call ends for any reason, the datanode is
//! immediately marked suspect (stale).

use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::id::NodeId;
use doldam_proto::wire::{DatanodeMessage, NamenodeMessage};
use doldam_runtime::Seams;
use futures::{Stream, stream};
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};
use tracing::{info, warn};

use super::heartbeat;
use super::restore_guard::RestoreGuard;
use super::stopping;
use crate::control::links::LinkEnd;
use crate::control::shared_state::{ClusterState, NodeMessage};
use crate::driver::Driver;
use crate::engine::cluster::Session;
use crate::metrics::{CallOutcome, Method, Metrics};
use crate::rpc::admin::disks::DiskOrders;
use crate::rpc::client::catch_up::DeferredFlushes;
use crate::rpc::client::tokens::BlockTokens;
use crate::rpc::{Leader, Parts};

/// What the heartbeat streams of all datanodes deliver to.
pub(super) struct Heartbeats {
    driver: Driver,
    cluster_state: Arc<ClusterState>,
    seams: Seams,
    metrics: Arc<Metrics>,
    stopping: CancellationToken,
    disk_orders: Arc<DiskOrders>,
    tokens: Arc<BlockTokens>,
    flushes: Arc<DeferredFlushes>,
    restore_guard: Arc<RestoreGuard>,
}

impl Heartbeats {
    pub(super) fn new(leader: &Leader, parts: &Parts) -> Self {
        Self {
            driver: leader.driver.clone(),
            cluster_state: Arc::clone(&leader.cluster_state),
            seams: leader.seams.clone(),
            metrics: Arc::clone(&leader.metrics),
            stopping: leader.stopping.clone(),
            disk_orders: Arc::clone(&leader.disk_orders),
            tokens: Arc::clone(&parts.tokens),
            flushes: Arc::clone(&parts.flushes),
            restore_guard: Arc::clone(&parts.restore_guard),
        }
    }
}

/// Processes the heartbeats in `inbound`, and returns the commands for their datanode.
pub(super) fn orders(
    shared: Arc<Heartbeats>,
    enrolled: Option<NodeId>,
    inbound: Streaming<DatanodeMessage>,
) -> impl Stream<Item = Result<NamenodeMessage, Status>> {
    let link = Link {
        shared,
        enrolled,
        inbound,
        open: None,
        knows_of_stripes: false,
        knows_of_confirmation: false,
    };
    stream::unfold(Some(link), |link| async {
        let mut link = link?;
        match link.next_orders().await {
            Ok(Some(mut orders)) => {
                link.shared.tokens.allow_copies(&mut orders);
                Some((Ok(orders), Some(link)))
            }
            Ok(None) => None,
            Err(refusal) => Some((Err(link.refuse(refusal)), None)),
        }
    })
}

/// The state of one datanode's `Heartbeat` stream.
struct Link {
    shared: Arc<Heartbeats>,
    /// The datanode whose certificate the caller presented, if any. Only that datanode may send heartbeats on this
    /// stream.
    enrolled: Option<NodeId>,
    inbound: Streaming<DatanodeMessage>,
    /// Set when the first heartbeat arrives.
    open: Option<OpenLink>,
    /// Whether the datanode was told that the cluster uses erasure coding.
    knows_of_stripes: bool,
    /// Whether it was told that its replicas count.
    knows_of_confirmation: bool,
}

struct OpenLink {
    node: NodeId,
    session: Session,
    orders: LinkEnd,
    cluster_state: Arc<ClusterState>,
}

impl OpenLink {
    fn is_confirmed(&self) -> bool {
        let cluster = self.cluster_state.cluster();
        cluster.node(self.node).is_some_and(|node| node.confirmed && node.session() == self.session)
    }
}

impl Drop for OpenLink {
    fn drop(&mut self) {
        info!(node = %self.node, "the heartbeat stream of a datanode ended");
        self.cluster_state.stream_closed(self.node, self.session);
    }
}

impl Link {
    /// Processes heartbeats until there are datanode commands to send, and returns those. Returns `None` when the
    /// stream ends.
    async fn next_orders(&mut self) -> Result<Option<NamenodeMessage>, FsError> {
        let stopping = self.shared.stopping.clone();
        loop {
            let orders = async {
                match &mut self.open {
                    Some(open) => open.orders.next().await.ok_or(open.node),
                    None => std::future::pending().await,
                }
            };
            let message = tokio::select! {
                biased;
                () = stopping.cancelled() => return Ok(None),
                orders = orders => {
                    // The command channel closes if a newer stream replaced this one, or if the datanode has been
                    // unresponsive for too long.
                    return orders.map(Some).map_err(|node| FsError::NotRegistered { node: node.0 });
                }
                message = self.inbound.message() => message,
            };
            match message {
                Ok(Some(message)) => self.take(message).await?,
                Ok(None) => return Ok(None),
                Err(cause) => {
                    tracing::debug!(%cause, "a heartbeat stream failed");
                    return Ok(None);
                }
            }
            let erasure_coding =
                !self.knows_of_stripes && self.shared.cluster_state.uses_erasure_coding();
            let confirmed = !self.knows_of_confirmation
                && self.open.as_ref().is_some_and(OpenLink::is_confirmed);
            if erasure_coding || confirmed {
                self.knows_of_stripes |= erasure_coding;
                self.knows_of_confirmation |= confirmed;
                let epoch = self.shared.driver.epoch().0;
                return Ok(Some(NamenodeMessage {
                    epoch,
                    orders: Vec::new(),
                    erasure_coding,
                    confirmed,
                }));
            }
        }
    }

    async fn take(&mut self, mut message: DatanodeMessage) -> Result<(), FsError> {
        let shared = Arc::clone(&self.shared);
        let started = shared.seams.clock.now();
        let node = NodeId(message.node_id);
        let session = self.session(node, message.epoch)?;
        shared.flushes.rounds.deliver(node, std::mem::take(&mut message.measured));
        let disk_results = std::mem::take(&mut message.disk_results);
        let delays = std::mem::take(&mut message.peer_delays);
        let report = heartbeat::check(node, message, shared.seams.clock.wall_ms())?;
        let registered = shared.cluster_state.heartbeat(node, session, report.load);
        registered.map_err(|_| FsError::NotRegistered { node: node.0 })?;
        shared.cluster_state.note_delays(node, &delays);
        shared.cluster_state.note_shared(node, report.shared);
        shared.disk_orders.deliver(node, disk_results);
        shared.restore_guard.inherited_stripes.listed(node, &report.listings);
        let message = NodeMessage {
            node,
            session,
            sum: report.sum,
            events: report.events,
            buckets: report.buckets,
            listings: report.listings,
            recovered: report.recovered,
        };
        if !shared.cluster_state.deliver(message).await {
            return Err(stopping());
        }
        let took = shared.seams.clock.now().saturating_sub(started);
        shared.metrics.call(Method::Heartbeat, CallOutcome::Done, took);
        shared.restore_guard.watch_inherited_stripes(node).await
    }

    /// Returns this stream's session. The first heartbeat opens the session.
    fn session(&mut self, node: NodeId, epoch: u64) -> Result<Session, FsError> {
        let refused = FsError::NotRegistered { node: node.0 };
        if epoch != self.shared.driver.epoch().0
            || self.enrolled.is_some_and(|enrolled| enrolled != node)
        {
            return Err(refused);
        }
        if let Some(open) = &self.open {
            return if open.node == node { Ok(open.session) } else { Err(refused) };
        }
        let cluster_state = Arc::clone(&self.shared.cluster_state);
        let session = cluster_state.open_stream(node).map_err(|_| refused)?;
        let orders = cluster_state.links.open(node, session);
        self.open = Some(OpenLink { node, session, orders, cluster_state });
        Ok(session)
    }

    fn refuse(&self, refusal: FsError) -> Status {
        let outcome = CallOutcome::of(refusal.kind());
        self.shared.metrics.call(Method::Heartbeat, outcome, std::time::Duration::ZERO);
        warn!(%refusal, "a heartbeat stream was closed");
        refusal.into()
    }
}
