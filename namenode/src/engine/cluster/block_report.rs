//! Block reports: compares a datanode's replicas with the metadata. To keep reports small, the replicas are divided
//! into buckets, and only buckets whose hashes differ are listed.
//!
//! Each heartbeat carries a hash of the set of the node's finalized replicas. If it differs from the namenode's hash,
//! the node is asked for its bucket hashes, then for the contents of the buckets that differ. Each wrong entry is a
//! [`Finding`]. The hashes also differ harmlessly while blocks are added and deleted, so a comparison starts only when
//! the node has just registered, when its hash has not changed for [`STILL_AFTER`], or when the block report interval
//! has passed.
//!
//! A comparison also starts when the repair planner needs fresh evidence of a node's replicas, even if the hash
//! matches. A heartbeat may have been delayed, but a response is always newer than its request ([`Step::Shown`]).
//!
//! The expected replicas are recorded when the list is *requested*. Each of them was stored before the node reads the
//! request, so a list without it proves that it is gone. Replicas added later prove nothing.
//!
//! A *confirmed* node must hold every replica that the metadata lists for it. So a comparison that finds a missing
//! replica does not confirm the node. The replica is first removed from its block's locations, and then the node is
//! compared again.
//!
//! Replicas of unknown blocks that are kept after a restore ([`RestoreGate`]) are not findings. They are
//! added to the expected set, or the node would be compared endlessly.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use doldam_proto::fingerprint::{Fingerprint, ReplicaId};
use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_runtime::limit::Limit;

use super::Uptime;
use crate::engine::namespace::restore_gate::RestoreGate;
use crate::engine::namespace::view::{self, ReplicaSum};
use crate::engine::records::block_owners;
use crate::engine::tables::{StoreError, Tables};

/// The default for the longest time between two block reports of a node whose replica hash differs from the namenode's.
pub const RECONCILE_EVERY: Duration = Duration::from_mins(1);
/// A node's replica hash counts as stable once it is unchanged for this long. Two equal messages in a row are not
/// enough: during a mass deletion, messages arrive faster than replicas are deleted.
pub const STILL_AFTER: Duration = Duration::from_secs(1);
/// A block report request is repeated if the node does not respond within this time.
pub const ANSWER_MAX: Duration = Duration::from_secs(30);
/// The minimum time between two block reports of a node, unless it registers again. Otherwise a difference that
/// resolves only with time, such as a deletion command that may be lost, would cause reports as fast as the network
/// allows.
pub const RECONCILE_PAUSE: Duration = Duration::from_secs(1);
/// The minimum time between two block reports that the repair planner requests from a node is this value times the
/// number of datanodes. This bounds the traffic in large clusters, because each response has at least 40 kB.
const AWAITED_PAUSE_PER_NODE: Duration = Duration::from_millis(10);
/// While a node's replica hash differs from the namenode's, the next block report waits this many times the duration
/// of the last one. The node may have to list all its replicas for each report.
const PAUSE_FACTOR: u32 = 10;
/// The approximate maximum number of replicas that one request covers. It bounds both the response and the namenode's
/// memory.
const LISTED_REPLICAS_MAX: Limit = Limit::new("namenode.block_report_page", 50_000);
/// The same for all unanswered requests together. Beyond it, a request covers one bucket.
const LISTED_TOTAL_MAX: Limit = Limit::new("namenode.block_report_total", 200_000);
/// Each request costs a datanode a pass over all its replicas. So while the shared limit leaves less than half a
/// request, a comparison that would need more requests than this is deferred. It still sends one per [`ANSWER_MAX`],
/// so that stalled datanodes cannot block it.
const SMALL_REQUESTS_MAX: Limit = Limit::new("namenode.block_report_small_requests", 16);

/// The state of the block report comparison with each datanode.
#[derive(Debug)]
pub struct BlockReports {
    nodes: BTreeMap<NodeId, Progress>,
    reconcile_every: Duration,
}

impl Default for BlockReports {
    fn default() -> Self {
        Self::new(RECONCILE_EVERY)
    }
}

/// The next step in the block report comparison with a datanode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Request the hashes of all the node's buckets.
    ReportBuckets,
    /// Request the replicas in these buckets.
    ListBuckets(Vec<u32>),
    /// The node's replica hash matches, so it has all replicas recorded for it.
    Confirmed,
    /// All buckets were compared and nothing is missing. Holds the time at which the report was requested: the node has
    /// every replica that the metadata listed for it then.
    Shown(Uptime),
}

/// A difference between a datanode's block report and the metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finding {
    /// The node has this replica, but is not among the block's locations or has a different length.
    Unexpected(ReplicaId),
    /// The node is among the block's locations, but does not have the replica.
    Missing(BlockId, Generation),
}

