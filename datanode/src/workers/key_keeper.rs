//! Keeps the `KEY` files of the encrypted data directories intact, and wrapped by the current keys.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::tasks::run_blocking;
use tokio::time::{sleep, timeout};
use tracing::{error, warn};

use crate::blocks::volume::Volume;
use crate::node::Node;

/// The pause after a failure, such as another datanode's lock on a shared key file.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const WARN_AFTER: Duration = Duration::from_secs(10);

/// Runs until the server stops.
pub(crate) async fn keep_keys(node: Arc<Node>) -> Result<(), Infallible> {
    node.stopping.run_until_cancelled(node.for_each_volume(keep_key)).await;
    Ok(())
}

async fn keep_key(node: Arc<Node>, volume: Arc<Volume>) {
    let mut granted = node.disk_keys.granted.subscribe();
    let mut logged = String::new();
    while volume.encryption.is_encrypted() && !volume.has_failed() {
        let (keys, this) = (Arc::clone(&node.disk_keys), Arc::clone(&volume));
        let failure = match run_blocking(move || this.maintain_key(&keys)).await {
            Ok(maintained) => maintained.err().map(|cause| cause.to_string()),
            Err(panicked) => Some(panicked.to_string()),
        };
        let is_new = failure.as_ref().is_some_and(|cause| *cause != logged);
        logged = failure.unwrap_or_default();
        if is_new {
            let directory = volume.layout().root().display();
            error!(%directory, cause = logged, "cannot wrap a data directory's key with the machine key");
        }
        let interval = node.config.disk_check_interval.0.max(RETRY_INTERVAL);
        _ = timeout(if logged.is_empty() { interval } else { RETRY_INTERVAL }, granted.changed())
            .await;
    }
}

/// Waits until a recovery key can unlock every encrypted directory, which must precede its first replica.
pub(crate) async fn until_recoverable(node: &Node) {
    let awaits =
        |volume: &Arc<Volume>| volume.encryption.awaits_recovery_key() && !volume.has_failed();
    let wait = async || {
        while node.store.disks.all().any(awaits) {
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(WARN_AFTER, wait()).await.is_err() {
        warn!(
            "a new data directory waits for its recovery key, which needs a leader of this release"
        );
        wait().await;
    }
}
