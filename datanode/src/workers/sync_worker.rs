//! Runs the [deferred syncs](crate::blocks::sync::deferred) every few seconds.
//!
//! Each data directory is synced on its own thread, one batch at a time, so an unresponsive disk delays no other.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;

use doldam_runtime::tasks::{run_blocking, spawn_detached};
use tokio::task::JoinHandle;
use tracing::error;

use crate::blocks::store::BlockStore;
use crate::blocks::sync::deferred::DeferredSync;
use crate::engine::replica::VolumeIndex;
use crate::node::Node;

/// Maximum number of threads that concurrently sync replicas in one data directory.
const PARTS_MAX: usize = 8;
/// The minimum number of replicas for which another sync thread is used.
const PART_LENGTH_MIN: usize = 8;
/// The maximum bytes per batch, in one data directory, of replicas that startup found unsynced and that must be
/// rewritten. Each batch is completed separately, so that another crash does not lose the progress, and new replicas
/// get synced in between.
const REWRITE_BATCH_BYTES: u64 = 256 << 20;

/// Tracks the running batch of deferred syncs in each data directory.
struct SyncWorker {
    store: Arc<BlockStore>,
    running: BTreeMap<VolumeIndex, JoinHandle<bool>>,
}

/// Runs deferred syncs until the server stops, and then runs a final round.
pub(crate) async fn sync_all_deferred(node: Arc<Node>) -> Result<(), Infallible> {
    let mut syncer = SyncWorker { store: Arc::clone(&node.store), running: BTreeMap::new() };
    loop {
        tokio::select! {
            biased;
            () = node.store.deferred_syncs.arrived() => {}
            () = node.stopping.cancelled() => {}
        }
        // Wait so that more replicas can join the batch. A replica waits no longer than this for the next round.
        tokio::select! {
            biased;
            () = tokio::time::sleep(node.config.late_sync_pause()) => {}
            () = node.stopping.cancelled() => {}
        }
        if node.stopping.is_cancelled() {
            syncer.finish().await;
            syncer.begin().await;
            syncer.finish().await;
            return Ok(());
        }
        syncer.begin().await;
    }
}

impl SyncWorker {
    /// Starts a sync batch in each data directory, except in those whose previous batch is still running.
    async fn begin(&mut self) {
        for (index, batch) in self.store.deferred_syncs.take_deferred(REWRITE_BATCH_BYTES) {
            if let Some(running) = self.running.remove(&index) {
                if !running.is_finished() {
                    self.running.insert(index, running);
                    self.store.deferred_syncs.put_back(batch);
                    continue;
                }
                end(running).await;
            }
            let syncing = sync(Arc::clone(&self.store), index, batch);
            self.running.insert(index, spawn_detached("late sync", syncing));
        }
    }

    /// Waits for the running batches, except those on unresponsive disks.
    async fn finish(&mut self) {
        for (index, running) in std::mem::take(&mut self.running) {
            if running.is_finished() || !self.store.disks.volume(index).is_unresponsive() {
                end(running).await;
            }
        }
    }
}

/// Syncs the replicas of one data directory, several at a time, because a journaling file system commits concurrent
/// syncs together. Returns `false` if any part panicked.
async fn sync(
    store: Arc<BlockStore>,
    index: VolumeIndex,
    mut batch: VecDeque<DeferredSync>,
) -> bool {
    let part_length = batch.len().div_ceil(PARTS_MAX).max(PART_LENGTH_MIN);
    let mut parts = Vec::new();
    while !batch.is_empty() {
        let rest = batch.split_off(part_length.min(batch.len()));
        let (part, store) = (std::mem::replace(&mut batch, rest), Arc::clone(&store));
        parts.push(run_blocking(move || store.deferred_syncs.sync_part(part)));
    }
    let (mut synced, mut is_sound) = (Vec::new(), true);
    for part in parts {
        match part.await {
            Ok(part) => synced.extend(part),
            Err(_panicked) => is_sound = false,
        }
    }
    run_blocking(move || store.deferred_syncs.confirm(index, synced)).await.is_ok() && is_sound
}

async fn end(batch: JoinHandle<bool>) {
    if !matches!(batch.await, Ok(true)) {
        error!("a deferred sync panicked");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::replica::ReplicaState;
    use crate::testing::cluster::key;
    use crate::testing::{UnreliableDisk, bytes, open_store, store_block};

    #[tokio::test]
    async fn an_unresponsive_disk_does_not_block_syncs_on_another() {
        let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let disk = UnreliableDisk::untracked();
        disk.limit_space(1 << 30);
        let store = open_store(disk.handle(), &[one.path(), two.path()]);
        store_block(&store, key(1), &bytes(10), false);
        let busy = store.begin_write(key(9), 0, 10).unwrap(); // Sends the next block to the second directory.
        store_block(&store, key(2), &bytes(10), false);
        drop(busy);
        let state = |block| store.map.lock().inventory.get(key(block)).unwrap();
        assert_eq!([1, 2].map(|block| state(block).volume.0), [0, 1]);

        disk.hold_syncs_below(one.path());
        let mut syncer = SyncWorker { store: Arc::clone(&store), running: BTreeMap::new() };
        syncer.begin().await;
        let second = syncer.running.remove(&VolumeIndex(1)).unwrap();
        end(second).await;
        assert_eq!(state(2).state, ReplicaState::Final);
        assert_eq!(state(1).state, ReplicaState::Unsynced);
        // A sync that is queued for the blocked directory meanwhile is not lost.
        store.deferred_syncs.push(key(1), false);
        syncer.begin().await;
        assert_eq!(store.deferred_syncs.take_deferred(0).len(), 1);
        disk.release();
        syncer.finish().await;
        assert_eq!(state(1).state, ReplicaState::Final);
    }
}
