//! Tests of block reports: when they are requested, which buckets are requested, and which differences are found.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_proto::fingerprint::{Fingerprint, ReplicaId, bucket_of};
use doldam_proto::id::{BlockId, Generation, InodeId, NodeId};
use doldam_proto::wire::{BlockRecord, SkippedBlocks, SkippedRange};

use super::{
    ANSWER_MAX, BlockReports, Finding, RECONCILE_EVERY, RECONCILE_PAUSE, STILL_AFTER, Step,
};
use crate::engine::records::fingerprints::{self, ReplicaSum, WHOLE_NODE};
use crate::engine::records::{block_owners, blocks, meta, replicas};
use crate::engine::tables::{MemoryTables, WriteSet};

const NODE: NodeId = NodeId(3);
const ZERO: Duration = Duration::ZERO;

fn replica(block: u64) -> ReplicaId {
    ReplicaId { block: BlockId(block), generation: Generation(1), length: 100 }
}

fn sum(blocks: &[u64]) -> Fingerprint {
    let mut sum = Fingerprint::default();
    for block in blocks {
        sum.add(&replica(*block));
    }
    sum
}

fn buckets(blocks: &[u64]) -> BTreeMap<u32, Fingerprint> {
    let mut buckets: BTreeMap<u32, Fingerprint> = BTreeMap::new();
    for block in blocks {
        buckets.entry(bucket_of(BlockId(*block))).or_default().add(&replica(*block));
    }
    buckets
}

/// Returns metadata in which `NODE` has replicas of these blocks.
fn state(blocks: &[u64]) -> MemoryTables {
    let mut tables = MemoryTables::new();
    let mut set = WriteSet::new(&tables);
    for block in blocks {
        replicas::put(&mut set, NODE, &replica(*block));
    }
    for (bucket, fingerprint) in buckets(blocks) {
        fingerprints::put(&mut set, NODE, bucket, &ReplicaSum { fingerprint, count: 1 });
    }
    let whole = ReplicaSum { fingerprint: sum(blocks), count: blocks.len() as u64 };
    fingerprints::put(&mut set, NODE, WHOLE_NODE, &whole);
    let changes = set.into_changes();
    tables.apply_changes(changes);
    tables
}

fn beat(inventory: &mut BlockReports, now: Duration, theirs: &[u64], ours: &[u64]) -> Option<Step> {
    inventory.heartbeat(now, NODE, sum(theirs), theirs.len() as u64, false, &state(ours)).unwrap()
}

/// Sends a heartbeat while the planner is waiting for a block report from the node.
fn awaited_beat(
    inventory: &mut BlockReports,
    now: Duration,
    theirs: &[u64],
    ours: &[u64],
) -> Option<Step> {
    inventory.heartbeat(now, NODE, sum(theirs), theirs.len() as u64, true, &state(ours)).unwrap()
}

/// Runs a comparison up to the request for the buckets in which `theirs` and `ours` differ, and returns those buckets
/// too.
fn asked_for_lists(theirs: &[u64], ours: &[u64]) -> (BlockReports, Vec<u32>) {
    let mut inventory = BlockReports::default();
    inventory.registered(NODE);
    assert_eq!(beat(&mut inventory, ZERO, theirs, ours), Some(Step::ReportBuckets));
    let step = inventory.buckets(ZERO, NODE, &buckets(theirs), &state(ours)).unwrap();
    let Some(Step::ListBuckets(asked)) = step else { panic!("{step:?}") };
    (inventory, asked)
}

#[test]
fn equal_hashes_confirm_a_node_without_requesting_a_block_report() {
    let mut inventory = BlockReports::default();
    inventory.registered(NODE);
    assert_eq!(beat(&mut inventory, ZERO, &[1, 2], &[1, 2]), Some(Step::Confirmed));
}

#[test]
fn a_hash_mismatch_at_the_first_heartbeat_requests_a_block_report() {
    let mut inventory = BlockReports::default();
    inventory.registered(NODE);
    assert_eq!(beat(&mut inventory, ZERO, &[1], &[1, 2]), Some(Step::ReportBuckets));
}

#[test]
fn a_changing_hash_requests_a_block_report_only_after_the_reconcile_interval() {
    let mut inventory = BlockReports::default();
    inventory.registered(NODE);
    beat(&mut inventory, ZERO, &[1], &[1]);
    let just_before = RECONCILE_EVERY.saturating_sub(Duration::from_nanos(1));
    assert_eq!(beat(&mut inventory, just_before, &[1, 2], &[1]), None);
    assert_eq!(beat(&mut inventory, RECONCILE_EVERY, &[1, 2, 3], &[1]), Some(Step::ReportBuckets));
}

