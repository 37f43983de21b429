//! Decides what a write does next: which block is allocated, sent, sent again elsewhere, and when the file is
//! complete.
//!
//! The shell tells what happened ([`WritePipeline::handle`]) and then takes what to do
//! ([`WritePipeline::poll`]) until nothing is left. Rules:
//!
//! * At most one request to the namenode is under way, so commits arrive in order and none is told twice. Commits of
//!   finished blocks ride on the next allocation, the last ones on `Complete`.
//! * The next block starts when the bytes of the one before are *sent*, not when they are acknowledged: its
//!   stream overlaps with the disks' sync of the one before. Its pipeline is asked for earlier, one block ahead: the
//!   namenode syncs its journal before it answers, and a disk that is being written to takes its time.
//! * A failed pipeline blames the node it names, else its first: that node is passed over for a while, unless no other
//!   is left. The block is gone on with, before any new block, under a new generation: behind what all others have
//!   acknowledged. If nothing is acknowledged, or nobody who has it is left, it is allocated anew and sent from its
//!   start; unless a part of it was flushed or there before, which the namenode then goes back to.
//! * A busy datanode has not failed. The block is retried after a growing pause without excluding it. Only after
//!   [`BUSY_TIMEOUT`] without progress does the datanode count as failed.
//! * Only who acknowledged has what is acknowledged. A replacement counts when something beyond what it was to be
//!   given is acknowledged, since that comes from all of the pipeline.
//! * A pipeline whose source has nothing to send (an application that pauses) is closed without blame, and gone on
//!   with in the same way when there is more.
//! * A flush is told to the namenode when all before its end is acknowledged, and only by the pipeline that the open
//!   block has then.
//! * Too many pipelines that fail in a row end the write. One that had a byte acknowledged that never was before begins
//!   a new row.
//! * A block that stays open gets back the replicas that it lost ([`renewal`]).

mod block;
mod flush;
mod messages;
mod replace_datanode;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use doldam_proto::block::{AllocatedBlock, BlockBytes, BlockCommit};
use doldam_proto::digest::file::file_digest;
use doldam_proto::digest::{BlockDigest, ChainingValue, FileDigest};
use doldam_proto::id::NodeId;
use doldam_runtime::clock::Uptime;

use block::{Block, Stage};
use flush::Wanted;
pub(crate) use messages::{
    Allocation, Flush, OpenTail, Recovery, ResumeAt, WriteAction, WriteEvent, WriteLimits,
    WriteStart,
};

use crate::error::NodeFailure;

/// A node that failed is passed over for so many blocks, ...
const EXCLUSION_BLOCKS: usize = 16;
/// ... and no longer than this: a block may stay open for days, and the node be back in a moment. The namenode offers
/// none that it has not heard of for 3 s, so this is for those that only this writer finds wanting. If it were longer,
/// a node that was restarted would still be missing when the next one is.
const EXCLUSION_MAX: Duration = Duration::from_secs(30);
/// How long a block waits for busy datanodes without making progress.
pub(crate) const BUSY_TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Request {
    /// For a pipeline of this block.
    Block(u32),
    Flush,
}

/// The state of one write.
#[derive(Debug)]
pub(crate) struct WritePipeline {
    limits: WriteLimits,
    block_bytes: u64,
    /// Started, not acknowledged.
    blocks: BTreeMap<u32, Block>,
    /// The first block that is started, if there is one already.
    first: Option<Block>,
    /// Bytes of the file before the write.
    behind: u64,
    next_index: u32,
    started: u32,
    whole: u32,
    filled: u64,
    length: Option<u64>,
    wanted: Option<Wanted>,
    /// The open block, if it is on fewer nodes than it could be.
    short: Option<u32>,
    /// Who failed, how many blocks were finished then, and when that was.
    excluded: BTreeMap<NodeId, (usize, Uptime)>,
    /// Those of them who failed since the request under way was made.
    blamed_since: Vec<NodeId>,
    /// Finished blocks the namenode does not know of yet.
    commits: Vec<BlockCommit>,
    /// Those it is being told of.
    telling: Vec<BlockCommit>,
    /// What is under way.
    request: Option<Request>,
    values: BTreeMap<u32, ChainingValue>,
    first_root: Option<FileDigest>,
    rewritten: BTreeSet<u32>,
    recovered: BTreeSet<u32>,
    failed: VecDeque<u32>,
    over: bool,
}

