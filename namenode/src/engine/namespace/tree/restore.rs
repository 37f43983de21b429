//! Returns an inode from history or a snapshot to its path. That needs no space, and brings back all its attributes.
//!
//! Whatever cannot return is left to the client, which copies it. A restore from history removes only what history then
//! keeps, so it can be undone.

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::path::FsPath;
use doldam_proto::trash::{hadoop_trash_user, is_in_trash};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{
    DeleteCommand, EntryRestore, InodeRecord, PastCause, PastRecord, RenameCommand, Stamps,
};

use super::delete::{delete, is_empty};
use super::relink::{attach, revive};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::{Protocol, may_unlink};
use crate::engine::namespace::past::exemption::is_recorded;
use crate::engine::namespace::past::moment_view::MomentView;
use crate::engine::namespace::past::stamps;
use crate::engine::namespace::resolve::{AncestorPath, ascend, not_found, parse, place};
use crate::engine::namespace::snapshot::refuse_reserved;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::versions;
use crate::engine::namespace::view::place::{Place, find};
use crate::engine::records::{children, inodes, past, snapshot_refs};
use crate::engine::tables::Tables;

/// Returns whether the inode is at `path` now. Otherwise nothing has changed, unless the path was to be unused.
pub(super) fn restore(
    txn: &mut Transaction<'_>,
    path: &FsPath,
    change: &EntryRestore,
) -> Result<bool, NamespaceError> {
    refuse_reserved(path)?;
    let Some(to) = place(&txn.set, path)? else { return Ok(false) };
    let occupant = children::get(&txn.set, to.parent, to.name)?;
    if occupant.map_or(0, |occupant| occupant.0) != change.replaced_id {
        return Err(FsError::FileChanged { path: path.to_string() }.into());
    }
    let removal = DeleteCommand { path: path.to_string(), recursive: false };
    if change.from.is_empty() {
        let occupant = occupant.ok_or_else(|| not_found(path))?;
        check_newer(txn, path, occupant, change.unused_at)?;
        check_recorded(txn, path, occupant)?;
        return delete(txn, &removal).map(|_| false);
    }
    let from = parse(&change.from)?;
    let (id, then) = match find(&txn.set, &from)? {
        Place::Then(past, id) => {
            if let Some(occupant) = occupant.filter(|_| past.is_moment()) {
                check_recorded(txn, path, occupant)?;
            }
            (id, inodes::require(&past, id)?)
        }
        Place::Now(_) | Place::Snapshots(_) => {
            let why = format!("{from} is neither in a snapshot nor in history");
            return Err(FsError::InvalidArgument { field: "from".to_owned(), why }.into());
        }
    };
    let content = |record: &InodeRecord| record.file.as_ref().map(|file| file.digest.clone());
    let now = inodes::get(&txn.set, id)?.filter(|now| content(now) == content(&then));
    let Some(now) = now else { return Ok(false) };
    if occupant == Some(id) {
        return Ok(true);
    }
    if versions::is_fixed(&now) {
        return Ok(false);
    }
    let may_return = match ascend(&txn.set, id, &now)? {
        AncestorPath::Path(at) => may_move(txn, &parse(&at)?, path, change)?,
        AncestorPath::BeyondLimits(_) => false,
        AncestorPath::Unlinked(_) => {
            let is_in_place = (then.parent_id, then.name.as_str()) == (to.parent.0, to.name);
            may_undelete(txn, &now, to.parent, is_in_place)?
                && !has_leftovers(txn, id, &now)?
                && (now.parent_id != 0 || revive(txn, id, &from)?)
        }
    };
    if !may_return {
        return Ok(false);
    }
    if occupant.is_some() {
        delete(txn, &removal)?;
    }
    let record = inodes::require(&txn.set, id)?;
    attach(txn, id, record, &to).map(|()| true)
}

fn kept(path: &FsPath, why: &str) -> NamespaceError {
    FsError::NotAllowed {
        path: path.to_string(),
        why: format!("is kept, because {why}"),
        cause: None,
    }
    .into()
}

/// Fails unless history would keep the entry `id` at `path`.
fn check_recorded(txn: &Transaction<'_>, path: &FsPath, id: InodeId) -> Result<(), NamespaceError> {
    if is_recorded(txn, &inodes::require(&txn.set, id)?)? {
        return Ok(());
    }
    Err(kept(path, "history is off there, and it could not be brought back"))
}

/// Fails unless the entry `id` is known to have been elsewhere, or nowhere, at `stamp`. The view of that moment also
/// lacks the entries whose rows are gone.
fn check_newer(
    txn: &Transaction<'_>,
    path: &FsPath,
    id: InodeId,
    stamp: u64,
) -> Result<(), NamespaceError> {
    let record = inodes::require(&txn.set, id)?;
    let Stamps { born, named, .. } = *stamps(&record);
    let was_deleted = |row: &PastRecord| {
        row.stamp <= stamp && matches!(row.cause(), PastCause::Deleted | PastCause::Replaced)
    };
    if named > stamp
        && (born > stamp
            || inodes::get(&MomentView::new(&txn.set, stamp), id)?.is_some()
            || past::first_of_inode(&txn.set, id, 0, was_deleted)?.is_some())
    {
        return Ok(());
    }
    Err(kept(path, "it is older than that time, and history no longer has its earlier state"))
}

/// Whether the entry at `at` is to be moved back to `path`. Fails if the caller may not do that.
fn may_move(
    txn: &Transaction<'_>,
    at: &FsPath,
    path: &FsPath,
    change: &EntryRestore,
) -> Result<bool, NamespaceError> {
    let Some(scope) = &change.moves_within else { return Ok(false) };
    let is_in_scope = is_in_trash(at)
        || hadoop_trash_user(at).is_some()
        || (!scope.is_empty() && at.starts_with(&parse(scope)?));
    if !is_in_scope || at.starts_with(path) || path.starts_with(at) {
        return Ok(false);
    }
    let rename = RenameCommand { from: at.to_string(), to: path.to_string(), ..Default::default() };
    txn.authorize(Protocol::Native, |check| check.change(&Change::Rename(rename)))?;
    Ok(true)
}

/// Whether the caller may bring a deleted inode, which keeps its owner, into `directory`. Only its owner may give a
/// file a new place, and others may undo only what they could have done.
fn may_undelete(
    txn: &Transaction<'_>,
    record: &InodeRecord,
    directory: InodeId,
    is_in_place: bool,
) -> Result<bool, NamespaceError> {
    let Some(caller) = txn.caller().filter(|caller| !caller.superuser) else { return Ok(true) };
    let placed = InodeRecord { parent_id: directory.0, ..record.clone() };
    // A directory that garbage collection has not reached yet still has its entries, which may be other users'.
    let is_whole_tree = record.file.is_none() && record.parent_id != 0;
    Ok((is_in_place || (record.file.is_some() && record.owner == caller.user))
        && !is_whole_tree
        && may_unlink(&txn.set, Some(caller), &placed)?)
}

/// Whether a deleted directory keeps entries for its snapshots, which may not be the one that is being restored.
fn has_leftovers(
    txn: &Transaction<'_>,
    id: InodeId,
    record: &InodeRecord,
) -> Result<bool, NamespaceError> {
    let is_waiting = snapshot_refs::get(&txn.set, id)?.is_waiting;
    Ok(record.file.is_none() && is_waiting && !is_empty(&txn.set, id)?)
}
