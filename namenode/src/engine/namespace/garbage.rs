//! Collecting what was unlinked, a bounded slice at a time, oldest first.
//!
//! A deleted directory passes its entries on to the end of the queue and gives up the writes in it;
//! a file gives up its blocks, whose replicas are then nobody's. Nothing new can appear below an
//! unlinked directory, so each entry of the queue is done after one pass.
//!
//! What a command unlinks itself is left to the next one: which snapshots see it is only known once
//! [`keep`](super::snapshot::copy_on_write::keep) has looked at all that the command did.
//!
//! What a snapshot sees waits for the end of that. A directory that waits keeps the files that are as a snapshot shows
//! them; whatever else is below it goes. Of a file that waits the blocks go that no snapshot shows.

use doldam_proto::id::{BlockId, InodeId};
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    BlockRecord, CollectGarbageCommand, GarbageOutcome, GarbageRecord, InodeRecord, KeptRecord,
};

use super::NamespaceError;
use super::attributes::xattr;
use super::snapshot::reclaim::release;
use super::snapshot::versions::Versions;
use super::snapshot::visibility::{SnapshotRange, VisibilityResolver};
use super::transaction::Transaction;
use super::write::block::remove;
use super::write::lease::give_up;
use crate::engine::records::{
    BREAK, CONTINUE, blocks, children, damaged, garbage, history, inodes, pending, snapshot_refs,
};
use crate::engine::tables::{StoreError, Table};

/// Most blocks and names handled by one command.
pub(super) const ITEMS_MAX: u32 = 10_000;

/// Collects up to `max_items` blocks, names and inodes; says whether more is waiting.
pub(super) fn collect(
    txn: &mut Transaction<'_>,
    command: CollectGarbageCommand,
) -> Result<Kind, NamespaceError> {
    let budget = command.max_items.clamp(1, ITEMS_MAX) as usize;
    let mut left = budget;
    let tail = txn.counters.garbage_tail;
    while left > 0 && txn.counters.garbage_head < tail {
        let position = txn.counters.garbage_head;
        let mut entry = garbage::get(&txn.set, position)?.ok_or_else(|| {
            damaged(Table::Garbage, format!("no entry at position {position} of the queue"))
        })?;
        let id = InodeId(entry.inode_id);
        let is_done = if entry.snapshot_id != 0 {
            release(txn, &entry, &mut left)?;
            left > 0
        } else if is_kept(txn, id)? {
            wait_for_snapshots(txn, id, &mut entry, &mut left)?
        } else {
            collect_inode(txn, id, &mut entry, &mut left)?
        };
        if is_done {
            garbage::delete(&mut txn.set, position);
            txn.counters.garbage_head += 1;
            left -= 1;
        } else {
            garbage::put(&mut txn.set, position, &entry);
        }
    }
    let more = txn.counters.garbage_head < txn.counters.garbage_tail;
    Ok(Kind::Garbage(GarbageOutcome { more, items: (budget - left) as u32 }))
}

/// Whether a snapshot sees an unlinked inode.
fn is_kept(txn: &Transaction<'_>, id: InodeId) -> Result<bool, StoreError> {
    Ok(txn.counters.last_snapshot != 0 && snapshot_refs::get(&txn.set, id)?.references != 0)
}

/// Lets an inode that a snapshot sees leave the queue, until none does any more; says whether that is done. What it has
/// that none sees is collected at once.
fn wait_for_snapshots(
    txn: &mut Transaction<'_>,
    id: InodeId,
    entry: &mut GarbageRecord,
    left: &mut usize,
) -> Result<bool, NamespaceError> {
    if inodes::require(&txn.set, id)?.file.is_none() {
        collect_directory(txn, id, entry, left)?;
    } else {
        collect_unseen_blocks(txn, id, entry, left)?;
    }
    if *left == 0 {
        return Ok(false);
    }
    let record = snapshot_refs::get(&txn.set, id)?;
    snapshot_refs::put(&mut txn.set, id, &KeptRecord { is_waiting: true, ..record });
    Ok(true)
}

/// Collects what an inode has, and the inode once nothing is left; says whether that is so.
fn collect_inode(
    txn: &mut Transaction<'_>,
    id: InodeId,
    entry: &mut GarbageRecord,
    left: &mut usize,
) -> Result<bool, NamespaceError> {
    let record = inodes::require(&txn.set, id)?;
    if record.file.is_some() {
        collect_blocks(txn, id, entry, left)?;
    } else {
        collect_directory(txn, id, entry, left)?;
    }
    if *left == 0 {
        return Ok(false);
    }
    xattr::collect(txn, id, &record)?;
    inodes::delete(&mut txn.set, id);
    if txn.counters.last_snapshot != 0 {
        snapshot_refs::put(&mut txn.set, id, &KeptRecord::default());
    }
    Ok(true)
}

