//! The network interface. All connections are made through this module.
//!
//! A stream is bound to the I/O reactor of one Tokio runtime, so accepting a connection has two steps. The accept loop
//! takes an [`Incoming`] and hands it to the runtime that will serve it. That runtime then calls
//! [`register`](Incoming::register).

#[cfg(test)]
pub(crate) mod held_port;
#[cfg(any(test, feature = "conformance"))]
pub mod memory;
mod sender;
mod staggered;

use std::future::Future;
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use doldam_proto::id::NodeId;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use self::sender::Half;
pub use self::sender::Sender;

/// A boxed future that may move between threads.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
/// A boxed connection of any kind, such as TCP, TLS or in-memory.
pub type BoxStream = Box<dyn ByteStream>;
/// The read half of a connection.
pub type BoxReadHalf = Box<dyn AsyncRead + Send + Unpin>;
/// The write half of a connection.
pub type BoxWriteHalf = Box<dyn AsyncWrite + Send + Unpin>;

/// A connection that carries an ordered byte stream in each direction.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {
    /// Splits the stream into halves that can be used concurrently. Implementations should avoid a lock where possible,
    /// as TCP does.
    fn into_halves(self: Box<Self>) -> (BoxReadHalf, BoxWriteHalf);

    /// Like [`into_halves`](Self::into_halves), with a write half that may be able to send files.
    fn into_reader_and_sender(self: Box<Self>) -> (BoxReadHalf, Sender) {
        let (read, write) = self.into_halves();
        (read, Sender(Half::Other(write)))
    }

    /// Binds the stream to the current runtime, which from then on waits for its socket.
    ///
    /// # Errors
    /// Fails without changing the stream if the operating system refuses the registration.
    fn rebind(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Returns whether the stream runs in virtual time. Protocols on such a stream must not depend on the real clock.
    fn is_simulated(&self) -> bool {
        false
    }
}

impl ByteStream for TcpStream {
    fn into_halves(self: Box<Self>) -> (BoxReadHalf, BoxWriteHalf) {
        let (read, write) = (*self).into_split();
        (Box::new(read), Box::new(write))
    }

    fn into_reader_and_sender(self: Box<Self>) -> (BoxReadHalf, Sender) {
        let (read, write) = (*self).into_split();
        (Box::new(read), Sender(Half::Tcp(write)))
    }

    fn rebind(&mut self) -> io::Result<()> {
        *self = Self::from_std(SockRef::from(&*self).try_clone()?.into())?;
        Ok(())
    }
}

impl ByteStream for tokio::io::DuplexStream {
    fn into_halves(self: Box<Self>) -> (BoxReadHalf, BoxWriteHalf) {
        split_with_lock(*self)
    }
}

/// Implements [`into_halves`](ByteStream::into_halves) with a lock, for streams without a native split, such as
/// simulated ones.
pub fn split_with_lock<S: AsyncRead + AsyncWrite + Send + 'static>(
    stream: S,
) -> (BoxReadHalf, BoxWriteHalf) {
    let (read, write) = tokio::io::split(stream);
    (Box::new(read), Box::new(write))
}

/// A real or simulated network, which opens outgoing connections and listeners.
pub trait Net: Send + Sync + 'static {
    /// Connects to `address` (`HOST:PORT`). The stream is bound to the current runtime. The caller must apply a
    /// timeout.
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<BoxStream>>;

    /// Like [`connect`](Self::connect), for a datanode. A secured network verifies that the peer is a datanode, and
    /// that it is `node` if one is given.
    fn connect_datanode<'a>(
        &'a self,
        address: &'a str,
        _node: Option<NodeId>,
    ) -> BoxFuture<'a, io::Result<BoxStream>> {
        self.connect(address)
    }

    /// Listens at `address`. Port 0 selects any free port.
    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;

    /// Resolves `address` to a list of `IP:PORT` addresses, in the order in which they are tried. The caller must apply
    /// a timeout.
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(async move { Ok(vec![address.to_owned()]) })
    }

    /// Returns the names by which others may know this machine: its host name, and its source IP address on the route
    /// to `peer` (`HOST:PORT`). Sends nothing to the peer, and omits a name that cannot be determined. The caller must
    /// apply a timeout.
    fn local_names<'a>(&'a self, _peer: &'a str) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async { Vec::new() })
    }
}

