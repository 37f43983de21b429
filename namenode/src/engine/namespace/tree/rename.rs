//! Renames files and directories. Only one directory entry is removed and one added; descendants move implicitly.

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::path::FsPath;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{Done, InodeRecord, NewAccess, RenameCommand};

use super::delete::{is_empty, unlink};
use super::link;
use crate::engine::features::Rules;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::resolve::{Place, already_exists, not_found, parse, place};
use crate::engine::namespace::snapshot::{refuse_reserved, refuse_with_snapshots};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::write::permissions;
use crate::engine::records::{children, inodes};

/// Renames a file or directory.
///
/// Without `replace`, the target must not exist. With it, as in POSIX, a file can replace a file, and a directory an
/// empty directory. Renaming a path to itself does nothing.
pub(crate) fn rename(
    txn: &mut Transaction<'_>,
    command: &RenameCommand,
) -> Result<Kind, NamespaceError> {
    let from_path = parse(&command.from)?;
    let to_path = parse(&command.to)?;
    refuse_reserved(&to_path)?;
    let root = |why: &str| {
        NamespaceError::from(FsError::NotAllowed {
            path: "/".to_owned(),
            why: why.to_owned(),
            cause: None,
        })
    };
    let Some(from) = place(&txn.set, &from_path)? else {
        return Err(root("the root directory cannot be renamed"));
    };
    let inode =
        children::get(&txn.set, from.parent, from.name)?.ok_or_else(|| not_found(&from_path))?;
    if from_path == to_path {
        return Ok(Kind::Done(Done {}));
    }
    let mut record = inodes::require(&txn.set, inode)?;
    if record.file.is_none() && to_path.starts_with(&from_path) {
        let why = format!("a directory cannot be moved into itself, to {to_path}");
        return Err(
            FsError::NotAllowed { path: from_path.as_str().to_owned(), why, cause: None }.into()
        );
    }
    let Some(to) = place(&txn.set, &to_path)? else {
        return Err(root("the root directory cannot be replaced"));
    };
    let existing = children::get(&txn.set, to.parent, to.name)?;
    if let Some(existing) = existing {
        if !command.replace {
            return Err(already_exists(&to_path).into());
        }
        unlink_target(txn, &record, &to_path, &to, existing)?;
    }
    if let Some(access) = &command.access
        && record.file.is_some()
        && !link::is_link(&record)
        && txn.follows(Rules::Applications)
    {
        let access = NewAccess {
            mode: access.mode,
            umask: access.umask,
            source_mode: permissions::source_mode(txn, access)?,
            keeps_replaced: true,
            ..NewAccess::default()
        };
        record.parent_id = to.parent.0;
        permissions::decide(txn, &mut record, &access, existing, None)?;
    }
    record.deleted_ms = 0; // Clear the deletion time, which moving to the trash sets.
    record.deleted_from.clear();
    relink(txn, &from, &to, inode, record)?;
    Ok(Kind::Done(Done {}))
}

/// Moves an inode from the entry `from` to the unused entry `to`.
pub(crate) fn relink(
    txn: &mut Transaction<'_>,
    from: &Place<'_>,
    to: &Place<'_>,
    inode: InodeId,
    mut record: InodeRecord,
) -> Result<(), NamespaceError> {
    children::delete(&mut txn.set, from.parent, from.name);
    children::put(&mut txn.set, to.parent, to.name, inode);
    record.parent_id = to.parent.0;
    to.name.clone_into(&mut record.name);
    inodes::put(&mut txn.set, inode, &record);
    txn.touch_directory(from.parent)?;
    txn.touch_directory(to.parent)
}

/// Unlinks the existing target of a rename, or fails if `moved` may not replace it.
fn unlink_target(
    txn: &mut Transaction<'_>,
    moved: &InodeRecord,
    path: &FsPath,
    to: &Place<'_>,
    existing: InodeId,
) -> Result<(), NamespaceError> {
    let record = inodes::require(&txn.set, existing)?;
    refuse_with_snapshots(txn, existing, path)?;
    let path = || path.as_str().to_owned();
    match (moved.file.is_some(), record.file.is_some()) {
        (true, false) => return Err(FsError::IsADirectory { path: path() }.into()),
        (false, true) => return Err(FsError::NotADirectory { path: path() }.into()),
        (false, false) if !is_empty(&txn.set, existing)? => {
            return Err(FsError::DirectoryNotEmpty { path: path() }.into());
        }
        (false, false) | (true, true) => {}
    }
    unlink(txn, to, existing, record)
}

#[cfg(test)]
mod tests;
