//! Checks the health of the data directories, with or without traffic.
//!
//! Free space is read every second. Every few seconds, a check verifies that each directory still belongs to this
//! datanode and can be written, synced and read. So a dead, unresponsive, removed or unmounted disk is detected in
//! bounded time. Each directory has one check at a time on a blocking thread. A check that never returns costs that
//! thread, and the directory is marked as failed after a timeout.
//!
//! The replicas of a failed directory are [withdrawn](crate::blocks::replicas::withdrawal) from block reports.
//! Those that no other node seems to hold are later verified and reported again.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::clock::Uptime;
use tracing::{error, info, warn};

use crate::blocks::StoreError;
use crate::blocks::volume::Volume;
use crate::engine::failed_volume_grace::GracePeriod;
use crate::node::Node;
use doldam_runtime::tasks::{run_blocking, with_causes};

/// The interval between two polls of a data directory.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Re-verification of a failed data directory stops after this many consecutive unreadable files. The damaged
/// records of one pack count once, because one bad page may have dozens.
const UNREADABLE_MAX: u32 = 16;
/// The timeout for verifying a replica, as a multiple of `disk_timeout`. It is longer because a whole block may be
/// read.
const VERIFY_TIMEOUT_FACTOR: u32 = 10;

/// Monitors all data directories until the server stops.
pub(crate) async fn watch_volumes(node: Arc<Node>) -> Result<(), Infallible> {
    let watching = node.for_each_volume(|node, volume| Watch::new(node, volume).run());
    node.stopping.run_until_cancelled(watching).await;
    Ok(())
}

/// The health monitor of one data directory.
struct Watch {
    node: Arc<Node>,
    volume: Arc<Volume>,
    checked_at: Option<Uptime>,
}

/// A disk check timed out or panicked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Silent;

impl Watch {
    fn new(node: Arc<Node>, volume: Arc<Volume>) -> Self {
        Self { node, volume, checked_at: None }
    }

    async fn run(mut self) {
        while !self.volume.has_failed() {
            self.look().await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.withdraw_replicas().await;
        let mut let_go = GracePeriod::default();
        loop {
            let (now, heard) = (self.node.seams.clock.now(), self.node.membership.is_connected());
            let left = self.node.store.map.lock().inventory.withdrawn_count();
            if let_go.is_over(now, heard, left) {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.reverify_withdrawn().await;
    }

    /// Refreshes the directory's free space, and runs the full health check if it is due.
    async fn look(&mut self) {
        let now = self.node.seams.clock.now();
        let interval = self.node.config.disk_check_interval.0;
        let is_due = self.checked_at.is_none_or(|at| now.saturating_sub(at) >= interval);
        let (volume, uuid) = (Arc::clone(&self.volume), self.node.membership.uuid);
        let store = Arc::clone(&self.node.store);
        let question = move || {
            store.partial_copies.expire(volume.index(), now);
            volume.space();
            if is_due {
                let storage = store.disks.storage(volume.index());
                storage.check(uuid);
                storage.packs.keep_spare();
            }
        };
        if is_due {
            self.checked_at = Some(now);
        }
        _ = self.ask(self.node.config.disk_timeout.0, question).await;
    }

    /// Runs a disk operation on a blocking thread. Marks the data directory as failed if it times out.
    async fn ask<T: Send + 'static>(
        &self,
        timeout: Duration,
        question: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Silent> {
        match tokio::time::timeout(timeout, run_blocking(question)).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(panicked)) => {
                error!(%panicked, "checking a data directory panicked");
                Err(Silent)
            }
            Err(_elapsed) => {
                self.volume.mark_unresponsive(timeout);
                Err(Silent)
            }
        }
    }

    async fn withdraw_replicas(&self) {
        let (store, index) = (Arc::clone(&self.node.store), self.volume.index());
        let taken_out = run_blocking(move || store.map.withdraw_replicas(index)).await;
        let replicas = taken_out.unwrap_or_default();
        let directory = self.volume.layout().root().display();
        warn!(%directory, replicas, "its replicas are unavailable; the namenode re-replicates them");
        if self.node.store.disks.volumes().iter().all(|volume| volume.has_failed()) {
            error!("every data directory has failed: this datanode accepts no blocks");
        }
    }

    /// Verifies the replicas of a failed directory that the namenode has not deleted, and reports the good ones again.
    /// Does nothing if the directory is unreadable.
    async fn reverify_withdrawn(&self) {
        if self.volume.is_unresponsive() {
            return;
        }
        let (volume, uuid) = (Arc::clone(&self.volume), self.node.membership.uuid);
        let directory = self.volume.layout().root().display();
        let is_ours = self.ask(self.node.config.disk_timeout.0, move || volume.is_ours(uuid)).await;
        match is_ours {
            Ok(Ok(())) => {}
            Ok(Err(cause)) => {
                return warn!(%directory, %cause, "a failed data directory is also unreadable");
            }
            Err(Silent) => return,
        }
        let mut after = None;
        let mut vouched = 0_u64;
        let mut unreadable = 0;
        let timeout = self.node.config.disk_timeout.0 * VERIFY_TIMEOUT_FACTOR;
        let mut damaged_pack = None;
        while unreadable < UNREADABLE_MAX {
            let (store, index) = (Arc::clone(&self.node.store), self.volume.index());
            let question = move || {
                let key = store.map.next_withdrawn(index, after)?;
                Some((key, store.replicas.restore_withdrawn(key)))
            };
            match self.ask(timeout, question).await {
                Ok(Some((_, Err(cause)))) if cause.is_transient() => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                Ok(Some((key, outcome))) => {
                    after = Some(key);
                    match outcome {
                        Ok(()) => (vouched, unreadable) = (vouched + 1, 0),
                        Err(StoreError::Damaged { .. }) => {
                            let replica = self.node.store.map.lock().inventory.get(key);
                            let pack = replica.and_then(|it| it.packed).map(|slot| slot.pack);
                            unreadable += u32::from(pack.is_none() || pack != damaged_pack);
                            damaged_pack = pack;
                        }
                        Err(cause) => {
                            warn!(%key, cause = with_causes(&cause), "cannot return a replica to service");
                        }
                    }
                }
                Ok(None) | Err(Silent) => break,
            }
        }
        info!(%directory, vouched, unreadable, "searched a failed data directory for last replicas");
    }
}

#[cfg(test)]
mod tests;
