//! Closes a connection whose peer reads too slowly.
//!
//! A response may take any time, but some pending data must be sent within each [`SendTimeout`].

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

const PIECE_BYTES: usize = 64 << 10;

/// The time in which a client must read the next 64 KiB of a response, or all pending bytes if there are fewer. The
/// default is 30 s. To override it, add a `SendTimeout` to the response's extensions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SendTimeout(pub Duration);

impl Default for SendTimeout {
    fn default() -> Self {
        Self(Duration::from_secs(30))
    }
}

/// A stream whose writes fail if the peer reads too slowly.
pub(super) struct WriteTimeout<S> {
    stream: S,
    /// The send timeout of the current response.
    timeout: Arc<Mutex<SendTimeout>>,
    waiting: Option<Waiting>,
}

/// The state of a blocked write: its timeout, and the number of bytes that the peer has accepted since it blocked.
struct Waiting {
    until: Pin<Box<Sleep>>,
    taken: usize,
}

impl<S> WriteTimeout<S> {
    pub(super) fn new(stream: S, timeout: Arc<Mutex<SendTimeout>>) -> Self {
        Self { stream, timeout, waiting: None }
    }

    fn pace(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let Poll::Ready(written) = written else {
            let SendTimeout(timeout) = *self.timeout.lock();
            let waiting = self.waiting.get_or_insert_with(|| Waiting {
                until: Box::pin(tokio::time::sleep(timeout)),
                taken: 0,
            });
            ready!(waiting.until.as_mut().poll(context));
            let why = format!("the client read fewer than {PIECE_BYTES} bytes in {timeout:?}");
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, why)));
        };
        if let (Some(waiting), Ok(bytes)) = (&mut self.waiting, &written) {
            waiting.taken += bytes;
            if waiting.taken >= PIECE_BYTES {
                self.waiting = None;
            }
        }
        Poll::Ready(written)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTimeout<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.pace(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, pieces);
        self.pace(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// Flushes the stream and stops the timer, because no more data is pending.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        self.waiting = None;
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::Instant;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    #[tokio::test(start_paused = true)]
    async fn a_stalled_reader_times_out_and_a_slow_one_does_not() {
        let (ours, mut theirs) = tokio::io::duplex(1024);
        let mut paced = WriteTimeout::new(ours, Arc::default());
        let read = async {
            // Read each 64 KiB piece in half the timeout, for one hour in total.
            for _ in 0..240 {
                tokio::time::sleep(TIMEOUT / 2).await;
                theirs.read_exact(&mut vec![0; PIECE_BYTES]).await.unwrap();
            }
            theirs
        };
        let bytes = vec![7; 241 * PIECE_BYTES];
        let began = Instant::now();
        let (written, theirs) = tokio::join!(paced.write_all(&bytes), read);
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::TimedOut);
        let took = began.elapsed();
        assert!(took > 120 * TIMEOUT && took <= 121 * TIMEOUT + TIMEOUT / 2, "{took:?}");
        drop(theirs);
    }
}
