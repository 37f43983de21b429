//! Loads the pages of blocks into the store's cache before the repair planner reads them.
//!
//! The planner holds the locks of the store and of the cluster view, so every change and heartbeat waits for each of
//! its cache misses. Here no lock is held, and several reads are in flight. The results are discarded.

use doldam_proto::id::BlockId;
use doldam_runtime::limit::Limit;
use doldam_runtime::tasks::run_blocking;
use futures::future::join_all;

use super::Driver;
use crate::engine::namespace::view;

/// Fewer blocks than this are not worth waking a thread for.
const BLOCKS_PER_THREAD_MIN: Limit = Limit::new("namenode.read_ahead", 32);
const THREADS_MAX: usize = 4;

impl Driver {
    /// Returns once the records of `blocks` in the last checkpoint are cached.
    pub(crate) async fn read_ahead(&self, mut blocks: Vec<BlockId>) {
        blocks.sort_unstable();
        blocks.dedup();
        let threads = (blocks.len() / BLOCKS_PER_THREAD_MIN.get()).min(THREADS_MAX);
        if threads == 0 {
            return;
        }
        let checkpoint = self.shared.store.read().last_checkpoint();
        let mut reads = Vec::new();
        for share in blocks.chunks(blocks.len().div_ceil(threads)).map(<[_]>::to_vec) {
            let tables = checkpoint.clone();
            reads.push(run_blocking(move || {
                share.into_iter().try_for_each(|id| view::block(&tables, id).map(drop))
            }));
        }
        // After a failed read, the database refuses all others without naming the cause.
        if let Some(cause) = join_all(reads).await.into_iter().flatten().find_map(Result::err) {
            _ = self.store_failed(cause);
        }
    }
}
