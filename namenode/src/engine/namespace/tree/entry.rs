//! The changes of one entry that a mount needs: each is one POSIX call, and returns the resulting status.

use doldam_proto::FsError;
use doldam_proto::path::FsPath;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::entry_command::Change as EntryChange;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    DeleteCommand, Done, EntryCommand, EntryRename, EntryUpdate, MkdirCommand, RenameCommand,
    SetAttributesCommand,
};

use super::{delete, link, mkdir, relink, rename, restore};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::visibility::Viewer;
use crate::engine::namespace::attributes::set_attributes;
use crate::engine::namespace::resolve::{check_inodes, lookup, parse};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::view::status_of;
use crate::engine::records::inodes;

pub(crate) fn apply(
    txn: &mut Transaction<'_>,
    command: &EntryCommand,
) -> Result<Kind, NamespaceError> {
    let path = parse(&command.path)?;
    match &command.change {
        Some(EntryChange::Link(new)) => link::create(txn, &path, new)?,
        Some(EntryChange::Directory(new)) => {
            let command = MkdirCommand {
                path: command.path.clone(),
                parents: false,
                permissions: Some(new.permissions),
                masked_bits: new.masked_bits,
            };
            mkdir::mkdir(txn, &command)?;
        }
        Some(EntryChange::Update(change)) => update(txn, &path, change)?,
        Some(EntryChange::Remove(removal)) => {
            check_inodes(&txn.set, &path, removal.expected)?;
            return remove(txn, &path, removal.is_directory);
        }
        Some(EntryChange::Rename(change)) => {
            check_inodes(&txn.set, &path, change.source)?;
            check_inodes(&txn.set, &parse(&change.to)?, change.target)?;
            return rename::rename(txn, &rename_of(&command.path, change));
        }
        Some(EntryChange::Relink(change)) => {
            if !relink::relink(txn, &path, change)? {
                return Ok(Kind::Done(Done {}));
            }
        }
        Some(EntryChange::Restore(change)) => {
            if !restore::restore(txn, &path, change)? {
                return Ok(Kind::Done(Done {}));
            }
        }
        None => {
            let why = "is missing or unknown".to_owned();
            return Err(FsError::InvalidArgument { field: "change".to_owned(), why }.into());
        }
    }
    let inode = lookup(&txn.set, &path)?;
    let record = inodes::require(&txn.set, inode)?;
    let viewer = txn.caller().map_or_default(Viewer::of);
    let status = viewer.redact(status_of(path.to_string(), inode, &record)?, &record);
    Ok(Kind::Entry(status.into()))
}

/// Whether `change` removes or updates an entry, which no quota prevents.
pub(crate) fn adds_nothing(change: &Change) -> bool {
    let Change::Entry(command) = change else { return false };
    matches!(command.change, Some(EntryChange::Remove(_) | EntryChange::Update(_)))
}

/// Returns the part of `change` that needs ownership, if it has one.
pub(crate) fn attributes_of(path: &str, change: &EntryUpdate) -> Option<SetAttributesCommand> {
    let EntryUpdate { permissions, owner, group, .. } = change;
    (permissions.is_some() || !owner.is_empty() || !group.is_empty()).then(|| {
        SetAttributesCommand {
            path: path.to_owned(),
            permissions: *permissions,
            owner: owner.clone(),
            group: group.clone(),
            accessed_ms: 0,
        }
    })
}

/// Returns `change` without its conditions.
pub(crate) fn rename_of(path: &str, change: &EntryRename) -> RenameCommand {
    RenameCommand {
        from: path.to_owned(),
        to: change.to.clone(),
        replace: change.replace,
        access: None,
    }
}

pub(crate) fn update(
    txn: &mut Transaction<'_>,
    path: &FsPath,
    change: &EntryUpdate,
) -> Result<(), NamespaceError> {
    let inode = lookup(&txn.set, path)?;
    if change.expected_inode_id != 0 && change.expected_inode_id != inode.0 {
        return Err(FsError::FileChanged { path: path.to_string() }.into());
    }
    if let Some(command) = attributes_of(path.as_str(), change) {
        set_attributes(txn, &command)?;
    }
    if change.modified_ms.or(change.accessed_ms).is_some() {
        let mut record = inodes::require(&txn.set, inode)?;
        record.modified_ms = change.modified_ms.unwrap_or(record.modified_ms);
        // An access time of 0 means that none was recorded.
        record.accessed_ms = change.accessed_ms.map_or(record.accessed_ms, |time| time.max(1));
        inodes::put(&mut txn.set, inode, &record);
    }
    Ok(())
}

fn remove(
    txn: &mut Transaction<'_>,
    path: &FsPath,
    is_directory: bool,
) -> Result<Kind, NamespaceError> {
    let record = inodes::require(&txn.set, lookup(&txn.set, path)?)?;
    let path = path.to_string();
    match (is_directory, record.file.is_none()) {
        (false, true) => Err(FsError::IsADirectory { path }.into()),
        (true, false) => Err(FsError::NotADirectory { path }.into()),
        (true, true) | (false, false) => {
            delete::delete(txn, &DeleteCommand { path, recursive: false })
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
