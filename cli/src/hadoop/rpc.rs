//! A minimal client of Hadoop RPC for read-only calls, with simple authentication and failover.
//!
//! `hdfs-native` reads the content of files, but its metadata API hides symbolic links, open files, extended attributes
//! and block ids, and it discards the reason why a namenode refuses a connection.

use std::cell::{Cell, RefCell};
use std::io;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use doldam_hadoop::exception::class;
use doldam_hadoop::put_delimited;
use doldam_hadoop::rpc::{CLIENT_PROTOCOL, CONTEXT_CALL_ID, MAGIC, VERSION};
use doldam_hadoop::wire::response_header::Outcome;
use doldam_hadoop::wire::{self, connection_context::User};
use doldam_runtime::Seams;
use doldam_runtime::net::BoxStream;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

/// The maximum size of a response, as in Hadoop's client.
const RESPONSE_BYTES_MAX: u32 = 128 << 20;
/// The pause after every namenode has failed once.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
const KIND_PROTOBUF: i32 = 2;
/// Exceptions after which another namenode, or a later attempt, may succeed.
const TRANSIENT: [&str; 3] =
    [class::STANDBY, class::RETRIABLE, "org.apache.hadoop.ipc.ObserverRetryOnActiveException"];

/// Why a call failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RpcError {
    /// The namenode threw an exception. The message excludes the stack trace.
    #[error("{message}")]
    Exception { class: String, message: String },
    /// The namenode refused the connection for this user or method of authentication.
    #[error("{0}")]
    Unauthorized(String),
    /// No namenode served the call in time.
    #[error("{0}")]
    Unreachable(String),
}

/// An RPC client for the namenodes of one cluster, which fails over between them.
pub(crate) struct Namenodes {
    addresses: Vec<String>,
    user: String,
    seams: Seams,
    connect_timeout: Duration,
    call_timeout: Duration,
    /// The index of the namenode that served the last call; `None` before the first.
    active: Cell<Option<usize>>,
    /// The connections without a call in progress, each with the index of its namenode. Their number never exceeds the
    /// peak number of concurrent calls.
    idle: RefCell<Vec<(usize, Connection)>>,
    /// Set once the cluster was unreachable, so that the remaining calls do not each wait for the timeout.
    outage: RefCell<Option<RpcError>>,
}

impl Namenodes {
    /// Creates a client that makes its calls as `user`, and retries each for up to `call_timeout`.
    pub(crate) fn new(
        addresses: Vec<String>,
        user: String,
        seams: Seams,
        connect_timeout: Duration,
        call_timeout: Duration,
    ) -> Self {
        let active = Cell::default();
        let idle = RefCell::default();
        let outage = RefCell::default();
        Self { addresses, user, seams, connect_timeout, call_timeout, active, idle, outage }
    }

