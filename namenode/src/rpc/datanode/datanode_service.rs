//! The gRPC service for datanode registration and heartbeats.
//!
//! One bidirectional call carries heartbeats in and datanode commands out. A single future handles incoming heartbeats
//! and waits for outgoing commands, so no task outlives the call. When the call ends for any reason, the datanode is
//! immediately marked suspect (stale).

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use doldam_proto::convert::BadMessage;
use doldam_proto::id::{BlockId, ClusterId, NodeId, NodeUuid};
use doldam_proto::limits::PROTOCOL_VERSION;
use doldam_proto::node::{check_host, check_name};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::datanode_service_server::DatanodeService;
use doldam_proto::wire::{
    DatanodeMessage, GroupHistory, NamenodeMessage, RegisterNodeCommand, outcome,
};
use doldam_proto::{FsError, wire};
use doldam_runtime::Seams;
use doldam_runtime::grpc::Peer;
use futures::{Stream, stream};
use parking_lot::RwLock;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};
use tracing::{info, warn};

use super::admission::Admission;
use super::heartbeat;
use super::restore_guard::RestoreGuard;
use crate::config::NamenodeConfig;
use crate::control::links::LinkEnd;
use crate::control::shared_state::{ClusterState, NodeMessage};
use crate::driver::Driver;
use crate::engine::cluster::admission::Claim;
use crate::engine::cluster::topology::{host_of, normal_rack};
use crate::engine::cluster::{NodeIdentity, Session};
use crate::engine::records::{node_uuids, security};
use crate::metrics::Metrics;
use crate::metrics::{CallOutcome, Method};
use crate::role::Role;
use crate::rpc::admin::disks::DiskOrders;
use crate::rpc::client::catch_up::DeferredFlushes;
use crate::rpc::client::locate::Locator;
use crate::rpc::client::tokens::BlockTokens;
use crate::rpc::entry::guard::Server;
use crate::rpc::hadoop::DatanodeHosts;
use crate::rpc::responder::Responder;
use crate::rpc::service::service;
use crate::rpc::{Leader, Parts, check_text, wrong_outcome};

/// Implements the gRPC `DatanodeService`.
pub(in crate::rpc) struct DatanodeApi {
    hosts: Arc<RwLock<DatanodeHosts>>,
    responder: Arc<Responder>,
    locator: Arc<Locator>,
    restore_guard: Arc<RestoreGuard>,
    registrar: Registrar,
    heartbeats: Arc<Heartbeats>,
}

impl DatanodeApi {
    pub(in crate::rpc) fn new(leader: &Leader, parts: &Parts) -> Self {
        Self {
            hosts: Arc::clone(&leader.hosts),
            responder: Arc::clone(&parts.responder),
            locator: Arc::clone(&parts.locator),
            restore_guard: Arc::clone(&parts.restore_guard),
            registrar: Registrar::new(leader, parts),
            heartbeats: Arc::new(Heartbeats::new(leader, parts)),
        }
    }
}

type HeartbeatStream = Pin<Box<dyn Stream<Item = Result<NamenodeMessage, Status>> + Send>>;

service!(
    impl DatanodeService for DatanodeApi {
        type HeartbeatStream = HeartbeatStream;

        async fn register(
            &self,
            request: Request<wire::RegisterRequest>,
        ) -> Result<Response<wire::RegisterResponse>, Status> {
            let peer =
                request.extensions().get().and_then(|Peer(peer)| peer.parse::<SocketAddr>().ok());
            let register = async {
                let enrolled = enrolled_node(&request);
                self.registrar.check_identity(enrolled, &request.get_ref().node_uuid).await?;
                self.registrar.check_history(enrolled, request.get_ref()).await?;
                self.registrar.register(request.into_inner()).await
            };
            let response = self.responder.answer(Method::Register, register).await?;
            if let Some(peer) = peer {
                self.hosts.write().note(NodeId(response.get_ref().node_id), peer.ip());
            }
            Ok(response)
        }

        async fn offer_parity(
            &self,
            request: Request<wire::AdoptStripe>,
        ) -> Result<Response<wire::OfferParityResponse>, Status> {
            self.responder.answer(Method::OfferParity, self.restore_guard.adopt_stripe(request.into_inner())).await
        }

        async fn locate_stripe(
            &self,
            request: Request<wire::LocateStripeRequest>,
        ) -> Result<Response<wire::LocateStripeResponse>, Status> {
            let enrolled = enrolled_node(&request);
            self.responder.answer(Method::LocateStripe, self.locator.locate_stripe(enrolled, request.into_inner()))
                .await
        }

        async fn heartbeat(
            &self,
            request: Request<Streaming<DatanodeMessage>>,
        ) -> Result<Response<HeartbeatStream>, Status> {
            let enrolled = enrolled_node(&request);
            let link = Link {
                shared: Arc::clone(&self.heartbeats),
                enrolled,
                inbound: request.into_inner(),
                open: None,
                knows_of_stripes: false,
                knows_of_confirmation: false,
            };
            let orders = stream::unfold(Some(link), |link| async {
                let mut link = link?;
                match link.next_orders().await {
                    Ok(Some(mut orders)) => {
                        link.shared.tokens.allow_copies(&mut orders);
                        Some((Ok(orders), Some(link)))
                    }
                    Ok(None) => None,
                    Err(refusal) => Some((Err(link.refuse(refusal)), None)),
                }
            });
            Ok(Response::new(Box::pin(orders)))
        }
    }
);