#[test]
fn a_stable_hash_mismatch_requests_a_block_report() {
    let mut inventory = BlockReports::default();
    inventory.registered(NODE);
    beat(&mut inventory, ZERO, &[1], &[1]);
    assert_eq!(beat(&mut inventory, ZERO, &[1, 2], &[1]), None);
    let just_before = STILL_AFTER.saturating_sub(Duration::from_nanos(1));
    assert_eq!(beat(&mut inventory, just_before, &[1, 2], &[1]), None);
    assert_eq!(beat(&mut inventory, STILL_AFTER, &[1, 2], &[1]), Some(Step::ReportBuckets));
}

#[test]
fn a_slow_block_report_delays_the_next_one() {
    let mut inventory = BlockReports::default();
    inventory.registered(NODE);
    assert_eq!(beat(&mut inventory, ZERO, &[1], &[2]), Some(Step::ReportBuckets));
    let took = Duration::from_secs(3);
    inventory.buckets(took, NODE, &buckets(&[1]), &state(&[1])).unwrap();
    assert_eq!(beat(&mut inventory, took, &[1, 2], &[1]), None);
    let just_before = (10 * took).saturating_sub(Duration::from_nanos(1));
    assert_eq!(beat(&mut inventory, just_before, &[1, 2], &[1]), None);
    assert_eq!(beat(&mut inventory, 10 * took, &[1, 2], &[1]), Some(Step::ReportBuckets));
}

#[test]
fn a_hash_that_changes_every_few_heartbeats_is_not_considered_stable() {
    let mut inventory = BlockReports::default();
    inventory.registered(NODE);
    beat(&mut inventory, ZERO, &[1], &[1]);
    for round in 1..20 {
        let now = STILL_AFTER * round / 2;
        let left: &[u64] = if round % 2 == 0 { &[1] } else { &[1, 2] };
        for _ in 0..3 {
            assert_eq!(beat(&mut inventory, now, left, &[4]), None);
        }
    }
}

#[test]
fn a_block_report_is_requested_again_only_after_the_response_timeout() {
    let mut inventory = BlockReports::default();
    inventory.registered(NODE);
    beat(&mut inventory, ZERO, &[1], &[]);
    let just_before = ANSWER_MAX.saturating_sub(Duration::from_nanos(1));
    assert_eq!(beat(&mut inventory, just_before, &[1], &[]), None);
    assert_eq!(beat(&mut inventory, ANSWER_MAX, &[1], &[]), Some(Step::ReportBuckets));
}

#[test]
fn a_request_that_could_not_be_sent_is_made_again_after_a_short_pause() {
    let mut inventory = BlockReports::default();
    for now in [ZERO, RECONCILE_PAUSE] {
        assert_eq!(awaited_beat(&mut inventory, now, &[1], &[1]), Some(Step::ReportBuckets));
        inventory.unsent(now, NODE);
        assert_eq!(awaited_beat(&mut inventory, now, &[1], &[1]), None);
    }
    let (mut inventory, asked) = asked_for_lists(&[1, 2], &[3]);
    inventory.unsent(ZERO, NODE);
    assert_eq!(beat(&mut inventory, ZERO, &[1, 2], &[3]), None);
    let again = beat(&mut inventory, RECONCILE_PAUSE, &[1, 2], &[3]);
    assert_eq!(again, Some(Step::ListBuckets(asked)));
}

#[test]
fn a_persistent_mismatch_is_rechecked_after_a_pause_and_not_at_every_heartbeat() {
    let (theirs, ours) = (&[1], &[]);
    let (mut inventory, _) = asked_for_lists(theirs, ours);
    let (_, step) = inventory.listing(ZERO, NODE, 1, &[replica(1)], &state(ours)).unwrap();
    assert_eq!(step, Some(Step::Shown(ZERO)));
    let just_before = RECONCILE_PAUSE.saturating_sub(Duration::from_nanos(1));
    assert_eq!(beat(&mut inventory, just_before, theirs, ours), None);
    assert_eq!(beat(&mut inventory, RECONCILE_PAUSE, theirs, ours), Some(Step::ReportBuckets));
}

