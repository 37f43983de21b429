//! The namenode's gRPC services. Each handler decodes and validates a request, passes it to the driver or the control
//! loop, and encodes the response.
//!
//! Every protocol limit is enforced here or in the engine before a request has any effect. No input from a peer causes
//! a panic. The server ([`doldam_runtime::grpc::serve`]) creates each request's tracing span, with its trace id.

mod admin;
mod client;
mod datanode;
mod entry;
mod first_datanode;
mod hadoop;
mod peer_service;
mod service;
mod tail_rewrites;
#[cfg(test)]
mod tests;

use std::future::Future;
use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::id::{BlockId, ClientId, NodeId};
use doldam_proto::limits::TEXT_BYTES_MAX;
use doldam_proto::wire::{self, Caller};
use doldam_runtime::Seams;
use doldam_runtime::planted::{Bug, is_planted};
use doldam_runtime::tasks::BackgroundTasks;
use tokio_util::sync::CancellationToken;
use tonic::{Response, Status};

use self::admin::disks;
use self::client::{catch_up, locate};
use self::datanode::admission;
pub(crate) use self::entry::fairness::UserConnection;
pub(crate) use self::entry::gate::{Gate, Serving};
pub(crate) use self::entry::guard::Entry;
pub(crate) use self::entry::services::Services;
use self::first_datanode::FirstDatanode;
use crate::audit::AuditLog;
use crate::callers::{Callers, own_client_id};
use crate::config::NamenodeConfig;
use crate::control::shared_state::ClusterState;
use crate::datanode_backups::Backups;
use crate::driver::{Driver, RequestContext, Ticket};
use crate::engine::namespace::view;
use crate::engine::placement::SeededRng;
use crate::engine::repair::policy::rack_repair;
use crate::metrics::{CallOutcome, Method, Metrics};
use crate::setup::Setup;
use datanode::inherited_stripes::InheritedStripes;
pub(crate) use hadoop::HadoopRpc;
pub use hadoop::{DataMover, Forwarded};

/// The state that all RPC handlers share.
pub(crate) struct Context {
    pub(crate) driver: Driver,
    pub(crate) cluster_state: Arc<ClusterState>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) seams: Seams,
    pub(crate) config: NamenodeConfig,
    local_addr: String,
    gate: Arc<Gate>,
    pub(crate) callers: Arc<Callers>,
    pub(crate) audit: Option<Arc<AuditLog>>,
    pub(crate) stopping: CancellationToken,
    /// Held while a datanode's new admin state is journaled and applied to the in-memory cluster state, so that both
    /// receive such changes in the same order.
    pub(crate) deciding: tokio::sync::Mutex<()>,
    claims: admission::PendingClaims,
    hadoop: hadoop::HadoopState,
    rounds: catch_up::Rounds,
    disk_orders: disks::DiskOrders,
    tail_rewrites: tail_rewrites::TailRewrites,
    inherited_stripes: InheritedStripes,
    first_datanode: FirstDatanode,
    pub(crate) backups: Arc<Backups>,
    /// The first block id that this run of the namenode allocates.
    pub(crate) first_block: BlockId,
}

/// Identifies the user behind each call, and holds the audit log that records the calls.
#[derive(Clone)]
pub(crate) struct CallerContext {
    pub(crate) callers: Arc<Callers>,
    pub(crate) audit: Option<Arc<AuditLog>>,
}

impl Context {
    pub(crate) fn new(
        setup: &Setup,
        gate: Arc<Gate>,
        who: CallerContext,
        driver: Driver,
        cluster_state: Arc<ClusterState>,
        tasks: &BackgroundTasks,
    ) -> Self {
        let (stopping, deciding) = (tasks.stopping(), tokio::sync::Mutex::default());
        let CallerContext { callers, audit } = who;
        // The error can be ignored, because a store failure already stops the process.
        let first_block = driver.peek(|tables| Ok(view::next_block(tables)?)).0.unwrap_or_default();
        Self {
            inherited_stripes: InheritedStripes::new(&driver, first_block),
            first_datanode: FirstDatanode::new(&driver, &cluster_state, &setup.config.dir),
            backups: Backups::start(setup, &driver, &cluster_state, tasks),
            driver,
            cluster_state,
            metrics: Arc::clone(&setup.metrics),
            seams: setup.seams.clone(),
            config: setup.config.clone(),
            local_addr: setup.local_addr.clone(),
            gate,
            callers,
            audit,
            stopping,
            deciding,
            claims: admission::PendingClaims::default(),
            hadoop: hadoop::HadoopState::default(),
            rounds: catch_up::Rounds::default(),
            disk_orders: disks::DiskOrders::default(),
            tail_rewrites: tail_rewrites::TailRewrites::default(),
            first_block,
        }
    }

