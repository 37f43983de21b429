//! The client side of a gRPC connection.
//!
//! tonic's own channel passes each call through one task to the connection's task, and returns the response through a
//! third. Here a call writes its request to the HTTP/2 connection directly and waits for the response itself.

use std::error::Error;
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use h2::client::{Connection, SendRequest};
use h2::{Ping, PingPong};
use http::uri::{Authority, Parts, Scheme};
use http::{Request, Response, Uri};
use parking_lot::Mutex;
use tonic::Status;
use tonic::body::Body;
use tracing::debug;

use super::body::{Answer, Sending};
use super::coalescing::CoalescingStream;
use super::{
    CONNECTION_WINDOW_BYTES, HEADERS_BYTES_MAX, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT,
    STREAM_WINDOW_BYTES,
};
use crate::net::{BoxFuture, Net};
use crate::tasks::spawn_detached;

/// h2 charges up to 256 bytes for each small unread frame, and closes a connection that exceeds this budget. It allows
/// a paused reader to fill its window with gRPC's smallest messages, of five bytes.
const SMALL_FRAMES_BUDGET: usize = STREAM_WINDOW_BYTES as usize / 5 * 256;

/// A channel to one server, for tonic's generated clients. It connects on the first call, and reconnects on the next
/// call after the connection is lost. Clones are cheap and share the connection, which closes when the last clone is
/// dropped.
#[derive(Clone)]
pub struct Channel {
    shared: Arc<Shared>,
}

struct Shared {
    net: Arc<dyn Net>,
    server: Authority,
    connect_timeout: Duration,
    /// The most recently established connection.
    current: Mutex<Option<SendRequest<Bytes>>>,
    /// Held while connecting, so that concurrent calls wait for that connection instead of opening their own.
    connecting: tokio::sync::Mutex<()>,
}

impl fmt::Debug for Channel {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Channel").field(&self.shared.server).finish()
    }
}

impl Channel {
    pub(super) fn new(net: Arc<dyn Net>, server: Authority, connect_timeout: Duration) -> Self {
        let (current, connecting) = (Mutex::default(), tokio::sync::Mutex::default());
        Self { shared: Arc::new(Shared { net, server, connect_timeout, current, connecting }) }
    }

    /// Makes the next call resolve the server's name again and open a new connection. Calls in progress continue.
    pub fn disconnect(&self) {
        *self.shared.current.lock() = None;
    }
}

impl tower::Service<Request<Body>> for Channel {
    type Response = Response<Answer>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Answer>, Status>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move { shared.call(request).await })
    }
}

impl Shared {
    /// Sends a request and waits for the response. Dropping the future cancels the call on the server.
    async fn call(&self, request: Request<Body>) -> Result<Response<Answer>, Status> {
        let (mut head, body) = request.into_parts();
        let mut whole = Parts::default();
        whole.scheme = Some(Scheme::HTTP);
        whole.authority = Some(self.server.clone());
        whole.path_and_query = head.uri.into_parts().path_and_query;
        head.uri = Uri::from_parts(whole).map_err(|bad| Status::internal(bad.to_string()))?;
        let mut connection = self.connection().await?;
        let request = Request::from_parts(head, ());
        let (answer, stream) = connection.send_request(request, false).map_err(lost)?;
        let mut sending = Sending::new(body, stream);
        match poll_fn(|context| Poll::Ready(Pin::new(&mut sending).poll(context))).await {
            Poll::Ready(sent) => sent?,
            // A large or streaming request body is sent in the background while responses arrive.
            Poll::Pending => drop(spawn_detached("request", sending)),
        }
        Ok(answer.await.map_err(lost)?.map(Answer::new))
    }

    /// Returns the current connection if it is usable, or else opens a new one.
    async fn connection(&self) -> Result<SendRequest<Bytes>, Status> {
        if let Some(current) = self.current().await {
            return Ok(current);
        }
        let _one_at_a_time = self.connecting.lock().await;
        if let Some(current) = self.current().await {
            return Ok(current);
        }
        let connected = tokio::time::timeout(self.connect_timeout, self.connect()).await;
        let connection = connected.unwrap_or_else(|late| Err(late.into())).map_err(lost)?;
        *self.current.lock() = Some(connection.clone());
        Ok(connection)
    }

    async fn current(&self) -> Option<SendRequest<Bytes>> {
        let current = self.current.lock().clone()?;
        current.ready().await.ok()
    }

    async fn connect(&self) -> io::Result<SendRequest<Bytes>> {
        let stream = self.net.connect(self.server.as_str()).await?;
        let mut builder = h2::client::Builder::new();
        if stream.is_simulated() {
            // h2 forgets cancelled streams by the real clock, which would make a run depend on the machine's speed.
            builder.reset_stream_duration(Duration::MAX);
        }
        let made = builder
            .enable_push(false)
            .max_header_list_size(HEADERS_BYTES_MAX)
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .data_frame_budget(SMALL_FRAMES_BUDGET)
            .handshake(CoalescingStream::new(stream));
        let (requests, connection) = made.await.map_err(io::Error::other)?;
        drop(spawn_detached("grpc connection", keep(connection)));
        Ok(requests)
    }
}

/// Drives the HTTP/2 connection until it is no longer used or is lost. If it is lost, all calls on it fail.
async fn keep(mut connection: Connection<CoalescingStream, Bytes>) {
    let pings = connection.ping_pong();
    tokio::select! {
        biased;
        ended = connection => {
            if let Err(cause) = ended {
                debug!(%cause, "a connection ended");
            }
        }
        () = await_ping_timeout(pings) => debug!("a connection became unresponsive"),
    }
}

/// Sends keepalive pings, and returns when the server stops responding to them.
async fn await_ping_timeout(pings: Option<PingPong>) {
    let Some(mut pings) = pings else { return std::future::pending().await };
    loop {
        tokio::time::sleep(KEEPALIVE_INTERVAL).await;
        let pong = tokio::time::timeout(KEEPALIVE_TIMEOUT, pings.ping(Ping::opaque())).await;
        if !matches!(pong, Ok(Ok(_))) {
            return;
        }
    }
}

/// Converts a connection error to the `Unavailable` status of a call that got no response.
pub(super) fn lost(cause: impl Error + Send + Sync + 'static) -> Status {
    let mut status = Status::unavailable("the connection failed");
    status.set_source(Arc::new(cause));
    status
}
