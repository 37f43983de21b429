//! Accepts block streams, greets, and spreads them over the data runtimes.
//!
//! The greeting is sent from here, since a disk may hold up a thread of those for seconds: a client that wants to know
//! who of a silent pipeline is stuck takes it as a sign of life.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::frame::handshake;
use doldam_proto::id::ClusterId;
use doldam_runtime::connection::BlockConnection;
use doldam_runtime::net::{Incoming, Listener};
use doldam_runtime::tasks::DataRuntimes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::{debug, warn};

use super::failure::chain;
use super::serve::serve;
use crate::node::Node;

/// Pause after the system refused a connection (no file handles), which it will do again at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections until the server stops, from when the node belongs to a cluster: before,
/// nobody can be told from a stranger. Callers wait in the system's queue meanwhile.
pub(crate) async fn listen(
    node: Arc<Node>,
    listener: Box<dyn Listener>,
    runtimes: Arc<DataRuntimes>,
) -> Result<(), Infallible> {
    let stopping = node.stopping.clone();
    let cluster = tokio::select! {
        biased;
        cluster = node.membership.joined() => cluster,
        () = stopping.cancelled() => return Ok(()),
    };
    let greeting = handshake::encode(cluster);
    let permits = Arc::new(Semaphore::new(node.config.connections_max));
    loop {
        let accepted = tokio::select! {
            biased;
            () = stopping.cancelled() => return Ok(()),
            accepted = listener.accept() => accepted,
        };
        let mut incoming = match accepted {
            Ok(incoming) => incoming,
            Err(cause) => {
                warn!(%cause, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        match Arc::clone(&permits).try_acquire_owned() {
            Ok(permit) => {
                if let Err(cause) = incoming.greet(&greeting) {
                    debug!(peer = incoming.peer(), %cause, "who connected is gone");
                    continue;
                }
                let node = Arc::clone(&node);
                let start = move || start(node, cluster, incoming, permit);
                runtimes.spawn_on_next("block stream", start);
            }
            Err(_none_left) => {
                warn!(
                    peer = incoming.peer(),
                    limit = node.config.connections_max,
                    "too many connections; closed one"
                );
            }
        }
    }
}

async fn start(
    node: Arc<Node>,
    cluster: ClusterId,
    incoming: Box<dyn Incoming>,
    _permit: OwnedSemaphorePermit,
) {
    let peer = incoming.peer();
    let stream = match incoming.register() {
        Ok(stream) => stream,
        Err(cause) => return warn!(peer, %cause, "cannot serve a connection"),
    };
    let deadlines = node.config.serving_deadlines();
    let accepted = tokio::select! {
        biased;
        () = node.stopping.cancelled() => return,
        accepted = BlockConnection::accept_greeted(stream, &peer, cluster, deadlines) => accepted,
    };
    match accepted {
        Ok(connection) => serve(&node, connection).await,
        Err(refusal) => debug!(peer, refusal = chain(&refusal), "no block stream"),
    }
}

#[cfg(test)]
mod tests;
