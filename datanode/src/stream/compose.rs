//! Composes a block from data that is already in the cluster, so that no data passes through a client. It is used to
//! copy and concatenate files. A [`patch`] adds the bytes that the requester has changed.
//!
//! The requester sends nothing while this runs. It receives progress messages, so that it can distinguish a working
//! datanode from a stuck one.

pub(crate) mod copies;
mod patch;
pub(crate) mod piece;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::convert::compose::{BlockPieces, ComposeBlock};
use doldam_proto::convert::patch::PatchBlock;
use doldam_proto::digest::FileDigest;
use doldam_proto::id::NodeId;
use doldam_proto::wire::{self, block_response::Kind};
use doldam_runtime::connection::{BlockConnection, StreamError};
use doldam_runtime::tasks::{run_blocking, with_causes};
use tokio::time::{Instant, MissedTickBehavior};
use tracing::{debug, info};

use self::piece::read_piece;
use super::{After, refuse};
use crate::blocks::StoreError;
use crate::blocks::write::assembly::{Assembled, Assembly};
use crate::blocks::write::clone::CloneRequest;
use crate::engine::replica::ReplicaKey;
use crate::failure::{Code, Failure};
use crate::metrics::Operation;
use crate::node::Node;
use crate::node::security::access::{PieceAccess, piece_tokens};
use crate::relay::Relay;

/// The interval between progress messages to the requester. None is sent if there was no progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// The reason why composing a block failed.
enum Stop {
    /// An error that must be sent to the requester.
    Failed(Failure),
    /// The connection to the requester failed.
    RequesterGone(StreamError),
}

impl<F: Into<Failure>> From<F> for Stop {
    fn from(failure: F) -> Self {
        Self::Failed(failure.into())
    }
}

/// How a block is built.
pub(crate) enum Recipe {
    Pieces(ComposeBlock),
    Patch(PatchBlock),
}

/// Serves a compose request: builds the block and sends the response.
pub(crate) async fn serve_compose(
    node: &Arc<Node>,
    connection: &mut BlockConnection,
    request: Recipe,
    tokens: Vec<Bytes>,
    relay: &Relay,
) -> After {
    let (Recipe::Pieces(ComposeBlock { id, generation, .. })
    | Recipe::Patch(PatchBlock { id, generation, .. })) = request;
    let key = ReplicaKey { block: id, generation };
    let started = node.seams.clock.now();
    // Boxed because this future is large, and would otherwise enlarge every connection's future, even for reads.
    let made = Box::pin(compose(node, connection, request, tokens, key, relay)).await;
    let took = node.seams.clock.now().saturating_sub(started);
    match made {
        Ok(length) => {
            node.metrics.request(Operation::Compose, None);
            node.metrics.served(Operation::Compose, took);
            debug!(%key, length, ?took, "block composed");
            After::Next
        }
        Err(Stop::Failed(failure)) => {
            node.metrics.request(Operation::Compose, Some(failure.code));
            info!(%key, peer = connection.peer(), %failure, "cannot compose a block");
            refuse(node, connection, &failure).await
        }
        Err(Stop::RequesterGone(cause)) => {
            let failure = Failure::of_client(&cause);
            node.metrics.request(Operation::Compose, Some(failure.code));
            info!(%key, cause = with_causes(&cause), "cannot compose a block");
            if cause.is_protocol() {
                refuse(node, connection, &failure).await
            } else {
                After::Close
            }
        }
    }
}

async fn compose(
    node: &Arc<Node>,
    connection: &mut BlockConnection,
    request: Recipe,
    tokens: Vec<Bytes>,
    key: ReplicaKey,
    relay: &Relay,
) -> Result<u64, Stop> {
    let here = own_id(node)?;
    let made = match request {
        Recipe::Pieces(request) => {
            from_pieces(node, connection, request, tokens, key, relay).await?
        }
        Recipe::Patch(request) => patch::patch(node, connection, request, tokens, relay).await?,
    };
    let done = wire::BlockResponse { kind: Some(done(here, &made)) };
    connection.send_message(&done).await.map_err(Stop::RequesterGone)?;
    Ok(made.length)
}

fn own_id(node: &Node) -> Result<NodeId, Failure> {
    let unknown = || Failure::here(Code::Busy, "not registered with a namenode yet");
    node.membership.node_id().ok_or_else(unknown)
}

fn done(here: NodeId, made: &Assembled) -> Kind {
    Kind::Done(wire::WriteDone {
        length: made.length,
        chaining_value: made.digest.chaining_value.to_bytes(),
        replicas: vec![wire::ReplicaReceipt { node_id: here.0, durable: made.durable }],
        root_value: made.digest.root_value.map_or_default(FileDigest::to_bytes),
    })
}

