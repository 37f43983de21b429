//! Adds and drains the data directories of running datanodes.

use doldam_proto::id::NodeId;
use doldam_proto::wire::{self, VolumeEncryption, VolumeMode};
use serde::Serialize;

use crate::client::Client;
use crate::error::ClientError;
use crate::metadata::bad_answer;

/// A data directory, as of its datanode's last heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DiskReport {
    /// The datanode's id.
    pub node: NodeId,
    /// `HOST:PORT` of the datanode.
    pub address: String,
    /// Path of the directory on the datanode.
    pub path: String,
    /// The directory's state.
    pub state: DiskState,
    /// Capacity of the directory's disk.
    pub capacity: u64,
    /// Total size of its replicas.
    pub used: u64,
    /// Free space for new replicas.
    pub available: u64,
    /// Number of replicas; 0 if the datanode's release does not report it.
    pub replicas: u64,
    /// Why the directory has failed, why draining waits, or why replicas in it are inaccessible.
    pub problem: Option<String>,
    /// Whether the directory was added by a command, and the datanode's settings do not name it.
    pub unlisted: bool,
    /// Whether the directory is encrypted.
    pub encryption: DiskEncryption,
    /// Whether the machine key that unlocks it is on the same file system.
    pub has_key_on_disk: bool,
}

/// Whether a data directory is encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum DiskEncryption {
    /// It has failed or is no longer used, and may not have been opened.
    Unknown,
    /// It is not.
    Plain,
    /// It is not, so it takes no new replicas in this cluster.
    Excluded,
    /// It is encrypted and unlocked.
    Encrypted,
    /// It is encrypted, and no key unlocks it.
    Locked,
}

/// The state of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum DiskState {
    /// It takes new blocks.
    InService,
    /// Its replicas are moving to the datanode's other directories.
    Draining,
    /// It has no replicas and is no longer used.
    Drained,
    /// Its disk is broken or not mounted.
    Failed,
    /// The datanode had it in its previous run, and was started without it.
    Removed,
}

impl DiskReport {
    pub(super) fn take_all(datanode: &mut wire::DatanodeReport) -> impl Iterator<Item = Self> {
        let node = datanode.node.clone().unwrap_or_default();
        datanode.disks.drain(..).map(move |disk| Self::new(&node, disk))
    }

    fn new(node: &wire::NodeAddress, disk: wire::VolumeStatus) -> Self {
        let state = match disk.mode() {
            _ if disk.failed => DiskState::Failed,
            VolumeMode::Unspecified | VolumeMode::InService => DiskState::InService,
            VolumeMode::Draining => DiskState::Draining,
            VolumeMode::Drained => DiskState::Drained,
            VolumeMode::Removed => DiskState::Removed,
        };
        let has_key_on_disk = disk.encryption() == VolumeEncryption::Exposed;
        let encryption = match disk.encryption() {
            VolumeEncryption::Plain | VolumeEncryption::Excluded
                if !matches!(state, DiskState::InService | DiskState::Draining) =>
            {
                DiskEncryption::Unknown
            }
            VolumeEncryption::Plain => DiskEncryption::Plain,
            VolumeEncryption::Excluded => DiskEncryption::Excluded,
            VolumeEncryption::Encrypted | VolumeEncryption::Exposed => DiskEncryption::Encrypted,
            VolumeEncryption::Locked => DiskEncryption::Locked,
        };
        let wire::VolumeStatus { path, capacity, used, available, replicas, unlisted, .. } = disk;
        let problem =
            [disk.failure, disk.obstacle, disk.denial].into_iter().find(|why| !why.is_empty());
        let (node, address) = (NodeId(node.node_id), node.address.clone());
        Self {
            node,
            address,
            path,
            state,
            capacity,
            used,
            available,
            replicas,
            problem,
            unlisted,
            encryption,
            has_key_on_disk,
        }
    }
}

impl Client {
    /// Starts to move the replicas in the data directory `path` to the other directories of the datanode `node`.
    /// [`cluster_status`](Self::cluster_status) shows the progress. The call is idempotent.
    ///
    /// # Errors
    /// Fails unless the caller is a superuser, the datanode is connected, and it has another directory in service.
    pub async fn drain_disk(&self, node: &str, path: &str) -> Result<DiskReport, ClientError> {
        self.change_disk(node, path, true).await
    }

    /// Adds the prepared directory `path` to the datanode `node`, or returns a draining or drained one to service. The
    /// call is idempotent.
    ///
    /// # Errors
    /// Fails unless the caller is a superuser, the datanode is connected, and it can use the directory.
    pub async fn add_disk(&self, node: &str, path: &str) -> Result<DiskReport, ClientError> {
        self.change_disk(node, path, false).await
    }

    async fn change_disk(
        &self,
        node: &str,
        path: &str,
        drain: bool,
    ) -> Result<DiskReport, ClientError> {
        let request =
            wire::ChangeDiskRequest { node: node.to_owned(), path: path.to_owned(), drain };
        let wire::ChangeDiskResponse { node, disk } = self.metadata().change_disk(request).await?;
        node.zip(disk)
            .map(|(node, disk)| DiskReport::new(&node, disk))
            .ok_or_else(|| bad_answer("no data directory"))
    }
}
