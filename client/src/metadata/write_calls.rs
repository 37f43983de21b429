//! The namenode calls that continue a write: pipeline recovery, flush, append, concat and patch.

use doldam_proto::block::{AllocatedBlock, BlockBytes, BlockCommit, LocatedBlock};
use doldam_proto::digest::FileDigest;
use doldam_proto::file::{Durability, FileStatus};
use doldam_proto::id::{BlockId, InodeId, NodeId};
use doldam_proto::path::FsPath;
use doldam_proto::wire;
use doldam_runtime::telemetry::TraceId;

use super::Metadata;
use super::calls::{bad_answer, change, status};
use crate::engine::write_pipeline::{Flush, OpenTail, Recovery, ResumeAt};
use crate::error::ClientError;

/// A block that received a new generation stamp and pipeline.
#[derive(Debug)]
pub(crate) struct Recovered {
    pub(crate) block: AllocatedBlock,
    /// The number of bytes that the datanodes in `holders` have.
    pub(crate) length: u64,
    pub(crate) holders: Vec<NodeId>,
}

/// The result of opening a file for append or truncate.
#[derive(Debug)]
pub(crate) struct Appended {
    pub(crate) inode: InodeId,
    pub(crate) block_bytes: BlockBytes,
    pub(crate) durability: Durability,
    /// The file's status before this write.
    pub(crate) status: FileStatus,
    /// The file offset at which the write continues.
    pub(crate) length: u64,
    /// The number of existing bytes after `length` that must first be rewritten into a new block, because a snapshot
    /// still needs the block that holds them.
    pub(crate) again: u64,
    /// The partial last block that the write continues: its new pipeline, and its current replicas.
    pub(crate) tail: Option<(OpenTail, LocatedBlock)>,
}

impl Metadata {
    pub(crate) async fn recover_block(
        &self,
        inode: InodeId,
        recovery: &Recovery,
        trace: &TraceId,
    ) -> Result<Recovered, ClientError> {
        let guard = self.requests.begin();
        let request = wire::RecoverBlockRequest {
            request: guard.id(),
            inode_id: inode.0,
            block_id: recovery.block.0,
            generation: recovery.generation.0,
            acknowledged: recovery.acknowledged,
            survivors: recovery.survivors.iter().map(|node| node.0).collect(),
            excluded_nodes: recovery.excluded.iter().map(|node| node.0).collect(),
            client_host: self.client_host(),
        };
        let timeouts = self.timeouts_excluding(&recovery.excluded);
        let answer = change!(self.RECOVER_BLOCK("recover block", timeouts, trace, request)).await?;
        let block = answer.block.ok_or_else(|| bad_answer("a recovery without a block"))?;
        self.external.learn(&block.targets);
        self.learn_tokens([&block.token]);
        let block: AllocatedBlock = block.try_into()?;
        let holders: Vec<NodeId> = answer.holders.into_iter().map(NodeId).collect();
        if (block.id, block.index) != (recovery.block, recovery.index) {
            let what = format!(
                "block {} instead of {}, which was to be recovered",
                block.id, recovery.block
            );
            return Err(bad_answer(what));
        }
        if block.generation <= recovery.generation || answer.length > recovery.acknowledged {
            return Err(bad_answer(format!(
                "block {}: generation {} with {} bytes, although generation {} had {}",
                block.id,
                block.generation,
                answer.length,
                recovery.generation,
                recovery.acknowledged
            )));
        }
        check_holders(&block, answer.length, &holders)?;
        Ok(Recovered { block, length: answer.length, holders })
    }

    /// Makes the flushed bytes visible. With `ask_for_nodes`, returns whether more datanodes are available for the open
    /// block.
    pub(crate) async fn flush(
        &self,
        inode: InodeId,
        flush: Flush,
        keeps_existing: bool,
        trace: &TraceId,
    ) -> Result<bool, ClientError> {
        let guard = self.requests.begin();
        let length = flush.length;
        let request = wire::FlushRequest {
            request: guard.id(),
            inode_id: inode.0,
            length,
            commits: flush.commits.into_iter().map(Into::into).collect(),
            open: flush.open.map(Into::into),
            synced: flush.sync,
            ask_for_nodes: flush.ask_for_nodes,
            keeps_existing,
        };
        let answer = change!(self.FLUSH("flush", self.timeouts(), trace, request)).await?;
        let status = status(answer.status)?;
        if status.length != length {
            let what = format!("{} bytes visible, although {length} were flushed", status.length);
            return Err(bad_answer(what));
        }
        Ok(answer.more_nodes)
    }

    /// Completes a write by appending its blocks to `target` and deleting `sources`.
    pub(crate) async fn concat(
        &self,
        inode: InodeId,
        target: &FileStatus,
        sources: &[FileStatus],
        length: u64,
        commits: Vec<BlockCommit>,
        trace: &TraceId,
    ) -> Result<(FileStatus, u32), ClientError> {
        let guard = self.requests.begin();
        let request = wire::ConcatRequest {
            request: guard.id(),
            inode_id: inode.0,
            target: Some(as_opened(target)),
            sources: sources.iter().map(as_opened).collect(),
            length,
            commits: commits.into_iter().map(Into::into).collect(),
        };
        let answer = change!(self.CONCAT("concat", self.timeouts(), trace, request)).await?;
        Ok((status(answer.status)?, answer.under_replicated_blocks))
    }

