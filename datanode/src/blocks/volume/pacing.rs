//! Applies [`BulkPacing`] to the streams and deletions of one data directory.

use std::sync::OnceLock;
use std::time::Duration;

use doldam_runtime::clock::Uptime;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::engine::bulk_pacing::BulkPacing;

/// How often a yielding writer checks for small syncs. It is not woken when one ends, because another often follows
/// immediately: the log's next one, or the commit of a namenode on the same disk.
const YIELD_INTERVAL: Duration = Duration::from_millis(1);

/// Shares a disk between small synced writes and bulk work.
#[derive(Default)]
pub(crate) struct DiskPacer {
    pacing: Mutex<BulkPacing>,
    origin: OnceLock<Instant>,
    /// Held while a frame is written in steps. Writers get it in order of arrival.
    pub(in crate::blocks) turn: tokio::sync::Mutex<()>,
}

impl DiskPacer {
    /// Counts a small sync as running until the guard is dropped.
    pub(crate) fn small_sync(&self) -> SmallSync<'_> {
        let began = self.origin.get_or_init(Instant::now).elapsed();
        self.pacing.lock().sync_began(began);
        SmallSync { pacer: self, began }
    }

    /// Returns the size of the next step of bulk work, or `None` if the disk is not contended.
    pub(crate) fn step_bytes(&self) -> Option<u64> {
        self.pacing.lock().step_bytes(self.now())
    }

    /// Waits until the next step may start, or until `deadline`. Other writers may keep earning time to yield.
    pub(in crate::blocks) async fn yield_to_syncs(&self, deadline: Instant) {
        while self.must_yield() && Instant::now() < deadline {
            let began = Instant::now();
            sleep(YIELD_INTERVAL).await;
            self.pacing.lock().yielded(began.elapsed());
        }
    }

    /// Records the duration of a step.
    pub(in crate::blocks) fn stepped(&self, took: Duration) {
        self.pacing.lock().stepped(took);
    }

    fn must_yield(&self) -> bool {
        self.pacing.lock().must_yield()
    }

    fn now(&self) -> Uptime {
        self.origin.get().map_or(Duration::ZERO, Instant::elapsed)
    }
}

/// A guard that counts a small sync as running.
pub(crate) struct SmallSync<'a> {
    pacer: &'a DiskPacer,
    began: Uptime,
}

impl Drop for SmallSync<'_> {
    fn drop(&mut self) {
        self.pacer.pacing.lock().sync_ended(self.began, self.pacer.now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_steps_of_other_writers_do_not_extend_a_yield_past_its_deadline() {
        let pacer = DiskPacer::default();
        let _endless = pacer.small_sync();
        let step = Duration::from_millis(10);
        let other_writers = async {
            for _ in 0..100 {
                pacer.stepped(step);
                sleep(step).await;
            }
        };
        let deadline = Instant::now() + step * 20;
        let has_resumed = tokio::select! {
            biased;
            () = other_writers => false,
            () = pacer.yield_to_syncs(deadline) => true,
        };
        assert!(has_resumed && Instant::now() >= deadline);
    }
}
