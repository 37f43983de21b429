//! Python's handle of a write.

use std::sync::Arc;

use doldam_client::{Client, FileWriter};
use pyo3::prelude::*;

use crate::exit::Ledger;
use crate::process::{Local, Process, wait, wait_if_needed};
use crate::write::{Share, Write};

/// The largest write that is copied with the GIL.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// The write stays in the [`Ledger`] until it is completed or settled.
#[pyclass(frozen, module = "doldam._native")]
pub(crate) struct Writer {
    write: Local<Arc<Write>>,
    id: u64,
    #[pyo3(get)]
    initial_length: u64,
}

impl Writer {
    pub(crate) fn new(py: Python<'_>, client: &Client, file: FileWriter) -> PyResult<Self> {
        let process = Process::current();
        let share = Share::new(&process.retained_bytes, process.limits(py)?.retained_bytes);
        let initial_length = file.length();
        let write = Arc::new(Write::new(client.clone(), file, share));
        let id = Ledger::with(|ledger| ledger.add(Arc::clone(&write)));
        Ok(Self { write: Local::new(write), id, initial_length })
    }
}

#[pymethods]
impl Writer {
    fn write(&self, py: Python<'_>, bytes: &[u8]) -> PyResult<()> {
        let write = self.write.get()?.write(bytes);
        if bytes.len() <= SMALL_BYTES_MAX { wait_if_needed(py, write) } else { wait(py, write) }
    }

    fn publish(&self, py: Python<'_>, sync: bool) -> PyResult<()> {
        wait(py, self.write.get()?.publish(sync))
    }

    fn release_memory(&self, py: Python<'_>) -> PyResult<()> {
        wait(py, self.write.get()?.release_memory())
    }

    fn complete(&self, py: Python<'_>) -> PyResult<()> {
        wait(py, self.write.get()?.complete())?;
        self.settle();
        Ok(())
    }

    /// Returns why the file was not saved, if it was not.
    fn complete_unclosed(&self, py: Python<'_>) -> PyResult<Option<String>> {
        let write = self.write.get()?;
        wait(py, async { Ok(write.complete_unclosed().await.err()) })
    }

    fn abort(&self, py: Python<'_>) -> PyResult<()> {
        let write = self.write.get()?;
        wait(py, async {
            write.abort().await;
            Ok(())
        })
    }

    /// Allows a successful exit to complete the file, because no wrapper has any more of its bytes.
    fn complete_at_exit(&self) {
        if !self.write.is_inherited() {
            Ledger::with(|ledger| ledger.mark_whole(self.id));
        }
    }

    /// Records that the outcome has been reported, so the exit need not look after this write.
    fn settle(&self) {
        if !self.write.is_inherited() {
            Ledger::with(|ledger| ledger.remove(self.id));
        }
    }
}
