//! Block reports: compares a datanode's replicas with the durable state, by set hashes and bucket by bucket.
//!
//! Each heartbeat carries the set hash of the node's finalized replicas. If it differs from ours, the node is asked for
//! its bucket hashes, then for the contents of the buckets that differ. Each wrong entry is a [`Finding`]. The hashes
//! also differ harmlessly while blocks are added and deleted, so a comparison starts only when the node has just
//! registered, when its hash has not changed for [`STILL_AFTER`], or when the reconcile interval has passed.
//!
//! A comparison also starts when the planner needs fresh evidence, even if the hash matches: a heartbeat may have been
//! delayed, but a response is newer than its request ([`Step::Shown`]).
//!
//! The expected replicas are recorded when the list is *requested*. Each of them was stored before the node reads the
//! request, so a list without it proves that it is gone. Replicas added later prove nothing.
//!
//! A comparison that finds a missing replica does not confirm the node. The replica is first removed from its block's
//! locations, and then the node is compared again, because a confirmed node must hold everything listed for it.
//!
//! Replicas of unknown blocks that are kept after a restore ([`view::ReservedIdRanges`]) are not findings. They are
//! added to the expected set, or the node would be compared endlessly.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use doldam_proto::fingerprint::{Fingerprint, ReplicaId};
use doldam_proto::id::{BlockId, Generation, NodeId};

use super::Uptime;
use crate::engine::namespace::view::{self, ReplicaSum};
use crate::engine::tables::{StoreError, Tables};

/// The default of the longest time between two comparisons with a node whose hash differs.
pub const RECONCILE_EVERY: Duration = Duration::from_mins(1);
/// A hash that is the same for so long stands still. Not "since the last message": while a node drops many replicas its
/// messages follow each other faster than the drops do.
pub const STILL_AFTER: Duration = Duration::from_secs(1);
/// An answer that does not come within this time is asked for anew.
pub const ANSWER_MAX: Duration = Duration::from_secs(30);
/// A node is asked no more often than this, unless it registers: a difference that only time mends (a drop that was
/// ordered and may be lost) would else be compared as fast as the network carries it.
pub const RECONCILE_PAUSE: Duration = Duration::from_secs(1);
/// Where somebody waits for very many nodes, each is asked so much more seldom: an answer has 40 kB at the least.
const AWAITED_PAUSE_PER_NODE: Duration = Duration::from_millis(10);
/// A node that differs is asked for who waits so much more seldom than it takes to compare it: it may list all it has.
const AWAITED_PAUSE_FACTOR: u32 = 10;
/// About how many replicas one question may list, in the answer and in our own memory.
const LISTED_REPLICAS_MAX: u64 = 50_000;

/// The comparisons with all nodes.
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

/// What to do next with a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Ask for the hashes of all its buckets.
    ReportBuckets,
    /// Ask for the contents of these buckets.
    ListBuckets(Vec<u32>),
    /// Its hash is right: the node has what it is listed with.
    Confirmed,
    /// All buckets were compared, and nothing is missing: the node has what it was listed with when it was asked, at
    /// this time.
    Shown(Uptime),
}

/// A replica that is not as the durable state says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finding {
    /// The node holds it and is not in its set, or holds another length.
    Unexpected(ReplicaId),
    /// The node is in its set and does not hold it.
    Missing(BlockId, Generation),
}

#[derive(Debug)]
struct Progress {
    phase: Phase,
    /// The hash of the last message, and when it was first heard.
    root: Option<(Fingerprint, Uptime)>,
    replicas: u64,
    /// What is kept on the node of blocks that the state does not know, by bucket.
    unknown: BTreeMap<u32, ReplicaSum>,
    compared_at: Option<Uptime>,
    asked_at: Option<Uptime>,
    /// Their hash and ours when it was asked, and how long not to ask again for the same difference.
    asked_about: Option<(Fingerprint, Fingerprint)>,
    pause: Duration,
    /// How long the last comparison took.
    took: Duration,
}

#[derive(Debug)]
enum Phase {
    Idle,
    AwaitBuckets { until: Uptime },
    AwaitLists(Lists),
}

#[derive(Debug)]
struct Lists {
    /// Asked for and not yet answered, each with what must be in the answer.
    asked: BTreeMap<u32, BTreeMap<BlockId, (Generation, u64)>>,
    /// Not yet asked for.
    waiting: VecDeque<u32>,
    /// Something was missing.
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
        }
    }
}

impl BlockReports {
    /// Compares a node whose hash differs at least once per `reconcile_every`.
    pub fn new(reconcile_every: Duration) -> Self {
        Self { nodes: BTreeMap::new(), reconcile_every }
    }

    /// The node registered: all that was known of it is to be found out anew.
    pub fn registered(&mut self, node: NodeId) {
        self.nodes.insert(node, Progress::new());
    }

