//! The block store, which tracks the replicas of all data directories and controls reading, writing and deleting them.
//!
//! One lock guards the inventory and the table of open blocks. It is never held during I/O. A replica is in the
//! inventory only while its record or both of its files are complete (see [`publish`](super::write::publish)),
//! so any replica found there can be opened.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use doldam_proto::digest::ChainingValue;
use doldam_proto::id::Generation;
use doldam_runtime::disk::OpenMode;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::data::ReplicaData;
use super::disks::Disks;
use super::format::layout::{FileKind, ReplicaName};
use super::format::sidecar::Sidecar;
use super::pack::read::Access;
use super::read::handle_cache::ReplicaHandleCache;
use super::sync::deferred::DeferredSyncs;
use super::volume::Volume;
use super::write::hashes_file::HandleBudget;
use super::write::open::OpenFile;
use super::write::partial::Purpose;
use super::write::partial_copies::PartialCopies;
use super::{StoreError, is_damage, is_inaccessible};
use crate::engine::inventory::Inventory;
use crate::engine::open_blocks::{Claimed, OpenBlocks};
use crate::engine::read_history::ReadHistory;
use crate::engine::replica::{Replica, ReplicaKey, ReplicaState, VolumeIndex};
use crate::engine::startup_plan::Place;
use crate::incremental_block_report::PendingReports;

/// The replicas in all data directories of a datanode.
pub(crate) struct BlockStore {
    pub(crate) disks: Disks,
    state: Mutex<State>,
    deferred_syncs: DeferredSyncs,
    copy_prefixes: PartialCopies,
    pub(super) hashes_handles: HandleBudget,
    pending_reports: Arc<PendingReports>,
    /// Notified whenever a claim (the exclusive right to write or delete a block) is released.
    released: Notify,
}

/// The block store's in-memory state, guarded by one lock.
pub(crate) struct State {
    /// The finalized replicas on this datanode.
    pub(crate) inventory: Inventory,
    /// Blocks that are being written, were abandoned by their writer, or are being deleted.
    pub(crate) open: OpenBlocks<Arc<OpenFile>, CancellationToken>,
    /// The open files of recently read replicas.
    pub(super) handle_cache: ReplicaHandleCache,
    /// The recent long reads that bypassed the page cache. A read that repeats one of them fills the cache.
    pub(crate) read_history: ReadHistory,
    /// Further corrupt copies of a replica that start-up found. The inventory records only one copy, and these are in
    /// other data directories.
    pub(crate) other_bad: BTreeMap<ReplicaKey, Vec<Replica>>,
    /// Quarantined replicas that were checked again, with the hash of those that are intact.
    pub(super) rechecked: BTreeMap<ReplicaKey, Option<ChainingValue>>,
}

/// A replica that is open for reading. It stays readable even if it is deleted in the meantime.
pub(crate) struct OpenReplica {
    /// The block id and generation stamp.
    pub(crate) key: ReplicaKey,
    /// The block's length in bytes.
    pub(crate) length: u64,
    /// The bytes of the block.
    pub(crate) data: ReplicaData,
    /// The path of the data file, for error messages.
    pub(crate) data_path: PathBuf,
    /// The data directory that holds the replica.
    pub(crate) volume: VolumeIndex,
    /// The open sidecar, which holds the replica's hash tree.
    pub(crate) sidecar: Sidecar,
}

impl BlockStore {
    /// Creates a store from the data directories and the inventory that start-up built from them.
    pub(crate) fn new(
        volumes: Vec<Arc<Volume>>,
        inventory: Inventory,
        pending_reports: Arc<PendingReports>,
    ) -> Self {
        let (open, handle_cache) = (OpenBlocks::default(), ReplicaHandleCache::default());
        let (other_bad, rechecked) = (BTreeMap::new(), BTreeMap::new());
        let read_history = ReadHistory::default();
        let state = State { inventory, open, handle_cache, read_history, other_bad, rechecked };
        let deferred_syncs = DeferredSyncs::default();
        let (copy_prefixes, released) = (PartialCopies::default(), Notify::new());
        let state = Mutex::new(state);
        Self {
            disks: Disks::new(volumes),
            state,
            deferred_syncs,
            copy_prefixes,
            hashes_handles: HandleBudget::default(),
            pending_reports,
            released,
        }
    }

    /// Returns the data directories in their configured order, except those that have been drained.
    pub(crate) fn volumes(&self) -> Vec<&Arc<Volume>> {
        self.disks.all().filter(|volume| !volume.is_released()).collect()
    }

    /// Returns the data directory at `index`.
    pub(crate) fn volume(&self, index: VolumeIndex) -> &Arc<Volume> {
        self.disks.get(index)
    }

