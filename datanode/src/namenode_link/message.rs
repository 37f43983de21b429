//! Builds heartbeat messages.

use doldam_proto::id::BlockId;
use doldam_proto::limits::{DATA_DIRECTORIES_MAX, SHARED_BLOCKS_MAX, TEXT_BYTES_MAX};
use doldam_proto::wire::replica_event::Kind;
use doldam_proto::wire::{self, VolumeMode};
use doldam_runtime::limit::Limit;
use tracing::trace;

use super::Registration;
use crate::blocks::volume::Volume;
use crate::engine::inventory::Inventory;
use crate::engine::orders::Answer;
use crate::engine::outbox::ReplicaEvent;
use crate::engine::replica::ReplicaKey;
use crate::incremental_block_report::{Bundle, Report};
use crate::metrics::{DirectoryGauges, Gauges};
use crate::node::Node;

/// Maximum number of block ids in one response to `ListShared`.
const SHARED_PER_LIST: Limit = Limit::new("datanode.shared_blocks", SHARED_BLOCKS_MAX);

/// Builds a heartbeat from the datanode's status and the pending reports in `bundle`. It accesses no disk, because a
/// disk might hang.
pub(crate) fn compose(
    node: &Node,
    registration: Registration,
    sequence: u64,
    bundle: Bundle,
) -> wire::DatanodeMessage {
    let shown = node.store.disks.current();
    let mut volumes: Vec<_> = shown.iter().map(|volume| status_of(node, volume)).collect();
    volumes.extend(node.store.disks.removed().iter().map(|path| wire::VolumeStatus {
        path: path.display().to_string(),
        mode: VolumeMode::Removed.into(),
        ..Default::default()
    }));
    volumes.truncate(DATA_DIRECTORIES_MAX);
    let working = volumes.iter().filter(|volume| !volume.failed);
    let sync_us = working.map(|volume| volume.sync_us).max().unwrap_or(0);
    let (fingerprint, replicas, quarantined, withdrawn, left_open) = {
        let state = node.store.map.lock();
        let left_open = state.open.without_writer().count() as u64;
        let inventory = &state.inventory;
        let (bad, withdrawn) = (inventory.quarantined_count(), inventory.withdrawn_count());
        (inventory.root(), inventory.len(), bad, withdrawn, left_open)
    };
    let active_streams = node.active_streams() as u64;
    node.metrics.show(&Gauges {
        active_streams,
        replicas,
        quarantined,
        left_open,
        withdrawn,
        directories: volumes
            .iter()
            .zip(shown)
            .map(|(volume, directory)| gauges(volume, directory))
            .collect(),
    });
    trace!(sequence, replicas, events = bundle.events.len(), "heartbeat");
    // Discard the results of commands from other namenode epochs. Such commands can finish while the datanode is
    // disconnected, and the current namenode uses the same ids for other commands.
    let answers = bundle.answers.into_iter().filter(|answer| answer.epoch == registration.epoch);
    let mut message = wire::DatanodeMessage {
        node_id: registration.node.0,
        epoch: registration.epoch,
        sequence,
        volumes,
        active_streams: active_streams as u32,
        fingerprint: fingerprint.to_bytes().to_vec().into(),
        replica_count: replicas,
        unverified: node.store.deferred_syncs.unverified(),
        events: bundle.events.into_iter().map(|(key, change)| event(key, change)).collect(),
        results: answers.map(result).collect(),
        wall_ms: node.seams.clock.wall_ms(),
        sync_us,
        received_bytes: node.metrics.received_bytes(),
        sent_bytes: node.metrics.sent_bytes(),
        can_measure: true,
        can_derive: true,
        can_split: true,
        peer_delays: node.peer_delays.lock().take(),
        yields_to_clients: node.has_clients() && node.config.repair_share_percent < 100,
        ..Default::default()
    };
    match bundle.report {
        Some(Report::Buckets(buckets)) => {
            message.buckets = buckets;
            message.buckets_answered = true;
        }
        Some(Report::Listings(listings)) => message.listings = listings,
        Some(Report::Recovered(epoch, recovered)) if epoch == registration.epoch => {
            message.recovered.push(recovered);
        }
        Some(Report::Recovered(..)) | None => {}
    }
    message
}

/// Lists the replicas that share their files, from `first_block` on. The list does not cover the ids of future blocks.
pub(super) fn shared_blocks(inventory: &Inventory, first_block: u64) -> wire::SharedBlocks {
    let mut shared = inventory.shared().blocks_from(BlockId(first_block)).map(|block| block.0);
    let block_ids: Vec<u64> = shared.by_ref().take(SHARED_PER_LIST.get()).collect();
    let last_listed = block_ids.last().copied().unwrap_or(first_block);
    let last_stored = inventory.last_block().map_or(0, |block| block.0);
    let end_block = shared
        .find(|block| *block > last_listed)
        .unwrap_or(last_stored.max(first_block).saturating_add(1));
    wire::SharedBlocks { first_block, end_block, block_ids }
}

/// Shortens `text` to the length that the namenode accepts.
pub(super) fn shortened(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
    text
}

