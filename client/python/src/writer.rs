//! A file that is being written, within the memory limit of all writers of the process.
//!
//! A writer that finds the limit exceeded releases its own memory. It never waits for another writer, which may belong
//! to the same thread.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use doldam_client::{ClientError, FileWriter};
use doldam_proto::limits::FRAME_PAYLOAD_BYTES;
use pyo3::prelude::*;
use tokio::sync::Mutex;

use crate::process::{Local, Process, wait, wait_if_needed};

/// The largest write that is copied with the GIL.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// How long an abort may delay the exception that caused it. It then continues in the background.
const ABORT_WAIT: Duration = Duration::from_secs(2);
const ENDED: ClientError = ClientError::Stopped { operation: "write" };

/// Dropping it aborts the write in the background.
#[pyclass(frozen, module = "doldam._native")]
pub(crate) struct Writer {
    open: Local<Mutex<Option<Box<Open>>>>,
    #[pyo3(get)]
    initial_length: u64,
}

impl Writer {
    pub(crate) fn new(py: Python<'_>, file: FileWriter) -> PyResult<Self> {
        let process = Process::current();
        let limit = process.limits(py)?.retained_bytes;
        let share = Share { bytes: 0, total: &process.retained_bytes, limit };
        let initial_length = file.length();
        let open = Local::new(Mutex::new(Some(Box::new(Open { file, share }))));
        Ok(Self { open, initial_length })
    }
}

#[pymethods]
impl Writer {
    fn write(&self, py: Python<'_>, bytes: &[u8]) -> PyResult<()> {
        let slot = self.open.get()?;
        let write = async {
            let mut slot = slot.lock().await;
            // An interruption drops the file, so it cannot be completed with only some of these bytes.
            let mut open = slot.take().ok_or(ENDED)?;
            open.write(bytes).await?;
            *slot = Some(open);
            Ok(())
        };
        if bytes.len() <= SMALL_BYTES_MAX { wait_if_needed(py, write) } else { wait(py, write) }
    }

    fn publish(&self, py: Python<'_>, sync: bool) -> PyResult<()> {
        let slot = self.open.get()?;
        wait(py, async {
            let mut slot = slot.lock().await;
            let file = &mut slot.as_mut().ok_or(ENDED)?.file;
            if sync { file.sync().await } else { file.flush().await }
        })
    }

    fn release_memory(&self, py: Python<'_>) -> PyResult<()> {
        let slot = self.open.get()?;
        wait(py, async { slot.lock().await.as_mut().ok_or(ENDED)?.release_memory().await })
    }

    fn complete(&self, py: Python<'_>) -> PyResult<()> {
        let slot = self.open.get()?;
        wait(py, async {
            let open = slot.lock().await.take().ok_or(ENDED)?;
            open.file.close().await.map(drop)
        })
    }

    fn abort(&self, py: Python<'_>) -> PyResult<()> {
        let slot = self.open.get()?;
        let abort = async { slot.lock().await.take().ok_or(ENDED)?.file.abandon().await };
        wait(py, async {
            _ = tokio::time::timeout(ABORT_WAIT, abort).await; // At worst, the write ends with its lease.
            Ok(())
        })
    }
}

struct Open {
    file: FileWriter,
    share: Share,
}

impl Open {
    async fn write(&mut self, bytes: &[u8]) -> Result<(), ClientError> {
        for frame in bytes.chunks(FRAME_PAYLOAD_BYTES) {
            self.file.write_chunk(frame).await?;
            let share = &mut self.share;
            let added = (frame.len() as u64).min(self.file.retained_bytes_max() - share.bytes);
            share.bytes += added;
            let total = share.total.fetch_add(added, Ordering::Relaxed) + added;
            if total > share.limit && share.bytes >= FRAME_PAYLOAD_BYTES as u64 {
                self.release_memory().await?;
            }
        }
        Ok(())
    }

    async fn release_memory(&mut self) -> Result<(), ClientError> {
        self.file.release_memory().await?;
        self.share.clear();
        Ok(())
    }
}

/// One writer's part of the `total` that all writers may be retaining.
struct Share {
    bytes: u64,
    total: &'static AtomicU64,
    limit: u64,
}

impl Share {
    fn clear(&mut self) {
        self.total.fetch_sub(std::mem::take(&mut self.bytes), Ordering::Relaxed);
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.clear();
    }
}
