//! The state of one block of a write: which datanodes have how many of its bytes, and how it continues after a failure.

use std::time::Duration;

use doldam_proto::block::{AllocatedBlock, BlockCommit};
use doldam_proto::fault::Fault;
use doldam_proto::id::NodeId;
use doldam_proto::node::NodeAddress;
use doldam_runtime::clock::Uptime;

use super::BUSY_TIMEOUT;
use super::messages::{Allocation, OpenTail, Recovery, ResumeAt, WriteAction};
use super::replace_datanode::DatanodeReplacement;
use crate::error::NodeFailure;

/// A pipeline that fails within this time counts as an immediate failure, which increases the retry backoff.
const IMMEDIATE_FAILURE_WITHIN: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Stage {
    /// The block needs a pipeline, to be requested once no other namenode request is in flight. With `stalled`, the
    /// last pipeline was closed for lack of data, and the request waits until there is more.
    Waiting {
        stalled: bool,
    },
    Requesting,
    /// A pipeline is allocated, and sending can start.
    Ready(AllocatedBlock, Option<ResumeAt>),
    Sending,
    /// All bytes are sent, and the final acknowledgement is outstanding.
    Sent,
}

/// The part of an open block that the whole pipeline has, and that a flush may report to the namenode.
#[derive(Debug, Clone)]
pub(super) struct Reached {
    pub(super) commit: BlockCommit,
    pub(super) synced: bool,
}

/// A block that is started but not fully acknowledged.
#[derive(Debug, Clone)]
pub(super) struct Block {
    pub(super) stage: Stage,
    /// The allocation of the current attempt, or of the last one.
    pub(super) current: Option<AllocatedBlock>,
    /// The number of bytes that every datanode in `holders` has.
    pub(super) acknowledged: u64,
    /// The datanodes that have the acknowledged bytes, in pipeline order, without those that failed.
    holders: Vec<NodeId>,
    /// The length that the namenode has recorded: bytes that were flushed or existed before this write.
    pub(super) flushed: u64,
    pub(super) reached: Option<Reached>,
    /// The greatest length that any pipeline has acknowledged.
    furthest: u64,
    /// `tried` lists the pipeline failures since `furthest` last grew. `rounds` counts how often the namenode had no
    /// datanode left to offer in that time.
    pub(super) tried: Vec<NodeFailure>,
    pub(super) rounds: u32,
    /// When the current pipeline started.
    began: Uptime,
    /// The number of consecutive pipelines that failed immediately, whether or not they made progress.
    immediate_failures: u32,
    /// When a pipeline was first refused by a busy datanode, and how many have been refused. Progress resets both.
    busy: Option<(Uptime, u32)>,
    pub(super) renewal: DatanodeReplacement,
    /// `recovered` is whether the block was resumed on surviving datanodes after a failure. `resent` is whether it
    /// restarted from its first byte.
    pub(super) recovered: bool,
    pub(super) resent: bool,
}

impl Block {
    fn new(stage: Stage) -> Self {
        Self {
            stage,
            current: None,
            acknowledged: 0,
            holders: Vec::new(),
            flushed: 0,
            reached: None,
            furthest: 0,
            tried: Vec::new(),
            rounds: 0,
            began: Uptime::ZERO,
            immediate_failures: 0,
            busy: None,
            renewal: DatanodeReplacement::new(),
            recovered: false,
            resent: false,
        }
    }

    /// Returns a block that still needs to be allocated.
    pub(super) fn waiting() -> Self {
        Self::new(Stage::Waiting { stalled: false })
    }

    /// Returns a block that is already allocated.
    pub(super) fn allocated(block: AllocatedBlock) -> Self {
        Self::new(Stage::Ready(block, None))
    }

    /// Returns the last block of an appended file, whose existing bytes the namenode has already recorded.
    pub(super) fn tail(tail: OpenTail) -> Self {
        let OpenTail { block, resume } = tail;
        let (length, holders) = (resume.length, resume.holders.clone());
        let stage = Stage::Ready(block, Some(resume));
        Self { acknowledged: length, holders, flushed: length, ..Self::new(stage) }
    }

    /// Returns whether the block still has bytes to send.
    pub(super) fn is_unsent(&self) -> bool {
        self.stage != Stage::Sent
    }

    /// Returns whether the block is being streamed to a pipeline or awaits its final acknowledgement.
    pub(super) fn is_streaming(&self) -> bool {
        matches!(self.stage, Stage::Sending | Stage::Sent)
    }

    /// Starts sending and returns the `Send` action, if the block has a pipeline ready.
    pub(super) fn take_ready(&mut self, now: Uptime) -> Option<WriteAction> {
        if !matches!(self.stage, Stage::Ready(..)) {
            return None;
        }
        let stage = std::mem::replace(&mut self.stage, Stage::Sending);
        let Stage::Ready(block, resume) = stage else { return None };
        self.current = Some(block.clone());
        self.began = now;
        self.renewal.begun(now);
        Some(WriteAction::Send { block, resume })
    }

    /// Returns the backoff level for the pause before the next pipeline. Pipelines that each make a little progress
    /// before failing are retried indefinitely, but with a pause.
    pub(super) fn pause_rounds(&self, attempts_max: u32) -> u32 {
        let refused = self.busy.map_or(0, |(_, refused)| refused);
        self.rounds.max(refused).max((self.immediate_failures + 1).saturating_sub(attempts_max))
    }

