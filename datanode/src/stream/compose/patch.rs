//! Serves a request to build a changed block. See [`Patcher`].

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Bytes, BytesMut};
use doldam_proto::convert::patch::{PatchBlock, PatchRanges};
use doldam_proto::wire;
use doldam_runtime::connection::BlockConnection;
use doldam_runtime::tasks::run_blocking;

use super::piece::read_piece;
use super::{Stop, tell, with_progress};
use crate::blocks::write::assembly::{Assembled, Assembly};
use crate::blocks::write::patch::{Patcher, key_of};
use crate::failure::{Code, Failure};
use crate::node::Node;
use crate::relay::Relay;

/// Builds the block from its base and the ranges that the requester sends. `tokens` has that of the base.
pub(super) async fn patch(
    node: &Arc<Node>,
    connection: &mut BlockConnection,
    mut request: PatchBlock,
    tokens: Vec<Bytes>,
    relay: &Relay,
) -> Result<Assembled, Stop> {
    let access = node.authorize_pieces(relay, request.base.as_mut_slice(), tokens).await?;
    let _slot = node.streams.for_compose(relay.user.as_ref()).await?;
    tell(connection, 0).await?;
    let mut layered = None;
    if access.iter().all(|access| access.is_local) && !request.must_copy {
        let (store, request) = (Arc::clone(&node.store), request.clone());
        layered = blocking(move || Ok(Patcher::on_replica(&store, &request)?)).await?;
    }
    let mut patcher = if let Some(patcher) = layered {
        patcher
    } else {
        let (key, offset) = (key_of(&request), request.file_offset);
        let mut copy = Assembly::begin(&node.store, key, offset, request.length)?;
        if let Some((base, access)) = request.base.as_ref().zip(access.first()) {
            let progress = AtomicU64::new(0);
            let reading = read_piece(node, base, access, |bytes| {
                progress.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                copy.push(bytes)
            });
            with_progress(connection, &progress, reading).await??;
        }
        Patcher::on_copy(&request, copy)?
    };
    loop {
        let (batch, bytes) = receive(connection).await?;
        if !batch.more {
            return blocking(move || Ok(apply(patcher, &batch, &bytes)?.publish()?)).await;
        }
        patcher = blocking(move || apply(patcher, &batch, &bytes)).await?;
    }
}

async fn receive(connection: &mut BlockConnection) -> Result<(PatchRanges, BytesMut), Stop> {
    let batch: wire::PatchRanges = connection.recv_message().await.map_err(Stop::RequesterGone)?;
    let batch = PatchRanges::try_from(batch)?;
    let mut bytes = BytesMut::new();
    let read = connection.read_exact_into(&mut bytes, batch.byte_count() as usize).await;
    read.map_err(Stop::RequesterGone)?;
    Ok((batch, bytes))
}

fn apply(mut patcher: Patcher, batch: &PatchRanges, mut bytes: &[u8]) -> Result<Patcher, Failure> {
    if !batch.matches(bytes) {
        return Err(Failure::here(Code::Checksum, "the changed bytes do not match their hash"));
    }
    for range in &batch.ranges {
        if !patcher.accepts(range) {
            let message = format!("the range {range:?} is out of order, or outside the block");
            return Err(Failure::here(Code::BadRequest, message));
        }
        let (changed, rest) = bytes.split_at((range.end - range.start) as usize);
        patcher.change(range.start, changed)?;
        bytes = rest;
    }
    Ok(patcher)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Stop> {
    let panicked = |_| Failure::here(Code::Disk, "building a changed block failed");
    Ok(run_blocking(work).await.map_err(panicked)??)
}
