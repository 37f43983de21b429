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

use super::open_replica::OpenReplica;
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
    pub(in crate::blocks) fn set_capacity(&mut self, replicas: usize) {
        self.capacity = replicas;
    }

    /// Returns the cached open replica, if it still matches the inventory entry `held`.
    pub(in crate::blocks) fn get(
        &mut self,
        key: ReplicaKey,
        held: Replica,
    ) -> Option<Arc<OpenReplica>> {
        let kept = self.replicas.get_mut(&key)?;
        self.reads += 1;
        kept.last_read = self.reads;
        is_of(&kept.replica, held).then(|| Arc::clone(&kept.replica))
    }

    /// Inserts an open replica. Returns the entry that it replaces or evicts, which the caller closes after unlocking.
    pub(in crate::blocks) fn keep(
        &mut self,
        replica: Arc<OpenReplica>,
    ) -> Option<Arc<OpenReplica>> {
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
    pub(in crate::blocks) fn forget(&mut self, key: ReplicaKey) -> Option<Arc<OpenReplica>> {
        self.replicas.remove(&key).map(|kept| kept.replica)
    }
}

/// Returns whether `open` has the files of the inventory entry `held`.
pub(in crate::blocks) fn is_of(open: &OpenReplica, held: Replica) -> bool {
    held.is_good()
        && held.packed.is_none()
        && (open.volume, open.length) == (held.volume, held.length)
}

#[cfg(test)]
mod tests;
