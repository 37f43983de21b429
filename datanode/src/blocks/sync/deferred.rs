//! Syncs replicas whose writers did not wait for a sync.
//!
//! A replica that was finalized without a sync waits here for a few seconds, so that several share the work. Then both
//! of its files and their directory are synced, and its sidecar loses the suffix `.unsynced`. A replica that still has
//! that suffix at start-up is verified and [rewritten](super::rewrite) first: after a power failure its files may hold
//! anything, and after a failed sync the disk may hold less than a read returns.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use doldam_runtime::limit::Limit;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::warn;

use crate::blocks::StoreError;
use crate::blocks::disks::Disks;
use crate::blocks::files::is_gone;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::map::ReplicaMap;
use crate::blocks::replicas::Replicas;
use crate::blocks::volume::Volume;
use crate::engine::replica::{Replica, ReplicaKey, ReplicaState, VolumeIndex};
use crate::engine::startup_plan::Place;

/// The most unsynced replicas that may be queued. Beyond this, writers sync immediately.
const WAITING_MAX: Limit = Limit::new("datanode.deferred_syncs", 1024);

/// Queues the replicas that wait for a deferred sync, and syncs them.
pub(crate) struct DeferredSyncs {
    pub(super) disks: Arc<Disks>,
    pub(super) map: Arc<ReplicaMap>,
    pub(super) replicas: Arc<Replicas>,
    waiting: Mutex<VecDeque<DeferredSync>>,
    /// The number of queued replicas that count against `WAITING_MAX`: those not found at start-up.
    bare: AtomicUsize,
    /// Unsynced replicas that were found at start-up and are not verified yet.
    unverified: Mutex<BTreeSet<ReplicaKey>>,
    /// Replicas whose sync failed, or may have failed before this process started. A later successful sync of the same
    /// files does not prove that they are durable.
    doubtful: Mutex<BTreeSet<ReplicaKey>>,
    arrived: Notify,
}

/// A replica that waits for a deferred sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DeferredSync {
    /// The replica to sync.
    key: ReplicaKey,
    /// Whether the replica was found unsynced at start-up, and so must be verified first.
    verify_first: bool,
}

impl DeferredSync {
    /// Returns whether this entry counts against `WAITING_MAX`.
    fn counts_against_limit(&self) -> bool {
        !self.verify_first
    }
}

impl DeferredSyncs {
    pub(in crate::blocks) fn new(
        disks: &Arc<Disks>,
        map: &Arc<ReplicaMap>,
        replicas: &Arc<Replicas>,
    ) -> Self {
        Self {
            disks: Arc::clone(disks),
            map: Arc::clone(map),
            replicas: Arc::clone(replicas),
            waiting: Mutex::default(),
            bare: AtomicUsize::new(0),
            unverified: Mutex::default(),
            doubtful: Mutex::default(),
            arrived: Notify::new(),
        }
    }

    /// Returns whether another replica may be queued instead of being synced immediately.
    pub(crate) fn has_room(&self) -> bool {
        self.bare.load(Ordering::Relaxed) < WAITING_MAX.get()
    }

    /// Returns whether a sync of the replica failed or may have failed, in which case it must be rewritten to new
    /// files.
    pub(super) fn is_doubtful(&self, key: ReplicaKey) -> bool {
        self.doubtful.lock().contains(&key)
    }

    /// Clears the replica's failed-sync mark after it has been rewritten to new files.
    pub(super) fn trust(&self, key: ReplicaKey) {
        self.doubtful.lock().remove(&key);
    }

    /// Queues a replica. Set `verify_first` for a replica that was found unsynced at start-up.
    pub(crate) fn push(&self, key: ReplicaKey, verify_first: bool) {
        if verify_first {
            self.unverified.lock().insert(key);
        }
        self.add(DeferredSync { key, verify_first });
    }

    fn add(&self, late: DeferredSync) {
        self.bare.fetch_add(usize::from(late.counts_against_limit()), Ordering::Relaxed);
        self.waiting.lock().push_back(late);
        self.arrived.notify_one();
    }

    /// Waits until a replica is queued. Cancel-safe.
    pub(crate) async fn arrived(&self) {
        if self.waiting.lock().is_empty() {
            self.arrived.notified().await;
        }
    }

    /// Returns the number of replicas that a power failure may have corrupted: they were found unsynced at start-up and
    /// are not verified yet.
    pub(crate) fn unverified(&self) -> u64 {
        self.unverified.lock().len() as u64
    }

