//! A block stream connection, which carries messages, frame headers and frame bodies. Every wait has a timeout.
//!
//! `doldam_proto::frame` defines the byte layout. This module and its submodules are the only code that sends and
//! receives those bytes.
//!
//! - **No needless copies.** A body is read directly into the caller's buffer and written directly from the caller's
//!   slices. Only the few KiB that arrive together with a header pass through an internal buffer.
//! - **No round trip for the handshake.** The connecting side queues its handshake and sends it with its first request.
//!   It checks the peer's handshake when the first response arrives.
//! - **Cheap timeouts.** The timer is used only when the socket is not ready (see `deadline`).
//! - **Lock-free halves.** [`split`](BlockConnection::split) returns a reader and a writer that never wait for each
//!   other, and [`join`](BlockConnection::join) recombines them.
//!
//! Cancel safety: [`recv_message`](ConnectionReader::recv_message) and
//! [`recv_frame_header`](ConnectionReader::recv_frame_header) may be cancelled at any await point, and the next call
//! continues where they stopped. A body read or a write that is cancelled or fails leaves the stream in the middle of a
//! message or frame. The connection is then [unusable](BlockConnection::is_reusable) and rejects further calls.

mod deadline;
mod error;
mod reader;
mod writer;

#[cfg(test)]
mod tests;

#[cfg(test)]
mod refusal_test;

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use doldam_proto::frame::header::FrameHeader;
use doldam_proto::frame::{FrameError, handshake};
use doldam_proto::id::{ClusterId, NodeId};
use prost::Message;

pub use error::StreamError;
pub use reader::ConnectionReader;
pub use writer::ConnectionWriter;

use crate::net::{BoxStream, Net};

/// The maximum number of incoming bytes that `linger` discards before it closes a connection.
const LINGER_BYTES_MAX: usize = 16 << 20;
/// The maximum time that `linger` waits for the peer to close the connection.
const LINGER_MAX: Duration = Duration::from_secs(2);

/// The timeouts of a block stream connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deadlines {
    /// The timeout for establishing the connection.
    pub connect: Duration,
    /// How long the peer may make no progress during a request. Each transferred byte restarts this timeout.
    pub progress: Duration,
    /// How long a server waits for the next request on an idle connection.
    pub idle: Duration,
}

impl Default for Deadlines {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(3),
            progress: Duration::from_secs(30),
            idle: Duration::from_mins(2),
        }
    }
}

/// A block stream connection to one peer.
#[derive(Debug)]
pub struct BlockConnection {
    reader: ConnectionReader,
    writer: ConnectionWriter,
}

impl BlockConnection {
    /// Connects to the datanode at `address` (`HOST:PORT`), which must belong to `cluster`.
    ///
    /// No handshake is sent yet, so success only shows that some process listens at that address.
    ///
    /// # Errors
    /// Fails if the connection attempt times out or is refused.
    pub async fn connect(
        net: &dyn Net,
        address: &str,
        cluster: ClusterId,
        deadlines: Deadlines,
    ) -> Result<Self, StreamError> {
        Self::connect_as(net, address, address, None, cluster, deadlines).await
    }

    /// Like [`connect`](Self::connect), but expects the datanode `node` if one is given. `peer` is the address that
    /// identifies the datanode, which may differ from `address`.
    pub(crate) async fn connect_as(
        net: &dyn Net,
        address: &str,
        peer: &str,
        node: Option<NodeId>,
        cluster: ClusterId,
        deadlines: Deadlines,
    ) -> Result<Self, StreamError> {
        let peer: Arc<str> = peer.into();
        match tokio::time::timeout(deadlines.connect, net.connect_datanode(address, node)).await {
            Ok(Ok(stream)) => Ok(Self::over(stream, peer, cluster, deadlines)),
            Ok(Err(source)) => Err(StreamError::Connect { peer, source }),
            Err(_elapsed) => {
                let (during, after) = ("connecting", deadlines.connect);
                Err(StreamError::TimedOut { peer, during, after })
            }
        }
    }

    /// Sends our handshake on an incoming connection from `peer`, and checks the peer's handshake.
    ///
    /// # Errors
    /// Fails in the same cases as [`accept_greeted`](Self::accept_greeted).
    pub async fn accept(
        stream: BoxStream,
        peer: &str,
        cluster: ClusterId,
        deadlines: Deadlines,
    ) -> Result<Self, StreamError> {
        let mut connection = Self::over(stream, peer.into(), cluster, deadlines);
        connection.writer.flush().await?;
        connection.check_greeting().await
    }

    /// Checks the peer's handshake on an incoming connection from `peer`. The caller must already have sent our own
    /// handshake, the [`greeting`](doldam_proto::frame::handshake::encode).
    ///
    /// # Errors
    /// Fails if the peer times out, uses another protocol or belongs to another cluster. The connection is then closed.
    /// A peer that uses this protocol can still read our handshake first.
    pub async fn accept_greeted(
        stream: BoxStream,
        peer: &str,
        cluster: ClusterId,
        deadlines: Deadlines,
    ) -> Result<Self, StreamError> {
        Self::greeted(stream, peer, cluster, deadlines).check_greeting().await
    }

    /// Like [`accept_greeted`](Self::accept_greeted), but does not wait for the peer's handshake, so the caller can
    /// respond before it arrives. The caller must then call [`recv_greeting`](Self::recv_greeting), and
    /// [`reject`](Self::reject) if that fails.
    pub fn greeted(
        stream: BoxStream,
        peer: &str,
        cluster: ClusterId,
        deadlines: Deadlines,
    ) -> Self {
        Self::over_without_handshake(stream, peer.into(), cluster, deadlines)
    }

