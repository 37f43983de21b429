//! Tells a client which datanode it has reached, so that it detects a port that is forwarded to the wrong one.

use doldam_proto::wire;
use doldam_runtime::connection::BlockConnection;

use crate::node::Node;
use crate::stream::After;

/// Responds to a request with `identify` set.
pub(crate) async fn identify(node: &Node, connection: &mut BlockConnection) -> After {
    let node_id = node.membership.node_id().map_or(0, |id| id.0);
    match connection.send_message(&wire::IdentifyResponse { node_id, failure: None }).await {
        Ok(()) => After::Next,
        Err(_the_peer_is_gone) => After::Close,
    }
}
