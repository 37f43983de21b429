//! The two buffered directions of a connection to a Hadoop client. After a login, both are encrypted.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use doldam_hadoop::handshake::Keystream;
use doldam_hadoop::transfer::Decoded;
use doldam_runtime::admission::Admitted;
use doldam_runtime::net::{BoxReadHalf, BoxStream, Sender};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::blocks::data::ReplicaData;
use crate::failure::{Code, Failure};
use crate::node::Node;

/// The minimum free buffer space for one socket read.
const READ_BYTES: usize = 1 << 10;
const IDLE_BYTES_MAX: usize = 16 << 10;
/// How long input is read and discarded after a failure. If the connection were closed immediately, the client's socket
/// write would fail, and the client would blame this datanode.
const LINGER: Duration = Duration::from_secs(2);

pub(super) struct Socket {
    pub(super) input: Input,
    pub(super) output: Output,
}

impl Socket {
    /// Wraps `stream`. `stall_timeout` limits how long the client may go without accepting output.
    pub(super) fn new(stream: BoxStream, stall_timeout: Duration) -> Self {
        let (reader, writer) = stream.into_reader_and_sender();
        let input = Input { reader, bytes: BytesMut::new(), cipher: None };
        Self {
            input,
            output: Output { writer, bytes: BytesMut::new(), stall_timeout, cipher: None },
        }
    }

    /// Decrypts all input that is not consumed yet, and encrypts all further output.
    pub(super) fn encrypt(&mut self, mut input: Keystream, output: Keystream) {
        input.apply(&mut self.input.bytes);
        (self.input.cipher, self.output.cipher) =
            (Some(input), Some((output, self.output.bytes.len())));
    }

    /// Closes the connection after the client has had time to read a failure.
    pub(super) async fn linger(mut self) {
        let draining = async {
            self.output.writer.stream().shutdown().await?;
            tokio::io::copy(&mut self.input.reader, &mut tokio::io::sink()).await
        };
        _ = timeout(LINGER, draining).await; // The connection closes whether or not this succeeds.
    }
}

pub(super) fn client_gone(cause: impl std::fmt::Display) -> Failure {
    Failure::here(Code::Unspecified, format!("the connection to the client failed: {cause}"))
}

pub(super) struct Input {
    reader: BoxReadHalf,
    /// Bytes that were received and not consumed yet.
    pub(super) bytes: BytesMut,
    cipher: Option<Keystream>,
}

impl Input {
    /// Receives at least one byte, after reserving space for `wanted` bytes. Cancel-safe.
    pub(super) async fn fill(&mut self, wanted: usize) -> Result<(), Failure> {
        self.bytes.reserve(wanted.max(READ_BYTES));
        match self.reader.read_buf(&mut self.bytes).await {
            Ok(0) => Err(client_gone("it was closed")),
            Ok(count) => {
                if let Some(cipher) = &mut self.cipher {
                    let start = self.bytes.len() - count;
                    cipher.apply(&mut self.bytes[start..]);
                }
                Ok(())
            }
            Err(cause) => Err(client_gone(cause)),
        }
    }

    /// Frees the buffer's unused space.
    pub(super) fn shrink(&mut self) {
        self.bytes = BytesMut::from(&self.bytes[..]);
    }

    /// Waits for the client's next byte, during which the connection counts as idle. Returns false if it must close.
    pub(super) async fn await_more(&mut self, node: &Node, admitted: &Admitted) -> bool {
        tokio::select! {
            biased;
            () = node.stopping.cancelled() => false,
            () = async {}, if !self.bytes.is_empty() => true,
            filled = timeout(node.config.idle_timeout.0, self.fill(0)) => matches!(filled, Ok(Ok(()))),
            () = admitted.evicted() => false,
        }
    }

    /// Reads until `decode` can parse a complete message, and returns that message.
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
    writer: Sender,
    /// Bytes that are queued and not sent yet.
    pub(super) bytes: BytesMut,
    stall_timeout: Duration,
    /// The keystream, and the number of queued bytes that it has already encrypted.
    cipher: Option<(Keystream, usize)>,
}

impl Output {
    pub(super) fn put(&mut self, message: &impl Message) {
        doldam_hadoop::put_delimited(message, &mut self.bytes);
    }

    /// Sends all queued bytes. Cancel-safe.
    pub(super) async fn flush(&mut self) -> Result<(), Failure> {
        if self.send([&[], &[]], self.stall_timeout).await? {
            return Ok(());
        }
        Err(client_gone(format_args!("it has taken nothing for {:?}", self.stall_timeout)))
    }

