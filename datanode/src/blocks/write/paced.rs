//! Writes a frame in synced steps while small writers use the same disk. See
//! [`bulk_pacing`](crate::engine::bulk_pacing).
//!
//! These syncs promise nothing to the client. But the kernel reports a lost write only once, so they go through
//! [`OpenFile::sync_data`](super::open::OpenFile::sync_data), which fails every later sync after a failure.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::config::ByteSize;
use doldam_runtime::tasks::run_blocking;
use tokio::time::{Instant, timeout_at};

use super::partial::{PartialReplica, Purpose};
use crate::blocks::StoreError;

/// After this time the rest of a frame is written without pacing, so that pacing causes no timeouts.
const FRAME_DELAY_MAX: Duration = Duration::from_millis(500);

impl PartialReplica {
    /// Like [`write_bulk`](Self::write_bulk), but on blocking threads, and in steps while the disk is contended.
    /// Returns the replica, and the time spent on the disk rather than waiting for other writers. Background work
    /// is allowed `repair_rate` per second, because the namenode aborts it if it is too slow.
    ///
    /// Keep polling the future, because other writers wait for it. If it is dropped, the block stays claimed until the
    /// current step has ended.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full, or a write or sync fails.
    pub(crate) async fn write_paced(
        mut self,
        offset: u64,
        mut frame: impl AsMut<[u8]> + Send + 'static,
        direct: bool,
        repair_rate: ByteSize,
    ) -> Result<(Self, Duration), StoreError> {
        let volume = Arc::clone(&self.volume);
        let pacer = &volume.pacer;
        let length = frame.as_mut().len();
        let rate_min = (self.purpose != Purpose::Write).then_some(repair_rate);
        let called = Instant::now();
        let deadline = called + delay_max(length, rate_min);
        let _turn = timeout_at(deadline, pacer.turn.lock()).await;
        let mut start = 0;
        let mut worked = Duration::ZERO;
        let mut in_writes = Duration::ZERO;
        while start < length {
            let step = pacer.step_bytes().filter(|_| Instant::now() < deadline);
            if step.is_some() {
                pacer.yield_to_syncs(deadline).await;
            }
            let end = step.map_or(length, |bytes| length.min(start + bytes as usize));
            let began = Instant::now();
            let writing = run_blocking(move || {
                let part = &mut frame.as_mut()[start..end];
                self.write_bulk(offset + start as u64, &mut [part], direct)?;
                let in_writes = in_writes + began.elapsed();
                if step.is_some() {
                    self.file.sync_data()?;
                    self.has_cached_bytes = false;
                }
                Ok::<_, StoreError>((self, frame, in_writes))
            });
            let written = writing.await.map_err(io::Error::other);
            (self, frame, in_writes) =
                written.map_err(StoreError::disk(volume.layout().root(), "writing a block"))??;
            let took = began.elapsed();
            pacer.stepped(took);
            worked += took;
            start = end;
        }
        self.pacing_delay = called.elapsed().saturating_sub(in_writes);
        Ok((self, worked))
    }

    /// Returns and clears the time that waits and syncs added to the last paced frame.
    pub(crate) fn take_pacing_delay(&mut self) -> Duration {
        std::mem::take(&mut self.pacing_delay)
    }
}

/// Returns how long a frame of `bytes` may be paced, if its writer is allowed `rate_min` per second.
fn delay_max(bytes: usize, rate_min: Option<ByteSize>) -> Duration {
    let Some(rate) = rate_min else { return FRAME_DELAY_MAX };
    Duration::from_micros(bytes as u64 * 1_000_000 / rate.0.max(1)).min(FRAME_DELAY_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pacing_leaves_a_repair_its_minimum_rate() {
        assert_eq!(delay_max(1 << 20, Some(ByteSize(8 << 20))), Duration::from_millis(125));
        assert_eq!(delay_max(1 << 20, Some(ByteSize(1))), FRAME_DELAY_MAX);
        assert_eq!(delay_max(1 << 20, None), FRAME_DELAY_MAX);
    }
}
