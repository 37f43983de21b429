//! Validates a datanode's heartbeat and converts it to the engine's types. No other code validates it.

use std::collections::BTreeMap;

use doldam_proto::convert::BadMessage;
use doldam_proto::convert::types::short_text;
use doldam_proto::digest::{ChainingValue, FileDigest, VALUE_BYTES};
use doldam_proto::fault::Fault;
use doldam_proto::fingerprint::{Fingerprint, ReplicaId, bucket_of};
use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_proto::limits::is_unsupported_version;
use doldam_proto::limits::{
    BLOCK_BYTES_MAX, DATA_DIRECTORIES_MAX, GROUP_BYTES, RECOVERY_ORDERS_FROM, REPORT_BUCKETS,
    SHARED_BLOCKS_MAX, SHARED_LISTS_MAX,
};
use doldam_proto::migrate;
use doldam_proto::wire::replica_event::Kind;
use doldam_proto::{FsError, wire};
use tracing::warn;

use crate::engine::cluster::Load;
use crate::engine::cluster::node::is_in_service;
use crate::engine::deferred_flush::Measurement;
use crate::engine::lease_recovery::{RecoveredReplica, RecoveryReport, Starts};
use crate::engine::repair::{Event, OrderEnd};

/// The maximum number of blocks that are looked up for one draining volume.
const HELD_BLOCKS_MAX: usize = 5;

/// The validated contents of a heartbeat.
#[derive(Debug)]
pub(in crate::rpc) struct Report {
    pub(in crate::rpc) load: Load,
    pub(in crate::rpc) sum: (Fingerprint, u64),
    pub(in crate::rpc) events: Vec<Event>,
    pub(in crate::rpc) buckets: Option<BTreeMap<u32, Fingerprint>>,
    pub(in crate::rpc) listings: Vec<(u32, Vec<ReplicaId>)>,
    pub(in crate::rpc) recovered: Vec<RecoveryReport>,
    pub(in crate::rpc) shared: Vec<wire::SharedBlocks>,
}

/// Refuses the registration of a datanode that is too old. If only its heartbeats were refused, it would keep
/// registering, and would never be declared dead.
pub(in crate::rpc) fn check_release(version: &str) -> Result<(), FsError> {
    if is_unsupported_version(version) { Err(too_old()) } else { Ok(()) }
}

fn too_old() -> FsError {
    FsError::needs_upgrade("this datanode")
}

/// Validates a heartbeat from `node`. `wall_ms` is the namenode's wall-clock time when the heartbeat arrived.
pub(in crate::rpc) fn check(
    node: NodeId,
    message: wire::DatanodeMessage,
    wall_ms: u64,
) -> Result<Report, FsError> {
    if !(message.can_measure && message.can_derive && message.can_split) {
        return Err(too_old());
    }
    let load = Load {
        unverified: message.unverified,
        clock_ahead_ms: clock_ahead(message.wall_ms, wall_ms),
        sync_us: message.sync_us,
        received_bytes: message.received_bytes,
        sent_bytes: message.sent_bytes,
        offers_parity: message.offers_parity,
        yields_to_clients: message.yields_to_clients,
        ..load(message.volumes, message.active_streams, message.replica_count)?
    };
    let root = fingerprint("fingerprint", &message.fingerprint)?;
    let mut events = Vec::with_capacity(message.events.len() + message.results.len());
    let mut recovery = Vec::new();
    for event in message.events {
        if event.kind() == Kind::Open {
            recovery.push(RecoveryReport::Unfinished(ReplicaId {
                block: BlockId(event.block_id),
                generation: Generation(event.generation),
                length: event.length.min(BLOCK_BYTES_MAX),
            }));
        }
        events.extend(replica_event(node, event)?);
    }
    for result in message.results {
        if !result.done && result.order_id >= RECOVERY_ORDERS_FROM {
            let code = migrate::code_of(result.code.try_into().unwrap_or_default(), &result.error);
            let fault = Fault { code, text: result.error.clone() };
            recovery.push(RecoveryReport::Failure(result.order_id, fault));
        }
        events.push(order_result(node, result)?);
    }
    for replica in message.recovered {
        recovery.push(RecoveryReport::Replica(recovered(replica)?));
    }
    let mut buckets = BTreeMap::new();
    for each in message.buckets {
        buckets.insert(bucket(each.bucket)?, fingerprint("buckets.hash", &each.hash)?);
    }
    let listings = message.listings.into_iter().map(listing).collect::<Result<_, _>>()?;
    Ok(Report {
        load,
        sum: (root, message.replica_count),
        events,
        buckets: message.buckets_answered.then_some(buckets),
        listings,
        recovered: recovery,
        shared: shared_blocks(message.shared_blocks)?,
    })
}

