//! A fake in-memory cluster that behaves correctly unless a test injects a fault.

pub(crate) mod admin;
pub(crate) mod datanode;
pub(crate) mod datanode_write;
pub(crate) mod group;
pub(crate) mod namenode;
pub(crate) mod net;
pub(crate) mod port;
pub(crate) mod state;

use std::sync::Arc;
use std::time::Duration;

use doldam_client::{Client, ClientConfig};
use doldam_proto::id::{ClusterId, NodeId};
use doldam_runtime::net::RealNet;

pub(crate) use datanode::{FakeDatanode, Fault};
pub(crate) use namenode::{Answer, FakeNamenode};
pub(crate) use net::{FakeNet, virtual_seams};
pub(crate) use port::Port;
pub(crate) use state::State;

pub(crate) const CLUSTER: ClusterId = ClusterId([3; 16]);
pub(crate) const BLOCK: u64 = 128 << 10;

/// A fake namenode and its fake datanodes.
pub(crate) struct FakeCluster {
    pub(crate) state: Arc<State>,
    pub(crate) namenode: FakeNamenode,
    pub(crate) datanodes: Vec<FakeDatanode>,
    /// The in-memory network of a test in virtual time; `None` if real sockets are used.
    virtual_net: Option<Arc<FakeNet>>,
    /// Keeps the ports of the namenode and datanodes reserved, even after they are killed.
    _ports: Vec<Port>,
}

impl FakeCluster {
    pub(crate) async fn start(datanodes: u32) -> Self {
        let state = Arc::new(State::default());
        let ports: Vec<Port> = (0..=datanodes).map(|_| Port::take()).collect();
        let namenode = FakeNamenode::start(Arc::clone(&state), ports[0].address()).await;
        let mut started = Vec::new();
        for id in 1..=datanodes {
            let (state, address) = (Arc::clone(&state), ports[id as usize].address());
            started.push(FakeDatanode::start(NodeId(id), state, &RealNet, &address).await);
        }
        Self { state, namenode, datanodes: started, virtual_net: None, _ports: ports }
    }

    /// Like [`start`](Self::start), but with in-memory connections, for a runtime whose time is paused.
    pub(crate) async fn start_virtual(datanodes: u32) -> Self {
        let (state, net) = (Arc::new(State::default()), Arc::new(FakeNet::default()));
        let namenode = FakeNamenode::start_over(Arc::clone(&state), &*net).await;
        let mut started = Vec::new();
        for id in 1..=datanodes {
            let (state, address) = (Arc::clone(&state), format!("datanode{id}:1"));
            started.push(FakeDatanode::start(NodeId(id), state, &*net, &address).await);
        }
        let (virtual_net, ports) = (Some(net), Vec::new());
        Self { state, namenode, datanodes: started, virtual_net, _ports: ports }
    }

    /// Starts a cluster in virtual time if `fault` can only be detected by a timeout, and on real sockets otherwise.
    pub(crate) async fn start_for(fault: &Fault, datanodes: u32) -> Self {
        if matches!(fault, Fault::Stall { .. } | Fault::NeverDone) {
            Self::start_virtual(datanodes).await
        } else {
            Self::start(datanodes).await
        }
    }

    /// Returns the in-memory network of a cluster in virtual time.
    pub(crate) fn net(&self) -> &FakeNet {
        self.virtual_net.as_ref().unwrap()
    }

    pub(crate) async fn client(&self) -> Client {
        self.client_with(config()).await
    }

    pub(crate) async fn client_with(&self, config: ClientConfig) -> Client {
        let builder = Client::builder().namenodes([self.namenode.address()]).config(config);
        let builder = match &self.virtual_net {
            Some(net) => builder.seams(virtual_seams(Arc::clone(net))),
            None => builder,
        };
        builder.connect().await.unwrap()
    }

    pub(crate) fn datanode(&self, id: u32) -> &FakeDatanode {
        &self.datanodes[id as usize - 1]
    }

    /// Moves a datanode to `rack`. This affects only files that are added later.
    pub(crate) fn move_to_rack(&self, id: u32, rack: &str) {
        let mut tables = self.state.tables.lock();
        rack.clone_into(&mut tables.nodes.get_mut(&NodeId(id)).unwrap().rack);
    }

    /// Adds an existing file without using the client. `nodes` are its replica locations, in read order.
    pub(crate) fn add_file(&self, path: &str, content: &[u8], block_bytes: u64, nodes: &[u32]) {
        self.state.add_file(path, content, block_bytes, nodes);
    }
}

/// Returns a configuration with long timeouts and no hedged reads, because a healthy datanode is sometimes slow on a
/// busy machine. Timeouts are tested in virtual time.
pub(crate) fn config() -> ClientConfig {
    let long = Duration::from_secs(30);
    ClientConfig {
        placement_timeout: Duration::from_millis(100),
        read_timeout: long,
        write_timeout: long,
        sync_timeout: long,
        probe_after: long / 2,
        stall_timeout: long / 2,
        hedged_reads: false,
        ..ClientConfig::default()
    }
}

/// Returns pseudo-random bytes, so that misplaced data cannot go unnoticed.
pub(crate) fn bytes(length: usize) -> Vec<u8> {
    doldam_test_support::noise(0, length)
}

pub(crate) fn b3sum(content: &[u8]) -> String {
    blake3::hash(content).to_string()
}
