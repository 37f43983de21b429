//! The commands of lease recovery, which end the write of a visible file whose writer is gone.
//!
//! An append that was never flushed leaves the file unchanged. A flushed file is closed with its committed blocks, plus
//! the part of the last block that the datanodes have. Until that part is known, the namenode holds the lease as the
//! client [`NAMENODE`], so the durable state lists the files that await recovery.
//!
//! The file keeps all bytes that readers saw, unless they are *lost*: every node that may have them has responded
//! without them. Then the file ends at or after its synced length, also in its
//! [snapshots](crate::engine::namespace::snapshot::lost_bytes).

use doldam_proto::FsError;
use doldam_proto::block::BlockCommit;
use doldam_proto::id::{ClientId, InodeId};
use doldam_proto::limits::REPLICATION_MAX;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    BeginRecoveryCommand, BlockRecord, FileRecord, FinishRecoveryCommand, InodeRecord,
    PendingWrite, RecoveryOutcome, UnheardNode,
};

use super::block::{commit_all, mismatch, mismatch_of, own_block, remove};
use super::complete::close;
use super::content::{Purpose, settle};
use super::lease::{Write, find_write, release};
use super::open_block::{close_open, in_progress, may_have_flushed, renew, writing_nodes};
use super::truncated_blocks::{is_aside, put_back};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::{CONTINUE, blocks, damaged, inodes, leases};
use crate::engine::tables::{StoreError, Table};

/// The reserved client id that holds the leases of files in recovery. No real client has it.
pub(crate) const NAMENODE: ClientId = ClientId([0; 16]);

/// The lease holder's display name during recovery.
const HOLDER: &str = "the namenode (lease recovery)";

/// Starts lease recovery of a visible file. Closes the file if possible, and otherwise gives its last block a new
/// generation stamp that fences the writer. A file that is already in recovery gets another generation stamp.
pub(crate) fn begin(
    txn: &mut Transaction<'_>,
    command: BeginRecoveryCommand,
) -> Result<Kind, NamespaceError> {
    match find_write(&txn.set, InodeId(command.inode_id))? {
        Some(write) if write.pending.visible => Ok(Kind::Recovery(take(txn, write)?)),
        Some(_) => Err(FsError::InvalidArgument {
            field: "inode_id".to_owned(),
            why: "an invisible file is aborted, not recovered".to_owned(),
        }
        .into()),
        None => Ok(Kind::Recovery(RecoveryOutcome::default())),
    }
}

/// Finishes lease recovery: commits the recovered last block and closes the file.
pub(crate) fn finish(
    txn: &mut Transaction<'_>,
    command: &FinishRecoveryCommand,
) -> Result<Kind, NamespaceError> {
    let lost = || FsError::LeaseLost { inode: command.inode_id };
    let mut write = find_write(&txn.set, InodeId(command.inode_id))?
        .filter(|write| write.pending.client_id == NAMENODE.0.as_slice())
        .ok_or_else(lost)?;
    txn.shortened_file = command.lost.then_some(write.id);
    let Some(wire) = &command.block else { return finish_without_block(txn, write, command) };
    let commit = BlockCommit::try_from(wire.clone()).map_err(FsError::from)?;
    let (index, before) = own_block(txn, &write, commit.id, commit.generation)?;
    if in_progress(&before).is_none_or(|writing| writing.generation != wire.generation) {
        return Err(mismatch_of(
            &commit,
            "was already recovered with a different result".to_owned(),
        )
        .into());
    }
    if command.lost {
        discard_lost_flush(txn, &write, index, before, &commit)?;
    }
    commit_all(txn, &mut write, std::slice::from_ref(wire))?;
    txn.committed_late(commit.id);
    note_unheard(txn, &write, &commit, &command.unheard)?;
    let length = u64::from(index) * write.file.block_bytes + commit.length;
    let content = settle(txn, &write, length, Purpose::Close)?;
    close(txn, write, length, &content)?;
    Ok(Kind::Recovery(RecoveryOutcome::default()))
}