#[test]
fn a_persistent_mismatch_is_rechecked_with_exponential_backoff() {
    let (theirs, ours) = (&[1], &[]);
    let (mut inventory, _) = asked_for_lists(theirs, ours);
    let (mut now, mut pauses) = (ZERO, Vec::new());
    for _ in 0..8 {
        inventory.listing(now, NODE, 1, &[replica(1)], &state(ours)).unwrap();
        let answered = now;
        while beat(&mut inventory, now, theirs, ours).is_none() {
            now += RECONCILE_PAUSE;
        }
        inventory.buckets(now, NODE, &buckets(theirs), &state(ours)).unwrap();
        pauses.push(now.saturating_sub(answered).as_secs());
    }
    assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 60, 60]);
}

#[test]
fn a_block_report_is_requested_from_an_awaited_node_even_if_its_hash_matches() {
    let there = &[1, 2];
    let mut inventory = BlockReports::default();
    inventory.registered(NODE);
    assert_eq!(beat(&mut inventory, ZERO, there, there), Some(Step::Confirmed));
    let asked_at = Duration::from_millis(5);
    let step = awaited_beat(&mut inventory, asked_at, there, there);
    assert_eq!(step, Some(Step::ReportBuckets));
    let later = asked_at * 2;
    let step = inventory.buckets(later, NODE, &buckets(there), &state(there)).unwrap();
    assert_eq!(step, Some(Step::Shown(asked_at)));
    let just_before = asked_at + RECONCILE_PAUSE.saturating_sub(Duration::from_nanos(1));
    let step = awaited_beat(&mut inventory, just_before, there, there);
    assert_eq!(step, Some(Step::Confirmed), "not at every message");
    let step = awaited_beat(&mut inventory, asked_at + RECONCILE_PAUSE, there, there);
    assert_eq!(step, Some(Step::ReportBuckets));
}

#[test]
fn block_reports_from_an_awaited_node_with_a_changing_hash_are_rate_limited() {
    let ours = &[1, 2];
    let mut inventory = BlockReports::default();
    inventory.registered(NODE);
    beat(&mut inventory, ZERO, ours, ours);
    let took = Duration::from_secs(2);
    assert_eq!(awaited_beat(&mut inventory, ZERO, &[1], ours), Some(Step::ReportBuckets));
    inventory.buckets(took, NODE, &buckets(ours), &state(ours)).unwrap();
    let just_before = (took * 10).saturating_sub(Duration::from_nanos(1));
    assert_eq!(awaited_beat(&mut inventory, just_before, &[1, 2, 3], ours), None);
    let step = awaited_beat(&mut inventory, took * 10, &[1, 2, 3, 4], ours);
    assert_eq!(step, Some(Step::ReportBuckets));
}

#[test]
fn only_buckets_that_differ_are_listed_and_empty_ones_count() {
    let (_, asked) = asked_for_lists(&[1, 2, 4], &[1, 3, 4]);
    assert_eq!(asked, [2, 3]);
}

#[test]
fn bucket_listings_reveal_unexpected_and_missing_replicas() {
    let (theirs, ours) = (&[1, 2], &[1, 3]);
    let (mut inventory, _) = asked_for_lists(theirs, ours);
    let unexpected = inventory.listing(ZERO, NODE, 2, &[replica(2)], &state(ours)).unwrap();
    assert_eq!(unexpected, (vec![Finding::Unexpected(replica(2))], None));
    let missing = inventory.listing(ZERO, NODE, 3, &[], &state(ours)).unwrap();
    let finding = Finding::Missing(BlockId(3), Generation(1));
    assert_eq!(missing, (vec![finding], None), "it leaves its set first");
    assert_eq!(beat(&mut inventory, ZERO, &[1, 2], &[1, 2]), Some(Step::Confirmed));
}

#[test]
fn a_replica_of_another_length_is_unexpected_and_not_missing() {
    let ours = &[7];
    let (mut inventory, _) = asked_for_lists(&[], ours);
    let cut = ReplicaId { length: 99, ..replica(7) };
    let (findings, _) = inventory.listing(ZERO, NODE, 7, &[cut], &state(ours)).unwrap();
    assert_eq!(findings, [Finding::Unexpected(cut)]);
}