#[derive(Debug)]
struct Progress {
    phase: Phase,
    /// The replica hash in the latest heartbeat, and when the node first reported that hash.
    root: Option<(Fingerprint, Uptime)>,
    replicas: u64,
    /// Per bucket: the number of replicas that are kept after a restore, and the hash of those without a block.
    unknown: BTreeMap<u32, ReplicaSum>,
    compared_at: Option<Uptime>,
    asked_at: Option<Uptime>,
    /// The node's and the namenode's replica hash when the last block report was requested. While both stay the same,
    /// the next request is delayed by `pause`.
    asked_about: Option<(Fingerprint, Fingerprint)>,
    pause: Duration,
    /// How long the last comparison took.
    took: Duration,
    /// Until when heartbeats cause no request, because the last one could not be sent.
    quiet_until: Uptime,
}

#[derive(Debug)]
enum Phase {
    Idle,
    AwaitBuckets { until: Uptime },
    AwaitLists(Lists),
}

#[derive(Debug)]
struct Lists {
    /// The buckets that were requested and not yet received, each with the replicas that it must contain. It is empty
    /// while the comparison is deferred.
    asked: BTreeMap<u32, BTreeMap<BlockId, (Generation, u64)>>,
    /// The approximate number of replicas that the last request covers.
    requested: u64,
    /// The differing buckets that have not been requested yet.
    waiting: VecDeque<u32>,
    /// Whether this comparison has found a missing replica.
    has_lost: bool,
    until: Uptime,
}

impl Progress {
    fn new() -> Self {
        Self {
            phase: Phase::Idle,
            root: None,
            replicas: 0,
            unknown: BTreeMap::new(),
            compared_at: None,
            asked_at: None,
            asked_about: None,
            pause: RECONCILE_PAUSE,
            took: Duration::ZERO,
            quiet_until: Uptime::ZERO,
        }
    }
}

impl BlockReports {
    /// Creates an empty state. A node whose hash differs is compared at least once per `reconcile_every`.
    pub fn new(reconcile_every: Duration) -> Self {
        Self { nodes: BTreeMap::new(), reconcile_every }
    }

    /// Resets the comparison with a node that has registered.
    pub fn registered(&mut self, node: NodeId) {
        self.nodes.insert(node, Progress::new());
    }

    /// Handles a request that could not be sent. It is made again after [`RECONCILE_PAUSE`], because deletions and
    /// removals would otherwise stand still for [`ANSWER_MAX`].
    pub fn unsent(&mut self, now: Uptime, node: NodeId) {
        let Some(progress) = self.nodes.get_mut(&node) else { return };
        progress.quiet_until = now + RECONCILE_PAUSE;
        if let Phase::AwaitLists(lists) = &mut progress.phase {
            for bucket in std::mem::take(&mut lists.asked).into_keys().rev() {
                lists.waiting.push_front(bucket);
            }
        } else {
            (progress.phase, progress.asked_at, progress.asked_about) = (Phase::Idle, None, None);
        }
    }

    /// Has the orphaned replicas listed again, because some of them may now belong to blocks.
    pub fn forget_unknown(&mut self) {
        self.nodes.values_mut().for_each(|progress| progress.unknown.clear());
    }

    /// Returns the number of orphaned replicas reported so far. After a restore from a backup, such replicas are kept
    /// instead of deleted.
    pub fn unknown_replicas(&self) -> u64 {
        let sums = self.nodes.values().flat_map(|progress| progress.unknown.values());
        sums.map(|sum| sum.count).sum()
    }

