//! The sending half of a block stream, which writes messages, and writes frames directly from the caller's slices.

use std::fmt;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use doldam_proto::frame::codec;
use prost::Message;
use tokio::io::AsyncWrite;

use super::deadline::Deadline;
use super::{Deadlines, StreamError};
use crate::net::BoxWriteHalf;

/// The maximum number of slices per vectored write. A frame has four.
const SLICES_MAX: usize = 16;

/// The sending half of a [`BlockConnection`](super::BlockConnection).
///
/// None of its methods is cancel-safe: a cancelled call leaves the connection unusable.
pub struct ConnectionWriter {
    stream: BoxWriteHalf,
    peer: Arc<str>,
    deadlines: Deadlines,
    deadline: Deadline,
    /// Bytes that are encoded but not yet sent.
    queued: BytesMut,
    /// Set while a write is in progress, and permanently after an error.
    unusable: bool,
}

impl ConnectionWriter {
    pub(super) fn new(stream: BoxWriteHalf, peer: Arc<str>, deadlines: Deadlines) -> Self {
        let (deadline, queued) = (Deadline::default(), BytesMut::new());
        Self { stream, peer, deadlines, deadline, queued, unusable: false }
    }

    /// Returns the peer's address as `HOST:PORT`.
    pub fn peer(&self) -> &str {
        &self.peer
    }

    /// Sets how long the peer may accept no data before a write times out.
    pub fn set_progress_deadline(&mut self, after: Duration) {
        self.deadlines.progress = after;
    }

    /// Encodes and queues `message`. It is sent ahead of the next write, in the same system call.
    ///
    /// # Errors
    /// Fails without queuing anything if the message exceeds the protocol's size limit.
    pub fn queue_message(&mut self, message: &impl Message) -> Result<(), StreamError> {
        codec::encode_message(message, &mut self.queued).map_err(|source| StreamError::Protocol {
            peer: Arc::clone(&self.peer),
            during: "encoding a message",
            source,
        })
    }

    /// Sends any queued bytes, followed by `message`.
    ///
    /// # Errors
    /// Fails if the message exceeds the protocol's size limit, the write times out, or the peer has closed the
    /// connection.
    pub async fn send_message(&mut self, message: &impl Message) -> Result<(), StreamError> {
        self.queue_message(message)?;
        self.flush().await
    }

    /// Sends the queued bytes.
    ///
    /// # Errors
    /// Fails if the write times out or the peer has closed the connection.
    pub async fn flush(&mut self) -> Result<(), StreamError> {
        self.write_all_vectored(&[]).await
    }

    /// Sends any queued bytes and then `parts` in order, with as few system calls as possible.
    ///
    /// # Errors
    /// Fails if the write times out or the peer has closed the connection.
    pub async fn write_all_vectored(&mut self, parts: &[&[u8]]) -> Result<(), StreamError> {
        if self.unusable {
            return Err(StreamError::Unusable { peer: Arc::clone(&self.peer) });
        }
        self.unusable = true; // Cleared once everything is sent.
        let sent = self.write_parts(parts).await;
        self.finish(sent, "sending")?;
        self.queued.clear();
        self.unusable = false;
        Ok(())
    }

    /// Sends the queued bytes, then shuts down the sending side of the connection.
    ///
    /// # Errors
    /// Fails if the write times out or the peer has closed the connection.
    pub async fn shutdown(&mut self) -> Result<(), StreamError> {
        self.flush().await?;
        self.unusable = true;
        let (stream, after) = (&mut self.stream, self.deadlines.progress);
        let shut =
            write_within(&mut self.deadline, after, |cx| Pin::new(&mut *stream).poll_shutdown(cx));
        let shut = shut.await;
        self.finish(shut, "closing")
    }

    /// Queues raw bytes to be sent ahead of the next write.
    pub(super) fn queue_bytes(&mut self, bytes: &[u8]) {
        self.queued.extend_from_slice(bytes);
    }

    /// Returns whether the writer is ready for another request: no write failed and no bytes are queued.
    pub(super) fn is_between_exchanges(&self) -> bool {
        !self.unusable && self.queued.is_empty()
    }

    async fn write_parts(&mut self, parts: &[&[u8]]) -> Result<(), WriteFailure> {
        let Self { stream, deadline, deadlines, queued, .. } = self;
        let after = deadlines.progress;
        // Iterate by index: holding an iterator of references across an await gives a future that rustc cannot prove
        // `Send`.
        let (mut next, end) = (0, parts.len() + 1);
        while next < end {
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            let count = SLICES_MAX.min(end - next);
            for slice in &mut slices[..count] {
                *slice = IoSlice::new(if next == 0 { &queued[..] } else { parts[next - 1] });
                next += 1;
            }
            let mut unsent = &mut slices[..count];
            IoSlice::advance_slices(&mut unsent, 0); // Skips leading empty slices.
            while !unsent.is_empty() {
                let sent = write_within(deadline, after, |cx| {
                    Pin::new(&mut *stream).poll_write_vectored(cx, unsent)
                });
                match sent.await? {
                    0 => return Err(WriteFailure::Io(io::ErrorKind::WriteZero.into())),
                    bytes => IoSlice::advance_slices(&mut unsent, bytes),
                }
            }
        }
        // Flushing does nothing for TCP, but other streams may buffer bytes until they are flushed.
        write_within(deadline, after, |cx| Pin::new(&mut *stream).poll_flush(cx)).await
    }

    fn finish(
        &self,
        result: Result<(), WriteFailure>,
        during: &'static str,
    ) -> Result<(), StreamError> {
        let peer = || Arc::clone(&self.peer);
        result.map_err(|failure| match failure {
            WriteFailure::TimedOut => {
                StreamError::TimedOut { peer: peer(), during, after: self.deadlines.progress }
            }
            WriteFailure::Io(source) => StreamError::Io { peer: peer(), during, source },
        })
    }
}

impl fmt::Debug for ConnectionWriter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ConnectionWriter").field("peer", &self.peer).finish_non_exhaustive()
    }
}

enum WriteFailure {
    TimedOut,
    Io(io::Error),
}

/// Polls `write` until it is ready, or fails after the timeout `after`.
async fn write_within<T>(
    deadline: &mut Deadline,
    after: Duration,
    mut write: impl FnMut(&mut Context<'_>) -> Poll<io::Result<T>>,
) -> Result<T, WriteFailure> {
    deadline.restart();
    poll_fn(|cx| match write(cx) {
        Poll::Ready(result) => Poll::Ready(result.map_err(WriteFailure::Io)),
        Poll::Pending => deadline.poll_elapsed(cx, after).map(|()| Err(WriteFailure::TimedOut)),
    })
    .await
}
