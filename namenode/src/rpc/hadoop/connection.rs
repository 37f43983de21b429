//! Serves one Hadoop RPC connection. Its calls run concurrently in one task, and their responses are batched into
//! shared writes.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use doldam_hadoop::exception::{Exception, class};
use doldam_hadoop::rpc::{
    self, CLIENT_PROTOCOL, Call, CallId, Decoder, Event, GROUPS_PROTOCOL, HA_PROTOCOL,
};
use doldam_hadoop::wire::ServiceStateResponse;
use doldam_hadoop::wire::service_state_response::State;
use doldam_proto::FsError;
use doldam_proto::account::{NOBODY, check_account};
use doldam_proto::error::status::unauthenticated;
use doldam_proto::wire::RequestId;
use doldam_runtime::admission::{Admitted, RequestGuard};
use doldam_runtime::grpc::OtherProtocol;
use doldam_runtime::net::{BoxFuture, BoxReadHalf, BoxStream, BoxWriteHalf};
use doldam_runtime::shares::{Holder, Share};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep_until, timeout};
use tracing::debug;

use super::{Forwarded, client_id};
use crate::audit::Origin;
use crate::rpc::{Context, Entry, Gate, Serving};

/// The maximum number of calls in progress on one connection. Further calls wait in the socket's buffer.
const CALLS_MAX: usize = 128;
/// No new call starts while the requests in progress, or the unsent responses, reach this many bytes.
const BACKLOG_BYTES_MAX: usize = 1 << 20;
const READ_BYTES: usize = 8 << 10;
/// Buffered bytes are charged to the user in multiples of this, so that small calls need no lock.
const CHARGED_BYTES: usize = 16 << 10;
/// How long a client may stall before sending its connection context, in the middle of a frame, or while responses wait
/// to be read.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection stays open after a fatal error, so that the client can read the error.
const LINGER: Duration = Duration::from_secs(1);
/// How long a follower holds the call of a client that is cut off from the leader.
const HANDOVER_WAIT: Duration = Duration::from_millis(450);
/// `admin hadoop-conf` allows very many retries, for [slow calls](super::slow_calls). After this many, including
/// failovers, a temporary failure is reported as a permanent one.
const RETRIES_MAX: i32 = 400;

/// A secured cluster refuses an unauthenticated Hadoop client at its first call. These two constants limit the bytes
/// that the client may send and the time that it may take until then.
const STRANGER_BYTES_MAX: usize = 64 << 10;
const STRANGER_TIMEOUT: Duration = Duration::from_secs(5);

const SECURED: &str = "this Doldam cluster is secured, and does not accept plain Hadoop RPC; use swebhdfs:// with \
                       a token file from `doldam admin hadoop-token`";

/// Serves Hadoop RPC on the namenode's port.
pub(crate) struct HadoopRpc(pub(crate) Arc<Entry>);

impl OtherProtocol for HadoopRpc {
    fn starts_with(&self, byte: u8) -> bool {
        byte == rpc::MAGIC[0]
    }

    fn serve(
        &self,
        stream: BoxStream,
        peer: Arc<str>,
        admitted: Admitted,
    ) -> BoxFuture<'static, ()> {
        let (gate, entry) = (Arc::clone(&self.0.gate), Arc::clone(&self.0));
        Box::pin(async move {
            let (reader, writer) = stream.into_halves();
            let mut connection = Connection {
                gate,
                peer,
                origin: None,
                holder: Holder::User(NOBODY.into()),
                memory: None,
                decoder: Decoder::default(),
                input: BytesMut::new(),
                output: BytesMut::new(),
                calls: FuturesUnordered::new(),
                request_bytes: 0,
                reader,
                writer,
                admitted,
            };
            if connection.gate.security.is_required() {
                let origin = Origin { client: connection.peer.to_string(), ..Origin::default() };
                entry.refused_hadoop(origin, &unauthenticated(SECURED));
                _ = timeout(STRANGER_TIMEOUT, connection.run()).await; // Ends once the client is refused.
            } else if let Err(cause) = connection.run().await {
                debug!(peer = &*connection.peer, %cause, "a Hadoop RPC connection ended");
            }
            connection.close().await;
        })
    }
}

