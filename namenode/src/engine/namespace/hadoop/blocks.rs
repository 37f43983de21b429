//! Block commands for writes by Hadoop clients.
//!
//! A Hadoop client reports only lengths. Hashes come from the first datanode of the pipeline, which reports each flush
//! and commit to the namenode before it acknowledges to the client. These commands check the client's lengths against
//! the datanode's. They recognize retries from the state, without the retry cache.

use doldam_proto::FsError;
use doldam_proto::id::{BlockId, Generation, InodeId};
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    AddBlockCommand, AllocateBlockCommand, AllocateOutcome, BlockCommand, BlockRecord,
    CompleteCommand, Done, FileRecord, InodeRecord, RecoverBlockCommand,
};

use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::write::block::{self, mismatch, own_block};
use crate::engine::namespace::write::create::check_block_bytes;
use crate::engine::namespace::write::lease::{Write, require_write};
use crate::engine::namespace::write::open_block::{floor, floor_holders, in_progress, renew};
use crate::engine::namespace::write::{complete, pipeline_recovery};
use crate::engine::records::{block_owners, blocks, inodes};

fn named(
    txn: &Transaction<'_>,
    write: &Write,
    id: u64,
) -> Result<(u32, BlockRecord), NamespaceError> {
    own_block(txn, write, BlockId(id), Generation(0))
}

/// Checks in advance that the space quotas allow `bytes` more. If the block's commit exceeded one later, the
/// client would take that for a datanode failure.
fn reserve(txn: &mut Transaction<'_>, write: &Write, bytes: u64) {
    let space = bytes * u64::from(write.file.replication);
    txn.space_needed = Some((InodeId(write.inode.parent_id), space));
    txn.user_space_needed = Some((write.inode.owner.clone(), space));
}

/// Checks that the space quota allows filling the partial block that an append reopened.
pub(super) fn reserve_tail(txn: &mut Transaction<'_>, opened: &Kind) -> Result<(), NamespaceError> {
    txn.space_needed = None;
    if let Kind::Append(opened) = opened
        && let Some(status) = opened.status.as_ref().filter(|_| opened.block_id != 0)
    {
        let write = require_write(txn, status.inode_id)?;
        reserve(txn, &write, write.file.block_bytes - opened.length % write.file.block_bytes);
    }
    Ok(())
}

/// Returns the file's length, given that its last block is `last` as the writer reports it.
fn length_with(
    txn: &Transaction<'_>,
    write: &Write,
    last: BlockCommand,
) -> Result<u64, NamespaceError> {
    if last.block_id == 0 {
        return Ok(write.file.length);
    }
    let (index, record) = named(txn, write, last.block_id)?;
    let stored = if record.committed { record.length } else { 0 };
    if last.length != stored {
        let why = format!("has {stored} committed bytes, but its writer sent {}", last.length);
        return Err(mismatch(&record, why).into());
    }
    Ok(u64::from(index) * write.file.block_bytes + stored)
}

pub(super) fn add(
    txn: &mut Transaction<'_>,
    command: &AddBlockCommand,
) -> Result<Kind, NamespaceError> {
    let previous = command.previous.unwrap_or_default();
    let write = require_write(txn, previous.inode_id)?;
    let (length, block_bytes) = (length_with(txn, &write, previous)?, write.file.block_bytes);
    if !length.is_multiple_of(block_bytes) {
        let why = format!(
            "only the last block of a file may be shorter than the block size of {block_bytes}; use that block size, \
             and do not end a block early"
        );
        return Err(FsError::InvalidArgument { field: "previous block".to_owned(), why }.into());
    }
    let index = (length / block_bytes) as u32;
    let existing = blocks::get(&txn.set, write.id, index)?;
    if let Some(block) = existing.as_ref().filter(|block| is_empty(block))
        && !block.replicas.iter().any(|node| command.excluded.contains(node))
    {
        let block_id = block.block_id;
        let generation = block.generation;
        let targets = block.replicas.clone();
        return Ok(Kind::Allocate(AllocateOutcome { block_id, generation, targets }));
    }
    let allocate = AllocateBlockCommand {
        inode_id: previous.inode_id,
        index,
        commits: Vec::new(),
        replaces_block_id: existing.map_or(0, |block| block.block_id),
        targets: command.targets.clone(),
    };
    let allocated = block::allocate(txn, &allocate)?;
    reserve(txn, &write, block_bytes);
    Ok(allocated)
}

fn is_empty(block: &BlockRecord) -> bool {
    !block.committed && block.flushed.is_none()
}

