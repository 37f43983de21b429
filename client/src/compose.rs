//! Builds files from data that is already in the cluster. The datanodes create the blocks, and no data passes through
//! the client.
//!
//! A [`Planner`] splits a sequence of source files into new blocks, and [`make_blocks`] has the datanodes build several
//! of them at a time. Each block is preferably built by the datanodes that hold most of its data. Other datanodes fetch
//! the data that they lack. Each datanode builds its replica independently, so the failure of one is not an error: the
//! block is under-replicated until the cluster re-replicates it.

pub(crate) mod concat;
pub(crate) mod copy;

use std::collections::VecDeque;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::block::{AllocatedBlock, BlockCommit, LocatedBlock};
use doldam_proto::convert::compose::BlockPiece;
use doldam_proto::digest::FileDigest;
use doldam_proto::digest::block::BlockDigest;
use doldam_proto::digest::file::FileTree;
use doldam_proto::file::FileStatus;
use doldam_proto::id::{BlockId, InodeId};
use doldam_proto::limits::GROUP_BYTES;
use doldam_proto::path::FsPath;
use doldam_runtime::planted::{Safeguard, is_off};
use futures::stream::{BoxStream, FuturesUnordered, StreamExt, TryStreamExt, try_unfold};
use tokio::sync::Mutex;

use crate::Progress;
use crate::block_stream::StreamFailure;
use crate::block_stream::compose::{NewBlock, Recipe, compose_block};
use crate::block_stream::patch::Patched;
use crate::client::Inner;
use crate::engine::write_pipeline::Allocation;
use crate::error::{ClientError, NodeFailure};
use crate::patch::BlockChanges;
use crate::read::open_file::OpenFile;
use crate::write::driver::OpenWrite;

/// The maximum number of replica locations of a source block that are sent to the datanode that builds the new block.
const SOURCES_MAX: usize = 3;
/// The number of blocks that are committed in one namenode call. Their space stays reserved until then.
const COMMITS_PER_CALL: usize = 16;

/// A byte range within one block of a source file.
struct Part {
    file: Arc<OpenFile>,
    index: u32,
    start: u64,
    length: u64,
}

/// A block to build: its index in the new file, and the source ranges that it consists of.
pub(crate) struct Plan {
    index: u32,
    parts: Vec<Part>,
    /// For a patched block: the bytes that replace those of its only part, or follow it.
    changes: Option<BlockChanges>,
    /// The block for the first attempt, if it is allocated already.
    allocated: Option<AllocatedBlock>,
}

impl Plan {
    /// Plans a block that starts with `kept` bytes of the block at the same `index` of `file`, and has `changes`.
    pub(crate) fn patched(
        file: &Arc<OpenFile>,
        index: u32,
        kept: u64,
        changes: BlockChanges,
        allocated: Option<AllocatedBlock>,
    ) -> Self {
        let base =
            (kept > 0).then(|| Part { file: Arc::clone(file), index, start: 0, length: kept });
        // A copy shares an unchanged block without adding to its file.
        let is_copy = changes.is_empty() && [changes.length, file.block_length(index)] == [kept; 2];
        let changes = (!is_copy).then_some(changes);
        Self { index, parts: base.into_iter().collect(), changes, allocated }
    }
}

/// The next bytes of the new file.
pub(crate) enum Source {
    /// All of a file.
    File(FsPath),
    /// A `range` of a part of the multipart upload of `path`. The part's offsets begin at `start`.
    Part { path: FsPath, inode: InodeId, start: u64, range: Range<u64> },
    /// This many bytes whose blocks need not be built. They start at a block boundary, and end at one or with the file.
    Present(u64),
}

/// Splits the concatenation of several files into the blocks of a new file.
pub(crate) struct Planner {
    inner: Arc<Inner>,
    waiting: VecDeque<Source>,
    /// The current source file, and the range of it that is not assigned to blocks yet.
    current: Option<(Arc<OpenFile>, Range<u64>)>,
    opened: Vec<FileStatus>,
    block_bytes: u64,
    /// The length of the new file that has been planned so far.
    length: u64,
    /// The first block to build, if it is allocated already.
    allocated: Option<AllocatedBlock>,
}

