//! Creates directories.

use doldam_proto::id::{InodeId, ROOT_INODE};
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Permissions;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{InodeRecord, MkdirCommand, MkdirOutcome};

use crate::engine::features::Rules;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::attributes::new_permissions;
use crate::engine::namespace::object::directory;
use crate::engine::namespace::resolve::{already_exists, not_a_directory, parse, place};
use crate::engine::namespace::snapshot::refuse_reserved;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::{children, inodes};
use crate::engine::tables::StoreError;

/// Creates a directory. With `parents`, also creates missing ancestors and accepts an existing directory.
pub(crate) fn mkdir(
    txn: &mut Transaction<'_>,
    command: &MkdirCommand,
) -> Result<Kind, NamespaceError> {
    let path = parse(&command.path)?;
    refuse_reserved(&path)?;
    let permissions =
        new_permissions(command.permissions, command.masked_bits, Permissions::DIRECTORY)?;
    let created = if command.parents {
        let (inode, created) = make_missing(txn, &path, path.components(), permissions)?;
        if !created {
            accept_existing(txn, &path, inode)?;
        }
        created
    } else {
        let Some(place) = place(&txn.set, &path)? else {
            return Err(already_exists(&path).into());
        };
        if children::get(&txn.set, place.parent, place.name)?.is_some() {
            return Err(already_exists(&path).into());
        }
        txn.touch_directory(place.parent)?;
        make(txn, place.parent, place.name, permissions)?;
        true
    };
    Ok(Kind::Mkdir(MkdirOutcome { created }))
}

/// Accepts the existing inode at `path` as the result of a `mkdir`, unless it is a file.
pub(crate) fn accept_existing(
    txn: &mut Transaction<'_>,
    path: &FsPath,
    inode: InodeId,
) -> Result<(), NamespaceError> {
    let record = inodes::require(&txn.set, inode)?;
    if record.file.is_some() {
        return Err(already_exists(path).into());
    }
    directory::keep(txn, inode, record);
    Ok(())
}

/// Creates the missing directories among `names`, the leading components of `path`, with `permissions`. Returns the
/// last inode and whether it is new. An existing last inode may be a file.
pub(crate) fn make_missing<'p>(
    txn: &mut Transaction<'_>,
    path: &FsPath,
    names: impl Iterator<Item = &'p str>,
    permissions: Permissions,
) -> Result<(InodeId, bool), NamespaceError> {
    let mut inode = ROOT_INODE;
    let mut created = false;
    for (depth, name) in names.enumerate() {
        let child = if created { None } else { children::get(&txn.set, inode, name)? };
        if let Some(child) = child {
            inode = child;
            continue;
        }
        if !created {
            if inodes::require(&txn.set, inode)?.file.is_some() {
                return Err(not_a_directory(path, depth).into());
            }
            txn.touch_directory(inode)?;
        }
        inode = make(txn, inode, name, permissions)?;
        created = true;
    }
    Ok((inode, created))
}

/// Creates the directory `name` in `parent`. The name must be unused.
pub(crate) fn make(
    txn: &mut Transaction<'_>,
    parent: InodeId,
    name: &str,
    permissions: Permissions,
) -> Result<InodeId, StoreError> {
    let inode = txn.next_inode();
    let mut record = txn.new_record(parent, name, permissions, None)?;
    let has_only_umask =
        permissions.masked_bits() != 0 && permissions.bits() | permissions.masked_bits() == 0o777;
    record.has_default_mode = txn.follows(Rules::Applications)
        && (has_only_umask || permissions.mode() == Permissions::DIRECTORY);
    inodes::put(&mut txn.set, inode, &record);
    children::put(&mut txn.set, parent, name, inode);
    txn.counters.directories += 1;
    Ok(inode)
}

/// Like [`make_missing`], for the directories of a trash. They inherit no ACL, so that a trash stays private.
pub(crate) fn make_missing_without_acl<'p>(
    txn: &mut Transaction<'_>,
    path: &FsPath,
    names: impl Iterator<Item = &'p str>,
    permissions: Permissions,
) -> Result<(InodeId, bool), NamespaceError> {
    let first = txn.counters.next_inode;
    let made = make_missing(txn, path, names, permissions)?;
    for id in (first..txn.counters.next_inode).map(InodeId) {
        let record = inodes::require(&txn.set, id)?;
        if !record.acl.is_empty() {
            let record =
                InodeRecord { acl: Vec::new(), permissions: Some(permissions.bits()), ..record };
            inodes::put(&mut txn.set, id, &record);
        }
    }
    Ok(made)
}
