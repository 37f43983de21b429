//! Tests of servers and channels over loopback sockets, with a plain HTTP/2 route in place of a service.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::extract::Extension;
use axum::routing::get;
use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode};
use tokio::io::AsyncReadExt;
use tonic::Status;
use tonic::service::Routes;
use tower::ServiceExt;

use super::*;
use crate::grpc::{Answer, BadAddress, Channel, channel};
use crate::net::held_port::HeldPort;
use crate::net::memory::MemoryNet;
use crate::net::{Net, RealNet};
use crate::random::SeededRandom;
use crate::tasks::BackgroundTasks;
use crate::telemetry::{TRACE_KEY, TraceId};

const TIMEOUT: Duration = Duration::from_secs(5);
/// The number of empty messages that `GET /busy` streams without ever waiting. They fit into the window.
const BUSY_MESSAGES: usize = 20_000;

/// Counts its messages. Unlike `tokio_stream::iter`, it does not yield by itself.
struct Busy(Arc<AtomicUsize>);

impl tokio_stream::Stream for Busy {
    type Item = Result<Bytes, Infallible>;

    fn poll_next(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Poll::Ready((self.0.load(Ordering::Relaxed) < BUSY_MESSAGES).then(|| {
            self.0.fetch_add(1, Ordering::Relaxed);
            Ok(Bytes::from_static(&[0; 5]))
        }))
    }
}

struct TestServer {
    net: Arc<dyn Net>,
    address: String,
    tasks: BackgroundTasks,
    /// The messages that `GET /busy` has produced.
    produced: Arc<AtomicUsize>,
}

impl TestServer {
    /// Starts a server that responds to `GET /echo` with the request's trace id and the client's address.
    async fn start(net: Arc<dyn Net>, address: &str, connections_max: usize) -> Self {
        let listener = net.bind(address).await.unwrap();
        let address = listener.local_addr().unwrap();
        let echo = get(|headers: HeaderMap, Extension(Peer(peer)): Extension<Peer>| async move {
            let trace = telemetry::trace_of_headers(&headers);
            ([(TRACE_KEY, trace.to_string())], peer.to_string())
        });
        let endless = get(|| async {
            axum::body::Body::from_stream(tokio_stream::pending::<Result<Bytes, Infallible>>())
        });
        let produced = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&produced);
        let busy = get(|| async { axum::body::Body::from_stream(Busy(counter)) });
        let router = Router::new().route("/echo", echo).route("/stream", endless);
        let routes = Routes::from(router.route("/busy", busy));
        let tasks = BackgroundTasks::default();
        let connections = tasks.clone();
        tasks.spawn_critical("grpc", async move {
            serve_bounded(routes, None, listener, connections_max, TIMEOUT, &connections).await;
            Ok::<_, Infallible>(())
        });
        Self { net, address, tasks, produced }
    }

    /// Stops the server and waits until its port is released.
    async fn stop(self) {
        assert_eq!(self.tasks.shutdown(TIMEOUT).await, Ok(()));
    }

    fn channel(&self) -> Channel {
        channel(Arc::clone(&self.net), &self.address, TIMEOUT).unwrap()
    }
}

async fn echo(channel: &Channel, trace: &TraceId) -> Result<http::Response<Answer>, Status> {
    let mut request = Request::get("/echo").body(Body::empty()).unwrap();
    let mut metadata = tonic::metadata::MetadataMap::new();
    telemetry::inject_trace(&mut metadata, trace);
    *request.headers_mut() = metadata.into_headers();
    channel.clone().oneshot(request).await
}

#[tokio::test]
async fn a_call_carries_its_trace_id_and_the_server_sees_the_peer_address() {
    let server = TestServer::start(Arc::new(RealNet), "127.0.0.1:0", 8).await;
    let trace = TraceId::new(&SeededRandom::new(1));
    let answer = echo(&server.channel(), &trace).await.unwrap();
    assert_eq!(answer.status(), StatusCode::OK);
    assert_eq!(answer.headers()[TRACE_KEY], trace.as_str());
    let body = axum::body::to_bytes(axum::body::Body::new(answer.into_body()), 100).await.unwrap();
    assert!(body.starts_with(b"127.0.0.1:"), "{body:?}");
    server.stop().await;
}

