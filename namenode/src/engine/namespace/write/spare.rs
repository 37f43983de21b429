//! Spare blocks, with which one command creates and completes a small file.
//!
//! A *spare block* is allocated before its file is known. Its *holder* is an invisible write in the root directory, so
//! leases, block reports and garbage collection treat it like any open block. A `Create` that commits the block moves
//! it to the new file, and gives the holder another. See `docs/development/decisions/0054-spare-blocks.md`.

use doldam_proto::FsError;
use doldam_proto::id::{BlockId, Generation, InodeId, NodeId, ROOT_INODE};
use doldam_proto::limits::BLOCK_BYTES_MIN;
use doldam_proto::permissions::Permissions;
use doldam_proto::wire::{
    BlockCommit, CreateCommand, CreateOutcome, Durability, FileRecord, NodeMode, PendingWrite,
};

use super::block::{check_targets, mismatch, move_to, own_block, put_new_block};
use super::complete::complete_new;
use super::lease::{require_lease, require_write};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::{format, inodes, leases, nodes, owners, pending, totals};
use crate::engine::tables::StoreError;

/// The name of a holder in reports of open files. It is not reserved.
const NAME: &str = ".spare-block";

/// Returns whether `command`, which may create a file in `directory`, asks for a spare block and gets one. Name quotas
/// prevent that: a holder would evade that of a directory, and use up that of its user.
pub(super) fn is_granted(
    txn: &Transaction<'_>,
    command: &CreateCommand,
    mut directory: InodeId,
) -> Result<bool, StoreError> {
    let is_asked = command.spare.as_ref().is_some_and(|spare| spare.commit.is_none());
    if !is_asked || !has_all_targets(command) {
        return Ok(false);
    }
    while directory.0 != 0 {
        let policy = totals::get(&txn.set, directory)?.and_then(|totals| totals.policy);
        if policy.is_some_and(|policy| policy.names_quota != 0) {
            return Ok(false);
        }
        directory = InodeId(inodes::require(&txn.set, directory)?.parent_id);
    }
    let Some(caller) = txn.caller() else { return Ok(true) };
    Ok(owners::get(&txn.set, &caller.user)?.names_quota == 0)
}

/// Creates a holder with a block, which is first meant for a file in `directory`.
pub(super) fn begin(
    txn: &mut Transaction<'_>,
    command: &CreateCommand,
    directory: InodeId,
) -> Result<CreateOutcome, NamespaceError> {
    let client = txn.client()?;
    let holder = txn.next_inode();
    let write = PendingWrite {
        client_id: client.to_bytes(),
        holder: command.holder.clone(),
        shared: true,
        is_spare: true,
        ..PendingWrite::default()
    };
    pending::put(&mut txn.set, ROOT_INODE, &pending::key(NAME, &write, holder), holder);
    let file = FileRecord {
        replication: command.replication,
        block_bytes: BLOCK_BYTES_MIN,
        durability: Durability::All.into(),
        pending: Some(write),
        ..FileRecord::default()
    };
    let record = txn.new_record(ROOT_INODE, NAME, Permissions::FILE, Some(file))?;
    inodes::put(&mut txn.set, holder, &record);
    leases::put(&mut txn.set, client, holder);
    txn.space_needed = Some((directory, u64::from(command.replication)));
    Ok(allocate(txn, command, holder)?)
}

/// Completes the new `file` with the block of `holder`, and allocates the next spare block.
pub(super) fn complete_from(
    txn: &mut Transaction<'_>,
    command: &CreateCommand,
    file: InodeId,
    holder: u64,
    commit: &BlockCommit,
) -> Result<CreateOutcome, NamespaceError> {
    let holder = require_lease(txn, holder)?;
    let (index, block) =
        own_block(txn, &holder, BlockId(commit.block_id), Generation(commit.generation))?;
    if !holder.pending.is_spare {
        return Err(mismatch(&block, "is not a spare block").into());
    }
    if holder.file.replication != command.replication || commit.node_ids != block.replicas {
        return Err(mismatch(&block, "does not have the replicas that the file needs").into());
    }
    for node in &block.replicas {
        // Such a datanode may already have been reported as safe to stop.
        let record = nodes::get(&txn.set, NodeId(*node))?;
        if record.is_none_or(|it| it.forgotten || it.mode() != NodeMode::Unspecified) {
            return Err(mismatch(&block, "is on a datanode that is not in service").into());
        }
    }
    let write = require_write(txn, file.0)?;
    move_to(txn, holder.id, index, &block, &write)?;
    let end = command.object.as_ref().and_then(|object| object.end.clone());
    if end.is_some() {
        format::raise(&mut txn.set, format::SAFE_DEFAULTS)?;
    }
    let completed = complete_new(txn, file, Some(commit), end)?;
    let next = allocate(txn, command, holder.id)?;
    Ok(CreateOutcome { completed: Some(Box::new(completed)), ..next })
}

/// Gives `holder` a block, unless that would be under-replicated.
fn allocate(
    txn: &mut Transaction<'_>,
    command: &CreateCommand,
    holder: InodeId,
) -> Result<CreateOutcome, FsError> {
    let outcome = CreateOutcome { inode_id: holder.0, is_spare: true, ..CreateOutcome::default() };
    if !has_all_targets(command) {
        return Ok(outcome);
    }
    let targets = command.first_targets.clone();
    check_targets(txn, "first_targets", &targets)?;
    let (block, generation) = put_new_block(txn, holder, 0, command.replication, targets.clone());
    Ok(CreateOutcome { block_id: block.0, generation: generation.0, targets, ..outcome })
}

fn has_all_targets(command: &CreateCommand) -> bool {
    command.first_targets.len() == command.replication as usize
}

#[cfg(test)]
mod tests;
