//! Accepts connections, distinguishes TLS, plain block streams and Hadoop clients by their first byte, and spreads them
//! over the data runtimes.
//!
//! The handshake greeting is sent from here, because a slow disk can block a data thread for seconds. A client that
//! probes an unresponsive pipeline for the failed datanode takes the greeting as a sign of life.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use doldam_hadoop::transfer;
use doldam_proto::frame::{codec, handshake};
use doldam_proto::id::ClusterId;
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
/// How long to wait for a peer's first byte before sending the handshake greeting anyway. The greeting is delayed
/// because it would confuse a Hadoop client. The delay is short, because a silent peer counts against the limit on
/// connections.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(2);
/// Shortest time between two warnings about the connection limit.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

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
    let hand_over = |(mut incoming, admitted, first): (Box<dyn Incoming>, Admitted, Option<u8>)| {
        let node = Arc::clone(&node);
        let is_tls = first == Some(TLS_FIRST_BYTE);
        if first.is_some_and(transfer::starts_with) {
            runtimes.spawn_on_next("data transfer", move || start_hadoop(node, incoming, admitted));
        } else if !is_tls && let Err(cause) = incoming.greet(&greeting) {
            debug!(peer = incoming.peer(), %cause, "the peer disconnected");
        } else {
            runtimes.spawn_on_next("block stream", move || {
                start(node, cluster, incoming, admitted, is_tls)
            });
        }
    };
    let mut arrivals = FuturesUnordered::new();
    loop {
        let accepted = tokio::select! {
            biased;
            () = stopping.cancelled() => return Ok(()),
            Some(arrival) = arrivals.next() => {
                hand_over(arrival);
                continue;
            }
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
        arrivals.push(async move {
            let first = timeout(FIRST_BYTE_TIMEOUT, incoming.first_byte()).await.ok().flatten();
            (incoming, admitted, first)
        });
    }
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

async fn start(
    node: Arc<Node>,
    cluster: ClusterId,
    incoming: Box<dyn Incoming>,
    admitted: Admitted,
    is_tls: bool,
) {
    let peer = incoming.peer();
    let stream = match incoming.register() {
        Ok(stream) => stream,
        Err(cause) => return warn!(peer, %cause, "cannot serve a connection"),
    };
    let deadlines = node.config.serving_deadlines();
    let stranger_until = Instant::now() + deadlines.progress;
    let (stream, session) = if is_tls {
        let accepted = tokio::select! {
            biased;
            () = node.stopping.cancelled() => return,
            accepted = accept_tls(&node, cluster, stream) => accepted,
            () = admitted.evicted() => return,
        };
        match accepted {
            Ok((stream, session)) => (stream, Some(session)),
            Err(cause) => return debug!(peer, %cause, "a TLS handshake failed"),
        }
    } else {
        (stream, None)
    };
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
    cluster: ClusterId,
    stream: BoxStream,
) -> io::Result<(BoxStream, Session)> {
    let (mut stream, session) = node.security.identity.tls().accept_blocks(stream).await?;
    let greet = async {
        stream.write_all(&handshake::encode(cluster)).await?;
        stream.flush().await
    };
    timeout(HANDSHAKE_TIMEOUT, greet).await??;
    Ok((stream, session))
}

#[cfg(test)]
mod tests;
