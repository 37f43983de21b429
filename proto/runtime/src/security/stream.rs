//! A TLS connection as a [`ByteStream`].

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Once;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};

use crate::net::{BoxReadHalf, BoxStream, BoxWriteHalf, ByteStream, split_with_lock};

/// The socket under a TLS connection. Without the buffer, rustls would read 4 KiB with each system call.
pub(super) type Socket = BufReader<BoxStream>;

/// The kind of traffic on a connection, which determines its buffer sizes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Traffic {
    Calls,
    /// A server has many of these, and most of them wait for their clients.
    Https,
    Blocks,
}

impl Traffic {
    pub(super) fn socket(self, stream: BoxStream) -> Socket {
        if self == Self::Blocks {
            raise_trim_threshold();
        }
        BufReader::with_capacity(self.buffer_bytes() / 2, stream)
    }

    /// Returns the maximum number of encrypted bytes to buffer for sending.
    pub(super) const fn buffer_bytes(self) -> usize {
        match self {
            Self::Calls => 32 << 10,
            Self::Https => 64 << 10,
            Self::Blocks => 256 << 10,
        }
    }
}

/// Stops glibc from returning the memory of sent records to the system, from which the next write would fault it in.
///
/// rustls allocates each record, and one write frees more than the 128 KiB at which glibc trims its heap. Freeing a
/// large allocation raises that threshold to twice its size: see `M_MMAP_THRESHOLD` in mallopt(3).
fn raise_trim_threshold() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| drop(std::hint::black_box(Vec::<u8>::with_capacity(1 << 20))));
}

pub(super) struct TlsStream(pub(super) tokio_rustls::TlsStream<Socket>);

impl ByteStream for TlsStream {
    fn into_halves(self: Box<Self>) -> (BoxReadHalf, BoxWriteHalf) {
        split_with_lock(*self)
    }

    fn rebind(&mut self) -> io::Result<()> {
        self.0.get_mut().0.get_mut().rebind()
    }
}

impl AsyncRead for TlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.0).poll_read(context, buffer) {
            // Treat a close without `close_notify` as a normal end. Every protocol above TLS delimits its messages, so
            // it detects truncation itself.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Poll::Ready(Ok(()))
            }
            other => other,
        }
    }
}

impl AsyncWrite for TlsStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