/// Records the datanodes that may have more flushed bytes than `commit`. Their replicas are deleted only after they
/// have been reported, so that a loss is counted.
fn note_unheard(
    txn: &mut Transaction<'_>,
    write: &Write,
    commit: &BlockCommit,
    nodes: &[u32],
) -> Result<(), NamespaceError> {
    if nodes.is_empty() {
        return Ok(());
    }
    let (index, mut block) = own_block(txn, write, commit.id, commit.generation)?;
    let generation = commit.generation.0;
    let unheard = |node: &u32| UnheardNode { node_id: *node, generation, kept: commit.length };
    block.unheard.extend(nodes.iter().map(unheard));
    block.unheard.drain(..block.unheard.len().saturating_sub(REPLICATION_MAX as usize));
    blocks::put(&mut txn.set, write.id, index, &block);
    txn.spare_replicas(commit.id, nodes);
    Ok(())
}

/// Handles the loss of a block's flushed bytes: lowers its visible length to the synced length.
fn discard_lost_flush(
    txn: &mut Transaction<'_>,
    write: &Write,
    index: u32,
    before: BlockRecord,
    commit: &BlockCommit,
) -> Result<(), NamespaceError> {
    if let Some(synced) = &before.synced
        && synced.length == commit.length
        && synced.chaining_value != commit.chaining_value.to_bytes()
    {
        let why = "is synced with different content".to_owned();
        return Err(mismatch_of(commit, why).into());
    }
    let after = BlockRecord { flushed: before.synced.clone(), synced: None, ..before };
    blocks::put(&mut txn.set, write.id, index, &after);
    Ok(())
}

/// Closes a file after all bytes that the write added to its last block were lost.
fn finish_without_block(
    txn: &mut Transaction<'_>,
    write: Write,
    command: &FinishRecoveryCommand,
) -> Result<Kind, NamespaceError> {
    let Some((index, before)) = look(txn, &write)?.open.filter(|_| command.lost) else {
        let why = "the last block of the file is missing".to_owned();
        return Err(FsError::InvalidArgument { field: "block".to_owned(), why }.into());
    };
    if in_progress(&before).is_none_or(|writing| writing.generation != command.generation) {
        return Err(mismatch(&before, "was already recovered with a different result").into());
    }
    if before.synced.is_some() {
        return Err(mismatch(&before, "is partly synced").into());
    }
    if before.committed && before.replicas.is_empty() {
        return Err(mismatch(&before, "has no good replica of its committed data").into());
    }
    let kept = if before.committed { before.length } else { 0 };
    let length = u64::from(index) * write.file.block_bytes + kept;
    let after = BlockRecord { flushed: None, ..before };
    blocks::put(&mut txn.set, write.id, index, &after);
    let content = settle(txn, &write, length, Purpose::Close)?;
    close(txn, write, length, &content)?;
    Ok(Kind::Recovery(RecoveryOutcome::default()))
}

