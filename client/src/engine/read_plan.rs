//! Decides which replica of a block to read next, which one to use for a hedged read, and when to fail because none is
//! left.
//!
//! Replicas wait in a queue (`line`), in order of preference ([`super::latency`]). A replica that fails without
//! delivering any data in its turn is removed. A replica that fails after delivering data goes to the back of the
//! queue, because a connection may break while the reader is paused. So every turn either makes progress or shortens
//! the queue, and the plan always terminates.
//!
//! When the queue is empty, the locations are fetched from the namenode again. The first time, failed replicas get a
//! second turn. After that, only datanodes that were never tried are queued. The plan fails, with the cause for each
//! datanode, when the namenode's response contains no replica to try. So the namenode is always consulted last, and
//! replicas that are gone because the file was just deleted or the block just moved are not mistaken for data loss.
//!
//! While the reader waits for data, a hedged request may go to a *second* replica in addition to the *current* one. The
//! first to deliver becomes the current replica, and the other returns to the queue. At most these two requests are in
//! flight.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use doldam_proto::fault::Fault;
use doldam_proto::id::NodeId;
use doldam_proto::node::NodeAddress;

use crate::error::NodeFailure;

/// The next step of a block read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReadStep {
    /// Continue reading from this replica.
    Read(NodeAddress),
    /// Fetch the block's current locations from the namenode, then call [`ReadPlan::relocate`].
    Relocate,
    /// No replica is left.
    GiveUp(Vec<NodeFailure>),
}

/// Identifies one of the two replicas in a hedged read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    /// The replica being read.
    Current,
    /// The replica that received the hedged request.
    Second,
}

/// The action to take when a replica is late.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LateStep {
    /// Send a hedged request to this replica.
    Hedge(NodeAddress),
    /// Both requested replicas are late. Abandon the current replica, make the hedged one current, and send a new
    /// hedged request to the given replica.
    Replace(NodeAddress),
    /// Abandon the current replica and read from the next one. This happens if the current one is known to be
    /// unresponsive and the hedge budget is exhausted.
    Leave,
    /// Keep waiting.
    Wait,
}

/// Returns the failure message for a replica that is abandoned only because it sent nothing for `silent_for`.
pub(crate) fn silence(silent_for: Duration) -> String {
    format!("sent nothing within {silent_for:?}")
}

/// The replicas of one block in the order in which they are tried.
#[derive(Debug, Clone)]
pub(crate) struct ReadPlan {
    line: VecDeque<NodeAddress>,
    current: Option<Turn>,
    second: Option<Turn>,
    failures: Vec<NodeFailure>,
    /// The datanodes that have a corrupt replica. They are never retried, even if the namenode lists them again.
    bad: BTreeSet<NodeId>,
    relocated: bool,
    /// Whether the namenode's last response contained no replica to try.
    exhausted: bool,
}

/// One attempt to read from a replica.
#[derive(Debug, Clone)]
struct Turn {
    node: NodeAddress,
    /// Whether the replica has delivered any data in this attempt.
    progressed: bool,
}

impl Turn {
    fn to(node: NodeAddress) -> Self {
        Self { node, progressed: false }
    }
}

impl ReadPlan {
    /// Creates a plan for a block with `replicas`, ordered best first.
    pub(crate) fn new(replicas: Vec<NodeAddress>) -> Self {
        let mut plan = Self {
            line: VecDeque::new(),
            current: None,
            second: None,
            failures: Vec::new(),
            bad: BTreeSet::new(),
            relocated: false,
            exhausted: false,
        };
        plan.queue(replicas);
        plan
    }

    fn queue(&mut self, replicas: Vec<NodeAddress>) {
        let mut seen = BTreeSet::new();
        let mut line = replicas;
        line.retain(|node| !self.bad.contains(&node.id) && seen.insert(node.id));
        let failed: BTreeSet<NodeId> =
            self.failures.iter().filter_map(|failure| Some(failure.node.as_ref()?.id)).collect();
        line.retain(|node| !self.relocated || !failed.contains(&node.id));
        // Move failed datanodes to the back. The sort is stable, so the given order is otherwise kept.
        line.sort_by_key(|node| failed.contains(&node.id));
        self.line = line.into();
    }

    /// Returns the next step. Call this when no replica is being read.
    pub(crate) fn next(&mut self) -> ReadStep {
        if let Some(node) = self.line.pop_front() {
            self.current = Some(Turn::to(node.clone()));
            return ReadStep::Read(node);
        }
        if self.exhausted {
            return ReadStep::GiveUp(self.failures.clone());
        }
        ReadStep::Relocate
    }

    /// Returns the replica being read, or `None` if it has failed.
    pub(crate) fn current(&self) -> Option<&NodeAddress> {
        self.current.as_ref().map(|turn| &turn.node)
    }

    /// Returns the current or the second (hedged) replica.
    pub(crate) fn node(&self, side: Side) -> Option<&NodeAddress> {
        let turn = match side {
            Side::Current => &self.current,
            Side::Second => &self.second,
        };
        turn.as_ref().map(|turn| &turn.node)
    }