/// A listening socket, which is closed when it is dropped.
pub trait Listener: Send + Sync + 'static {
    /// Returns the listening address as `HOST:PORT`, with the port that was actually bound.
    ///
    /// # Errors
    /// Fails if the operating system cannot report the address.
    fn local_addr(&self) -> io::Result<String>;

    /// Waits for the next connection. Cancel-safe. An error affects only one connection, and the listener remains
    /// usable.
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Incoming>>>;

    /// Returns whether this listener exists only within the process, so that no other program can connect.
    fn is_simulated(&self) -> bool {
        false
    }
}

/// The two addresses of a TCP connection.
#[derive(Debug, Clone, Copy)]
pub struct Ends {
    /// The address of this process.
    pub local: SocketAddr,
    /// The address of its peer.
    pub peer: SocketAddr,
}

/// A connection that was accepted and can still move to another runtime.
pub trait Incoming: Send {
    /// Returns the peer's address as `HOST:PORT`.
    fn peer(&self) -> String;

    /// Returns the addresses of a real connection, unless it has been reset.
    fn ends(&self) -> Option<Ends> {
        None
    }

    /// Waits for the peer's first byte without consuming it, so that protocols can share a port. Returns `None` if the
    /// connection has ended or this network cannot tell. Cancel-safe.
    fn first_byte(&mut self) -> BoxFuture<'_, Option<u8>> {
        Box::pin(async { None })
    }

    /// Sends a few initial bytes to the peer without blocking, so they must fit in the socket buffer. The peer thus
    /// gets a response even while the runtime that will serve the connection is stalled.
    ///
    /// # Errors
    /// Fails if the peer has disconnected or the buffer is full.
    fn greet(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Limits the written bytes that wait in the kernel to be sent, where the system supports that. Bytes in flight do
    /// not count.
    fn limit_unsent(&self, _bytes: u32) {}

    /// Binds the connection to the current runtime, and returns its stream.
    ///
    /// # Errors
    /// Fails if the operating system refuses the registration, or there is no current runtime.
    fn register(self: Box<Self>) -> io::Result<BoxStream>;
}

/// Writes `bytes` without blocking. Implements [`greet`](Incoming::greet) for streams that need no reactor.
///
/// # Errors
/// Fails if the peer has disconnected, or with `WouldBlock` if the bytes do not all fit.
pub fn write_at_once(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    let mut context = Context::from_waker(Waker::noop());
    match Pin::new(stream).poll_write(&mut context, bytes) {
        Poll::Ready(Ok(written)) if written == bytes.len() => Ok(()),
        Poll::Ready(Err(error)) => Err(error),
        Poll::Ready(Ok(_)) | Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}

/// The real TCP network. Nagle's algorithm is disabled, because every write is a whole message or frame.
///
/// While no data is in flight, TCP keepalive detects within seconds that the peer's machine or link is down. That also
/// helps a caller that waits for a slow response, such as one that needs disk I/O. A peer whose process is only paused
/// is not detected, because its kernel still answers the probes. `TCP_USER_TIMEOUT` would also detect a dead peer while
/// data is in flight. It is not used, because it would also close connections to peers that read nothing for that long,
/// such as a paused reader or a datanode with a slow disk.
#[derive(Debug, Default, Clone, Copy)]
pub struct RealNet;

/// The idle time before the first TCP keepalive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(2);
/// The time between TCP keepalive probes.
const KEEPALIVE_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The number of unanswered keepalive probes after which the connection is considered broken.
const KEEPALIVE_PROBES: u32 = 2;

fn set_up(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let questions = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_PROBE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    SockRef::from(stream).set_tcp_keepalive(&questions)
}

impl Net for RealNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        Box::pin(async move {
            let addresses = tokio::net::lookup_host(address).await?.collect();
            let stream = staggered::connect_any(addresses, TcpStream::connect).await?;
            set_up(&stream)?;
            Ok(Box::new(stream) as BoxStream)
        })
    }

    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            // Tokio sets `SO_REUSEADDR`, so a restarted server can bind its port again immediately.
            let listener = TcpListener::bind(address).await?;
            Ok(Box::new(RealListener { listener }) as Box<dyn Listener>)
        })
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(async move {
            let found = tokio::net::lookup_host(address).await?;
            Ok(found.map(|address| address.to_string()).collect())
        })
    }

    fn local_names<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async move {
            let name = host_name();
            // Keep only a usable host name. For example, `localhost` does not identify a machine.
            let mut names = vec![name];
            names.retain(|name| !name.is_empty() && name != "localhost" && !name.contains(','));
            names.extend(address_towards(peer).await.ok().map(|address| address.to_string()));
            names
        })
    }
}