    /// Handles a heartbeat whose hash `root` covers `count` replicas, and returns the next step, if any. `is_awaited`
    /// means that the repair planner is waiting for a fresh block report from this node.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn heartbeat(
        &mut self,
        now: Uptime,
        node: NodeId,
        root: Fingerprint,
        count: u64,
        is_awaited: bool,
        tables: &dyn Tables,
    ) -> Result<Option<Step>, StoreError> {
        let nodes = u32::try_from(self.nodes.len()).unwrap_or(u32::MAX);
        let progress = self.nodes.entry(node).or_insert_with(Progress::new);
        progress.replicas = count;
        let since = match progress.root {
            Some((last, since)) if last == root => since,
            _ => now,
        };
        progress.root = Some((root, since));
        let stood_still = now >= since + STILL_AFTER;
        let is_deferred = match &progress.phase {
            _ if now < progress.quiet_until => return Ok(None),
            Phase::AwaitLists(lists) if lists.asked.is_empty() => true,
            Phase::AwaitBuckets { until } | Phase::AwaitLists(Lists { until, .. })
                if now < *until =>
            {
                return Ok(None);
            }
            Phase::Idle | Phase::AwaitBuckets { .. } | Phase::AwaitLists(_) => false,
        };
        if !progress.unknown.is_empty() && !RestoreGate::of(tables)?.is_closed() {
            progress.unknown.clear();
        }
        let mut ours = view::replica_sum(tables, node)?.fingerprint;
        progress.unknown.values().for_each(|sum| ours.merge(&sum.fingerprint));
        let is_same = ours == root;
        if is_deferred && !is_same {
            return self.request_next_buckets(now, node, tables);
        }
        progress.phase = Phase::Idle;
        if is_same {
            progress.compared_at = Some(now);
        }
        let is_wanted = is_awaited && progress.may_request_again(now, is_same, nodes);
        // Back off exponentially for a difference that cannot be fixed, such as a replica that is newer than the
        // metadata.
        let is_repeated = progress.asked_about == Some((root, ours));
        let pause = if is_repeated { progress.pause } else { RECONCILE_PAUSE };
        let is_old = progress.compared_at.is_none_or(|at| now >= at + self.reconcile_every);
        // Large reports delay the namenode's other work, which makes the hashes differ and stand still again.
        let rest = progress.compared_at.map_or(Duration::ZERO, |_| progress.took * PAUSE_FACTOR);
        let is_soon = progress
            .asked_at
            .is_some_and(|at| now < at + pause.max(rest.min(self.reconcile_every)));
        let is_due = !is_same && !is_soon && (stood_still || is_old);
        if !is_wanted && !is_due {
            return Ok(is_same.then_some(Step::Confirmed));
        }
        progress.pause =
            if is_repeated { (pause * 2).min(self.reconcile_every) } else { RECONCILE_PAUSE };
        (progress.asked_at, progress.asked_about) = (Some(now), Some((root, ours)));
        progress.phase = Phase::AwaitBuckets { until: now + ANSWER_MAX };
        Ok(Some(Step::ReportBuckets))
    }

    /// Handles a node's bucket hashes, and returns the next step. Buckets that the node omits are empty.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn buckets(
        &mut self,
        now: Uptime,
        node: NodeId,
        theirs: &BTreeMap<u32, Fingerprint>,
        tables: &dyn Tables,
    ) -> Result<Option<Step>, StoreError> {
        let Some(progress) = self.nodes.get_mut(&node) else { return Ok(None) };
        if !matches!(progress.phase, Phase::AwaitBuckets { .. }) {
            return Ok(None);
        }
        let known = view::bucket_sums(tables, node)?.into_iter();
        let unknown = progress.unknown.iter().map(|(bucket, sum)| (*bucket, *sum));
        let mut ours: BTreeMap<u32, Fingerprint> = BTreeMap::new();
        for (bucket, sum) in known.chain(unknown) {
            ours.entry(bucket).or_default().merge(&sum.fingerprint);
        }
        let mut differing = theirs.clone();
        let mut missing = BTreeSet::new();
        for (bucket, ours) in ours {
            match differing.get(&bucket) {
                Some(found) if *found == ours => _ = differing.remove(&bucket),
                Some(_) => {}
                None => _ = missing.insert(bucket),
            }
        }
        missing.extend(differing.into_keys());
        let (asked, waiting) = (BTreeMap::new(), missing.into_iter().collect());
        let lists =
            Lists { asked, requested: 0, waiting, has_lost: false, until: now + ANSWER_MAX };
        progress.phase = Phase::AwaitLists(lists);
        self.request_next_buckets(now, node, tables)
    }

    /// Handles a node's list of the replicas in one bucket. Returns the differences from the metadata, and the next
    /// step once all requested buckets have arrived. A bucket that was not requested is ignored.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn listing(
        &mut self,
        now: Uptime,
        node: NodeId,
        bucket: u32,
        theirs: &[ReplicaId],
        tables: &dyn Tables,
    ) -> Result<(Vec<Finding>, Option<Step>), StoreError> {
        let nothing = Ok((Vec::new(), None));
        let Some(progress) = self.nodes.get_mut(&node) else { return nothing };
        let Phase::AwaitLists(lists) = &mut progress.phase else { return nothing };
        let Some(mut expected) = lists.asked.remove(&bucket) else { return nothing };
        lists.until = now + ANSWER_MAX;

        let mut current = current_replicas(tables, node, bucket)?;
        expected.retain(|block, identity| current.get(block) == Some(identity));
        let gate = RestoreGate::of(tables)?;
        let mut unknown = ReplicaSum::default();
        let mut findings = Vec::new();
        for replica in theirs {
            let identity = (replica.generation, replica.length);
            // A node may have the same block under several generation stamps.
            if expected.get(&replica.block).is_some_and(|known| known.0 == replica.generation) {
                expected.remove(&replica.block);
            }
            if current.get(&replica.block) == Some(&identity) {
                current.remove(&replica.block);
            } else if gate.protects(replica.block)
                && block_owners::get(tables, replica.block)?.is_none()
            {
                unknown.fingerprint.add(replica);
                unknown.count += 1;
            } else {
                // Another generation of a restored block is kept too, but repair may need it.
                let is_kept = gate.protects(replica.block)
                    && view::block_state(tables, replica.block)?
                        .is_some_and(|block| block.generation != replica.generation);
                unknown.count += u64::from(is_kept);
                findings.push(Finding::Unexpected(*replica));
            }
        }
        progress.unknown.remove(&bucket);
        if unknown.count > 0 {
            progress.unknown.insert(bucket, unknown);
        }
        lists.has_lost |= !expected.is_empty();
        let missing = expected.into_iter();
        findings
            .extend(missing.map(|(block, (generation, _))| Finding::Missing(block, generation)));
        let is_answered = lists.asked.is_empty();
        let step = if is_answered { self.request_next_buckets(now, node, tables)? } else { None };
        Ok((findings, step))
    }

    fn request_next_buckets(
        &mut self,
        now: Uptime,
        node: NodeId,
        tables: &dyn Tables,
    ) -> Result<Option<Step>, StoreError> {
        let unanswered = self.nodes.values().map(|progress| match &progress.phase {
            Phase::AwaitLists(lists) if !lists.asked.is_empty() && now < lists.until => {
                lists.requested
            }
            Phase::Idle | Phase::AwaitBuckets { .. } | Phase::AwaitLists(_) => 0,
        });
        let left = unanswered.fold(LISTED_TOTAL_MAX.get() as u64, u64::saturating_sub);
        let room = left.min(LISTED_REPLICAS_MAX.get() as u64);
        let Some(progress) = self.nodes.get_mut(&node) else { return Ok(None) };
        progress.request_buckets(now, node, room, tables)
    }
}

