//! The namenode's gRPC services. Each handler decodes and validates a request, passes it to the driver or the control
//! loop, and encodes the response. Each service is a type that holds only what it may touch; `parts` builds the
//! handlers that they share.
//!
//! Every protocol limit is enforced here or in the engine before a request has any effect. No input from a peer causes
//! a panic. The server ([`doldam_runtime::grpc::serve`]) creates each request's tracing span, with its trace id.

mod admin;
mod client;
mod datanode;
mod entry;
mod first_datanode;
mod hadoop;
mod parts;
mod peer_service;
mod responder;
mod service;
mod tail_rewrites;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::id::{BlockId, ClientId, NodeId};
use doldam_proto::limits::TEXT_BYTES_MAX;
use doldam_proto::path::FsPath;
use doldam_proto::wire::{self, Caller};
use doldam_runtime::Seams;

use self::client::locate;
pub(crate) use self::entry::fairness::UserConnection;
pub(crate) use self::entry::gate::Gate;
pub(crate) use self::entry::guard::Entry;
pub(crate) use self::entry::services::{Services, Serving};
pub(crate) use self::hadoop::HadoopRpc;
pub use self::hadoop::{DataMover, Forwarded};
pub(crate) use self::parts::Leader;
use self::parts::Parts;
use crate::audit::AuditLog;
use crate::callers::{Callers, own_client_id};
use crate::control::shared_state::ClusterState;
use crate::driver::{Driver, RequestContext};
use crate::engine::namespace::object::lifecycle::Actor;
use crate::engine::placement::SeededRng;
use crate::engine::repair::policy::rack_repair;

/// Identifies the user behind each call, and holds the audit log that records the calls.
#[derive(Clone)]
pub(crate) struct CallerContext {
    pub(crate) callers: Arc<Callers>,
    pub(crate) audit: Option<Arc<AuditLog>>,
}

impl CallerContext {
    /// Returns `user` with the current groups, for background work that this user has set up at `path`.
    pub(crate) async fn acting_as(
        &self,
        driver: &Driver,
        user: &str,
        path: &FsPath,
    ) -> Result<Caller, FsError> {
        let caller = match driver.read(|tables| Ok(Actor::of(tables, user)?)).await? {
            Actor::Account(caller) => caller,
            Actor::Name => self.callers.named(user),
            Actor::Nobody => {
                let why = format!("{user}, who set the rules, is disabled or unknown");
                return Err(FsError::NotAllowed { path: path.to_string(), why, cause: None });
            }
        };
        self.callers.complete(caller).await
    }
}

fn rng(seams: &Seams) -> SeededRng {
    SeededRng::new(seams.random.next_u64())
}

/// Returns the addresses of the datanodes `nodes`, in the same order. Unknown datanodes are omitted.
fn addresses(cluster_state: &ClusterState, nodes: &[u32]) -> Vec<wire::NodeAddress> {
    let cluster = cluster_state.cluster();
    let address = |node: &u32| cluster.address(NodeId(*node)).map(Into::into);
    let mut addresses: Vec<wire::NodeAddress> = nodes.iter().filter_map(address).collect();
    locate::add_external_addresses(&cluster, &mut addresses);
    addresses
}

/// Asks the repair planner to check each newly committed block that is mis-replicated, or that has a replica on a
/// datanode that is not live or not in service. Also adds the blocks to the used space of their datanodes.
fn note_commits(cluster_state: &ClusterState, commits: &[wire::BlockCommit]) {
    if commits.is_empty() {
        return;
    }
    cluster_state.note_stored(commits);
    let cluster = cluster_state.cluster();
    let is_sound =
        |node: &NodeId| cluster.standing(*node).is_live() && cluster.mode(*node).is_in_service();
    let is_doubtful = |commit: &&wire::BlockCommit| {
        let holders: Vec<NodeId> = commit.node_ids.iter().copied().map(NodeId).collect();
        !holders.iter().all(is_sound) || rack_repair::needs_spreading(&holders, &cluster)
    };
    let doubtful = commits.iter().filter(is_doubtful).map(|commit| BlockId(commit.block_id));
    let doubtful: Vec<BlockId> = doubtful.collect();
    drop(cluster);
    for block in doubtful {
        cluster_state.queue_repair_check(block);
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
    if let Some(fence) = &mut request.fence {
        let holder = ClientId::from_slice(&own_client_id(&caller, &fence.client_id));
        fence.client_id = holder.ok_or_else(|| refuse("the fence has no client id"))?.to_bytes();
    }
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
