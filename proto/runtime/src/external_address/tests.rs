//! Tests of the choice between a datanode's advertised and external address, in virtual time.

use std::sync::Arc;

use doldam_proto::id::ClusterId;
use wire::NodeState::{Dead, Live, Suspect};

use super::*;
use crate::connection::Deadlines;
use crate::net::Net;
use crate::net::memory::MemoryNet;
use crate::pool::{ConnectionPool, PoolLimits};

const CLUSTER: ClusterId = ClusterId([7; 16]);

fn node(node_id: u32, state: wire::NodeState, external: &str) -> wire::NodeAddress {
    wire::NodeAddress {
        node_id,
        address: "inside:1".to_owned(),
        external_address: external.to_owned(),
        state: state as i32,
        ..wire::NodeAddress::default()
    }
}

/// Races two fake addresses whose port numbers determine how they behave. Returns the result and the addresses that
/// were tried.
async fn race(
    addresses: &ExternalAddresses,
    advertised: &str,
    external: &str,
) -> (Result<String, BothFailed<String>>, Vec<String>) {
    let tried = Mutex::new(Vec::new());
    let attempt = |address: String| {
        let tried = &tried;
        async move {
            tried.lock().push(address.clone());
            match address.rsplit(':').next() {
                Some("1") => Ok(address),
                Some("2") => Err(address),
                Some("3") => {
                    _ = timeout(8 * ATTEMPT_DELAY, std::future::pending::<()>()).await;
                    Ok(address)
                }
                _ => std::future::pending().await,
            }
        }
    };
    let result = addresses.race(advertised, external, attempt).await;
    (result, tried.into_inner())
}

#[test]
fn only_a_live_datanode_changes_a_known_address() {
    let addresses = ExternalAddresses::default();
    let known = || addresses.get("inside:1").map(|it| (it.node.0, it.address));
    addresses.learn(&[node(1, Suspect, "old:1")]);
    assert_eq!(known(), Some((1, "old:1".to_owned())));
    addresses.learn(&[node(2, Live, "new:1"), node(1, Dead, "old:1"), node(2, Suspect, "")]);
    assert_eq!(known(), Some((2, "new:1".to_owned())));
    addresses.learn(&[node(2, Live, "")]);
    assert_eq!(known(), None);
}

#[tokio::test(start_paused = true)]
async fn the_address_that_worked_is_tried_first_for_a_while() {
    let addresses = ExternalAddresses::default();
    assert_eq!(race(&addresses, "in:1", "out:1").await.1, ["in:1"]);
    assert_eq!(race(&addresses, "in:4", "out:1").await.0.unwrap(), "out:1");
    assert_eq!(race(&addresses, "in:1", "out:1").await.1, ["out:1"]);
    tokio::time::advance(PREFERENCE_KEPT).await;
    assert_eq!(race(&addresses, "in:1", "out:1").await.1, ["in:1"]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_address_is_awaited_if_the_other_fails() {
    let (result, tried) = race(&ExternalAddresses::default(), "in:3", "out:2").await;
    assert_eq!((result.unwrap().as_str(), tried.len()), ("in:3", 2));
}

#[tokio::test(start_paused = true)]
async fn a_loopback_external_address_is_tried_first() {
    let addresses = ExternalAddresses::default();
    assert_eq!(race(&addresses, "in:1", "127.0.0.1:1").await.1, ["127.0.0.1:1"]);
    let failed = race(&addresses, "in:2", "localhost:2").await.0.unwrap_err();
    assert_eq!((&*failed.advertised, &*failed.external), ("in:2", "localhost:2"));
}

/// Connects to datanode 1 through an external address at which the peer responds with `response`.
async fn connect(response: &impl prost::Message) -> Result<String, StreamError> {
    let (net, deadlines) = (Arc::new(MemoryNet::default()), Deadlines::default());
    let listener = net.bind("outside:1").await.unwrap();
    let addresses = Arc::new(ExternalAddresses::default());
    addresses.learn(&[node(1, Live, "outside:1")]);
    let pool = ConnectionPool::new(net, CLUSTER, deadlines, PoolLimits::default());
    let pool = pool.with_external_addresses(addresses);
    let respond = async {
        let stream = listener.accept().await.unwrap().register().unwrap();
        let mut peer = BlockConnection::accept(stream, "client", CLUSTER, deadlines).await.unwrap();
        assert!(peer.recv_message::<wire::BlockRequest>().await.unwrap().identify);
        peer.send_message(response).await.unwrap();
        peer
    };
    let (connected, _peer) = tokio::join!(pool.get("inside:1"), respond);
    connected.map(|connection| connection.peer().to_owned())
}

#[tokio::test(start_paused = true)]
async fn a_connection_is_used_only_if_the_right_datanode_responds() {
    let identity = |node_id| wire::IdentifyResponse { node_id, failure: None };
    let failure = |node_id, code: Code| {
        let failure = wire::BlockFailure { node_id, code: code as i32, ..Default::default() };
        wire::BlockResponse { kind: Some(wire::block_response::Kind::Failure(failure)) }
    };
    assert_eq!(connect(&identity(1)).await.unwrap(), "inside:1");
    let wrong = "at its external address outside:1: it leads to datanode 2 instead of datanode 1";
    assert!(cause(&connect(&identity(2)).await.unwrap_err()).ends_with(wrong));
    assert!(cause(&connect(&identity(0)).await.unwrap_err()).ends_with("not registered yet"));
    assert!(connect(&failure(1, Code::Busy)).await.unwrap_err().is_peer_busy());
    for code in [Code::Busy, Code::BadRequest] {
        assert!(cause(&connect(&failure(2, code)).await.unwrap_err()).ends_with(wrong));
    }
}
