//! Fills a read-ahead [`Window`] from the datanodes.
//!
//! A stream makes few, long requests, which datanodes serve most cheaply. When its window is full, it stops reading
//! from the connection.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use doldam_client::ClientError;
use doldam_proto::limits::{FRAME_PAYLOAD_BYTES, GROUP_BYTES};
use doldam_runtime::tasks::spawn_detached;
use futures::StreamExt;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::Source;
use crate::budget::{Budget, Reservation};
use crate::engine::read_ahead::{Lookup, Window};

const FRAME_BYTES: u64 = FRAME_PAYLOAD_BYTES as u64;
/// The library holds the frame that is arriving, and the first frames of up to two further blocks.
const IN_FLIGHT_BYTES: u64 = 3 * FRAME_BYTES;
/// Each request is this many times as long as the previous one, so a short run wastes little.
const REQUEST_GROWTH: u64 = 4;
/// A stream that was not read for this long releases its memory and its connection.
const IDLE_MAX: Duration = Duration::from_secs(3);

/// A window that its readers share with the task that fills it.
#[derive(Debug)]
pub(super) struct Stream {
    window: Mutex<Window>,
    /// Wakes the readers.
    filled: Notify,
    /// Wakes the task.
    used: Notify,
}

impl Stream {
    /// Starts to fill `window`, unless the budget is exhausted.
    pub(super) fn start(
        window: Window,
        source: Arc<dyn Source>,
        budget: &Budget,
    ) -> Option<(Arc<Self>, AbortOnDropHandle<()>)> {
        let range = window.held().end..source.length();
        let memory_max = range.end - range.start + GROUP_BYTES;
        let memory =
            budget.try_reserve_read_ahead(memory_max.min(FRAME_BYTES + IN_FLIGHT_BYTES))?;
        let window = Mutex::new(window);
        let stream = Arc::new(Self { window, filled: Notify::new(), used: Notify::new() });
        let budget = budget.clone();
        let filler = Filler { stream: Arc::clone(&stream), budget, memory, memory_max };
        let task = spawn_detached("read ahead", filler.run(source, range));
        Some((stream, AbortOnDropHandle::new(task)))
    }

    pub(super) fn admit(&self, request: &Range<u64>) -> bool {
        self.window.lock().admit(request)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.window.lock().has_ended()
    }

    /// Wakes the task only if it has work, because a frame lasts for several requests.
    fn serve(&self, request: &Range<u64>) -> Lookup {
        let mut window = self.window.lock();
        let found = window.serve(request);
        let has_work = window.wants_more() || window.has_ended();
        drop(window);
        if has_work {
            self.used.notify_one();
        }
        found
    }

    /// Waits for the bytes of an admitted request. Returns `None` if they must be read directly. Cancel-safe.
    pub(super) async fn read(&self, request: &Range<u64>) -> Option<Bytes> {
        loop {
            let filled = self.filled.notified();
            match self.serve(request) {
                Lookup::Ready(mut pieces) if pieces.len() == 1 => return pieces.pop(),
                Lookup::Ready(pieces) => return Some(Bytes::from(pieces.concat())),
                Lookup::Missed => return None,
                Lookup::Pending => filled.await,
            }
        }
    }
}

/// The state of a stream's task. Dropping it closes the window, so no reader waits for a task that has ended.
struct Filler {
    stream: Arc<Stream>,
    budget: Budget,
    /// It never shrinks, because the library keeps released buffers for reuse.
    memory: Reservation,
    /// The memory that the whole rest of the file needs.
    memory_max: u64,
}

enum Step {
    Fetch,
    Wait,
    End,
}

impl Filler {
    async fn run(mut self, source: Arc<dyn Source>, range: Range<u64>) {
        let budget = self.budget.clone();
        tokio::select! {
            biased;
            () = budget.contended() => {}
            () = self.fill(source, range) => {}
        }
    }

    async fn fill(&mut self, source: Arc<dyn Source>, mut unrequested: Range<u64>) {
        let mut request_bytes = FRAME_BYTES;
        let mut frames = futures::stream::empty::<Result<Bytes, ClientError>>().boxed();
        while self.wait_for_demand().await {
            let next = frames.next().await;
            match next {
                None if unrequested.is_empty() => return,
                None => {
                    let aligned = unrequested.start - unrequested.start % GROUP_BYTES;
                    let end = unrequested.end.min(aligned + request_bytes);
                    frames = source.frames(unrequested.start..end);
                    unrequested.start = end;
                    request_bytes *= REQUEST_GROWTH;
                }
                Some(Ok(bytes)) => {
                    self.stream.window.lock().push(bytes);
                    self.stream.filled.notify_waiters();
                    // Let the readers copy the frame while it is in the processor's cache.
                    tokio::task::yield_now().await;
                }
                Some(Err(error)) => {
                    tracing::debug!(%error, "read-ahead failed");
                    return;
                }
            }
        }
    }

    /// Waits until another frame is wanted and has memory. Returns false if the stream should end instead.
    async fn wait_for_demand(&mut self) -> bool {
        loop {
            match self.next_step() {
                Step::Fetch => return true,
                Step::End => return false,
                Step::Wait => {}
            }
            let served = self.stream.window.lock().served();
            let woken = timeout(IDLE_MAX, self.stream.used.notified()).await;
            if woken.is_err() && self.stream.window.lock().served() == served {
                return false;
            }
        }
    }

    fn next_step(&mut self) -> Step {
        let window = self.stream.window.lock();
        if !window.wants_more() {
            return if window.has_ended() { Step::End } else { Step::Wait };
        }
        let held = window.held();
        let needed = self.memory_max.min(held.end - held.start + IN_FLIGHT_BYTES);
        if needed > self.memory.bytes() {
            match self.budget.try_reserve_read_ahead(needed - self.memory.bytes()) {
                Some(more) => self.memory.merge(more),
                None if window.is_awaited() => return Step::End,
                None => return Step::Wait,
            }
        }
        Step::Fetch
    }
}

impl Drop for Filler {
    fn drop(&mut self) {
        self.stream.window.lock().close();
        self.stream.filled.notify_waiters();
    }
}
