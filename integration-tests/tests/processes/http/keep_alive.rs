//! Tests persistent HTTP connections and their limits, in virtual time.

use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::http::{CONNECTIONS_MAX, Endpoints, Health, Pages};
use doldam_runtime::net::memory::MemoryNet;
use doldam_runtime::net::{BoxStream, Net};
use doldam_runtime::tasks::BackgroundTasks;
use futures::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

const ADDRESS: &str = "server:1";
const PROBE: &str = "GET /livez HTTP/1.1\r\nHost: server\r\n\r\n";
/// A delay that is shorter than the server's idle timeout.
const SOON: Duration = Duration::from_secs(2);

async fn start() -> (MemoryNet, BackgroundTasks) {
    let health = Box::new(|| Health::new(true));
    let pages = Pages { title: String::new(), registry: Arc::default(), health, page: None };
    let (net, tasks) = (MemoryNet::default(), BackgroundTasks::default());
    let listener = net.bind(ADDRESS).await.unwrap();
    Endpoints::new(pages, None, None, &tasks).serve(listener.into(), None);
    (net, tasks)
}

/// Sends `request` and reads one JSON response. Returns `None` if the connection is closed.
async fn exchange(stream: &mut BoxStream, request: &str) -> Option<String> {
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut response = String::new();
    while !response.ends_with('}') {
        response.push(stream.read_u8().await.ok()?.into());
    }
    Some(response)
}

#[tokio::test(start_paused = true)]
async fn a_connection_serves_many_requests_and_closes_when_idle() {
    let (net, _tasks) = start().await;
    let mut stream = net.connect(ADDRESS).await.unwrap();
    for _ in 0..10 {
        assert!(exchange(&mut stream, PROBE).await.unwrap().starts_with("HTTP/1.1 200"));
        tokio::time::sleep(SOON).await;
    }
    let closed = timeout(3 * SOON, stream.read_to_end(&mut Vec::new())).await;
    assert_eq!(closed.expect("the idle connection stays open").unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_unread_body_closes_the_connection_and_is_not_parsed_as_a_request() {
    let (net, _tasks) = start().await;
    let mut stream = net.connect(ADDRESS).await.unwrap();
    let head = format!("GET /livez HTTP/1.1\r\nContent-Length: {}\r\n\r\n", PROBE.len());
    let response = exchange(&mut stream, &head).await.unwrap();
    assert!(response.contains("connection: close"), "{response}");
    assert_eq!(exchange(&mut stream, PROBE).await, None);
}

#[tokio::test(start_paused = true)]
async fn idle_connections_make_way_for_a_monitor() {
    let (net, _tasks) = start().await;
    let mut idle = Vec::new();
    for _ in 0..CONNECTIONS_MAX {
        let mut stream = net.connect(ADDRESS).await.unwrap();
        exchange(&mut stream, PROBE).await.unwrap();
        idle.push(stream);
    }
    let mut monitor = net.connect(ADDRESS).await.unwrap();
    timeout(SOON, exchange(&mut monitor, PROBE)).await.expect("the monitor waits").unwrap();
    let closed = timeout(SOON, idle[0].read_to_end(&mut Vec::new())).await;
    assert_eq!(closed.expect("the limit is exceeded").unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn busy_connections_make_way_for_a_monitor() {
    let (net, _tasks) = start().await;
    let mut streams = Vec::new();
    for _ in 0..CONNECTIONS_MAX {
        streams.push(net.connect(ADDRESS).await.unwrap());
    }
    // Keep all connections busy, so that none is idle long enough to be evicted.
    let busy = join_all(streams.into_iter().map(async |mut stream| {
        for _ in 0..100 {
            if exchange(&mut stream, PROBE).await.is_none() {
                break;
            }
            tokio::time::sleep(SOON / 20).await;
        }
    }));
    let monitor = async {
        let mut stream = net.connect(ADDRESS).await.unwrap();
        timeout(SOON, exchange(&mut stream, PROBE)).await
    };
    let (_, response) = tokio::join!(busy, monitor);
    assert!(response.expect("the monitor waits").unwrap().starts_with("HTTP/1.1 200"));
}