    /// The addresses, starting with the active namenode's.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let mut addresses = self.addresses.clone();
        addresses.rotate_left(self.active.get().unwrap_or(0));
        addresses
    }

    /// Calls `method`, which must be safe to repeat. Cancel-safe.
    ///
    /// Until a call has been served, unreachable namenodes make the call fail quickly. It is then retried only if a
    /// namenode responds that it is not active.
    pub(crate) async fn call<R: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<R, RpcError> {
        let deadline = self.seams.clock.now() + self.call_timeout;
        loop {
            if let Some(outage) = self.outage.borrow().clone() {
                return Err(outage);
            }
            let (count, active) = (self.addresses.len(), self.active.get());
            let (mut failures, mut may_recover) = (Vec::new(), active.is_some());
            for index in (0..count).map(|step| (active.unwrap_or(0) + step) % count) {
                let why = match self.attempt(index, method, request).await {
                    Err(error) => error.to_string(),
                    Ok(Err(RpcError::Exception { class, message }))
                        if TRANSIENT.contains(&class.as_str()) =>
                    {
                        may_recover = true;
                        message
                    }
                    Ok(result) => {
                        self.active.set(Some(index));
                        return result;
                    }
                };
                failures.push(format!("{}: {why}", self.addresses[index]));
            }
            if may_recover && self.seams.clock.now() < deadline {
                sleep(RETRY_PAUSE).await;
            } else {
                self.outage.replace(Some(RpcError::Unreachable(failures.join("; "))));
            }
        }
    }

    /// Calls one namenode. The outer error means that it did not respond.
    async fn attempt<R: Message + Default>(
        &self,
        index: usize,
        method: &str,
        request: &impl Message,
    ) -> io::Result<Result<R, RpcError>> {
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "no response in time");
        let limit = self.active.get().map_or(self.connect_timeout, |_| self.call_timeout);
        let idle = self.idle.borrow_mut().pop().filter(|(other, _)| *other == index);
        let mut connection = if let Some((_, connection)) = idle {
            connection
        } else {
            let connected = self.seams.net.connect(&self.addresses[index]);
            let stream = timeout(self.connect_timeout, connected).await.map_err(timed_out)??;
            Connection::new(stream, &self.user)
        };
        let response = timeout(limit, connection.call(method, request)).await.map_err(timed_out)?;
        // Namenodes close idle connections. If this one was closed, the other idle ones probably are too, so drop them.
        let (header, body) = response.inspect_err(|_| self.idle.borrow_mut().clear())?;
        let class = header.exception_class().to_owned();
        let message = header.exception_message().lines().next().unwrap_or(&class).to_owned();
        let result = match header.outcome() {
            Outcome::Success => Ok(R::decode_length_delimited(body).map_err(|_| not_hadoop())?),
            Outcome::Error => Err(RpcError::Exception { class, message }),
            Outcome::Fatal if class.starts_with("org.apache.hadoop.security.") => {
                return Ok(Err(RpcError::Unauthorized(message)));
            }
            Outcome::Fatal => return Err(io::Error::other(message)),
        };
        self.idle.borrow_mut().push((index, connection));
        Ok(result)
    }
}

/// A connection that carries one call at a time.
struct Connection {
    stream: BoxStream,
    /// The preamble and the connection context, until they are sent with the first call.
    unsent: BytesMut,
    client_id: Bytes,
    calls: i32,
}

impl Connection {
    fn new(stream: BoxStream, user: &str) -> Self {
        let client_id = Bytes::copy_from_slice(&rand::random::<[u8; 16]>());
        let mut unsent = BytesMut::from(&MAGIC[..]);
        // The default service class, and no SASL.
        unsent.put_slice(&[VERSION, 0, 0]);
        let context = wire::ConnectionContext {
            user: Some(User { effective: Some(user.to_owned()), real: None }),
            protocol: Some(CLIENT_PROTOCOL.to_owned()),
        };
        let mut connection = Self { stream, unsent, client_id, calls: 0 };
        connection.put_frame(CONTEXT_CALL_ID, &context.encode_length_delimited_to_vec());
        connection
    }

    fn put_frame(&mut self, call_id: i32, messages: &[u8]) {
        let header = wire::CallHeader {
            kind: Some(KIND_PROTOBUF),
            operation: Some(0),
            call_id,
            client_id: self.client_id.clone(),
            retry_count: Some(0),
            state_id: None,
        };
        let header = header.encode_length_delimited_to_vec();
        self.unsent.put_u32((header.len() + messages.len()) as u32);
        self.unsent.put_slice(&header);
        self.unsent.put_slice(messages);
    }

    async fn call(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> io::Result<(wire::ResponseHeader, Bytes)> {
        let (method, protocol) = (method.to_owned(), CLIENT_PROTOCOL.to_owned());
        let mut messages = BytesMut::new();
        put_delimited(&wire::MethodHeader { method, protocol, protocol_version: 1 }, &mut messages);
        put_delimited(request, &mut messages);
        let call_id = self.calls;
        self.calls = call_id.checked_add(1).unwrap_or(0);
        self.put_frame(call_id, &messages);
        self.stream.write_all(&self.unsent.split()).await?;

        let length = self.stream.read_u32().await.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::other("the server closed the connection"),
            _ => error,
        })?;
        if length > RESPONSE_BYTES_MAX {
            return Err(not_hadoop());
        }
        let mut frame = vec![0; length as usize];
        self.stream.read_exact(&mut frame).await?;
        let mut frame = Bytes::from(frame);
        let header = wire::ResponseHeader::decode_length_delimited(&mut frame);
        let header = header.map_err(|_| not_hadoop())?;
        if header.outcome() != Outcome::Fatal && header.call_id != call_id.cast_unsigned() {
            return Err(not_hadoop());
        }
        Ok((header, frame))
    }
}

fn not_hadoop() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the response is not valid Hadoop RPC")
}