fn shared_blocks(lists: Vec<wire::SharedBlocks>) -> Result<Vec<wire::SharedBlocks>, BadMessage> {
    let is_valid = |list: &wire::SharedBlocks| {
        list.block_ids.len() <= SHARED_BLOCKS_MAX && list.block_ids.is_sorted()
    };
    if lists.len() > SHARED_LISTS_MAX || !lists.iter().all(is_valid) {
        return Err(BadMessage::new("shared_blocks", "too long or not sorted"));
    }
    Ok(lists)
}

/// Returns how many milliseconds the datanode's clock is ahead of the namenode's. Returns 0 if the heartbeat has no
/// time.
fn clock_ahead(theirs: u64, ours: u64) -> i64 {
    let limited = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    if theirs == 0 { 0 } else { limited(theirs).saturating_sub(limited(ours)) }
}

fn load(
    volumes: Vec<wire::VolumeStatus>,
    active_streams: u32,
    replicas: u64,
) -> Result<Load, BadMessage> {
    if volumes.len() > DATA_DIRECTORIES_MAX {
        let why = format!("{} exceed the limit of {DATA_DIRECTORIES_MAX}", volumes.len());
        return Err(BadMessage::new("volumes", why));
    }
    let mut load = Load { active_streams, replicas, ..Load::default() };
    let working = volumes.iter().filter(|volume| is_in_service(volume));
    load.scrub_passes = working.map(|volume| volume.scrub_passes).min().unwrap_or(0);
    for mut volume in volumes {
        let path = short_text("volumes.path", volume.path.clone())?;
        let failure = short_text("volumes.failure", volume.failure.clone())?;
        volume.obstacle = short_text("volumes.obstacle", volume.obstacle)?;
        volume.denial = short_text("volumes.denial", volume.denial)?;
        volume.held_blocks.truncate(HELD_BLOCKS_MAX);
        if volume.failed {
            let why = if failure.is_empty() { path } else { format!("{path}: {failure}") };
            load.failed_volumes.push(why);
            load.volumes.push(volume);
            continue;
        }
        load.capacity = load.capacity.saturating_add(volume.capacity);
        load.used = load.used.saturating_add(volume.used);
        load.shared = load.shared.saturating_add(volume.shared);
        load.available = load.available.saturating_add(volume.available);
        load.scrub_oldest_secs = load.scrub_oldest_secs.max(volume.scrub_oldest_secs);
        load.volumes.push(volume);
    }
    Ok(load)
}

/// Converts an entry of an incremental block report. Returns `None` for an unknown kind, which a newer datanode may
/// send.
fn replica_event(node: NodeId, event: wire::ReplicaEvent) -> Result<Option<Event>, BadMessage> {
    let block = BlockId(event.block_id);
    let generation = Generation(event.generation);
    Ok(match event.kind() {
        Kind::Unspecified => None,
        Kind::Stored => {
            let value = ChainingValue::from_slice(&event.chaining_value);
            let value =
                value.ok_or_else(|| BadMessage::new("events.chaining_value", "not 32 bytes"))?;
            let replica = ReplicaId { block, generation, length: event.length };
            Some(Event::Stored(node, replica, value))
        }
        Kind::Open => Some(Event::Open(node, block, generation)),
        Kind::Dropped => Some(Event::Dropped(node, block, generation)),
        Kind::Bad => {
            let what = short_text("events.what", event.what)?;
            warn!(%node, %block, what, "a datanode reported a corrupt replica");
            let replica = ReplicaId { block, generation, length: event.length };
            Some(match ChainingValue::from_slice(&event.chaining_value) {
                Some(hash) => Event::Intact(node, replica, hash),
                None => Event::Bad(node, block, generation),
            })
        }
    })
}

fn order_result(node: NodeId, result: wire::OrderResult) -> Result<Event, BadMessage> {
    let end = if result.done {
        OrderEnd::Done
    } else {
        let error = short_text("results.error", result.error)?;
        warn!(%node, order = result.order_id, error, "a datanode command failed");
        OrderEnd::Failed
    };
    Ok(Event::Answered(node, result.order_id, end))
}

fn listing(listing: wire::BucketListing) -> Result<(u32, Vec<ReplicaId>), BadMessage> {
    let bucket = bucket(listing.bucket)?;
    let replica = |entry: wire::ReplicaEntry| {
        let block = BlockId(entry.block_id);
        if bucket_of(block) != bucket {
            let why = format!("block {block} does not belong in bucket {bucket}");
            return Err(BadMessage::new("listings.replicas", why));
        }
        Ok(ReplicaId { block, generation: Generation(entry.generation), length: entry.length })
    };
    Ok((bucket, listing.replicas.into_iter().map(replica).collect::<Result<_, _>>()?))
}