    /// Returns whether `file` can be sent without copying it.
    pub(super) fn can_send(&self, file: &ReplicaData) -> bool {
        self.cipher.is_none() && self.writer.can_send(&**file)
    }

    /// Sends the queued bytes, and then `range` of `file`. Stops early if the client accepts nothing for `limit`, or
    /// after an error that may be the file's. Returns the part of the range that is not sent.
    pub(super) async fn send_file(
        &mut self,
        file: &ReplicaData,
        mut range: Range<u64>,
        limit: Duration,
    ) -> Result<Range<u64>, Failure> {
        const CLOSED: [io::ErrorKind; 2] =
            [io::ErrorKind::BrokenPipe, io::ErrorKind::ConnectionReset];
        assert!(self.cipher.is_none(), "a file would be sent unencrypted");
        while !range.is_empty() {
            let sending = self.writer.send_file(&self.bytes, &**file, range.clone());
            let sent = match timeout(limit, sending).await {
                Ok(Ok(sent)) if sent > 0 => sent,
                Ok(Err(cause)) if CLOSED.contains(&cause.kind()) => return Err(client_gone(cause)),
                _ => break,
            };
            let queued = sent.min(self.bytes.len());
            self.bytes.advance(queued);
            range.start += (sent - queued) as u64;
        }
        Ok(range)
    }

    /// Sends the queued bytes, and then `data`. If the client accepts nothing for `limit`, queues the rest and returns
    /// false. Cancel-safe if `data` is empty.
    pub(super) async fn send(
        &mut self,
        mut data: [&[u8]; 2],
        limit: Duration,
    ) -> Result<bool, Failure> {
        let is_empty = |data: [&[u8]; 2]| data.iter().all(|part| part.is_empty());
        let had_data = !is_empty(data);
        if let Some((cipher, encrypted)) = &mut self.cipher {
            for part in std::mem::take(&mut data) {
                self.bytes.extend_from_slice(part);
            }
            cipher.apply(&mut self.bytes[*encrypted..]);
            *encrypted = self.bytes.len();
        }
        while !(self.bytes.is_empty() && is_empty(data)) {
            let parts = [&self.bytes, data[0], data[1]].map(IoSlice::new);
            let parts = &parts[parts.iter().take_while(|part| part.is_empty()).count()..];
            let Ok(written) = timeout(limit, self.writer.stream().write_vectored(parts)).await
            else {
                self.bytes = BytesMut::from(&[&self.bytes[..], data[0], data[1]].concat()[..]);
                return Ok(false);
            };
            let written = match written.map_err(client_gone)? {
                0 => return Err(client_gone(io::ErrorKind::WriteZero)),
                written => written,
            };
            let queued = written.min(self.bytes.len());
            self.bytes.advance(queued);
            let of_first = data[0].len().min(written - queued);
            data = [&data[0][of_first..], &data[1][written - queued - of_first..]];
            if let Some((_, encrypted)) = &mut self.cipher {
                *encrypted -= queued;
            }
        }
        // An encrypted read has copied whole packets into the buffer, which an idle connection must not keep.
        if !had_data && self.bytes.try_reclaim(IDLE_BYTES_MAX) {
            self.bytes = BytesMut::new();
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use doldam_hadoop::transfer::{Operation, decode_operation};
    use tokio::io::duplex;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(10);

    #[tokio::test(start_paused = true)]
    async fn output_that_a_stalled_client_did_not_accept_is_sent_later_in_order() {
        let (ours, mut client) = duplex(4);
        let mut output = Socket::new(Box::new(ours), LIMIT).output;
        output.bytes.extend_from_slice(b"ab");
        assert_eq!(output.send([&b"cdef"[..], &b"gh"[..]], LIMIT).await, Ok(false));
        assert!(output.flush().await.is_err(), "the client still accepts nothing");
        let mut received = [0; 8];
        client.read_exact(&mut received[..4]).await.unwrap();
        output.flush().await.unwrap();
        drop(output);
        assert_eq!(client.read(&mut received[4..]).await.unwrap(), 4);
        assert_eq!(&received, b"abcdefgh");
    }

    #[tokio::test(start_paused = true)]
    async fn input_after_a_message_is_kept_and_an_incomplete_message_times_out() {
        let (ours, mut client) = duplex(64);
        let mut input = Socket::new(Box::new(ours), LIMIT).input;
        client.write_all(&[0, 28, 82, 0, 28, 83, 0]).await.unwrap();
        for code in [82, 83] {
            assert_eq!(
                input.receive(decode_operation, LIMIT).await,
                Ok(Operation::Unsupported(code))
            );
        }
        let failure = input.receive(decode_operation, LIMIT).await.unwrap_err();
        assert_eq!(failure.code, Code::BadRequest);
    }
}
