//! Serves one Hadoop RPC connection. Its calls run concurrently in one task, and their responses are batched into
//! shared writes.
//!
//! If the cluster requires credentials, a connection is a *stranger* until it has logged in.

mod handshake;

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use doldam_hadoop::exception::{Exception, class};
use doldam_hadoop::rpc::{self, Call, CallId, Decoder, Event};
use doldam_proto::FsError;
use doldam_proto::account::NOBODY;
use doldam_proto::error::status::unauthenticated;
use doldam_runtime::admission::{Admitted, RequestGuard};
use doldam_runtime::grpc::OtherProtocol;
use doldam_runtime::net::{BoxFuture, BoxReadHalf, BoxStream, BoxWriteHalf};
use doldam_runtime::shares::{Holder, Share};
use futures::future::OptionFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, Sleep, sleep_until, timeout};
use tracing::debug;

use self::handshake::Handshake;
use super::buffers::{Buffers, Queues};
use super::call::invoke;
use super::login::{self, Login};
use crate::audit::Origin;
use crate::callers::PresentedKey;
use crate::rpc::{Entry, Gate};

/// The maximum number of calls in progress on one connection. Further calls wait in the socket's buffer.
const CALLS_MAX: usize = 128;
/// No new call starts while the requests in progress, or the unsent responses, reach this many bytes.
const BACKLOG_BYTES_MAX: usize = 1 << 20;
/// Buffered bytes are charged to the user in multiples of this, so that small calls need no lock.
const CHARGED_BYTES: usize = 16 << 10;
/// How long a client may stall before sending its connection context, in the middle of a frame, or while responses wait
/// to be read.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection stays open after a fatal error, so that the client can read the error.
const LINGER: Duration = Duration::from_secs(1);
/// The bytes that a stranger may have in the buffers.
const STRANGER_BYTES_MAX: usize = rpc::LOGIN_BYTES_MAX + 1024;
const STRANGER_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection whose ticket has ended is closed once it has been idle for this long, so that no call fails.
const QUIET: Duration = Duration::from_millis(500);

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
        let entry = Arc::clone(&self.0);
        Box::pin(async move {
            let (reader, writer) = stream.into_halves();
            let mut connection = Connection {
                gate: Arc::clone(&entry.gate),
                entry,
                peer,
                login_deadline: Instant::now() + STRANGER_TIMEOUT,
                handshake: None,
                ticket_ends: None,
                login: None,
                origin: None,
                holder: Holder::User(NOBODY.into()),
                memory: None,
                decoder: Decoder::default(),
                buffers: Buffers::default(),
                calls: FuturesUnordered::new(),
                request_bytes: 0,
                reader,
                writer,
                admitted,
            };
            if let Err(cause) = connection.run().await {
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

struct LoggedIn {
    login: Arc<Login>,
    /// Resolves when a change of the cluster's security has invalidated the login.
    revoked: BoxFuture<'static, ()>,
    _connection: Share,
}

struct Connection {
    gate: Arc<Gate>,
    entry: Arc<Entry>,
    peer: Arc<str>,
    login_deadline: Instant,
    handshake: Option<Box<Handshake>>,
    ticket_ends: Option<Pin<Box<Sleep>>>,
    login: Option<LoggedIn>,
    /// Set once the client has sent its connection context.
    origin: Option<Arc<Origin>>,
    holder: Holder,
    /// The part of the user's share of memory that covers this connection's requests and responses.
    memory: Option<Share>,
    decoder: Decoder,
    buffers: Buffers,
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
            self.start_calls().await?;
            let is_stranger = self.is_stranger();
            let unread = self.buffers.unread();
            let unsent = self.buffers.unsent();
            if is_stranger && unread + unsent > STRANGER_BYTES_MAX {
                return Err(self.refuse_stranger());
            }
            self.charge_memory()?;
            let is_worn_out = self.buffers.is_worn_out();
            if is_worn_out && self.calls.is_empty() && unsent == 0 {
                return Ok(());
            }
            let may_read = self.has_room() && !is_worn_out;
            let is_stalling = unsent > 0 || self.origin.is_none() || (may_read && unread > 0);
            let Queues { input, output } = self.buffers.for_socket().await;
            let revoked = self.login.as_mut().map(|login| &mut login.revoked);
            let is_idle = self.calls.is_empty() && unread + unsent == 0;
            let ticket_ends =
                self.ticket_ends.as_mut().filter(|_| is_idle).map(|ends| async move {
                    ends.await;
                    sleep_until(progress + QUIET).await;
                });
            tokio::select! {
                biased;
                () = async { sleep_until(self.login_deadline).await }, if is_stranger => {
                    return Err(self.refuse_stranger());
                }
                Some(finished) = self.calls.next() => self.respond(finished)?,
                written = self.writer.write_buf(output), if !output.is_empty() => {
                    if written? == 0 {
                        return Err(io::ErrorKind::WriteZero.into());
                    }
                }
                () = self.gate.role.stopping.cancelled() => return Ok(()),
                read = self.reader.read_buf(input), if may_read => {
                    if read? == 0 {
                        return Ok(());
                    }
                }
                Some(()) = OptionFuture::from(revoked) => return Ok(()),
                Some(()) = OptionFuture::from(ticket_ends) => return Ok(()),
                () = self.admitted.evicted() => return Ok(()),
                () = async { sleep_until(progress + STALL_TIMEOUT).await }, if is_stalling => {
                    let why = format!("the client made no progress for {STALL_TIMEOUT:?}");
                    return Err(self.fail(Exception::new(class::RPC_SERVER, why)));
                }
            }
            progress = Instant::now();
        }
    }

    fn is_stranger(&self) -> bool {
        self.login.is_none() && self.gate.role.security.is_required()
    }

    /// Ends the connection if its buffers exceed the user's share. The client then retries its calls.
    fn charge_memory(&mut self) -> io::Result<()> {
        let bytes = self.buffers.unread() + self.request_bytes + self.buffers.unsent();
        let wanted = bytes - bytes % CHARGED_BYTES;
        let fairness = &self.gate.fairness;
        if wanted == 0 {
            self.memory = None;
        } else if !self
            .memory
            .get_or_insert_with(|| fairness.empty_share(&self.holder))
            .try_resize(wanted)
        {
            let refusal = Exception::from(&fairness.refusal("memory for calls"));
            self.buffers.discard_input();
            return Err(self.fail(refusal));
        }
        Ok(())
    }

    fn has_room(&self) -> bool {
        self.calls.len() < CALLS_MAX
            && self.request_bytes.max(self.buffers.unsent()) < BACKLOG_BYTES_MAX
    }

    async fn start_calls(&mut self) -> io::Result<()> {
        while self.has_room() {
            let event = self.decoder.next(&mut self.buffers.plain.input);
            match event.map_err(|error| self.fail(error.into()))? {
                None => {
                    let decrypted = self.buffers.decrypt_next().await;
                    if !decrypted.map_err(|error| self.fail(error))? {
                        break;
                    }
                }
                Some(Event::Call(call)) => self.start(call)?,
                Some(event) => Box::pin(self.shake_hands(event)).await?,
            }
        }
        Ok(())
    }

    /// Audits a connection that has not logged in, and returns its refusal.
    fn missing_login(&mut self) -> Exception {
        let (refusal, key) = match self.handshake.take().map(|handshake| *handshake) {
            Some(Handshake::Refused(refusal, key)) => (refusal, Some(key)),
            _ => (login::no_credentials(&self.gate), None),
        };
        self.audit(&refusal, key);
        refusal
    }

    fn refuse_stranger(&mut self) -> io::Error {
        let refusal = self.missing_login();
        self.fail(refusal)
    }

    /// Returns the origin of a call, or the exception after which the connection must close.
    fn authenticate(&mut self) -> Result<Arc<Origin>, Exception> {
        if let Some(LoggedIn { login, .. }) = &self.login {
            return login.origin(&self.gate);
        }
        if self.is_stranger() || self.handshake.is_some() {
            return Err(self.missing_login());
        }
        let origin = self.origin.clone().expect("the context precedes all calls");
        if self.gate.role.security.is_secured() {
            self.gate.role.security.note_plain_caller(&origin.user, &origin.client);
        }
        Ok(origin)
    }

    fn start(&mut self, call: Call) -> io::Result<()> {
        let stale = self.login.as_ref().filter(|_| self.gate.serving().is_none());
        let stale = stale.map(|login| Arc::clone(&login.login));
        let origin = self.authenticate().map_err(|refusal| {
            // Fail the call itself, because some clients do not show the message of a fatal connection error.
            rpc::put_exception(&call.id, refusal.clone(), &mut self.buffers.plain.output);
            io::Error::other(refusal)
        })?;
        let gate = Arc::clone(&self.gate);
        let active = self.admitted.activity().begin_request();
        let holder = self.holder.clone();
        let request_bytes = call.body.len();
        self.request_bytes += request_bytes;
        let mut running: BoxFuture<'static, Finished> = Box::pin(async move {
            let result = gate
                .fairness
                .in_turn(&holder, pin!(invoke(&gate, &origin, stale.as_deref(), &call)))
                .await;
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
            Some(Ok(body)) => rpc::put_success(&finished.id, &body, &mut self.buffers.plain.output),
            Some(Err(exception)) => {
                rpc::put_exception(&finished.id, exception, &mut self.buffers.plain.output);
            }
            // Closing the connection is the only way to tell a Hadoop client that its call may have been applied.
            None => return Err(io::Error::other(FsError::AnswerLost)),
        }
        Ok(())
    }

    /// Counts and audits refused credentials, unless the client is only told to try again.
    fn audit(&self, refusal: &Exception, key: Option<PresentedKey>) {
        if ![class::STANDBY, class::RETRIABLE].contains(&refusal.class.as_str()) {
            let origin = Origin { key, client: self.peer.to_string(), ..Origin::default() };
            self.entry.refused_hadoop(origin, &unauthenticated(&refusal.message, None));
        }
    }

    fn refuse(&mut self, refusal: Exception, key: Option<PresentedKey>) -> io::Error {
        self.audit(&refusal, key);
        self.fail(refusal)
    }

    fn fail(&mut self, exception: Exception) -> io::Error {
        rpc::put_fatal(exception.clone(), &mut self.buffers.plain.output);
        io::Error::other(exception)
    }

    /// Waits for the calls in progress, so that each is audited, then tries to send the remaining responses and closes
    /// the connection.
    async fn close(mut self) {
        let stopping = self.gate.role.stopping.clone();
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
        if self.buffers.unsent() == 0 {
            return;
        }
        let lingering = async {
            loop {
                let output = &mut self.buffers.for_socket().await.output;
                if output.is_empty() {
                    break;
                }
                self.writer.write_all_buf(output).await?;
            }
            self.writer.shutdown().await?;
            tokio::io::copy(&mut self.reader, &mut tokio::io::sink()).await
        };
        _ = timeout(LINGER, lingering).await; // The client may have disconnected.
    }
}
