//! Tests of the HTTP endpoints over a real socket.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::connection::{IDLE_TIMEOUT, REQUEST_BYTES_MAX};
use super::*;
use crate::net::held_port::HeldPort;
use crate::net::memory::MemoryNet;
use crate::net::{BoxStream, Net, RealNet};

async fn ask(net: &dyn Net, address: &str, request: &str) -> String {
    let mut stream = net.connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

async fn get(address: &str, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    ask(&RealNet, address, &request).await
}

#[tokio::test]
async fn metrics_health_and_front_page_are_served_until_the_server_stops() {
    let (mut registry, requests) = (Registry::default(), Counter::<u64>::default());
    registry.register("requests", "Requests served", requests.clone());
    requests.inc_by(3);
    let well = Arc::new(AtomicBool::new(true));
    let health = Arc::clone(&well);
    let pages = Pages {
        title: "datanode <1>".to_owned(),
        registry: Arc::new(registry),
        health: Box::new(move || Health::new(health.load(Ordering::Relaxed)).with("blocks", 7)),
        page: Some(Box::new(|| "<p>seven blocks</p>".to_owned())),
    };
    let (tasks, port) = (BackgroundTasks::default(), HeldPort::take());
    let address = port.address();
    let listener = RealNet.bind(&address).await.unwrap();
    Endpoints::new(pages, None, None, &tasks).serve(listener.into(), None);

    let metrics = get(&address, "/metrics").await;
    assert!(metrics.starts_with("HTTP/1.1 200 OK"), "{metrics}");
    assert!(metrics.contains("\nrequests_total 3\n"), "{metrics}");
    let health = get(&address, "/health").await;
    assert!(health.starts_with("HTTP/1.1 200 OK"), "{health}");
    assert!(health.ends_with("{\"blocks\":7,\"status\":\"ok\"}"), "{health}");
    assert!(get(&address, "/readyz").await.starts_with("HTTP/1.1 200 OK"));
    well.store(false, Ordering::Relaxed);
    assert!(get(&address, "/readyz").await.starts_with("HTTP/1.1 503 "));
    assert!(get(&address, "/livez").await.starts_with("HTTP/1.1 200 OK"));
    let health = get(&address, "/healthz").await;
    assert!(health.starts_with("HTTP/1.1 503 "), "{health}");
    let front = get(&address, "/").await;
    assert!(front.contains("<h1>datanode &lt;1&gt;</h1>\n<p>seven blocks</p>"), "{front}");
    assert!(get(&address, "/etc/passwd").await.starts_with("HTTP/1.1 404 "));

    assert!(ask(&RealNet, &address, "what is this\r\n\r\n").await.starts_with("HTTP/1.1 400 "));
    let large = format!("GET / HTTP/1.1\r\nHost: {}\r\n\r\n", "x".repeat(2 * REQUEST_BYTES_MAX));
    assert!(!ask(&RealNet, &address, &large).await.starts_with("HTTP/1.1 200"));

    assert_eq!(tasks.shutdown(Duration::from_secs(5)).await, Ok(()));
    assert!(RealNet.connect(&address).await.is_err());
}

#[test]
fn html_special_characters_are_escaped() {
    assert_eq!(
        escape_html("<a href=\"x\">'&'</a>"),
        "&lt;a href=&quot;x&quot;&gt;&#39;&amp;&#39;&lt;/a&gt;"
    );
}

#[tokio::test(start_paused = true)]
async fn a_connection_with_an_incomplete_request_times_out() {
    let pages = Pages {
        title: String::new(),
        registry: Arc::default(),
        health: Box::new(Health::default),
        page: None,
    };
    let (tasks, net) = (BackgroundTasks::default(), MemoryNet::default());
    let listener = net.bind("server:1").await.unwrap();
    Endpoints::new(pages, None, None, &tasks).serve(listener.into(), None);
    let answer =
        tokio::time::timeout(2 * IDLE_TIMEOUT, ask(&net, "server:1", "GET / HTTP/1.1\r\n")).await;
    assert!(!answer.expect("it would wait for ever").contains("200 OK"));
    assert_eq!(tasks.shutdown(Duration::from_secs(5)).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn idle_connections_do_not_lock_out_a_monitor() {
    let health = Box::new(|| Health::new(true));
    let pages = Pages { title: String::new(), registry: Arc::default(), health, page: None };
    let (tasks, net) = (BackgroundTasks::default(), MemoryNet::default());
    let listener = net.bind("server:1").await.unwrap();
    Endpoints::new(pages, None, None, &tasks).serve(listener.into(), None);
    let mut silent = Vec::new();
    for _ in 0..CONNECTIONS_MAX + 10 {
        silent.push(net.connect("server:1").await.unwrap());
    }
    let asked = ask(&net, "server:1", "GET /livez HTTP/1.1\r\nConnection: close\r\n\r\n");
    let answer = tokio::time::timeout(IDLE_TIMEOUT / 2, asked).await;
    assert!(answer.expect("the monitor waits for a timeout").starts_with("HTTP/1.1 200 OK"));
    // The newest connection was not evicted. It times out although it never sent a byte.
    let (mut newest, mut received) = (silent.pop().unwrap(), Vec::new());
    let closed = tokio::time::timeout(2 * IDLE_TIMEOUT, newest.read_to_end(&mut received));
    closed.await.expect("the connection stays open").unwrap();
    assert_eq!(tasks.shutdown(Duration::from_secs(5)).await, Ok(()));
}

/// Starts a server that echoes request bodies at `server:1`, and has its metrics at `server:2`. It is never synced.
async fn start_echo(net: &MemoryNet) -> BackgroundTasks {
    let tasks = BackgroundTasks::default();
    let health = Box::new(|| Health::new(true));
    let pages = Pages { title: String::new(), registry: Arc::default(), health, page: None };
    let endpoints = Endpoints::new(pages, None, Some(Box::new(Health::default)), &tasks.child());
    endpoints.serve_metrics(net.bind("server:2").await.unwrap());
    let paths = axum::Router::new().fallback(|body: String| async move { body });
    let listeners =
        Listeners { http: Some(net.bind("server:1").await.unwrap()), ..Listeners::default() };
    endpoints.serve_gateway(
        listeners,
        Router { paths, registry: Arc::default() },
        Duration::from_hours(1),
    );
    tasks
}

async fn passes(net: &MemoryNet, path: &str) -> bool {
    let request = format!("GET {path} HTTP/1.1\r\nConnection: close\r\n\r\n");
    ask(net, "server:2", &request).await.starts_with("HTTP/1.1 200 ")
}

/// A request that lacks the only byte of its body.
const UNFINISHED: &[u8] = b"PUT / HTTP/1.1\r\nContent-Length: 1\r\n\r\n";

/// Sends the body of [`UNFINISHED`], and returns whether the response announces the end of the connection.
async fn finish(stream: &mut BoxStream) -> bool {
    stream.write_all(b"!").await.unwrap();
    let mut response = String::new();
    while !response.ends_with('!') {
        response.push(stream.read_u8().await.unwrap().into());
    }
    response.contains("connection: close")
}

#[tokio::test(start_paused = true)]
async fn only_the_synced_parameter_selects_the_stricter_check() {
    let net = MemoryNet::default();
    let _tasks = start_echo(&net).await;
    for (query, expected) in
        [("", true), ("?unsynced", true), ("?synced", false), ("?a&synced=", false)]
    {
        assert_eq!(passes(&net, &format!("/readyz{query}")).await, expected, "{query}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_draining_server_finishes_its_requests_and_stays_live() {
    let net = MemoryNet::default();
    let tasks = start_echo(&net).await;
    let mut upload = net.connect("server:1").await.unwrap();
    upload.write_all(UNFINISHED).await.unwrap();
    assert!(!tasks.drain(Duration::from_secs(20)).await);
    assert!(net.connect("server:1").await.is_err());
    assert!(passes(&net, "/livez").await);
    assert!(!passes(&net, "/readyz").await);
    assert!(finish(&mut upload).await);
    assert!(tasks.drain(Duration::from_millis(1)).await);
}

#[tokio::test(start_paused = true)]
async fn a_draining_server_closes_idle_connections_but_serves_a_busy_client_once_more() {
    let net = MemoryNet::default();
    let tasks = start_echo(&net).await;
    let _unused = net.connect("server:1").await.unwrap();
    let mut idle = net.connect("server:1").await.unwrap();
    let mut busy = net.connect("server:1").await.unwrap();
    for stream in [&mut idle, &mut busy] {
        tokio::time::advance(Duration::from_secs(2)).await;
        stream.write_all(UNFINISHED).await.unwrap();
        assert!(!finish(stream).await);
    }
    assert!(!tasks.drain(Duration::from_millis(100)).await);
    busy.write_all(UNFINISHED).await.unwrap();
    assert!(finish(&mut busy).await);
    assert!(tasks.drain(Duration::from_millis(1)).await);
}
