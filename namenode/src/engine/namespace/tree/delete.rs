//! Deletes files and directories. They are unlinked immediately and garbage collected later.

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{DeleteCommand, Done, InodeRecord};

use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::resolve::{Place, not_found, parse, place};
use crate::engine::namespace::snapshot::refuse_with_snapshots;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::{BREAK, children, inodes, pending};
use crate::engine::tables::{StoreError, Tables};

/// Atomically deletes a file or directory. A directory must be empty unless `recursive` is set.
pub(crate) fn delete(
    txn: &mut Transaction<'_>,
    command: &DeleteCommand,
) -> Result<Kind, NamespaceError> {
    let path = parse(&command.path)?;
    let Some(place) = place(&txn.set, &path)? else {
        let why = "the root directory cannot be deleted".to_owned();
        return Err(FsError::NotAllowed { path: "/".to_owned(), why, cause: None }.into());
    };
    let inode =
        children::get(&txn.set, place.parent, place.name)?.ok_or_else(|| not_found(&path))?;
    let record = inodes::require(&txn.set, inode)?;
    if record.file.is_none() && !command.recursive && !is_empty(&txn.set, inode)? {
        return Err(FsError::DirectoryNotEmpty { path: path.as_str().to_owned() }.into());
    }
    refuse_with_snapshots(txn, inode, &path)?;
    txn.touch_directory(place.parent)?;
    unlink(txn, &place, inode, record)?;
    Ok(Kind::Done(Done {}))
}

/// Whether a directory has neither entries nor unfinished writes.
pub(crate) fn is_empty(tables: &dyn Tables, directory: InodeId) -> Result<bool, StoreError> {
    let mut empty = true;
    children::scan(tables, directory, "", &mut |_, _| {
        empty = false;
        BREAK
    })?;
    if empty {
        pending::scan(tables, directory, "", &mut |_, _| {
            empty = false;
            BREAK
        })?;
    }
    Ok(empty)
}

/// Removes the directory entry of a file or directory, and queues the inode for garbage collection.
pub(crate) fn unlink(
    txn: &mut Transaction<'_>,
    place: &Place<'_>,
    id: InodeId,
    record: InodeRecord,
) -> Result<(), NamespaceError> {
    children::delete(&mut txn.set, place.parent, place.name);
    txn.count_unlinked(&record)?;
    txn.discard(id, record)
}

#[cfg(test)]
mod tests;
