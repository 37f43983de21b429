//! The receiving half of a block stream, which reads the handshake, messages, frame headers and frame bodies.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use doldam_proto::frame::header::{FrameHeader, HEADER_BYTES};
use doldam_proto::frame::{FrameError, codec, handshake};
use doldam_proto::id::ClusterId;
use prost::Message;
use tokio::io::{AsyncRead, ReadBuf};
use tokio_util::io::poll_read_buf;

use super::deadline::Deadline;
use super::{Deadlines, StreamError};
use crate::net::BoxReadHalf;

/// The read size while waiting for a header or message. Body bytes that arrive in the same read need an extra copy, so
/// this is much smaller than a frame. It is much larger than a message, so that one read can return several.
const READ_AHEAD_BYTES: usize = 4096;

/// The receiving half of a [`BlockConnection`](super::BlockConnection).
pub struct ConnectionReader {
    stream: BoxReadHalf,
    peer: Arc<str>,
    deadlines: Deadlines,
    deadline: Deadline,
    /// Bytes that were received but not yet consumed.
    ahead: BytesMut,
    /// The cluster id that the peer's handshake must contain, or `None` once the handshake has been checked.
    handshake_due: Option<ClusterId>,
    /// Set while a body is being read, and permanently after an error.
    unusable: bool,
}

impl ConnectionReader {
    pub(super) fn new(
        stream: BoxReadHalf,
        peer: Arc<str>,
        cluster: ClusterId,
        deadlines: Deadlines,
    ) -> Self {
        let (deadline, ahead) = (Deadline::default(), BytesMut::new());
        let handshake_due = Some(cluster);
        Self { stream, peer, deadlines, deadline, ahead, handshake_due, unusable: false }
    }

    /// Returns the peer's address as `HOST:PORT`.
    pub fn peer(&self) -> &str {
        &self.peer
    }

    /// Sets how long the peer may send nothing during a request before a read times out.
    pub fn set_progress_deadline(&mut self, after: Duration) {
        self.deadlines.progress = after;
    }

    /// Receives the next message. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the peer times out, closes the connection or sends an invalid message. Also fails if the peer's
    /// handshake had not been checked yet and is rejected.
    pub async fn recv_message<M: Message + Default>(&mut self) -> Result<M, StreamError> {
        self.recv_handshake().await?;
        self.take_message().await
    }

    /// Receives the next request on the server side. Returns `None` if the peer closed the connection cleanly between
    /// requests. The idle timeout applies until the first byte arrives. Cancel-safe.
    ///
    /// # Errors
    /// Fails in the same cases as [`recv_message`](Self::recv_message).
    pub async fn recv_request<M: Message + Default>(&mut self) -> Result<Option<M>, StreamError> {
        const DURING: &str = "waiting for a request";
        self.recv_handshake().await?;
        if self.ahead.is_empty() && self.fill_some(1, self.deadlines.idle, DURING).await? == 0 {
            return Ok(None);
        }
        self.take_message().await.map(Some)
    }

    /// Receives the header of the next frame. Cancel-safe.
    ///
    /// # Errors
    /// Fails in the same cases as [`recv_message`](Self::recv_message).
    pub async fn recv_frame_header(&mut self) -> Result<FrameHeader, StreamError> {
        const DURING: &str = "waiting for a frame";
        self.recv_handshake().await?;
        self.fill(HEADER_BYTES, DURING).await?;
        let mut header = [0; HEADER_BYTES];
        self.ahead.copy_to_slice(&mut header);
        FrameHeader::decode(&header).map_err(|source| self.protocol(DURING, source))
    }