/// Removes a block whose pipeline could not be set up.
pub(super) fn abandon(
    txn: &mut Transaction<'_>,
    command: BlockCommand,
) -> Result<Kind, NamespaceError> {
    let write = require_write(txn, command.inode_id)?;
    if block_owners::get(&txn.set, BlockId(command.block_id))?.is_some() {
        let (index, record) = named(txn, &write, command.block_id)?;
        if !is_empty(&record) {
            return Err(mismatch(&record, "has visible data and cannot be abandoned").into());
        }
        block::remove(txn, write.id, index, &record)?;
    }
    Ok(Kind::Done(Done {}))
}

/// Issues the next generation stamp, which fences the old pipeline. A committed block is returned unchanged.
pub(super) fn renew_generation(
    txn: &mut Transaction<'_>,
    command: BlockCommand,
) -> Result<Kind, NamespaceError> {
    let write = require_write(txn, command.inode_id)?;
    let (index, mut record) = named(txn, &write, command.block_id)?;
    let (mut generation, mut targets) = (record.generation, record.replicas.clone());
    if let Some(writing) = in_progress(&record) {
        // If the pipeline broke because of the quota, this check reports the real cause to the writer.
        let unflushed = command.length.min(write.file.block_bytes).saturating_sub(floor(&record));
        reserve(txn, &write, unflushed);
        targets = writing.targets.to_vec();
        generation = renew(&mut record, targets.clone());
        blocks::put(&mut txn.set, write.id, index, &record);
    }
    Ok(Kind::Allocate(AllocateOutcome { block_id: record.block_id, generation, targets }))
}

/// Records the new pipeline for the block's current generation stamp. The write resumes at the length that the client
/// reports as acknowledged, or at the flushed length if that is greater.
pub(super) fn resume(
    txn: &mut Transaction<'_>,
    command: &RecoverBlockCommand,
) -> Result<Kind, NamespaceError> {
    let write = require_write(txn, command.inode_id)?;
    let (_, record) = named(txn, &write, command.block_id)?;
    let Some(writing) = in_progress(&record).filter(|it| it.generation == command.generation)
    else {
        return Err(mismatch(&record, "has a newer pipeline, or is committed").into());
    };
    let length = command.length.max(floor(&record));
    let have = if length > floor(&record) { writing.targets } else { floor_holders(&record) };
    let holders = command.targets.iter().take_while(|node| length > 0 && have.contains(node));
    let command =
        RecoverBlockCommand { length, holders: holders.copied().collect(), ..command.clone() };
    pipeline_recovery::resume_block(txn, &command)
}

/// Raises the block size of a file whose first block is open. That block's hashes do not depend on the block size.
pub(super) fn grow(
    txn: &mut Transaction<'_>,
    command: BlockCommand,
) -> Result<Kind, NamespaceError> {
    let write = require_write(txn, command.inode_id)?;
    let (index, record) = named(txn, &write, command.block_id)?;
    check_block_bytes(command.length)?;
    if command.length > write.file.block_bytes {
        if index != 0 || record.committed || blocks::get(&txn.set, write.id, 1)?.is_some() {
            return Err(mismatch(
                &record,
                "cannot grow, because it is not its file's only open block",
            )
            .into());
        }
        reserve(txn, &write, command.length - floor(&record));
        let file = FileRecord { block_bytes: command.length, ..write.file };
        inodes::put(&mut txn.set, write.id, &InodeRecord { file: Some(file), ..write.inode });
    }
    Ok(Kind::Done(Done {}))
}

/// Closes the file. A file that is already closed with this last block counts as a retry.
pub(super) fn complete(
    txn: &mut Transaction<'_>,
    last: BlockCommand,
) -> Result<Kind, NamespaceError> {
    let inode = inodes::get(&txn.set, InodeId(last.inode_id))?.filter(|inode| inode.parent_id != 0);
    if let Some(file) = inode.and_then(|inode| inode.file).filter(|file| file.pending.is_none()) {
        let index = file.block_count.saturating_sub(1);
        let is_same = match blocks::get(&txn.set, InodeId(last.inode_id), index)? {
            Some(_) if last.block_id == 0 => file.length.is_multiple_of(file.block_bytes),
            Some(block) => (block.block_id, block.length) == (last.block_id, last.length),
            None => last.length == 0,
        };
        if is_same {
            return Ok(Kind::Done(Done {}));
        }
    }
    let write = require_write(txn, last.inode_id)?;
    let length = length_with(txn, &write, last)?;
    let command = CompleteCommand {
        inode_id: last.inode_id,
        length,
        commits: Vec::new(),
        object: None,
        update: None,
    };
    complete::complete(txn, &command)
}