    /// Replicas that are kept although the state does not know their blocks, as far as they were listed.
    pub fn unknown_replicas(&self) -> u64 {
        let sums = self.nodes.values().flat_map(|progress| progress.unknown.values());
        sums.map(|sum| sum.count).sum()
    }

    /// A heartbeat with the hash `root` over `count` replicas came. If `is_awaited`, somebody waits for the node to be
    /// asked.
    ///
    /// # Errors
    /// If the store fails.
    pub fn heartbeat(
        &mut self,
        now: Uptime,
        node: NodeId,
        (root, count): (Fingerprint, u64),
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
        let is_waiting = match &progress.phase {
            Phase::Idle => false,
            Phase::AwaitBuckets { until } => now < *until,
            Phase::AwaitLists(lists) => now < lists.until,
        };
        if is_waiting {
            return Ok(None);
        }
        progress.phase = Phase::Idle;
        if !progress.unknown.is_empty() && !view::ReservedIdRanges::of(tables)?.keeps_any() {
            progress.unknown.clear();
        }
        let mut ours = view::replica_sum(tables, node)?.fingerprint;
        progress.unknown.values().for_each(|sum| ours.merge(&sum.fingerprint));
        let is_same = ours == root;
        if is_same {
            progress.compared_at = Some(now);
        }
        let is_wanted = is_awaited && progress.has_rested(now, is_same, nodes);
        // What nothing can be done about, such as a replica that is newer than the state, is compared ever more seldom.
        let is_repeated = progress.asked_about == Some((root, ours));
        let pause = if is_repeated { progress.pause } else { RECONCILE_PAUSE };
        let is_old = progress.compared_at.is_none_or(|at| now >= at + self.reconcile_every);
        let is_soon = progress.asked_at.is_some_and(|at| now < at + pause);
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

    /// The node answered with the hashes of its buckets; those it leaves out are empty.
    ///
    /// # Errors
    /// If the store fails.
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
        let lists = Lists { asked, waiting, has_lost: false, until: now };
        progress.phase = Phase::AwaitLists(lists);
        progress.ask_next(now, node, tables)
    }

    /// The node answered with the contents of one bucket. Returns what is not as it should be, and the next step
    /// once all that was asked for has been answered. An answer nobody asked for says nothing.
    ///
    /// # Errors
    /// If the store fails.
    pub fn listing(
        &mut self,
        now: Uptime,
        node: NodeId,
        (bucket, theirs): (u32, &[ReplicaId]),
        tables: &dyn Tables,
    ) -> Result<(Vec<Finding>, Option<Step>), StoreError> {
        let nothing = Ok((Vec::new(), None));
        let Some(progress) = self.nodes.get_mut(&node) else { return nothing };
        let Phase::AwaitLists(lists) = &mut progress.phase else { return nothing };
        let Some(mut expected) = lists.asked.remove(&bucket) else { return nothing };
        lists.until = now + ANSWER_MAX;

        let mut current = current_replicas(tables, node, bucket)?;
        expected.retain(|block, identity| current.get(block) == Some(identity));
        let skipped = view::ReservedIdRanges::of(tables)?;
        let mut unknown = ReplicaSum::default();
        let mut findings = Vec::new();
        for replica in theirs {
            let identity = (replica.generation, replica.length);
            // A block may be there under several generations.
            if expected.get(&replica.block).is_some_and(|known| known.0 == replica.generation) {
                expected.remove(&replica.block);
            }
            if current.get(&replica.block) == Some(&identity) {
                current.remove(&replica.block);
            } else if skipped.keeps(tables, replica.block)? {
                unknown.fingerprint.add(replica);
                unknown.count += 1;
            } else {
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
        let step = if is_answered { progress.ask_next(now, node, tables)? } else { None };
        Ok((findings, step))
    }
}

impl Progress {
    /// Whether the node, one of `nodes`, may be asked again because somebody waits for it.
    fn has_rested(&self, now: Uptime, is_same: bool, nodes: u32) -> bool {
        let listing = if is_same { Duration::ZERO } else { self.took * AWAITED_PAUSE_FACTOR };
        let pause = listing.max(AWAITED_PAUSE_PER_NODE * nodes);
        let pause = pause.clamp(RECONCILE_PAUSE, RECONCILE_EVERY);
        self.asked_at.is_none_or(|at| now >= at + pause)
    }

    /// Asks for as many of the waiting buckets as one answer may hold.
    fn ask_next(
        &mut self,
        now: Uptime,
        node: NodeId,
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
        let mut room = LISTED_REPLICAS_MAX;
        let mut buckets = Vec::new();
        while let Some(bucket) = lists.waiting.pop_front() {
            let expected = current_replicas(tables, node, bucket)?;
            room = room.saturating_sub(per_bucket.max(expected.len() as u64));
            lists.asked.insert(bucket, expected);
            buckets.push(bucket);
            if room == 0 {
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
