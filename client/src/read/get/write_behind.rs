//! Writes the pieces of a download to the local file.
//!
//! A small file is written inline to the page cache. For a large one, allocating cache pages costs more than receiving
//! and verifying the bytes, so it is written with direct I/O on other threads. If the local disk is slow, the rest goes
//! through the page cache, which can absorb it faster.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::clock::Clock;
use doldam_runtime::disk::direct::is_aligned;
use doldam_runtime::disk::huge_buffer::HugeBuffer;
use doldam_runtime::net::BoxFuture;
use doldam_runtime::tasks::run_blocking;
use tokio::task::JoinError;
use tokio_util::task::TaskTracker;

use super::part_file::PartFile;
use crate::error::ClientError;

/// The maximum number of concurrent direct writes per worker.
const WRITES_MAX: usize = 4;
/// The local disk counts as slow if a download waits for it longer than writing the same data at this rate would take.
const SLOW_BYTES_PER_SEC: f64 = 400e6;
/// An extra allowance for waiting, so that a single delayed write does not mark the disk as slow.
const GRACE: Duration = Duration::from_millis(100);

/// The local file writes of one download worker.
pub(super) struct WriteBehind {
    part: Arc<PartFile>,
    clock: Arc<dyn Clock>,
    /// Tracks the background writes of all workers. Such a write continues even if its worker is dropped.
    in_progress: TaskTracker,
    writes: VecDeque<BoxFuture<'static, Result<Result<(), ClientError>, JoinError>>>,
    /// The disk's measured speed under direct I/O; `None` if the page cache is used.
    pace: Option<Pace>,
}

/// Measures whether the local disk keeps up with a download: the bytes that one of its `workers` has written, and how
/// long that worker waited for the disk.
struct Pace {
    workers: usize,
    bytes: u64,
    waited: Duration,
}

impl Pace {
    fn is_slow(&self) -> bool {
        let bytes = self.bytes as f64 * self.workers as f64;
        self.waited > GRACE + Duration::from_secs_f64(bytes / SLOW_BYTES_PER_SEC)
    }
}

impl WriteBehind {
    /// Creates the writer of one download worker. For direct I/O, `direct_workers` is the total number of workers. With
    /// `None`, writes go through the page cache.
    pub(super) fn new(
        part: Arc<PartFile>,
        clock: Arc<dyn Clock>,
        in_progress: TaskTracker,
        direct_workers: Option<usize>,
    ) -> Self {
        let pace = direct_workers.map(|workers| Pace { workers, bytes: 0, waited: Duration::ZERO });
        Self { part, clock, in_progress, writes: VecDeque::new(), pace }
    }

    /// Preallocates `bytes` bytes at `offset` if direct I/O is used.
    pub(super) fn expect(&self, offset: u64, bytes: u64) {
        if self.pace.is_some() {
            self.part.preallocate(offset, bytes);
        }
    }

    /// Writes `bytes` at `offset`. A direct write continues in the background.
    pub(super) async fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), ClientError> {
        if self.writes.len() == WRITES_MAX {
            self.finish_oldest().await?;
        }
        let count = bytes.len();
        let suits =
            |buffer: &HugeBuffer| buffer.get(..count).is_some_and(|it| is_aligned(it, offset));
        let direct =
            self.pace.as_mut().and_then(|pace| Some((pace, HugeBuffer::take().filter(suits)?)));
        let Some((pace, mut buffer)) = direct else { return self.part.write(offset, bytes) };
        buffer[..count].copy_from_slice(bytes);
        pace.bytes += count as u64;
        // Other tasks wait for the token and expect the file to be released by then. A tuple drops its fields in order,
        // so the file comes first.
        let held = (Arc::clone(&self.part), self.in_progress.token());
        self.writes.push_back(Box::pin(run_blocking(move || {
            let held = held;
            held.0.write_direct(offset, &buffer[..count])
        })));
        Ok(())
    }

    /// Waits for all background writes to finish.
    pub(super) async fn drain(&mut self) -> Result<(), ClientError> {
        while !self.writes.is_empty() {
            self.finish_oldest().await?;
        }
        Ok(())
    }

    async fn finish_oldest(&mut self) -> Result<(), ClientError> {
        let Some(write) = self.writes.pop_front() else { return Ok(()) };
        let begun = self.clock.now();
        write.await.unwrap_or(Err(ClientError::Stopped { operation: "get" }))?;
        if let Some(pace) = &mut self.pace {
            pace.waited += self.clock.now().saturating_sub(begun);
        }
        self.pace.take_if(|pace| pace.is_slow() || !self.part.has_direct_io());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_slow_if_all_workers_together_get_less_than_the_rate() {
        let after_a_second = |workers, megabytes: u64| {
            Pace { workers, bytes: megabytes * 1_000_000, waited: Duration::from_secs(1) }.is_slow()
        };
        assert!(after_a_second(1, 300) && after_a_second(2, 150));
        assert!(!after_a_second(1, 400) && !after_a_second(2, 200));
        assert!(!Pace { workers: 2, bytes: 0, waited: GRACE }.is_slow());
    }
}
