//! Advisory locks on files.
//!
//! A client holds one set of ranges per file, under its lease, and replaces that set as a whole. The namenode does not
//! know which programs own them. Locks outlive their file, so those who still have it open keep excluding each other.

use doldam_proto::FsError;
use doldam_proto::id::{ClientId, InodeId};
use doldam_proto::limits::{FILE_LOCK_RANGES_MAX, USER_LOCK_RANGES_MAX};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{Command, Done, LockRange, LockRecord, SetLocksCommand};
use doldam_runtime::planted::{Safeguard, is_off};

use super::NamespaceError;
use super::transaction::Transaction;
use crate::engine::records::{BREAK, CONTINUE, format, locks};
use crate::engine::tables::{StoreError, Tables};

/// Another client's lock that excludes a wanted one.
#[derive(Debug)]
pub(crate) struct Conflict {
    pub(crate) client: ClientId,
    pub(crate) holder: String,
    pub(crate) range: LockRange,
}

/// The starts of some ranges in order, each with the furthest end of the ranges up to it.
struct Reach(Vec<(u64, u64)>);

impl Reach {
    fn of<'r>(ranges: impl Iterator<Item = &'r LockRange>) -> Self {
        let mut ends: Vec<_> = ranges.map(|range| (range.first, range.last)).collect();
        ends.sort_unstable();
        for index in 1..ends.len() {
            ends[index].1 = ends[index].1.max(ends[index - 1].1);
        }
        Self(ends)
    }

    fn overlaps(&self, range: &LockRange) -> bool {
        let before = &self.0[..self.0.partition_point(|(first, _)| *first <= range.last)];
        before.last().is_some_and(|(_, last)| *last >= range.first)
    }
}

/// Returns a lock on `inode` that keeps `client` from holding all of `wanted`.
pub(crate) fn conflict(
    tables: &dyn Tables,
    inode: InodeId,
    client: ClientId,
    wanted: &[LockRange],
) -> Result<Option<Conflict>, StoreError> {
    let mut found = None;
    let (all, exclusive) =
        (Reach::of(wanted.iter()), Reach::of(wanted.iter().filter(|it| it.exclusive)));
    locks::scan(tables, Some(inode), &mut |_, other, LockRecord { ranges, holder, .. }| {
        let excludes =
            |held: &LockRange| if held.exclusive { &all } else { &exclusive }.overlaps(held);
        let Some(range) = ranges.into_iter().find(excludes).filter(|_| other != client) else {
            return CONTINUE;
        };
        found = Some(Conflict { client: other, holder, range });
        BREAK
    })?;
    Ok(found)
}

/// Returns how errors name a file that is known only by its inode.
pub(super) fn name_of(inode: InodeId) -> String {
    format!("the file with inode {inode}")
}

fn too_many(why: String) -> NamespaceError {
    FsError::InvalidArgument { field: "ranges".to_owned(), why }.into()
}

pub(super) fn set(
    txn: &mut Transaction<'_>,
    command: &SetLocksCommand,
) -> Result<Kind, NamespaceError> {
    let (client, inode) = (txn.client()?, InodeId(command.inode_id));
    if command.ranges.len() > FILE_LOCK_RANGES_MAX {
        return Err(too_many(format!("a client may lock {FILE_LOCK_RANGES_MAX} in one file")));
    }
    // Otherwise a user could lock a file before another creates it.
    if inode.0 == 0 || inode.0 >= txn.counters.next_inode {
        return Err(FsError::NotFound { path: name_of(inode) }.into());
    }
    let held = locks::get(&txn.set, inode, client)?;
    if command.is_held && held.is_none() {
        return Err(FsError::LeaseLost { inode: inode.0 }.into());
    }
    let held = held.unwrap_or_default().ranges;
    let mut gained = command.ranges.clone();
    gained.retain(|range| !held.iter().any(|old| old.covers(range)));
    if !gained.is_empty()
        && let Some(Conflict { holder, .. }) = conflict(&txn.set, inode, client, &gained)?
    {
        return Err(FsError::LeaseHeld { path: name_of(inode), holder, ends_in_secs: 0 }.into());
    }
    let user = txn.caller().map_or_default(|caller| caller.user.clone());
    let added = command.ranges.len().saturating_sub(held.len()) as u64;
    if added > 0 && locks::count(&txn.set, &user)? + added > USER_LOCK_RANGES_MAX {
        return Err(too_many(format!("a user may lock {USER_LOCK_RANGES_MAX} in all files")));
    }
    format::raise(&mut txn.set, format::SAFE_DEFAULTS)?;
    let record =
        LockRecord { ranges: command.ranges.clone(), holder: command.holder.clone(), user };
    locks::put(&mut txn.set, inode, client, &record)?;
    Ok(Kind::Done(Done {}))
}

/// Removes the locks of `client` on up to `max` files. Returns whether it has more.
pub(super) fn expire(
    txn: &mut Transaction<'_>,
    client: ClientId,
    max: usize,
) -> Result<bool, StoreError> {
    for _ in 0..max {
        let Some(inode) = locks::any_of(&txn.set, client)? else { return Ok(false) };
        locks::put(&mut txn.set, inode, client, &LockRecord::default())?;
    }
    Ok(locks::any_of(&txn.set, client)?.is_some())
}

/// Refuses a request that was made under locks which their holder has lost. It may still abandon its write.
pub(super) fn check_fence(tables: &dyn Tables, command: &Command) -> Result<(), NamespaceError> {
    let Some(fence) = command
        .request
        .as_ref()
        .and_then(|request| request.fence.as_ref())
        .filter(|_| !is_off(Safeguard::FenceLocks))
    else {
        return Ok(());
    };
    let inode = InodeId(fence.inode_id);
    let held = ClientId::from_slice(&fence.client_id).map(|it| locks::get(tables, inode, it));
    if held.transpose()?.flatten().is_some() || matches!(command.change, Some(Change::Abandon(_))) {
        Ok(())
    } else {
        Err(FsError::LeaseLost { inode: inode.0 }.into())
    }
}

#[cfg(test)]
mod tests;