impl Progress {
    /// Returns whether enough time has passed to request another block report for the planner. `nodes` is the number of
    /// datanodes in the cluster.
    fn may_request_again(&self, now: Uptime, is_same: bool, nodes: u32) -> bool {
        let listing = if is_same { Duration::ZERO } else { self.took * PAUSE_FACTOR };
        let pause = listing.max(AWAITED_PAUSE_PER_NODE * nodes);
        let pause = pause.clamp(RECONCILE_PAUSE, RECONCILE_EVERY);
        self.asked_at.is_none_or(|at| now >= at + pause)
    }

    /// Requests further buckets until they have `room` replicas, or ends the comparison if none remain. Returns no step
    /// if the comparison is deferred.
    fn request_buckets(
        &mut self,
        now: Uptime,
        node: NodeId,
        room: u64,
        tables: &dyn Tables,
    ) -> Result<Option<Step>, StoreError> {
        let Phase::AwaitLists(lists) = &mut self.phase else { return Ok(None) };
        if lists.waiting.is_empty() {
            let is_whole = !lists.has_lost;
            let asked_at = self.asked_at.unwrap_or_default();
            self.phase = Phase::Idle;
            self.took = now.saturating_sub(asked_at);
            self.compared_at = is_whole.then_some(now);
            return Ok(is_whole.then_some(Step::Shown(asked_at)));
        }
        let per_bucket = self.replicas / u64::from(doldam_proto::limits::REPORT_BUCKETS) + 1;
        let full_room = LISTED_REPLICAS_MAX.get().min(LISTED_TOTAL_MAX.get()) as u64;
        let requests = (lists.waiting.len() as u64).div_ceil(room.div_ceil(per_bucket).max(1));
        if room * 2 < full_room && requests > SMALL_REQUESTS_MAX.get() as u64 && now < lists.until {
            return Ok(None);
        }
        lists.requested = 0;
        let mut buckets = Vec::new();
        while let Some(bucket) = lists.waiting.pop_front() {
            let expected = current_replicas(tables, node, bucket)?;
            lists.requested += per_bucket.max(expected.len() as u64);
            lists.asked.insert(bucket, expected);
            buckets.push(bucket);
            if lists.requested >= room {
                break;
            }
        }
        lists.until = now + ANSWER_MAX;
        Ok(Some(Step::ListBuckets(buckets)))
    }
}

fn current_replicas(
    tables: &dyn Tables,
    node: NodeId,
    bucket: u32,
) -> Result<BTreeMap<BlockId, (Generation, u64)>, StoreError> {
    let replicas = view::bucket(tables, node, bucket)?.into_iter();
    Ok(replicas.map(|replica| (replica.block, (replica.generation, replica.length))).collect())
}

#[cfg(test)]
mod tests;