    /// Locks the inventory and the table of open blocks. Do not hold the guard during I/O.
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Takes the lock that must be held while files move into or out of a data directory's quarantine. Take it before
    /// [`state`](Self::state).
    pub(crate) fn quarantining(&self, volume: VolumeIndex) -> MutexGuard<'_, ()> {
        self.volume(volume).quarantining.lock()
    }

    /// Returns the queue of replicas that wait for a deferred sync.
    pub(crate) fn deferred_syncs(&self) -> &DeferredSyncs {
        &self.deferred_syncs
    }

    /// Returns the partly received blocks that are kept from interrupted re-replications, so that a retry can resume
    /// them.
    pub(super) fn copy_prefixes(&self) -> &PartialCopies {
        &self.copy_prefixes
    }

    /// Returns the queue of incremental block reports for the namenode.
    pub(crate) fn pending_reports(&self) -> &PendingReports {
        &self.pending_reports
    }

    /// Returns the inventory entry of the replica `key` if it is readable.
    ///
    /// # Errors
    ///
    /// Fails if the replica is missing, has another generation stamp, or is quarantined.
    pub(crate) fn find(&self, key: ReplicaKey) -> Result<Replica, StoreError> {
        let state = self.state();
        match state.inventory.get(key) {
            Some(replica) if replica.is_good() => Ok(replica),
            Some(_) => Err(StoreError::Quarantined { key }),
            None => Err(match state.inventory.newest(key.block) {
                Some(found) => StoreError::OtherGeneration { key, found },
                None => StoreError::NotFound { key },
            }),
        }
    }

    /// Returns the keys and lengths of up to `count` replicas that follow `after`.
    pub(crate) fn replicas_after(&self, after: ReplicaKey, count: usize) -> Vec<(ReplicaKey, u64)> {
        let page = self.state().inventory.slice_after(Some(after), count);
        page.into_iter().map(|(key, replica)| (key, replica.length)).collect()
    }

    /// Opens the replica `key`, and quarantines it if that reveals corruption.
    ///
    /// # Errors
    ///
    /// Fails like [`find`](Self::find), or if the replica is corrupt or cannot be opened.
    pub(crate) fn open(&self, key: ReplicaKey) -> Result<OpenReplica, StoreError> {
        self.open_with(key, Access::Fresh)
    }

    /// Like [`open`](Self::open). `access` determines how a packed replica is read.
    pub(crate) fn open_with(
        &self,
        key: ReplicaKey,
        access: Access,
    ) -> Result<OpenReplica, StoreError> {
        loop {
            let replica = self.find(key)?;
            let volume = self.volume(replica.volume);
            if volume.is_unresponsive() {
                return Err(unresponsive_error(volume));
            }
            let opened = match replica.packed {
                Some(slot) => volume.open_packed(key, slot, replica.length, access),
                None => self.open_files(key, replica),
            };
            // A replica that was deleted or moved after the lookup above is not corrupt. The space of a record may have
            // been freed while it was read.
            let may_be_stale = opened.is_err() || replica.packed.is_some();
            if may_be_stale && self.find(key)?.location() != replica.location() {
                continue;
            }
            let opened = opened.map_err(|failure| self.note_read_error(key, failure));
            if let (Err(StoreError::Damaged { .. }), Some(slot)) = (&opened, replica.packed) {
                volume.packs().suspect(slot.pack);
            }
            return opened;
        }
    }

    /// Handles an error from reading a replica: quarantines the replica if it is corrupt, and withdraws it if it is
    /// inaccessible. Returns the error to report.
    pub(crate) fn note_read_error(&self, key: ReplicaKey, failure: StoreError) -> StoreError {
        let what = match &failure {
            StoreError::Damaged { what, .. } => what.clone(),
            StoreError::Disk { during, source, .. } if is_damage(source) => {
                format!("{during}: {source}")
            }
            StoreError::Disk { path, source, .. } if is_inaccessible(source) => {
                return self.withdraw_inaccessible(key, path, source);
            }
            _ => return failure,
        };
        self.quarantine(key, &what);
        StoreError::Damaged { key, what }
    }

    /// Like [`open`](Self::open), but never quarantines the replica.
    pub(super) fn open_files(
        &self,
        key: ReplicaKey,
        replica: Replica,
    ) -> Result<OpenReplica, StoreError> {
        self.open_files_in(Place::Blocks, key, replica)
    }

    /// Like [`open_files`](Self::open_files), for a replica whose files are in `place`.
    pub(super) fn open_files_in(
        &self,
        place: Place,
        key: ReplicaKey,
        replica: Replica,
    ) -> Result<OpenReplica, StoreError> {
        let (volume, name) = (self.volume(replica.volume), ReplicaName::whole(key, replica.length));
        if let Some(slot) = replica.packed {
            return volume.open_packed(key, slot, replica.length, Access::Fresh);
        }
        let path = |kind| volume.layout().file(place, &name, kind);
        let data_path = path(FileKind::Data);
        let data = ReplicaData::open(volume, &data_path, OpenMode::Read)
            .map_err(StoreError::disk(&data_path, "opening a block"))?;
        let found = data.len().map_err(StoreError::disk(&data_path, "opening a block"))?;
        // The data file may be longer than the replica, because an append continues in the same file.
        if found < replica.length {
            let what = format!("its data file has {found} bytes instead of {}", replica.length);
            return Err(StoreError::Damaged { key, what });
        }
        // A deferred sync may be renaming the sidecar concurrently, so try its final name too.
        let open = |kind| Sidecar::open(volume.disk(), &path(kind), key, replica.length);
        let sidecar = match open(FileKind::side_of(replica.state)) {
            Err(StoreError::Disk { source, .. })
                if source.kind() == io::ErrorKind::NotFound
                    && replica.state == ReplicaState::Unsynced =>
            {
                open(FileKind::Side)
            }
            opened => opened,
        }?;
        let Replica { length, volume, .. } = replica;
        Ok(OpenReplica { key, length, data, data_path, volume, sidecar })
    }

    /// Claims the exclusive right to write the block `key` from its first byte, until the claim is dropped. Writers
    /// with older generation stamps are fenced.
    ///
    /// An existing replica that is corrupt or on a failed data directory does not prevent this. The new replica
    /// replaces it.
    ///
    /// # Errors
    ///
    /// Fails if the replica already exists or is being written, or if a newer generation stamp exists.
    pub(crate) fn claim_for_new_write(
        self: &Arc<Self>,
        key: ReplicaKey,
        fenced: &CancellationToken,
    ) -> Result<Claim, StoreError> {
        let mut state = self.state();
        state.check_absent(key)?;
        let stored = state.inventory.newest(key.block);
        let claimed = state.open.claim_for_new_write(key, fenced.clone(), stored);
        claimed.map_err(|refusal| StoreError::refused(key, refusal))?;
        state.fence(key);
        drop(state);
        Ok(Claim::held(Arc::clone(self), key))
    }

    /// Claims the exclusive right to receive the replica `key` through re-replication.
    ///
    /// # Errors
    ///
    /// Fails like `claim_for_new_write`, except that an abandoned open block does not prevent the claim.
    pub(crate) fn claim_copy(self: &Arc<Self>, key: ReplicaKey) -> Result<Claim, StoreError> {
        let mut state = self.state();
        state.check_absent(key)?;
        let stored = state.inventory.newest(key.block);
        let claimed = state.open.claim(key, Claimed::Copy, stored);
        claimed.map_err(|refusal| StoreError::refused(key, refusal))?;
        drop(state);
        Ok(Claim::held(Arc::clone(self), key))
    }

    /// Returns a future that completes when any claim on a block is released. Only releases after the future is enabled
    /// count. Cancel-safe.
    pub(crate) fn released(&self) -> tokio::sync::futures::Notified<'_> {
        self.released.notified()
    }
}

