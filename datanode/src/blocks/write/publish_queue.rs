//! Collects the small blocks of one data directory, so that one blocking thread publishes many with one sync.
//!
//! No task owns the queue. The writer that brings it to the [`Pacer`]'s target starts a batch, and so does any writer
//! that has waited for [`LINGER_MAX`].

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

struct Job {
    partial: PartialReplica,
    tree: BlockTree,
    digest: BlockDigest,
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
        self.0.0.lock().jobs.iter().any(|job| job.partial.key == self.1)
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
            state.jobs.push(Job { partial: self, tree, digest, done });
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
    let mut records = Vec::with_capacity(jobs.len());
    let add = |job: &Job| {
        Ok(job.partial.record(&job.tree, &job.digest)?.map(|record| records.push(record)))
    };
    let added: Vec<Result<Option<()>, StoreError>> = jobs.iter().map(add).collect();
    // If the pack fails, the blocks are published as files.
    let mut slots = storage.packs.append(records).unwrap_or_default().into_iter();
    let publish =
        |(Job { partial, tree, digest, done }, added): (Job, Result<Option<()>, StoreError>)| {
            (
                done,
                added.and_then(|added| {
                    partial.publish_as(added.and_then(|()| slots.next()), &tree, &digest, true)
                }),
            )
        };
    let results: Vec<_> = jobs.into_iter().zip(added).map(publish).collect();
    queue.lock().running -= 1;
    for (done, result) in results {
        _ = done.send(result); // The writer may have stopped.
    }
}
