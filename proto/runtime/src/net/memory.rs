//! An in-memory network for tests with a paused clock. Tokio advances that clock as soon as all tasks are idle, and
//! does not count data in flight between real sockets as activity.

use std::collections::BTreeMap;
use std::io;

use parking_lot::Mutex;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc;

use super::{BoxFuture, BoxStream, Incoming, Listener, Net, write_at_once};

/// The buffer size of a connection in each direction.
const BUFFER_BYTES: usize = 64 << 10;
/// The maximum number of connections that wait to be accepted.
const BACKLOG: usize = 64;

/// An isolated in-memory network.
#[derive(Debug)]
pub struct MemoryNet {
    buffer_bytes: usize,
    listeners: Mutex<BTreeMap<String, mpsc::Sender<MemoryIncoming>>>,
}

impl MemoryNet {
    /// Creates a network whose connections buffer `bytes` in each direction. The default is 64 KiB.
    pub fn with_buffer(bytes: usize) -> Self {
        Self { buffer_bytes: bytes, listeners: Mutex::default() }
    }
}

impl Default for MemoryNet {
    fn default() -> Self {
        Self::with_buffer(BUFFER_BYTES)
    }
}

impl Net for MemoryNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        let listener = self.listeners.lock().get(address).cloned();
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        Box::pin(async move {
            let (stream, other) = duplex(self.buffer_bytes);
            let sent = listener.ok_or_else(refused)?.send(MemoryIncoming { stream: other }).await;
            sent.map_err(|_closed| refused())?;
            Ok(Box::new(stream) as BoxStream)
        })
    }

    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        let (sender, waiting) = mpsc::channel(BACKLOG);
        self.listeners.lock().insert(address.to_owned(), sender);
        let listener = MemoryListener { address: address.to_owned(), waiting: waiting.into() };
        Box::pin(async move { Ok(Box::new(listener) as Box<dyn Listener>) })
    }
}

struct MemoryListener {
    address: String,
    waiting: tokio::sync::Mutex<mpsc::Receiver<MemoryIncoming>>,
}

impl Listener for MemoryListener {
    fn is_simulated(&self) -> bool {
        true
    }

    fn local_addr(&self) -> io::Result<String> {
        Ok(self.address.clone())
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Incoming>>> {
        Box::pin(async move {
            let incoming = self.waiting.lock().await.recv().await;
            let incoming = incoming.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected))?;
            Ok(Box::new(incoming) as Box<dyn Incoming>)
        })
    }
}

struct MemoryIncoming {
    stream: DuplexStream,
}

impl Incoming for MemoryIncoming {
    fn peer(&self) -> String {
        "memory:0".to_owned()
    }

    fn greet(&mut self, bytes: &[u8]) -> io::Result<()> {
        write_at_once(&mut self.stream, bytes)
    }

    fn register(self: Box<Self>) -> io::Result<BoxStream> {
        Ok(Box::new(self.stream))
    }
}
