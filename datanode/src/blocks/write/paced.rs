//! Writes a frame in synced steps while small writers use the same disk. See
//! [`bulk_pacing`](crate::engine::bulk_pacing).
//!
//! These syncs promise nothing to the client. But the kernel reports a lost write only once, so they go through
//! [`OpenFile::sync_data`](super::open::OpenFile::sync_data), which fails every later sync after a failure.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::tasks::run_blocking;
use tokio::time::{Instant, timeout_at};

use super::partial::PartialReplica;
use crate::blocks::StoreError;

/// After this time the rest of a frame is written without pacing, so that pacing causes no timeouts.
const FRAME_DELAY_MAX: Duration = Duration::from_millis(500);

impl PartialReplica {
    /// Like [`write_bulk`](Self::write_bulk), but on blocking threads, and in steps while the disk is contended.
    /// Returns the replica, and the time spent on the disk rather than waiting for other writers.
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
        mut frame: impl AsRef<[u8]> + Send + 'static,
        direct: bool,
    ) -> Result<(Self, Duration), StoreError> {
        let volume = Arc::clone(&self.volume);
        let pacer = &volume.pacer;
        let deadline = Instant::now() + FRAME_DELAY_MAX;
        let _turn = timeout_at(deadline, pacer.turn.lock()).await;
        let length = frame.as_ref().len();
        let mut start = 0;
        let mut worked = Duration::ZERO;
        while start < length {
            let step = pacer.step_bytes().filter(|_| Instant::now() < deadline);
            if step.is_some() {
                pacer.yield_to_syncs().await;
            }
            let end = step.map_or(length, |bytes| length.min(start + bytes as usize));
            let began = Instant::now();
            let writing = run_blocking(move || {
                self.write_bulk(offset + start as u64, &[&frame.as_ref()[start..end]], direct)?;
                if step.is_some() {
                    self.file.sync_data()?;
                    self.has_cached_bytes = false;
                }
                Ok::<_, StoreError>((self, frame))
            });
            let written = writing.await.map_err(io::Error::other);
            (self, frame) =
                written.map_err(StoreError::disk(volume.layout().root(), "writing a block"))??;
            let took = began.elapsed();
            pacer.stepped(took);
            worked += took;
            start = end;
        }
        Ok((self, worked))
    }
}
