//! Accepts and serves HTTP/1 connections, with bounded keep-alive.
//!
//! A connection serves requests until one of these happens:
//!
//! * No complete request head arrives within the idle timeout, which is normally [`IDLE_TIMEOUT`].
//! * The listener is at its limit and a new connection is waiting. An idle connection is then evicted, and busy ones
//!   close after their current response, so that neither kind can lock out a monitor.
//! * A response is sent before the request's body was read to its end. The rest of that body must never be parsed as
//!   the next request.
//! * The server [drains](BackgroundTasks::drain). The next response then announces the close. Without a request, the
//!   connection closes once it has been idle for [`DRAIN_IDLE`].

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Bytes, HttpBody};
use axum::http::{HeaderValue, Request, header};
use axum::response::Response;
use hyper::body::{Frame, Incoming as IncomingBody, SizeHint};
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::https::Https;
use super::permit::hold_until_sent;
use super::write_timeout::{SendTimeout, UNSENT_BYTES_MAX, WriteTimeout};
use crate::admission::{Admitted, ConnectionLimit};
use crate::net::{Incoming, Listener};
use crate::tasks::{BackgroundTasks, Drain};

/// The time in which a request line and its headers must arrive, counted from the connection's start or its previous
/// response.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection must have been idle before a draining server closes it. A busy client's next request may be in
/// transit, and would fail.
const DRAIN_IDLE: Duration = Duration::from_secs(1);
/// The maximum size of a request line with its headers, which also limits the buffered part of a body.
pub(super) const REQUEST_BYTES_MAX: usize = 128 << 10;
/// Pause after `accept` failed, for example because no file descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The address that a request came from. It is a request extension, absent on a simulated network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemoteAddress(pub SocketAddr);

/// Closes a request's connection, even in the middle of a body. It is a request extension.
#[derive(Debug, Clone, Default)]
pub struct Hangup(CancellationToken);

impl Hangup {
    /// Closes the connection immediately.
    pub fn close(&self) {
        self.0.cancel();
    }
}

/// The state that all connections of one listener share.
struct Server {
    router: TowerToHyperService<axum::Router>,
    https: Option<Https>,
    idle_timeout: Duration,
    limit: ConnectionLimit,
    /// Whether an accepted connection is waiting for another to close.
    is_crowded: AtomicBool,
    drain: Drain,
}

/// How a listener treats its connections.
pub(super) struct Policy {
    pub(super) connections_max: usize,
    pub(super) idle_timeout: Duration,
    pub(super) drain: Drain,
}