#[test]
fn a_replica_added_after_the_report_request_is_not_missing() {
    let (mut inventory, _) = asked_for_lists(&[], &[5]);
    let later = state(&[5, 5 + 1024]);
    let (findings, _) = inventory.listing(ZERO, NODE, 5, &[], &later).unwrap();
    assert_eq!(findings, [Finding::Missing(BlockId(5), Generation(1))]);
}

#[test]
fn a_replica_removed_after_the_report_request_is_not_missing() {
    let (mut inventory, _) = asked_for_lists(&[], &[5]);
    let (findings, _) = inventory.listing(ZERO, NODE, 5, &[], &state(&[])).unwrap();
    assert_eq!(findings, []);
}

#[test]
fn unsolicited_block_reports_are_ignored() {
    let mut inventory = BlockReports::default();
    inventory.registered(NODE);
    let ours = &[1];
    assert_eq!(inventory.buckets(ZERO, NODE, &BTreeMap::new(), &state(ours)).unwrap(), None);
    let answer = inventory.listing(ZERO, NODE, 1, &[], &state(ours)).unwrap();
    assert_eq!(answer, (vec![], None));
}

#[test]
fn each_generation_stamp_of_a_block_is_compared_separately() {
    let ours = &[7];
    let newer = ReplicaId { generation: Generation(2), ..replica(7) };
    for order in [[newer, replica(7)], [replica(7), newer]] {
        let (mut inventory, _) = asked_for_lists(&[], ours);
        let (findings, _) = inventory.listing(ZERO, NODE, 7, &order, &state(ours)).unwrap();
        assert_eq!(findings, [Finding::Unexpected(newer)]);
    }
    let (mut inventory, _) = asked_for_lists(&[], ours);
    let (findings, _) = inventory.listing(ZERO, NODE, 7, &[newer], &state(ours)).unwrap();
    let missing = Finding::Missing(BlockId(7), Generation(1));
    assert_eq!(findings, [Finding::Unexpected(newer), missing]);
}

/// Like `state`, but restored from a backup: block ids 5 to 8 may have been allocated after it.
fn old_copy(blocks: &[u64], discarded: bool) -> MemoryTables {
    let mut tables = state(blocks);
    let mut set = WriteSet::new(&tables);
    let newer = SkippedRange { skipped: 5, end: 9, discarded, shared: 0 };
    meta::put_skipped_blocks(&mut set, &SkippedBlocks { ranges: vec![newer] });
    let changes = set.into_changes();
    tables.apply_changes(changes);
    tables
}

#[test]
fn unknown_replicas_are_listed_once_and_become_unexpected_after_discard_unknown() {
    let (theirs, ours) = (&[1, 7], &[1]);
    let (root, tables) = (sum(theirs), old_copy(ours, false));
    let mut inventory = BlockReports::default();
    let step = inventory.heartbeat(ZERO, NODE, root, 2, false, &tables).unwrap();
    assert_eq!(step, Some(Step::ReportBuckets));
    let step = inventory.buckets(ZERO, NODE, &buckets(theirs), &tables).unwrap();
    assert_eq!(step, Some(Step::ListBuckets(vec![7])));
    let listed = inventory.listing(ZERO, NODE, 7, &[replica(7)], &tables).unwrap();
    assert_eq!(listed, (vec![], Some(Step::Shown(ZERO))));
    assert_eq!(inventory.unknown_replicas(), 1);
    let step = inventory.heartbeat(RECONCILE_EVERY, NODE, root, 2, false, &tables).unwrap();
    assert_eq!(step, Some(Step::Confirmed), "there is nothing to ask about");

    let tables = old_copy(ours, true);
    let step = inventory.heartbeat(RECONCILE_EVERY, NODE, root, 2, false, &tables).unwrap();
    assert_eq!((step, inventory.unknown_replicas()), (Some(Step::ReportBuckets), 0));
    inventory.buckets(RECONCILE_EVERY, NODE, &buckets(theirs), &tables).unwrap();
    let listed = inventory.listing(RECONCILE_EVERY, NODE, 7, &[replica(7)], &tables).unwrap();
    assert_eq!(listed.0, [Finding::Unexpected(replica(7))]);
}

