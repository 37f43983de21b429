//! The finalized replicas of one data directory. Each is stored either as [files](super::files) or as a record in a
//! [pack](super::pack), and this module chooses between the two.

use std::sync::Arc;

use doldam_proto::id::NodeUuid;
use tracing::warn;

use super::StoreError;
use super::files::ReplicaFiles;
use super::format::layout::ReplicaName;
use super::pack::Packs;
use super::pack::format::Mark;
use super::pack::read::Access;
use super::read::open_replica::OpenReplica;
use super::volume::Volume;
use super::write::publish_queue::PublishQueue;
use crate::engine::replica::{Replica, ReplicaKey};
use crate::engine::startup_plan::Place;

/// A data directory, and the two forms in which it stores replicas.
pub(crate) struct Storage {
    pub(crate) volume: Arc<Volume>,
    pub(crate) files: ReplicaFiles,
    pub(crate) packs: Packs,
    pub(super) publish_queue: PublishQueue,
}

impl Storage {
    /// Creates the storage of `volume`. Its packs are unknown until it is [scanned](super::startup::scan).
    pub(crate) fn of(volume: &Arc<Volume>) -> Arc<Self> {
        Arc::new(Self {
            volume: Arc::clone(volume),
            files: ReplicaFiles::new(Arc::clone(volume)),
            packs: Packs::new(Arc::clone(volume)),
            publish_queue: PublishQueue::default(),
        })
    }

    /// Runs the [health check](Volume::check) of the data directory, which must belong to `node`.
    pub(crate) fn check(&self, node: NodeUuid) {
        self.volume.check(node, || self.packs.exist());
    }

    /// Opens a replica. `place` is where its files are, and `access` is how its record is read.
    pub(super) fn open(
        &self,
        key: ReplicaKey,
        replica: Replica,
        place: Place,
        access: Access,
    ) -> Result<OpenReplica, StoreError> {
        match replica.packed {
            Some(slot) => self.packs.open(key, slot, replica.length, access),
            None => self.files.open(place, key, replica),
        }
    }

    /// Durably takes a corrupt replica out of service. A failure is only logged.
    pub(super) fn quarantine(&self, key: ReplicaKey, replica: Replica) {
        let Some(slot) = replica.packed else {
            return self.files.quarantine(&ReplicaName::whole(key, replica.length));
        };
        if let Err(failure) = self.packs.mark(slot, Mark::Quarantined) {
            warn!(%failure, "cannot mark a bad replica");
        }
    }

    /// Durably returns a quarantined replica to service.
    pub(super) fn reinstate(&self, key: ReplicaKey, replica: Replica) -> Result<(), StoreError> {
        match replica.packed {
            Some(slot) => self.packs.mark(slot, Mark::Live),
            None => self.files.reinstate(&ReplicaName::whole(key, replica.length)),
        }
    }

    /// Deletes a replica that has left the inventory. If it has files, they are in `places`.
    ///
    /// # Errors
    ///
    /// Fails if the replica still exists.
    pub(super) fn delete(
        &self,
        key: ReplicaKey,
        replica: Replica,
        places: &[Place],
    ) -> Result<(), StoreError> {
        let Some(slot) = replica.packed else {
            return self.files.delete(&ReplicaName::whole(key, replica.length), places);
        };
        self.packs.delete(slot, replica.length);
        Ok(())
    }

    /// Deletes a copy that is not in the inventory. If it has files, `delete_files` deletes them.
    pub(super) fn delete_copy(
        &self,
        key: ReplicaKey,
        copy: Replica,
        delete_files: impl FnOnce(&ReplicaFiles, &ReplicaName),
    ) {
        match copy.packed {
            Some(slot) => self.packs.delete(slot, copy.length),
            None => delete_files(&self.files, &ReplicaName::whole(key, copy.length)),
        }
    }

    /// Deletes a replica that start-up has also found elsewhere.
    pub(crate) fn delete_duplicate(&self, key: ReplicaKey, copy: Replica) {
        let places = [Place::Blocks, Place::Quarantine];
        self.delete_copy(key, copy, |files, name| files.delete_replaced(name, &places));
    }
}