/// Returns the datanode whose certificate the caller presented, if any.
fn enrolled_node<Q>(request: &Request<Q>) -> Option<NodeId> {
    request.extensions().get().map(|Server(server)| NodeId(server.node_id))
}

/// Registers datanodes.
struct Registrar {
    driver: Driver,
    cluster_state: Arc<ClusterState>,
    config: Arc<NamenodeConfig>,
    role: Arc<Role>,
    stopping: CancellationToken,
    admission: Arc<Admission>,
    restore_guard: Arc<RestoreGuard>,
}

impl Registrar {
    fn new(leader: &Leader, parts: &Parts) -> Self {
        Self {
            driver: leader.driver.clone(),
            cluster_state: Arc::clone(&leader.cluster_state),
            config: Arc::clone(&leader.config),
            role: Arc::clone(&leader.role),
            stopping: leader.stopping.clone(),
            admission: Arc::clone(&parts.admission),
            restore_guard: Arc::clone(&parts.restore_guard),
        }
    }

    /// Checks that a datanode that was issued a certificate presents that certificate when it registers. This applies
    /// even in the permissive security mode.
    async fn check_identity(&self, enrolled: Option<NodeId>, uuid: &[u8]) -> Result<(), FsError> {
        let Some(uuid) = NodeUuid::from_slice(uuid).filter(|_| self.role.security.is_secured())
        else {
            return Ok(());
        };
        let is_allowed = self.driver.read(|tables| {
            let node = node_uuids::get(tables, uuid)?;
            if enrolled.is_some() {
                return Ok(node == enrolled);
            }
            Ok(security::servers(tables)?.iter().all(|server| Some(NodeId(server.node_id)) != node))
        });
        if is_allowed.await? {
            return Ok(());
        }
        let why = "it did not present the certificate of the datanode that its data directories belong to; restore its \
                   `security` directory, or revoke it and restart it with a new join token";
        Err(FsError::NotAllowed { path: "datanode".to_owned(), why: why.to_owned() })
    }

    /// Refuses a datanode that has followed a newer history of this cluster. A lone namenode then also stops.
    async fn check_history(
        &self,
        enrolled: Option<NodeId>,
        request: &wire::RegisterRequest,
    ) -> Result<(), FsError> {
        let theirs = request.history.clone().unwrap_or_default();
        let theirs = GroupHistory { cluster_id: request.cluster_id.clone(), ..theirs };
        let is_trusted = enrolled.is_some() || !self.role.security.is_secured();
        if self.role.membership_version() == 0 && is_trusted && !theirs.cluster_id.is_empty() {
            let judged =
                self.stopping.run_until_cancelled(self.role.sightings.judge_registration(&theirs));
            judged.await.ok_or_else(stopping)?;
        }
        let ours = GroupHistory::from(&self.role.view());
        let why = if !ours.group_id.is_empty() && request.retired_groups.contains(&ours.group_id) {
            "this namenode's group was replaced by a recovery or a restore; stop its members, empty their \
             directories and join them to the recovered namenode"
        } else if ours.cluster_id == theirs.cluster_id && !ours.continues(&theirs) {
            "this namenode runs on an old copy of the metadata, and the datanode has served a newer group; stop it, \
             empty its directory and join it to that group"
        } else {
            return Ok(());
        };
        Err(FsError::NotAllowed { path: "datanode".to_owned(), why: why.to_owned() })
    }

