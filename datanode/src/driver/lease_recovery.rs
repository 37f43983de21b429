//! Runs the namenode's lease recovery commands: inspect, finalize or delete an unfinished replica.
//!
//! Each command first fences writers with an older generation stamp, which may take a moment. The rest runs on a
//! blocking thread.

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use doldam_proto::convert::datanode::{FinishOrder, RecoverOrder};
use doldam_proto::digest::{FileDigest, VALUE_BYTES};
use doldam_proto::wire;
use doldam_runtime::clock::Uptime;

use crate::blocks::StoreError;
use crate::blocks::write::lease_recovery::Recovered;
use crate::engine::outbox::ReplicaEvent;
use crate::engine::receive::ExpectedReplica;
use crate::engine::replica::ReplicaKey;
use crate::incremental_block_report::Report;
use crate::node::Node;
use doldam_runtime::tasks::run_blocking;

/// Fences older writers of a block, and reports the state of the local replica to the namenode.
pub(super) async fn recover(
    node: Arc<Node>,
    epoch: u64,
    order_id: u64,
    order: RecoverOrder,
) -> Result<(), StoreError> {
    let key = ReplicaKey { block: order.block, generation: order.generation };
    let take = node.store.map.begin_recovery(key)?;
    node.store.map.wait_for_older_writers(key, node.config.downstream_timeout.0).await?;
    let store = Arc::clone(&node.store);
    let (recovered, measurement) = in_thread(move || {
        let recovered = store.recover(&take, order)?;
        let measured =
            recovered.copy.as_ref().map(|copy| store.measure(copy.written_under, order.shown));
        Ok((recovered, measured.transpose()?))
    })
    .await?;
    let report = wire::RecoveredReplica { measurement, ..report_of(order_id, key, recovered) };
    let report = Report::Recovered(epoch, report);
    node.store.reports.report(vec![report]).map_err(|why| failed("reporting", why))
}

fn report_of(order_id: u64, key: ReplicaKey, recovered: Recovered) -> wire::RecoveredReplica {
    let Recovered { copy, has_shown, has_floor } = recovered;
    let nothing = wire::RecoveredReplica {
        order_id,
        block_id: key.block.0,
        starts: Some(wire::StartsFound {
            shown: has_shown,
            floor: has_floor,
            is_replica: copy.as_ref().is_some_and(|copy| copy.is_replica),
        }),
        ..Default::default()
    };
    let Some(copy) = copy else { return nothing };
    let mut group_values = BytesMut::with_capacity(copy.groups.len() * VALUE_BYTES);
    copy.groups.iter().for_each(|value| group_values.extend_from_slice(&value.0));
    wire::RecoveredReplica {
        generation: copy.written_under.generation.0,
        length: copy.length,
        received: copy.received,
        group_values: group_values.freeze(),
        first_root: copy.first_root.map_or_else(Bytes::new, FileDigest::to_bytes),
        ..nothing
    }
}

/// Finalizes the block at the length that the namenode chose. A replica that is already finalized is verified and
/// reported again.
pub(super) async fn finish(node: Arc<Node>, order: FinishOrder) -> Result<(), StoreError> {
    let key = ReplicaKey { block: order.block, generation: order.generation };
    let map = &node.store.map;
    let claimed =
        if order.from_newer { map.claim_to_recreate(key) } else { map.begin_take_over(key) };
    let take = match claimed {
        Err(StoreError::Exists { .. }) => {
            let store = Arc::clone(&node.store);
            return in_thread(move || {
                let (length, value) = (order.length, order.chaining_value);
                let replica = store.replicas.open(key)?;
                if replica.length != length {
                    return Err(StoreError::OtherBytes { key, length });
                }
                // The replica may be corrupt, or belong to a version of the namespace that the namenode has lost.
                store.replicas.verify(key, Some(ExpectedReplica { length, value }))?;
                store.reports.event(key, ReplicaEvent::Stored { length, value });
                Ok(())
            })
            .await;
        }
        begun => begun?,
    };
    node.store.map.wait_for_older_writers(key, node.config.downstream_timeout.0).await?;
    let store = Arc::clone(&node.store);
    in_thread(move || store.finish(take, order)).await
}

/// Deletes a replica, whether finalized, abandoned or still being written. Fails if the deadline `until` passes before
/// the deletion starts, because the namenode may then rely on the replica again.
pub(super) async fn drop_replica(
    node: Arc<Node>,
    key: ReplicaKey,
    until: Uptime,
) -> Result<(), StoreError> {
    node.store.map.end_writer(key, node.config.downstream_timeout.0).await?;
    in_thread(move || {
        // Check the deadline on the blocking thread rather than before, because the thread may start late.
        if node.seams.clock.now() >= until {
            return Err(failed("deleting a replica", "it timed out before it started".to_owned()));
        }
        node.store.replicas.drop_replica(key).map(|_was_here| ())
    })
    .await
}

async fn in_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    let panicked = |_| failed("running a datanode command", "it panicked".to_owned());
    run_blocking(work).await.map_err(panicked)?
}

fn failed(during: &'static str, why: String) -> StoreError {
    StoreError::Disk { path: "orders".into(), during, source: io::Error::other(why) }
}

#[cfg(test)]
mod tests;
