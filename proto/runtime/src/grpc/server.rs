//! A gRPC server over [`Net`](crate::net::Net).

use std::convert::Infallible;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tracing::{Instrument, Span, debug, error, warn};

use self::response_body::ResponseBody;
use super::coalescing::CoalescingStream;
use super::{
    CONNECTION_WINDOW_BYTES, HEADERS_BYTES_MAX, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT,
    STREAM_WINDOW_BYTES,
};
use crate::admission::{Admitted, ConnectionLimit};
use crate::descriptors::Budget;
use crate::net::{self, BoxFuture, BoxStream, Listener};
use crate::security::Session;
use crate::tasks::{BackgroundTasks, inline, spawn_detached};
use crate::telemetry;

mod response_body;
#[cfg(test)]
mod tests;

/// The maximum number of concurrent requests on one connection.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 1024;
/// The maximum number of connections per server. The descriptor [`Budget`] may allow fewer.
pub const CONNECTIONS_MAX: usize = 16 << 10;
/// Time for a new connection to finish its handshake and send its first request.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after `accept` fails, for example for lack of file descriptors. An immediate retry would fail again.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A gRPC request handler: the generated `Server` of one service, or a `tonic::service::Routes` of several.
pub trait Service:
    tower::Service<
        http::Request<Incoming>,
        Response = http::Response<Body>,
        Error = Infallible,
        Future: Send,
    > + Clone
    + Send
    + 'static
{
}

impl<S> Service for S where
    S: tower::Service<
            http::Request<Incoming>,
            Response = http::Response<Body>,
            Error = Infallible,
            Future: Send,
        > + Clone
        + Send
        + 'static
{
}

/// Serves `service` on the connections that arrive at `listener`, with keepalive, limits and a `request{trace}` span
/// around each request. At the connection limit, a new connection evicts an idle one, or waits until one is idle.
///
/// When `tasks` are told to stop, the port is released immediately and each connection has `grace` to finish its
/// requests in progress. This function never fails. Errors from accepting a connection are logged.
pub async fn serve(
    service: impl Service,
    shared: Option<SharedPort>,
    listener: Box<dyn Listener>,
    grace: Duration,
    tasks: &BackgroundTasks,
) {
    serve_bounded(service, shared, listener, connections_max(), grace, tasks).await;
}

/// A protocol that shares a port with gRPC.
pub trait OtherProtocol: Send + Sync + 'static {
    /// Returns whether a connection that starts with `byte` uses this protocol.
    fn starts_with(&self, byte: u8) -> bool;

    /// Serves a connection until it ends or is evicted, or the server stops.
    fn serve(
        &self,
        stream: BoxStream,
        peer: Arc<str>,
        admitted: Admitted,
    ) -> BoxFuture<'static, ()>;
}

/// Decides whether a gRPC connection uses TLS, and how long it may stay open.
pub trait PortGuard: Send + Sync + 'static {
    /// Prepares a connection that starts with `first_byte`. Returns `None` to close it.
    fn open(&self, stream: BoxStream, first_byte: Option<u8>) -> BoxFuture<'_, Option<Guarded>>;
}

/// A connection that a [`PortGuard`] has prepared.
pub struct Guarded {
    /// The plain or TLS stream that carries HTTP/2.
    pub stream: BoxStream,
    /// The TLS session, if any. It is added to the extensions of each request.
    pub session: Option<Arc<Session>>,
    /// When this resolves, the connection is closed without waiting for its requests.
    pub expelled: BoxFuture<'static, ()>,
}

/// What else a gRPC port serves, and how it protects its connections. One connection limit covers both protocols.
#[derive(Clone)]
pub struct SharedPort {
    /// Receives the connections that use its protocol.
    pub other: Arc<dyn OtherProtocol>,
    /// Prepares all other connections.
    pub guard: Arc<dyn PortGuard>,
}

