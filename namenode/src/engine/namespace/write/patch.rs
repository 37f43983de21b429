//! Patches, which replace some blocks of a closed file in one step.
//!
//! The new blocks are built in an invisible write in the root directory, like [spare blocks](super::spare). The file
//! itself stays closed until [`complete`] moves them to it, so an abort or an expired lease only discards that write.
//! See `docs/development/decisions/0086-random-writes.md`.

mod digest;

use std::collections::BTreeSet;

use doldam_proto::FsError;
use doldam_proto::id::{InodeId, ROOT_INODE};
use doldam_proto::limits::FILE_BLOCKS_MAX;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    AllocateBlockCommand, BeginPatchCommand, CompleteOutcome, CreateOutcome, Durability,
    FileRecord, InodeRecord, PatchedFile, PendingWrite,
};

use super::block::{allocate, discard_block, mismatch, move_to};
use super::complete::path_of_write;
use super::create::lease_held;
use super::lease::{Write, abort_write, release};
use super::truncated_blocks::blocks_from;
use crate::engine::namespace::block_map::replica_index::is_under_replicated;
use crate::engine::namespace::resolve::{lookup, parse};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::tree::link;
use crate::engine::namespace::view::status_of;
use crate::engine::namespace::{NamespaceError, locks, versions};
use crate::engine::records::{blocks, format, inodes, leases, pending};

/// The name of a patch's write. It is not reserved.
const NAME: &str = ".patch";

fn invalid(field: &str, why: String) -> NamespaceError {
    FsError::InvalidArgument { field: field.to_owned(), why }.into()
}

/// Starts the write of a patch. An earlier patch of the same file is aborted: only one of them could be completed, and
/// their blocks count towards no quota.
pub(crate) fn begin(
    txn: &mut Transaction<'_>,
    command: &BeginPatchCommand,
) -> Result<Kind, NamespaceError> {
    let client = txn.client()?;
    let patch = command.file.clone().unwrap_or_default();
    if lookup(&txn.set, &parse(&command.path)?)?.0 != patch.inode_id {
        return Err(FsError::FileChanged { path: command.path.clone() }.into());
    }
    let (_, target) = unchanged(txn, &patch)?;
    versions::settle::check_patch(txn, target.id, &target.inode)?;
    let FileRecord { replication, block_bytes, length, .. } = target.file;
    if patch.length.div_ceil(block_bytes) > FILE_BLOCKS_MAX.into() {
        let why = format!("exceeds the limit of {FILE_BLOCKS_MAX} blocks of {block_bytes}");
        return Err(invalid("length", why));
    }
    if patch.length > length {
        let growth = (patch.length - length).saturating_mul(replication.into());
        txn.space_needed = Some((InodeId(target.inode.parent_id), growth));
        txn.user_space_needed = Some((target.inode.owner.clone(), growth));
    }
    format::raise(&mut txn.set, format::SAFE_DEFAULTS)?;
    if let Some(past) = txn.counters.past.as_mut().filter(|it| it.backed_up < command.backed_up) {
        past.backed_up_before = std::mem::replace(&mut past.backed_up, command.backed_up);
    }
    let id = txn.next_inode();
    let write = PendingWrite {
        client_id: client.to_bytes(),
        holder: command.holder.clone(),
        patched: Some(Box::new(patch)),
        ..PendingWrite::default()
    };
    let key = pending::key(NAME, &write, id).into_owned();
    if let Some(earlier) = pending::get(&txn.set, ROOT_INODE, &key)? {
        abort_write(txn, earlier, inodes::require(&txn.set, earlier)?)?;
    }
    pending::put(&mut txn.set, ROOT_INODE, &key, id);
    let file = FileRecord {
        replication,
        block_bytes,
        durability: Durability::All.into(),
        pending: Some(write),
        ..FileRecord::default()
    };
    let record = InodeRecord {
        parent_id: ROOT_INODE.0,
        name: NAME.to_owned(),
        modified_ms: txn.time_ms,
        created_ms: txn.time_ms,
        owner: target.inode.owner,
        is_uncharged: true,
        file: Some(file),
        ..InodeRecord::default()
    };
    inodes::put(&mut txn.set, id, &record);
    leases::put(&mut txn.set, client, id);
    let mut outcome = CreateOutcome { inode_id: id.0, ..CreateOutcome::default() };
    let first = AllocateBlockCommand {
        inode_id: id.0,
        index: command.first_index,
        targets: command.first_targets.clone(),
        ..AllocateBlockCommand::default()
    };
    if !first.targets.is_empty()
        && let Kind::Allocate(first) = allocate(txn, &first)?
    {
        (outcome.block_id, outcome.generation) = (first.block_id, first.generation);
        outcome.targets = first.targets;
    }
    Ok(Kind::Create(outcome))
}