/// Takes the lease from the writer and starts recovery, as described at [`begin`].
pub(crate) fn take(
    txn: &mut Transaction<'_>,
    write: Write,
) -> Result<RecoveryOutcome, NamespaceError> {
    if write.pending.untouched {
        restore(txn, write)?;
        return Ok(RecoveryOutcome::default());
    }
    let found = look(txn, &write)?;
    let shown = found.open.as_ref().and_then(|(_, block)| block.flushed.as_ref());
    if found.length + shown.map_or(0, |flushed| flushed.length) < write.file.length {
        let what = format!("inode {} has fewer bytes than are visible", write.id);
        return Err(damaged(Table::Blocks, what).into());
    }
    for (index, block) in &found.left_over {
        remove(txn, write.id, *index, block)?;
    }
    let Some((index, mut block)) = found.open else {
        let content = settle(txn, &write, found.length, Purpose::Close)?;
        close(txn, write, found.length, &content)?;
        return Ok(RecoveryOutcome::default());
    };
    // Record once which nodes may have the visible bytes. Every recovery attempt must query all of them, so the set
    // must not grow.
    if write.pending.client_id != NAMENODE.0.as_slice() {
        let nodes = may_have_flushed(&block);
        block.flushed.iter_mut().for_each(|flushed| flushed.nodes.clone_from(&nodes));
    }
    let mut nodes = writing_nodes(&block);
    if block.committed {
        let more = block.replicas.iter().filter(|node| !nodes.contains(node));
        let more: Vec<u32> = more.copied().collect();
        nodes.extend(more);
    }
    let generation = renew(&mut block, nodes);
    blocks::put(&mut txn.set, write.id, index, &block);
    hand_over(txn, write)?;
    Ok(RecoveryOutcome { block_id: block.block_id, generation })
}

/// The blocks of an abandoned write, classified for lease recovery.
struct Found {
    /// The total length of the contiguous committed blocks from the start of the file.
    length: u64,
    /// The open block that follows them, if part of it is visible.
    open: Option<(u32, BlockRecord)>,
    /// The remaining blocks, which are not part of the recovered file.
    left_over: Vec<(u32, BlockRecord)>,
}

fn look(txn: &Transaction<'_>, write: &Write) -> Result<Found, StoreError> {
    let mut found = Found { length: 0, open: None, left_over: Vec::new() };
    let (mut next, mut has_ended) = (0, false);
    blocks::scan(&txn.set, write.id, 0, &mut |index, block| {
        if has_ended || index != next {
            found.left_over.push((index, block));
            return CONTINUE;
        }
        let is_being_written = in_progress(&block).is_some();
        if is_being_written && block.flushed.is_some() {
            has_ended = true;
            found.open = Some((index, block));
        } else if block.committed {
            // The file ends here if this block is not full, or was reopened and never flushed.
            has_ended = is_being_written || block.length < write.file.block_bytes;
            found.length += block.length;
        } else {
            has_ended = true;
            found.left_over.push((index, block));
        }
        next += 1;
        CONTINUE
    })?;
    Ok(found)
}

/// Restores the file to its state before it was opened for append.
fn restore(txn: &mut Transaction<'_>, write: Write) -> Result<(), NamespaceError> {
    let kept = write.file.block_count - write.pending.aside_count;
    let mut changes = Vec::new();
    blocks::scan(&txn.set, write.id, 0, &mut |index, block| {
        if !is_aside(index) && (index >= kept || block.open.is_some()) {
            changes.push((index, block));
        }
        CONTINUE
    })?;
    for (index, block) in &changes {
        if *index >= kept {
            remove(txn, write.id, *index, block)?;
        } else {
            let after = close_open(txn, block);
            blocks::put(&mut txn.set, write.id, *index, &after);
        }
    }
    put_back(txn, write.id)?;
    release(txn, write.id, &write.inode)?;
    let file = FileRecord { pending: None, ..write.file };
    let record = InodeRecord { file: Some(file), reach: 0, ..write.inode };
    inodes::put(&mut txn.set, write.id, &record);
    Ok(())
}

/// Transfers the lease to the namenode.
fn hand_over(txn: &mut Transaction<'_>, write: Write) -> Result<(), NamespaceError> {
    release(txn, write.id, &write.inode)?;
    leases::put(&mut txn.set, NAMENODE, write.id);
    let (client_id, holder) = (NAMENODE.to_bytes(), HOLDER.to_owned());
    let pending = PendingWrite { client_id, holder, ..write.pending };
    let file = FileRecord { pending: Some(pending), ..write.file };
    let record = InodeRecord { file: Some(file), ..write.inode };
    inodes::put(&mut txn.set, write.id, &record);
    Ok(())
}

#[cfg(test)]
mod tests;
