//! The scrubber (block scanner). It slowly verifies all replicas in the background, so that corruption is found while
//! good copies remain.
//!
//! Each data directory has its own scrubber, with its own position and rate. Disks are therefore read concurrently, and
//! a hung disk does not delay the others. [`scrub_plan`](crate::engine::scrub_plan) decides which replica to verify
//! next. Failed directories are skipped.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::clock::Uptime;
use doldam_runtime::tasks::{run_blocking, with_causes};
use tracing::{info, warn};

use crate::blocks::StoreError;
use crate::blocks::format::scrub_file::{load_position, save_position};
use crate::blocks::pack::read::Access;
use crate::blocks::read::verify::Verification;
use crate::blocks::store::BlockStore;
use crate::blocks::volume::Volume;
use crate::config::SCRUB_INTERVAL_MIN;
use crate::engine::replica::{ReplicaKey, VolumeIndex};
use crate::engine::scrub_plan::{ScrubLimits, ScrubPosition, Step};
use crate::node::Node;

/// The longest time that an idle scrubber sleeps before it checks for work again.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often the position is saved during a pass. After a crash, the replicas since the last save are read again.
const SAVE_INTERVAL: Duration = Duration::from_mins(1);

/// Verifies the replicas of all data directories until the server stops.
pub(crate) async fn scrub_volumes(node: Arc<Node>) -> Result<(), Infallible> {
    node.for_each_volume(|node, volume| async {
        let of = Arc::clone(&volume);
        let position = run_blocking(move || {
            if of.has_failed() { ScrubPosition::default() } else { load_position(&of) }
        });
        let position = position.await.unwrap_or_default();
        Scrubber::new(node, volume, position).run().await;
    })
    .await;
    Ok(())
}

/// The scrubber (block scanner) of one data directory.
pub(crate) struct Scrubber {
    node: Arc<Node>,
    volume: Arc<Volume>,
    limits: ScrubLimits,
    position: ScrubPosition,
    saved_at: Uptime,
}

/// How the verification of a replica ended.
enum Verified {
    /// The verification finished, successfully or not, after reading `bytes`. The pass continues.
    Ended { bytes: u64 },
    /// The datanode lacks memory or file descriptors. The next pass may be weeks away, so the replica is tried again.
    Postponed,
    /// The server is stopping.
    Stopped,
}

impl Scrubber {
    /// Creates a scrubber that resumes at `position`.
    fn new(node: Arc<Node>, volume: Arc<Volume>, position: ScrubPosition) -> Self {
        let limits = ScrubLimits {
            interval: node.config.scrub_interval.0.max(SCRUB_INTERVAL_MIN),
            bytes_per_sec: node.config.scrub_bytes_per_sec.0,
        };
        let saved_at = node.seams.clock.now();
        Self { node, volume, limits, position, saved_at }
    }

    async fn run(mut self) {
        while !self.node.stopping.is_cancelled() {
            if self.volume.has_failed() {
                self.pause(POLL_INTERVAL).await;
                continue;
            }
            let now_ms = self.node.seams.clock.wall_ms();
            let (store, index) = (&self.node.store, self.volume.index());
            let next = |after| next_good(store, index, after);
            match self.position.next_step(now_ms, &self.limits, next) {
                Step::Verify(key) => {
                    match self.verify_slowly(key).await {
                        Verified::Ended { bytes } => {
                            self.position.verified(key, bytes);
                            self.node.metrics.scrubbed_block();
                        }
                        Verified::Postponed => self.pause(POLL_INTERVAL).await,
                        Verified::Stopped => {}
                    }
                    let now = self.node.seams.clock.now();
                    if now.saturating_sub(self.saved_at) >= SAVE_INTERVAL {
                        self.save().await;
                    }
                }
                Step::PassDone => {
                    let directory = self.volume.layout().root().display();
                    let (passes, bytes) = (self.position.passes, self.position.pass_bytes);
                    info!(%directory, passes, bytes, "finished a scrub pass over a data directory");
                    self.save().await;
                }
                Step::Wait(wait) => self.pause(wait.min(POLL_INTERVAL)).await,
            }
            self.show();
        }
        self.save().await;
    }

