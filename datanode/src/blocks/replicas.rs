//! Operations on stored replicas, which keep the [map](super::map), the [disks](super::disks) and the namenode in
//! agreement. This file opens and verifies replicas.

mod compaction;
pub(crate) mod quarantine;
mod relocate;
mod removal;
mod rewrite;
pub(crate) mod sweep;
mod trim;
pub(crate) mod withdrawal;

use std::sync::Arc;

use super::disks::Disks;
use super::map::ReplicaMap;
use super::pack::read::Access;
use super::read::handle_cache::is_of;
use super::read::open_replica::OpenReplica;
use super::read::readable::Readable;
use super::read::verify::Verification;
use super::{StoreError, is_damage, is_inaccessible};
use crate::engine::open_blocks::to_read;
use crate::engine::receive::ExpectedReplica;
use crate::engine::replica::ReplicaKey;
use crate::engine::startup_plan::Place;
use crate::incremental_block_report::PendingReports;

/// The maximum number of times that a read looks up and opens a replica. It retries if the replica disappears between
/// these two steps.
const ATTEMPTS_MAX: usize = 8;

/// Reads, verifies, quarantines, moves and deletes the replicas of all data directories.
pub(crate) struct Replicas {
    disks: Arc<Disks>,
    map: Arc<ReplicaMap>,
    reports: Arc<PendingReports>,
}

impl Replicas {
    pub(super) fn new(
        disks: &Arc<Disks>,
        map: &Arc<ReplicaMap>,
        reports: &Arc<PendingReports>,
    ) -> Self {
        Self { disks: Arc::clone(disks), map: Arc::clone(map), reports: Arc::clone(reports) }
    }

    /// Opens the replica `key`, and quarantines it if that reveals corruption.
    ///
    /// # Errors
    ///
    /// Fails like [`ReplicaMap::find`], or if the replica is corrupt or cannot be opened.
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
            let replica = self.map.find(key)?;
            let storage = self.disks.storage(replica.volume);
            if storage.volume.is_unresponsive() {
                return Err(storage.volume.unresponsive_error());
            }
            let opened = storage.open(key, replica, Place::Blocks, access);
            // A replica that was deleted or moved after the lookup above is not corrupt. The space of a record may have
            // been freed while it was read.
            let may_be_stale = opened.is_err() || replica.packed.is_some();
            if may_be_stale && self.map.find(key)?.location() != replica.location() {
                continue;
            }
            let opened = opened.map_err(|failure| self.note_read_error(key, failure));
            if let (Err(StoreError::Damaged { .. }), Some(slot)) = (&opened, replica.packed) {
                storage.packs.suspect(slot.pack);
            }
            return opened;
        }
    }

    /// Like [`open`](Self::open), but reuses the replica's files from the handle cache, or adds them to it for the next
    /// reader.
    ///
    /// # Errors
    ///
    /// Fails if the replica is missing, is corrupt or cannot be opened.
    pub(crate) fn open_for_reader(&self, key: ReplicaKey) -> Result<Arc<OpenReplica>, StoreError> {
        let replica = self.map.find(key)?;
        if replica.packed.is_some() {
            return self.open_with(key, Access::Cached).map(Arc::new);
        }
        let kept = self.map.lock().handle_cache.get(key, replica);
        if let Some(open) = kept.filter(|_| !self.disks.volume(replica.volume).is_unresponsive()) {
            return Ok(open);
        }
        let open = Arc::new(self.open(key)?);
        let _oldest = {
            let state = &mut *self.map.lock();
            // Cache the replica only if it was not deleted while it was being opened.
            let is_held = state.inventory.get(key).is_some_and(|held| is_of(&open, held));
            is_held.then(|| state.handle_cache.keep(Arc::clone(&open)))
        };
        Ok(open)
    }

    /// Opens a replica or open block that has the block's first `length` bytes. Prefers `key`'s generation stamp, and
    /// otherwise uses the newest one that is long enough.
    ///
    /// # Errors
    ///
    /// Fails if no local copy is long enough, or the copy cannot be opened.
    pub(crate) fn open_to_read(
        &self,
        key: ReplicaKey,
        length: u64,
    ) -> Result<Readable, StoreError> {
        let mut refusal = StoreError::NotFound { key };
        for _ in 0..ATTEMPTS_MAX {
            let (found, file) = {
                let state = self.map.lock();
                let held = state.held(key);
                let Some(found) = to_read(&held, key.generation, length) else {
                    drop(state);
                    return Err(self.map.unreadable_error(key, length, !held.is_empty()));
                };
                let found_key = ReplicaKey { generation: found.generation, ..key };
                let file = found.is_open.then(|| state.open.get(found_key).cloned()).flatten();
                (found_key, file)
            };
            if let Some(file) = file {
                return Ok(Readable::Open(found, file));
            }
            match self.open_for_reader(found) {
                Ok(replica) => return Ok(Readable::Whole(replica)),
                // The replica was just deleted or found corrupt. Retry, because another generation may have the bytes.
                Err(failure) => refusal = failure,
            }
        }
        Err(refusal)
    }

    /// Verifies a whole replica, and compares it with `expected` if given. Quarantines the replica if it is corrupt.
    ///
    /// Blocks while it reads the whole replica.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Damaged`] if the replica is corrupt. Other errors mean that it could not be checked.
    pub(crate) fn verify(
        &self,
        key: ReplicaKey,
        expected: Option<ExpectedReplica>,
    ) -> Result<(), StoreError> {
        self.verify_each(key, expected, |_offset, _bytes| Ok(())).map(drop)
    }

    /// Verifies a whole replica like `verify`, and passes each verified chunk with its offset to `each`.
    ///
    /// # Errors
    ///
    /// Fails like `verify`, or with an error from `each`. Errors from `each` do not quarantine the replica.
    pub(crate) fn verify_each(
        &self,
        key: ReplicaKey,
        expected: Option<ExpectedReplica>,
        mut each: impl FnMut(u64, &[u8]) -> Result<(), StoreError>,
    ) -> Result<Verification, StoreError> {
        self.map.evict_handle(key); // The cached open files may be the ones that are suspected to be corrupt.
        let judged = |failure| self.note_read_error(key, failure);
        let begun = self.open(key).and_then(|replica| Verification::begin(replica, expected));
        let mut verification = begun.map_err(judged)?;
        let mut offset = 0;
        loop {
            match verification.step().map_err(judged)? {
                0 => return Ok(verification),
                count => {
                    each(offset, verification.last_bytes(count))?;
                    offset += count;
                }
            }
        }
    }

    /// Handles a read error, and quarantines a finalized replica if the error indicates corruption. An open block is
    /// never quarantined, because it may be the only copy of its data.
    pub(crate) fn judge(&self, readable: &Readable, failure: StoreError) -> StoreError {
        match readable {
            Readable::Whole(replica) => self.note_read_error(replica.key, failure),
            Readable::Open(..) => failure,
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
}
