//! The decisions about encrypted data directories that depend on the datanodes' heartbeats.

use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::id::NodeUuid;
use doldam_proto::security::ServerRole;
use doldam_proto::wire::disk_encryption::Stage;
use doldam_proto::wire::security_command::Change;
use doldam_proto::wire::{
    DiskEncryption, EnrollRequest, VolumeEncryption, VolumeMode, VolumeStatus,
};
use doldam_runtime::encryption::KeyFile;
use tracing::{info, warn};

use crate::control::shared_state::ClusterState;
use crate::driver::Driver;
use crate::engine::cluster::node::{Node, is_in_service};
use crate::engine::records::{node_uuids, security};
use crate::role::Role;
use crate::rpc::Leader;
use crate::security::authority;
use crate::security::disk_keys::DiskKeys;

/// Requires encryption, and readmits datanodes whose private key is locked.
pub(super) struct DiskAdmin {
    driver: Driver,
    cluster_state: Arc<ClusterState>,
    role: Arc<Role>,
}

fn is_plain(volume: &VolumeStatus) -> bool {
    matches!(volume.encryption(), VolumeEncryption::Plain | VolumeEncryption::Excluded)
        && !matches!(volume.mode(), VolumeMode::Drained | VolumeMode::Removed)
}

fn refuse(object: &str, why: impl Into<String>) -> FsError {
    FsError::NotAllowed { path: object.to_owned(), why: why.into(), cause: None }
}

impl DiskAdmin {
    pub(super) fn new(leader: &Leader) -> Self {
        Self {
            driver: leader.driver.clone(),
            cluster_state: Arc::clone(&leader.cluster_state),
            role: Arc::clone(&leader.role),
        }
    }

    /// Returns the change that keeps new replicas off plain directories, unless writes would then fail.
    pub(super) async fn require(&self) -> Result<Change, FsError> {
        let record = self.role.security.record(&self.driver).await?;
        if !record.required {
            let why = "it admits datanodes without a certificate; run `doldam admin security require` first";
            return Err(refuse("cluster", why));
        }
        let can_encrypt = |node: &Node| {
            node.replaced_by().is_some()
                || node.load.volumes.iter().any(|it| is_in_service(it) && !is_plain(it))
        };
        let lacking = self
            .cluster_state
            .cluster()
            .nodes()
            .find(|node| !can_encrypt(node))
            .map(|it| it.identity.label().to_owned());
        if let Some(name) = lacking {
            let why = "it has reported no encrypted data directory; set `disk_key_file` and add one, or forget it";
            return Err(refuse(&format!("datanode {name}"), why));
        }
        self.change_to(self.reached_stage().max(record.disks.unwrap_or_default().stage())).await
    }

    async fn change_to(&self, stage: Stage) -> Result<Change, FsError> {
        let security = &self.role.security;
        let mut change = DiskEncryption { stage: stage.into(), ..DiskEncryption::default() };
        if stage == Stage::Complete {
            change.recovery_keys =
                DiskKeys::keys_to_store(security, &security.record(&self.driver).await?);
        }
        Ok(Change::Disks(change))
    }

    /// A datanode that has not reported its directories to this leader may have plain ones.
    fn reached_stage(&self) -> Stage {
        let is_encrypted = |node: &Node| {
            node.replaced_by().is_some()
                || !(node.load.volumes.is_empty() || node.load.volumes.iter().any(is_plain))
        };
        if self.cluster_state.cluster().nodes().all(is_encrypted) {
            Stage::Complete
        } else {
            Stage::Required
        }
    }

    fn has_volume(&self, matches: impl Fn(&VolumeStatus) -> bool) -> bool {
        self.cluster_state.cluster().nodes().any(|node| node.load.volumes.iter().any(&matches))
    }

    /// Returns the stage for operators: the `stored` one, or a lower one while there is a plain directory. Even an
    /// empty one has its datanode's private key.
    pub(super) fn actual(&self, stored: Stage) -> Stage {
        if self.has_volume(is_plain) { stored.min(Stage::Required) } else { stored }
    }

    /// Changes the `stored` stage if the last plain directory is gone, or one has returned with replicas. The next
    /// leader may never hear of that one.
    pub(super) async fn follow(&self, stored: Stage) -> Result<(), FsError> {
        let stage = match stored {
            Stage::Required => self.reached_stage(),
            Stage::Complete if self.has_volume(|it| is_plain(it) && it.replicas > 0) => {
                Stage::Required
            }
            Stage::Optional | Stage::Complete => stored,
        };
        if stage != stored {
            self.role.security.commit(&self.driver, None, self.change_to(stage).await?).await?;
            info!(
                is_complete = stage == Stage::Complete,
                "the encryption of the data directories has changed"
            );
        }
        Ok(())
    }

    /// Returns the change that makes the datanodes replace their machine keys.
    pub(super) async fn rotate(&self) -> Result<Change, FsError> {
        let security = &self.role.security;
        let last = security.record(&self.driver).await?.disks.unwrap_or_default().rotation;
        let rotation = last.max(security.disk_keys.newest_rotation()).saturating_add(1);
        // The time keeps the number above those that a restore has undone.
        let rotation = rotation.max(security.seams.clock.wall_ms());
        Ok(Change::Disks(DiskEncryption { rotation, ..DiskEncryption::default() }))
    }

    /// Returns the live datanodes that have not followed the `rotation`.
    pub(super) fn unrotated(&self, rotation: u64) -> Vec<String> {
        let behind = self.role.security.disk_keys.behind(rotation);
        let cluster = self.cluster_state.cluster();
        let live =
            behind.into_iter().filter_map(|id| cluster.node(id)).filter(|it| it.is_connected());
        live.map(|node| node.identity.label().to_owned()).collect()
    }

    /// Checks a datanode's `request` against its former keys. To replace them, it must have a `KEY` file that a
    /// recovery key opens.
    pub(super) async fn check_enrollment(&self, request: &EnrollRequest) -> Result<(), FsError> {
        let this = &self.role.security;
        // The enrollment itself refuses a malformed UUID.
        let Some(uuid) = NodeUuid::from_slice(&request.node_uuid) else { return Ok(()) };
        if let Some(locked) = request.locked.clone() {
            let keys =
                DiskKeys::recovery_keys(this, &this.record(&self.driver).await?).for_node(uuid);
            let file = KeyFile::from_message(locked).filter(|file| file.node() == uuid);
            if file.and_then(|file| file.recover(&keys, &this.seams.random)).is_none() {
                return Err(refuse("data directory", "no recovery key of this cluster fits"));
            }
        }
        let read = self
            .driver
            .read(|tables| Ok((node_uuids::get(tables, uuid)?, security::servers(tables)?)));
        let (Some(node), mut former) = read.await? else { return Ok(()) };
        former.retain(|it| it.role() == ServerRole::Datanode && it.node_id == node.0);
        if request.unless_revoked && !former.is_empty() && former.iter().all(|it| it.revoked) {
            let why = format!(
                "its datanode {node} was revoked; to readmit it, restart it with a new join token and without \
                 --wait-for-join-token"
            );
            return Err(refuse("data directory", why));
        }
        let key_id = authority::key_id(&request.public_key);
        if request.locked.is_some() && former.iter().any(|it| !it.revoked && it.key_id != key_id) {
            if self.cluster_state.cluster().node(node).is_some_and(Node::is_connected) {
                let why = format!("its datanode {node} is running with another key");
                return Err(refuse("data directory", why));
            }
            warn!(%node, address = request.address, "a datanode without its machine key enrolls again");
        }
        Ok(())
    }
}