#[test]
fn a_replica_with_an_ambiguous_id_is_kept_as_unknown_unless_its_block_has_that_generation() {
    let (theirs, newer) = (&[1, 7], replica(7));
    for (generation, kept) in [(None, 1), (Some(1), 0), (Some(2), 1)] {
        let mut tables = state(&[1]);
        let mut set = WriteSet::new(&tables);
        let range = SkippedRange { skipped: 8, end: 9, discarded: false, shared: 7 };
        meta::put_skipped_blocks(&mut set, &SkippedBlocks { ranges: vec![range] });
        if let Some(generation) = generation {
            block_owners::put(&mut set, newer.block, InodeId(2), 0);
            let record =
                BlockRecord { block_id: 7, generation, committed: true, ..BlockRecord::default() };
            blocks::put(&mut set, InodeId(2), 0, &record);
        }
        let changes = set.into_changes();
        tables.apply_changes(changes);
        let mut inventory = BlockReports::default();
        inventory.heartbeat(ZERO, NODE, sum(theirs), 2, false, &tables).unwrap();
        inventory.buckets(ZERO, NODE, &buckets(theirs), &tables).unwrap();
        let (findings, _) = inventory.listing(ZERO, NODE, 7, &[newer], &tables).unwrap();
        let expected = if generation.is_some() { vec![Finding::Unexpected(newer)] } else { vec![] };
        assert_eq!((findings, inventory.unknown_replicas()), (expected, kept));
    }
}

/// Sends a heartbeat of a node with 10,000 replicas per bucket, which the metadata does not have.
fn large_beat(inventory: &mut BlockReports, node: u32, now: Duration) -> Option<Step> {
    inventory.heartbeat(now, NodeId(node), sum(&[1]), 1024 * 9999, false, &state(&[])).unwrap()
}

/// Starts a comparison in which `differing` buckets of such a node differ. Returns how many are requested.
fn start_large(inventory: &mut BlockReports, node: u32, now: Duration, differing: u64) -> usize {
    assert_eq!(large_beat(inventory, node, now), Some(Step::ReportBuckets));
    let theirs: Vec<u64> = (1..=differing).collect();
    match inventory.buckets(now, NodeId(node), &buckets(&theirs), &state(&[])).unwrap() {
        Some(Step::ListBuckets(asked)) => asked.len(),
        None => 0,
        step => panic!("{step:?}"),
    }
}

/// Returns a state in which the requests to nodes 1 to 4 fill the shared limit. Each has five buckets.
fn filled() -> BlockReports {
    let mut inventory = BlockReports::default();
    assert_eq!([1, 2, 3, 4].map(|node| start_large(&mut inventory, node, ZERO, 5)), [5; 4]);
    inventory
}

#[test]
fn concurrent_block_reports_share_one_limit() {
    let mut inventory = filled();
    assert_eq!(start_large(&mut inventory, 5, ZERO, 16), 1);
    for bucket in 1..=5 {
        inventory.listing(ZERO, NODE, bucket, &[], &state(&[])).unwrap();
    }
    assert_eq!(start_large(&mut inventory, 6, ZERO, 16), 4, "an answer frees its share");
    assert_eq!(start_large(&mut inventory, 7, ANSWER_MAX, 16), 5, "so does a timeout");
}

#[test]
fn a_large_block_report_waits_for_its_share_instead_of_listing_single_buckets() {
    let mut inventory = filled();
    assert_eq!(start_large(&mut inventory, 5, ZERO, 1000), 0);
    assert_eq!(large_beat(&mut inventory, 5, STILL_AFTER), None);
    for bucket in 1..=5 {
        inventory.listing(STILL_AFTER, NODE, bucket, &[], &state(&[])).unwrap();
    }
    let resumed = large_beat(&mut inventory, 5, STILL_AFTER);
    assert_eq!(resumed, Some(Step::ListBuckets(vec![1, 2, 3, 4, 5])));
}

#[test]
fn a_deferred_block_report_advances_although_others_keep_the_limit_filled() {
    let mut inventory = filled();
    assert_eq!(start_large(&mut inventory, 5, ZERO, 1000), 0);
    for node in 6..=9 {
        assert_eq!(start_large(&mut inventory, node, ANSWER_MAX, 5), 5);
    }
    assert_eq!(large_beat(&mut inventory, 5, ANSWER_MAX), Some(Step::ListBuckets(vec![1])));
}

#[test]
fn a_matching_hash_ends_a_deferred_block_report() {
    let mut inventory = filled();
    assert_eq!(start_large(&mut inventory, 5, ZERO, 1000), 0);
    let step = inventory.heartbeat(STILL_AFTER, NodeId(5), sum(&[]), 0, false, &state(&[]));
    assert_eq!(step.unwrap(), Some(Step::Confirmed));
}