impl SharedPort {
    async fn serve(
        self,
        service: impl Service,
        mut accepted: Accepted,
        grace: Duration,
        stopping: CancellationToken,
    ) {
        let first = tokio::select! {
            biased;
            first = accepted.incoming.first_byte() => first,
            () = evicted_or_unused(&accepted.admitted) => return,
            () = stopping.cancelled() => return,
        };
        let Accepted { incoming, peer, admitted } = accepted;
        let Some(stream) = register(incoming) else { return };
        if first.is_some_and(|byte| self.other.starts_with(byte)) {
            return self.other.serve(stream, peer.0, admitted).await;
        }
        let guarded = tokio::select! {
            biased;
            guarded = self.guard.open(stream, first) => guarded,
            () = admitted.evicted() => None,
            () = stopping.cancelled() => None,
        };
        let Some(Guarded { stream, session, expelled }) = guarded else { return };
        tokio::select! {
            biased;
            () = expelled => {}
            () = serve_connection(service, stream, peer, admitted, session, grace, stopping) => {}
        }
    }
}

/// Responds to every call on `stream` with `status`, until the peer disconnects. The caller must apply a timeout.
///
/// # Errors
/// Fails if the connection breaks, or does not carry HTTP/2.
pub fn refuse(stream: BoxStream, status: tonic::Status) -> BoxFuture<'static, io::Result<()>> {
    let refusing = async move {
        let mut builder = h2::server::Builder::new();
        builder.max_header_list_size(HEADERS_BYTES_MAX);
        let mut connection = builder.handshake::<_, bytes::Bytes>(stream).await?;
        while let Some((_request, mut respond)) = connection.accept().await.transpose()? {
            respond.send_response(status.clone().into_http(), true)?;
        }
        Ok::<_, h2::Error>(())
    };
    Box::pin(async move { refusing.await.map_err(io::Error::other) })
}

fn connections_max() -> usize {
    Budget::of_server().grpc_connections().min(CONNECTIONS_MAX)
}

fn register(incoming: Box<dyn net::Incoming>) -> Option<BoxStream> {
    incoming.register().inspect_err(|cause| warn!(%cause, "cannot serve a connection")).ok()
}

/// Like [`serve`], but with a limit of `connections_max` connections.
async fn serve_bounded(
    service: impl Service,
    shared: Option<SharedPort>,
    listener: Box<dyn Listener>,
    connections_max: usize,
    grace: Duration,
    tasks: &BackgroundTasks,
) {
    let (stopping, limit) = (tasks.stopping(), ConnectionLimit::new(connections_max));
    while let Some(accepted) = stopping.run_until_cancelled(accept(&*listener, &limit)).await {
        if let Some(port) = shared.clone() {
            tasks.spawn(
                "connection",
                port.serve(service.clone(), accepted, grace, stopping.clone()),
            );
            continue;
        }
        let Some(stream) = register(accepted.incoming) else { continue };
        let served = serve_connection(
            service.clone(),
            stream,
            accepted.peer,
            accepted.admitted,
            None,
            grace,
            stopping.clone(),
        );
        tasks.spawn("grpc connection", served);
    }
}

/// Serves one HTTP/2 connection. This mirrors tonic's own server, which cannot be used because it polls its futures in
/// random order, and simulations must be deterministic.
async fn serve_connection(
    service: impl Service,
    stream: BoxStream,
    peer: Peer,
    admitted: Admitted,
    session: Option<Arc<Session>>,
    grace: Duration,
    stopping: CancellationToken,
) {
    let mut builder = auto::Builder::new(InlineExecutor).http2_only();
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(Some(KEEPALIVE_INTERVAL))
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    let (asked, activity) = (peer.clone(), Arc::clone(admitted.activity()));
    let service = service_fn(move |mut request: http::Request<_>| {
        let span = request_span(&request);
        request.extensions_mut().insert(asked.clone());
        if let Some(session) = &session {
            request.extensions_mut().insert(Arc::clone(session));
        }
        let mut service = service.clone();
        let guard = activity.begin_request();
        let respond = async move {
            let response = stamp(record_failure(service.call(request).await?));
            Ok::<_, Infallible>(response.map(|body| ResponseBody::new(body, guard)))
        };
        respond.instrument(span)
    });
    let mut serving =
        pin!(builder.serve_connection(TokioIo::new(CoalescingStream::new(stream)), service));
    let serve = async {
        tokio::select! {
            biased;
            ended = serving.as_mut() => return ended,
            () = evicted_or_unused(&admitted) => {}
        }
        if !admitted.activity().was_used() {
            // Close the connection directly. A graceful shutdown would wait for an HTTP/2 handshake that may never
            // come.
            debug!(peer = &*peer.0, "closed a connection that sent no request");
            return Ok(());
        }
        // A graceful shutdown still serves the requests in transit. If the peer does not respond, the keepalive timeout
        // ends the connection.
        serving.as_mut().graceful_shutdown();
        serving.as_mut().await
    };
    let served = tokio::select! {
        biased;
        ended = serve => Some(ended),
        () = stopping.cancelled() => None,
    };
    let ended = if let Some(ended) = served {
        ended
    } else {
        serving.as_mut().graceful_shutdown();
        tokio::time::timeout(grace, serving).await.unwrap_or(Ok(()))
    };
    if let Err(cause) = ended {
        debug!(peer = &*peer.0, %cause, "a connection ended");
    }
}