/// A finished call. If it has no result, it is unknown whether the call took effect.
struct Finished {
    id: CallId,
    request_bytes: usize,
    result: Option<Result<Bytes, Exception>>,
    _active: RequestGuard,
}

struct Connection {
    gate: Arc<Gate>,
    peer: Arc<str>,
    origin: Option<Arc<Origin>>,
    holder: Holder,
    /// The part of the user's share of memory that covers this connection's requests and responses.
    memory: Option<Share>,
    decoder: Decoder,
    input: BytesMut,
    output: BytesMut,
    calls: FuturesUnordered<BoxFuture<'static, Finished>>,
    request_bytes: usize,
    reader: BoxReadHalf,
    writer: BoxWriteHalf,
    admitted: Admitted,
}

impl Connection {
    async fn run(&mut self) -> io::Result<()> {
        let mut progress = Instant::now();
        loop {
            self.start_calls()?;
            if self.gate.security.is_required()
                && self.input.len() + self.output.len() > STRANGER_BYTES_MAX
            {
                return Err(self.fail(Exception::new(class::ACCESS_CONTROL, SECURED)));
            }
            self.charge_memory()?;
            let may_read = self.has_room();
            let is_stalling = !self.output.is_empty()
                || self.origin.is_none()
                || (may_read && !self.input.is_empty());
            if self.input.is_empty() && self.input.capacity() > 8 * READ_BYTES {
                self.input = BytesMut::new();
            }
            self.input.reserve(READ_BYTES / 2);
            tokio::select! {
                biased;
                Some(finished) = self.calls.next() => self.respond(finished)?,
                written = self.writer.write_buf(&mut self.output), if !self.output.is_empty() => {
                    if written? == 0 {
                        return Err(io::ErrorKind::WriteZero.into());
                    }
                    if self.output.is_empty() && self.output.capacity() > 8 * READ_BYTES {
                        self.output = BytesMut::new();
                    }
                }
                () = self.gate.stopping.cancelled() => return Ok(()),
                read = self.reader.read_buf(&mut self.input), if may_read => {
                    if read? == 0 {
                        return Ok(());
                    }
                }
                () = self.admitted.evicted() => return Ok(()),
                () = async { sleep_until(progress + STALL_TIMEOUT).await }, if is_stalling => {
                    let why = format!("the client made no progress for {STALL_TIMEOUT:?}");
                    return Err(self.fail(Exception::new(class::RPC_SERVER, why)));
                }
            }
            progress = Instant::now();
        }
    }

    /// Ends the connection if its buffers exceed the user's share. The client then retries its calls.
    fn charge_memory(&mut self) -> io::Result<()> {
        let bytes = self.input.len() + self.request_bytes + self.output.len();
        let (wanted, fairness) = (bytes - bytes % CHARGED_BYTES, &self.gate.fairness);
        if wanted == 0 {
            self.memory = None;
        } else if !self
            .memory
            .get_or_insert_with(|| fairness.empty_share(&self.holder))
            .try_resize(wanted)
        {
            let refusal = Exception::from(&fairness.refusal("memory for calls"));
            self.input = BytesMut::new();
            return Err(self.fail(refusal));
        }
        Ok(())
    }

    fn has_room(&self) -> bool {
        self.calls.len() < CALLS_MAX
            && self.request_bytes.max(self.output.len()) < BACKLOG_BYTES_MAX
    }

    fn start_calls(&mut self) -> io::Result<()> {
        while self.has_room() {
            match self.decoder.next(&mut self.input).map_err(|error| self.fail(error.into()))? {
                None => break,
                Some(Event::Negotiate) => rpc::put_sasl_offer(&mut self.output),
                Some(Event::Connected(user)) => self.connect(user.as_deref().unwrap_or(NOBODY))?,
                Some(Event::Call(call)) => self.start(call)?,
            }
        }
        Ok(())
    }

