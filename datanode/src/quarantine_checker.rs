//! Runs the [recheck](crate::blocks::reinstate) of quarantined replicas: soon after they are quarantined, and then
//! hourly.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::tasks::run_blocking;

use crate::node::Node;

/// The interval between two polls for newly quarantined replicas.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The time after which all quarantined replicas are checked again.
const REPEAT_INTERVAL: Duration = Duration::from_hours(1);
/// Maximum number of replicas checked after one poll.
const BATCH: usize = 256;

/// Checks quarantined replicas, one at a time, until the server stops.
pub(crate) async fn check_quarantine(node: Arc<Node>) -> Result<(), Infallible> {
    let checking = async {
        let mut repeat_at = node.seams.clock.now() + REPEAT_INTERVAL;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let now = node.seams.clock.now();
            if now >= repeat_at {
                node.store.forget_rechecks();
                repeat_at = now + REPEAT_INTERVAL;
            }
            for key in node.store.to_recheck(BATCH) {
                let store = Arc::clone(&node.store);
                // A panic is logged where it happens, and the replica stays in quarantine.
                _ = run_blocking(move || store.recheck(key)).await;
            }
        }
    };
    node.stopping.run_until_cancelled(checking).await;
    Ok(())
}
