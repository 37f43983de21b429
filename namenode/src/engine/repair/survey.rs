//! Surveys: scans that visit each block that may be unhealthy exactly once, to count it and to refill the repair queue.
//!
//! A block is unhealthy only if the metadata records it as mis-replicated, or if one of its datanodes is offline. So a
//! survey reads the blocks of the offline datanodes and then the mis-replicated ones, and its cost does not depend on
//! the healthy part of the cluster. A block that both of these sources list belongs to the first.
//!
//! A survey never pauses for a full queue: it must finish the count, and find the blocks that are closest to loss. The
//! next one starts where the queue first lacked space, so that blocks whose repair keeps failing cannot starve others.

mod listing;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use doldam_proto::id::{BlockId, NodeId};
use doldam_runtime::planted::{Safeguard, is_off};

use self::listing::Listing;
use super::scan::Rest;
use super::under_replicated::RepairQueue;
use crate::engine::cluster::{Cluster, Node, Uptime};
use crate::engine::namespace::view::{self, Block};
use crate::engine::tables::{StoreError, Tables};

/// The shortest interval between two surveys while all blocks fit in the queue. They only guard against missed events.
pub const SURVEY_EVERY: Duration = Duration::from_mins(1);
/// The shortest interval between two surveys while blocks are outside the queue, unless the queue runs out of work.
pub const RECOUNT_EVERY: Duration = Duration::from_secs(5);

/// A list of blocks in the metadata, in order of their ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The blocks with a good replica on one of the survey's datanodes.
    Nodes,
    /// The blocks recorded as mis-replicated.
    Misreplicated,
}

/// The part of a source that follows `after` and ends with `last`.
#[derive(Debug, Clone, Copy)]
struct Segment {
    source: Source,
    after: Option<BlockId>,
    last: Option<BlockId>,
}

/// The schedule of the surveys, and the position of the running one.
#[derive(Debug)]
pub struct Surveys {
    /// What the running survey has yet to read; empty if none is running.
    segments: VecDeque<Segment>,
    /// The progress within the first segment, if that has begun and its source is `Nodes`.
    listing: Option<Listing>,
    /// The datanodes whose blocks the latest survey reads.
    nodes: BTreeSet<NodeId>,
    /// How many of them had replicas when it began.
    nodes_with_replicas: usize,
    /// The datanodes that have been offline since the latest survey began.
    offline: BTreeSet<NodeId>,
    /// Where the latest batch began.
    batch: Option<Segment>,
    /// Where the next survey starts.
    resume: Option<Segment>,
    is_wanted: bool,
    has_completed: bool,
    rest: Rest,
    /// The queue's count of started repairs when the latest survey began.
    repairs_before: u64,
}

impl Surveys {
    /// Creates a schedule whose first survey is due immediately.
    pub fn new(now: Uptime) -> Self {
        Self {
            segments: VecDeque::new(),
            listing: None,
            nodes: BTreeSet::new(),
            nodes_with_replicas: 0,
            offline: BTreeSet::new(),
            batch: None,
            resume: None,
            is_wanted: true,
            has_completed: false,
            rest: Rest::new(now),
            repairs_before: 0,
        }
    }

    /// Requests a complete survey that begins after this call.
    pub fn hurry(&mut self) {
        self.is_wanted = true;
    }

    /// Records that a datanode is no longer offline.
    pub fn node_returned(&mut self, node: NodeId) {
        self.offline.remove(&node);
    }

    /// Returns whether a survey is running or was requested.
    pub fn has_work(&self) -> bool {
        self.is_wanted || !self.segments.is_empty()
    }

    /// Returns whether a survey is running, and `node` has been offline since it began.
    pub(super) fn is_reading(&self, node: NodeId) -> bool {
        self.offline.contains(&node)
    }

    /// Returns whether the latest survey reads the blocks of `node`.
    pub(super) fn covers(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }

    /// Returns whether the latest survey should replace the scans of datanodes that were lost `together`. If these are
    /// a small part of it, their own scans find a last replica much sooner.
    pub(super) fn replaces_scans(&self, together: usize) -> bool {
        together * 4 > self.nodes_with_replicas
    }

    /// Returns whether the first survey has ended.
    pub fn has_completed(&self) -> bool {
        self.has_completed
    }

