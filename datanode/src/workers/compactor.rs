//! Runs the [compaction](crate::blocks::pack::compact) of packs, separately in each data directory.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::tasks::{run_blocking, with_causes};
use tracing::warn;

use crate::blocks::volume::Volume;
use crate::node::Node;

/// The interval between two searches for packs to compact. It lets the deletions of one tree accumulate.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Compacts packs until the server stops.
pub(crate) async fn compact_packs(node: Arc<Node>) -> Result<(), Infallible> {
    node.stopping.run_until_cancelled(node.for_each_volume(compact_volume)).await;
    Ok(())
}

async fn compact_volume(node: Arc<Node>, volume: Arc<Volume>) {
    let storage = node.store.disks.storage(volume.index());
    let packs = &storage.packs;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        packs.plan_reclaiming();
        while let Some((pack, step)) = packs.to_reclaim().filter(|_| volume.takes_blocks()) {
            let replicas = Arc::clone(&node.store.replicas);
            let storage = Arc::clone(storage);
            // A panic is logged where it happens.
            let Ok(reclaimed) = run_blocking(move || replicas.reclaim(&storage, &pack, step)).await
            else {
                break;
            };
            if let Err(failure) = reclaimed {
                warn!(?step, failure = with_causes(&failure), "cannot maintain a pack");
                if failure.is_full() {
                    break; // The remaining steps need space too.
                }
            }
        }
    }
}
