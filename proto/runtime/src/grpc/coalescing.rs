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

/// A write of so many bytes is not held up: it costs enough for its call to the system not to matter.
const ENOUGH_BYTES: usize = 4 << 10;

/// See the module.
pub(super) struct CoalescingStream {
    stream: BoxStream,
    others: Arc<Others>,
    /// A write waits for the others, or they have had their turn and it has not been finished.
    has_asked: bool,
}

/// Everything else that can run.
#[derive(Default)]
struct Others {
    had_their_turn: AtomicBool,
    /// The task of the connection. What others write wakes it, too, and must not let it go on before its time.
    connection: Mutex<Option<Waker>>,
}

impl Wake for Others {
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
        Self { stream, others: Arc::default(), has_asked: false }
    }

    /// Ready when the others have had their turn.
    fn poll_others(&mut self, context: &mut Context<'_>, bytes: usize) -> Poll<()> {
        if bytes >= ENOUGH_BYTES {
            return Poll::Ready(());
        }
        if !self.has_asked {
            self.has_asked = true;
            self.others.had_their_turn.store(false, Ordering::Release);
            // Asked once, the runtime wakes whoever asked behind all that is ready to run.
            let waker = Waker::from(Arc::clone(&self.others));
            let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&waker));
        }
        *self.others.connection.lock() = Some(context.waker().clone());
        // Looked at behind that: whoever is woken before finds the flag.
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
        ready!(self.poll_others(context, bytes.len()));
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_others(context, pieces.iter().map(|piece| piece.len()).sum()));
        Pin::new(&mut self.stream).poll_write_vectored(context, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// Called when all was written: the next write is another one.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.has_asked = false;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
