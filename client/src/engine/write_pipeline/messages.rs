//! The events that the write driver reports to the state machine, and the actions that it receives in return.

use doldam_proto::block::{AllocatedBlock, BlockCommit};
use doldam_proto::fault::Fault;
use doldam_proto::id::{BlockId, Generation, NodeId};

use crate::error::NodeFailure;

/// The concurrency and retry limits of one write.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_field_names, reason = "bounds are called so everywhere")]
pub(crate) struct WriteLimits {
    /// The maximum number of blocks that are sent concurrently.
    pub(crate) sending_max: usize,
    /// The maximum number of blocks that are started but not fully acknowledged.
    pub(crate) unfinished_max: usize,
    /// The maximum number of consecutive pipeline failures for one block. Pipelines that close without a failure do not
    /// count.
    pub(crate) attempts_max: u32,
}

/// Where a write starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum WriteStart {
    /// At the first byte of a new file. `first` is block 0, if the namenode allocated it with the file.
    New { first: Option<AllocatedBlock> },
    /// After the first `length` bytes of an existing file. `tail` is the partial last block, or `None` at a block
    /// boundary.
    Behind { length: u64, tail: Option<OpenTail> },
}

/// The partial last block of a file, which an append continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OpenTail {
    pub(crate) block: AllocatedBlock,
    pub(crate) resume: ResumeAt,
}

/// The point in a block at which a new pipeline resumes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ResumeAt {
    /// The number of bytes that are already written; never 0.
    pub(crate) length: u64,
    /// The datanodes that have these bytes. They come first in the pipeline.
    pub(crate) holders: Vec<NodeId>,
}

/// An input to the write state machine, from the data source, the namenode or a pipeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum WriteEvent {
    /// The source has data for `started` blocks. The first `whole` of them are complete, and the last has `filled`
    /// bytes.
    Available { started: u32, whole: u32, filled: u64 },
    /// The source has ended.
    Ended { length: u64 },
    /// The application is waiting for the file's first `length` bytes, which are all that it has written, to become
    /// visible. With `sync`, they must also reach stable storage.
    FlushWanted { length: u64, sync: bool },
    /// The namenode allocated a block.
    Allocated { block: AllocatedBlock },
    /// The namenode assigned a new generation stamp and pipeline to a partially written block. The datanodes in
    /// `holders` have the block's first `length` bytes. If the block must restart, `holders` is empty and `length` is
    /// 0.
    Recovered { block: AllocatedBlock, length: u64, holders: Vec<NodeId> },
    /// The namenode found no datanode other than the excluded ones. The request changed nothing.
    NoneLeft,
    /// The namenode made the first `length` bytes visible. `more_nodes` means that the open block has too few replicas
    /// and other datanodes are available.
    Flushed { length: u64, sync: bool, more_nodes: bool },
    /// All bytes of a block were sent to its pipeline.
    Sent { index: u32 },
    /// The whole pipeline has the bytes of the block that a flush is waiting for. With `synced`, they are on stable
    /// storage.
    Reached { index: u32, commit: BlockCommit, synced: bool },
    /// The pipeline acknowledged the whole block.
    Done { index: u32, commit: BlockCommit },
    /// The pipeline of a block failed at `node`, or at its first datanode if `node` is `None`. `acknowledged` is the
    /// number of bytes that the whole pipeline had acknowledged. For a resumed block, it is at least the length at
    /// which the pipeline resumed.
    Failed { index: u32, node: Option<NodeId>, cause: Fault, acknowledged: u64 },
    /// Like [`Failed`](Self::Failed), but `node` is only busy.
    Busy { index: u32, node: Option<NodeId>, cause: Fault, acknowledged: u64 },
    /// The pipeline was closed without a failure, because the source had nothing to send for too long or
    /// [`WriteAction::Leave`] requested it. All sent bytes were acknowledged.
    Stalled { index: u32, acknowledged: u64 },
    /// The bytes needed to resume the block are no longer in memory. The data source retains only those from offset
    /// `kept_from` onwards.
    Gone { index: u32, kept_from: u64 },
}

/// An action that the write driver must perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum WriteAction {
    /// Ask the namenode to allocate a block.
    Allocate(Allocation),
    /// Ask the namenode for a new generation stamp and pipeline for a partially written block.
    Recover(Recovery),
    /// Send a block to its pipeline, from its first byte or from the `resume` point.
    Send { block: AllocatedBlock, resume: Option<ResumeAt> },
    /// Close a block's pipeline once no acknowledgement is outstanding, and report that with [`WriteEvent::Stalled`].
    /// If the pipeline never becomes idle, it continues to the end of the block.
    Leave { index: u32 },
    /// Ask the namenode to make the bytes written so far visible.
    Flush(Flush),
    /// Ask the namenode to complete the file, which makes all of it visible.
    Complete { length: u64, commits: Vec<BlockCommit> },
    /// Abort the whole write, because no pipeline accepts this block.
    Fail { index: u32, tried: Vec<NodeFailure> },
}

/// A request to allocate a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Allocation {
    /// The index of the block in the file.
    pub(crate) index: u32,
    /// The commits (id, length and hash) of finished blocks that have not been sent to the namenode yet.
    pub(crate) commits: Vec<BlockCommit>,
    /// The id of the block from a failed attempt, which this allocation replaces.
    pub(crate) replaces: Option<BlockId>,
    /// The failed datanodes, which the namenode must not choose.
    pub(crate) excluded: Vec<NodeId>,
    /// The backoff level: the driver waits longer before the request as it grows. It grows while all datanodes fail, a
    /// datanode is busy, or pipelines keep failing immediately.
    pub(crate) rounds: u32,
}

/// A pipeline recovery request: asks for a new generation stamp and pipeline for a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Recovery {
    /// The index of the block in the file.
    pub(crate) index: u32,
    pub(crate) block: BlockId,
    /// The generation stamp of the pipeline that ended.
    pub(crate) generation: Generation,
    /// The number of bytes that every surviving datanode has.
    pub(crate) acknowledged: u64,
    /// The surviving datanodes, in pipeline order. If it is empty, the block rolls back to the length that the namenode
    /// has recorded.
    pub(crate) survivors: Vec<NodeId>,
    /// The failed datanodes, which the namenode must not choose.
    pub(crate) excluded: Vec<NodeId>,
    /// The backoff level, as in [`Allocation`].
    pub(crate) rounds: u32,
}

/// A request to make the bytes written so far visible.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Flush {
    /// The file length to make visible.
    pub(crate) length: u64,
    /// Whether these bytes are on stable storage.
    pub(crate) sync: bool,
    /// The commits (id, length and hash) of finished blocks that have not been sent to the namenode yet.
    pub(crate) commits: Vec<BlockCommit>,
    /// The flushed part of the open block; `None` if the flush ends at a block boundary.
    pub(crate) open: Option<BlockCommit>,
    /// Whether the namenode should report if more datanodes are available for the open block.
    pub(crate) ask_for_nodes: bool,
}
