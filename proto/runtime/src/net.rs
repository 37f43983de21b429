//! Connections: the only door to the network.
//!
//! A stream is bound to the reactor of the runtime that polls it, so accepting has two steps: the accept loop
//! takes an [`Incoming`] and hands it to whichever runtime is to serve it, and that one calls
//! [`register`](Incoming::register).

#[cfg(test)]
pub(crate) mod held_port;
#[cfg(any(test, feature = "conformance"))]
pub mod memory;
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

/// A boxed future that may move between threads.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
/// A connection of any kind.
pub type BoxStream = Box<dyn ByteStream>;
/// What is read from a connection.
pub type BoxReadHalf = Box<dyn AsyncRead + Send + Unpin>;
/// What is written to a connection.
pub type BoxWriteHalf = Box<dyn AsyncWrite + Send + Unpin>;

/// A connection: bytes in order each way.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {
    /// Two halves to be used side by side. Override where it needs no lock, as for TCP.
    fn into_halves(self: Box<Self>) -> (BoxReadHalf, BoxWriteHalf);
}

impl ByteStream for TcpStream {
    fn into_halves(self: Box<Self>) -> (BoxReadHalf, BoxWriteHalf) {
        let (read, write) = (*self).into_split();
        (Box::new(read), Box::new(write))
    }
}

impl ByteStream for tokio::io::DuplexStream {
    fn into_halves(self: Box<Self>) -> (BoxReadHalf, BoxWriteHalf) {
        split_with_lock(*self)
    }
}

/// [`into_halves`](ByteStream::into_halves) for streams that cannot do better, such as simulated ones.
pub fn split_with_lock<S: AsyncRead + AsyncWrite + Send + 'static>(
    stream: S,
) -> (BoxReadHalf, BoxWriteHalf) {
    let (read, write) = tokio::io::split(stream);
    (Box::new(read), Box::new(write))
}

/// Opens connections, and ports for others to connect to.
pub trait Net: Send + Sync + 'static {
    /// Connects to `address` (`HOST:PORT`), from and for the current runtime. The caller sets a deadline.
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<BoxStream>>;

    /// As [`connect`](Self::connect), to a datanode. A secured network verifies that the peer is one, and that it is
    /// `node` if that is given.
    fn connect_datanode<'a>(
        &'a self,
        address: &'a str,
        _node: Option<NodeId>,
    ) -> BoxFuture<'a, io::Result<BoxStream>> {
        self.connect(address)
    }

    /// Listens at `address`; port 0 takes any free one.
    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;

    /// What the host of `address` stands for, as `IP:PORT`, in the order in which they are tried. The caller sets a
    /// deadline.
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(async move { Ok(vec![address.to_owned()]) })
    }

    /// What others may call this machine: its name, and its address on the way to `peer` (`HOST:PORT`). Nothing is
    /// sent to the peer; what cannot be found out is left out. The caller sets a deadline.
    fn local_names<'a>(&'a self, _peer: &'a str) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async { Vec::new() })
    }
}

/// A port that others connect to; closed when dropped.
pub trait Listener: Send + Sync + 'static {
    /// Where it listens, `HOST:PORT` with the port that was really taken.
    ///
    /// # Errors
    /// If the system does not say.
    fn local_addr(&self) -> io::Result<String>;

    /// Waits for the next connection. Cancel-safe. An error concerns one connection, not the listener.
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Incoming>>>;
}

/// A connection that was accepted and can still move to another runtime.
pub trait Incoming: Send {
    /// Who connected, `HOST:PORT`.
    fn peer(&self) -> String;

