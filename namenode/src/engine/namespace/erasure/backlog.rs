//! Maintains the *backlog*: the files and directories in which a policy may still ask for a conversion.
//!
//! A command adds each large file that it changes under a policy, and each directory that it moves there or gives a
//! policy. The leader examines the entries, and removes or postpones them. Every addition gives the entry a new
//! version, so the result of an earlier examination cannot remove it.

use std::collections::BTreeSet;
use std::ops::Bound;

use doldam_proto::id::{BlockId, InodeId, ROOT_INODE};
use doldam_proto::wire::{InodeRecord, UpdateBacklog};

use super::policy::Goal;
use super::shape::split_bytes_min;
use crate::engine::features::Rules;
use crate::engine::namespace::changed_inodes::{ChangedInode, ChangedInodes};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::backlog::{self, Entry};
use crate::engine::records::{blocks, crowded, inodes, stripes};
use crate::engine::tables::{StoreError, Table};

/// The backlog starts with the directories that have a policy. From this many on, it starts with the root.
const FIRST_ENTRIES_MAX: usize = 10_000;

/// Whether a file is large enough to have a stripe. A truncated one may have only one block left of it.
pub(crate) fn is_large(length: u64, block_bytes: u64) -> bool {
    length > 0 && length >= block_bytes.min(split_bytes_min(block_bytes))
}

/// Returns the properties that decide on a conversion. They include the name, because a running walk can miss a
/// renamed entry.
fn relevant(record: &InodeRecord) -> impl PartialEq + use<> {
    let file = record.file.as_ref().map(|file| {
        let closed = file.pending.is_none().then_some((file.length, record.modified_ms));
        (closed, file.replication, file.keeps_replicas)
    });
    (record.parent_id, record.name.clone(), file)
}

fn add(txn: &mut Transaction<'_>, inode: InodeId, due_ms: u64) -> Result<(), StoreError> {
    txn.counters.backlog_version += 1;
    backlog::put(&mut txn.set, Entry { due_ms, inode, version: txn.counters.backlog_version })
}

/// Starts the backlog. An earlier index of crowded blocks is [outdated](crowded::trusted_domains) then.
pub(in crate::engine::namespace) fn begin(txn: &mut Transaction<'_>) -> Result<(), StoreError> {
    if crowded::domains(&txn.set)?.is_some() {
        crowded::put_indexed_to(&mut txn.set, BlockId(0));
    }
    txn.counters.backlog_version = 1;
    let policies = stripes::policies(&txn.set, InodeId(0), FIRST_ENTRIES_MAX)?;
    if policies.len() == FIRST_ENTRIES_MAX {
        return add(txn, ROOT_INODE, 0);
    }
    policies.into_iter().try_for_each(|(id, _)| add(txn, id, 0))
}

/// Updates the backlog for the command's changes.
pub(in crate::engine::namespace) fn settle(
    txn: &mut Transaction<'_>,
    changed_inodes: &mut ChangedInodes,
) -> Result<(), StoreError> {
    if !txn.counters.erasure_coding {
        return Ok(());
    }
    if txn.counters.backlog_version == 0 {
        let is_due = txn.follows(Rules::Applications);
        return if is_due && !txn.set.changes().is_empty() { begin(txn) } else { Ok(()) };
    }
    let mut changed = BTreeSet::from_iter(stripes::changed_policies(&txn.set)?);
    if txn.set.changes().range(Table::Stripes, Bound::Unbounded).next().is_some() {
        for (key, _) in txn.set.changes().range(Table::Blocks, Bound::Unbounded) {
            changed.insert(blocks::parse_key(key)?.0);
        }
    }
    for &ChangedInode { id, ref before, ref after, .. } in &*changed_inodes.of(txn)? {
        let Some(after) = after.as_ref().filter(|after| after.parent_id != 0 || id == ROOT_INODE)
        else {
            backlog::delete(&mut txn.set, id)?;
            continue;
        };
        if after.file.as_ref().map_or(!txn.is_new(id), |it| is_large(it.length, it.block_bytes))
            && before.as_ref().is_none_or(|before| relevant(before) != relevant(after))
        {
            changed.insert(id);
        }
    }
    for id in changed {
        if let Some(record) = inodes::get(&txn.set, id)?
            && (record.parent_id != 0 || id == ROOT_INODE)
            && matches!(Goal::of(&txn.set, id, &record)?, Goal::Policy(..))
        {
            add(txn, id, 0)?;
        }
    }
    Ok(())
}

/// Applies the results of the leader's examinations.
pub(super) fn update(txn: &mut Transaction<'_>, command: &UpdateBacklog) -> Result<(), StoreError> {
    for update in &command.updates {
        let id = InodeId(update.inode_id);
        let entry = backlog::get(&txn.set, id)?;
        let is_current = entry.is_some_and(|entry| entry.version == update.version);
        match update.due_ms {
            None if is_current => backlog::delete(&mut txn.set, id)?,
            Some(due_ms) if is_current => add(txn, id, due_ms)?,
            Some(due_ms) if update.version == 0 && inodes::get(&txn.set, id)?.is_some() => {
                add(txn, id, entry.map_or(due_ms, |entry| entry.due_ms.min(due_ms)))?;
            }
            None | Some(_) => {}
        }
    }
    Ok(())
}