/// Returns the timeout error for an unresponsive data directory. Callers return it instead of accessing the directory
/// again.
pub(super) fn unresponsive_error(volume: &Volume) -> StoreError {
    StoreError::Disk {
        path: volume.layout().root().to_owned(),
        during: "accessing an unresponsive data directory",
        source: io::ErrorKind::TimedOut.into(),
    }
}

impl State {
    /// Checks that a new replica may be written as `key`. An existing replica that is corrupt or on a failed data
    /// directory may be replaced.
    ///
    /// # Errors
    ///
    /// Fails if a healthy replica already exists.
    pub(super) fn check_absent(&self, key: ReplicaKey) -> Result<(), StoreError> {
        match self.inventory.get(key) {
            Some(replica) if replica.is_good() && !self.inventory.is_withdrawn(key) => {
                Err(StoreError::Exists { key })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Rejects generation stamps older than `key`'s for this block from here on, and cancels the writers that use them.
    pub(crate) fn fence(&mut self, key: ReplicaKey) {
        // Skip the common case of a block's first generation stamp, which has no older one to fence.
        if key.generation > Generation(1) {
            self.open.fence(key);
            self.open.writers_below(key).for_each(CancellationToken::cancel);
        }
    }

    /// Returns the newest generation stamp seen for the block, if it is newer than `key`'s.
    pub(crate) fn newer_than(&self, key: ReplicaKey, purpose: Purpose) -> Option<Generation> {
        let stored = self.inventory.newest(key.block);
        match purpose {
            Purpose::Write => self.open.newer_than(key, stored),
            Purpose::Copy => self.open.newer_than_copy(key, stored),
        }
    }
}

/// The exclusive right to write or delete a replica. It is released on drop.
pub(crate) struct Claim {
    store: Arc<BlockStore>,
    key: ReplicaKey,
}

impl Claim {
    /// Creates the guard that releases the claim on `key` when dropped. The caller must already have marked the replica
    /// as claimed in the store's state.
    pub(super) fn held(store: Arc<BlockStore>, key: ReplicaKey) -> Self {
        Self { store, key }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.store.state().open.release(self.key);
        self.store.released.notify_waiters();
    }
}
