//! The trash: deleted entries are moved here, and can be restored until they expire.
//!
//! An entry moves to `/.trash/USER/WHEN/original/path`. `WHEN` is the time of the deletion in seconds, for human
//! readers. Deletions in the same second share that directory unless their paths collide, in which case they get
//! separate ones. The deleted entry is marked, to distinguish it from the ancestors that were created only to hold it.
//!
//! Expiry does not use the wall clock, which may jump. The trash has its own clock, its *age*, which advances while the
//! namenode runs. Each `WHEN` directory records the age at which it was created.

use doldam_proto::FsError;
use doldam_proto::id::{InodeId, ROOT_INODE};
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Permissions;
use doldam_proto::trash::{TRASH_NAME, is_in_trash, trash_of};
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    ExpireTrashCommand, ExpireTrashOutcome, InodeRecord, TrashCommand, TrashOutcome,
};
use doldam_runtime::calendar;

use super::delete::{is_empty, unlink};
use super::mkdir::make_missing_without_acl;
use super::rename::relink;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::resolve::{Place, not_found, parse, place};
use crate::engine::namespace::snapshot::{has_snapshots, refuse_with_snapshots};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::versions;
use crate::engine::records::{BREAK, CONTINUE, children, inodes, meta};
use crate::engine::tables::{StoreError, Tables};

/// Maximum number of trash directories that one command examines.
pub(super) const DIRECTORIES_MAX: u32 = 1000;

/// Moves a path to the trash if deleting it would succeed, and returns its new path. In a bucket with versioning, it
/// deletes the path instead, and returns that.
pub(crate) fn trash(
    txn: &mut Transaction<'_>,
    command: &TrashCommand,
) -> Result<Kind, NamespaceError> {
    let path = parse(&command.path)?;
    let refuse = |why: &str| {
        let (path, why) = (path.as_str().to_owned(), why.to_owned());
        NamespaceError::from(FsError::NotAllowed { path, why, cause: None })
    };
    let Some(from) = place(&txn.set, &path)? else {
        return Err(refuse("the root directory cannot be deleted"));
    };
    if is_in_trash(&path) {
        return Err(refuse("entries in the trash can only be deleted permanently"));
    }
    let inode = children::get(&txn.set, from.parent, from.name)?.ok_or_else(|| not_found(&path))?;
    let record = inodes::require(&txn.set, inode)?;
    if record.file.is_none() && !command.recursive && !is_empty(&txn.set, inode)? {
        return Err(FsError::DirectoryNotEmpty { path: path.as_str().to_owned() }.into());
    }
    refuse_with_snapshots(txn, inode, &path)?;
    if versions::replaces_trash(txn, &record)? {
        txn.touch_directory(from.parent)?;
        unlink(txn, &from, inode, record)?;
        return Ok(Kind::Trash(TrashOutcome { path: path.to_string() }));
    }
    let directory = trash_directory_for(txn, &command.user, &path)?;
    let target = parse(&format!("{directory}{path}"))?;
    let mut names = target.components();
    let Some(name) = names.next_back() else { return Err(not_found(&target).into()) };
    let (parent, _) = make_missing_without_acl(txn, &target, names, Permissions::DIRECTORY)?;
    // 0 would mean that the entry was never deleted.
    let record = InodeRecord { deleted_ms: txn.time_ms.max(1), ..record };
    relink(txn, &from, &Place { parent, name }, inode, record)?;
    Ok(Kind::Trash(TrashOutcome { path: target.as_str().to_owned() }))
}