impl Planner {
    /// Starts planning at block `first` of `file`. The earlier blocks of `file` are skipped, and keep their place in
    /// the new file. The files in `behind` are appended after `file`.
    pub(crate) fn new(
        inner: &Arc<Inner>,
        file: Arc<OpenFile>,
        first: u32,
        behind: Vec<FsPath>,
        block_bytes: u64,
    ) -> Self {
        let start = u64::from(first) * block_bytes;
        let behind = behind.into_iter().map(Source::File).collect();
        let rest = start..file.status.length;
        Self { current: Some((file, rest)), length: start, ..Self::of(inner, behind, block_bytes) }
    }

    /// Starts planning a file that consists of `sources`.
    pub(crate) fn of(inner: &Arc<Inner>, sources: VecDeque<Source>, block_bytes: u64) -> Self {
        Self {
            inner: Arc::clone(inner),
            waiting: sources,
            current: None,
            opened: Vec::new(),
            block_bytes,
            length: 0,
            allocated: None,
        }
    }

    /// Returns the length of the new file. It is final once all blocks are planned.
    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// Returns the status of each source file except the first, as it was when that file was opened.
    pub(crate) fn opened(&self) -> &[FileStatus] {
        &self.opened
    }

    async fn next(&mut self) -> Result<Option<Plan>, ClientError> {
        let (mut room, mut parts) = (self.block_bytes, Vec::new());
        while room > 0 {
            let Some((file, rest)) = &mut self.current else {
                match self.waiting.pop_front() {
                    Some(Source::File(path)) => {
                        let file = OpenFile::open(&self.inner, path).await?;
                        self.opened.push(file.status.clone());
                        let all = 0..file.status.length;
                        self.current = Some((file, all));
                    }
                    Some(Source::Part { path, inode, start, range }) => {
                        let part = OpenFile::open_part(&self.inner, path, inode, start).await?;
                        self.current = Some((part, range));
                    }
                    Some(Source::Present(length)) => {
                        assert!(parts.is_empty(), "present blocks start at a block boundary");
                        self.length += length;
                    }
                    None => break,
                }
                continue;
            };
            let left = rest.end - rest.start;
            if left == 0 {
                self.current = None;
                continue;
            }
            let size = file.status.block_bytes;
            let index = (rest.start / size) as u32;
            let start = rest.start - file.block_start(index);
            let length = left.min(size - rest.start % size).min(room);
            parts.push(Part { file: Arc::clone(file), index, start, length });
            rest.start += length;
            room -= length;
        }
        let index = (self.length / self.block_bytes) as u32;
        self.length += self.block_bytes - room;
        let allocated = self.allocated.take();
        Ok((!parts.is_empty()).then_some(Plan { index, parts, changes: None, allocated }))
    }
}

impl Part {
    /// Describes this range and its replica locations for a datanode. With `refresh`, the locations are fetched from
    /// the namenode again, because the cached ones failed.
    async fn piece(&self, refresh: bool) -> Result<BlockPiece, ClientError> {
        let found = if refresh {
            self.file.relocate(self.index).await
        } else {
            self.file.block(self.index).await
        };
        let block = found?;
        let mut replicas = self.file.ordered(&block);
        replicas.truncate(SOURCES_MAX);
        let source = LocatedBlock { replicas, ..block };
        Ok(BlockPiece { source, start: self.start, length: self.length })
    }
}

/// Returns all of a `file` that has one block.
pub(crate) async fn only_piece(file: &Arc<OpenFile>) -> Result<BlockPiece, ClientError> {
    let length = file.status.length;
    Part { file: Arc::clone(file), index: 0, start: 0, length }.piece(false).await
}

/// The result of building the blocks of a file.
pub(crate) struct ComposedBlocks {
    /// The commits (id, length and hash) of finished blocks that have not been sent to the namenode yet.
    pub(crate) commits: Vec<BlockCommit>,
    /// The digest of a file that consists of these blocks; `None` unless they include block 0.
    pub(crate) digest: Option<FileDigest>,
    /// The number of blocks that took more than one attempt.
    pub(crate) rewritten: u32,
}

