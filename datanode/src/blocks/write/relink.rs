//! Lets the replicas of server-side copies share a file again after re-replication.
//!
//! The source says that its replica is shared. If an equal block has arrived in the same data directory before, a hard
//! link to its file replaces the received bytes before they are published. That file is verified first, so that a
//! repair never spreads corruption.

use std::collections::BTreeMap;
use std::sync::Arc;

use doldam_proto::digest::block::BlockDigest;
use doldam_proto::digest::{BlockTree, VALUE_BYTES};
use doldam_runtime::limit::Limit;
use parking_lot::Mutex;
use tracing::debug;

use super::partial::{PartialReplica, link_replacing, remove_unfinished};
use crate::blocks::StoreError;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::engine::receive::ExpectedReplica;
use crate::engine::replica::{ReplicaKey, ReplicaState, VolumeIndex};
use crate::engine::startup_plan::Place;

/// The maximum number of different blocks that are remembered, at about 100 bytes each.
const ARRIVALS_MAX: Limit = Limit::new("datanode.shared_arrivals", 65_536);

/// The latest replica that arrived from a shared one, by its hash and data directory. It may be gone by now.
#[derive(Debug, Default)]
pub(crate) struct SharedArrivals(Mutex<BTreeMap<([u8; VALUE_BYTES], VolumeIndex), ReplicaKey>>);

impl PartialReplica {
    /// Like [`publish`](Self::publish) with a sync, but shares the file of an equal replica if there is one.
    ///
    /// # Errors
    ///
    /// Fails like `publish`.
    pub(crate) fn publish_shared(
        self,
        tree: &BlockTree,
        digest: &BlockDigest,
    ) -> Result<bool, StoreError> {
        let store = Arc::clone(&self.store);
        let key = self.key;
        let volume = self.volume.index();
        let content = (digest.chaining_value.0, volume);
        let expected = ExpectedReplica { length: tree.length(), value: digest.chaining_value };
        let earlier = store.shared_arrivals.0.lock().get(&content).copied();
        let linked = earlier.filter(|earlier| *earlier != key).filter(|earlier| {
            let linked = self.link_to(*earlier, expected);
            linked.inspect_err(|failure| debug!(%key, %failure, "cannot share a file")).is_ok()
        });
        let durable = self.publish(tree, digest, true)?;
        if let Some(earlier) = linked {
            store.map.lock().inventory.share(volume, earlier, key);
        }
        let arrivals = &mut *store.shared_arrivals.0.lock();
        if arrivals.len() >= ARRIVALS_MAX.get() && !arrivals.contains_key(&content) {
            arrivals.pop_first();
        }
        arrivals.insert(content, key);
        Ok(durable)
    }

    /// Replaces the received file with a hard link to that of the replica `equal`. A failure changes nothing.
    fn link_to(&self, equal: ReplicaKey, expected: ExpectedReplica) -> Result<(), StoreError> {
        let found = self.store.map.find(equal)?;
        if (found.location(), found.state) != ((self.volume.index(), None), ReplicaState::Final) {
            return Err(StoreError::NotFound { key: equal });
        }
        self.store.replicas.verify(equal, Some(expected))?;
        let layout = self.volume.layout();
        let name = |key| ReplicaName::whole(key, expected.length);
        let original = layout.file(Place::Blocks, &name(equal), FileKind::Data);
        let link = layout.file(Place::Writing, &name(self.key), FileKind::Copy);
        link_replacing(&self.volume, &original, &link)
            .and_then(|()| self.volume.disk().rename(&link, &self.file.path()))
            .inspect_err(|_| remove_unfinished(&self.volume, &link))
            .map_err(StoreError::disk(&link, "linking a replica"))
    }
}
