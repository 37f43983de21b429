//! Checks and registers a datanode.

use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::convert::BadMessage;
use doldam_proto::id::{BlockId, ClusterId, NodeId, NodeUuid};
use doldam_proto::limits::PROTOCOL_VERSION;
use doldam_proto::node::{check_host, check_name};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::disk_encryption::Stage;
use doldam_proto::wire::{self, GroupHistory, RegisterNodeCommand, outcome};
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::admission::Admission;
use super::heartbeat;
use super::restore_guard::RestoreGuard;
use super::stopping;
use crate::config::NamenodeConfig;
use crate::control::shared_state::ClusterState;
use crate::driver::Driver;
use crate::engine::cluster::NodeIdentity;
use crate::engine::cluster::admission::Claim;
use crate::engine::cluster::topology::{host_of, normal_rack};
use crate::engine::records::{node_uuids, security};
use crate::role::Role;
use crate::rpc::{Leader, Parts, check_text, wrong_outcome};

/// Registers datanodes.
pub(super) struct Registrar {
    driver: Driver,
    cluster_state: Arc<ClusterState>,
    config: Arc<NamenodeConfig>,
    role: Arc<Role>,
    stopping: CancellationToken,
    admission: Arc<Admission>,
    restore_guard: Arc<RestoreGuard>,
}

impl Registrar {
    pub(super) fn new(leader: &Leader, parts: &Parts) -> Self {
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
    pub(super) async fn check_identity(
        &self,
        enrolled: Option<NodeId>,
        uuid: &[u8],
    ) -> Result<(), FsError> {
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
        Err(FsError::NotAllowed { path: "datanode".to_owned(), why: why.to_owned(), cause: None })
    }

    /// Refuses a datanode of release 0.1.2 once encryption is required. It gets no block keys, and would stall writers.
    pub(super) async fn check_encryption(&self, version: &str) -> Result<(), FsError> {
        if version != "0.1.2" {
            return Ok(());
        }
        let record = self.driver.read(|tables| Ok(security::get(tables)?)).await?;
        if record.and_then(|it| it.disks).is_none_or(|disks| disks.stage() == Stage::Optional) {
            return Ok(());
        }
        let why = "the cluster requires encryption, which its release lacks".to_owned();
        Err(FsError::NotAllowed { path: "datanode".to_owned(), why, cause: None })
    }

    /// Refuses a datanode that has followed a newer history of this cluster. A lone namenode then also stops.
    pub(super) async fn check_history(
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
            "this namenode's group was replaced by a recovery or a restore; stop its members, move away their \
             directories and join them to the recovered namenode"
        } else if ours.cluster_id == theirs.cluster_id && !ours.continues(&theirs) {
            "this namenode runs on an old copy of the metadata, and the datanode has served a newer group; stop it, \
             empty its directory and join it to that group"
        } else {
            return Ok(());
        };
        Err(FsError::NotAllowed { path: "datanode".to_owned(), why: why.to_owned(), cause: None })
    }

    pub(super) async fn register(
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
