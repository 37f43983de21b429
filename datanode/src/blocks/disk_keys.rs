//! The keys that wrap those of a datanode's data directories: the machine key, and the cluster's recovery keys.

use std::path::PathBuf;
use std::sync::Arc;

use doldam_proto::id::NodeUuid;
use doldam_proto::wire::{DiskKeysGrant, DiskKeysReport};
use doldam_runtime::Seams;
use doldam_runtime::encryption::{
    DirectoryKey, KeyFile, MachineKey, MachineKeyError, NodeRecoveryKeys, RecoveryKeys,
};
use doldam_runtime::random::Random;
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::warn;

use super::volume::Volume;
use crate::config::DatanodeConfig;

/// Why a datanode of an open cluster encrypts no directory.
pub(crate) const NEEDS_SECURITY: &str = "encryption needs a secured cluster, which keeps the recovery key; give the \
                                         datanode a join token, or remove `disk_key_file` and `disk_key_command`";

/// What the leader has granted.
#[derive(Clone, Default)]
pub(crate) struct Granted {
    /// Empty if the cluster has turned recovery off.
    pub(crate) recovery: NodeRecoveryKeys,
    /// The last rotation of the machine keys.
    pub(crate) rotation: u64,
}

/// The keys of one datanode. Methods that use the machine key block.
pub(crate) struct DiskKeys {
    machine: Option<MachineKey>,
    /// The key file, if a command replaces it. It still unlocks directories.
    replaced: Option<MachineKey>,
    file: Option<PathBuf>,
    /// The recovery keys that the operator has given.
    given: RecoveryKeys,
    seams: Seams,
    pub(crate) granted: watch::Sender<Option<Granted>>,
    /// The rotation for which this process has replaced the machine key.
    rotated: Mutex<u64>,
}

impl DiskKeys {
    pub(crate) fn new(config: &DatanodeConfig, seams: &Seams) -> Self {
        let (file, command) = (config.disk_key_file.as_deref(), config.disk_key_command.as_deref());
        Self {
            machine: MachineKey::of(seams, file, command),
            replaced: MachineKey::of(seams, command.and(file), None),
            file: file.filter(|_| command.is_none()).map(ToOwned::to_owned),
            given: config.recovery_keys.clone(),
            seams: seams.clone(),
            granted: watch::Sender::new(None),
            rotated: Mutex::default(),
        }
    }

    pub(crate) fn machine(&self) -> Option<&MachineKey> {
        self.machine.as_ref()
    }

    pub(crate) fn random(&self) -> &Arc<dyn Random> {
        &self.seams.random
    }

    pub(crate) fn granted(&self) -> Option<Granted> {
        self.granted.borrow().clone()
    }

    /// Returns the report of the datanode `node` with these `volumes`.
    pub(crate) fn report<'a>(
        &self,
        node: NodeUuid,
        volumes: impl Iterator<Item = &'a Arc<Volume>>,
    ) -> DiskKeysReport {
        let working = volumes.filter(|volume| !volume.has_failed() && !volume.is_released());
        let rotation = working.filter_map(|volume| volume.encryption.rotation()).min();
        let known = |granted: &Granted| granted.recovery.0.iter().map(|key| key.id).collect();
        DiskKeysReport {
            node_uuid: node.to_bytes(),
            known: self.granted.borrow().as_ref().map_or_default(known),
            rotation: rotation.unwrap_or(u64::MAX),
            encrypts: self.machine.is_some() || rotation.is_some(),
        }
    }

    /// Adds the leader's response to a report.
    pub(crate) fn accept(&self, grant: DiskKeysGrant) {
        self.granted.send_if_modified(|granted| {
            let is_known = granted.as_ref().is_some_and(|it| it.rotation == grant.rotation);
            let is_new = !is_known || !grant.recovery_keys.is_empty();
            let granted = granted.get_or_insert_default();
            granted.recovery.0.extend(grant.recovery_keys);
            granted.rotation = grant.rotation;
            is_new
        });
    }

    /// Unlocks `volume` with any key that fits, unless it is not locked. Writes nothing.
    ///
    /// # Errors
    ///
    /// Returns why the machine key does not unlock it.
    pub(crate) fn unlock(&self, volume: &Volume) -> Result<(), String> {
        let is_due = volume.encryption.is_locked() && !volume.has_failed();
        let Some(file) = volume.encryption.key_file().filter(|_| is_due) else { return Ok(()) };
        let random = self.random();
        let other = || {
            let replaced = self.replaced.as_ref().and_then(|key| file.unlock(key, random).ok());
            replaced
                .or_else(|| file.recover(&self.given.for_node(file.node()), random))
                .or_else(|| file.recover(&self.granted()?.recovery, random))
        };
        let unlocked = match &self.machine {
            Some(machine) => file.unlock(machine, random).map_err(|cause| cause.to_string()),
            None => Err("the settings name no machine key in `disk_key_file`".to_owned()),
        };
        volume.use_key(unlocked.or_else(|why| other().ok_or(why))?);
        Ok(())
    }

    /// Makes the current machine key wrap the directory's `key`. If a rotation is due, that is a new one.
    pub(super) fn rewrap(
        &self,
        file: &mut KeyFile,
        key: &DirectoryKey,
    ) -> Result<(), MachineKeyError> {
        let Some(machine) = &self.machine else { return Ok(()) };
        // The next start would otherwise find the directory locked.
        if matches!(file.is_wrapped_by(machine), Err(MachineKeyError::Missing(_))) {
            machine.prepare()?;
            warn!(?machine, "the machine key was missing, and has been written again");
        }
        let due = self.granted().map(|it| it.rotation).filter(|it| *it > file.message().rotation);
        if let Some(rotation) = due {
            let mut rotated = self.rotated.lock();
            if *rotated < rotation {
                // A key file that cannot be written may still have got a new key from its owner.
                match machine.rotate() {
                    Err(failure) if file.is_wrapped_by(machine)? => return Err(failure),
                    Ok(()) | Err(_) => *rotated = rotation,
                }
            }
        }
        if due.is_some() || !file.is_wrapped_by(machine)? {
            file.wrap_by_machine(key, machine)?;
            if let Some(rotation) = due {
                file.set_rotation(rotation);
            } else {
                warn!(?machine, "rewrapping a directory's key with a changed machine key");
            }
        }
        Ok(())
    }

    /// Whether the machine key is in a file on the file system `id`.
    pub(super) fn is_on_file_system(&self, id: u64) -> bool {
        let id_of = |file| self.seams.disk.file_system_id(file).ok().flatten();
        self.file.as_deref().and_then(id_of) == Some(id)
    }
}
