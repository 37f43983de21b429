//! Serves the requests of one block stream connection, one after another, until either side closes it.

use std::sync::Arc;

use bytes::Bytes;
use doldam_proto::convert::block_stream::{BlockOperation, BlockRequest};
use doldam_proto::wire;
use doldam_proto::wire::read_block::Purpose;
use doldam_runtime::admission::Admitted;
use doldam_runtime::connection::BlockConnection;
use doldam_runtime::security::Session;
use doldam_runtime::tasks::with_causes;
use doldam_runtime::telemetry::{TraceId, request_span};
use tokio::time::{Instant, sleep_until};
use tracing::{Instrument, debug};

use crate::backups;
use crate::failure::{Code, Failure};
use crate::metrics::Operation;
use crate::node::Node;
use crate::node::security::access::piece_tokens;
use crate::relay::Relay;
use crate::stream::compose::copies::serve_copies;
use crate::stream::compose::{Recipe, serve_compose};
use crate::stream::read::{is_background, serve_read};
use crate::stream::write::serve_write;
use crate::stream::{After, refuse, refuse_read};

/// The other side of a block stream.
pub(crate) struct Peer<'a> {
    admitted: &'a Admitted,
    /// The TLS session, or `None` on a plain connection.
    session: Option<Session>,
    /// Whether it has presented a valid block token.
    is_trusted: bool,
    /// The time at which the connection is closed if the peer still needs to present a valid block token.
    deadline: Instant,
}

impl<'a> Peer<'a> {
    pub(crate) fn new(admitted: &'a Admitted, session: Option<Session>, deadline: Instant) -> Self {
        Self { admitted, session, is_trusted: false, deadline }
    }

    /// Returns whether the peer needs a block token and has not presented a valid one. Such a peer's requests never
    /// count as activity, so its connection is the first to be closed at the connection limit.
    fn is_unauthenticated(&self, node: &Node) -> bool {
        !self.is_trusted && (self.session.is_some() || node.security.identity.is_required())
    }

    async fn authentication_timeout(&self, node: &Node) {
        if self.is_unauthenticated(node) {
            sleep_until(self.deadline).await;
        } else {
            std::future::pending::<()>().await;
        }
    }
}

/// Serves the requests of one connection. When the server stops, a request in progress is finished, and an idle
/// connection is closed immediately.
pub(crate) async fn serve(node: &Arc<Node>, mut connection: BlockConnection, mut peer: Peer<'_>) {
    let admitted = peer.admitted;
    loop {
        let received = tokio::select! {
            biased;
            () = node.stopping.cancelled() => return,
            () = peer.authentication_timeout(node) => return,
            received = connection.recv_request::<wire::BlockRequest>() => received,
            () = admitted.evicted() => return evict(node, connection).await,
        };
        let _request =
            (!peer.is_unauthenticated(node)).then(|| admitted.activity().begin_request());
        let request = match received {
            Ok(Some(request)) => request,
            Ok(None) => return,
            Err(failure) => {
                debug!(
                    peer = connection.peer(),
                    failure = with_causes(&failure),
                    "block stream ended"
                );
                if failure.is_protocol() {
                    refuse(node, &mut connection, &Failure::of_client(&failure)).await;
                    connection.linger().await;
                }
                return;
            }
        };
        let trace = TraceId::from_peer(&request.trace);
        let span = request_span(&trace, what(&request));
        let served = serve_request(node, &mut connection, &mut peer, request, trace);
        match served.instrument(span).await {
            After::Next if connection.is_reusable() => {}
            After::Next | After::Close => return,
            After::Linger => return connection.linger().await,
        }
    }
}

/// The response to a connection that is closed because of the connection limit.
pub(crate) fn too_many_connections(node: &Node) -> wire::BlockResponse {
    let message = format!("{} connections are already open", node.limits.connections);
    let failure = Failure::here(Code::Busy, message).to_wire(&node.membership);
    wire::BlockResponse { kind: Some(wire::block_response::Kind::Failure(failure)) }
}

/// Closes an idle connection to admit another. If a request is in transit, its sender reads "busy" and retries.
pub(crate) async fn evict(node: &Node, mut connection: BlockConnection) {
    debug!(peer = connection.peer(), "closing an idle connection to admit another");
    // The connection is closed whether or not the peer receives this.
    _ = connection.send_message(&too_many_connections(node)).await;
}

/// Returns the name of the request's operation, for logs and traces.
fn what(request: &wire::BlockRequest) -> &'static str {
    match &request.operation {
        Some(wire::block_request::Operation::Write(_)) => "write block",
        Some(wire::block_request::Operation::Read(_)) => "read block",
        Some(wire::block_request::Operation::Compose(_)) => "compose block",
        Some(wire::block_request::Operation::Patch(_)) => "patch block",
        None if request.backup.is_some() => "backup",
        None if !request.copies.is_empty() => "copy blocks",
        None => "unknown",
    }
}

