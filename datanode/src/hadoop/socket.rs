//! The two buffered directions of a connection to a Hadoop client.

use std::io::{self, IoSlice};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use doldam_hadoop::transfer::Decoded;
use doldam_runtime::admission::Admitted;
use doldam_runtime::net::{BoxReadHalf, BoxStream, BoxWriteHalf};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::node::Node;
use crate::stream::failure::{Code, Failure};

/// The least free space for one read.
const READ_BYTES: usize = 1 << 10;
/// How long input is discarded after a failure. A client whose write fails would blame this datanode instead.
const LINGER: Duration = Duration::from_secs(2);

pub(super) struct Socket {
    pub(super) input: Input,
    pub(super) output: Output,
}

impl Socket {
    /// `stall_timeout` limits how long the client may take no output.
    pub(super) fn new(stream: BoxStream, stall_timeout: Duration) -> Self {
        let (reader, writer) = stream.into_halves();
        let input = Input { reader, bytes: BytesMut::new() };
        Self { input, output: Output { writer, bytes: BytesMut::new(), stall_timeout } }
    }

    /// Closes the connection after the client has had time to read a failure.
    pub(super) async fn linger(mut self) {
        let draining = async {
            self.output.writer.shutdown().await?;
            tokio::io::copy(&mut self.input.reader, &mut tokio::io::sink()).await
        };
        _ = timeout(LINGER, draining).await; // The connection closes either way.
    }
}

pub(super) fn client_gone(cause: impl std::fmt::Display) -> Failure {
    Failure::here(Code::Unspecified, format!("the connection to the client failed: {cause}"))
}

pub(super) struct Input {
    reader: BoxReadHalf,
    /// Received and not consumed yet.
    pub(super) bytes: BytesMut,
}

impl Input {
    /// Receives at least one byte, with space for `wanted`. Cancel-safe.
    pub(super) async fn fill(&mut self, wanted: usize) -> Result<(), Failure> {
        self.bytes.reserve(wanted.max(READ_BYTES));
        match self.reader.read_buf(&mut self.bytes).await {
            Ok(0) => Err(client_gone("it was closed")),
            Ok(_) => Ok(()),
            Err(cause) => Err(client_gone(cause)),
        }
    }

    /// Frees the buffer's unused space.
    pub(super) fn shrink(&mut self) {
        self.bytes = BytesMut::from(&self.bytes[..]);
    }

    /// Waits as an idle connection for the client's next byte. Returns false if the connection must close.
    pub(super) async fn await_more(&mut self, node: &Node, admitted: &Admitted) -> bool {
        tokio::select! {
            biased;
            () = node.stopping.cancelled() => false,
            () = async {}, if !self.bytes.is_empty() => true,
            filled = timeout(node.config.idle_timeout.0, self.fill(0)) => matches!(filled, Ok(Ok(()))),
            () = admitted.evicted() => false,
        }
    }

    /// Receives what `decode` recognises.
    pub(super) async fn receive<T>(
        &mut self,
        decode: fn(&[u8]) -> Decoded<T>,
        limit: Duration,
    ) -> Result<T, Failure> {
        let receiving = async {
            loop {
                if let Some((decoded, length)) = decode(&self.bytes)? {
                    self.bytes.advance(length);
                    return Ok(decoded);
                }
                self.fill(0).await?;
            }
        };
        let incomplete =
            |_| Failure::here(Code::BadRequest, format!("a message is incomplete after {limit:?}"));
        timeout(limit, receiving).await.map_err(incomplete)?
    }
}

pub(super) struct Output {
    writer: BoxWriteHalf,
    /// Queued and not sent yet.
    pub(super) bytes: BytesMut,
    stall_timeout: Duration,
}

impl Output {
    pub(super) fn put(&mut self, message: &impl Message) {
        doldam_hadoop::put_delimited(message, &mut self.bytes);
    }

    /// Sends what is queued. Cancel-safe.
    pub(super) async fn flush(&mut self) -> Result<(), Failure> {
        if self.send(&[], self.stall_timeout).await? {
            return Ok(());
        }
        Err(client_gone(format_args!("it has taken nothing for {:?}", self.stall_timeout)))
    }

    /// Sends what is queued, and then `data`. Returns false if the client took nothing for `limit`; the rest is then
    /// queued. Cancel-safe without `data`.
    pub(super) async fn send(&mut self, mut data: &[u8], limit: Duration) -> Result<bool, Failure> {
        while !(self.bytes.is_empty() && data.is_empty()) {
            let parts = [IoSlice::new(&self.bytes), IoSlice::new(data)];
            let parts = &parts[usize::from(self.bytes.is_empty())..];
            let Ok(written) = timeout(limit, self.writer.write_vectored(parts)).await else {
                self.bytes = BytesMut::from(&[&self.bytes[..], data].concat()[..]);
                return Ok(false);
            };
            let written = match written.map_err(client_gone)? {
                0 => return Err(client_gone(io::ErrorKind::WriteZero)),
                written => written,
            };
            let queued = written.min(self.bytes.len());
            self.bytes.advance(queued);
            data = &data[written - queued..];
        }
        Ok(true)
    }
}