/// Resolves when the connection is evicted, or has sent no request within [`HANDSHAKE_TIMEOUT`].
async fn evicted_or_unused(admitted: &Admitted) {
    let evicted = tokio::time::timeout(HANDSHAKE_TIMEOUT, admitted.evicted()).await.is_ok();
    if !evicted && admitted.activity().was_used() {
        admitted.evicted().await;
    }
}

/// An executor that polls each request once on the connection's task, and spawns a task only if the request has to
/// wait. Most reads then need neither their own task nor a thread wake-up.
#[derive(Debug, Clone, Copy)]
struct InlineExecutor;

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for InlineExecutor {
    fn execute(&self, request: F) {
        let mut request = Box::pin(request);
        let mut context = Context::from_waker(Waker::noop());
        // Catch a panic, as a spawned task would, so that it fails only this request and not the others on the
        // connection.
        match catch_unwind(AssertUnwindSafe(|| request.as_mut().poll(&mut context))) {
            Ok(Poll::Ready(())) => {}
            // The no-op waker loses no wake-up, because the new task polls the request again with a real waker.
            Ok(Poll::Pending) => drop(spawn_detached("request", request)),
            Err(_panic) => error!("a request panicked"),
        }
    }
}

/// Records a response's error status on the request's span. An error at the end of a response stream occurs too late to
/// be recorded.
fn record_failure(response: http::Response<Body>) -> http::Response<Body> {
    let status = tonic::Status::from_header_map(response.headers());
    if let Some(refusal) = status.filter(|status| status.code() != tonic::Code::Ok) {
        telemetry::note_failure(refusal.message());
    }
    response
}

/// Sets a fixed `Date` header in a simulation, because hyper would otherwise read the system clock.
fn stamp(mut response: http::Response<Body>) -> http::Response<Body> {
    if inline::is_entered() {
        let never = http::HeaderValue::from_static("Thu, 01 Jan 1970 00:00:00 GMT");
        response.headers_mut().insert(http::header::DATE, never);
    }
    response
}

fn request_span<B>(request: &http::Request<B>) -> Span {
    let trace = telemetry::trace_of_headers(request.headers());
    // The path looks like `/doldam.v1.ClientService/Stat`.
    let (_, method) = request.uri().path().rsplit_once('/').unwrap_or_default();
    if trace.as_str().is_empty() { Span::none() } else { telemetry::request_span(&trace, method) }
}

/// An accepted connection, which counts towards the connection limit until it is dropped.
struct Accepted {
    incoming: Box<dyn net::Incoming>,
    peer: Peer,
    admitted: Admitted,
}

async fn accept(listener: &dyn Listener, limit: &ConnectionLimit) -> Accepted {
    loop {
        match listener.accept().await {
            Ok(incoming) => {
                let peer = Peer(incoming.peer().into());
                return Accepted { incoming, peer, admitted: limit.admit().await };
            }
            Err(cause) => {
                warn!(%cause, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// The address that a request came from. Get it with `request.extensions().get::<Peer>()`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer(pub Arc<str>);
