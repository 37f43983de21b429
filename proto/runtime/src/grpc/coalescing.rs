//! A connection that coalesces small writes.
//!
//! HTTP/2 writes each request or response immediately, at the cost of a system call and a packet, although more are
//! often ready. So a write first yields to the other runnable tasks. Their output collects in the HTTP/2 buffers and is
//! sent with the same write.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::net::BoxStream;

/// Writes of at least this size are sent immediately, because their system call overhead is negligible.
const IMMEDIATE_WRITE_BYTES: usize = 4 << 10;

/// A stream that yields to other runnable tasks before each small write, so that their output is sent in the same
/// write.
pub(super) struct CoalescingStream {
    stream: BoxStream,
    others: Arc<YieldWaker>,
    /// Set once the current write has yielded to other tasks. Cleared by the next flush.
    has_yielded: bool,
}

/// A waker that records when the other runnable tasks have had their turn.
#[derive(Default)]
struct YieldWaker {
    had_their_turn: AtomicBool,
    /// The waker of the connection's task. That task is also woken whenever another task produces output, so it checks
    /// `had_their_turn` before it writes.
    connection: Mutex<Option<Waker>>,
}

impl Wake for YieldWaker {
    fn wake(self: Arc<Self>) {
        self.had_their_turn.store(true, Ordering::Release);
        let connection = self.connection.lock().take();
        if let Some(connection) = connection {
            connection.wake();
        }
    }
}

impl CoalescingStream {
    pub(super) fn new(stream: BoxStream) -> Self {
        Self { stream, others: Arc::default(), has_yielded: false }
    }

    /// Returns `Ready` once the other runnable tasks have had their turn, or immediately for a large write.
    fn poll_yield(&mut self, context: &mut Context<'_>, bytes: usize) -> Poll<()> {
        if bytes >= IMMEDIATE_WRITE_BYTES {
            return Poll::Ready(());
        }
        if !self.has_yielded {
            self.has_yielded = true;
            self.others.had_their_turn.store(false, Ordering::Release);
            // Polling `yield_now` once makes the runtime call this waker after the tasks that are ready to run.
            let waker = Waker::from(Arc::clone(&self.others));
            let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&waker));
        }
        *self.others.connection.lock() = Some(context.waker().clone());
        // Check the flag after storing the waker, so that a wake-up in between is not missed.
        if self.others.had_their_turn.load(Ordering::Acquire) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }
}

impl AsyncRead for CoalescingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for CoalescingStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_yield(context, bytes.len()));
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_yield(context, pieces.iter().map(|piece| piece.len()).sum()));
        Pin::new(&mut self.stream).poll_write_vectored(context, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// Flushes the stream. This ends the current batch, so the next write yields again.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.has_yielded = false;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
