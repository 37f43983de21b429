//! Collects the small blocks of one data directory, so that one blocking thread publishes many with one sync.
//!
//! No task owns the queue. The writer that brings it to the [`Pacer`]'s target starts a batch, and so does any writer
//! that has waited for [`LINGER_MAX`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::digest::{BlockDigest, BlockTree};
use doldam_runtime::pacing::Pacer;
use doldam_runtime::tasks::run_blocking;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::partial::PartialReplica;
use crate::blocks::StoreError;
use crate::blocks::storage::Storage;
use crate::engine::replica::ReplicaKey;

/// How long a block waits for others.
const LINGER_MAX: Duration = Duration::from_millis(5);

/// A small block that has all its bytes.
pub(crate) struct Received {
    pub(crate) partial: PartialReplica,
    pub(crate) tree: BlockTree,
    pub(crate) digest: BlockDigest,
}

struct Job {
    block: Received,
    done: oneshot::Sender<Result<(), StoreError>>,
}

/// The blocks that wait for a batch. Each belongs to an open stream, which bounds their number.
#[derive(Default)]
pub(crate) struct PublishQueue(Mutex<State>);

#[derive(Default)]
struct State {
    jobs: Vec<Job>,
    pacer: Pacer,
    running: usize,
}

/// Withdraws a job whose writer has stopped, which releases its claim on the block.
struct Queued<'a>(&'a PublishQueue, ReplicaKey);

impl Queued<'_> {
    fn is_waiting(&self) -> bool {
        self.0.0.lock().jobs.iter().any(|job| job.block.partial.key == self.1)
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        let withdrawn: Vec<Job> =
            self.0.0.lock().jobs.extract_if(.., |job| job.done.is_closed()).collect();
        drop(withdrawn);
    }
}

impl PartialReplica {
    /// Like [`publish`](Self::publish) with a sync, for a block that [fits into a pack](Self::fits_pack). Returns
    /// `None` if its batch panicked.
    pub(crate) async fn publish_in_batch(
        self,
        tree: BlockTree,
        digest: BlockDigest,
    ) -> Option<Result<(), StoreError>> {
        let storage = Arc::clone(self.storage());
        // Declared before the receiver, so that it is dropped after it.
        let queued = Queued(&storage.publish_queue, self.key);
        let (done, mut published) = oneshot::channel();
        let is_full = {
            let mut state = queued.0.0.lock();
            state.jobs.push(Job { block: Received { partial: self, tree, digest }, done });
            state.jobs.len() == state.pacer.target()
        };
        if !is_full && let Ok(result) = timeout(LINGER_MAX, &mut published).await {
            return result.ok();
        }
        if queued.is_waiting() {
            let storage = Arc::clone(&storage);
            _ = run_blocking(move || publish_batch(&storage)).await; // A panic closes the jobs' channels.
        }
        published.await.ok()
    }
}

fn publish_batch(storage: &Storage) {
    let queue = &storage.publish_queue.0;
    let jobs = {
        let State { jobs, pacer, running } = &mut *queue.lock();
        if jobs.is_empty() {
            return;
        }
        pacer.note_batch(jobs.len(), *running > 0);
        *running += 1;
        std::mem::take(jobs)
    };
    let (blocks, writers): (Vec<_>, Vec<_>) =
        jobs.into_iter().map(|it| (it.block, it.done)).unzip();
    let results = publish_in(storage, blocks);
    queue.lock().running -= 1;
    for (done, result) in writers.into_iter().zip(results) {
        _ = done.send(result); // The writer may have stopped.
    }
}

/// Publishes `blocks` without waiting for others, with one sync for each data directory. Performs blocking I/O.
pub(crate) fn publish_together(
    mut blocks: Vec<Received>,
) -> BTreeMap<ReplicaKey, Result<(), StoreError>> {
    let mut results = BTreeMap::new();
    while let Some(storage) = blocks.first().map(|first| Arc::clone(first.partial.storage())) {
        let is_there = |block: &mut Received| Arc::ptr_eq(block.partial.storage(), &storage);
        let there: Vec<_> = blocks.extract_if(.., is_there).collect();
        let keys: Vec<_> = there.iter().map(|block| block.partial.key).collect();
        let _small = storage.volume.pacer.small_sync();
        results.extend(keys.into_iter().zip(publish_in(&storage, there)));
    }
    results
}

fn publish_in(storage: &Storage, blocks: Vec<Received>) -> Vec<Result<(), StoreError>> {
    let mut records = Vec::with_capacity(blocks.len());
    let add =
        |it: &Received| Ok(it.partial.record(&it.tree, &it.digest)?.map(|it| records.push(it)));
    let added: Vec<Result<Option<()>, StoreError>> = blocks.iter().map(add).collect();
    // If the pack fails, the blocks are published as files.
    let mut slots = storage.packs.append(records).unwrap_or_default().into_iter();
    let mut results = Vec::with_capacity(blocks.len());
    for (Received { partial, tree, digest }, added) in blocks.into_iter().zip(added) {
        let slot = added.map(|added| added.and_then(|()| slots.next()));
        results.push(slot.and_then(|slot| partial.publish_as(slot, &tree, &digest, true)));
    }
    results
}
