//! Serves the kernel's reads of one version of a file.
//!
//! A [`Reader`] gives each sequential run of requests a *stream*, which reads ahead in a task of its own. Every other
//! request is read directly, as is one whose stream fails or is evicted. So only a direct read reports an error.

pub(crate) mod groups;
mod stream;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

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
    /// Identifies its groups among the recent ones.
    id: u64,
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

    pub(crate) fn source(&self) -> &FileReader {
        &self.source
    }
}

impl<S: Source> Reader<S> {
    pub(crate) fn new(source: S, budget: &Budget) -> Self {
        static READERS: AtomicU64 = AtomicU64::new(0);
        let id = READERS.fetch_add(1, Ordering::Relaxed);
        Self { id, source: Arc::new(source), budget: budget.clone(), state: Mutex::default() }
    }

    /// Reads `length` bytes at `offset`, or fewer only at the end of the file. Calls may be concurrent. Cancel-safe.
    pub(crate) async fn read(&self, offset: u64, length: usize) -> Result<Bytes, ClientError> {
        let request = offset..offset.saturating_add(length as u64).min(self.source.length());
        if request.is_empty() {
            return Ok(Bytes::new());
        }
        let start = request.start / GROUP_BYTES * GROUP_BYTES;
        let group = start..self.source.length().min(start + GROUP_BYTES);
        let is_small = request.end <= group.end && request != group;
        let part = (request.start - start) as usize..(request.end - start) as usize;
        let recent = self.budget.recent_groups();
        if let Some(stream) = self.stream_for(&request)
            && let Some(bytes) = stream.read(&request).await
        {
            return Ok(bytes);
        }
        if is_small && let Some(group) = recent.get((self.id, start)) {
            return Ok(group.slice(part));
        }
        // Whole checksum groups arrive, and are copied if they span frames.
        let peak = 2 * (request.end - request.start + GROUP_BYTES);
        let _memory = self.budget.reserve_read(peak).await;
        if !is_small {
            return self.source.fetch(request).await;
        }
        let group = self.source.fetch(group).await?;
        recent.keep((self.id, start), &group);
        Ok(group.slice(part))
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
