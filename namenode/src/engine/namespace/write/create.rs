//! Starts writing a new file: creates an inode without a directory entry, and reserves its path.

use doldam_proto::FsError;
use doldam_proto::block::BlockBytes;
use doldam_proto::digest::VALUE_BYTES;
use doldam_proto::id::InodeId;
use doldam_proto::limits::{BLOCK_BYTES_MAX, BLOCK_BYTES_MIN, REPLICATION_MAX, TEXT_BYTES_MAX};
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Permissions;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    Conditions, CreateCommand, CreateOutcome, Durability, FileRecord, PendingWrite, SpareBlock,
};

use super::block::{check_targets, put_new_block};
use super::complete::{check_expected, complete_new};
use super::lease::abort_write;
use super::{permissions, spare};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::attributes::new_permissions;
use crate::engine::namespace::object;
use crate::engine::namespace::resolve::{
    Place, already_exists, not_a_directory, not_found, parse, place,
};
use crate::engine::namespace::snapshot::refuse_reserved;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::tree::mkdir::make_missing;
use crate::engine::namespace::versions::locks;
use crate::engine::records::{children, damaged, inodes, leases, pending};
use crate::engine::tables::Table;

/// Returns the change for `command`, whose journal variant depends on the fields that it uses.
pub(crate) fn change_of(command: CreateCommand) -> Change {
    if command.spare.is_some() || command.complete_empty {
        Change::CreateWhole(command)
    } else {
        Change::Create(command)
    }
}

/// Reserves the path and creates the write's inode, and with `allocate_first` its first block.
///
/// If another write has reserved the path, the command fails with `LeaseHeld`. That error lacks the remaining lease
/// time, which only the leader's clock knows. If the other write belongs to the same client, or `take_over` is set, it
/// is aborted instead. A visible file that is being written always needs lease recovery first.
///
/// A `shared` write reserves nothing and does not affect other writes: the last one to complete gets the path. The
/// conditions `overwrite` and `expected_digest` are checked again when the file gets its directory entry.
pub(crate) fn create(
    txn: &mut Transaction<'_>,
    command: &CreateCommand,
) -> Result<Kind, NamespaceError> {
    let client = txn.client()?;
    let path = parse(&command.path)?;
    refuse_reserved(&path)?;
    let durability = check(command)?;
    let permissions = new_permissions(command.permissions, command.masked_bits, Permissions::FILE)?;
    let object =
        command.object.as_ref().map(|start| object::start(txn, start, &path)).transpose()?;
    let conditions = object.as_ref().and_then(|object| object.conditions.as_ref());
    let place = place_of_new_file(txn, &path, command)?;
    if object.is_some() {
        object::directory::mark_new(txn)?;
    }
    txn.replaces_file = check_existing(txn, command, &path, &place, conditions)?;
    if !command.shared
        && let Some(other) = pending::get(&txn.set, place.parent, place.name)?
    {
        take_over_reservation(txn, &path, other, command.take_over)?;
    }
    if spare::is_granted(txn, command, place.parent)? {
        return spare::begin(txn, command, place.parent).map(Kind::Create);
    }

    let inode = txn.next_inode();
    let write = PendingWrite {
        client_id: client.to_bytes(),
        holder: command.holder.clone(),
        overwrite: command.overwrite,
        shared: command.shared,
        expected_digest: command.expected_digest.clone(),
        replaces: txn.replaces_file,
        access: permissions::requested(txn, command, place.name, object.as_ref())?,
        object: object.map(|object| object::started(txn, object, inode)).transpose()?,
        ..PendingWrite::default()
    };
    let key = pending::key(place.name, &write, inode);
    pending::put(&mut txn.set, place.parent, &key, inode);
    let file = FileRecord {
        replication: command.replication,
        block_bytes: command.block_bytes,
        durability: durability.into(),
        pending: Some(write),
        ..FileRecord::default()
    };
    let record = txn.new_record(place.parent, place.name, permissions, Some(file))?;
    let mut record = permissions::initial(txn, record, command)?;
    if let Some(source) = command.access.as_ref().and_then(|access| access.source.as_deref())
        && command.object.is_none()
    {
        locks::inherit_headers(txn, inode, &mut record, source)?;
    }
    inodes::put(&mut txn.set, inode, &record);
    leases::put(&mut txn.set, client, inode);
    add_content(txn, command, &path, place.parent, inode).map(Kind::Create)
}

/// Completes the new file `inode` if its content is known, and otherwise allocates its first block if asked to.
fn add_content(
    txn: &mut Transaction<'_>,
    command: &CreateCommand,
    path: &FsPath,
    parent: InodeId,
    inode: InodeId,
) -> Result<CreateOutcome, NamespaceError> {
    if let Some(SpareBlock { inode_id, commit: Some(commit) }) = command.spare.as_deref() {
        return spare::complete_from(txn, command, inode, *inode_id, commit);
    }
    let mut outcome = CreateOutcome { inode_id: inode.0, ..CreateOutcome::default() };
    if command.complete_empty {
        outcome.completed = Some(Box::new(complete_new(txn, inode, None, None)?));
    } else if command.allocate_first {
        if command.first_targets.is_empty() {
            return Err(no_datanodes(path).into());
        }
        check_targets(txn, "first_targets", &command.first_targets)?;
        txn.space_needed = Some((parent, u64::from(command.replication)));
        let targets = command.first_targets.clone();
        let (block, generation) = put_new_block(txn, inode, 0, command.replication, targets);
        outcome.block_id = block.0;
        outcome.generation = generation.0;
        outcome.targets.clone_from(&command.first_targets);
    }
    Ok(outcome)
}