/// Returns what a validated request does not keep: the tokens of a composition's pieces, and the purpose of a read.
fn extras(request: &wire::BlockRequest) -> (Vec<Bytes>, Purpose) {
    match &request.operation {
        Some(wire::block_request::Operation::Compose(compose)) => {
            let pieces = compose.pieces.as_ref().map_or(&[][..], |it| &it.pieces);
            (piece_tokens(pieces), Purpose::Unspecified)
        }
        Some(wire::block_request::Operation::Patch(patch)) => {
            (piece_tokens(patch.base.as_slice()), Purpose::Unspecified)
        }
        Some(wire::block_request::Operation::Read(read)) => (Vec::new(), read.purpose()),
        _ => (Vec::new(), Purpose::Unspecified),
    }
}

async fn serve_request(
    node: &Arc<Node>,
    connection: &mut BlockConnection,
    peer: &mut Peer<'_>,
    mut request: wire::BlockRequest,
    trace: TraceId,
) -> After {
    if let Some(operation) = request.backup.take() {
        return Box::pin(backups::serve(node, connection, peer.session.as_ref(), *operation)).await;
    }
    if let Err(failure) = peer.session.as_ref().map_or_else(|| node.check_plain(), |_| Ok(())) {
        node.metrics.request(Operation::Unknown, Some(failure.code));
        return refuse(node, connection, &failure).await;
    }
    // The first copy stands for all of them in the admission of the request.
    let copies = std::mem::take(&mut request.copies);
    let mut request = copies.first().cloned().unwrap_or(request);
    let token = std::mem::take(&mut request.token);
    let token = if peer.session.is_some() { token } else { Bytes::new() };
    let mut relay = Relay { trace, token, user: None };
    let (tokens, purpose) = extras(&request);
    if request.identify {
        return super::identify::identify(node, connection).await;
    }
    let request = match BlockRequest::try_from(request) {
        Ok(request) => request,
        Err(bad) => {
            node.metrics.request(Operation::Unknown, Some(Code::BadRequest));
            return refuse(node, connection, &bad.into()).await;
        }
    };
    let operation = label_of(&request.operation);
    if let Some(session) = &peer.session {
        match Box::pin(node.authorize(session, &request.operation, &relay.token)).await {
            Ok(user) => (relay.user, peer.is_trusted) = (user, true),
            Err(failure) => {
                node.metrics.request(operation, Some(failure.code));
                return refuse(node, connection, &failure).await;
            }
        }
    }
    // Only connections with a request count towards a user's share, because idle ones are evicted.
    let share = relay.user.as_ref().map(|user| node.user_connections.try_take(user, 1));
    let _request = peer.is_trusted.then(|| peer.admitted.activity().begin_request());
    if let Some(failure) = refusal(node, matches!(share, Some(None))) {
        node.metrics.request(operation, Some(failure.code));
        return match operation {
            Operation::Read => refuse_read(node, connection, &failure).await,
            _ => refuse(node, connection, &failure).await,
        };
    }
    let _stream = node.streams.enter();
    let repair = match &request.operation {
        BlockOperation::Write(write) if write.repair.is_some() => Some(node.repairs.receive()),
        _ if is_background(purpose) => Some(node.repairs.send()),
        _ => None,
    };
    let after = match request.operation {
        _ if !copies.is_empty() => {
            Box::pin(serve_copies(node, connection, copies, peer.session.as_ref(), &relay)).await
        }
        BlockOperation::Write(write) => serve_write(node, connection, write, &relay).await,
        BlockOperation::Read(read) => serve_read(node, connection, read, purpose, &relay).await,
        BlockOperation::Compose(compose) => {
            serve_compose(node, connection, Recipe::Pieces(compose), tokens, &relay).await
        }
        BlockOperation::Patch(patch) => {
            serve_compose(node, connection, Recipe::Patch(patch), tokens, &relay).await
        }
    };
    if repair.is_none() {
        node.served_client();
    }
    after
}

/// Returns why an authorized request cannot be served now.
fn refusal(node: &Node, is_share_used_up: bool) -> Option<Failure> {
    if node.stopping.is_cancelled() {
        return Some(Failure::here(Code::Stopping, "the datanode is stopping"));
    }
    let message = "this user's share of the connections is used up";
    is_share_used_up.then(|| Failure::here(Code::Busy, message))
}

fn label_of(operation: &BlockOperation) -> Operation {
    match operation {
        BlockOperation::Write(_) => Operation::Write,
        BlockOperation::Read(_) => Operation::Read,
        BlockOperation::Compose(_) | BlockOperation::Patch(_) => Operation::Compose,
    }
}
