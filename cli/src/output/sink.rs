//! Writes file content to standard output or a local file.
//!
//! A dedicated thread does the writing, so that a slow or stuck reader of the pipe blocks neither the rest of the
//! transfer nor the handling of Ctrl-C.

use std::fs::File;
use std::io::{self, Write};

use bytes::Bytes;
use doldam_client::FileReader;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::error::CommandError;
use crate::output::raw_stdout;

/// The maximum number of chunks queued for the writer thread.
const CHUNKS_WAITING_MAX: usize = 4;

/// A queue of chunks that a separate thread writes to standard output or a file.
pub(crate) struct Sink {
    chunks: mpsc::Sender<Bytes>,
    writer: JoinHandle<io::Result<()>>,
}

impl Sink {
    /// Starts a thread that writes to standard output.
    ///
    /// # Errors
    /// Fails if standard output is closed.
    pub(crate) fn standard() -> Result<Self, CommandError> {
        Ok(Self::to(raw_stdout().map_err(CommandError::Output)?))
    }

    /// Starts a thread that writes to `file`.
    pub(crate) fn to(mut file: File) -> Self {
        let (chunks, mut receiver) = mpsc::channel::<Bytes>(CHUNKS_WAITING_MAX);
        let writer = tokio::task::spawn_blocking(move || {
            while let Some(chunk) = receiver.blocking_recv() {
                file.write_all(&chunk)?;
            }
            Ok(())
        });
        Self { chunks, writer }
    }

    /// Queues `chunk` for writing. Returns false if the writer thread has stopped; [`finish`](Self::finish) then
    /// returns the error.
    pub(crate) async fn write(&mut self, chunk: Bytes) -> bool {
        chunk.is_empty() || self.chunks.send(chunk).await.is_ok()
    }

    /// Whether the writer thread is still running. A closed pipe is detected only by a write.
    pub(crate) fn is_open(&self) -> bool {
        !self.chunks.is_closed()
    }

    /// Writes the rest of `reader` to the sink. Returns false if the writer thread has stopped.
    ///
    /// # Errors
    /// Fails if the file cannot be read to its end.
    pub(crate) async fn stream_out(
        &mut self,
        reader: &mut FileReader,
        advance: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<bool, doldam_client::ClientError> {
        while let Some(chunk) = reader.read_chunk().await? {
            let bytes = chunk.len() as u64;
            if !self.write(chunk).await {
                return Ok(false);
            }
            advance(bytes);
        }
        Ok(true)
    }

    /// Waits until all queued chunks are written.
    ///
    /// # Errors
    /// Fails if a write failed.
    pub(crate) async fn finish(self) -> Result<(), CommandError> {
        drop(self.chunks);
        let written = self.writer.await;
        written
            .unwrap_or_else(|stopped| Err(io::Error::other(stopped)))
            .map_err(CommandError::Output)
    }
}