/// Validates a datanode's block recovery response, which has the replica's length and the hash of each checksum chunk.
fn recovered(replica: wire::RecoveredReplica) -> Result<RecoveredReplica, BadMessage> {
    if replica.length > BLOCK_BYTES_MAX {
        let why = format!("{} bytes exceed the limit of {BLOCK_BYTES_MAX}", replica.length);
        return Err(BadMessage::new("recovered.length", why));
    }
    let groups = replica.length.div_ceil(GROUP_BYTES);
    let (values, rest) = replica.group_values.as_chunks::<VALUE_BYTES>();
    if values.len() as u64 != groups || !rest.is_empty() {
        let why = format!("{} bytes for {groups} groups", replica.group_values.len());
        return Err(BadMessage::new("recovered.group_values", why));
    }
    let first_root = FileDigest::from_slice(&replica.first_root);
    if first_root.is_none() && !replica.first_root.is_empty() {
        return Err(BadMessage::new("recovered.first_root", "must be empty or 32 bytes"));
    }
    Ok(RecoveredReplica {
        order: replica.order_id,
        block: BlockId(replica.block_id),
        generation: Generation(replica.generation),
        length: replica.length,
        received: replica.received.min(replica.length),
        groups: values.iter().copied().map(ChainingValue).collect(),
        measurement: replica.measurement.as_ref().and_then(Measurement::of),
        first_root,
        starts: replica.starts.map(|starts| {
            let wire::StartsFound { shown, floor, is_replica } = starts;
            Starts { shown, floor, is_replica }
        }),
    })
}

fn bucket(bucket: u32) -> Result<u32, BadMessage> {
    if bucket < REPORT_BUCKETS {
        return Ok(bucket);
    }
    Err(BadMessage::new("bucket", format!("{bucket} must be less than {REPORT_BUCKETS}")))
}

fn fingerprint(field: &'static str, bytes: &[u8]) -> Result<Fingerprint, BadMessage> {
    let wrong = || BadMessage::new(field, format!("{} bytes, expected 32", bytes.len()));
    Fingerprint::from_slice(bytes).ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scrub_status_of_a_node_is_that_of_its_worst_working_volume() {
        let volume = |scrub_passes, scrub_oldest_secs, failed| wire::VolumeStatus {
            scrub_passes,
            scrub_oldest_secs,
            failed,
            ..wire::VolumeStatus::default()
        };
        let scrubbed = |volumes| {
            let load = load(volumes, 0, 0).unwrap();
            (load.scrub_passes, load.scrub_oldest_secs)
        };
        let two = vec![volume(7, 20, false), volume(4, 30, false), volume(1, 99, true)];
        assert_eq!(scrubbed(two), (4, 30));
        assert_eq!(scrubbed(vec![volume(7, 20, false), volume(0, 0, false)]), (0, 20));
        assert_eq!(scrubbed(vec![volume(1, 99, true)]), (0, 0));
    }

    #[test]
    fn clocks_are_compared_if_both_are_known() {
        assert_eq!((clock_ahead(5, 2), clock_ahead(2, 5), clock_ahead(0, 5)), (3, -3, 0));
        assert_eq!(clock_ahead(u64::MAX, 0), i64::MAX);
    }

    #[test]
    fn an_invalid_recovered_replica_is_refused_with_the_field_name() {
        let good = || wire::RecoveredReplica {
            length: GROUP_BYTES + 1,
            group_values: vec![1; 2 * VALUE_BYTES].into(),
            ..wire::RecoveredReplica::default()
        };
        let known = recovered(good()).unwrap();
        assert_eq!((known.groups.len(), known.first_root), (2, None));
        assert_eq!(recovered(wire::RecoveredReplica::default()).unwrap().groups, []);
        let field = |replica| recovered(replica).unwrap_err().field;
        let length = BLOCK_BYTES_MAX + 1;
        assert_eq!(field(wire::RecoveredReplica { length, ..good() }), "recovered.length");
        for bytes in [VALUE_BYTES, 2 * VALUE_BYTES - 1, 2 * VALUE_BYTES + 1, 3 * VALUE_BYTES] {
            let group_values = vec![1; bytes].into();
            let replica = wire::RecoveredReplica { group_values, ..good() };
            assert_eq!(field(replica), "recovered.group_values");
        }
        let first_root = vec![1; 31].into();
        let replica = wire::RecoveredReplica { first_root, ..good() };
        assert_eq!(field(replica), "recovered.first_root");
    }
}
