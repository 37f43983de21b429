//! The block store, which connects the parts of replica storage. The methods that [write](super::write) blocks are its
//! own, because they need all parts.

use std::sync::Arc;

use super::disks::Disks;
use super::map::ReplicaMap;
use super::replicas::Replicas;
use super::storage::Storage;
use super::sync::deferred::DeferredSyncs;
use super::volume::Volume;
use super::write::hashes_file::HandleBudget;
use super::write::partial_copies::PartialCopies;
use super::write::relink::SharedArrivals;
use crate::engine::inventory::Inventory;
use crate::incremental_block_report::PendingReports;

/// The replicas in all data directories of a datanode.
pub(crate) struct BlockStore {
    pub(crate) disks: Arc<Disks>,
    pub(crate) map: Arc<ReplicaMap>,
    /// The incremental block reports that wait for a heartbeat.
    pub(crate) reports: Arc<PendingReports>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) deferred_syncs: DeferredSyncs,
    pub(crate) partial_copies: PartialCopies,
    pub(super) hashes_handles: HandleBudget,
    pub(super) shared_arrivals: SharedArrivals,
}

impl BlockStore {
    /// Creates a store from the data directories and the inventory that start-up built from them.
    pub(crate) fn new(storages: Vec<Arc<Storage>>, inventory: Inventory) -> Self {
        let disks = Arc::new(Disks::new(storages));
        let map = Arc::new(ReplicaMap::new(inventory));
        let reports = Arc::default();
        let replicas = Arc::new(Replicas::new(&disks, &map, &reports));
        Self {
            deferred_syncs: DeferredSyncs::new(&disks, &map, &replicas),
            partial_copies: PartialCopies::default(),
            hashes_handles: HandleBudget::default(),
            shared_arrivals: SharedArrivals::default(),
            disks,
            map,
            reports,
            replicas,
        }
    }

    /// Stops using a draining directory if it is empty, and closes its files. Returns whether it did.
    pub(crate) fn release(&self, volume: &Volume) -> bool {
        let storage = self.disks.storage(volume.index());
        self.partial_copies.delete_all(volume.index());
        storage.packs.seal_if_unused();
        self.replicas.reclaim_all(storage);
        storage.packs.release_spare();
        let state = self.map.lock();
        if !volume.release_if(|| state.is_empty_in(volume)) {
            return false;
        }
        drop(state);
        volume.mark_drained();
        storage.packs.close();
        volume.unlock();
        true
    }
}