impl WritePipeline {
    /// A write that starts.
    pub(crate) fn new(limits: WriteLimits, block_bytes: BlockBytes, start: WriteStart) -> Self {
        let block_bytes = block_bytes.get();
        let (behind, first) = match start {
            WriteStart::New { first } => (0, first.map(Block::allocated)),
            WriteStart::Behind { length, tail } => (length, tail.map(Block::tail)),
        };
        let first_index = (behind / block_bytes) as u32;
        Self {
            limits,
            block_bytes,
            blocks: BTreeMap::new(),
            first,
            behind,
            next_index: first_index,
            started: first_index,
            whole: first_index,
            filled: 0,
            length: None,
            wanted: None,
            short: None,
            excluded: BTreeMap::new(),
            blamed_since: Vec::new(),
            commits: Vec::new(),
            telling: Vec::new(),
            request: None,
            values: BTreeMap::new(),
            first_root: None,
            rewritten: BTreeSet::new(),
            recovered: BTreeSet::new(),
            failed: VecDeque::new(),
            over: false,
        }
    }

    /// Blocks that were sent again from their start because nobody was left who had a part of them.
    pub(crate) fn rewritten_blocks(&self) -> u32 {
        self.rewritten.len() as u32
    }

    /// Blocks that were gone on with by other pipelines than the one that began them.
    pub(crate) fn recovered_blocks(&self) -> u32 {
        self.recovered.len() as u32
    }

    /// Digest of the file from the values of its blocks, once all are acknowledged; `None` if some were there before.
    pub(crate) fn digest(&self) -> Option<FileDigest> {
        let from_the_start = self.values.keys().next().is_none_or(|first| *first == 0);
        if !from_the_start || (self.values.is_empty() && self.behind > 0) {
            return None;
        }
        let mut values = self.values.values();
        let first = values
            .next()
            .map(|&chaining_value| BlockDigest { chaining_value, root_value: self.first_root });
        let rest: Vec<ChainingValue> = values.copied().collect();
        file_digest(first.as_ref(), &rest)
    }

    /// Takes note of what happened. Events about blocks that are not under way are late and change nothing.
    pub(crate) fn handle(&mut self, now: Uptime, event: WriteEvent) {
        match event {
            WriteEvent::Available { started, whole, filled } => {
                let filled = if started > self.started { filled } else { filled.max(self.filled) };
                self.started = self.started.max(started);
                self.whole = self.whole.max(whole);
                self.filled = filled;
            }
            WriteEvent::Ended { length } => self.length = Some(length),
            WriteEvent::FlushWanted { length, sync } => self.wanted = Some(Wanted { length, sync }),
            WriteEvent::Allocated { block } => self.allocated(block),
            WriteEvent::Recovered { block, length, holders } => {
                self.recovered(block, length, holders);
            }
            WriteEvent::NoneLeft => self.none_left(),
            WriteEvent::Flushed { length, sync, more_nodes } => {
                self.flushed(length, sync, more_nodes);
            }
            WriteEvent::Sent { index } => {
                if let Some(block) = self.streaming(index) {
                    block.stage = Stage::Sent;
                }
            }
            WriteEvent::Reached { index, commit, synced } => {
                if let Some(block) = self.streaming(index) {
                    block.reached(commit, synced);
                }
            }
            WriteEvent::Done { index, commit } => self.done(index, commit),
            WriteEvent::Failed { index, node, cause, acknowledged } => {
                self.failed(now, index, node, cause, acknowledged);
            }
            WriteEvent::Busy { index, node, cause, acknowledged } => {
                if self.streaming(index).is_some_and(|block| !block.wait(now, acknowledged)) {
                    self.failed(now, index, node, cause, acknowledged);
                }
            }
            WriteEvent::Stalled { index, acknowledged } => {
                if let Some(block) = self.streaming(index) {
                    block.stalled(acknowledged);
                }
            }
            WriteEvent::Gone { index, kept_from } => self.gone(index, kept_from),
        }
    }

