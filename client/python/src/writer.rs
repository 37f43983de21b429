//! Python's handle of a write.

use std::sync::Arc;

use doldam_client::{Client, FileEditor, FileWriter};
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::exit::Ledger;
use crate::process::{Local, Process, wait, wait_if_needed};
use crate::write::{Share, Write};

/// The largest write that is copied with the GIL.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// The number of bytes that are staged at a time.
const PIECE_BYTES: usize = 1 << 20;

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
        Ok(Self::register(Write::new(client.clone(), file, share), initial_length))
    }

    pub(crate) fn of_editor(client: &Client, path: &str, file: FileEditor) -> Self {
        let initial_length = file.length();
        Self::register(Write::of_editor(client.clone(), path, file), initial_length)
    }

    fn register(write: Write, initial_length: u64) -> Self {
        let write = Arc::new(write);
        let id = Ledger::with(|ledger| ledger.add(Arc::clone(&write)));
        Self { write: Local::new(write), id, initial_length }
    }
}

#[pymethods]
impl Writer {
    fn write(&self, py: Python<'_>, bytes: &[u8]) -> PyResult<()> {
        let write = self.write.get()?.write(bytes);
        if bytes.len() <= SMALL_BYTES_MAX { wait_if_needed(py, write) } else { wait(py, write) }
    }

    fn read_at<'py>(
        &self,
        py: Python<'py>,
        offset: u64,
        length: usize,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let write = self.write.get()?;
        let read = wait(py, async { write.editor().await?.read_at(offset, length).await })?;
        Ok(PyBytes::new(py, &read))
    }

    fn write_at(&self, py: Python<'_>, offset: u64, bytes: &[u8]) -> PyResult<()> {
        let write = self.write.get()?;
        wait(py, async {
            let mut editor = write.editor().await?;
            for (piece, at) in bytes.chunks(PIECE_BYTES).zip((offset..).step_by(PIECE_BYTES)) {
                editor.write_at(at, piece.to_vec()).await?;
            }
            Ok(())
        })
    }

    fn set_length(&self, py: Python<'_>, length: u64) -> PyResult<()> {
        let write = self.write.get()?;
        wait(py, async { write.editor().await?.set_length(length) })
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