    /// Verifies one replica at the configured rate.
    async fn verify_slowly(&self, key: ReplicaKey) -> Verified {
        let store = Arc::clone(&self.node.store);
        let is_direct = self.node.config.direct_io && store.map.is_synced(key);
        let access = if is_direct { Access::Direct } else { Access::Fresh };
        let begin = move || {
            Ok(Verification::begin(store.replicas.open_with(key, access)?, None)?.direct(is_direct))
        };
        // An unresponsive disk must not prevent the server from stopping.
        let stopping = || self.node.stopping.cancelled();
        let begun = tokio::select! {
            biased;
            begun = in_thread(begin) => begun,
            () = stopping() => return Verified::Stopped,
        };
        let mut verification = match begun {
            Ok(verification) => verification,
            Err(failure) => return self.judge(key, failure, 0),
        };
        let mut total = 0;
        loop {
            let began = self.node.seams.clock.now();
            let step = move || verification.step().map(|bytes| (bytes, verification));
            let stepped = tokio::select! {
                biased;
                stepped = in_thread(step) => stepped,
                () = stopping() => return Verified::Stopped,
            };
            let read = match stepped {
                Ok((0, _)) => return Verified::Ended { bytes: total },
                Ok((bytes, rest)) => {
                    verification = rest;
                    bytes
                }
                Err(failure) => return self.judge(key, failure, total),
            };
            total += read;
            self.node.metrics.scrubbed(read);
            let took = self.node.seams.clock.now().saturating_sub(began);
            let pause = self.limits.pause_after(read, took, self.node.has_clients());
            // Even a sleep of zero duration lasts until the timer's next millisecond tick.
            if !pause.is_zero() {
                self.pause(pause).await;
            }
            if self.node.stopping.is_cancelled() {
                return Verified::Stopped;
            }
        }
    }

    /// Handles a failed verification: counts a corrupt replica, and logs unexpected errors.
    fn judge(&self, key: ReplicaKey, failure: StoreError, bytes: u64) -> Verified {
        match self.node.store.replicas.note_read_error(key, failure) {
            StoreError::Damaged { .. } => self.node.metrics.scrub_found_bad(),
            // The replica was deleted, or quarantined by another task, after the scrubber selected it.
            StoreError::NotFound { .. }
            | StoreError::OtherGeneration { .. }
            | StoreError::Quarantined { .. } => {}
            failure => {
                warn!(%key, failure = with_causes(&failure), "cannot verify a replica");
                if failure.is_transient() {
                    return Verified::Postponed;
                }
            }
        }
        Verified::Ended { bytes }
    }

    fn show(&self) {
        let oldest_ms = self.position.oldest_ms(self.node.seams.clock.wall_ms());
        self.volume.note_scrub(self.position);
        let directory = self.volume.layout().root().display().to_string();
        let ScrubPosition { passes, pass_bytes, .. } = self.position;
        self.node.metrics.scrub_progress(&directory, passes, pass_bytes, oldest_ms);
    }

    async fn save(&mut self) {
        self.saved_at = self.node.seams.clock.now();
        if self.volume.has_failed() {
            return;
        }
        let (volume, position) = (Arc::clone(&self.volume), self.position);
        let saved = run_blocking(move || save_position(&volume, &position)).await;
        if let Ok(Err(cause)) = saved {
            let directory = self.volume.layout().root().display();
            warn!(%directory, %cause, "cannot save the scrubber's position");
        }
    }

    async fn pause(&self, time: Duration) {
        tokio::select! {
            biased;
            () = tokio::time::sleep(time) => {}
            () = self.node.stopping.cancelled() => {}
        }
    }
}

/// Runs disk work on a blocking thread, and converts a panic to an error.
async fn in_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    let panicked = |_| StoreError::Disk {
        path: "scrubber".into(),
        during: "verifying",
        source: io::Error::other("the verification panicked"),
    };
    run_blocking(work).await.map_err(panicked)?
}

fn next_good(
    store: &BlockStore,
    volume: VolumeIndex,
    mut after: Option<ReplicaKey>,
) -> Option<ReplicaKey> {
    let state = store.map.lock();
    loop {
        let (key, replica) = state.inventory.next_after(after)?;
        if replica.volume == volume && replica.is_good() {
            return Some(key);
        }
        after = Some(key);
    }
}

#[cfg(test)]
mod tests;
