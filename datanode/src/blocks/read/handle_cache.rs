//! Caches the open files of recently read replicas.
//!
//! Random reads request single 64 KiB groups of the same blocks. Opening the data file and the sidecar and gathering
//! the hash proof costs half as much as reading such a group. So the cache holds the open files, and the hash tree of a
//! replica that is read again. It holds no block data.
//!
//! An entry is evicted when its replica is deleted or found corrupt, so that the space is freed. It is also evicted
//! before the replica is verified, because the cached files may be the ones that are suspected to be corrupt.

use std::collections::BTreeMap;
use std::sync::Arc;

use doldam_runtime::limit::Limit;

use crate::blocks::StoreError;
use crate::blocks::pack::read::Access;
use crate::blocks::store::{BlockStore, OpenReplica};
use crate::engine::replica::{Replica, ReplicaKey};

/// The default number of replicas that are kept open, with two files each. Beyond it, the least recently read replica
/// is closed.
pub(crate) const KEPT_MAX: usize = 64;
const KEPT: Limit = Limit::new("datanode.replica_handles", KEPT_MAX);

/// An LRU cache of open replicas.
pub(crate) struct ReplicaHandleCache {
    capacity: usize,
    replicas: BTreeMap<ReplicaKey, CachedHandle>,
    reads: u64,
}

impl Default for ReplicaHandleCache {
    fn default() -> Self {
        Self { capacity: KEPT_MAX, replicas: BTreeMap::new(), reads: 0 }
    }
}

struct CachedHandle {
    replica: Arc<OpenReplica>,
    last_read: u64,
}

impl ReplicaHandleCache {
    /// Returns the cached open replica, if it still matches the inventory entry `held`.
    fn get(&mut self, key: ReplicaKey, held: Replica) -> Option<Arc<OpenReplica>> {
        let kept = self.replicas.get_mut(&key)?;
        self.reads += 1;
        kept.last_read = self.reads;
        is_of(&kept.replica, held).then(|| Arc::clone(&kept.replica))
    }

    /// Inserts an open replica. Returns the entry that it replaces or evicts, which the caller closes after unlocking.
    fn keep(&mut self, replica: Arc<OpenReplica>) -> Option<Arc<OpenReplica>> {
        self.reads += 1;
        let kept = CachedHandle { last_read: self.reads, replica };
        if let Some(before) = self.replicas.insert(kept.replica.key, kept) {
            return Some(before.replica);
        }
        let is_full = self.replicas.len() > self.capacity.min(KEPT.get());
        let oldest = self.replicas.iter().min_by_key(|(_, kept)| kept.last_read);
        let oldest = oldest.map(|(key, _)| *key).filter(|_| is_full)?;
        self.forget(oldest)
    }

    /// Removes a replica from the cache and returns it, so that the caller can close it after unlocking.
    fn forget(&mut self, key: ReplicaKey) -> Option<Arc<OpenReplica>> {
        self.replicas.remove(&key).map(|kept| kept.replica)
    }
}

fn is_of(open: &OpenReplica, held: Replica) -> bool {
    held.is_good()
        && held.packed.is_none()
        && (open.volume, open.length) == (held.volume, held.length)
}

impl BlockStore {
    /// Sets how many replicas stay open. Call it before the first read.
    pub(crate) fn limit_handle_cache(&self, replicas: usize) {
        self.state().handle_cache.capacity = replicas;
    }

    /// Like [`open`](Self::open), but reuses the replica's files from the handle cache, or adds them to it for the next
    /// reader.
    ///
    /// # Errors
    ///
    /// Fails if the replica is missing, is corrupt or cannot be opened.
    pub(crate) fn open_for_reader(&self, key: ReplicaKey) -> Result<Arc<OpenReplica>, StoreError> {
        let replica = self.find(key)?;
        if replica.packed.is_some() {
            return self.open_with(key, Access::Cached).map(Arc::new);
        }
        let kept = self.state().handle_cache.get(key, replica);
        if let Some(open) = kept.filter(|_| !self.volume(replica.volume).is_unresponsive()) {
            return Ok(open);
        }
        let open = Arc::new(self.open(key)?);
        let _oldest = {
            let state = &mut *self.state();
            // Cache the replica only if it was not deleted while it was being opened.
            let is_held = state.inventory.get(key).is_some_and(|held| is_of(&open, held));
            is_held.then(|| state.handle_cache.keep(Arc::clone(&open)))
        };
        Ok(open)
    }

    /// Evicts a replica from the handle cache. Call this after the inventory has marked the replica as deleted or
    /// corrupt, or when the cached files may be stale.
    pub(crate) fn evict_handle(&self, key: ReplicaKey) {
        let closed = self.state().handle_cache.forget(key);
        drop(closed); // The files are closed here, after the lock has been released.
    }
}

#[cfg(test)]
mod tests;
