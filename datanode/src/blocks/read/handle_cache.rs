//! Caches the open files of recently read replicas.
//!
//! Random reads request single groups of the same blocks, and opening both files and gathering the proof costs half as
//! much as reading a group. The cache holds the open files, and the hash tree of a replica that is read again. It holds
//! no block data.
//!
//! An entry is evicted when its replica is deleted or found corrupt, so that the space is freed, and when the replica
//! is verified, because the cached files may be the ones under suspicion.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::blocks::StoreError;
use crate::blocks::store::{BlockStore, OpenReplica};
use crate::engine::replica::{Replica, ReplicaKey};

/// Replicas that are kept open, each with two files; of more the one that was read longest ago is closed.
pub(crate) const KEPT_MAX: usize = 64;

/// The replicas that are kept open.
pub(crate) struct ReplicaHandleCache {
    capacity: usize,
    replicas: BTreeMap<ReplicaKey, Kept>,
    reads: u64,
}

impl Default for ReplicaHandleCache {
    fn default() -> Self {
        Self { capacity: KEPT_MAX, replicas: BTreeMap::new(), reads: 0 }
    }
}

struct Kept {
    replica: Arc<OpenReplica>,
    last_read: u64,
}

impl ReplicaHandleCache {
    /// What is open of the replica that is held as `held`.
    fn get(&mut self, key: ReplicaKey, held: Replica) -> Option<Arc<OpenReplica>> {
        let kept = self.replicas.get_mut(&key)?;
        self.reads += 1;
        kept.last_read = self.reads;
        is_of(&kept.replica, held).then(|| Arc::clone(&kept.replica))
    }

    /// Keeps a replica open; returns what is to be closed for it.
    fn keep(&mut self, replica: Arc<OpenReplica>) -> Option<Arc<OpenReplica>> {
        self.reads += 1;
        let kept = Kept { last_read: self.reads, replica };
        if let Some(before) = self.replicas.insert(kept.replica.key, kept) {
            return Some(before.replica);
        }
        let is_full = self.replicas.len() > self.capacity;
        let oldest = self.replicas.iter().min_by_key(|(_, kept)| kept.last_read);
        let oldest = oldest.map(|(key, _)| *key).filter(|_| is_full)?;
        self.forget(oldest)
    }

    /// No longer keeps a replica open; returns it, to be closed without the lock.
    fn forget(&mut self, key: ReplicaKey) -> Option<Arc<OpenReplica>> {
        self.replicas.remove(&key).map(|kept| kept.replica)
    }
}

fn is_of(open: &OpenReplica, held: Replica) -> bool {
    held.is_good() && (open.volume, open.length) == (held.volume, held.length)
}

impl BlockStore {
    /// Sets how many replicas stay open. Call it before the first read.
    pub(crate) fn limit_handle_cache(&self, replicas: usize) {
        self.state().handle_cache.capacity = replicas;
    }

    /// As [`open`](Self::open), for a reader: it may be open already, and stays so for the next one.
    ///
    /// # Errors
    /// As there.
    pub(crate) fn open_for_reader(&self, key: ReplicaKey) -> Result<Arc<OpenReplica>, StoreError> {
        let replica = self.find(key)?;
        let kept = self.state().handle_cache.get(key, replica);
        if let Some(open) = kept.filter(|_| !self.volume(replica.volume).is_silent()) {
            return Ok(open);
        }
        let open = Arc::new(self.open(key)?);
        let _oldest = {
            let state = &mut *self.state();
            // It may have been dropped meanwhile.
            let is_held = state.inventory.get(key).is_some_and(|held| is_of(&open, held));
            is_held.then(|| state.handle_cache.keep(Arc::clone(&open)))
        };
        Ok(open)
    }

    /// Closes a replica that is kept open. To be called once the inventory says that it is not to be read any more, or
    /// if it may not be what the inventory says.
    pub(crate) fn close_kept(&self, key: ReplicaKey) {
        let closed = self.state().handle_cache.forget(key);
        drop(closed); // The lock is given back by now.
    }
}

#[cfg(test)]
mod tests;