    /// What to do next; call until `None`.
    pub(crate) fn poll(&mut self, now: Uptime) -> Option<WriteAction> {
        if self.over {
            return None;
        }
        if let Some(index) = self.failed.pop_front() {
            self.over = true;
            let tried = self.blocks.remove(&index).map(|block| block.tried).unwrap_or_default();
            return Some(WriteAction::Fail { index, tried });
        }
        self.start_blocks();
        self.take_ready(now)
            .or_else(|| self.poll_pipeline(now))
            .or_else(|| self.poll_flush(now))
            .or_else(|| self.poll_renewal())
            .or_else(|| self.poll_complete())
    }

    fn start_blocks(&mut self) {
        while self.next_index < self.started
            && self.blocks.len() < self.limits.unfinished_max
            && self.unsent() <= self.limits.sending_max
        {
            // Whatever the first block is, only the first block that is started is it.
            let block = self.first.take().unwrap_or_else(Block::waiting);
            self.blocks.insert(self.next_index, block);
            self.next_index += 1;
        }
    }

    fn unsent(&self) -> usize {
        self.blocks.values().filter(|block| block.is_unsent()).count()
    }

    /// The first block that can be sent. One that is only prepared waits for those before it, also while these have no
    /// pipeline.
    fn take_ready(&mut self, now: Uptime) -> Option<WriteAction> {
        let unsent = self.blocks.values_mut().filter(|block| block.is_unsent());
        unsent.take(self.limits.sending_max).find_map(|block| block.take_ready(now))
    }

    /// The block, if a pipeline has it.
    fn streaming(&mut self, index: u32) -> Option<&mut Block> {
        self.blocks.get_mut(&index).filter(|block| block.is_streaming())
    }

    /// Whether there is anything to send of a block whose source had stalled.
    fn has_more(&self, index: u32, acknowledged: u64) -> bool {
        let last = index + 1 == self.started;
        index < self.whole || (last && self.filled > acknowledged) || self.flush_waits_for(index)
    }

    /// Blocks in order: what is to be gone on with comes before what is new.
    fn poll_pipeline(&mut self, now: Uptime) -> Option<WriteAction> {
        if self.request.is_some() {
            return None;
        }
        let waits = |(index, block): &(&u32, &Block)| match block.stage {
            Stage::Waiting { stalled } => !stalled || self.has_more(**index, block.acknowledged),
            Stage::Requesting | Stage::Ready(..) | Stage::Sending | Stage::Sent => false,
        };
        let index = *self.blocks.iter().find(waits)?.0;
        let block = self.blocks.get_mut(&index)?;
        block.stage = Stage::Requesting;
        self.request = Some(Request::Block(index));
        self.blamed_since.clear();
        self.excluded.retain(|_, (_, since)| now.saturating_sub(*since) < EXCLUSION_MAX);
        let excluded: Vec<NodeId> = self.excluded.keys().copied().collect();
        let rounds = block.pause_rounds(self.limits.attempts_max);
        if let Some(recovery) = block.recovery(index, excluded.clone(), rounds) {
            return Some(WriteAction::Recover(recovery));
        }
        self.telling = std::mem::take(&mut self.commits);
        let commits = self.telling.clone();
        Some(WriteAction::Allocate(block.allocation(index, commits, excluded, rounds)))
    }

