//! Monitors the free space of the namenode's directory. No change can be journaled when it is full.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::disk::Disk;
use doldam_runtime::tasks::run_blocking;
use tracing::warn;

use crate::metrics::Metrics;

/// The interval between free space checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Updates the disk space metrics periodically until the future is dropped. Each check runs on a blocking thread, so a
/// hung disk stalls nothing else and the metrics keep their last values.
pub(crate) async fn watch(disk: Arc<dyn Disk>, dir: PathBuf, metrics: Arc<Metrics>) {
    let mut is_failing = false;
    loop {
        let (asked, path) = (Arc::clone(&disk), dir.clone());
        let seen = run_blocking(move || asked.space(&path)).await;
        match seen.unwrap_or_else(|panicked| Err(io::Error::other(panicked))) {
            Ok(space) => {
                metrics.disk(space);
                is_failing = false;
            }
            Err(cause) => {
                if !is_failing {
                    let dir = dir.display();
                    warn!(directory = %dir, %cause, "cannot determine the free space on the namenode's disk");
                }
                is_failing = true;
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