/// Finds or creates a timestamped directory in the trash of `user` in which `path` is unused, and returns its path.
fn trash_directory_for(
    txn: &mut Transaction<'_>,
    user: &str,
    path: &FsPath,
) -> Result<String, NamespaceError> {
    let home = parse(&trash_of(user))?;
    // `/.trash` is shared by all users and sticky; each user's directory in it is private.
    let (trash, is_first) =
        make_missing_without_acl(txn, &home, home.components().take(1), Permissions::ROOT)?;
    let is_strict = txn.caller().is_some_and(|caller| caller.authenticated);
    if is_first && is_strict {
        // Give `/.trash` to the owner of the root directory, because whoever owns it can remove other users' trash.
        let owner = inodes::require(&txn.set, ROOT_INODE)?.owner;
        let record = InodeRecord { owner, ..inodes::require(&txn.set, trash)? };
        inodes::put(&mut txn.set, trash, &record);
    }
    let (home_id, created) =
        make_missing_without_acl(txn, &home, home.components(), Permissions::PRIVATE)?;
    if !created && inodes::require(&txn.set, home_id)?.file.is_some() {
        return Err(FsError::NotADirectory { path: home.as_str().to_owned() }.into());
    }
    if is_strict && inodes::require(&txn.set, home_id)?.owner != user {
        let why =
            format!("this trash does not belong to {user}; ask a superuser to change its owner");
        return Err(FsError::NotAllowed { path: home.as_str().to_owned(), why, cause: None }.into());
    }
    let age = meta::trash_ms(&txn.set)?;
    let mut name = calendar::from_millis(txn.time_ms).format("%FT%H%M%SZ").to_string();
    if let Some(directory) = children::get(&txn.set, home_id, &name)? {
        let made_at = inodes::require(&txn.set, directory)?.trash_ms;
        if made_at == Some(age) && is_free(&txn.set, directory, path)? {
            return Ok(format!("{home}/{name}"));
        }
        // Append the new directory's inode id, which is unique and sorts after earlier ones.
        name = format!("{name}-{:010}", txn.counters.next_inode);
    }
    let directory = parse(&format!("{home}/{name}"))?;
    let (id, _) =
        make_missing_without_acl(txn, &directory, directory.components(), Permissions::PRIVATE)?;
    let record = inodes::require(&txn.set, id)?;
    inodes::put(&mut txn.set, id, &InodeRecord { trash_ms: Some(age), ..record });
    Ok(directory.as_str().to_owned())
}

/// Whether `path` can be created below `directory`: it does not exist, and none of its ancestors is a deleted entry.
fn is_free(tables: &dyn Tables, directory: InodeId, path: &FsPath) -> Result<bool, StoreError> {
    let (mut at, mut names) = (directory, path.components().peekable());
    while let Some(name) = names.next() {
        let Some(child) = children::get(tables, at, name)? else { return Ok(true) };
        let record = inodes::require(tables, child)?;
        if names.peek().is_none() || record.file.is_some() || record.deleted_ms != 0 {
            return Ok(false);
        }
        at = child;
    }
    Ok(false)
}

/// Advances the trash's age, and deletes one batch of expired trash directories.
pub(crate) fn expire(
    txn: &mut Transaction<'_>,
    command: &ExpireTrashCommand,
) -> Result<Kind, NamespaceError> {
    if command.of_hadoop {
        return super::hadoop_trash::expire(txn, command);
    }
    let mut outcome = ExpireTrashOutcome::default();
    let Some(trash) = children::get(&txn.set, ROOT_INODE, TRASH_NAME)? else {
        return Ok(Kind::ExpireTrash(outcome));
    };
    let age = meta::trash_ms(&txn.set)?.saturating_add(command.passed_ms);
    if command.passed_ms > 0 {
        meta::put_trash_ms(&mut txn.set, age);
    }
    let mut left = command.max_items.clamp(1, DIRECTORIES_MAX) as usize;
    let (mut user, mut after) = (command.after_user.clone(), command.after_name.clone());
    while left > 0 {
        if let Some(home) = children::get(&txn.set, trash, &user)? {
            for (name, directory) in entries_after(&txn.set, home, &after, left)? {
                let record = inodes::require(&txn.set, directory)?;
                let is_due = |at: u64| age.saturating_sub(at) >= command.keep_ms;
                // A directory with snapshots can only have been moved here manually. It stays until its snapshots are
                // deleted.
                if record.trash_ms.is_some_and(is_due) && !has_snapshots(txn, directory)? {
                    txn.touch_directory(home)?;
                    unlink(txn, &Place { parent: home, name: &name }, directory, record)?;
                    outcome.expired += 1;
                }
                after = name;
                left -= 1;
            }
        }
        if left > 0 {
            let next = entries_after(&txn.set, trash, &user, 1)?.into_iter().next();
            let Some((next, _)) = next else { return Ok(Kind::ExpireTrash(outcome)) };
            (user, after) = (next, String::new());
            left -= 1;
        }
    }
    (outcome.more, outcome.after_user, outcome.after_name) = (true, user, after);
    Ok(Kind::ExpireTrash(outcome))
}

/// Returns the first `max` entries of a directory after the name `after`. A file has none.
pub(crate) fn entries_after(
    tables: &dyn Tables,
    directory: InodeId,
    after: &str,
    max: usize,
) -> Result<Vec<(String, InodeId)>, StoreError> {
    let mut found = Vec::new();
    children::scan(tables, directory, after, &mut |name, inode| {
        found.push((name.to_owned(), inode));
        if found.len() == max { BREAK } else { CONTINUE }
    })?;
    Ok(found)
}

#[cfg(test)]
mod tests;