    /// Appends the next `bytes` bytes to `buffer`. They are read into its spare capacity, without zeroing and without
    /// reallocation if the capacity suffices. Not cancel-safe: after cancellation, the bytes received so far stay in
    /// `buffer` and the connection is unusable.
    ///
    /// `bytes` must come from a validated header, because that much memory is reserved up front.
    ///
    /// # Errors
    /// Fails if the peer times out or closes the connection.
    pub async fn read_exact_into(
        &mut self,
        buffer: &mut BytesMut,
        bytes: usize,
    ) -> Result<(), StreamError> {
        self.begin_body()?;
        buffer.reserve(bytes);
        let ready = self.ahead.len().min(bytes);
        buffer.put_slice(&self.ahead[..ready]);
        self.ahead.advance(ready);

        let mut rest = buffer.limit(bytes - ready);
        while rest.has_remaining_mut() {
            let stream = &mut self.stream;
            let read = read_within(&mut self.deadline, self.deadlines.progress, |cx| {
                poll_read_buf(Pin::new(&mut *stream), cx, &mut rest)
            });
            let read = read.await;
            self.check_body(read)?;
        }
        self.unusable = false;
        Ok(())
    }

    /// Fills `buffer` with the next bytes. Like [`read_exact_into`](Self::read_exact_into), this is not cancel-safe.
    ///
    /// # Errors
    /// Fails if the peer times out or closes the connection.
    pub async fn read_exact(&mut self, buffer: &mut [u8]) -> Result<(), StreamError> {
        self.begin_body()?;
        let ready = self.ahead.len().min(buffer.len());
        self.ahead.copy_to_slice(&mut buffer[..ready]);

        let mut rest = ReadBuf::new(&mut buffer[ready..]);
        while rest.remaining() > 0 {
            let (stream, before) = (&mut self.stream, rest.filled().len());
            let read = read_within(&mut self.deadline, self.deadlines.progress, |cx| {
                let polled = Pin::new(&mut *stream).poll_read(cx, &mut rest);
                polled.map_ok(|()| rest.filled().len() - before)
            });
            let read = read.await;
            self.check_body(read)?;
        }
        self.unusable = false;
        Ok(())
    }

    /// Receives and checks the peer's handshake, unless it has been checked already. Cancel-safe.
    pub(super) async fn recv_handshake(&mut self) -> Result<(), StreamError> {
        const DURING: &str = "waiting for its handshake";
        let Some(cluster) = self.handshake_due else { return Ok(()) };
        // Check the 4-byte magic first. A peer that uses another protocol may send less than a full handshake and then
        // wait for a response.
        self.fill(4, DURING).await?;
        if self.ahead[..4] == handshake::encode(cluster)[..4] {
            self.fill(handshake::HANDSHAKE_BYTES, DURING).await?;
        }
        let mut bytes = [0; handshake::HANDSHAKE_BYTES];
        let found = self.ahead.len().min(bytes.len());
        self.ahead.copy_to_slice(&mut bytes[..found]);
        handshake::check(&bytes, cluster).map_err(|source| self.protocol(DURING, source))?;
        self.handshake_due = None;
        Ok(())
    }

    /// Discards incoming data until the peer closes the connection or about `bytes_max` bytes have been read.
    pub(super) async fn discard(&mut self, bytes_max: usize) -> Result<(), StreamError> {
        let mut discarded = 0;
        while discarded < bytes_max {
            self.ahead.clear();
            match self.fill_some(64 << 10, self.deadlines.progress, "closing").await? {
                0 => break,
                read => discarded += read,
            }
        }
        Ok(())
    }

    /// Returns whether the reader is ready for another request: no read failed, no bytes are buffered, and the
    /// handshake was accepted.
    pub(super) fn is_between_exchanges(&self) -> bool {
        !self.unusable && self.ahead.is_empty() && self.handshake_due.is_none()
    }

    /// Returns whether the socket has neither data nor an end of stream to read. Does not block.
    pub(super) fn is_quiet(&mut self) -> bool {
        let mut byte = [0; 1];
        let mut buffer = ReadBuf::new(&mut byte);
        let mut cx = Context::from_waker(Waker::noop());
        Pin::new(&mut self.stream).poll_read(&mut cx, &mut buffer).is_pending()
    }

