//! Accepts connections, distinguishes TLS, plain block streams and Hadoop clients by their first byte, and spreads them
//! over the data runtimes.
//!
//! The TLS handshake and the greeting happen here, because a slow disk or heavy load can occupy a data thread for
//! seconds. A peer that connects, or probes an unresponsive pipeline, takes a datanode without them for dead.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use doldam_hadoop::transfer;
use doldam_proto::frame::{codec, handshake};
use doldam_proto::id::ClusterId;
use doldam_runtime::access::Mode;
use doldam_runtime::admission::{Admitted, ConnectionLimit};
use doldam_runtime::connection::BlockConnection;
use doldam_runtime::net::{BoxStream, Incoming, Listener};
use doldam_runtime::security::{HANDSHAKE_TIMEOUT, Session, TLS_FIRST_BYTE};
use doldam_runtime::tasks::{DataRuntimes, with_causes};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout};
use tracing::{debug, warn};

use super::serve::{Peer, evict, serve, too_many_connections};
use crate::failure::Code;
use crate::hadoop;
use crate::metrics::Operation;
use crate::node::Node;

/// The pause after `accept` fails, for example for lack of file descriptors. An immediate retry would fail again.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long an open cluster waits for a peer's first byte before sending the greeting anyway. The greeting would
/// confuse a Hadoop client. It would also end the TLS handshake of a busy client, so a secured cluster waits longer.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(2);
/// Shortest time between two warnings about the connection limit.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// A connection that is ready to move to a data runtime.
enum Arrival {
    Hadoop(Box<dyn Incoming>),
    Blocks(Greeted),
}

/// A block stream whose peer has been sent the greeting.
enum Greeted {
    Plain(Box<dyn Incoming>),
    Tls { stream: BoxStream, peer: String, session: Session },
}