/// Has the datanodes build all planned blocks, `parallel` at a time.
pub(crate) async fn make_blocks(
    write: &OpenWrite,
    planner: &Arc<Mutex<Planner>>,
    parallel: usize,
    progress: Option<&Progress>,
) -> Result<ComposedBlocks, ClientError> {
    // The planner is shared rather than borrowed, because with a borrow the compiler cannot prove that the future is
    // `Send`.
    let plans = try_unfold(Arc::clone(planner), async |planner| {
        let plan = planner.lock().await.next().await?;
        Ok::<_, ClientError>(plan.map(|plan| (plan, planner)))
    });
    make_planned(write, plans.boxed(), parallel, progress).await
}

/// Has the datanodes build the blocks of `plans`, `parallel` at a time.
pub(crate) async fn make_planned(
    write: &OpenWrite,
    plans: BoxStream<'_, Result<Plan, ClientError>>,
    parallel: usize,
    progress: Option<&Progress>,
) -> Result<ComposedBlocks, ClientError> {
    let making = plans.map_ok(|plan| make_block(write, plan)).try_buffered(parallel);
    let (mut making, mut tree) = (pin!(making), FileTree::new());
    let (mut commits, mut rewritten) = (Vec::new(), 0);
    let mut made = 0;
    while let Some((commit, attempts)) = making.try_next().await? {
        write.check_replicas(made, commit.nodes.len())?;
        made += 1;
        if let Some(progress) = progress {
            progress(commit.length);
        }
        let BlockCommit { chaining_value, root_value, .. } = commit;
        tree.push(&BlockDigest { chaining_value, root_value });
        rewritten += u32::from(attempts > 0);
        if commits.len() == COMMITS_PER_CALL {
            let told = std::mem::take(&mut commits);
            write.inner.metadata.commit_blocks(write.inode, told, &write.trace).await?;
        }
        commits.push(commit);
    }
    Ok(ComposedBlocks { commits, digest: tree.finish(), rewritten })
}

/// Has the datanodes build one block. Returns the block's commit for the namenode, and the number of failed attempts.
async fn make_block(write: &OpenWrite, mut plan: Plan) -> Result<(BlockCommit, u32), ClientError> {
    let metadata = &write.inner.metadata;
    let mut tried = Vec::new();
    let mut excluded = Vec::new();
    let mut replaces = None;
    let mut is_near = true;
    let mut attempts = 0;
    let attempts_max = write.inner.config.block_attempts_max;
    while attempts < attempts_max {
        let mut pieces = Vec::with_capacity(plan.parts.len());
        for part in &plan.parts {
            pieces.push(part.piece(attempts > 0).await?);
        }
        let near = if is_near { largest(&pieces) } else { None };
        let index = plan.index;
        let commits = Vec::new();
        let rounds = 0;
        let allocation =
            Allocation { index, commits, replaces, excluded: Vec::clone(&excluded), rounds };
        let allocated = match plan.allocated.take() {
            Some(block) => Ok(block),
            None => metadata.allocate_near(write.inode, &allocation, near, &write.trace).await,
        };
        let block = match allocated {
            Err(ClientError::Refused(FsError::NoDatanodes { .. })) if is_near => {
                is_near = false; // Retry without preferring the source's datanodes. Others can fetch the data.
                continue;
            }
            Err(ClientError::Refused(refusal @ FsError::NoDatanodes { shortage: Some(_), .. }))
                if !tried.is_empty() =>
            {
                tried.push(NodeFailure::new(None, refusal.to_string(), false));
                break;
            }
            Err(ClientError::Refused(FsError::NoDatanodes { .. })) if !tried.is_empty() => break,
            allocated => allocated?,
        };
        let is_alone = attempts > 0 || attempts_max == 1 || block.targets.len() == 1;
        let (recipe, is_shared) = if let Some(changes) = &plan.changes {
            // A replica that is built on the only one of the old block is as good as that.
            let has_others = pieces.first().is_some_and(|base| base.source.replicas.len() > 1);
            let must_copy = is_alone && has_others;
            let patched = Patched { base: pieces.first(), changes, must_copy };
            (Recipe::Patch(patched), has_others && !must_copy)
        } else {
            if is_alone && is_whole_block(&pieces) {
                pieces = split_to_force_verification(&pieces[0]);
            }
            (Recipe::Pieces(&pieces), is_whole_block(&pieces))
        };
        let made = compose_on_all_targets(write, &block, recipe, &mut tried).await;
        // A replica that is hard-linked to the source block is not read or verified, so it may be corrupt. A single
        // such replica is therefore not enough. Nor is any other if another attempt may reach the minimum replication.
        let is_one_enough =
            !is_shared && (block.targets.len() == 1 || attempts + 1 == attempts_max);
        let nodes = match made {
            Some(commit) if is_one_enough || commit.nodes.len() > 1 => {
                return Ok((commit, attempts));
            }
            Some(commit) => commit.nodes,
            None => Vec::new(),
        };
        let targets = block.targets.iter().map(|node| node.id);
        excluded.extend(targets.filter(|node| !nodes.contains(node)));
        replaces = Some(block.id);
        attempts += 1;
    }
    Err(ClientError::BlockUnwritable { path: write.path.to_string(), index: plan.index, tried })
}

