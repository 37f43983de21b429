//! Copies the blocks of many small files in one request, so that they share its system calls and its sync.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::convert::block_stream::{BlockOperation, BlockRequest};
use doldam_proto::digest::BlockTree;
use doldam_proto::limits::{COPIES_MAX, FRAME_PAYLOAD_BYTES, GROUP_BYTES};
use doldam_proto::wire::block_request::Operation as WireOperation;
use doldam_proto::wire::{self, block_response::Kind};
use doldam_runtime::connection::BlockConnection;
use doldam_runtime::security::Session;
use doldam_runtime::tasks::{run_blocking, with_causes};
use futures::FutureExt;
use futures::stream::{self, StreamExt};
use tokio::time::{Instant, timeout_at};
use tracing::info;

use super::piece::read_piece;
use super::{Stop, done, own_id, tell};
use crate::blocks::write::assembly::Assembled;
use crate::blocks::write::publish_queue::{Received, publish_together};
use crate::engine::replica::ReplicaKey;
use crate::failure::{Code, Failure};
use crate::metrics::Operation;
use crate::node::Node;
use crate::node::security::access::piece_tokens;
use crate::relay::Relay;
use crate::stream::{After, refuse};

/// The number of sources that are read concurrently.
const PARALLEL: usize = 4;
/// The time for reading all sources. An unresponsive datanode must not hold up the other copies.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves `copies`, each with its own block tokens. One that fails does not affect the others.
pub(crate) async fn serve_copies(
    node: &Arc<Node>,
    connection: &mut BlockConnection,
    copies: Vec<wire::BlockRequest>,
    session: Option<&Session>,
    relay: &Relay,
) -> After {
    match copy_all(node, connection, copies, session, relay).await {
        Ok(()) => After::Next,
        Err(Stop::Failed(failure)) => {
            node.metrics.request(Operation::Compose, Some(failure.code));
            refuse(node, connection, &failure).await
        }
        Err(Stop::RequesterGone(cause)) => {
            info!(cause = with_causes(&cause), "cannot copy small blocks");
            After::Close
        }
    }
}

async fn copy_all(
    node: &Arc<Node>,
    connection: &mut BlockConnection,
    copies: Vec<wire::BlockRequest>,
    session: Option<&Session>,
    relay: &Relay,
) -> Result<(), Stop> {
    let bytes = copies.iter().flat_map(pieces_of).fold(0, |sum, it| it.length.saturating_add(sum));
    if copies.len() > COPIES_MAX || bytes > FRAME_PAYLOAD_BYTES as u64 {
        let message = format!(
            "a request may copy {COPIES_MAX} blocks, with {FRAME_PAYLOAD_BYTES} bytes in all"
        );
        return Err(Failure::here(Code::BadRequest, message).into());
    }
    let (here, started) = (own_id(node)?, node.seams.clock.now());
    let _slot = node.streams.for_compose(relay.user.as_ref()).await?;
    tell(connection, 0).await?;
    let deadline = Instant::now() + READ_TIMEOUT;
    let late = |_| Err(Failure::here(Code::Busy, "the source was not read in time"));
    let reading = stream::iter(copies).map(|copy| {
        timeout_at(deadline, receive(node, copy, session, relay))
            .map(move |it| it.unwrap_or_else(late))
    });
    let (mut blocks, mut outcomes) = (Vec::new(), Vec::new());
    let mut reading = reading.buffered(PARALLEL).boxed();
    while let Some(received) = reading.next().await {
        outcomes.push(received.map(|block| {
            let made =
                Assembled { length: block.tree.length(), digest: block.digest, durable: true };
            (blocks.push_mut(block).partial.key(), made)
        }));
    }
    let published = run_blocking(move || publish_together(blocks)).await;
    let mut published =
        published.map_err(|_panicked| Failure::here(Code::Disk, "publishing the blocks failed"))?;
    let took = node.seams.clock.now().saturating_sub(started);
    let writer = connection.halves().1;
    for outcome in outcomes {
        let outcome = outcome.and_then(|(key, made)| {
            published.remove(&key).expect("each claimed block has a result")?;
            Ok(made)
        });
        node.metrics.request(Operation::Compose, outcome.as_ref().err().map(|it| it.code));
        let kind = match outcome {
            Ok(made) => {
                node.metrics.served(Operation::Compose, took);
                done(here, &made)
            }
            Err(failure) => {
                info!(%failure, "cannot copy a small block");
                Kind::Failure(failure.to_wire(&node.membership))
            }
        };
        writer
            .queue_message(&wire::BlockResponse { kind: Some(kind) })
            .map_err(Stop::RequesterGone)?;
    }
    writer.flush().await.map_err(Stop::RequesterGone)
}

fn pieces_of(copy: &wire::BlockRequest) -> &[wire::BlockPiece] {
    match &copy.operation {
        Some(WireOperation::Compose(wire::ComposeBlock { pieces: Some(all), .. })) => &all.pieces,
        _ => &[],
    }
}

/// Authorizes one copy, and reads its verified bytes.
async fn receive(
    node: &Arc<Node>,
    copy: wire::BlockRequest,
    session: Option<&Session>,
    relay: &Relay,
) -> Result<Received, Failure> {
    let tokens = piece_tokens(pieces_of(&copy));
    let token = if session.is_some() { copy.token.clone() } else { Bytes::new() };
    let operation = BlockRequest::try_from(copy)?.operation;
    if let Some(session) = session {
        node.authorize(session, &operation, &token).await?;
    }
    let not_small =
        || Failure::here(Code::BadRequest, "a copy must have one piece of at most 64 KiB");
    let BlockOperation::Compose(mut compose) = operation else { return Err(not_small()) };
    let (relay, pieces) = (Relay { token, ..relay.clone() }, &mut compose.pieces);
    let access = node.authorize_pieces(&relay, &mut pieces.pieces, tokens).await?;
    let ([piece], [access], false) = (&pieces.pieces[..], &access[..], pieces.more) else {
        return Err(not_small());
    };
    if piece.length > GROUP_BYTES {
        return Err(not_small());
    }
    let mut bytes = Vec::with_capacity(piece.length as usize);
    let take = |part: &[u8]| {
        bytes.extend_from_slice(part);
        Ok(())
    };
    read_piece(node, piece, access, take).await?;
    let mut tree = BlockTree::new(compose.file_offset);
    tree.push_group(&bytes);
    let digest = tree.digest().ok_or_else(not_small)?;
    let key = ReplicaKey { block: compose.id, generation: compose.generation };
    let mut partial = node.store.begin_write(key, compose.file_offset, piece.length)?;
    if !partial.hold(&bytes) {
        partial.write(0, &bytes)?;
    }
    Ok(Received { partial, tree, digest })
}