    /// Returns the pipeline recovery request, which asks for a new generation stamp and pipeline. Returns `None` if no
    /// part of the block is acknowledged or flushed, so that it must be sent from its start.
    pub(super) fn recovery(
        &self,
        index: u32,
        mut excluded: Vec<NodeId>,
        rounds: u32,
    ) -> Option<Recovery> {
        let current = self.current.as_ref()?;
        if self.acknowledged == 0 {
            return None;
        }
        // A datanode that failed only for another block still has this block's bytes, so do not exclude it.
        excluded.retain(|node| !self.holders.contains(node));
        Some(Recovery {
            index,
            block: current.id,
            generation: current.generation,
            acknowledged: self.acknowledged,
            survivors: self.holders.clone(),
            excluded,
            rounds,
        })
    }

    /// Returns the allocation request for sending the block from its start.
    pub(super) fn allocation(
        &self,
        index: u32,
        commits: Vec<BlockCommit>,
        excluded: Vec<NodeId>,
        rounds: u32,
    ) -> Allocation {
        let replaces = self.current.as_ref().map(|current| current.id);
        Allocation { index, commits, replaces, excluded, rounds }
    }

    /// Sets a pipeline that receives the block from its start.
    pub(super) fn start(&mut self, block: AllocatedBlock) {
        self.resent |= !self.tried.is_empty();
        (self.acknowledged, self.holders, self.reached) = (0, Vec::new(), None);
        self.stage = Stage::Ready(block, None);
    }

    /// Sets a pipeline that resumes the block after its first `length` bytes.
    pub(super) fn resume_after(
        &mut self,
        block: AllocatedBlock,
        length: u64,
        holders: Vec<NodeId>,
    ) {
        if length == 0 {
            return self.start(block);
        }
        self.recovered |= !self.tried.is_empty();
        (self.acknowledged, self.holders, self.reached) = (length, holders.clone(), None);
        self.stage = Stage::Ready(block, Some(ResumeAt { length, holders }));
    }

    /// Records that a flush has reported the block's first `length` bytes to the namenode.
    pub(super) fn flushed(&mut self, length: u64) {
        self.flushed = self.flushed.max(length);
        if self.acknowledged < self.flushed {
            // All of the block's datanodes failed during the flush. Leave `holders` empty, because the namenode has
            // recorded which datanodes have the flushed bytes.
            (self.acknowledged, self.holders) = (self.flushed, Vec::new());
        }
    }

    /// Records that the whole pipeline has the bytes that a flush is waiting for.
    pub(super) fn reached(&mut self, commit: BlockCommit, synced: bool) {
        // Ignore a report from an earlier pipeline, which proves nothing about the current one.
        let current = self.current.as_ref().map(|current| (current.id, current.generation));
        if current == Some((commit.id, commit.generation)) {
            self.reached = Some(Reached { commit, synced });
        }
    }

    /// Records that the pipeline ended before the block was finished, with `acknowledged` bytes acknowledged.
    fn ended(&mut self, acknowledged: u64) {
        // An acknowledgement beyond the resume point means that every datanode of the pipeline has those bytes.
        if acknowledged > self.acknowledged {
            self.acknowledged = acknowledged;
            self.holders = self.targets().iter().map(|target| target.id).collect();
        }
        // Progress resets the count of consecutive failures. Each byte can do so only once, so retries are bounded.
        if acknowledged > self.furthest {
            self.furthest = acknowledged;
            (self.rounds, self.tried, self.busy) = (0, Vec::new(), None);
        }
        self.reached = None;
    }

    /// Records that the pipeline was closed without a failure.
    pub(super) fn stalled(&mut self, acknowledged: u64) {
        self.ended(acknowledged);
        (self.immediate_failures, self.busy) = (0, None);
        self.stage = Stage::Waiting { stalled: true };
    }

    /// Records that a datanode of the pipeline is busy. Returns true if the block should be retried after a pause.
    /// Returns false if it has waited too long, so that the pipeline counts as failed.
    pub(super) fn wait(&mut self, now: Uptime, acknowledged: u64) -> bool {
        self.ended(acknowledged);
        let (since, refused) = self.busy.take().unwrap_or((now, 0));
        let waits = now.saturating_sub(since) < BUSY_TIMEOUT;
        if waits {
            self.busy = Some((since, refused + 1));
            self.stage = Stage::Waiting { stalled: false };
        }
        waits
    }

    /// Records a pipeline failure, and returns the datanode to blame.
    pub(super) fn failed(
        &mut self,
        now: Uptime,
        node: Option<NodeId>,
        cause: Fault,
        acknowledged: u64,
    ) -> Option<NodeId> {
        self.ended(acknowledged);
        let lasted = now.saturating_sub(self.began);
        self.immediate_failures =
            if lasted < IMMEDIATE_FAILURE_WITHIN { self.immediate_failures + 1 } else { 0 };
        self.renewal.broke(lasted);
        let targets = self.targets();
        let blamed = node
            .and_then(|id| targets.iter().find(|target| target.id == id))
            .or_else(|| targets.first())
            .cloned();
        let id = blamed.as_ref().map(|node| node.id);
        self.holders.retain(|holder| Some(*holder) != id);
        if self.holders.is_empty() && self.flushed == 0 {
            self.acknowledged = 0;
        }
        self.tried.push(NodeFailure::new(blamed, cause, false));
        self.stage = Stage::Waiting { stalled: false };
        id
    }

    /// Requests a new pipeline if this block's allocated but unused pipeline contains `node`, which failed for another
    /// block.
    pub(super) fn avoid(&mut self, node: NodeId) {
        if let Stage::Ready(block, None) = &self.stage
            && block.targets.iter().any(|target| target.id == node)
        {
            self.current = Some(block.clone());
            self.stage = Stage::Waiting { stalled: false };
        }
    }

    fn targets(&self) -> &[NodeAddress] {
        self.current.as_ref().map_or(&[], |current| &current.targets)
    }
}
