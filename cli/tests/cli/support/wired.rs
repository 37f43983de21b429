//! A cluster whose datanode is behind a TCP proxy that can pause after a given number of bytes. This lets tests
//! interrupt a transfer midway, however fast the machine is.

use std::process::{Child, Command, Stdio};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use doldam_runtime::tasks::spawn_detached;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Finished, Home, Server, finish};

/// The maximum number of bytes that the proxy forwards in one write.
const PIECE_BYTES: usize = 16 << 10;

/// The number of bytes that the proxy may still forward in one direction.
type ByteBudget = watch::Sender<usize>;

/// A namenode, and a datanode that clients reach only through the proxy.
pub(crate) struct Wired {
    _servers: [Server; 2],
    /// `HOST:PORT` of the namenode.
    pub(crate) address: String,
    /// The directory for local files.
    pub(crate) home: Home,
    /// The remaining byte budgets for traffic to and from the datanode, in that order.
    room: [ByteBudget; 2],
    runtime: Runtime,
}

impl Wired {
    /// Starts the cluster in `home`. The proxy initially forwards without limit.
    pub(crate) fn start(home: Home) -> Self {
        let runtime = Runtime::new().unwrap();
        let room = [(); 2].map(|()| watch::Sender::new(usize::MAX));
        let target = Arc::new(OnceLock::new());
        let wire = runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap().to_string();
            drop(spawn_detached("wire", serve(listener, Arc::clone(&target), room.clone())));
            address
        });
        let listen = ["--listen", "127.0.0.1:0"];
        let namenode = Server::start(&home, &[&["namenode", "--dir", "nn"], &listen[..]].concat());
        let others = ["--namenode", &namenode.address, "--advertise", &wire];
        let start = [&["datanode", "--dir", "dn"], &listen[..], &others[..]].concat();
        let datanode = Server::start(&home, &start);
        target.set(datanode.address.clone()).unwrap();
        home.wait_until_live(&namenode.address, 1);
        let address = namenode.address.clone();
        Self { _servers: [datanode, namenode], address, home, room, runtime }
    }

    fn command(&self) -> Command {
        let mut command = self.home.command();
        command.env("DOLDAM_NAMENODE", &self.address);
        command
    }

    /// Runs a command against this cluster.
    pub(crate) fn run(&self, arguments: &[&str]) -> Finished {
        finish(self.command().args(arguments), b"")
    }

    /// Starts a transfer command and waits until the proxy has forwarded `bytes` bytes in one direction. The transfer
    /// then stays paused until [`let_through`](Self::let_through) is called.
    pub(crate) fn begin(&self, arguments: &[&str], bytes: usize) -> Child {
        self.set_room(bytes);
        let mut command = self.command();
        // The paused command must not time out before the test kills or resumes it.
        command.args(["--timeout", "1h"]).args(arguments);
        let process = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let held = async { timeout(Duration::from_mins(1), self.until_held()).await };
        self.runtime.block_on(held).expect("so much is sent");
        process
    }

    /// Removes the proxy's byte limit, which resumes paused transfers.
    pub(crate) fn let_through(&self) {
        self.set_room(usize::MAX);
    }

    fn set_room(&self, bytes: usize) {
        for room in &self.room {
            room.send_replace(bytes);
        }
    }

    async fn until_held(&self) {
        let [mut there, mut back] = self.room.each_ref().map(ByteBudget::subscribe);
        tokio::select! {
            _ = there.wait_for(|room| *room == 0) => {}
            _ = back.wait_for(|room| *room == 0) => {}
        }
    }
}

async fn serve(listener: TcpListener, target: Arc<OnceLock<String>>, room: [ByteBudget; 2]) {
    while let Ok((near, _)) = listener.accept().await {
        let Some(address) = target.get() else { continue };
        let Ok(far) = TcpStream::connect(address).await else { continue };
        for stream in [&near, &far] {
            stream.set_nodelay(true).unwrap();
        }
        let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
        let [there, back] = room.clone();
        drop(spawn_detached("wire", pass(near_in, far_out, there)));
        drop(spawn_detached("wire", pass(far_in, near_out, back)));
    }
}

/// Forwards one direction of a connection until either end closes it. Pauses while the byte budget `room` is zero.
async fn pass(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, room: ByteBudget) {
    let (mut piece, mut left) = (vec![0; PIECE_BYTES], room.subscribe());
    while let Ok(count @ 1..) = from.read(&mut piece).await {
        let may_pass = left.wait_for(|left| *left > 0).await.is_ok();
        if !may_pass || to.write_all(&piece[..count]).await.is_err() {
            return;
        }
        room.send_modify(|left| *left = left.saturating_sub(count));
    }
}
