//! An HTTP load generator. Each client has its own persistent connection, and sends one request at a time.
//!
//! ```text
//! cargo run --release -p doldam-integration-tests --no-default-features --example http_load -- \
//!     --server 127.0.0.1:8888 --path /folder/ --clients 16 --calls 4000 put
//! ```
//! Request number N uses the path with N appended. Any response with a status outside 200 to 299 fails the run. The
//! result is printed as one JSON object. The tool uses threads and blocking sockets: anything simpler would not
//! saturate a server, and anything heavier would compete with it for cores.

#![expect(clippy::print_stdout, reason = "its output")]

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use doldam_runtime::Seams;
use doldam_runtime::clock::Clock;
use serde::Serialize;

/// Timeout for a response.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum size of a response's status line and headers.
const HEAD_MAX: u64 = 64 << 10;

/// Put load on an HTTP server.
#[derive(Debug, Parser)]
struct Arguments {
    /// HTTP method of each request.
    method: Method,
    /// Address of the server.
    #[arg(long)]
    server: String,
    /// Prefix of every request path.
    #[arg(long, default_value = "/")]
    path: String,
    /// Suffix that follows the request number in every path, such as `?replication=002`.
    #[arg(long, default_value = "")]
    query: String,
    /// Number of connections, each with one request in flight.
    #[arg(long, default_value_t = 16)]
    clients: u64,
    /// Total number of requests from all clients.
    #[arg(long, default_value_t = 4_000)]
    calls: u64,
    /// Number of distinct paths to cycle through, if fewer than the requests.
    #[arg(long)]
    paths: Option<u64>,
    /// Stop starting requests after this many seconds.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Bytes that a `put` sends, and that a `get` must return.
    #[arg(long, default_value_t = 4096)]
    bytes: usize,
}

/// The HTTP method of the requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Method {
    Put,
    Get,
    Head,
}

/// The measured throughput and latency.
#[derive(Debug, Serialize)]
struct Report {
    /// The number of completed requests.
    calls: u64,
    /// Requests per second, summed over all clients.
    per_second: f64,
    /// The median latency in milliseconds.
    p50_ms: f64,
    /// The 99th percentile latency in milliseconds.
    p99_ms: f64,
}

fn main() -> io::Result<()> {
    let arguments = Arguments::parse();
    let Seams { clock, random, .. } = Seams::system();
    let mut body = vec![0; arguments.bytes];
    random.fill(&mut body);
    let load = Load { arguments, clock, body, next: AtomicU64::new(0) };
    // Connect before the timing starts.
    let connections = (0..load.arguments.clients).map(|_| load.connect());
    let connections = connections.collect::<io::Result<Vec<_>>>()?;
    let began = load.clock.now();
    let mut latencies = thread::scope(|scope| {
        let clients = connections.into_iter().map(|to| scope.spawn(|| load.client(to, began)));
        let clients: Vec<_> = clients.collect();
        let ended = clients.into_iter().map(|client| {
            client.join().unwrap_or_else(|_| Err(io::Error::other("a client panicked")))
        });
        ended.collect::<io::Result<Vec<_>>>().map(|all| all.concat())
    })?;
    let secs = load.clock.now().saturating_sub(began).as_secs_f64();
    latencies.sort_unstable();
    let percentile = |percent: usize| {
        let place = latencies.len() * percent / 100;
        latencies.get(place).map_or(0.0, |took| took.as_secs_f64() * 1000.0)
    };
    let report = Report {
        calls: latencies.len() as u64,
        per_second: latencies.len() as f64 / secs,
        p50_ms: percentile(50),
        p99_ms: percentile(99),
    };
    println!("{}", serde_json::to_string(&report)?);
    Ok(())
}

/// The state shared by all client threads.
struct Load {
    arguments: Arguments,
    clock: Arc<dyn Clock>,
    body: Vec<u8>,
    next: AtomicU64,
}

impl Load {
    fn connect(&self) -> io::Result<TcpStream> {
        let stream = TcpStream::connect(&self.arguments.server)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        stream.set_write_timeout(Some(ANSWER_TIMEOUT))?;
        Ok(stream)
    }

    /// Sends requests until the total count or the time limit is reached, and returns the latency of each.
    fn client(&self, stream: TcpStream, began: Duration) -> io::Result<Vec<Duration>> {
        let (mut to, mut from) = (stream.try_clone()?, BufReader::new(stream));
        let end = began + Duration::from_secs(self.arguments.seconds);
        let mut request = Vec::new();
        let mut answer = Vec::new();
        let mut latencies = Vec::new();
        loop {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let start = self.clock.now();
            if number >= self.arguments.calls || start > end {
                return Ok(latencies);
            }
            self.write_request(number, &mut request)?;
            to.write_all(&request)?;
            self.read_answer(&mut from, &mut answer)?;
            latencies.push(self.clock.now().saturating_sub(start));
        }
    }

    fn write_request(&self, number: u64, request: &mut Vec<u8>) -> io::Result<()> {
        let Arguments { method, server, path, query, paths, .. } = &self.arguments;
        let number = number % paths.unwrap_or(u64::MAX).max(1);
        request.clear();
        let (method, body): (_, &[u8]) = match method {
            Method::Put => ("PUT", &self.body),
            Method::Get => ("GET", &[]),
            Method::Head => ("HEAD", &[]),
        };
        write!(request, "{method} {path}{number}{query} HTTP/1.1\r\nHost: {server}\r\n")?;
        write!(request, "Content-Length: {}\r\n\r\n", body.len())?;
        request.extend_from_slice(body);
        Ok(())
    }

    /// Reads and checks a complete response, so that the connection is positioned at the next one.
    fn read_answer(&self, from: &mut BufReader<TcpStream>, answer: &mut Vec<u8>) -> io::Result<()> {
        let mut line = String::new();
        let mut head = from.by_ref().take(HEAD_MAX);
        head.read_line(&mut line)?;
        if !line.split_whitespace().nth(1).is_some_and(|status| status.starts_with('2')) {
            return Err(io::Error::other(format!("the server answered {line:?}")));
        }
        let mut length = None;
        loop {
            line.clear();
            if head.read_line(&mut line)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let Some((name, value)) = line.split_once(':') else { break };
            if name.eq_ignore_ascii_case("content-length") {
                length = value.trim().parse().ok();
            }
        }
        if self.arguments.method == Method::Head {
            return Ok(());
        }
        let length: usize = length.ok_or_else(|| io::Error::other("an answer without length"))?;
        if self.arguments.method == Method::Get && length != self.arguments.bytes {
            return Err(io::Error::other(format!("an answer of {length} bytes")));
        }
        answer.resize(length, 0);
        from.read_exact(answer)
    }
}