    /// Closes a connection whose handshake failed with `refusal`. A peer that uses this protocol gets time to read our
    /// handshake first.
    pub async fn reject(self, refusal: &StreamError) {
        let foreign =
            matches!(refusal, StreamError::Protocol { source: FrameError::BadMagic { .. }, .. });
        if refusal.is_protocol() && !foreign {
            self.linger().await;
        }
    }

    async fn check_greeting(mut self) -> Result<Self, StreamError> {
        match self.reader.recv_handshake().await {
            Ok(()) => Ok(self),
            Err(refusal) => {
                self.reject(&refusal).await;
                Err(refusal)
            }
        }
    }

    /// Wraps `stream` and queues our handshake. Either side of a connection may use this.
    fn over(stream: BoxStream, peer: Arc<str>, cluster: ClusterId, deadlines: Deadlines) -> Self {
        let mut connection = Self::over_without_handshake(stream, peer, cluster, deadlines);
        connection.writer.queue_bytes(&handshake::encode(cluster));
        connection
    }

    /// Wraps `stream` without queuing our handshake.
    fn over_without_handshake(
        stream: BoxStream,
        peer: Arc<str>,
        cluster: ClusterId,
        deadlines: Deadlines,
    ) -> Self {
        let (read, write) = stream.into_halves();
        let writer = ConnectionWriter::new(write, Arc::clone(&peer), deadlines);
        Self { reader: ConnectionReader::new(read, peer, cluster, deadlines), writer }
    }

    /// Sends our handshake if it is still queued, then waits for the peer's and checks it. A datanode sends its
    /// handshake as soon as it receives our first byte, even if its disks are slow.
    ///
    /// # Errors
    /// Fails if the peer times out, uses another protocol or belongs to another cluster.
    pub async fn recv_greeting(&mut self) -> Result<(), StreamError> {
        // Ignore a write error: a peer that refuses the connection may have closed it already, and its handshake gives
        // a better reason.
        _ = self.writer.flush().await;
        self.reader.recv_handshake().await
    }

    /// Splits the connection into a reader and a writer, for use by two tasks.
    pub fn split(self) -> (ConnectionReader, ConnectionWriter) {
        (self.reader, self.writer)
    }

    /// Borrows the reader and the writer, for concurrent use within one task.
    pub fn halves(&mut self) -> (&mut ConnectionReader, &mut ConnectionWriter) {
        (&mut self.reader, &mut self.writer)
    }

    /// Undoes [`split`](Self::split). Both halves must come from the same connection.
    pub fn join(reader: ConnectionReader, writer: ConnectionWriter) -> Self {
        debug_assert_eq!(reader.peer(), writer.peer(), "halves of two connections");
        Self { reader, writer }
    }

    /// Returns the peer's address as `HOST:PORT`.
    pub fn peer(&self) -> &str {
        self.reader.peer()
    }

    /// Returns whether the connection can carry another request: no call failed or was cancelled, no bytes are buffered
    /// in either direction, and the peer's handshake showed that it belongs to our cluster.
    pub fn is_reusable(&self) -> bool {
        self.reader.is_between_exchanges() && self.writer.is_between_exchanges()
    }

    /// Returns whether the peer has closed the connection or sent unexpected data. Does not block.
    pub fn is_stale(&mut self) -> bool {
        !self.reader.is_quiet()
    }

    /// Shuts down the sending side, then discards incoming data until the peer closes the connection or a time or size
    /// limit is reached.
    ///
    /// Call this after sending an error to a peer that may still be sending. Closing the socket immediately would reset
    /// the connection, and the peer could lose the error before reading it.
    pub async fn linger(mut self) {
        let drain = async {
            self.writer.shutdown().await?;
            self.reader.discard(LINGER_BYTES_MAX).await
        };
        // Ignore the result: the connection closes either way, and the error has already been sent.
        _ = tokio::time::timeout(LINGER_MAX, drain).await;
    }

    /// Sends a message with [`ConnectionWriter::send_message`].
    ///
    /// # Errors
    /// Fails if the message is too large, or the write times out or fails.
    pub async fn send_message(&mut self, message: &impl Message) -> Result<(), StreamError> {
        self.writer.send_message(message).await
    }

    /// Sends `parts` with [`ConnectionWriter::write_all_vectored`].
    ///
    /// # Errors
    /// Fails if the write times out or the connection is closed.
    pub async fn write_all_vectored(&mut self, parts: &[&[u8]]) -> Result<(), StreamError> {
        self.writer.write_all_vectored(parts).await
    }

    /// Receives a message with [`ConnectionReader::recv_message`].
    ///
    /// # Errors
    /// Fails if the peer times out, closes the connection or violates the protocol.
    pub async fn recv_message<M: Message + Default>(&mut self) -> Result<M, StreamError> {
        self.reader.recv_message().await
    }

    /// Receives a request with [`ConnectionReader::recv_request`].
    ///
    /// # Errors
    /// Fails if the peer times out, closes the connection in the middle of a request or violates the protocol.
    pub async fn recv_request<M: Message + Default>(&mut self) -> Result<Option<M>, StreamError> {
        self.reader.recv_request().await
    }

    /// Receives a frame header with [`ConnectionReader::recv_frame_header`].
    ///
    /// # Errors
    /// Fails if the peer times out, closes the connection or violates the protocol.
    pub async fn recv_frame_header(&mut self) -> Result<FrameHeader, StreamError> {
        self.reader.recv_frame_header().await
    }

    /// Appends the next `bytes` bytes to `buffer` with [`ConnectionReader::read_exact_into`].
    ///
    /// # Errors
    /// Fails if the peer times out or closes the connection.
    pub async fn read_exact_into(
        &mut self,
        buffer: &mut BytesMut,
        bytes: usize,
    ) -> Result<(), StreamError> {
        self.reader.read_exact_into(buffer, bytes).await
    }
}