/// Moves the blocks of `write` to the file that it patches, and removes the blocks beyond that file's new end.
pub(super) fn complete(
    txn: &mut Transaction<'_>,
    write: &Write,
    patch: &PatchedFile,
    length: u64,
) -> Result<Kind, NamespaceError> {
    if length != patch.length {
        return Err(invalid("length", format!("the patch began with {}", patch.length)));
    }
    let (path, target) = unchanged(txn, patch)?;
    let block_count = length.div_ceil(target.file.block_bytes) as u32;
    for (index, block) in blocks_from(txn, target.id, block_count)? {
        discard_block(txn, &target, index, &block)?;
    }
    let (mut changed, mut under_replicated_blocks) = (BTreeSet::new(), 0);
    for (index, block) in blocks_from(txn, write.id, 0)? {
        if !block.committed {
            return Err(mismatch(&block, "was allocated but not committed").into());
        }
        if let Some(old) = blocks::get(&txn.set, target.id, index)? {
            discard_block(txn, &target, index, &old)?;
        }
        move_to(txn, write.id, index, &block, &target)?;
        changed.insert(index);
        under_replicated_blocks += u32::from(is_under_replicated(&block));
    }
    release(txn, write.id, &write.inode)?;
    inodes::delete(&mut txn.set, write.id);
    let digest = digest::digest_of(&txn.set, &target, &changed, length)?.to_bytes();
    let was_full = |index: &u32| u64::from(*index) < target.file.length / target.file.block_bytes;
    let is_cut = patch.replaced_bytes > 0
        || length < target.file.length
        || changed.first().is_some_and(was_full);
    txn.patched_bytes = Some(patch.replaced_bytes.clamp(1, target.file.length.max(1)));
    let cuts = target.file.cuts.saturating_add(is_cut.into());
    let file = FileRecord { length, digest, block_count, cuts, ..target.file };
    let record = InodeRecord { modified_ms: txn.time_ms, file: Some(file), ..target.inode };
    inodes::put(&mut txn.set, target.id, &record);
    let status = Some(status_of(path, target.id, &record)?.into());
    Ok(Kind::Complete(CompleteOutcome { status, under_replicated_blocks, version_id: 0 }))
}

/// Returns the file that is patched and its path, unless it was changed, opened or deleted.
fn unchanged(
    txn: &Transaction<'_>,
    patch: &PatchedFile,
) -> Result<(String, Write), NamespaceError> {
    let id = InodeId(patch.inode_id);
    let gone = || FsError::NotFound { path: locks::name_of(id) };
    let inode = inodes::get(&txn.set, id)?.ok_or_else(gone)?;
    let file = inode.file.clone().unwrap_or_default();
    let target = Write { id, inode, file, pending: PendingWrite::default() };
    let path = path_of_write(txn, &target)?;
    link::refuse(&path, &target.inode)?;
    if target.inode.file.is_none() {
        return Err(FsError::IsADirectory { path }.into());
    }
    if let Some(write) = &target.file.pending {
        return Err(lease_held(&parse(&path)?, write).into());
    }
    if target.file.digest != patch.digest {
        return Err(FsError::FileChanged { path }.into());
    }
    Ok((path, target))
}

#[cfg(test)]
mod tests;
