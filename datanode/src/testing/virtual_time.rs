//! Test datanodes on a paused runtime, whose clock jumps ahead whenever all tasks are idle. Every sleep is exact, and
//! takes no real time.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::id::NodeId;
use doldam_proto::node::{NodeAddress, NodeState};
use doldam_runtime::Seams;
use doldam_runtime::admission::ConnectionLimit;
use doldam_runtime::connection::{BlockConnection, Deadlines};
use doldam_runtime::net::Net;
use doldam_runtime::net::memory::MemoryNet;
use doldam_runtime::tasks::spawn_detached;
use doldam_test_support::VirtualClock;
use tokio::io::AsyncReadExt;
use tokio::time::Instant;

use super::cluster::{CLUSTER, TestNode};
use crate::config::DatanodeConfig;
use crate::server::serve::{Peer, serve};

/// An in-memory network of test datanodes.
#[derive(Default)]
pub(crate) struct VirtualNet {
    net: Arc<MemoryNet>,
}

impl VirtualNet {
    /// Starts a datanode that serves one connection at a time. Its clock advances by at least `look` between two
    /// readings.
    pub(crate) async fn start(
        &self,
        id: u32,
        look: Duration,
        change: impl FnOnce(&mut DatanodeConfig),
    ) -> TestNode {
        let address = format!("datanode-{id}:1");
        let listener = self.net.bind(&address).await.unwrap();
        let clock = VirtualClock::with_step(look);
        let net = Arc::<MemoryNet>::clone(&self.net);
        let seams = Seams { clock: Arc::new(clock), net, ..Seams::system() };
        let started = TestNode::over(id, seams, address, change);
        let node = Arc::clone(&started.node);
        started.tasks.spawn("listener", async move {
            while let Ok(incoming) = listener.accept().await {
                let stream = incoming.register().unwrap();
                let deadlines = node.config.serving_deadlines();
                let accepted = BlockConnection::accept(stream, "memory", CLUSTER, deadlines).await;
                let admitted = ConnectionLimit::new(1).admit().await;
                serve(&node, accepted.unwrap(), Peer::new(&admitted, None, Instant::now())).await;
            }
        });
        started
    }

    /// Starts a peer that accepts connections and reads from them, but never responds.
    pub(crate) async fn start_silent(&self, id: u32) -> NodeAddress {
        let address = format!("datanode-{id}:1");
        let listener = self.net.bind(&address).await.unwrap();
        let task = async move {
            while let Ok(incoming) = listener.accept().await {
                let (mut read, write) = incoming.register().unwrap().into_halves();
                let mut sink = vec![0; 1 << 16];
                while read.read(&mut sink).await.is_ok_and(|count| count > 0) {}
                drop(write);
            }
        };
        drop(spawn_detached("silent node", task));
        NodeAddress { id: NodeId(id), address, rack: "/r".to_owned(), state: NodeState::Live }
    }

    /// Connects to `node` as a client does.
    pub(crate) async fn connect(&self, node: &TestNode) -> BlockConnection {
        let (address, deadlines) = (node.address().address, Deadlines::default());
        BlockConnection::connect(&*self.net, &address, CLUSTER, deadlines).await.unwrap()
    }
}