    async fn take_message<M: Message + Default>(&mut self) -> Result<M, StreamError> {
        const DURING: &str = "waiting for a message";
        self.fill(codec::PREFIX_BYTES, DURING).await?;
        let mut prefix = [0; codec::PREFIX_BYTES];
        prefix.copy_from_slice(&self.ahead[..codec::PREFIX_BYTES]);
        // Consume the prefix only once the whole message has arrived, so that a cancelled call loses nothing.
        let end = match codec::decode_prefix(prefix) {
            Ok(bytes) => codec::PREFIX_BYTES + bytes,
            Err(source) => return Err(self.protocol(DURING, source)),
        };
        self.fill(end, DURING).await?;
        let message = codec::decode_message(&self.ahead[codec::PREFIX_BYTES..end]);
        self.ahead.advance(end);
        message.map_err(|source| self.protocol(DURING, source))
    }

    /// Reads until the `ahead` buffer holds at least `bytes` bytes. Cancel-safe.
    async fn fill(&mut self, bytes: usize, during: &'static str) -> Result<(), StreamError> {
        while self.ahead.len() < bytes {
            let missing = bytes - self.ahead.len();
            if self.fill_some(missing, self.deadlines.progress, during).await? == 0 {
                self.unusable = true;
                return Err(StreamError::Closed { peer: Arc::clone(&self.peer), during });
            }
        }
        Ok(())
    }

    /// Reads once into the `ahead` buffer, with space for at least `bytes` bytes. Returns the number of bytes read, or
    /// 0 at the end of the stream. Cancel-safe.
    async fn fill_some(
        &mut self,
        bytes: usize,
        after: Duration,
        during: &'static str,
    ) -> Result<usize, StreamError> {
        self.check_usable()?;
        // Limit the read size. After a long message the buffer's capacity is large, and filling it could pull in much
        // of a body, which would then need a copy.
        let room = bytes.max(READ_AHEAD_BYTES);
        self.ahead.reserve(room);
        let mut ahead = (&mut self.ahead).limit(room);
        let stream = &mut self.stream;
        let read = read_within(&mut self.deadline, after, |cx| {
            poll_read_buf(Pin::new(&mut *stream), cx, &mut ahead)
        });
        let read = read.await;
        read.map_err(|failure| self.failed(failure, after, during))
    }

    fn begin_body(&mut self) -> Result<(), StreamError> {
        self.check_usable()?;
        self.unusable = true; // Cleared once the whole body is read.
        Ok(())
    }

    fn check_body(&mut self, read: Result<usize, ReadFailure>) -> Result<(), StreamError> {
        const DURING: &str = "receiving a body";
        match read {
            Ok(0) => Err(StreamError::Closed { peer: Arc::clone(&self.peer), during: DURING }),
            Ok(_) => Ok(()),
            Err(failure) => Err(self.failed(failure, self.deadlines.progress, DURING)),
        }
    }

    fn check_usable(&self) -> Result<(), StreamError> {
        if self.unusable {
            return Err(StreamError::Unusable { peer: Arc::clone(&self.peer) });
        }
        Ok(())
    }

    fn failed(
        &mut self,
        failure: ReadFailure,
        after: Duration,
        during: &'static str,
    ) -> StreamError {
        self.unusable = true;
        let peer = Arc::clone(&self.peer);
        match failure {
            ReadFailure::TimedOut => StreamError::TimedOut { peer, during, after },
            ReadFailure::Io(source) => StreamError::Io { peer, during, source },
        }
    }

    fn protocol(&mut self, during: &'static str, source: FrameError) -> StreamError {
        self.unusable = true;
        StreamError::Protocol { peer: Arc::clone(&self.peer), during, source }
    }
}

impl fmt::Debug for ConnectionReader {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ConnectionReader").field("peer", &self.peer).finish_non_exhaustive()
    }
}

enum ReadFailure {
    TimedOut,
    Io(io::Error),
}

/// Polls `read` until it is ready, or fails after the timeout `after`.
async fn read_within(
    deadline: &mut Deadline,
    after: Duration,
    mut read: impl FnMut(&mut Context<'_>) -> Poll<io::Result<usize>>,
) -> Result<usize, ReadFailure> {
    deadline.restart();
    poll_fn(|cx| match read(cx) {
        Poll::Ready(result) => Poll::Ready(result.map_err(ReadFailure::Io)),
        Poll::Pending => deadline.poll_elapsed(cx, after).map(|()| Err(ReadFailure::TimedOut)),
    })
    .await
}
