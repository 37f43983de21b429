//! A TCP proxy that simulates a slow or stalled network link, and needs no privileges.

use std::net::TcpListener as StdListener;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use doldam_runtime::tasks::spawn_detached;
use rustix::net::sockopt::set_socket_recv_buffer_size;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The maximum number of chunks in transit in one direction. Each has at most [`PIECE_BYTES`] bytes.
const PIECES_MAX: usize = 1024;
const PIECE_BYTES: usize = 16 << 10;
/// The socket receive buffer of a bandwidth-limited relay. A larger buffer could absorb a writer's whole send window,
/// and the writer would then not notice the limit.
const THROTTLED_BUFFER_BYTES: usize = 256 << 10;

/// The properties of the simulated link. They apply to each direction of each connection separately.
#[derive(Debug, Clone, Copy)]
struct Wire {
    /// The latency added to every byte.
    delay: Duration,
    /// The bandwidth limit, or `None` for no limit.
    bytes_per_sec: Option<u64>,
}

/// A TCP proxy that can delay, throttle or stall the traffic to one target.
#[derive(Debug)]
pub struct Relay {
    address: String,
    silent: Arc<watch::Sender<bool>>,
    task: JoinHandle<()>,
}

impl Relay {
    /// Starts a relay to `target` that adds `delay` in each direction.
    pub fn start(target: &str, delay: Duration) -> Self {
        let listener = StdListener::bind("127.0.0.1:0").unwrap();
        Self::over(listener, target, Wire { delay, bytes_per_sec: None })
    }

    /// Starts a relay to `target` that limits each direction of each connection to `bytes_per_sec`. It listens on
    /// 127.0.0.2, so `target` appears to be on a different host from all other servers.
    pub fn start_throttled(target: &str, bytes_per_sec: u64) -> Self {
        let listener = StdListener::bind("127.0.0.2:0").unwrap();
        set_socket_recv_buffer_size(&listener, THROTTLED_BUFFER_BYTES).unwrap();
        let bytes_per_sec = Some(bytes_per_sec);
        Self::over(listener, target, Wire { delay: Duration::ZERO, bytes_per_sec })
    }

    fn over(listener: StdListener, target: &str, wire: Wire) -> Self {
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let silent = Arc::new(watch::Sender::new(false));
        let serve = serve(listener, target.to_owned(), wire, Arc::clone(&silent));
        Self { address, silent, task: spawn_detached("relay", serve) }
    }

    /// Returns `HOST:PORT` on which the relay listens.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Stops forwarding data in both directions, without closing any connection.
    pub fn silence(&self) {
        self.silent.send_replace(true);
    }

    /// Resumes forwarding, starting with the data that was held back.
    pub fn resume(&self) {
        self.silent.send_replace(false);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(
    listener: StdListener,
    target: String,
    wire: Wire,
    silent: Arc<watch::Sender<bool>>,
) {
    let listener = TcpListener::from_std(listener).unwrap();
    while let Ok((near, _)) = listener.accept().await {
        let Ok(far) = TcpStream::connect(&target).await else { continue };
        for stream in [&near, &far] {
            stream.set_nodelay(true).unwrap();
        }
        let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
        spawn_detached("relay", pass(near_in, far_out, wire, silent.subscribe()));
        spawn_detached("relay", pass(far_in, near_out, wire, silent.subscribe()));
    }
}

/// Forwards one direction of one connection until either end closes it.
async fn pass(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    wire: Wire,
    mut silent: watch::Receiver<bool>,
) {
    let (sender, mut receiver) = mpsc::channel::<(Instant, BytesMut)>(PIECES_MAX);
    let take = async move {
        loop {
            let mut piece = BytesMut::with_capacity(PIECE_BYTES);
            let Ok(count @ 1..) = from.read_buf(&mut piece).await else { return };
            if let Some(bytes_per_sec) = wire.bytes_per_sec {
                let nanos = count as u64 * 1_000_000_000 / bytes_per_sec;
                tokio::time::sleep(Duration::from_nanos(nanos)).await;
            }
            if sender.send((Instant::now() + wire.delay, piece)).await.is_err() {
                return;
            }
        }
    };
    let give = async move {
        while let Some((due, piece)) = receiver.recv().await {
            tokio::time::sleep_until(due).await;
            let speaks = silent.wait_for(|silent| !silent).await.is_ok();
            if !speaks || to.write_all(&piece).await.is_err() {
                return;
            }
        }
        let _ = to.shutdown().await;
    };
    tokio::join!(take, give);
}
