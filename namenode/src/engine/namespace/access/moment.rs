//! The permissions at a past moment. A reader needs both those of that time and those of today, so opening a directory
//! reveals nothing of its past, and closing one takes effect.

use std::borrow::Cow;

use doldam_proto::id::{InodeId, ROOT_INODE};
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Access;
use doldam_proto::wire::{Caller, InodeRecord, PastCause};
use doldam_runtime::planted::{Safeguard, is_off};

use super::entry::{Entry, ResolvedPath, allows, path_prefix, permissions_of};
use crate::engine::namespace::attributes::acl::{acl_of, with_acl};
use crate::engine::namespace::attributes::usage::{CycleGuard, has_same_access};
use crate::engine::namespace::resolve::parse;
use crate::engine::namespace::{NamespaceError, past};
use crate::engine::records::{self, CONTINUE, children, inodes};
use crate::engine::tables::{StoreError, Tables};

/// Resolves `path`, whose first `depth` components end with `.snapshot/@TIME`, in the `view` of that moment. Returns
/// its entry with the permissions that give `caller` the least.
pub(super) fn follow(
    view: &dyn Tables,
    caller: &Caller,
    path: &FsPath,
    depth: usize,
) -> Result<Option<Entry>, NamespaceError> {
    let below = &path.as_str()[path_prefix(path, depth).len()..];
    let plain = parse(&format!("{}/{below}", path_prefix(path, depth - 2)))?;
    let today = ResolvedPath::follow(present(view), caller, &plain)?.entry;
    let Some(record) = inodes::get(view, ROOT_INODE)? else { return Ok(None) };
    let mut at = Entry { id: ROOT_INODE, record: record.into() };
    for (depth, name) in plain.components().enumerate() {
        if !at.is_directory() {
            return Ok(None);
        }
        let prefix = || path_prefix(&plain, depth);
        let directory = at.id;
        for state in states(view, caller, at, &prefix)? {
            state.check(caller, Access::Enter, prefix)?;
        }
        let Some(child) = children::get(view, directory, name)? else { return Ok(None) };
        at = Entry::read(view, child)?;
    }
    let today = today.filter(|today| today.is_directory() == at.is_directory());
    let at = strictest(view, caller, at, &|| plain.to_string())?;
    Ok(Some(stricter(caller, at, today)))
}

/// Returns the entry `then` of `tables` with the permissions that give `caller` the least. Fails if `tables` show a
/// moment, and the entry has since moved out of the caller's reach.
pub(super) fn strictest(
    tables: &dyn Tables,
    caller: &Caller,
    then: Entry,
    path: &dyn Fn() -> String,
) -> Result<Entry, NamespaceError> {
    if !tables.is_moment() {
        return Ok(then);
    }
    let [then, now] = states(tables, caller, then, path)?;
    Ok(stricter(caller, then, Some(now)))
}

/// Returns the record to report for the inode `then` of `tables`. At a past moment, it has its present owner and group,
/// and only the rights of both times. Restores and copies take these, and must not reopen an entry that was closed.
pub(in crate::engine::namespace) fn shown<'r>(
    tables: &dyn Tables,
    id: InodeId,
    then: &'r InodeRecord,
) -> Result<Cow<'r, InodeRecord>, StoreError> {
    if !tables.is_moment() {
        return Ok(Cow::Borrowed(then));
    }
    let now = inodes::require(present(tables), id)?;
    if has_same_access(then, &now) {
        return Ok(Cow::Borrowed(then));
    }
    let acl = acl_of(&now)?.narrowed_to(&acl_of(then)?, then.group == now.group);
    let sticky = (permissions_of(then).bits() | permissions_of(&now).bits()) & !0o777;
    let (owner, group) = (now.owner, now.group);
    let record = InodeRecord { owner, group, permissions: Some(sticky), ..then.clone() };
    Ok(Cow::Owned(with_acl(record, &acl)))
}

fn present(view: &dyn Tables) -> &dyn Tables {
    view.current().filter(|_| !is_off(Safeguard::CheckPresentPermissions)).unwrap_or(view)
}

fn stricter(caller: &Caller, first: Entry, second: Option<Entry>) -> Entry {
    let rights = |entry: &Entry| {
        [&[Access::Read][..], &[Access::Read, Access::Enter]]
            .map(|wanted| allows(&entry.record, caller, wanted))
    };
    second.filter(|second| rights(second) < rights(&first)).unwrap_or(first)
}

/// Returns an entry as it was and as it is. If it has moved, `caller` must be allowed to reach its last place. A move
/// to the trash does not count, because a trash is private.
fn states(
    view: &dyn Tables,
    caller: &Caller,
    then: Entry,
    path: &dyn Fn() -> String,
) -> Result<[Entry; 2], NamespaceError> {
    let tables = present(view);
    let now = Entry::read(tables, then.id)?;
    let mut at = last_parent(tables, &now)?.filter(|parent| parent.0 != then.record.parent_id);
    let mut way = CycleGuard::default();
    while let Some(id) = at
        && let Some(record) = inodes::get(tables, id)?
    {
        way.pass(id)?;
        let above = Entry { id, record: record.into() };
        above.check(caller, Access::Enter, || format!("the directory that now has {}", path()))?;
        at = last_parent(tables, &above)?;
    }
    Ok([then, now])
}

/// Returns the directory that has an entry, or had it when it was deleted or moved to the trash.
fn last_parent(tables: &dyn Tables, entry: &Entry) -> Result<Option<InodeId>, StoreError> {
    let mut parent = match past::ending(&entry.record) {
        Some(ending) => {
            records::past::get(tables, entry.id, ending.stamp)?.map_or(0, |row| row.directory_id)
        }
        None => entry.record.parent_id,
    };
    if entry.record.deleted_ms != 0 {
        records::past::scan_of_inode(tables, entry.id, 0, &mut |row| {
            if row.cause() == PastCause::Trashed {
                parent = row.directory_id;
            }
            CONTINUE
        })?;
    }
    Ok((parent != 0).then_some(InodeId(parent)))
}