/// Removes up to `left` blocks of a file.
fn collect_blocks(
    txn: &mut Transaction<'_>,
    id: InodeId,
    entry: &mut GarbageRecord,
    left: &mut usize,
) -> Result<(), NamespaceError> {
    for (index, block) in next_blocks(txn, id, entry, left)? {
        remove(txn, id, index, &block)?;
    }
    Ok(())
}

/// Looks at up to `left` blocks of a file that a snapshot sees, and removes those that none shows.
fn collect_unseen_blocks(
    txn: &mut Transaction<'_>,
    id: InodeId,
    entry: &mut GarbageRecord,
    left: &mut usize,
) -> Result<(), NamespaceError> {
    let versions = Versions::of(&txn.set, id)?;
    if versions.is_empty() {
        return Ok(()); // Blocks that were cut off a file go one by one.
    }
    for (index, block) in next_blocks(txn, id, entry, left)? {
        if !versions.have(&txn.set, index, BlockId(block.block_id))? {
            remove(txn, id, index, &block)?;
        }
    }
    Ok(())
}

/// Up to `left` blocks of a file, from where `entry` is.
fn next_blocks(
    txn: &Transaction<'_>,
    id: InodeId,
    entry: &mut GarbageRecord,
    left: &mut usize,
) -> Result<Vec<(u32, BlockRecord)>, StoreError> {
    let mut slice = Vec::new();
    blocks::scan(&txn.set, id, entry.next_index, &mut |index, block| {
        slice.push((index, block));
        if slice.len() == *left { BREAK } else { CONTINUE }
    })?;
    if let Some((last, _)) = slice.last() {
        entry.next_index = last + 1;
    }
    *left -= slice.len();
    Ok(slice)
}

/// Gives up to `left` writes and children of a directory up, all but files that are as a snapshot shows them.
fn collect_directory(
    txn: &mut Transaction<'_>,
    id: InodeId,
    entry: &mut GarbageRecord,
    left: &mut usize,
) -> Result<(), NamespaceError> {
    if !entry.writes_done {
        let slice = names(*left, |visit| pending::scan(&txn.set, id, &entry.after_name, visit))?;
        for (name, inode) in &slice {
            let record = inodes::require(&txn.set, *inode)?;
            give_up(txn, *inode, record)?;
            entry.after_name.clone_from(name);
        }
        *left -= slice.len();
        if *left == 0 {
            return Ok(());
        }
        entry.writes_done = true;
        entry.after_name.clear();
    }
    let slice = names(*left, |visit| children::scan(&txn.set, id, &entry.after_name, visit))?;
    if let Some((last, _)) = slice.last() {
        entry.after_name.clone_from(last);
    }
    *left -= slice.len();
    for (name, inode, record) in unseen(txn, id, slice)? {
        children::delete(&mut txn.set, id, &name);
        txn.count_unlinked(&record)?;
        txn.discard(inode, record)?;
    }
    Ok(())
}

/// Of the names in an unlinked directory those that need not stay as they are. A directory is unlinked also if a
/// snapshot sees it: only then is looked at what is below it.
fn unseen(
    txn: &Transaction<'_>,
    directory: InodeId,
    names: Vec<(String, InodeId)>,
) -> Result<Vec<(String, InodeId, InodeRecord)>, StoreError> {
    let waits = is_kept(txn, directory)?;
    let mut resolver = VisibilityResolver::new(&txn.set);
    let mut found = Vec::new();
    for (name, id) in names {
        let record = inodes::require(&txn.set, id)?;
        let mut stays = false;
        if waits && record.file.is_some() {
            for seen_by in resolver.of_inode(id, &record)? {
                stays |= is_as_seen(txn, id, &seen_by)?;
            }
        }
        if !stays {
            found.push((name, id, record));
        }
    }
    Ok(found)
}

/// Whether an inode has not changed since the newest snapshot that sees it.
fn is_as_seen(
    txn: &Transaction<'_>,
    id: InodeId,
    seen_by: &SnapshotRange,
) -> Result<bool, StoreError> {
    let (key, root) = (id.0.to_be_bytes(), InodeId(seen_by.root_id));
    Ok(history::find(&txn.set, Table::Inodes, &key, root, seen_by.to)?.is_none())
}

/// The first `max` names of a scan.
fn names(
    max: usize,
    scan: impl FnOnce(
        &mut dyn FnMut(&str, InodeId) -> crate::engine::records::Flow,
    ) -> Result<(), StoreError>,
) -> Result<Vec<(String, InodeId)>, StoreError> {
    let mut slice = Vec::new();
    scan(&mut |name, inode| {
        slice.push((name.to_owned(), inode));
        if slice.len() == max { BREAK } else { CONTINUE }
    })?;
    Ok(slice)
}

#[cfg(test)]
mod tests;