    fn connect(&mut self, principal: &str) -> io::Result<()> {
        // As with Hadoop's default rules, the principal `ann/host@REALM` maps to the user `ann`.
        let user = principal.split(['/', '@']).next().unwrap_or_default();
        check_account(user)
            .map_err(|bad| self.fail(Exception::new(class::ACCESS_CONTROL, bad.to_string())))?;
        (self.holder, self.memory) = (Holder::User(user.into()), None);
        let (user, client) = (user.to_owned(), self.peer.to_string());
        self.origin = Some(Arc::new(Origin { user, client, ..Origin::default() }));
        Ok(())
    }

    fn start(&mut self, call: Call) -> io::Result<()> {
        let Some(origin) = self.origin.clone() else {
            unreachable!("the context precedes all calls")
        };
        if self.gate.security.is_required() {
            // Fail the call itself too, because some clients do not show the message of a fatal connection error.
            let refusal = Exception::new(class::ACCESS_CONTROL, SECURED);
            rpc::put_exception(&call.id, refusal.clone(), &mut self.output);
            return Err(io::Error::other(refusal));
        }
        if self.gate.security.is_secured() {
            self.gate.security.note_plain_caller(&origin.user, &origin.client);
        }
        let (gate, active) = (Arc::clone(&self.gate), self.admitted.activity().begin_request());
        let (holder, request_bytes) = (self.holder.clone(), call.body.len());
        self.request_bytes += request_bytes;
        let mut running: BoxFuture<'static, Finished> = Box::pin(async move {
            let result = gate.fairness.in_turn(&holder, pin!(invoke(&gate, &origin, &call))).await;
            Finished { id: call.id, request_bytes, result, _active: active }
        });
        // Most read calls finish on this first poll. Their responses then count towards the backlog before the next
        // call starts.
        if let Some(finished) = running.as_mut().now_or_never() {
            return self.respond(finished);
        }
        self.calls.push(running);
        Ok(())
    }

    fn respond(&mut self, finished: Finished) -> io::Result<()> {
        self.request_bytes -= finished.request_bytes;
        match finished.result {
            Some(Ok(body)) => rpc::put_success(&finished.id, &body, &mut self.output),
            Some(Err(exception)) => rpc::put_exception(&finished.id, exception, &mut self.output),
            // Closing the connection is the only way to tell a Hadoop client that its call may have been applied.
            None => return Err(io::Error::other(FsError::AnswerLost)),
        }
        Ok(())
    }

    fn fail(&mut self, exception: Exception) -> io::Error {
        rpc::put_fatal(exception.clone(), &mut self.output);
        io::Error::other(exception)
    }

    /// Waits for the calls in progress, so that each is audited, then tries to send the remaining responses and closes
    /// the connection.
    async fn close(mut self) {
        let stopping = self.gate.stopping.clone();
        let finishing = async {
            while let Some(finished) = self.calls.next().await {
                _ = self.respond(finished); // The connection closes either way.
            }
        };
        let grace = async {
            stopping.cancelled().await;
            tokio::time::sleep(LINGER).await;
        };
        tokio::select! {
            biased;
            () = finishing => {}
            () = grace => {}
        }
        if self.output.is_empty() {
            return;
        }
        let lingering = async {
            self.writer.write_all(&self.output).await?;
            self.writer.shutdown().await?;
            tokio::io::copy(&mut self.reader, &mut tokio::io::sink()).await
        };
        _ = timeout(LINGER, lingering).await; // The client may have disconnected.
    }
}