    fn take(&self) -> VecDeque<DeferredSync> {
        let mut waiting = self.waiting.lock();
        self.bare.store(0, Ordering::Relaxed);
        std::mem::take(&mut *waiting)
    }

    /// Requeues replicas that were taken from the queue but have to keep waiting.
    pub(crate) fn put_back(&self, mut batch: VecDeque<DeferredSync>) {
        let bare = batch.iter().filter(|late| late.counts_against_limit()).count();
        self.bare.fetch_add(bare, Ordering::Relaxed);
        self.waiting.lock().append(&mut batch);
    }

    /// Queues the replicas that start-up found unsynced, to be verified and synced.
    pub(crate) fn queue_found_unsynced(&self, found: impl IntoIterator<Item = ReplicaKey>) {
        let is_unsynced = |key: &ReplicaKey| {
            self.map.find(*key).is_ok_and(|held| held.state == ReplicaState::Unsynced)
        };
        for key in found.into_iter().filter(is_unsynced) {
            self.doubtful.lock().insert(key);
            self.push(key, true);
        }
    }

    /// Syncs all queued replicas sequentially.
    #[cfg(test)]
    pub(crate) fn sync_all_deferred(&self) {
        for (index, batch) in self.take_deferred(u64::MAX) {
            let synced = self.sync_part(batch);
            self.confirm(index, synced);
        }
    }

    /// Takes replicas from the deferred sync queue, in one batch per data directory.
    ///
    /// Deleted replicas are discarded. Those found unsynced at start-up stay queued, once about `found_bytes` of them
    /// have been taken from their directory.
    pub(crate) fn take_deferred(
        &self,
        found_bytes: u64,
    ) -> BTreeMap<VolumeIndex, VecDeque<DeferredSync>> {
        let mut batches: BTreeMap<VolumeIndex, VecDeque<DeferredSync>> = BTreeMap::new();
        let waiting = self.take();
        let mut taken: BTreeMap<VolumeIndex, u64> = BTreeMap::new();
        let mut rest = VecDeque::new();
        let state = self.map.lock();
        for late in waiting {
            let Some(held) = state.inventory.get(late.key) else {
                self.unverified.lock().remove(&late.key);
                self.doubtful.lock().remove(&late.key);
                continue;
            };
            if late.verify_first {
                let taken = taken.entry(held.volume).or_default();
                if *taken >= found_bytes {
                    rest.push_back(late);
                    continue;
                }
                *taken += held.length;
            }
            batches.entry(held.volume).or_default().push_back(late);
        }
        drop(state);
        self.put_back(rest);
        batches
    }

    /// Syncs the files of the replicas in `part`, and returns those that are ready to be [confirmed](Self::confirm).
    /// Performs blocking I/O.
    pub(crate) fn sync_part(&self, part: VecDeque<DeferredSync>) -> Vec<(ReplicaKey, Replica)> {
        let mut synced: Vec<(ReplicaKey, Replica)> = Vec::new();
        for late in part {
            let key = late.key;
            let on_silent = |held: Replica| self.disks.volume(held.volume).is_unresponsive();
            let verified = if self.map.find(key).is_ok_and(on_silent) {
                None // I/O on an unresponsive data directory could block forever.
            } else if late.verify_first || self.is_doubtful(key) {
                Some(self.verify_or_rewrite(key))
            } else {
                Some(Ok(()))
            };
            if let Some(Err(failure)) = &verified
                && (matches!(failure, StoreError::BeingWritten { .. }) || failure.is_transient())
            {
                self.add(late);
                continue;
            }
            // The replica no longer counts as unverified, because the namenode will learn of any failure: a corrupt
            // replica is quarantined, and a failed data directory is reported.
            self.unverified.lock().remove(&key);
            match verified {
                Some(Ok(())) => {}
                Some(Err(failure)) => {
                    warn!(%key, %failure, "a replica that was never synced cannot be confirmed");
                    continue;
                }
                None => continue,
            }
            // A replica that was deleted, quarantined or replaced in the meantime needs no sync.
            let Some(replica) = self.map.find(key).ok().filter(|held| held.packed.is_none()) else {
                continue;
            };
            match self.sync_files(key, replica) {
                Ok(()) => synced.push((key, replica)),
                Err(failure) => self.note_sync_failure(key, replica, &failure),
            }
        }
        synced
    }

