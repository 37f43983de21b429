//! Maintains each user's usage on every command, and enforces user quotas.
//!
//! A directory quota does not cover the trash, snapshots or extended attributes. A user quota covers everything that
//! the user owns, wherever it is, until it is garbage collected:
//!
//! | Record | Counts as | For |
//! |---|---|---|
//! | Inode | One name, and the length of a link's target | Its owner |
//! | Block | Its committed or flushed length, times its replicas, plus its share of parity | The owner of its file |
//! | Extended attribute | The length of its name and value | The owner of its inode |
//! | Snapshot | One name | The owner of its directory when it was created |
//! | Old value saved for a snapshot | The length of its key and value | The owner of the snapshot's directory then |
//!
//! History and a [mirror's snapshots](mirrored) count for no user, and neither does what only they keep.
//!
//! Like [`usage`](super::usage), [`settle`] derives the differences from the command's changed records, modulo 2⁶⁴.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::account::check_account;
use doldam_proto::id::InodeId;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    BlockRecord, Done, HistoryRecord, InodeRecord, SetUserQuotaCommand, SnapshotRecord,
};

use super::census;
use super::usage::QuotaViolation;
use crate::engine::namespace::changed_inodes::{ChangedInode, ChangedInodes};
use crate::engine::namespace::snapshot::mirrored;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::{NamespaceError, past};
use crate::engine::records::{CONTINUE, blocks, children, decode, inodes, owners, xattrs};
use crate::engine::tables::{StoreError, Table, Tables};

/// The factor that subtracts a record, modulo 2⁶⁴.
const REMOVED: u64 = u64::MAX;

/// Sets a user's quotas. A quota below the current usage blocks further growth.
pub(crate) fn set_quota(
    txn: &mut Transaction<'_>,
    command: &SetUserQuotaCommand,
) -> Result<Kind, NamespaceError> {
    check_account(&command.user).map_err(|bad| FsError::InvalidArgument {
        field: "user".to_owned(),
        why: bad.to_string(),
    })?;
    let mut usage = owners::get(&txn.set, &command.user)?;
    usage.names_quota = command.names_quota.unwrap_or(usage.names_quota);
    usage.space_quota = command.space_quota.unwrap_or(usage.space_quota);
    owners::put(&mut txn.set, &usage);
    Ok(Kind::Done(Done {}))
}

/// Whether user quotas apply to a change to which directory quotas apply. A superuser may always change an owner, and a
/// user may always remove an attribute.
pub(crate) fn is_limited(change: &Change) -> bool {
    !matches!(change, Change::SetAttributes(_) | Change::RemoveXattr(_) | Change::DeleteSnapshot(_))
}

/// Returns the user who is charged for a `snapshot` of `directory`. The name is empty if there is none.
pub(crate) fn payer_for(
    txn: &Transaction<'_>,
    directory: InodeId,
    snapshot: u64,
) -> Result<String, StoreError> {
    if !census::has_begun(&txn.counters)
        || past::is_stamp(snapshot)
        || mirrored::is_mirrors(txn, directory, snapshot)?
    {
        return Ok(String::new());
    }
    Ok(inodes::require(&txn.set, directory)?.owner)
}

/// Updates the usage of the users whose records the command changed. With `is_limited`, rejects the command if it
/// exceeds a quota.
pub(crate) fn settle(
    txn: &mut Transaction<'_>,
    changed: &mut ChangedInodes,
    is_limited: bool,
) -> Result<(), NamespaceError> {
    if !census::has_begun(&txn.counters) {
        return Ok(());
    }
    let (mut ledger, base) = (Ledger::default(), txn.set.base());
    // The inodes whose owner changed. Their blocks and attributes move to the new owner as a whole.
    let mut given_away = BTreeSet::new();
    for &ChangedInode { id, ref before, ref after, .. } in &*changed.of(txn)? {
        if !census::has_counted(&txn.counters, id) {
            continue;
        }
        match (before, after) {
            (Some(was), Some(is)) if payer(was) != payer(is) => {
                ledger.add_inode(base, id, was, REMOVED)?;
                ledger.add_inode(&txn.set, id, is, 1)?;
                given_away.insert(id);
            }
            (Some(was), Some(is)) if was.parent_id != 0 && is.parent_id == 0 => {
                ledger.add(payer(is), 0, 0);
            }
            (None, Some(is)) => ledger.add(payer(is), 1, is.link_target.len() as u64),
            (Some(was), None) => {
                ledger.add(payer(was), REMOVED, (was.link_target.len() as u64).wrapping_neg());
            }
            (Some(_), Some(_)) | (None, None) => {}
        }
    }
    for table in [Table::Blocks, Table::Xattrs] {
        for (key, change) in txn.set.changes().range(table, Bound::Unbounded) {
            let id = children::parent_of(key)?; // The keys of both tables also start with the inode id.
            if census::has_counted(&txn.counters, id) && !given_away.contains(&id) {
                ledger.note_content(txn, table, key, id, change.value())?;
            }
        }
    }
    for table in [Table::Snapshots, Table::History] {
        for (key, change) in txn.set.changes().range(table, Bound::Unbounded) {
            for (value, factor) in [(base.get(table, key)?, REMOVED), (change.value().cloned(), 1)]
            {
                value.map(|value| ledger.add_saved(table, key, value, factor)).transpose()?;
            }
        }
    }
    if let Some((user, space)) = &txn.user_space_needed {
        ledger.of(user).space_needed = *space;
    }
    ledger.store(txn, is_limited)
}

/// Returns the user who is charged for an inode. The name is empty if there is none.
fn payer(record: &InodeRecord) -> &str {
    if record.is_uncharged { "" } else { &record.owner }
}

