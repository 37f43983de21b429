//! Decides what to read ahead.
//!
//! The [`Detector`] finds sequential runs among a file's requests. Each run gets a [`Window`], which holds the bytes
//! that have arrived and decides when to fetch more. The kernel sends requests concurrently, so both tolerate some
//! reordering. A request that a window cannot serve is read directly, so these decisions affect only speed.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

/// The furthest that a window reads ahead.
const AHEAD_BYTES_MAX: u64 = 16 << 20;
/// How far skipped bytes are kept for late requests.
const BEHIND_BYTES_MAX: u64 = 4 << 20;
/// The length from which a run counts as sequential.
const SEQUENTIAL_BYTES_MIN: u64 = 256 << 10;
/// A file up to this length is requested whole when its start is read.
const SMALL_FILE_BYTES: u64 = 1 << 20;
/// The number of requests that one may overtake.
const OVERTAKEN_MAX: u64 = 8;
const RUNS_MAX: usize = 32;

/// Returns how far from the expected offset `request` may start.
fn slack(request: &Range<u64>) -> u64 {
    OVERTAKEN_MAX * (request.end - request.start)
}

/// Remembers the recent runs of requests that no window served.
#[derive(Debug, Default)]
pub(crate) struct Detector {
    /// The least recently extended run is first.
    runs: VecDeque<Run>,
}

#[derive(Debug)]
struct Run {
    end: u64,
    bytes: u64,
}

impl Detector {
    /// Records a request. If it should start a read-ahead, returns a window that has admitted it.
    pub(crate) fn note(&mut self, request: &Range<u64>, file_length: u64) -> Option<Window> {
        if request.end == file_length {
            return None;
        }
        if request.start == 0 && file_length <= SMALL_FILE_BYTES {
            return Some(Window::new(0..request.end, file_length));
        }
        let mut extended = Run { end: request.end, bytes: request.end - request.start };
        let is_near = |run: &Run| run.end.abs_diff(request.start) <= slack(request);
        let near = self.runs.iter().rposition(is_near);
        if let Some(run) = near.and_then(|index| self.runs.remove(index)) {
            extended = Run { end: extended.end.max(run.end), bytes: extended.bytes + run.bytes };
            if extended.bytes >= SEQUENTIAL_BYTES_MIN && request.start >= run.end {
                return Some(Window::new(run.end..request.end, file_length));
            }
        }
        if self.runs.len() == RUNS_MAX {
            self.runs.pop_front();
        }
        self.runs.push_back(extended);
        None
    }
}

/// A window's response to a request that it has admitted.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Lookup {
    /// The requested bytes, in order.
    Ready(Vec<Bytes>),
    /// Some bytes have yet to arrive.
    Pending,
    /// The window will never have all the bytes.
    Missed,
}

/// The read-ahead of one sequential run.
#[derive(Debug)]
pub(crate) struct Window {
    file_length: u64,
    /// The range of the file that `chunks` hold.
    held: Range<u64>,
    chunks: VecDeque<Chunk>,
    /// The highest end of an admitted request.
    requested: u64,
    /// The highest end of a served request.
    served: u64,
    /// How far to read beyond `served`. It grows by each byte that is served, and shrinks by each that is wasted.
    ahead: u64,
    is_closed: bool,
}

#[derive(Debug)]
struct Chunk {
    bytes: Bytes,
    unread: u64,
}

impl Window {
    fn new(needed: Range<u64>, file_length: u64) -> Self {
        Self {
            file_length,
            held: needed.start..needed.start,
            chunks: VecDeque::new(),
            requested: needed.end,
            served: needed.start,
            ahead: 0,
            is_closed: false,
        }
    }

    /// Returns whether `request` belongs to this run. If so, its bytes will be fetched.
    pub(crate) fn admit(&mut self, request: &Range<u64>) -> bool {
        let reach = self.held.end.max(self.requested + slack(request));
        let belongs = !self.is_closed && (self.held.start..=reach).contains(&request.start);
        if belongs {
            self.requested = self.requested.max(request.end);
        }
        belongs
    }

    /// Serves an admitted request if possible, and discards the chunks that are no longer needed.
    pub(crate) fn serve(&mut self, request: &Range<u64>) -> Lookup {
        if self.is_closed || request.start < self.held.start {
            return Lookup::Missed;
        }
        if request.end > self.held.end {
            return Lookup::Pending;
        }
        let mut pieces = Vec::new();
        let mut offset = self.held.start;
        for chunk in &mut self.chunks {
            let start = request.start.max(offset);
            let end = request.end.min(offset + chunk.bytes.len() as u64);
            if start < end {
                pieces.push(chunk.bytes.slice((start - offset) as usize..(end - offset) as usize));
                chunk.unread = chunk.unread.saturating_sub(end - start);
            }
            offset += chunk.bytes.len() as u64;
        }
        self.served = self.served.max(request.end);
        self.ahead = (self.ahead + request.end - request.start).min(AHEAD_BYTES_MAX);
        self.trim();
        Lookup::Ready(pieces)
    }

    fn trim(&mut self) {
        while let Some(chunk) = self.chunks.front() {
            let end = self.held.start + chunk.bytes.len() as u64;
            if chunk.unread > 0 && end + BEHIND_BYTES_MAX > self.served {
                return;
            }
            self.ahead = self.ahead.saturating_sub(chunk.unread);
            self.held.start = end;
            self.chunks.pop_front();
        }
    }

    /// Adds the bytes that follow those already held.
    pub(crate) fn push(&mut self, bytes: Bytes) {
        let unread = bytes.len() as u64;
        self.held.end += unread;
        self.chunks.push_back(Chunk { bytes, unread });
    }

    /// Returns the range of the file that is in memory.
    pub(crate) fn held(&self) -> Range<u64> {
        self.held.clone()
    }

    /// Returns how far the file has been read.
    pub(crate) fn served(&self) -> u64 {
        self.served
    }

    /// Returns whether an admitted request lacks bytes.
    pub(crate) fn is_awaited(&self) -> bool {
        self.held.end < self.requested
    }

    /// Returns whether to fetch more bytes now.
    pub(crate) fn wants_more(&self) -> bool {
        self.is_awaited() || self.held.end < self.file_length.min(self.served + self.ahead)
    }

    /// Returns whether the window will serve no further request.
    pub(crate) fn has_ended(&self) -> bool {
        self.is_closed || self.held.start == self.file_length
    }

    /// Discards all bytes. Pending and later requests miss.
    pub(crate) fn close(&mut self) {
        self.is_closed = true;
        self.chunks.clear();
    }
}

#[cfg(test)]
mod tests;
