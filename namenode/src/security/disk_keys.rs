//! The leader's side of encrypted data directories: it grants each datanode its recovery keys.

use std::collections::BTreeMap;

use doldam_proto::FsError;
use doldam_proto::id::{NodeId, NodeUuid};
use doldam_proto::wire::disk_encryption::Stage;
use doldam_proto::wire::security_command::Change;
use doldam_proto::wire::{
    ClusterKey, DiskEncryption, DiskKeysGrant, DiskKeysReport, SecurityRecord,
};
use doldam_runtime::encryption::RecoveryKeys;
use parking_lot::Mutex;

use super::Security;
use crate::config::DiskKeyRecovery;
use crate::driver::Driver;
use crate::engine::records::node_uuids;

/// What the datanodes that encrypt have reported to this namenode.
#[derive(Default)]
pub(crate) struct DiskKeys {
    /// The last rotation of the machine key that each has followed.
    rotations: Mutex<BTreeMap<NodeId, u64>>,
}

impl DiskKeys {
    /// Returns the datanodes whose machine key is older than `rotation`.
    pub(crate) fn behind(&self, rotation: u64) -> Vec<NodeId> {
        let rotations = self.rotations.lock();
        rotations.iter().filter(|(_, last)| **last < rotation).map(|(node, _)| *node).collect()
    }

    /// Returns the newest rotation that a datanode has followed, which restored metadata may not know.
    pub(crate) fn newest_rotation(&self) -> u64 {
        self.rotations.lock().values().copied().filter(|it| *it != u64::MAX).max().unwrap_or(0)
    }

    /// Returns the keys that unlock data directories: those in `record`, and those of the cluster keys.
    pub(crate) fn recovery_keys(security: &Security, record: &SecurityRecord) -> RecoveryKeys {
        let mut keys = record.disks.clone().unwrap_or_default().recovery_keys;
        if security.config.disk_key_recovery != DiskKeyRecovery::Off {
            let mut derived = security.keyring.recovery_keys().0;
            derived.retain(|key| keys.iter().all(|stored| stored.id != key.id));
            keys.extend(derived);
        }
        RecoveryKeys(keys)
    }

    /// Returns the recovery key of the current cluster key, if backups should have it and `record` lacks it. It must
    /// not be stored while a plain data directory remains, because a backup would leave it on that disk.
    pub(crate) fn keys_to_store(security: &Security, record: &SecurityRecord) -> Vec<ClusterKey> {
        let current = record.secrets.as_ref().map(|secrets| secrets.cluster_key);
        let is_current = |key: &ClusterKey| Some(key.id) == current;
        let is_stored = record.disks.iter().flat_map(|disks| &disks.recovery_keys).any(is_current);
        if is_stored || security.config.disk_key_recovery != DiskKeyRecovery::Backup {
            return Vec::new();
        }
        security.keyring.recovery_keys().0.into_iter().filter(is_current).collect()
    }

    /// Responds to the `report` of the datanode `node`.
    pub(super) async fn grant(
        &self,
        security: &Security,
        driver: &Driver,
        record: &SecurityRecord,
        node: NodeId,
        report: &DiskKeysReport,
    ) -> Result<DiskKeysGrant, FsError> {
        let uuid = NodeUuid::from_slice(&report.node_uuid).unwrap_or(NodeUuid([0; 16]));
        if driver.read(|tables| Ok(node_uuids::get(tables, uuid)?)).await? != Some(node) {
            let why = "it is not that of this datanode".to_owned();
            return Err(FsError::InvalidArgument { field: "node_uuid".to_owned(), why });
        }
        self.rotations.lock().insert(node, report.rotation);
        let disks = record.disks.clone().unwrap_or_default();
        let mut keys = Self::recovery_keys(security, record);
        let to_store = Self::keys_to_store(security, record);
        if disks.stage() == Stage::Complete && !to_store.is_empty() {
            let change = DiskEncryption { recovery_keys: to_store, ..DiskEncryption::default() };
            security.commit(driver, None, Change::Disks(change)).await?;
        }
        keys.0.retain(|key| !report.known.contains(&key.id));
        Ok(DiskKeysGrant { recovery_keys: keys.for_node(uuid).0, rotation: disks.rotation })
    }
}
