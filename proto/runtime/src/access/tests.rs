//! Tests of the access rule, on real loopback sockets.

use std::net::{Shutdown, TcpListener, TcpStream};

use tokio::io::AsyncReadExt;

use super::*;
use crate::net::{Ends, Net, RealNet};

struct PlainText;

impl Protocols for PlainText {
    fn refuse(&self, stream: BoxStream, _first_byte: u8) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(respond_and_linger(stream, REFUSAL.as_bytes()))
    }
}

async fn guard(access: &Access, address: &str) -> io::Result<Box<dyn Listener>> {
    access.guard(RealNet.bind(address).await.unwrap(), PlainText)
}

/// A listener whose peers have no known owner, like those on other machines.
struct Remote(Box<dyn Listener>);
struct RemotePeer(Box<dyn Incoming>);

impl Listener for Remote {
    fn local_addr(&self) -> io::Result<String> {
        self.0.local_addr()
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Incoming>>> {
        Box::pin(async { Ok(Box::new(RemotePeer(self.0.accept().await?)) as Box<dyn Incoming>) })
    }
}

impl Incoming for RemotePeer {
    fn peer(&self) -> String {
        self.0.peer()
    }

    fn first_byte(&mut self) -> BoxFuture<'_, Option<u8>> {
        self.0.first_byte()
    }

    fn greet(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.greet(bytes)
    }

    fn register(self: Box<Self>) -> io::Result<BoxStream> {
        self.0.register()
    }
}

/// Returns whether `listener` accepts a connection that starts with `first_byte`. If not, it must be told why.
async fn is_admitted(listener: &dyn Listener, first_byte: u8) -> bool {
    let mut client = RealNet.connect(&listener.local_addr().unwrap()).await.unwrap();
    client.write_all(&[first_byte]).await.unwrap();
    let mut response = [0; REFUSAL.len()];
    tokio::select! {
        accepted = listener.accept() => return accepted.is_ok(),
        read = client.read_exact(&mut response) => read.unwrap(),
    };
    assert_eq!(response, REFUSAL.as_bytes());
    false
}

#[tokio::test]
async fn only_a_secured_or_insecure_server_listens_beyond_loopback() {
    let refusal = guard(&Access::fixed(false, false), "0.0.0.0:0").await.err().unwrap();
    assert!(matches!(refusal.downcast(), Ok(AccessError::BeyondLoopback)));
    let permissive = Access::new(false, || Mode::Permissive);
    for access in [Access::fixed(true, false), Access::fixed(false, true), permissive] {
        guard(&access, "0.0.0.0:0").await.unwrap();
    }
}

#[tokio::test]
async fn the_own_account_is_admitted_at_every_kind_of_loopback_address() {
    let has_ipv6 = TcpListener::bind("[::1]:0").is_ok();
    for address in ["127.0.0.1:0", "127.0.0.7:0", "localhost:0", "[::1]:0", "[::ffff:127.0.0.1]:0"]
    {
        if has_ipv6 || !address.starts_with('[') {
            let listener = guard(&Access::fixed(false, false), address).await.unwrap();
            assert!(is_admitted(listener.as_ref(), b'G').await, "{address}");
        }
    }
}

#[tokio::test]
async fn an_outsider_is_admitted_only_where_it_needs_credentials() {
    let mode = Arc::new(parking_lot::Mutex::new(Mode::Open));
    let current = Arc::clone(&mode);
    let remote = Box::new(Remote(RealNet.bind("127.0.0.1:0").await.unwrap()));
    let listener = Access::new(false, move || *current.lock()).guard(remote, PlainText).unwrap();
    for (next, plain, tls) in
        [(Mode::Open, false, false), (Mode::Permissive, false, true), (Mode::Required, true, true)]
    {
        *mode.lock() = next;
        assert_eq!(is_admitted(listener.as_ref(), b'G').await, plain, "{next:?}");
        assert_eq!(is_admitted(listener.as_ref(), TLS_FIRST_BYTE).await, tls, "{next:?}");
    }
}

#[test]
fn only_an_open_connection_has_an_owner() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let local = listener.local_addr().unwrap();
    let owners = SocketOwners::open(local).unwrap();
    let client = TcpStream::connect(local).unwrap();
    let (_accepted, peer) = listener.accept().unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    let account = rustix::process::geteuid().as_raw();
    assert_eq!(owners.of_peer(Ends { local, peer }).unwrap(), Some(account));
    drop(client);
    assert_eq!(owners.of_peer(Ends { local, peer }).unwrap(), None, "closed");

    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let peer = other.local_addr().unwrap();
    assert_eq!(owners.of_peer(Ends { local, peer }).unwrap(), None, "a listener at that port");
}