    /// Returns a call's `result` once a quorum has confirmed that this namenode was still the leader when the call
    /// arrived. `ticket` identifies that moment. A deposed leader returns a redirect instead.
    async fn confirmed<T>(
        &self,
        method: Method,
        ticket: Ticket,
        result: Result<T, FsError>,
    ) -> Result<T, FsError> {
        let bug = if method == Method::Register {
            Bug::RegisterWithoutQuorum
        } else {
            Bug::ReadWithoutQuorum
        };
        let is_deposed = match &result {
            Err(FsError::AnswerLost) => false,
            Err(FsError::NotLeader { .. }) => true,
            // When the simulator enables this deliberate bug, skip the leadership confirmation, which would hide the
            // bug.
            Ok(_)
                if is_planted(Bug::AnswerBeforeCommit)
                    && matches!(method, Method::Mkdir | Method::Rename | Method::SetXattr) =>
            {
                false
            }
            _ => !is_planted(bug) && self.driver.confirm(ticket).await.is_err(),
        };
        if is_deposed { Err(Box::pin(self.gate.role.redirect()).await) } else { result }
    }

    /// Runs a call, records its metrics and builds the response. Every response passes through the leadership check
    /// here, so none comes from a deposed leader.
    async fn answer<T>(
        &self,
        method: Method,
        call: impl Future<Output = Result<T, FsError>>,
    ) -> Result<Response<T>, Status> {
        let started = self.seams.clock.now();
        let ticket = self.driver.ticket();
        let result = self.confirmed(method, ticket, call.await).await;
        let took = self.seams.clock.now().saturating_sub(started);
        match result {
            Ok(answer) => {
                self.metrics.call(method, CallOutcome::Done, took);
                Ok(Response::new(answer))
            }
            Err(refusal) => {
                self.metrics.call(method, CallOutcome::of(refusal.kind()), took);
                tracing::debug!(?method, %refusal, "refused");
                Err(refusal.into())
            }
        }
    }

    fn rng(&self) -> SeededRng {
        SeededRng::new(self.seams.random.next_u64())
    }

    /// Returns the addresses of the datanodes `nodes`, in the same order. Unknown datanodes are omitted.
    fn addresses(&self, nodes: &[u32]) -> Vec<wire::NodeAddress> {
        let cluster = self.cluster_state.cluster();
        let address = |node: &u32| cluster.address(NodeId(*node)).map(Into::into);
        let mut addresses: Vec<wire::NodeAddress> = nodes.iter().filter_map(address).collect();
        locate::add_external_addresses(&cluster, &mut addresses);
        addresses
    }

    /// Asks the repair planner to check each newly committed block that is mis-replicated, or that has a replica on a
    /// datanode that is not live or not in service. Also adds the blocks to the used space of their datanodes.
    fn note_commits(&self, commits: &[wire::BlockCommit]) {
        if commits.is_empty() {
            return;
        }
        self.cluster_state.note_stored(commits);
        let cluster = self.cluster_state.cluster();
        let is_sound = |node: &NodeId| {
            cluster.standing(*node).is_live() && cluster.mode(*node).is_in_service()
        };
        let is_doubtful = |commit: &&wire::BlockCommit| {
            let holders: Vec<NodeId> = commit.node_ids.iter().copied().map(NodeId).collect();
            !holders.iter().all(is_sound) || rack_repair::needs_spreading(&holders, &cluster)
        };
        let doubtful = commits.iter().filter(is_doubtful).map(|commit| BlockId(commit.block_id));
        let doubtful: Vec<BlockId> = doubtful.collect();
        drop(cluster);
        for block in doubtful {
            self.cluster_state.queue_repair_check(block);
        }
    }
}

/// Validates the request id of a call that changes metadata. Returns the request's context and the id of its client.
fn request_of(
    caller: Caller,
    request: Option<wire::RequestId>,
) -> Result<(RequestContext, ClientId), FsError> {
    let refuse = |why: &str| FsError::InvalidArgument { field: "request".into(), why: why.into() };
    let mut request = request.ok_or_else(|| refuse("every change requires a request id"))?;
    request.client_id = own_client_id(&caller, &request.client_id);
    let client = ClientId::from_slice(&request.client_id)
        .ok_or_else(|| refuse("the client id must have 16 bytes"))?;
    if client == ClientId([0; 16]) {
        return Err(refuse("a client id must not be all zeros"));
    }
    Ok((RequestContext { request, caller }, client))
}

/// Rejects a string field that is longer than `TEXT_BYTES_MAX`.
fn check_text(field: &str, text: &str) -> Result<(), FsError> {
    if text.len() <= TEXT_BYTES_MAX {
        return Ok(());
    }
    let why = format!("{} bytes exceed the limit of {TEXT_BYTES_MAX}", text.len());
    Err(FsError::InvalidArgument { field: field.to_owned(), why })
}

/// Returns the internal error for an outcome whose type does not match its command, which indicates a bug.
fn wrong_outcome() -> FsError {
    FsError::Internal { what: "the outcome's type does not match the command".to_owned() }
}