/// Serves `router` until the server has drained, or `stopping` is cancelled.
pub(super) fn listen(
    listener: Box<dyn Listener>,
    router: axum::Router,
    https: Option<Https>,
    policy: Policy,
    stopping: CancellationToken,
    tasks: &BackgroundTasks,
) {
    let Policy { connections_max, idle_timeout, drain } = policy;
    let listening = drain.open.token();
    let server = Arc::new(Server {
        router: TowerToHyperService::new(router),
        https,
        idle_timeout,
        limit: ConnectionLimit::new(connections_max),
        is_crowded: AtomicBool::new(false),
        drain,
    });
    let connections = tasks.clone();
    tasks.spawn("http", async move {
        loop {
            let accept =
                async { Ok::<_, io::Error>((listener.accept().await?, server.admit().await)) };
            let accepted = tokio::select! {
                biased; // Empty the accept queue first, because closing the listener resets the connections in it.
                accepted = accept => accepted,
                () = server.drain.begun.cancelled() => break,
                () = stopping.cancelled() => break,
            };
            match accepted {
                Ok((incoming, admitted)) => {
                    let (server, stopping) = (Arc::clone(&server), stopping.child_token());
                    let open = server.drain.open.token();
                    connections.spawn("http connection", async move {
                        let _open = open;
                        let peer = incoming.peer();
                        let aborted = server.drain.aborted.clone();
                        let served =
                            pin!(server.serve(incoming, &admitted, Hangup(stopping.clone())));
                        let served =
                            stopping.run_until_cancelled(aborted.run_until_cancelled(served));
                        if let Some(Err(cause)) = served.await.flatten() {
                            debug!(peer, %cause, "an HTTP connection failed or timed out");
                        }
                    });
                }
                Err(cause) => {
                    warn!(%cause, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
        drop(listener);
        drop(listening);
    });
}

impl Server {
    /// Resolves when an idle connection must close. Cancel-safe.
    async fn must_close(&self, admitted: &Admitted) {
        let drained = async {
            self.drain.begun.cancelled().await;
            admitted.activity().idle_for(DRAIN_IDLE).await;
        };
        tokio::select! {
            biased;
            () = admitted.evicted() => {}
            () = drained => {}
        }
    }

    async fn admit(&self) -> Admitted {
        if let Some(admitted) = self.limit.try_admit() {
            return admitted;
        }
        self.is_crowded.store(true, Ordering::Relaxed);
        let admitted = self.limit.admit().await;
        self.is_crowded.store(false, Ordering::Relaxed);
        admitted
    }

    async fn serve(
        self: Arc<Self>,
        incoming: Box<dyn Incoming>,
        admitted: &Admitted,
        hangup: Hangup,
    ) -> io::Result<()> {
        let remote = incoming.peer().parse().ok().map(RemoteAddress);
        incoming.limit_unsent(UNSENT_BYTES_MAX);
        let timeout = Arc::new(Mutex::new(SendTimeout::default()));
        let (stream, is_encrypted) = match &self.https {
            Some(https) => tokio::select! {
                biased;
                accepted = https.accept(incoming) => accepted?,
                () = self.must_close(admitted) => return Ok(()),
            },
            None => (incoming.register()?, false),
        };
        let stream = TokioIo::new(WriteTimeout::new(stream, Arc::clone(&timeout)));
        let mut builder = auto::Builder::new(TokioExecutor::new()).http1_only();
        builder
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(self.idle_timeout)
            .max_buf_size(REQUEST_BYTES_MAX);
        let activity = Arc::clone(admitted.activity());
        let server = Arc::clone(&self);
        let service = service_fn(move |mut request: Request<IncomingBody>| {
            request.extensions_mut().insert(hangup.clone());
            let server = Arc::clone(&server);
            let guard = activity.begin_request();
            let timeout = Arc::clone(&timeout);
            async move {
                let response = server.respond(request, remote, is_encrypted).await;
                *timeout.lock() = response.extensions().get().copied().unwrap_or_default();
                Ok::<_, Infallible>(hold_until_sent(response, guard))
            }
        });
        let mut connection = pin!(builder.serve_connection(stream, service));
        tokio::select! {
            biased;
            served = connection.as_mut() => return served.map_err(io::Error::other),
            () = self.must_close(admitted) => {}
        }
        if !admitted.activity().was_used() {
            return Ok(());
        }
        // Shut down gracefully: a request may have arrived in the meantime, or the end of a response may still be
        // buffered.
        connection.as_mut().graceful_shutdown();
        connection.await.map_err(io::Error::other)
    }

    async fn respond(
        &self,
        mut request: Request<IncomingBody>,
        remote: Option<RemoteAddress>,
        is_encrypted: bool,
    ) -> Response {
        if let Some(https) = &self.https {
            request.extensions_mut().insert(https.transport(is_encrypted));
        }
        if let Some(remote) = remote {
            request.extensions_mut().insert(remote);
        }
        let was_read = Arc::new(AtomicBool::new(request.body().is_end_stream()));
        let request = request.map(|body| TrackedBody { body, was_read: Arc::clone(&was_read) });
        let Ok(mut response) = self.router.call(request).await;
        if !was_read.load(Ordering::Relaxed)
            || self.is_crowded.load(Ordering::Relaxed)
            || self.drain.begun.is_cancelled()
        {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}

/// A request body that records whether it was read to its end.
struct TrackedBody {
    body: IncomingBody,
    was_read: Arc<AtomicBool>,
}

impl HttpBody for TrackedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if frame.is_none() || self.body.is_end_stream() {
            self.was_read.store(true, Ordering::Relaxed);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