/// Returns whether `pieces` is one whole source block, which a datanode that holds it can hard-link instead of copying.
fn is_whole_block(pieces: &[BlockPiece]) -> bool {
    matches!(pieces, [piece] if piece.length == piece.source.length && piece.length > GROUP_BYTES)
}

/// Splits a whole block into two pieces, which forces the datanode to read and verify the data instead of linking it.
fn split_to_force_verification(whole: &BlockPiece) -> Vec<BlockPiece> {
    let half = (whole.length / 2).next_multiple_of(GROUP_BYTES);
    let first = BlockPiece { length: half, ..whole.clone() };
    let second = BlockPiece { start: half, length: whole.length - half, ..whole.clone() };
    vec![first, second]
}

/// Returns the source block that contributes the most bytes. The datanodes that hold it have the least data to fetch.
fn largest(pieces: &[BlockPiece]) -> Option<BlockId> {
    pieces.iter().max_by_key(|piece| piece.length).map(|piece| piece.source.id)
}

/// Asks each target datanode to build the block independently. Returns one commit that lists the datanodes that
/// succeeded, or `None` if all fail. Each datanode is waited for as long as it makes progress.
async fn compose_on_all_targets(
    write: &OpenWrite,
    block: &AllocatedBlock,
    recipe: Recipe<'_>,
    tried: &mut Vec<NodeFailure>,
) -> Option<BlockCommit> {
    let streams = &write.inner.streams;
    let mut asked: FuturesUnordered<_> = block
        .targets
        .iter()
        .map(|node| async move {
            let AllocatedBlock { id, generation, index, .. } = *block;
            let new = NewBlock { id, generation, index };
            (node, compose_block(streams, write, node, new, recipe).await)
        })
        .collect();
    let mut made: Option<BlockCommit> = None;
    while let Some((node, answer)) = asked.next().await {
        let failure = match (answer, &mut made) {
            (Ok(commit), None) if is_off(Safeguard::ComposeWaitsForAll) => return Some(commit),
            (Ok(commit), None) => {
                made = Some(commit);
                continue;
            }
            (Ok(commit), Some(made)) if is_same(&commit, made) => {
                made.nodes.extend(commit.nodes);
                continue;
            }
            (Ok(_), Some(_)) => {
                let cause =
                    "checksum mismatch: two datanodes built different blocks from the same source"
                        .to_owned();
                StreamFailure { cause, ..StreamFailure::default() }
            }
            (Err(failure), _) => failure,
        };
        write.inner.choice.failed(node.id);
        let cause = failure.fault();
        tracing::debug!(block = %block.id, %node, %cause, "a datanode failed to build a replica of a new block");
        tried.push(NodeFailure::new(Some(node.clone()), cause, failure.bad_data));
    }
    made
}

fn is_same(one: &BlockCommit, other: &BlockCommit) -> bool {
    (one.chaining_value, one.root_value) == (other.chaining_value, other.root_value)
}