    /// Verifies a replica, and rewrites it to new files if an earlier sync may have failed.
    fn verify_or_rewrite(&self, key: ReplicaKey) -> Result<(), StoreError> {
        if !self.is_doubtful(key) {
            return self.replicas.verify(key, None);
        }
        match self.rewrite_after_failed_sync(key) {
            Err(failure) if failure.is_full() => {
                self.replicas.verify(key, None)?;
                // There is no space to rewrite the replica, so sync its old files, which is usually enough. A sync that
                // succeeds after a failed one proves nothing, so the replica stays marked as unsynced for the next
                // start-up.
                let replica = self.map.find(key)?;
                if self.sync_files(key, replica).is_ok() {
                    _ = self.disks.storage(replica.volume).files.sync_names(key.block);
                }
                Err(failure)
            }
            written => written,
        }
    }

    /// Syncs an unsynced replica immediately, before an append shares its data file. There are two reasons. A block
    /// that continues the replica must be as durable as the replica was promised to be. Also, if two blocks share a
    /// file, a failed sync of one must not lose the other's bytes.
    ///
    /// Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the replica's files cannot be synced.
    pub(crate) fn settle(&self, key: ReplicaKey) -> Result<(), StoreError> {
        let replica = self.map.find(key)?;
        if replica.state != ReplicaState::Unsynced {
            return Ok(());
        }
        let volume = self.disks.volume(replica.volume);
        let name = ReplicaName::whole(key, replica.length);
        if volume.has_failed() {
            let path = volume.layout().file(Place::Blocks, &name, FileKind::Data);
            let cause = std::io::Error::other("its data directory failed");
            return Err(StoreError::disk(path, "syncing a replica")(cause));
        }
        if self.is_doubtful(key) {
            self.rewrite_after_failed_sync(key)?;
        }
        let confirmed = self.disks.storage(replica.volume).files.settle(&name);
        confirmed.inspect_err(|failure| self.note_sync_failure(key, replica, failure))?;
        self.map.set_final(key);
        Ok(())
    }

    fn sync_files(&self, key: ReplicaKey, replica: Replica) -> Result<(), StoreError> {
        self.disks.storage(replica.volume).files.sync(&ReplicaName::whole(key, replica.length))
    }

    /// Finishes the sync of replicas whose files are already synced: syncs each of their directories once, and then
    /// renames the sidecars to their final names. Performs blocking I/O.
    ///
    /// This order ensures that a final name always implies durable data, so start-up can trust the name however the
    /// previous process ended. If a power failure undoes the rename, the `.unsynced` name only causes the replica to be
    /// verified again.
    pub(crate) fn confirm(&self, index: VolumeIndex, synced: Vec<(ReplicaKey, Replica)>) {
        let dir_of = |key: ReplicaKey, replica: Replica| {
            self.disks.volume(replica.volume).layout().directory(Place::Blocks, key.block)
        };
        let directories: BTreeSet<PathBuf> =
            synced.iter().map(|(key, replica)| dir_of(*key, *replica)).collect();
        let mut failed: BTreeSet<PathBuf> = BTreeSet::new();
        for directory in directories {
            let volume = self.disks.volume(index);
            if let Err(cause) = volume.disk().sync_dir(&directory) {
                let failure = StoreError::disk(&directory, "syncing a directory")(cause);
                warn!(%failure, "a deferred sync failed");
                volume.note_error(&failure);
                failed.insert(directory);
            }
        }
        for (key, replica) in synced {
            let volume = self.disks.volume(replica.volume);
            if failed.contains(&dir_of(key, replica)) {
                self.sync_again(key, volume);
                continue;
            }
            let name = ReplicaName::whole(key, replica.length);
            match self.disks.storage(replica.volume).files.confirm(&name) {
                Ok(()) => {
                    self.map.set_final(key);
                    self.replicas.remove_superseded_open(key);
                }
                Err(failure) => self.note_sync_failure(key, replica, &failure),
            }
        }
    }

    fn note_sync_failure(&self, key: ReplicaKey, replica: Replica, failure: &StoreError) {
        // Missing files mean that the replica was deleted in the meantime, not that the data directory has failed.
        if !is_gone(failure) {
            warn!(%failure, "a deferred sync failed");
            let volume = self.disks.volume(replica.volume);
            self.doubtful.lock().insert(key);
            volume.note_error(failure);
            self.sync_again(key, volume);
        }
    }