async fn invoke(gate: &Gate, origin: &Origin, call: &Call) -> Option<Result<Bytes, Exception>> {
    let state = |ready| {
        let state = if gate.serving().is_some() { State::Active } else { State::Standby };
        Some(Ok(ServiceStateResponse { state: state.into(), ready }.encode_to_vec().into()))
    };
    match (call.protocol.as_str(), call.method.as_str()) {
        (CLIENT_PROTOCOL, "getHAServiceState") => return state(None),
        (HA_PROTOCOL, "getServiceStatus") => return state(Some(true)),
        (HA_PROTOCOL, "monitorHealth") => return Some(check_health(gate)),
        (HA_PROTOCOL, _) => {
            let message =
                "Doldam elects its leader; to choose another, run `doldam admin handover`";
            return Some(Err(Exception::new(class::UNSUPPORTED, message)));
        }
        (CLIENT_PROTOCOL, _) | (GROUPS_PROTOCOL, "getGroupsForUser") => {}
        (protocol, _) => {
            let message = format!("Unknown protocol: {}", protocol.escape_debug());
            return Some(Err(Exception::new(class::NO_SUCH_PROTOCOL, message)));
        }
    }
    let (request, retries) = (request_id(call), call.id.retries.unwrap_or(0));
    let invoked = async {
        let serving = match gate.serving() {
            Some(serving) => serving,
            None => match forward(gate, origin, call) {
                Some(sent) => {
                    return Ok(sent
                        .await?
                        .map_err(|(class, message)| Exception { class, message }));
                }
                None => Box::pin(await_leadership(gate, origin, request.as_ref())).await?,
            },
        };
        if gate.security.is_required() {
            return Ok(Err(Exception::new(class::ACCESS_CONTROL, SECURED)));
        }
        let note_served = || gate.reach.note_served(&origin.client);
        note_served();
        let Context { hadoop, .. } = &*serving.context;
        let invoked = serving.context.invoke(
            origin,
            request.clone(),
            (&call.method, call.body.clone()),
            call.is_from_java,
        );
        match &request {
            Some(request) => {
                hadoop
                    .slow_calls
                    .run((&origin.user, request), retries > 0, invoked, note_served)
                    .await
            }
            None => invoked.await,
        }
    };
    match invoked.await {
        Ok(result) => Some(result),
        Err(FsError::AnswerLost) => None,
        Err(error @ FsError::Unavailable { .. }) if retries >= RETRIES_MAX => {
            Some(Err(Exception::new(class::IO, error.to_string())))
        }
        Err(error) => Some(Err(Exception::from(&error))),
    }
}

fn check_health(gate: &Gate) -> Result<Bytes, Exception> {
    let message = "this namenode is not healthy; see its /health page";
    if crate::health::is_healthy(gate) {
        Ok(Bytes::new())
    } else {
        Err(Exception::new(class::IO, message))
    }
}

/// Passes a call on to the leader, if it is one that `hdfs dfsadmin` expects every namenode to answer.
fn forward<'a>(
    gate: &'a Gate,
    origin: &'a Origin,
    call: &Call,
) -> Option<BoxFuture<'a, Forwarded>> {
    let method = ["setSafeMode", "saveNamespace"].into_iter().find(|name| *name == call.method)?;
    Some(gate.data_mover.get()?.forward(&origin.user, method, call.body.clone()))
}

/// Like [`Gate::leader`]. If the client cannot reach the leader, first waits briefly for a handover to this member.
async fn await_leadership(
    gate: &Gate,
    origin: &Origin,
    request: Option<&RequestId>,
) -> Result<Arc<Serving>, FsError> {
    let seen = gate.changes();
    if let Some(((term, leader), request)) = gate.other_leader().zip(request)
        && gate.reach.note_redirect(&origin.client, request, term, leader)
    {
        _ = timeout(HANDOVER_WAIT, gate.changed_since(seen)).await;
    }
    gate.leader().await
}

/// Derives the retry cache key of a call. A retry repeats the client id, the call id and the request. The sequence
/// number includes the request's checksum, so that a client that reuses a call id does not get another call's outcome.
fn request_id(call: &Call) -> Option<RequestId> {
    if call.id.client.is_empty() {
        return None;
    }
    let content = crc32c::crc32c_append(crc32c::crc32c(call.method.as_bytes()), &call.body);
    Some(RequestId {
        client_id: client_id("rpc:", &call.id.client).to_bytes(),
        sequence: (u64::from(call.id.number.cast_unsigned()) + 1) << 32 | u64::from(content),
        answered_below: 0,
    })
}