    async fn register(
        &self,
        request: wire::RegisterRequest,
    ) -> Result<wire::RegisterResponse, FsError> {
        if request.protocol_version != PROTOCOL_VERSION {
            let expected = PROTOCOL_VERSION;
            let found = request.protocol_version;
            return Err(FsError::WrongVersion { expected, found });
        }
        heartbeat::check_release(&request.version)?;
        let cluster = self.driver.cluster_id();
        let their_cluster = parse_cluster(&request.cluster_id)?;
        let uuid = NodeUuid::from_slice(&request.node_uuid)
            .ok_or_else(|| BadMessage::new("node_uuid", "not 16 bytes"))?;
        check_text("address", &request.address)?;
        check_text("version", &request.version)?;
        if host_of(&request.address).is_none() {
            let why = format!("invalid address {:?}: expected HOST:PORT", request.address);
            return Err(BadMessage::new("address", why).into());
        }
        let (name, host) = parse_name_and_host(&request)?;
        let external = request.external_address;
        check_text("external_address", &external)?;
        if !external.is_empty() && host_of(&external).is_none() {
            let why = format!("invalid HOST:PORT: {external:?}");
            return Err(BadMessage::new("external_address", why).into());
        }
        let rack = normal_rack(&request.rack).map_err(|why| BadMessage::new("rack", why))?;
        let address = request.address;
        let incarnation = request.incarnation;
        let claim = Claim { address: address.clone(), uuid, incarnation };
        let _admitted = self.admission.admit(&claim, their_cluster)?;
        let change = Change::RegisterNode(RegisterNodeCommand {
            node_uuid: uuid.to_bytes(),
            address: address.clone(),
            rack: rack.clone(),
            name: name.clone(),
            host: host.clone(),
        });
        let outcome = self.driver.propose(None, change).await?;
        let Some(outcome::Kind::RegisterNode(registered)) = outcome.kind else {
            return Err(wrong_outcome());
        };
        let id = NodeId(registered.node_id);
        self.restore_guard.skip_newer_block_ids(id, BlockId(request.last_block)).await?;
        info!(node = %id, address, rack, name, host, %uuid, "a datanode registered");
        self.cluster_state.register(
            NodeIdentity { id, uuid, address, rack, name, host },
            incarnation,
            request.version,
        );
        self.cluster_state.set_external_address(id, external);
        self.restore_guard.inherited_stripes.asked(id, 0); // In case the ids change during the read.
        let orphans = self.restore_guard.orphan_ids().await?;
        self.restore_guard.inherited_stripes.asked(id, orphans.end);
        Ok(wire::RegisterResponse {
            first_orphan: orphans.start,
            orphans_end: orphans.end,
            cluster_id: cluster.to_bytes(),
            node_id: id.0,
            epoch: self.driver.epoch().0,
            heartbeat_ms: self.config.heartbeat.0.as_millis() as u32,
            history: Some(GroupHistory::from(&self.role.view())),
        })
    }
}

fn stopping() -> FsError {
    FsError::Unavailable { why: "the namenode is stopping".to_owned() }
}

/// Returns a datanode's name and host, either of which may be empty. Letter case does not distinguish hosts.
fn parse_name_and_host(request: &wire::RegisterRequest) -> Result<(String, String), BadMessage> {
    if !request.name.is_empty() {
        check_name(&request.name).map_err(|why| BadMessage::new("name", why))?;
    }
    if !request.host.is_empty() {
        check_host(&request.host).map_err(|why| BadMessage::new("host", why))?;
    }
    Ok((request.name.clone(), request.host.to_ascii_lowercase()))
}

/// Parses a datanode's cluster id. The field is empty if the datanode has never joined a cluster.
fn parse_cluster(bytes: &[u8]) -> Result<Option<ClusterId>, BadMessage> {
    match ClusterId::from_slice(bytes) {
        None if !bytes.is_empty() => {
            Err(BadMessage::new("cluster_id", "must be empty or 16 bytes"))
        }
        cluster => Ok(cluster),
    }
}

/// What the heartbeat streams of all datanodes deliver to.
struct Heartbeats {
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
    fn new(leader: &Leader, parts: &Parts) -> Self {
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