    /// Waits for the peer's first byte without consuming it, so that protocols can share a port. Returns `None` if the
    /// connection has ended or this network cannot tell. Cancel-safe.
    fn first_byte(&mut self) -> BoxFuture<'_, Option<u8>> {
        Box::pin(async { None })
    }

    /// Sends the first bytes, few enough that there is room for them: so the peer hears of us also while the runtime
    /// that is to serve it is held up.
    ///
    /// # Errors
    /// If the peer is gone, or has no room.
    fn greet(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Binds it to the current runtime.
    ///
    /// # Errors
    /// If the system refuses, or there is no runtime here.
    fn register(self: Box<Self>) -> io::Result<BoxStream>;
}

/// [`greet`](Incoming::greet) over a stream that needs no reactor.
///
/// # Errors
/// As there.
pub fn write_at_once(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    let mut context = Context::from_waker(Waker::noop());
    match Pin::new(stream).poll_write(&mut context, bytes) {
        Poll::Ready(Ok(written)) if written == bytes.len() => Ok(()),
        Poll::Ready(Err(error)) => Err(error),
        Poll::Ready(Ok(_)) | Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}

/// TCP, without Nagle's delay: every write here is a whole message or frame.
///
/// A peer whose machine or wire is gone is noticed by the systems themselves within seconds while nothing is under way,
/// so also by who waits for an answer that may take long, such as that of a disk. One whose process only stands still
/// is not: its system goes on answering. (`TCP_USER_TIMEOUT`, which would notice it while bytes are under way too, also
/// ends connections to peers that read nothing for as long, such as a reader that pauses or a node whose disk is slow.)
#[derive(Debug, Default, Clone, Copy)]
pub struct RealNet;

/// Quiet time after which the other side's system is asked whether it is there.
const PEER_ASKED_AFTER: Duration = Duration::from_secs(2);
/// Time between two such questions.
const PEER_ASKED_EVERY: Duration = Duration::from_secs(1);
/// Questions without an answer after which the connection counts as broken.
const PEER_ASKED_TIMES: u32 = 2;

fn set_up(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let questions = TcpKeepalive::new()
        .with_time(PEER_ASKED_AFTER)
        .with_interval(PEER_ASKED_EVERY)
        .with_retries(PEER_ASKED_TIMES);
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
            // SO_REUSEADDR is set by tokio: a restarted server gets its port back at once.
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
            let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
            // The name of every machine's own loopback is nobody's name.
            let mut names = vec![name];
            names.retain(|name| !name.is_empty() && name != "localhost" && !name.contains(','));
            names.extend(address_towards(peer).await.ok().map(|address| address.to_string()));
            names
        })
    }
}

/// The address the system would use towards `peer`: connecting a datagram socket chooses it and sends nothing.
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
    /// Registered with the runtime that accepted it.
    stream: TcpStream,
    peer: String,
}

impl Incoming for RealIncoming {
    fn peer(&self) -> String {
        self.peer.clone()
    }

    fn first_byte(&mut self) -> BoxFuture<'_, Option<u8>> {
        Box::pin(async move {
            let mut byte = [0];
            (self.stream.peek(&mut byte).await.ok()? == 1).then_some(byte[0])
        })
    }

    fn greet(&mut self, bytes: &[u8]) -> io::Result<()> {
        // Not through the runtime, which may not have noticed yet that the socket is writable.
        (&*SockRef::from(&self.stream)).write_all(bytes)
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

    #[tokio::test]
    async fn this_machine_is_called_by_the_address_it_uses_towards_the_peer() {
        for (peer, address) in [("127.0.0.1:9", "127.0.0.1"), ("127.0.0.7:9", "127.0.0.1")] {
            let names = RealNet.local_names(peer).await;
            assert_eq!(names.last().unwrap(), address, "{names:?}");
            assert!(names.iter().all(|name| name != "localhost"), "{names:?}");
        }
        assert!(RealNet.local_names("no port").await.iter().all(|name| name != "127.0.0.1"));
    }

    #[tokio::test]
    async fn nobody_listening_is_an_error_and_not_a_wait() {
        let held = HeldPort::take();
        let refused = RealNet.connect(&held.address()).await.err().unwrap();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    }
}