    /// Returns the queued replicas, so that the caller can sort them again by the latest observations.
    pub(crate) fn queue_mut(&mut self) -> &mut [NodeAddress] {
        self.line.make_contiguous()
    }

    /// Decides how to proceed when every requested replica has sent nothing for `silent_for`.
    ///
    /// `known_silent` means that the current datanode was recently unresponsive for other reads, and the next one was
    /// not. `take_hedge` returns whether the budget allows another request, and is called only if one would be sent.
    /// The last replica is never abandoned for being late.
    pub(crate) fn late(
        &mut self,
        silent_for: Duration,
        known_silent: bool,
        take_hedge: impl FnOnce() -> bool,
    ) -> LateStep {
        if self.current.is_none() || self.line.is_empty() {
            return LateStep::Wait;
        }
        if !take_hedge() {
            let leaves = known_silent && self.second.is_none();
            return if leaves { LateStep::Leave } else { LateStep::Wait };
        }
        let Some(node) = self.line.pop_front() else { return LateStep::Wait };
        match self.second.replace(Turn::to(node.clone())) {
            None => LateStep::Hedge(node),
            Some(second) => {
                if let Some(late) = self.current.replace(second) {
                    self.record_failure(late, silence(silent_for).into(), false);
                }
                LateStep::Replace(node)
            }
        }
    }

    /// Records that the replica `side` delivered verified bytes. Returns the other replica, whose request is cancelled.
    pub(crate) fn delivered(&mut self, side: Side) -> Option<NodeAddress> {
        let other = match (side, self.second.take()) {
            (Side::Second, Some(second)) => self.current.replace(second),
            (Side::Current | Side::Second, other) => other,
        };
        if let Some(turn) = &mut self.current {
            turn.progressed = true;
        }
        let other = other?.node;
        match side {
            // The hedged replica lost, but it was requested last and had less time. So it returns to the front of the
            // queue.
            Side::Current => self.line.push_front(other.clone()),
            Side::Second => self.line.push_back(other.clone()),
        }
        Some(other)
    }

    /// Cancels the hedged request, and returns its replica to the front of the queue.
    pub(crate) fn cancel_hedge(&mut self) {
        if let Some(second) = self.second.take() {
            self.line.push_front(second.node);
        }
    }

    /// Records that the replica `side` failed. `bad_data` means that it sent corrupt data or reported itself as bad. If
    /// the other replica of a hedged read has a request in flight, that replica becomes the current one.
    pub(crate) fn failed(&mut self, side: Side, cause: Fault, bad_data: bool) {
        let failed = match side {
            Side::Current => std::mem::replace(&mut self.current, self.second.take()),
            Side::Second => self.second.take(),
        };
        if let Some(failed) = failed {
            self.record_failure(failed, cause, bad_data);
        }
    }

    fn record_failure(&mut self, Turn { node, progressed }: Turn, cause: Fault, bad_data: bool) {
        if bad_data {
            self.bad.insert(node.id);
        } else if progressed {
            self.line.push_back(node.clone());
        }
        self.failures.retain(|failure| failure.node.as_ref().is_none_or(|seen| seen.id != node.id));
        self.failures.push(NodeFailure::new(Some(node), cause, bad_data));
    }

    /// Returns whether some datanode had a possibly transient failure and will be tried again.
    pub(crate) fn may_recover(&self) -> bool {
        !self.relocated && self.failures.iter().any(|failure| !failure.bad_data)
    }

    /// Supplies the locations that [`ReadStep::Relocate`] requested, ordered best first.
    pub(crate) fn relocate(&mut self, replicas: Vec<NodeAddress>) {
        self.queue(replicas);
        (self.relocated, self.exhausted) = (true, self.line.is_empty());
    }
}

/// The request size of a sequential reader. It is small after a seek, so that short reads are cheap, and grows with
/// each request, up to the rest of the block.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadAhead {
    next_bytes: u64,
}

impl ReadAhead {
    const AFTER_SEEK_BYTES: u64 = 256 << 10;
    const FROM_START_BYTES: u64 = 8 << 20;
    const GROWTH: u64 = 4;

    /// Creates the read-ahead state for a reader at `position`. A reader at offset 0 usually reads much of the file, so
    /// it starts with a larger request.
    pub(crate) fn starting_at(position: u64) -> Self {
        let next_bytes =
            if position == 0 { Self::FROM_START_BYTES } else { Self::AFTER_SEEK_BYTES };
        Self { next_bytes }
    }

    /// Returns the size of the next request, at most the `left` bytes that remain in the block.
    pub(crate) fn take(&mut self, left: u64) -> u64 {
        let bytes = self.next_bytes.min(left);
        self.next_bytes = self.next_bytes.saturating_mul(Self::GROWTH);
        bytes
    }
}

#[cfg(test)]
mod tests;