/// Checks that the new file may take `path`. Returns whether it will replace a file.
fn check_existing(
    txn: &Transaction<'_>,
    command: &CreateCommand,
    path: &FsPath,
    place: &Place<'_>,
    conditions: Option<&Conditions>,
) -> Result<bool, NamespaceError> {
    let Some(existing) = children::get(&txn.set, place.parent, place.name)? else {
        object::check_file(conditions, path.as_str(), None)?;
        return if command.expected_digest.is_empty() {
            Ok(false)
        } else {
            Err(not_found(path).into())
        };
    };
    let Some(file) = inodes::require(&txn.set, existing)?.file else {
        return Err(FsError::IsADirectory { path: path.as_str().to_owned() }.into());
    };
    if !command.overwrite {
        return Err(already_exists(path).into());
    }
    check_expected(path.as_str(), &file, &command.expected_digest)?;
    object::check_file(conditions, path.as_str(), Some(&file))?;
    match &file.pending {
        Some(write) if !command.shared => Err(lease_held(path, write).into()),
        Some(_) | None => Ok(true),
    }
}

fn no_datanodes(path: &FsPath) -> FsError {
    FsError::NoDatanodes { path: path.as_str().to_owned(), refusals: Vec::new(), shortage: None }
}

/// Validates the arguments that do not depend on the state.
fn check(command: &CreateCommand) -> Result<Durability, FsError> {
    check_replication(command.replication)?;
    check_block_bytes(command.block_bytes)?;
    if command.holder.len() > TEXT_BYTES_MAX {
        let why = format!("{} bytes exceed the limit of {TEXT_BYTES_MAX}", command.holder.len());
        return Err(FsError::InvalidArgument { field: "holder".to_owned(), why });
    }
    let expected = command.expected_digest.len();
    if expected != 0 && (expected != VALUE_BYTES || !command.overwrite) {
        let why = format!("{expected} bytes; it must have {VALUE_BYTES} and requires overwrite");
        return Err(FsError::InvalidArgument { field: "expected_digest".to_owned(), why });
    }
    if !command.allocate_first && !command.first_targets.is_empty() {
        let why = "targets without allocate_first".to_owned();
        return Err(FsError::InvalidArgument { field: "first_targets".to_owned(), why });
    }
    match Durability::try_from(command.durability) {
        Ok(Durability::Unspecified) => Ok(Durability::All),
        Ok(known @ (Durability::All | Durability::One | Durability::Memory)) => Ok(known),
        Err(_) => {
            let why = format!("{} is unknown", command.durability);
            Err(FsError::InvalidArgument { field: "durability".to_owned(), why })
        }
    }
}

/// Rejects a replication factor that is out of range.
pub(crate) fn check_replication(replication: u32) -> Result<(), FsError> {
    if (1..=REPLICATION_MAX).contains(&replication) {
        return Ok(());
    }
    let why = format!("{replication} is not between 1 and {REPLICATION_MAX}");
    Err(FsError::InvalidArgument { field: "replication".to_owned(), why })
}

/// Rejects a block size that is not a power of two within the allowed range.
pub(crate) fn check_block_bytes(block_bytes: u64) -> Result<(), FsError> {
    if BlockBytes::new(block_bytes).is_some() {
        return Ok(());
    }
    let why =
        format!("{block_bytes} is not a power of two from {BLOCK_BYTES_MIN} to {BLOCK_BYTES_MAX}");
    Err(FsError::InvalidArgument { field: "block_bytes".to_owned(), why })
}

fn place_of_new_file<'p>(
    txn: &mut Transaction<'_>,
    path: &'p FsPath,
    command: &CreateCommand,
) -> Result<Place<'p>, NamespaceError> {
    let is_root = || FsError::IsADirectory { path: path.as_str().to_owned() };
    if !command.parents {
        return place(&txn.set, path)?.ok_or_else(|| is_root().into());
    }
    let mut names = path.components();
    let name = names.next_back().ok_or_else(is_root)?;
    let permissions = permissions::of_parents(txn, command)?;
    let (parent, created) = make_missing(txn, path, names, permissions)?;
    if !created && inodes::require(&txn.set, parent)?.file.is_some() {
        return Err(not_a_directory(path, path.components().count() - 1).into());
    }
    Ok(Place { parent, name })
}

/// Aborts the write `other`, which has reserved `path`. Fails with `LeaseHeld` unless it belongs to the same client or
/// `take_over` is set.
pub(crate) fn take_over_reservation(
    txn: &mut Transaction<'_>,
    path: &FsPath,
    other: InodeId,
    take_over: bool,
) -> Result<(), NamespaceError> {
    let record = inodes::require(&txn.set, other)?;
    let write = record.file.as_ref().and_then(|file| file.pending.as_ref());
    let Some(write) = write else {
        let what = format!("inode {other} has a reserved path but is not being written");
        return Err(damaged(Table::Pending, what).into());
    };
    if !take_over && write.client_id != txn.client()?.0.as_slice() {
        return Err(lease_held(path, write).into());
    }
    abort_write(txn, other, record)
}

/// Returns the error for a `path` that another writer holds.
pub(crate) fn lease_held(path: &FsPath, write: &PendingWrite) -> FsError {
    let (path, holder) = (path.as_str().to_owned(), write.holder.clone());
    FsError::LeaseHeld { path, holder, ends_in_secs: 0 }
}

#[cfg(test)]
mod tests;
