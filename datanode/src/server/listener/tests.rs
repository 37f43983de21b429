//! Tests that connections are greeted while data threads are blocked, and when they are refused or closed.

use doldam_proto::convert::block_stream::BlockOperation;
use doldam_proto::file::Durability;
use doldam_proto::security::{ServerRole, role_name};
use doldam_proto::wire;
use doldam_runtime::Seams;
use doldam_runtime::connection::Deadlines;
use doldam_runtime::net::memory::MemoryNet;
use doldam_runtime::net::{BoxFuture, Net, RealNet};
use doldam_runtime::security::Tls;

use super::*;
use crate::config::DatanodeConfig;
use crate::testing::cluster::{
    CLUSTER, LONG, TestNode, frames, key, read_request, read_verified, request, short,
    write_request,
};
use crate::testing::{bytes, store_block, tree_of};

const MIB: usize = 1 << 20;
/// The `client_timeout` of the datanodes in these tests.
const TIMEOUT: Duration = Duration::from_secs(7);

/// Gives `node` a certificate, and returns a network that trusts it.
fn certify(node: &TestNode, plain: impl Net) -> Arc<dyn Net> {
    let own = rcgen::generate_simple_self_signed([role_name(CLUSTER, ServerRole::Datanode)]);
    let own = own.unwrap();
    let (chain, key) = ([own.cert.der().to_vec().into()], own.signing_key.serialize_der());
    node.node.security.identity.tls().install(CLUSTER, &chain, &chain, &key).unwrap();
    Tls::for_client(CLUSTER, &chain).unwrap().secure(Arc::new(plain))
}

#[tokio::test]
async fn the_handshake_completes_while_the_serving_thread_is_blocked_on_disk() {
    for is_tls in [false, true] {
        let listener = RealNet.bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let node = TestNode::over(1, Seams::system(), address.clone(), |_| {});
        let block = bytes(100);
        store_block(&node.store, key(1), &block, true);
        let runtimes = Arc::new(DataRuntimes::start(&node.tasks, "data", 1, 1).unwrap());
        let (disk, waiting) = std::sync::mpsc::channel::<()>();
        runtimes.spawn_on_next("a write", move || async move { assert!(waiting.recv().is_err()) });
        node.tasks.spawn_critical("listener", listen(Arc::clone(&node.node), listener, runtimes));

        let net = if is_tls { certify(&node, RealNet) } else { Arc::new(RealNet) };
        let connecting = BlockConnection::connect(&*net, &address, CLUSTER, Deadlines::default());
        let mut connection = connecting.await.unwrap();
        connection.recv_greeting().await.unwrap();
        drop(disk);
        let digest = tree_of(0, &block).1;
        let read = read_verified(&mut connection, key(1), &digest, 0, 100).await;
        if is_tls {
            assert!(format!("{read:?}").contains("the request has no block token"), "{read:?}");
        } else {
            assert_eq!(read.unwrap(), block);
        }
    }
}

/// A network with one connection that is already open.
struct Connected(parking_lot::Mutex<Option<BoxStream>>);

impl Net for Connected {
    fn connect<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        Box::pin(async { Ok(self.0.lock().take().unwrap()) })
    }

    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        RealNet.bind(address)
    }
}

#[tokio::test(start_paused = true)]
async fn a_secured_datanode_waits_for_a_late_tls_handshake() {
    let secured = |config: &mut DatanodeConfig| config.join_token_file = Some("token".into());
    let node = TestNode::start_with(1, secured).await;
    let address = node.address().address;
    let stream = RealNet.connect(&address).await.unwrap();
    // One long step could pass before the datanode has accepted the connection.
    for _ in 0..30 {
        tokio::time::sleep(FIRST_BYTE_TIMEOUT / 20).await;
    }
    tokio::time::resume();
    let net = certify(&node, Connected(Some(stream).into()));
    let connected = BlockConnection::connect(&*net, &address, CLUSTER, Deadlines::default()).await;
    connected.unwrap().recv_greeting().await.unwrap();
}