    /// Starts a survey if one is due, and returns whether it did.
    ///
    /// # Errors
    /// If the store fails.
    pub fn begin_if_due(
        &mut self,
        now: Uptime,
        queue: &mut RepairQueue,
        cluster: &Cluster,
        tables: &dyn Tables,
    ) -> Result<bool, StoreError> {
        if !self.segments.is_empty() || !self.is_due(now, queue) {
            return Ok(false);
        }
        let ids = |is_wanted: &dyn Fn(&Node) -> bool| {
            let nodes = cluster.with_forgotten();
            nodes.filter(|node| is_wanted(node)).map(|node| node.identity.id).collect()
        };
        // A datanode that is leaving has scans of its own, but the queue may have refused their blocks too.
        let has_overflowed = queue.overflow().has_blocks();
        self.offline = ids(&|node| node.standing().is_lost());
        self.nodes = ids(&|node| {
            node.standing().is_lost() || (has_overflowed && !node.mode.is_in_service())
        });
        if is_off(Safeguard::RescanAfterOverflow) {
            self.nodes.clear();
        }
        self.nodes_with_replicas = 0;
        for node in &self.nodes {
            self.nodes_with_replicas += usize::from(view::replica_sum(tables, *node)?.count > 0);
        }
        let sources = [Source::Nodes, Source::Misreplicated].into_iter();
        self.segments = segments(sources, self.resume.take());
        self.batch = None;
        self.is_wanted = false;
        self.repairs_before = queue.repairs_started();
        self.rest.begin();
        queue.overflow_mut().begin_survey();
        Ok(true)
    }

    fn is_due(&self, now: Uptime, queue: &RepairQueue) -> bool {
        let interval = if queue.overflow().has_blocks() { RECOUNT_EVERY } else { SURVEY_EVERY };
        // Without progress, the next survey would only find the same blocks.
        let needs_refill = queue.is_running_low() && queue.repairs_started() > self.repairs_before;
        self.is_wanted || needs_refill || self.rest.is_over(now, interval)
    }

    /// Returns up to `count` further blocks of the running survey with their source, or `None` if no survey is running.
    /// Call [`batch_done`](Self::batch_done) once they are assessed.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn next_batch(
        &mut self,
        count: usize,
        tables: &dyn Tables,
    ) -> Result<Option<(Source, Vec<BlockId>)>, StoreError> {
        while let Some(segment) = self.segments.pop_front() {
            let source = segment.source;
            let after = segment.after.unwrap_or_default();
            let (mut blocks, mut has_more) = if source == Source::Nodes {
                let listing = self.listing.get_or_insert_with(|| Listing::new(&self.nodes, after));
                (listing.take(&self.nodes, count, tables)?, !listing.is_done())
            } else {
                let blocks = view::debts(tables, after, count)?;
                let is_full = blocks.len() == count;
                (blocks, is_full)
            };
            if let Some(last) = segment.last {
                has_more &= blocks.last().is_none_or(|block| *block < last);
                blocks.retain(|block| *block <= last);
            }
            if has_more {
                let after = blocks.last().copied().or(segment.after);
                self.segments.push_front(Segment { after, ..segment });
            } else {
                self.listing = None;
            }
            if has_more || !blocks.is_empty() || self.segments.is_empty() {
                self.batch = Some(segment);
                self.rest.add(blocks.len());
                return Ok(Some((source, blocks)));
            }
        }
        Ok(None)
    }

    /// Returns the blocks that the next batch will probably have.
    pub(super) fn upcoming(
        &self,
        count: usize,
        tables: &dyn Tables,
    ) -> Result<Vec<BlockId>, StoreError> {
        match self.segments.front() {
            Some(it) if it.source == Source::Misreplicated => {
                view::debts(tables, it.after.unwrap_or_default(), count)
            }
            _ => Ok(self.listing.as_ref().map_or_else(Vec::new, |it| it.peek(count).to_vec())),
        }
    }

    /// Returns whether the survey counts `block` when it finds it in `source`.
    pub fn belongs_to(&self, block: &Block, source: Source) -> bool {
        block.good.iter().any(|node| self.nodes.contains(node)) == (source == Source::Nodes)
    }

    /// Ends a batch. If it was the last one, returns the offline datanodes whose blocks are now counted.
    pub fn batch_done(&mut self, now: Uptime, queue: &mut RepairQueue) -> Option<BTreeSet<NodeId>> {
        if self.resume.is_none() && queue.overflow().most_urgent().is_some() {
            self.resume = self.batch;
        }
        if !self.segments.is_empty() {
            return None;
        }
        self.has_completed = true;
        self.rest.end(now);
        queue.overflow_mut().end_survey();
        Some(std::mem::take(&mut self.offline))
    }
}

/// Returns the segments that cover the sorted `sources` once, starting at `resume` and wrapping around.
fn segments(sources: impl Iterator<Item = Source>, resume: Option<Segment>) -> VecDeque<Segment> {
    let mut segments: VecDeque<Segment> =
        sources.map(|source| Segment { source, after: None, last: None }).collect();
    let Some(Segment { source, after, .. }) = resume else { return segments };
    segments.rotate_left(segments.partition_point(|segment| segment.source < source));
    if segments[0].source == source && after.is_some() {
        segments[0].after = after;
        segments.push_back(Segment { source, after: None, last: after });
    }
    segments
}
