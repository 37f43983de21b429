//! Applies the namespace changes that Hadoop clients request. Where HDFS's semantics differ from Doldam's, one command
//! covers the whole call, so that no other change can come between its steps.

mod blocks;
#[cfg(test)]
mod tests;

use doldam_hadoop::convert::{implicit_directory, inherited_by_parents};
use doldam_proto::FsError;
use doldam_proto::id::{ClientId, ROOT_INODE};
use doldam_proto::path::{FsPath, SNAPSHOT_DIR};
use doldam_proto::permissions::Permissions;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::hadoop_command::Change as HadoopChange;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    BothTimesCommand, CreateCommand, Done, FlushCommand, HadoopCommand, MkdirCommand, MkdirOutcome,
    RenameCommand, SetTimesCommand, SnapshotOutcome,
};

use super::access::{Operation, Protocol, permissions_of};
use super::apply::dispatch;
use super::attributes::{check_permissions, new_permissions};
use super::object::directory;
use super::resolve::{already_exists, lookup, lookup_if_exists, parse, place};
use super::snapshot::{self, refuse_reserved};
use super::transaction::Transaction;
use super::tree::{delete, hadoop_trash, mkdir};
use super::write::create::lease_held;
use super::write::{create, flush};
use super::{NamespaceError, write};
use crate::engine::features::Rules;
use crate::engine::records::{children, inodes};

/// Checks the caller's permissions and applies the change.
pub(super) fn apply(
    txn: &mut Transaction<'_>,
    command: &HadoopCommand,
) -> Result<Kind, NamespaceError> {
    let malformed = || FsError::Internal { what: "a Hadoop command without a change".to_owned() };
    let holder = ClientId::from_slice(&command.lease_holder);
    txn.act_for(holder.filter(|holder| *holder != write::lease_recovery::NAMENODE));
    match command.change.as_ref().ok_or_else(malformed)? {
        HadoopChange::Common(common) => checked(txn, common.change.as_ref().ok_or_else(malformed)?),
        HadoopChange::Create(command) => create(txn, command),
        HadoopChange::Mkdirs(command) => mkdirs(txn, command),
        HadoopChange::MkdirsInTrash(command) => {
            hadoop_trash::provide(txn)?;
            mkdirs(txn, command)
        }
        HadoopChange::MoveToTrash(command) => {
            txn.authorize(Protocol::Hadoop, |check| {
                check.operation(Operation::DeleteTree, &command.from)
            })?;
            check(txn, &Change::Rename(command.clone()))?;
            hadoop_trash::move_in(txn, command)
        }
        HadoopChange::AllowSnapshot(command) => {
            txn.authorize(Protocol::Hadoop, |check| {
                check.operation(Operation::SetAttributes, &command.path)
            })?;
            snapshot::allow(txn, command)
        }
        HadoopChange::MoveInto(command) => move_into(txn, command),
        HadoopChange::SetTimes(command) => set_times(txn, command),
        HadoopChange::CreateSnapshot(command) => {
            check_snapshot_name(&command.name)?;
            checked(txn, &Change::CreateSnapshot(command.clone()))?;
            let path = snapshot::named(&parse(&command.path)?, &command.name)?.to_string();
            Ok(Kind::Snapshot(SnapshotOutcome { path }))
        }
        HadoopChange::RenameSnapshot(command) => {
            txn.authorize(Protocol::Hadoop, |check| {
                check.operation(Operation::RenameSnapshot, &command.path)
            })?;
            check_snapshot_name(&command.to)?;
            snapshot::rename(txn, command)
        }
        HadoopChange::Append(command) => {
            let kind = checked(txn, &Change::Append(command.clone()))?;
            if matches!(&kind, Kind::Append(opened) if opened.again > 0) {
                let why = "is in a stripe, and must be rewritten first".to_owned();
                return Err(FsError::BlockMismatch { block: 0, generation: 0, why }.into());
            }
            blocks::reserve_tail(txn, &kind)?;
            Ok(kind)
        }
        HadoopChange::AddBlock(command) => blocks::add(txn, command),
        HadoopChange::AbandonBlock(command) => blocks::abandon(txn, *command),
        HadoopChange::RenewGeneration(command) => blocks::renew_generation(txn, *command),
        HadoopChange::ResumeBlock(command) => blocks::resume(txn, command),
        HadoopChange::Complete(command) => blocks::complete(txn, *command),
        HadoopChange::GrowBlock(command) => blocks::grow(txn, *command),
        HadoopChange::Remember(done) => Ok(Kind::Done(*done)),
    }
}

/// Unwraps a Hadoop command that holds an ordinary Doldam change. Returns any other `change` as it is.
pub(super) fn common(change: &Change) -> &Change {
    if let Change::Hadoop(command) = change
        && let Some(HadoopChange::Common(common)) = &command.change
    {
        return common.change.as_ref().unwrap_or(change);
    }
    change
}

/// Whether the outcome must be stored in the retry cache. A call that changed nothing can simply run again, so skipping
/// its outcome saves a journal write.
pub(super) fn must_remember(txn: &Transaction<'_>, command: &HadoopCommand) -> bool {
    !txn.set.changes().is_empty() || matches!(command.change, Some(HadoopChange::Remember(_)))
}