/// Returns the name of this machine.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns the source IP address that the operating system would use to reach `peer`. Connecting a UDP socket selects
/// that address without sending anything.
async fn address_towards(peer: &str) -> io::Result<IpAddr> {
    let addresses = tokio::net::lookup_host(peer).await?.collect();
    staggered::connect_any(addresses, source_address).await
}

async fn source_address(peer: SocketAddr) -> io::Result<IpAddr> {
    let any: IpAddr = match peer {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(peer).await?;
    Ok(socket.local_addr()?.ip())
}

struct RealListener {
    listener: TcpListener,
}

impl Listener for RealListener {
    fn local_addr(&self) -> io::Result<String> {
        Ok(self.listener.local_addr()?.to_string())
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Incoming>>> {
        Box::pin(async move {
            let (stream, peer) = self.listener.accept().await?;
            set_up(&stream)?;
            Ok(Box::new(RealIncoming { stream, peer: peer.to_string() }) as Box<dyn Incoming>)
        })
    }
}

struct RealIncoming {
    /// The socket, still registered with the runtime that accepted it.
    stream: TcpStream,
    peer: String,
}

impl Incoming for RealIncoming {
    fn peer(&self) -> String {
        self.peer.clone()
    }

    fn ends(&self) -> Option<Ends> {
        Some(Ends { local: self.stream.local_addr().ok()?, peer: self.stream.peer_addr().ok()? })
    }

    fn first_byte(&mut self) -> BoxFuture<'_, Option<u8>> {
        Box::pin(async move {
            let mut byte = [0];
            (self.stream.peek(&mut byte).await.ok()? == 1).then_some(byte[0])
        })
    }

    fn greet(&mut self, bytes: &[u8]) -> io::Result<()> {
        // Write to the socket directly, because Tokio may not have noticed yet that it is writable.
        (&*SockRef::from(&self.stream)).write_all(bytes)
    }

    #[cfg(target_os = "linux")]
    fn limit_unsent(&self, bytes: u32) {
        // The connection also works without the limit.
        _ = SockRef::from(&self.stream).set_tcp_notsent_lowat(bytes);
    }

    fn register(self: Box<Self>) -> io::Result<BoxStream> {
        Ok(Box::new(TcpStream::from_std(self.stream.into_std()?)?))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::held_port::HeldPort;
    use super::*;

    #[tokio::test]
    async fn a_connection_is_served_by_another_runtime_than_the_one_that_accepted_it() {
        let listener = RealNet.bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (client, incoming) = tokio::join!(RealNet.connect(&address), listener.accept());
        let (mut client, incoming) = (client.unwrap(), incoming.unwrap());
        assert!(incoming.peer().starts_with("127.0.0.1:"));

        let served = tokio::task::spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(async move {
                let (mut read, mut write) = incoming.register().unwrap().into_halves();
                let mut question = [0; 4];
                read.read_exact(&mut question).await.unwrap();
                write.write_all(&question).await.unwrap();
            });
        });
        client.write_all(b"ping").await.unwrap();
        let mut answer = Vec::new();
        client.read_to_end(&mut answer).await.unwrap();
        assert_eq!(answer, b"ping");
        served.await.unwrap();
    }

    #[test]
    fn a_rebound_stream_outlives_its_former_runtime() {
        let runtime =
            || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut stream = runtime().block_on(RealNet.connect(&address)).unwrap();
        listener.accept().unwrap().0.write_all(b"ping").unwrap();
        let mut received = Vec::new();
        runtime().block_on(async {
            stream.rebind().unwrap();
            stream.read_to_end(&mut received).await.unwrap();
        });
        assert_eq!(received, b"ping");
    }

    #[tokio::test]
    async fn local_names_include_the_source_address_used_to_reach_the_peer() {
        for (peer, address) in [("127.0.0.1:9", "127.0.0.1"), ("127.0.0.7:9", "127.0.0.1")] {
            let names = RealNet.local_names(peer).await;
            assert_eq!(names.last().unwrap(), address, "{names:?}");
            assert!(names.iter().all(|name| name != "localhost"), "{names:?}");
        }
        assert!(RealNet.local_names("no port").await.iter().all(|name| name != "127.0.0.1"));
    }

    #[tokio::test]
    async fn connecting_to_a_closed_port_is_refused() {
        let held = HeldPort::take();
        let refused = RealNet.connect(&held.address()).await.err().unwrap();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    }
}
