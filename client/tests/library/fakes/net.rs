//! The network of the fake cluster: a [`MemoryNet`] that counts connections and can ignore them.

use std::collections::BTreeSet;
use std::future::pending;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use doldam_runtime::Seams;
use doldam_runtime::net::memory::MemoryNet;
use doldam_runtime::net::{
    BoxFuture, BoxReadHalf, BoxStream, BoxWriteHalf, ByteStream, Listener, Net, split_with_lock,
};
use doldam_test_support::VirtualClock;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The buffer size of a connection in each direction.
const BUFFER_BYTES: usize = 256 << 10;

/// An isolated in-memory network. Datanode addresses must begin with `datanode`.
pub(crate) struct FakeNet {
    memory: MemoryNet,
    black_holes: Mutex<BTreeSet<String>>,
    to_datanodes: Arc<Open>,
}

/// The current and the peak number of open connections.
#[derive(Default)]
struct Open {
    now: AtomicUsize,
    most: AtomicUsize,
}

impl Default for FakeNet {
    fn default() -> Self {
        let memory = MemoryNet::with_buffer(BUFFER_BYTES);
        Self { memory, black_holes: Mutex::default(), to_datanodes: Arc::default() }
    }
}

impl FakeNet {
    /// Makes connection attempts to `address` hang instead of being accepted or refused.
    pub(crate) fn swallow(&self, address: &str) {
        self.black_holes.lock().insert(address.to_owned());
    }

    /// Returns the current and the peak number of connections to datanodes.
    pub(crate) fn to_datanodes(&self) -> (usize, usize) {
        let Open { now, most } = &*self.to_datanodes;
        (now.load(Ordering::SeqCst), most.load(Ordering::SeqCst))
    }
}

impl Net for FakeNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        Box::pin(async move {
            if self.black_holes.lock().contains(address) {
                pending::<()>().await;
            }
            let stream = self.memory.connect(address).await?;
            if !address.starts_with("datanode") {
                return Ok(stream);
            }
            let open = Arc::clone(&self.to_datanodes);
            let now = open.now.fetch_add(1, Ordering::SeqCst) + 1;
            open.most.fetch_max(now, Ordering::SeqCst);
            Ok(Box::new(Counted { stream, open }) as BoxStream)
        })
    }

    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.memory.bind(address)
    }
}

/// The client's end of a datanode connection, counted as open until it is dropped.
struct Counted {
    stream: BoxStream,
    open: Arc<Open>,
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.open.now.fetch_sub(1, Ordering::SeqCst);
    }
}

impl ByteStream for Counted {
    fn into_halves(self: Box<Self>) -> (BoxReadHalf, BoxWriteHalf) {
        split_with_lock(*self)
    }
}

impl AsyncRead for Counted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Counted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// Returns the clock and network for a client whose runtime has paused time.
pub(crate) fn virtual_seams(net: Arc<FakeNet>) -> Seams {
    Seams { clock: Arc::new(VirtualClock::default()), net, ..Seams::system() }
}