/// Accepts connections until the server stops. It starts only after the datanode has joined a cluster, because the
/// handshake needs the cluster id. Until then, connections wait in the listen backlog.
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
    let limit = ConnectionLimit::new(node.limits.connections);
    let mut warned_at: Option<Instant> = None;
    let hand_over = |arrival: Arrival, admitted: Admitted| {
        let node = Arc::clone(&node);
        match arrival {
            Arrival::Hadoop(incoming) => runtimes
                .spawn_on_next("data transfer", move || start_hadoop(node, incoming, admitted)),
            Arrival::Blocks(greeted) => runtimes
                .spawn_on_next("block stream", move || start(node, cluster, greeted, admitted)),
        }
    };
    let mut arrivals = FuturesUnordered::new();
    loop {
        let accepted = tokio::select! {
            biased;
            () = stopping.cancelled() => return Ok(()),
            Some((arrival, admitted)) = arrivals.next() => {
                if let Some(arrival) = arrival {
                    hand_over(arrival, admitted);
                }
                continue;
            }
            accepted = listener.accept() => accepted,
        };
        let incoming = match accepted {
            Ok(incoming) => incoming,
            Err(cause) => {
                warn!(%cause, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Some(admitted) = limit.try_admit() else {
            if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
                warned_at = Some(Instant::now());
                warn!(
                    limit = node.limits.connections,
                    "clients are waiting for connections; raise connections_max or the limit on open files"
                );
            }
            respond_busy(&node, &greeting, incoming);
            continue;
        };
        let (node, greeting) = (&node, &greeting);
        arrivals
            .push(async move { (receive(node, greeting, incoming, &admitted).await, admitted) });
    }
}

/// Determines the peer's protocol, and greets it unless it is a Hadoop client. Returns `None` if that fails.
async fn receive(
    node: &Node,
    greeting: &[u8],
    mut incoming: Box<dyn Incoming>,
    admitted: &Admitted,
) -> Option<Arrival> {
    let is_open = node.security.mode() == Mode::Open;
    let limit = if is_open { FIRST_BYTE_TIMEOUT } else { HANDSHAKE_TIMEOUT };
    let first = tokio::select! {
        biased;
        first = timeout(limit, incoming.first_byte()) => first.ok().flatten(),
        () = admitted.evicted() => {
            respond_busy(node, greeting, incoming);
            return None;
        }
    };
    if first.is_some_and(transfer::starts_with) {
        return Some(Arrival::Hadoop(incoming));
    }
    let peer = incoming.peer();
    let greeted = if first == Some(TLS_FIRST_BYTE) {
        tokio::select! {
            biased;
            greeted = Box::pin(accept_tls(node, greeting, incoming)) => greeted,
            () = admitted.evicted() => return None,
        }
    } else {
        incoming.greet(greeting).map(|()| Greeted::Plain(incoming))
    };
    greeted
        .inspect_err(|cause| debug!(peer, %cause, "a handshake failed"))
        .ok()
        .map(Arrival::Blocks)
}

async fn start_hadoop(node: Arc<Node>, incoming: Box<dyn Incoming>, admitted: Admitted) {
    let peer = incoming.peer();
    match incoming.register() {
        Ok(stream) => hadoop::serve(&node, stream, &peer, &admitted).await,
        Err(cause) => warn!(peer, %cause, "cannot serve a connection"),
    }
}

/// Closes a connection beyond the limit with "busy", so that its client waits instead of excluding this datanode.
fn respond_busy(node: &Node, greeting: &[u8], mut incoming: Box<dyn Incoming>) {
    node.metrics.request(Operation::Unknown, Some(Code::Busy));
    let mut bytes = BytesMut::from(greeting);
    if codec::encode_message(&too_many_connections(node), &mut bytes).is_ok() {
        // The connection is closed whether or not the peer receives this.
        _ = incoming.greet(&bytes);
    }
}

async fn start(node: Arc<Node>, cluster: ClusterId, greeted: Greeted, admitted: Admitted) {
    let (peer, stream, session) = match greeted {
        Greeted::Plain(incoming) => (incoming.peer(), incoming.register(), None),
        Greeted::Tls { mut stream, peer, session } => {
            (peer, stream.rebind().map(|()| stream), Some(session))
        }
    };
    let stream = match stream {
        Ok(stream) => stream,
        Err(cause) => return warn!(peer, %cause, "cannot serve a connection"),
    };
    let deadlines = node.config.serving_deadlines();
    let stranger_until = Instant::now() + deadlines.progress;
    let mut connection = BlockConnection::greeted(stream, &peer, cluster, deadlines);
    // Wait as long as for data. A writer sends its handshake with its first frame, so a shorter timeout would
    // disconnect slow writers.
    let greeted = tokio::select! {
        biased;
        () = node.stopping.cancelled() => return,
        greeted = timeout(deadlines.progress, connection.recv_greeting()) => greeted,
        () = admitted.evicted() => return evict(&node, connection).await,
    };
    match greeted {
        Ok(Ok(())) => serve(&node, connection, Peer::new(&admitted, session, stranger_until)).await,
        Ok(Err(refusal)) => {
            debug!(peer, refusal = with_causes(&refusal), "the connection is not a block stream");
            connection.reject(&refusal).await;
        }
        Err(_elapsed) => debug!(peer, "closed a connection that sent no handshake"),
    }
}

/// Accepts the TLS handshake, and then sends the block stream greeting over TLS.
async fn accept_tls(
    node: &Node,
    greeting: &[u8],
    incoming: Box<dyn Incoming>,
) -> io::Result<Greeted> {
    let peer = incoming.peer();
    let tls = node.security.identity.tls();
    let (mut stream, session) = tls.accept_blocks(incoming.register()?).await?;
    let greet = async {
        stream.write_all(greeting).await?;
        stream.flush().await
    };
    timeout(HANDSHAKE_TIMEOUT, greet).await??;
    Ok(Greeted::Tls { stream, peer, session })
}

#[cfg(test)]
mod tests;
