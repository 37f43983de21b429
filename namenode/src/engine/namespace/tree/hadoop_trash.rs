//! The trash of Hadoop clients, which move what they delete to `/user/USER/.Trash/Current/original/path`.
//!
//! As in HDFS, the namenode regularly renames `Current` to a *checkpoint* that is named after the time, and deletes old
//! checkpoints. Like Doldam's own [trash](super::trash), it measures their age in its own running time. A checkpoint's
//! `trash_ms` is the time at which the namenode first saw it, and that of `.Trash` is the same for `Current`.

use doldam_proto::FsError;
use doldam_proto::id::{InodeId, ROOT_INODE};
use doldam_proto::permissions::{Access, Permissions};
use doldam_proto::trash::{HADOOP_TRASH_NAME, HOMES_NAME, hadoop_trash_of, original_path};
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    DeleteCommand, ExpireTrashCommand, ExpireTrashOutcome, InodeRecord, RenameCommand,
};
use doldam_runtime::calendar;

use super::delete::unlink;
use super::mkdir::{make_missing, make_missing_without_acl};
use super::rename::{relink, rename};
use super::trash::{DIRECTORIES_MAX, entries_after};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::{check_access, permissions_of};
use crate::engine::namespace::resolve::{Place, lookup, lookup_if_exists, parse};
use crate::engine::namespace::snapshot::{has_snapshots, refuse_with_snapshots};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::versions;
use crate::engine::records::{children, inodes};

const CURRENT: &str = "Current";
/// The number of checkpoints per retention period. An entry is kept for up to one such interval longer.
const CHECKPOINTS: u64 = 3;
/// The maximum number of entries of one user's trash that a command examines. The oldest checkpoints sort first.
const EXAMINED_MAX: usize = 16;

/// Creates the caller's trash directory if it is missing, even if the caller may not write its parent.
///
/// The client would create `/user` as its own private directory, which would lock out all other users. So `/user` gets
/// the owner and permissions of the root. A home that the caller may not create gets the owner of `/user`.
pub(crate) fn provide(txn: &mut Transaction<'_>) -> Result<(), NamespaceError> {
    let Some(caller) = txn.caller() else { return Ok(()) };
    let trash = parse(&hadoop_trash_of(&caller.user))?;
    if let Some(existing) = lookup_if_exists(&txn.set, &trash)? {
        if caller.authenticated
            && !caller.superuser
            && inodes::require(&txn.set, existing)?.owner != caller.user
        {
            let why = format!(
                "this trash does not belong to {}; ask a superuser to change its owner",
                caller.user
            );
            return Err(FsError::NotAllowed { path: trash.to_string(), why, cause: None }.into());
        }
        return Ok(());
    }
    let root = inodes::require(&txn.set, ROOT_INODE)?;
    let (homes, is_new) =
        make_missing(txn, &trash, trash.components().take(1), permissions_of(&root).mode())?;
    if is_new {
        set_owner(txn, homes, root.owner)?;
    }
    let may_create =
        check_access(&txn.set, caller, &parse(&format!("/{HOMES_NAME}"))?, &[Access::Write]);
    let (home, is_new) =
        make_missing(txn, &trash, trash.components().take(2), Permissions::DIRECTORY)?;
    match may_create {
        Err(NamespaceError::Refused(_)) if is_new => {
            set_owner(txn, home, inodes::require(&txn.set, homes)?.owner)?;
        }
        Err(error @ NamespaceError::Store(_)) => return Err(error),
        Ok(()) | Err(NamespaceError::Refused(_)) => {}
    }
    make_missing_without_acl(txn, &trash, trash.components(), Permissions::PRIVATE).map(drop)
}

fn set_owner(txn: &mut Transaction<'_>, id: InodeId, owner: String) -> Result<(), NamespaceError> {
    let record = InodeRecord { owner, ..inodes::require(&txn.set, id)? };
    inodes::put(&mut txn.set, id, &record);
    Ok(())
}

