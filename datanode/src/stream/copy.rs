//! Sends a replica to other datanodes when the namenode commands a re-replication.
//!
//! Every checksum group is verified against the sidecar (checksum file) before it is sent, and the sidecar against the
//! command, so a corrupt source is never replicated. The targets verify everything again, and report their new replicas
//! to the namenode.

use std::pin::pin;
use std::sync::Arc;

use doldam_proto::convert::block_stream::{ExpectedBlock, WriteBlock};
use doldam_proto::convert::datanode::CopyOrder;
use doldam_proto::digest::VALUE_BYTES;
use doldam_proto::digest::group::group_chaining_value;
use doldam_proto::file::Durability;
use doldam_proto::frame::header::FrameHeader;
use doldam_proto::limits::{FRAME_PAYLOAD_BYTES, GROUP_BYTES};
use doldam_proto::node::NodeAddress;
use doldam_runtime::connection::ConnectionWriter;
use doldam_runtime::telemetry::TraceId;
use tracing::info;

use super::read_ahead::{Caching, ReadAhead};
use super::write::ack::AckTracker;
use super::write::forward::{self, Timeouts};
use crate::blocks::StoreError;
use crate::blocks::read::open_replica::OpenReplica;
use crate::blocks::read::readable::Readable;
use crate::engine::replica::ReplicaKey;
use crate::failure::{Code, Failure};
use crate::metrics::Operation;
use crate::node::Node;
use crate::relay::Relay;

/// Executes a command to copy a replica. Cancel-safe: if the source disconnects, the target keeps the received bytes
/// for a while, so that the next attempt can resume.
///
/// # Errors
/// Fails if a target fails, or if the local replica does not match the command, in which case it is quarantined.
pub(crate) async fn copy_replica(
    node: &Arc<Node>,
    order: CopyOrder,
    trace: &TraceId,
) -> Result<(), Failure> {
    let key = ReplicaKey { block: order.block, generation: order.generation };
    // A copy takes no memory slot (frame buffer permit): `copies_max` already bounds the copies, and they must not wait
    // behind clients.
    let _stream = node.streams.enter();
    let _repair = node.repairs.send();
    let started = node.seams.clock.now();
    let length = order.length;
    let copied = send_copy(node, key, order, trace).await;
    let code = copied.as_ref().err().map(|failure| failure.code);
    node.metrics.request(Operation::Copy, code);
    match &copied {
        Ok(()) => {
            let took = node.seams.clock.now().saturating_sub(started);
            node.metrics.served(Operation::Copy, took);
            info!(%key, length, ?took, "replica copied");
        }
        Err(failure) => info!(%key, %failure, "cannot copy a replica"),
    }
    copied
}

async fn send_copy(
    node: &Arc<Node>,
    key: ReplicaKey,
    order: CopyOrder,
    trace: &TraceId,
) -> Result<(), Failure> {
    let replica = Arc::new(node.store.replicas.open(key)?);
    check_against_order(&replica, &order)
        .map_err(|bad| node.store.replicas.note_read_error(key, bad))?;
    let mut targets = order.targets.iter().cloned();
    let Some(next) = targets.next() else {
        return Err(Failure::here(Code::BadRequest, "a copy without a target"));
    };
    let downstream: Vec<NodeAddress> = targets.collect();
    let timeouts = Timeouts::of(&node.config, downstream.len());
    let is_shared = node.store.map.lock().inventory.shared().contains(key);
    let expected =
        ExpectedBlock { length: order.length, chaining_value: order.chaining_value, is_shared };
    let request = WriteBlock {
        id: order.block,
        generation: order.generation,
        file_offset: order.file_offset,
        block_bytes: order.block_bytes,
        durability: Durability::All,
        downstream,
        position: 0,
        writer: format!("repair from {}", node.membership.address),
        repair: Some(expected),
        resume: None,
    };
    let relay = Relay {
        trace: trace.clone(),
        token: node.security.copy_token(order.block, next.id),
        user: None,
    };
    let mut connection = forward::open(node, &next, request, &relay).await?;
    let done = {
        let here =
            forward::request_resume_offset(&mut connection, &next, order.length, timeouts).await?;
        let exchange = AckTracker::new(here, Some(here));
        let (answers, frames) = connection.halves();
        let sending = pin!(send_frames(node, &replica, here, frames, &exchange, &next));
        let watching = pin!(forward::watch(answers, &exchange, &next, timeouts));
        let ((), done) = tokio::try_join!(sending, watching)?;
        done
    };
    forward::check_done(done, order.length, order.chaining_value, &next)?;
    connection.put_back();
    Ok(())
}

/// Checks the replica's length, file offset and hash against the command. The namenode's records are authoritative, so
/// a mismatch means that the replica is corrupt.
fn check_against_order(replica: &OpenReplica, order: &CopyOrder) -> Result<(), StoreError> {
    let header = replica.sidecar.header();
    let ordered = (order.length, order.file_offset, order.chaining_value);
    if (header.length, header.file_offset, header.value) == ordered {
        return Ok(());
    }
    let what = format!(
        "it has {} bytes at file offset {} with hash {}, but {} bytes at {} with hash {} were committed",
        header.length, header.file_offset, header.value, ordered.0, ordered.1, ordered.2
    );
    Err(StoreError::Damaged { key: replica.key, what })
}

/// Sends the replica from offset `from`. The target has the preceding bytes from an earlier attempt.
async fn send_frames(
    node: &Arc<Node>,
    replica: &Arc<OpenReplica>,
    from: u64,
    writer: &mut ConnectionWriter,
    exchange: &AckTracker,
    next: &NodeAddress,
) -> Result<(), Failure> {
    let key = replica.key;
    let bad = |failure| Failure::from(node.store.replicas.note_read_error(key, failure));
    let nodes = replica.sidecar.read_all_nodes().map_err(bad)?;
    let header = *replica.sidecar.header();
    let caching = Caching::for_repair(node, replica);
    let (readable, range) = (Readable::Whole(Arc::clone(replica)), from..replica.length);
    let mut frames = ReadAhead::new(node, readable, range, FRAME_PAYLOAD_BYTES as u64, caching);
    let mut front = Vec::new();
    let mut offset = from;
    let share = node.config.repair_share();
    while offset < replica.length {
        let began = node.seams.clock.now();
        let payload = frames.next().await?;
        let count = payload.len() as u64;
        let (end, last) = (offset + count, offset + count == replica.length);
        front.clear();
        front.extend_from_slice(&FrameHeader::data(offset, payload.len(), last).encode());
        let mut at = offset;
        for group in payload.chunks(GROUP_BYTES as usize) {
            let value = &nodes[2 * (at / GROUP_BYTES) as usize * VALUE_BYTES..][..VALUE_BYTES];
            if group_chaining_value(header.file_offset + at, group).0 != *value {
                let what = format!("checksum mismatch at offset {at}");
                return Err(bad(StoreError::Damaged { key, what }));
            }
            front.extend_from_slice(value);
            at += group.len() as u64;
        }
        let block_value: &[u8] = if last { &header.value.0 } else { &[] };
        exchange.forwarding(end, last);
        if let Err(cause) = writer.write_all_vectored(&[&front, payload, block_value]).await {
            return Err(forward::cannot_send(next, &cause).await);
        }
        node.metrics.sent(count);
        exchange.written(end);
        offset = end;
        if !last {
            let took = node.seams.clock.now().saturating_sub(began);
            let (has_clients, copies) = (node.has_clients(), node.repairs.sending());
            let pause = share.pause_after(count, took, has_clients, copies);
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
