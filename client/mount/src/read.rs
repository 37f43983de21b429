//! Serves the kernel's reads of one version of a file.
//!
//! A [`Reader`] gives each sequential run of requests a *stream*, which reads ahead in a task of its own. Every other
//! request is read directly, as is one whose stream fails or is evicted. So only a direct read reports an error.

mod stream;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use doldam_client::{ClientError, FileReader, FileStatus};
use doldam_proto::limits::GROUP_BYTES;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use crate::budget::Budget;
use crate::engine::read_ahead::Detector;
use stream::Stream;

/// The most streams of one file.
const STREAMS_MAX: usize = 16;

/// The methods of [`FileReader`] that supply verified bytes.
pub(crate) trait Source: Send + Sync + 'static {
    fn length(&self) -> u64;
    fn fetch(&self, range: Range<u64>) -> BoxFuture<'_, Result<Bytes, ClientError>>;
    fn frames(&self, range: Range<u64>) -> BoxStream<'static, Result<Bytes, ClientError>>;
}

impl Source for FileReader {
    fn length(&self) -> u64 {
        self.status().length
    }

    fn fetch(&self, range: Range<u64>) -> BoxFuture<'_, Result<Bytes, ClientError>> {
        Box::pin(self.read_at(range.start, (range.end - range.start) as usize))
    }

    fn frames(&self, range: Range<u64>) -> BoxStream<'static, Result<Bytes, ClientError>> {
        Box::pin(self.stream(range))
    }
}

/// Reads a file as it was when it was opened. Dropping it cancels its read-ahead.
#[derive(Debug)]
pub(crate) struct Reader<S = FileReader> {
    source: Arc<S>,
    budget: Budget,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    detector: Detector,
    streams: Vec<(Arc<Stream>, AbortOnDropHandle<()>)>,
}

impl Reader {
    /// Returns the status that the file had when it was opened.
    pub(crate) fn status(&self) -> &FileStatus {
        self.source.status()
    }
}

impl<S: Source> Reader<S> {
    pub(crate) fn new(source: S, budget: &Budget) -> Self {
        Self { source: Arc::new(source), budget: budget.clone(), state: Mutex::default() }
    }

    /// Reads `length` bytes at `offset`, or fewer only at the end of the file. Calls may be concurrent. Cancel-safe.
    pub(crate) async fn read(&self, offset: u64, length: usize) -> Result<Bytes, ClientError> {
        let request = offset..offset.saturating_add(length as u64).min(self.source.length());
        if request.is_empty() {
            return Ok(Bytes::new());
        }
        if let Some(stream) = self.stream_for(&request)
            && let Some(bytes) = stream.read(&request).await
        {
            return Ok(bytes);
        }
        // Whole checksum groups arrive, and are copied if they span frames.
        let peak = 2 * (request.end - request.start + GROUP_BYTES);
        let _memory = self.budget.reserve_read(peak).await;
        self.source.fetch(request).await
    }

    /// Returns a stream that has admitted `request`. Starts one if the request continues a sequential run.
    fn stream_for(&self, request: &Range<u64>) -> Option<Arc<Stream>> {
        let mut state = self.state.lock();
        state.streams.retain(|(stream, _)| !stream.has_ended());
        if let Some((stream, _)) = state.streams.iter().find(|(stream, _)| stream.admit(request)) {
            return Some(Arc::clone(stream));
        }
        if state.streams.len() == STREAMS_MAX {
            return None;
        }
        let window = state.detector.note(request, self.source.length())?;
        let source = Arc::clone(&self.source);
        let (stream, task) = Stream::start(window, source, &self.budget)?;
        state.streams.push((Arc::clone(&stream), task));
        Some(stream)
    }
}

#[cfg(test)]
mod tests;