/// Renames an entry into the trash, and marks it so that listings of the trash can tell it from its ancestors.
pub(crate) fn move_in(
    txn: &mut Transaction<'_>,
    command: &RenameCommand,
) -> Result<Kind, NamespaceError> {
    let (from, to) = (parse(&command.from)?, parse(&command.to)?);
    let inode = lookup(&txn.set, &from)?;
    refuse_with_snapshots(txn, inode, &from)?;
    if versions::replaces_trash(txn, &inodes::require(&txn.set, inode)?)? {
        return super::delete::delete(
            txn,
            &DeleteCommand { path: from.to_string(), recursive: true },
        );
    }
    let outcome = rename(txn, command)?;
    // If a name is taken, the client appends the time to it.
    let is_renamed = original_path(&to).as_ref() != Some(&from);
    let record = InodeRecord {
        deleted_ms: txn.time_ms.max(1),
        deleted_from: if is_renamed { from.to_string() } else { String::new() },
        ..inodes::require(&txn.set, inode)?
    };
    inodes::put(&mut txn.set, inode, &record);
    Ok(outcome)
}

/// Advances the clock, and then creates and deletes the checkpoints of one batch of users.
pub(super) fn expire(
    txn: &mut Transaction<'_>,
    command: &ExpireTrashCommand,
) -> Result<Kind, NamespaceError> {
    let mut outcome = ExpireTrashOutcome::default();
    let Some(homes) = children::get(&txn.set, ROOT_INODE, HOMES_NAME)? else {
        return Ok(Kind::ExpireTrash(outcome));
    };
    txn.counters.hadoop_trash_ms = txn.counters.hadoop_trash_ms.saturating_add(command.passed_ms);
    let max = command.max_items.clamp(1, DIRECTORIES_MAX) as usize;
    let users = entries_after(&txn.set, homes, &command.after_user, max)?;
    outcome.more = users.len() == max;
    for (user, home) in users {
        if let Some(trash) = children::get(&txn.set, home, HADOOP_TRASH_NAME)? {
            checkpoint(txn, trash, command.keep_ms / CHECKPOINTS)?;
            outcome.expired += delete_old(txn, trash, command.keep_ms)?;
        }
        outcome.after_user = user;
    }
    Ok(Kind::ExpireTrash(outcome))
}

/// Renames `Current` once it has existed for `interval_ms`.
fn checkpoint(
    txn: &mut Transaction<'_>,
    trash: InodeId,
    interval_ms: u64,
) -> Result<(), NamespaceError> {
    let (now, began) = (txn.counters.hadoop_trash_ms, inodes::require(&txn.set, trash)?.trash_ms);
    let current = children::get(&txn.set, trash, CURRENT)?;
    let mut begins = current.map(|_| began.unwrap_or(now));
    if let Some(current) =
        current.filter(|_| began.is_some_and(|at| now.saturating_sub(at) >= interval_ms))
    {
        let name = calendar::from_millis(txn.time_ms).format("%y%m%d%H%M%S").to_string();
        if children::get(&txn.set, trash, &name)?.is_none() {
            let record = InodeRecord { trash_ms: Some(now), ..inodes::require(&txn.set, current)? };
            let place = |name| Place { parent: trash, name };
            relink(txn, &place(CURRENT), &place(&name), current, record)?;
            begins = None;
        }
    }
    if begins != began {
        let record = InodeRecord { trash_ms: begins, ..inodes::require(&txn.set, trash)? };
        inodes::put(&mut txn.set, trash, &record);
    }
    Ok(())
}

/// Deletes the checkpoints that are older than `keep_ms`, and returns their number.
fn delete_old(
    txn: &mut Transaction<'_>,
    trash: InodeId,
    keep_ms: u64,
) -> Result<u32, NamespaceError> {
    let (now, mut deleted) = (txn.counters.hadoop_trash_ms, 0);
    for (name, id) in entries_after(&txn.set, trash, "/", EXAMINED_MAX)? {
        let record = inodes::require(&txn.set, id)?;
        if !is_checkpoint(&name) || record.file.is_some() {
            continue;
        }
        match record.trash_ms {
            // A client made this checkpoint, or it was copied from another cluster.
            None => inodes::put(&mut txn.set, id, &InodeRecord { trash_ms: Some(now), ..record }),
            Some(at) if now.saturating_sub(at) >= keep_ms && !has_snapshots(txn, id)? => {
                txn.touch_directory(trash)?;
                unlink(txn, &Place { parent: trash, name: &name }, id, record)?;
                deleted += 1;
            }
            Some(_) => {}
        }
    }
    Ok(deleted)
}

/// Whether `name` has the form `yyMMddHHmmss`, possibly followed by a hyphen and a number.
fn is_checkpoint(name: &str) -> bool {
    let (time, attempt) = name.split_once('-').unwrap_or((name, ""));
    time.len() == 12 && time.bytes().chain(attempt.bytes()).all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests;