async fn assert_busy(connection: &mut BlockConnection) {
    let response: wire::BlockResponse = connection.recv_message().await.unwrap();
    let Some(wire::block_response::Kind::Failure(failure)) = response.kind else {
        panic!("{response:?}")
    };
    assert_eq!((failure.code(), failure.node_id), (Code::Busy, 1));
}

#[tokio::test]
async fn a_connection_beyond_the_limit_gets_a_busy_response() {
    let node = TestNode::start_with(1, |config| config.connections_max = 1).await;
    let mut first = node.connect().await;
    let write = write_request(key(1), &[&node], Durability::All);
    first.send_message(&request(BlockOperation::Write(write))).await.unwrap();
    node.until(|node| node.node.active_streams() == 1).await;
    assert_busy(&mut node.connect().await).await;
}

#[tokio::test]
async fn an_idle_connection_is_evicted_for_a_new_one() {
    let block = bytes(100);
    let digest = tree_of(0, &block).1;
    for has_served in [false, true] {
        let node = TestNode::start_with(1, |config| config.connections_max = 1).await;
        store_block(&node.store, key(1), &block, true);
        let mut idle = node.connect().await;
        idle.recv_greeting().await.unwrap();
        if has_served {
            read_verified(&mut idle, key(1), &digest, 0, 100).await.unwrap();
        }
        let read = async {
            while read_verified(&mut node.connect().await, key(1), &digest, 0, 100).await.is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(LONG, read).await.expect("an idle connection is in the way");
        assert_busy(&mut idle).await;
    }
}

/// Returns a datanode and a client connection to it, over an in-memory network in virtual time.
async fn connected() -> (TestNode, BlockConnection) {
    const ADDRESS: &str = "datanode:1";
    let net = Arc::new(MemoryNet::default());
    let listener = net.bind(ADDRESS).await.unwrap();
    let connecting = BlockConnection::connect(&*net, ADDRESS, CLUSTER, Deadlines::default());
    let client = connecting.await.unwrap();
    let mut incoming = listener.accept().await.unwrap();
    incoming.greet(&handshake::encode(CLUSTER)).unwrap();
    let limit = |config: &mut DatanodeConfig| config.client_timeout = short(TIMEOUT);
    let node = TestNode::over(1, Seams::system(), ADDRESS.to_owned(), limit);
    let admitted = ConnectionLimit::new(1).admit().await;
    let serving = start(Arc::clone(&node.node), CLUSTER, Greeted::Plain(incoming), admitted);
    node.tasks.spawn("block stream", serving);
    (node, client)
}

#[tokio::test(start_paused = true)]
async fn a_writer_that_stalls_mid_block_times_out() {
    let (node, mut client) = connected().await;
    let began = Instant::now();
    let write = write_request(key(1), &[&node], Durability::All);
    client.send_message(&request(BlockOperation::Write(write))).await.unwrap();
    client.write_all_vectored(&[&frames(0, &bytes(2 * MIB), MIB)[0]]).await.unwrap();
    let _: wire::BlockResponse = client.recv_message().await.unwrap();
    assert_eq!(node.node.active_streams(), 1);
    node.until_left(key(1), MIB as u64).await;
    assert_eq!(began.elapsed().as_secs(), TIMEOUT.as_secs());
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_stops_reading_times_out() {
    let (node, mut client) = connected().await;
    store_block(&node.store, key(1), &bytes(2 * MIB), true);
    let began = Instant::now();
    let read = read_request(key(1), 0, 2 * MIB as u64);
    client.send_message(&request(BlockOperation::Read(read))).await.unwrap();
    let _: wire::BlockResponse = client.recv_message().await.unwrap();
    assert_eq!(node.node.active_streams(), 1);
    node.until(|node| node.node.active_streams() == 0).await;
    assert_eq!(began.elapsed().as_secs(), TIMEOUT.as_secs());
}
