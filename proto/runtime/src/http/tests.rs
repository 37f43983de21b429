//! Tests of the HTTP endpoints over a real socket.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::connection::{IDLE_TIMEOUT, REQUEST_BYTES_MAX};
use super::*;
use crate::net::held_port::HeldPort;
use crate::net::memory::MemoryNet;
use crate::net::{Net, RealNet};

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
    serve(RealNet.bind(&address).await.unwrap(), pages, &tasks);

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
    serve(net.bind("server:1").await.unwrap(), pages, &tasks);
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
    serve(net.bind("server:1").await.unwrap(), pages, &tasks);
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