fn check(txn: &Transaction<'_>, change: &Change) -> Result<(), NamespaceError> {
    txn.authorize(Protocol::Hadoop, |check| check.change(change))
}

fn checked(txn: &mut Transaction<'_>, change: &Change) -> Result<Kind, NamespaceError> {
    check(txn, change)?;
    dispatch(txn, change)
}

fn check_snapshot_name(name: &str) -> Result<(), FsError> {
    if name == SNAPSHOT_DIR {
        let why = format!("{SNAPSHOT_DIR} is reserved");
        return Err(FsError::InvalidArgument { field: "name".to_owned(), why });
    }
    Ok(())
}

/// Creates an empty, open file that is visible immediately, as in HDFS. With `overwrite`, it replaces an existing file
/// immediately, and any writer of that file loses its lease.
fn create(txn: &mut Transaction<'_>, command: &CreateCommand) -> Result<Kind, NamespaceError> {
    let path = parse(&command.path)?;
    refuse_reserved(&path)?;
    check(txn, &Change::Create(command.clone()))?;
    if let Some(existing) = lookup_if_exists(&txn.set, &path)? {
        let record = inodes::require(&txn.set, existing)?;
        let (Some(file), Some(place)) = (&record.file, place(&txn.set, &path)?) else {
            return Err(already_exists(&path).into());
        };
        match &file.pending {
            _ if command.overwrite => delete::unlink(txn, &place, existing, record)?,
            Some(write) => return Err(lease_held(&path, write).into()),
            None => return Err(already_exists(&path).into()),
        }
    } else if command.parents {
        let nearest = nearest_permissions(txn, &path)?;
        // What a sticky ancestor does not pass on still counts under a default ACL.
        let masked_bits = if txn.follows(Rules::Applications) { nearest } else { 0 };
        make_parents(txn, &path, inherited_by_parents(nearest), masked_bits)?;
        directory::mark_default_mode(txn)?;
    }
    let command = CreateCommand { overwrite: false, parents: false, ..command.clone() };
    let Kind::Create(created) = create::create(txn, &command)? else {
        unreachable!("create returns its own outcome")
    };
    flush::flush(txn, &FlushCommand { inode_id: created.inode_id, ..FlushCommand::default() })
}

/// The permissions of the nearest existing ancestor.
fn nearest_permissions(txn: &Transaction<'_>, path: &FsPath) -> Result<u32, NamespaceError> {
    let mut nearest = ROOT_INODE;
    for name in path.components() {
        match children::get(&txn.set, nearest, name)? {
            Some(child) => nearest = child,
            None => break,
        }
    }
    Ok(permissions_of(&inodes::require(&txn.set, nearest)?).bits())
}

fn make_parents(
    txn: &mut Transaction<'_>,
    path: &FsPath,
    bits: u32,
    masked_bits: u32,
) -> Result<(), NamespaceError> {
    let bits = implicit_directory(bits);
    let permissions = new_permissions(Some(bits), masked_bits & !bits, Permissions::DIRECTORY)?;
    let mut names = path.components();
    names.next_back();
    mkdir::make_missing(txn, path, names, permissions).map(drop)
}

/// Creates a directory as HDFS's `mkdirs` does: an existing directory is not an error.
fn mkdirs(txn: &mut Transaction<'_>, command: &MkdirCommand) -> Result<Kind, NamespaceError> {
    let path = parse(&command.path)?;
    refuse_reserved(&path)?;
    check(txn, &Change::Mkdir(command.clone()))?;
    if let Some(existing) = lookup_if_exists(&txn.set, &path)? {
        mkdir::accept_existing(txn, &path, existing)?;
        return Ok(Kind::Mkdir(MkdirOutcome { created: false }));
    }
    if command.parents {
        let permissions = check_permissions(command.permissions)?.unwrap_or(Permissions::DIRECTORY);
        make_parents(txn, &path, permissions.bits(), command.masked_bits)?;
    }
    mkdir::mkdir(txn, &MkdirCommand { parents: false, ..command.clone() })
}

/// Renames without replacing, and moves the source into the target if that is a directory.
fn move_into(txn: &mut Transaction<'_>, command: &RenameCommand) -> Result<Kind, NamespaceError> {
    let (from, mut to) = (parse(&command.from)?, command.to.clone());
    if let (Some(name), Some(target)) = (from.name(), lookup_if_exists(&txn.set, &parse(&to)?)?)
        && inodes::require(&txn.set, target)?.file.is_none()
    {
        to = format!("{to}/{name}");
    }
    checked(
        txn,
        &Change::Rename(RenameCommand {
            from: command.from.clone(),
            to,
            replace: false,
            access: None,
        }),
    )
}

fn set_times(
    txn: &mut Transaction<'_>,
    command: &BothTimesCommand,
) -> Result<Kind, NamespaceError> {
    check(txn, &Change::SetTimes(SetTimesCommand { path: command.path.clone(), modified_ms: 0 }))?;
    let inode = lookup(&txn.set, &parse(&command.path)?)?;
    let mut record = inodes::require(&txn.set, inode)?;
    record.modified_ms = command.modified_ms.unwrap_or(record.modified_ms);
    record.accessed_ms = command.accessed_ms.unwrap_or(record.accessed_ms);
    inodes::put(&mut txn.set, inode, &record);
    Ok(Kind::Done(Done {}))
}