#[tokio::test]
async fn a_channel_outlives_its_server_and_finds_the_next_one() {
    let port = HeldPort::take();
    let server = TestServer::start(Arc::new(RealNet), &port.address(), 8).await;
    let channel = server.channel();
    echo(&channel, &TraceId::default()).await.unwrap();
    server.stop().await;
    let refusal = echo(&channel, &TraceId::default()).await.unwrap_err();
    assert_eq!(refusal.code(), tonic::Code::Unavailable, "{refusal:?}");

    let server = TestServer::start(Arc::new(RealNet), &port.address(), 8).await;
    let answer = loop {
        // Retry, because the first call may still use the old, closed connection.
        if let Ok(answer) = echo(&channel, &TraceId::default()).await {
            break answer;
        }
    };
    assert_eq!(answer.status(), StatusCode::OK);
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_connection_beyond_the_limit_waits_while_a_call_is_streaming() {
    let server = TestServer::start(Arc::new(MemoryNet::default()), "server:1", 1).await;
    let (first, second) = (server.channel(), server.channel());
    let trace = TraceId::default();
    let request = Request::get("/stream").body(Body::empty()).unwrap();
    let stream = first.clone().oneshot(request).await.unwrap();
    let waiting = tokio::time::timeout(Duration::from_secs(1), echo(&second, &trace)).await;
    assert!(waiting.is_err(), "there was room for one");
    drop((stream, first));
    let answer = echo(&second, &trace).await.unwrap();
    assert_eq!(answer.status(), StatusCode::OK);
    drop(second);
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_never_waits_lets_its_connection_serve_other_calls() {
    let server = TestServer::start(Arc::new(MemoryNet::default()), "server:1", 1).await;
    let channel = server.channel();
    let request = Request::get("/busy").body(Body::empty()).unwrap();
    let stream = channel.clone().oneshot(request).await.unwrap();
    echo(&channel, &TraceId::default()).await.unwrap();
    let produced = server.produced.load(Ordering::Relaxed);
    assert!(produced < BUSY_MESSAGES / 10, "the call waited for {produced} messages");
    drop((stream, channel));
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_paused_reader_of_many_small_messages_keeps_its_connection() {
    let server = TestServer::start(Arc::new(MemoryNet::default()), "server:1", 1).await;
    let request = Request::get("/busy").body(Body::empty()).unwrap();
    let stream = server.channel().oneshot(request).await.unwrap();
    // Virtual time advances only when all messages have arrived.
    tokio::time::sleep(3 * KEEPALIVE_INTERVAL).await;
    assert_eq!(server.produced.load(Ordering::Relaxed), BUSY_MESSAGES);
    let body = axum::body::Body::new(stream.into_body());
    assert_eq!(axum::body::to_bytes(body, usize::MAX).await.unwrap().len(), 5 * BUSY_MESSAGES);
    server.stop().await;
}

#[tokio::test]
async fn an_invalid_address_is_rejected_before_connecting() {
    for address in
        ["", "namenode", "namenode:", ":8020", "namenode:8020/x", "x:1?y", "a b:1", "x:99999"]
    {
        let refusal = channel(Arc::new(RealNet), address, TIMEOUT).err();
        let expected = BadAddress { address: address.to_owned() };
        assert_eq!(refusal, Some(expected), "{address}");
    }
    assert!(channel(Arc::new(RealNet), "[::1]:8020", TIMEOUT).is_ok());
}

#[tokio::test(start_paused = true)]
async fn keepalive_detects_an_unresponsive_server() {
    // The connection succeeds, but the listener never accepts it or reads from it.
    let net = Arc::new(MemoryNet::default());
    let _listener = net.bind("silent:1").await.unwrap();
    let silent = channel(net, "silent:1", TIMEOUT).unwrap();
    let noticed_after = KEEPALIVE_INTERVAL + KEEPALIVE_TIMEOUT + Duration::from_secs(1);
    let trace = TraceId::default();
    let call = tokio::time::timeout(noticed_after, echo(&silent, &trace)).await;
    assert!(call.expect("it would wait for ever").is_err());
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_is_evicted_and_its_channel_reconnects() {
    let server = TestServer::start(Arc::new(MemoryNet::default()), "server:1", 1).await;
    let first = server.channel();
    let second = server.channel();
    let trace = TraceId::default();
    for channel in [&first, &second, &first, &second] {
        let answer = tokio::time::timeout(TIMEOUT, echo(channel, &trace)).await;
        assert_eq!(answer.expect("an idle connection is in the way").unwrap().status(), 200);
        // Lets the client see that its other connection was closed.
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    drop((first, second));
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_connection_without_a_handshake_is_closed() {
    let server = TestServer::start(Arc::new(MemoryNet::default()), "server:1", 8).await;
    let mut silent = server.net.connect("server:1").await.unwrap();
    let mut received = Vec::new();
    let closed = tokio::time::timeout(2 * HANDSHAKE_TIMEOUT, silent.read_to_end(&mut received));
    closed.await.expect("the connection stays open").unwrap();
    server.stop().await;
}