fn space_of_block(block: &BlockRecord) -> u64 {
    let finished =
        block.open.as_ref().and_then(|open| open.commit.as_ref()).map(|commit| commit.length);
    let lengths = [
        block.committed.then_some(block.length),
        block.flushed.as_ref().map(|it| it.length),
        finished,
    ];
    let length = lengths.into_iter().flatten().max().unwrap_or(0);
    // A split block wants no replica, but its pieces are as long as one.
    length.wrapping_mul(block.wanted.max(1).into()).wrapping_add(block.parity_share)
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Charge {
    names: u64,
    space: u64,
    /// The part of `space` that was saved for snapshots.
    saved: u64,
    /// The minimum space that the client is about to write.
    space_needed: u64,
}

/// Differences in the usage of users.
#[derive(Debug, Default)]
pub(crate) struct Ledger(BTreeMap<String, Charge>);

impl Ledger {
    fn of(&mut self, user: &str) -> &mut Charge {
        self.0.entry(user.to_owned()).or_default()
    }

    fn add(&mut self, user: &str, names: u64, space: u64) {
        let charge = self.of(user);
        charge.names = charge.names.wrapping_add(names);
        charge.space = charge.space.wrapping_add(space);
    }

    /// Adds an inode with its blocks and extended attributes, times `factor`.
    pub(crate) fn add_inode(
        &mut self,
        tables: &dyn Tables,
        id: InodeId,
        record: &InodeRecord,
        factor: u64,
    ) -> Result<(), StoreError> {
        let mut space = record.link_target.len() as u64;
        if record.file.is_some() {
            blocks::scan(tables, id, 0, &mut |_, block| {
                space = space.wrapping_add(space_of_block(&block));
                CONTINUE
            })?;
        }
        if record.xattr_count > 0 {
            xattrs::scan(tables, id, &mut |name, value| {
                space = space.wrapping_add((name.len() + value.len()) as u64);
                CONTINUE
            })?;
        }
        self.add(payer(record), factor, space.wrapping_mul(factor));
        Ok(())
    }

    /// Adds a record of the `Snapshots` or the `History` table, times `factor`.
    pub(crate) fn add_saved(
        &mut self,
        table: Table,
        key: &[u8],
        value: Bytes,
        factor: u64,
    ) -> Result<(), StoreError> {
        if table == Table::Snapshots {
            self.add(&decode::<SnapshotRecord>(table, value)?.payer, factor, 0);
            return Ok(());
        }
        let space = ((key.len() + value.len()) as u64).wrapping_mul(factor);
        let charge = self.of(&decode::<HistoryRecord>(table, value)?.payer);
        (charge.space, charge.saved) =
            (charge.space.wrapping_add(space), charge.saved.wrapping_add(space));
        Ok(())
    }

    /// Records the change of a block or an extended attribute of the inode `id`.
    fn note_content(
        &mut self,
        txn: &Transaction<'_>,
        table: Table,
        key: &[u8],
        id: InodeId,
        after: Option<&Bytes>,
    ) -> Result<(), StoreError> {
        let space = |value: Option<Bytes>| match value {
            Some(value) if table == Table::Blocks => {
                Ok(space_of_block(&blocks::decode_value(value)?))
            }
            Some(value) => Ok((key.len() - size_of::<InodeId>() + value.len()) as u64),
            None => Ok::<_, StoreError>(0),
        };
        let before = txn.set.base().get(table, key)?;
        let is_new = before.is_none() && after.is_some();
        let more = space(after.cloned())?.wrapping_sub(space(before)?);
        if more != 0 || is_new {
            let record = inodes::get(&txn.set, id)?
                .map_or_else(|| inodes::require(txn.set.base(), id), Ok)?;
            self.add(payer(&record), 0, more);
            self.of(payer(&record)).space_needed += u64::from(more == 0);
        }
        Ok(())
    }

    /// Returns the number of names and the space of each user. Records without an owner count for no user.
    pub(crate) fn sums(&self) -> impl Iterator<Item = (&str, (u64, u64))> {
        self.0
            .iter()
            .filter(|(user, _)| !user.is_empty())
            .map(|(user, it)| (user.as_str(), (it.names, it.space)))
    }

    /// Adds the differences to the stored usage.
    pub(super) fn store(
        self,
        txn: &mut Transaction<'_>,
        is_limited: bool,
    ) -> Result<(), NamespaceError> {
        for (user, charge) in self.0.into_iter().filter(|(user, _)| !user.is_empty()) {
            let before = owners::get(&txn.set, &user)?;
            // A user's quota does not block other users from changing files in that user's snapshots.
            let is_caller = txn.caller().is_some_and(|caller| caller.user == user);
            let exempt = if is_caller { 0 } else { charge.saved };
            let asked = charge.space.wrapping_sub(exempt).wrapping_add(charge.space_needed);
            let violation =
                QuotaViolation::of(true, before.names_quota, before.names, charge.names)
                    .or_else(|| QuotaViolation::of(false, before.space_quota, before.space, asked));
            if let Some(violation) = violation.filter(|_| is_limited) {
                if txn.counters.garbage_head < before.garbage_to {
                    let why =
                        format!("the space of the files that {user} deleted is still being freed");
                    return Err(FsError::Unavailable { why }.into());
                }
                return Err(violation.refusal(format!("user {user}")).into());
            }
            let mut after = before.clone();
            after.names = before.names.wrapping_add(charge.names);
            after.space = before.space.wrapping_add(charge.space);
            if txn.made_garbage() && (before.names_quota != 0 || before.space_quota != 0) {
                after.garbage_to = txn.counters.garbage_tail;
            }
            if after != before {
                owners::put(&mut txn.set, &after);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