async fn from_pieces(
    node: &Arc<Node>,
    connection: &mut BlockConnection,
    mut request: ComposeBlock,
    tokens: Vec<Bytes>,
    key: ReplicaKey,
    relay: &Relay,
) -> Result<Assembled, Stop> {
    let access = node.authorize_pieces(relay, &mut request.pieces.pieces, tokens).await?;
    let _slot = node.streams.for_compose(relay.user.as_ref()).await?;
    tell(connection, 0).await?;
    if access.iter().all(|access| access.is_local)
        && let Some(made) = clone_replica(node, connection, &request, key).await?
    {
        return Ok(made);
    }
    assemble(node, connection, request, access, key, relay).await
}

/// Creates the block by cloning a local replica that has the same bytes at the same file offset. Returns `None` if no
/// such replica exists or cloning fails. The caller then reads the bytes, from other datanodes if necessary.
async fn clone_replica(
    node: &Arc<Node>,
    connection: &mut BlockConnection,
    request: &ComposeBlock,
    key: ReplicaKey,
) -> Result<Option<Assembled>, Stop> {
    let BlockPieces { pieces, more: false } = &request.pieces else { return Ok(None) };
    let [piece] = &pieces[..] else { return Ok(None) };
    let source = &piece.source;
    let is_same = piece.length == source.length && source.offset == request.file_offset;
    if !is_same || source.length > request.block_bytes.get() {
        return Ok(None);
    }
    let twin = CloneRequest {
        key,
        original: ReplicaKey { block: source.id, generation: source.generation },
        file_offset: source.offset,
        length: source.length,
        value: source.chaining_value,
        block_bytes: request.block_bytes.get(),
    };
    let store = Arc::clone(&node.store);
    let sync = request.sync;
    let copied = Arc::default();
    let progress = Arc::clone(&copied);
    let making = run_blocking(move || store.clone_replica(&twin, sync, &copied));
    match with_progress(connection, &progress, making).await? {
        Ok(Ok(made)) => Ok(Some(made)),
        Ok(Err(failure @ (StoreError::Exists { .. } | StoreError::BeingWritten { .. }))) => {
            Err(failure.into())
        }
        Ok(Err(failure)) => {
            debug!(%key, %failure, "cannot share the source's block file");
            Ok(None)
        }
        Err(_panicked) => Err(Failure::here(Code::Disk, "copying a block failed").into()),
    }
}

/// Builds the block by reading its source ranges (pieces) from local or remote replicas.
async fn assemble(
    node: &Arc<Node>,
    connection: &mut BlockConnection,
    request: ComposeBlock,
    mut access: Vec<PieceAccess>,
    key: ReplicaKey,
    relay: &Relay,
) -> Result<Assembled, Stop> {
    let (length_max, sync) = (request.block_bytes.get(), request.sync);
    let mut assembly = Assembly::begin(&node.store, key, request.file_offset, length_max)?;
    let (fenced, progress) = (assembly.fenced(), AtomicU64::new(0));
    let mut pieces = request.pieces;
    loop {
        for (piece, access) in pieces.pieces.iter().zip(&access) {
            if assembly.length() + piece.length > length_max {
                let message = format!("the pieces have more than {length_max} bytes");
                return Err(Failure::here(Code::BadRequest, message).into());
            }
            let reading = read_piece(node, piece, access, |bytes| {
                assembly.push(bytes)?;
                progress.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                Ok(())
            });
            tokio::select! {
                biased;
                () = fenced.cancelled() => {
                    let message = format!("{key} was aborted");
                    return Err(Failure::here(Code::StaleGeneration, message).into());
                }
                read = with_progress(connection, &progress, reading) => read??,
            }
        }
        if !pieces.more {
            break;
        }
        tell(connection, assembly.length()).await?;
        let next: wire::BlockPieces =
            connection.recv_message().await.map_err(Stop::RequesterGone)?;
        let tokens = piece_tokens(&next.pieces);
        pieces = next.try_into()?;
        access = node.authorize_pieces(relay, &mut pieces.pieces, tokens).await?;
    }
    let publishing = run_blocking(move || assembly.publish(sync));
    let published = with_progress(connection, &progress, publishing).await?;
    Ok(published
        .map_err(|_panicked| Failure::here(Code::Disk, "publishing the block failed"))??)
}

/// Runs `work`, and periodically sends the value of `progress` to the requester.
async fn with_progress<T>(
    connection: &mut BlockConnection,
    progress: &AtomicU64,
    work: impl Future<Output = T>,
) -> Result<T, Stop> {
    let mut ticks = tokio::time::interval_at(Instant::now() + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut work, mut told) = (pin!(work), 0);
    loop {
        tokio::select! {
            biased;
            result = &mut work => return Ok(result),
            _ = ticks.tick() => {}
        }
        let done = progress.load(Ordering::Relaxed);
        if done != told {
            told = done;
            tell(connection, done).await?;
        }
    }
}

async fn tell(connection: &mut BlockConnection, received: u64) -> Result<(), Stop> {
    let progress = wire::WriteProgress { received, ..wire::WriteProgress::default() };
    let kind = Some(Kind::Progress(progress));
    let told = connection.send_message(&wire::BlockResponse { kind }).await;
    told.map_err(Stop::RequesterGone)
}

#[cfg(test)]
mod tests;