pub(super) fn status_of(node: &Node, volume: &Volume) -> wire::VolumeStatus {
    let path = volume.layout().root().display().to_string();
    if volume.is_released() {
        return wire::VolumeStatus { path, mode: VolumeMode::Drained.into(), ..Default::default() };
    }
    let mode = if volume.is_draining() { VolumeMode::Draining } else { VolumeMode::InService };
    let obstacle = volume.service.obstacle.lock().clone();
    let replicas = node.store.map.lock().inventory.count_in(volume.index());
    let shared = node.store.map.lock().inventory.shared().saved_bytes(volume.index());
    let (space, scrub) = (node.store.disks.reported_space(volume), volume.scrub());
    let failure = shortened(volume.failure().unwrap_or_default());
    let (denied_replicas, denial) = volume.denial();
    wire::VolumeStatus {
        path,
        mode: mode.into(),
        replicas,
        obstacle: shortened(obstacle.why),
        held_blocks: obstacle.blocks.iter().map(|block| block.0).collect(),
        unlisted: volume.is_unlisted(),
        capacity: space.total,
        used: node.store.map.used_bytes(volume.index()),
        shared,
        available: space.available,
        failed: volume.has_failed(),
        failure,
        scrub_passes: scrub.passes,
        scrub_oldest_secs: scrub.oldest_ms(node.seams.clock.wall_ms()) / 1000,
        sync_us: volume.recent_publish().micros(node.seams.clock.now()),
        denied_replicas,
        denial: shortened(denial),
        encryption: volume.encryption.status().into(),
    }
}

fn gauges(volume: &wire::VolumeStatus, directory: &Volume) -> DirectoryGauges {
    let usage = directory.seen_usage();
    DirectoryGauges {
        disk_used: usage.used,
        free_inodes: usage.inodes.map(|inodes| inodes.available),
        path: volume.path.clone(),
        available: volume.available,
        stored: volume.used,
        shared: volume.shared,
        sync_us: volume.sync_us,
        failed: volume.failed,
        draining: matches!(volume.mode(), VolumeMode::Draining | VolumeMode::Drained),
    }
}

fn event(key: ReplicaKey, event: ReplicaEvent) -> wire::ReplicaEvent {
    let mut message = wire::ReplicaEvent {
        block_id: key.block.0,
        generation: key.generation.0,
        ..Default::default()
    };
    match event {
        ReplicaEvent::Stored { length, value } => {
            message.set_kind(Kind::Stored);
            message.length = length;
            message.chaining_value = value.to_bytes();
        }
        ReplicaEvent::Open { length } => {
            message.set_kind(Kind::Open);
            message.length = length;
        }
        ReplicaEvent::Dropped => message.set_kind(Kind::Dropped),
        ReplicaEvent::Bad { length, what } => {
            message.set_kind(Kind::Bad);
            message.length = length;
            message.what = what;
        }
        ReplicaEvent::Intact { length, value } => {
            message.set_kind(Kind::Bad);
            message.length = length;
            message.chaining_value = value.to_bytes();
            "it is in quarantine, but matches its own checksums".clone_into(&mut message.what);
        }
    }
    message
}

fn result(answer: Answer) -> wire::OrderResult {
    let done = answer.result.is_ok();
    let fault = answer.result.err().unwrap_or_default();
    wire::OrderResult { order_id: answer.order, done, error: fault.text, code: fault.code.into() }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use doldam_proto::id::NodeId;

    use super::*;
    use crate::engine::replica::{Replica, ReplicaState, VolumeIndex};
    use crate::testing::cluster::TestNode;

    #[test]
    fn a_list_of_shared_blocks_covers_only_what_it_knows() {
        let mut inventory = Inventory::new();
        let volume = VolumeIndex(0);
        let key = |block| ReplicaKey::new(block, 1);
        for block in 1..=2000 {
            let replica = Replica { length: 1, volume, state: ReplicaState::Final, packed: None };
            inventory.insert(key(block), replica);
        }
        (2..=600).for_each(|half| inventory.share(volume, key(2), key(2 * half)));
        let listed = |first| {
            let list = shared_blocks(&inventory, first);
            (list.block_ids.len(), list.end_block)
        };
        assert_eq!(listed(1), (512, 1026));
        assert_eq!(listed(1026), (88, 2001));
        assert_eq!(listed(3000), (0, 3001));
    }

    #[tokio::test]
    async fn results_of_commands_from_an_earlier_epoch_are_not_sent() {
        let node = TestNode::start(1).await;
        let registration =
            Registration { node: NodeId(1), epoch: 2, heartbeat: Duration::ZERO, orphans: (0, 0) };
        let answer = |epoch, order| Answer { epoch, order, result: Ok(()) };
        let bundle = Bundle { answers: vec![answer(1, 7), answer(2, 8)], ..Bundle::default() };
        let results = compose(&node.node, registration, 1, bundle).results;
        assert_eq!(results.iter().map(|result| result.order_id).collect::<Vec<_>>(), [8]);
        let sent = [1, 2].map(|epoch| {
            let report = Some(Report::Recovered(epoch, wire::RecoveredReplica::default()));
            let bundle = Bundle { report, ..Bundle::default() };
            compose(&node.node, registration, 2, bundle).recovered.len()
        });
        assert_eq!(sent, [0, 1]);
    }
}
