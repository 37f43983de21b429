//! Runs the [compaction](crate::blocks::pack::compact) of packs, and flattens idle layered replicas, separately in
//! each data directory.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::tasks::{run_blocking, with_causes};
use tokio::time::Instant;
use tracing::{debug, warn};

use crate::blocks::volume::Volume;
use crate::node::Node;

/// The interval between two searches for packs to compact. It lets the deletions of one tree accumulate.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between two searches for replicas to flatten. A replica must be found twice.
const FLATTEN_INTERVAL: Duration = Duration::from_mins(5);

/// Compacts packs until the server stops.
pub(crate) async fn compact_packs(node: Arc<Node>) -> Result<(), Infallible> {
    node.stopping.run_until_cancelled(node.for_each_volume(compact_volume)).await;
    Ok(())
}

async fn compact_volume(node: Arc<Node>, volume: Arc<Volume>) {
    let storage = node.store.disks.storage(volume.index());
    let packs = &storage.packs;
    let mut flatten_at = Instant::now() + FLATTEN_INTERVAL;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if Instant::now() >= flatten_at {
            flatten(&node, &volume).await;
            flatten_at = Instant::now() + FLATTEN_INTERVAL;
        }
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

async fn flatten(node: &Node, volume: &Volume) {
    let idle = node.store.map.lock().inventory.idle_extended(volume.index());
    for key in idle.into_iter().take_while(|_| volume.takes_blocks()) {
        let replicas = Arc::clone(&node.store.replicas);
        // A panic is logged where it happens, and a failed disk or a corrupt replica where it is found.
        match run_blocking(move || replicas.flatten(key)).await {
            Ok(Ok(true)) => node.store.map.lock().inventory.note_flat(key),
            Ok(Err(failure)) => debug!(%key, %failure, "cannot flatten a replica yet"),
            Ok(Ok(false)) | Err(_) => {}
        }
    }
}