    /// The end of a pipeline that more nodes could serve, unless the block is about to end anyway.
    fn poll_renewal(&mut self) -> Option<WriteAction> {
        let index = self.short.take()?;
        if index < self.whole || self.length.is_some() {
            return None;
        }
        self.streaming(index)?.renewal.left();
        Some(WriteAction::Leave { index })
    }

    fn poll_complete(&mut self) -> Option<WriteAction> {
        let length = self.length?;
        let all_started = self.next_index == self.started;
        if !all_started || !self.blocks.is_empty() || self.request.is_some() {
            return None;
        }
        self.over = true;
        Some(WriteAction::Complete { length, commits: std::mem::take(&mut self.commits) })
    }

    /// The block that was asked for, if it is this one.
    fn answered(&mut self, index: u32) -> Option<&mut Block> {
        if self.request != Some(Request::Block(index)) {
            return None;
        }
        self.request = None;
        self.blocks.get_mut(&index)
    }

    fn allocated(&mut self, allocated: AllocatedBlock) {
        let blamed = std::mem::take(&mut self.blamed_since);
        if let Some(block) = self.answered(allocated.index) {
            block.start(allocated);
            for node in blamed {
                block.avoid(node);
            }
            self.telling.clear();
        }
    }

    fn recovered(&mut self, recovered: AllocatedBlock, length: u64, holders: Vec<NodeId>) {
        if let Some(block) = self.answered(recovered.index) {
            block.go_on(recovered, length, holders);
        }
    }

    fn none_left(&mut self) {
        let Some(Request::Block(index)) = self.request else { return };
        self.request = None;
        // The refused request changed nothing: its commits are still to be told, before any newer ones.
        let newer = std::mem::replace(&mut self.commits, std::mem::take(&mut self.telling));
        self.commits.extend(newer);
        self.excluded.clear();
        if let Some(block) = self.blocks.get_mut(&index) {
            block.stage = Stage::Waiting { stalled: false };
            block.rounds += 1;
            if block.rounds > self.limits.attempts_max {
                self.failed.push_back(index);
            }
        }
    }

    fn done(&mut self, index: u32, commit: BlockCommit) {
        if self.streaming(index).is_none() {
            return;
        }
        let Some(block) = self.blocks.remove(&index) else { return };
        if block.resent {
            self.rewritten.insert(index);
        } else if block.recovered {
            self.recovered.insert(index);
        }
        self.values.insert(index, commit.chaining_value);
        let finished = self.values.len();
        self.excluded.retain(|_, (since, _)| finished - *since < EXCLUSION_BLOCKS);
        if index == 0 {
            self.first_root = commit.root_value;
        }
        self.commits.push(commit);
    }

    fn failed(
        &mut self,
        now: Uptime,
        index: u32,
        node: Option<NodeId>,
        cause: String,
        acknowledged: u64,
    ) {
        let finished = self.values.len();
        let Some(block) = self.streaming(index) else { return };
        let blamed = block.failed(now, node, cause, acknowledged);
        let tried = block.tried.len() as u32;
        if let Some(node) = blamed {
            self.excluded.insert(node, (finished, now));
            self.blamed_since.push(node);
            self.blocks.values_mut().for_each(|block| block.avoid(node));
        }
        if tried >= self.limits.attempts_max {
            self.failed.push_back(index);
        }
    }

    /// Nobody has the start of a block any more, neither the cluster nor the source.
    fn gone(&mut self, index: u32, kept_from: u64) {
        let Some(block) = self.blocks.get_mut(&index) else { return };
        let cause = format!(
            "all datanodes with the block failed, and the client no longer retains its first {kept_from} acknowledged \
             bytes (retained_bytes_max)"
        );
        block.tried.push(NodeFailure { node: None, cause, bad_data: false });
        self.failed.push_back(index);
    }
}

#[cfg(test)]
mod model_test;
#[cfg(test)]
mod pipeline_recovery_test;
#[cfg(test)]
mod replace_datanode_test;
#[cfg(test)]
mod tests;