    /// Starts the write of a patch. With `near`, it may also return the block at that index, near that old block.
    pub(crate) async fn begin_patch(
        &self,
        path: &FsPath,
        file: wire::PatchedFile,
        near: Option<(u32, BlockId)>,
        trace: &TraceId,
    ) -> Result<(InodeId, Option<AllocatedBlock>), ClientError> {
        let guard = self.requests.begin();
        let (first_index, near_block_id) = near.map_or((0, 0), |(index, block)| (index, block.0));
        let request = wire::BeginPatchRequest {
            request: guard.id(),
            path: path.to_string(),
            holder: self.holder().to_owned(),
            client_host: self.client_host(),
            file: Some(file),
            first_index,
            near_block_id,
        };
        let answer = change!(self.BEGIN_PATCH("patch", self.timeouts(), trace, request)).await?;
        self.external.learn(answer.first.iter().flat_map(|block| &block.targets));
        self.learn_tokens(answer.first.iter().map(|block| &block.token));
        let first = answer.first.map(AllocatedBlock::try_from).transpose()?;
        if first.as_ref().is_some_and(|first| near.is_none() || first.index != first_index) {
            return Err(bad_answer("another block of a patch than was requested"));
        }
        Ok((InodeId(answer.inode_id), first))
    }

    /// Makes a change for the S3 gateway.
    pub(crate) async fn change_object(
        &self,
        name: wire::ObjectName,
        change: wire::object_command::Change,
        trace: &TraceId,
    ) -> Result<wire::ChangeObjectResponse, ClientError> {
        let guard = self.requests.begin();
        let command = Some(wire::ObjectCommand { name: Some(name), change: Some(change) });
        let request = wire::ChangeObjectRequest { request: guard.id(), command };
        change!(self.CHANGE_OBJECT("change an object", self.timeouts(), trace, request)).await
    }

    /// Opens a file for append. With `truncate_to`, the write continues from that length instead of the end.
    pub(crate) async fn append(
        &self,
        path: &FsPath,
        truncate_to: Option<u64>,
        expected: Option<InodeId>,
        trace: &TraceId,
    ) -> Result<Appended, ClientError> {
        let guard = self.requests.begin();
        let request = wire::AppendRequest {
            request: guard.id(),
            path: path.to_string(),
            holder: self.holder().to_owned(),
            client_host: self.client_host(),
            excluded_nodes: Vec::new(),
            truncate: truncate_to.is_some(),
            truncate_to: truncate_to.unwrap_or(0),
            expected_inode_id: expected.map_or(0, |inode| inode.0),
            syncs_again: true,
        };
        let answer =
            change!(self.APPEND("append", self.timeouts_excluding(&[]), trace, request)).await?;
        let length = answer.length;
        let again = answer.again;
        let status = status(answer.status)?;
        let block_bytes = BlockBytes::new(status.block_bytes)
            .ok_or_else(|| bad_answer(format!("block size {}", status.block_bytes)))?;
        let durability = status.durability.unwrap_or_default();
        let due = truncate_to.unwrap_or(status.length);
        if let Some(tail) = &answer.tail {
            self.external.learn(tail.before.iter().flat_map(|block| &block.replicas));
            self.external.learn(tail.block.iter().flat_map(|block| &block.targets));
            self.learn_tokens(tail.before.iter().map(|block| &block.token));
            self.learn_tokens(tail.block.iter().map(|block| &block.token));
        }
        let tail = answer.tail.map(|tail| check_tail(tail, length, block_bytes)).transpose()?;
        let inside = !length.is_multiple_of(block_bytes.get());
        let is_cut_before = again == 0 || (!inside && again < block_bytes.get());
        let goes_on_there = length.checked_add(again) == Some(due) && due <= status.length;
        if !goes_on_there || !is_cut_before || tail.is_some() != inside {
            return Err(bad_answer(format!(
                "the write of {path} would continue after {length} of {} bytes, but {due} were requested",
                status.length
            )));
        }
        let inode = status.inode;
        Ok(Appended { inode, block_bytes, durability, status, length, again, tail })
    }
}

/// Describes a file by the path, inode, length and digest that it had when it was opened.
fn as_opened(status: &FileStatus) -> wire::ConcatFile {
    wire::ConcatFile {
        path: status.path.clone(),
        inode_id: status.inode.0,
        length: status.length,
        digest: status.digest.map_or_default(FileDigest::to_bytes),
    }
}

fn check_tail(
    tail: wire::OpenTail,
    length: u64,
    block_bytes: BlockBytes,
) -> Result<(OpenTail, LocatedBlock), ClientError> {
    let missing = || bad_answer("the end of a file without its block");
    let block: AllocatedBlock = tail.block.ok_or_else(missing)?.try_into()?;
    let before: LocatedBlock = tail.before.ok_or_else(missing)?.try_into()?;
    let start = length - length % block_bytes.get();
    let holders: Vec<NodeId> = tail.holders.into_iter().map(NodeId).collect();
    let fits = before.id == block.id
        && u64::from(block.index) * block_bytes.get() == start
        && before.offset == start
        && tail.length == length - start
        && tail.length <= before.length
        && before.length <= block_bytes.get();
    if !fits {
        return Err(bad_answer(format!(
            "{} of {} bytes of block {} at {} for a file of {length} bytes",
            tail.length, before.length, block.id, before.offset
        )));
    }
    check_holders(&block, tail.length, &holders)?;
    Ok((OpenTail { block, resume: ResumeAt { length: tail.length, holders } }, before))
}

/// Checks that `holders` are the first datanodes of the pipeline, and that the list is empty exactly if `length` is 0.
fn check_holders(
    block: &AllocatedBlock,
    length: u64,
    holders: &[NodeId],
) -> Result<(), ClientError> {
    let targets = block.targets.iter().map(|target| target.id);
    let first = holders.len() <= block.targets.len()
        && holders.iter().copied().eq(targets.take(holders.len()));
    if first && (length == 0) == holders.is_empty() {
        return Ok(());
    }
    Err(bad_answer(format!(
        "block {}: nodes {holders:?} have {length} bytes, but are not in pipeline order",
        block.id
    )))
}