    /// Queues a replica whose sync has failed, unless the error has made its data directory a failed one.
    fn sync_again(&self, key: ReplicaKey, volume: &Volume) {
        if !volume.has_failed() {
            self.push(key, false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blocks::store::BlockStore;
    use crate::testing::cluster::key;
    use crate::testing::{Operation, UnreliableDisk, bytes, open_store, store_block};

    fn state_of(store: &BlockStore, block: u64) -> Option<ReplicaState> {
        store.map.lock().inventory.get(key(block)).map(|held| held.state)
    }

    #[test]
    fn writers_sync_immediately_when_the_deferred_queue_is_full() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), UnreliableDisk::untracked());
        let store = open_store(disk.handle(), &[dir.path()]);
        for block in 0..WAITING_MAX.get() as u64 {
            store.deferred_syncs.push(key(1000 + block), false);
        }
        let before = disk.syncs();
        store_block(&store, key(1), &bytes(10), false);
        assert_eq!(state_of(&store, 1), Some(ReplicaState::Final));
        assert_eq!(disk.syncs() - before, 3);
        // This empties the queue, because replicas that do not exist need no sync.
        store.deferred_syncs.sync_all_deferred();
        store_block(&store, key(2), &bytes(10), false);
        assert_eq!(state_of(&store, 2), Some(ReplicaState::Unsynced));
    }

    #[test]
    fn replicas_found_at_startup_are_synced_in_batches_without_delaying_new_ones() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), UnreliableDisk::untracked());
        let store = open_store(disk.handle(), &[dir.path()]);
        (1..=3).for_each(|block| store_block(&store, key(block), &bytes(10), false));
        drop(store);
        let store = open_store(disk.handle(), &[dir.path()]);
        store.deferred_syncs.queue_found_unsynced((1..=3).map(key));
        store_block(&store, key(4), &bytes(10), false);
        let taken = |found_bytes| -> Vec<ReplicaKey> {
            let batches = store.deferred_syncs.take_deferred(found_bytes);
            batches.into_values().flatten().map(|late| late.key).collect()
        };
        assert_eq!(taken(15), [1, 2, 4].map(key));
        assert_eq!(taken(15), [key(3)]);
        assert_eq!(taken(15), []);
    }

    #[test]
    fn replicas_in_one_directory_share_a_directory_sync() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), UnreliableDisk::untracked());
        let store = open_store(disk.handle(), &[dir.path()]);
        for block in [1, 65, 129] {
            store_block(&store, key(block), &bytes(10), false);
        }
        let before = disk.syncs();
        store.deferred_syncs.sync_all_deferred();
        assert_eq!(disk.syncs() - before, 3 * 2 + 1);
        assert_eq!(state_of(&store, 129), Some(ReplicaState::Final));
    }

    #[test]
    fn a_sync_that_lacks_file_descriptors_is_repeated() {
        const EMFILE: i32 = 24;
        for (operation, path) in [(Operation::Open, ".data"), (Operation::SyncDir, "blocks/")] {
            let fixture = crate::testing::open::fixture();
            store_block(&fixture.store, key(1), &bytes(10), false);
            fixture.disk.fail(operation, path, EMFILE);
            fixture.store.deferred_syncs.sync_all_deferred();
            fixture.store.deferred_syncs.sync_all_deferred();
            assert_eq!(state_of(&fixture.store, 1), Some(ReplicaState::Unsynced));
            fixture.disk.heal();
            fixture.store.deferred_syncs.sync_all_deferred();
            assert_eq!(state_of(&fixture.store, 1), Some(ReplicaState::Final), "{operation:?}");
        }
    }

    #[test]
    fn a_replica_whose_sync_fails_never_counts_as_final() {
        for (operation, path) in [(Operation::Sync, ".data"), (Operation::SyncDir, "blocks/")] {
            let (dir, disk) = (tempfile::tempdir().unwrap(), UnreliableDisk::untracked());
            let store = open_store(disk.handle(), &[dir.path()]);
            store_block(&store, key(1), &bytes(10), false);
            disk.fail(operation, path, 5);
            store.deferred_syncs.sync_all_deferred();
            assert_eq!(state_of(&store, 1), Some(ReplicaState::Unsynced), "{operation:?}");
            assert!(store.disks.volumes()[0].has_failed());
            disk.heal();
            // The replica is still readable from the page cache, even if it did not reach the disk.
            store.replicas.verify(key(1), None).unwrap();
        }
    }
}
