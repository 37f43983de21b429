//! Positioned reads, with a read-ahead that grows only while they are sequential.

use std::ops::Range;

use bytes::Bytes;
use doldam_client::{ByteStream, ClientError, FileReader};
use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::tasks::spawn_detached;
use futures::stream::{self, BoxStream, StreamExt};
use pyo3::buffer::PyBuffer;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyMemoryView, PySlice};
use tokio::sync::{Mutex, mpsc};
use tokio_util::task::AbortOnDropHandle;

use crate::process::{Local, wait};
use crate::status::Info;

/// The factor by which each sequential request exceeds the previous one.
const GROWTH: u64 = 4;
/// From this size, a worker receives and verifies a request while Python consumes it.
const BACKGROUND_BYTES_MIN: u64 = 4 << 20;
/// The frames that such a worker queues. With many more, the library could not reuse their buffers.
const FRAMES_AHEAD: usize = 3;

type Pieces = BoxStream<'static, Result<Bytes, ClientError>>;

/// An open file. The caller keeps the position, and requests only bytes that exist.
#[pyclass(frozen, module = "doldam._native")]
pub(crate) struct Reader {
    cursor: Local<Mutex<Cursor>>,
    #[pyo3(get)]
    info: Info,
    #[pyo3(get)]
    truncations: u32,
}

impl Reader {
    pub(crate) fn new(path: &str, file: FileReader) -> Self {
        let info = Info::new(path.to_owned(), file.status().clone());
        let truncations = file.truncations();
        let cursor = Cursor { file, piece: Bytes::new(), end: 0, requested: 0..0, rest: None };
        Self { cursor: Local::new(Mutex::new(cursor)), info, truncations }
    }

    /// Returns 1 to `length` bytes at `offset`. `expected` is how many the caller will certainly read.
    fn piece(
        &self,
        py: Python<'_>,
        offset: u64,
        length: usize,
        expected: usize,
    ) -> PyResult<Bytes> {
        let cursor = self.cursor.get()?;
        let buffered = cursor.try_lock().ok().and_then(|cursor| cursor.buffered(offset));
        let mut piece = match buffered {
            Some(piece) => piece,
            None => wait(py, async { cursor.lock().await.fetch(offset, expected).await })?,
        };
        piece.truncate(length);
        Ok(piece)
    }
}

#[pymethods]
impl Reader {
    fn is_inherited(&self) -> bool {
        self.cursor.is_inherited()
    }

    /// Returns exactly `length` bytes, which must not be 0.
    fn read<'py>(
        &self,
        py: Python<'py>,
        offset: u64,
        length: usize,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let first = self.piece(py, offset, length, length)?;
        if first.len() == length {
            return Ok(PyBytes::new(py, &first));
        }
        drop(first);
        let cursor = self.cursor.get()?;
        PyBytes::new_with(py, length, |target| {
            wait(py, async { cursor.lock().await.fill(offset, target).await })
        })
    }

    /// Fills `target`, a contiguous view of bytes.
    fn read_into(&self, offset: u64, target: &Bound<'_, PyMemoryView>) -> PyResult<()> {
        let py = target.py();
        let length = target.len()?;
        let mut done = 0;
        while done < length {
            py.check_signals()?;
            let piece = self.piece(py, offset + done as u64, length - done, length - done)?;
            let end = done + piece.len();
            let part =
                target.get_item(PySlice::new(py, done.cast_signed(), end.cast_signed(), 1))?;
            PyBuffer::<u8>::get(&part)?.copy_from_slice(py, &piece)?;
            done = end;
        }
        Ok(())
    }

    /// Returns 1 to `length` bytes, of which only the last can be a line feed.
    fn read_line<'py>(
        &self,
        py: Python<'py>,
        offset: u64,
        length: usize,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let piece = self.piece(py, offset, length, 1)?;
        let end = piece.iter().position(|byte| *byte == b'\n').map_or(piece.len(), |at| at + 1);
        Ok(PyBytes::new(py, &piece[..end]))
    }
}

struct Cursor {
    file: FileReader,
    /// The bytes that arrived last, which precede the offset `end`.
    piece: Bytes,
    end: u64,
    requested: Range<u64>,
    /// The requested bytes from `end`. An error or an interruption drops them.
    rest: Option<Pieces>,
}

impl Cursor {
    fn buffered(&self, offset: u64) -> Option<Bytes> {
        let start = self.end - self.piece.len() as u64;
        (start..self.end).contains(&offset).then(|| self.piece.slice((offset - start) as usize..))
    }

    /// Returns at least one byte at `offset`. Cancel-safe.
    async fn fetch(&mut self, offset: u64, expected: usize) -> Result<Bytes, ClientError> {
        loop {
            if let Some(piece) = self.buffered(offset) {
                return Ok(piece);
            }
            self.piece = Bytes::new();
            let is_sequential = (self.end..self.end + GROUP_BYTES).contains(&offset);
            let rest = self.rest.take().filter(|_| is_sequential && offset < self.requested.end);
            let mut rest = rest.unwrap_or_else(|| self.request(offset, expected, is_sequential));
            self.piece = rest.next().await.ok_or(ClientError::Stopped { operation: "read" })??;
            self.end += self.piece.len() as u64;
            self.rest = Some(rest);
        }
    }

    async fn fill(&mut self, offset: u64, target: &mut [u8]) -> Result<(), ClientError> {
        let mut done = 0;
        while done < target.len() {
            let left = target.len() - done;
            let piece = self.fetch(offset + done as u64, left).await?;
            let count = piece.len().min(left);
            target[done..done + count].copy_from_slice(&piece[..count]);
            done += count;
        }
        Ok(())
    }

    /// Requests whole checksum groups, which datanodes send anyway.
    fn request(&mut self, offset: u64, expected: usize, is_sequential: bool) -> Pieces {
        let length = self.file.status().length;
        assert!(offset < length, "the caller reads only bytes that exist");
        let previous = if is_sequential { self.requested.end - self.requested.start } else { 0 };
        let wanted = (previous * GROWTH).max(expected as u64);
        self.end = offset - offset % GROUP_BYTES;
        self.requested = self.end..(offset + wanted).next_multiple_of(GROUP_BYTES).min(length);
        let pieces = self.file.stream(self.requested.clone());
        if self.requested.end - offset < BACKGROUND_BYTES_MIN {
            pieces.boxed()
        } else {
            in_background(pieces)
        }
    }
}

fn in_background(mut pieces: ByteStream) -> Pieces {
    let (sender, mut receiver) = mpsc::channel(FRAMES_AHEAD);
    let task = AbortOnDropHandle::new(spawn_detached("read ahead", async move {
        while let Ok(slot) = sender.reserve().await
            && let Some(piece) = pieces.next().await
        {
            slot.send(piece);
        }
    }));
    Box::pin(stream::poll_fn(move |context| {
        let _ = &task; // The task ends with the stream.
        receiver.poll_recv(context)
    }))
}
