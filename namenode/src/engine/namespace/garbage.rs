//! Garbage collection of unlinked inodes, in bounded batches, oldest first.
//!
//! Collecting a directory appends its entries to the garbage queue and aborts the writes in it. Collecting a file
//! removes its blocks, whose replicas can then be deleted. Nothing new can appear below an unlinked directory, so each
//! queue entry needs only one pass.
//!
//! Inodes that a collection command unlinks are left for the next command. Which snapshots contain them is known only
//! after [`keep`](super::snapshot::copy_on_write::keep) has examined all of the command's changes.
//!
//! An inode is kept as long as a snapshot contains it. If it is a directory, it keeps the files that are unchanged
//! since a snapshot, and its other entries are unlinked. If it is a file, it loses the blocks that no snapshot
//! contains. It may be in [lease recovery](super::snapshot::deleted_open_files), which never delays the queue.
//!
//! An inode that [history](super::past) has retired is kept whole, but a directory loses all of its entries.
//!
//! A file that a download holds is *parked*: it leaves the queue intact, and returns when its last hold is released.

use doldam_proto::id::{BlockId, InodeId};
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    BlockRecord, CollectGarbageCommand, GarbageOutcome, GarbageRecord, HoldChanges, InodeRecord,
    KeptRecord,
};

use super::attributes::xattr;
use super::snapshot::reclaim::release;
use super::snapshot::versions::Versions;
use super::snapshot::visibility::{SnapshotRange, VisibilityResolver};
use super::snapshot::{deleted_open_files, mirrored};
use super::transaction::Transaction;
use super::versions;
use super::write::block::remove;
use super::write::lease::abort_write;
use super::{NamespaceError, erasure, past};
use crate::engine::records::{
    BREAK, CONTINUE, blocks, children, damaged, format, garbage, history, holds, inodes, pending,
    schedules, snapshot_refs,
};
use crate::engine::tables::{StoreError, Table};

/// Maximum number of blocks and names that one command collects.
pub(super) const ITEMS_MAX: u32 = 10_000;

/// Collects up to `max_items` blocks, names and inodes, and reports whether more garbage remains.
pub(super) fn collect(
    txn: &mut Transaction<'_>,
    command: &CollectGarbageCommand,
) -> Result<Kind, NamespaceError> {
    let budget = command.max_items.clamp(1, ITEMS_MAX) as usize;
    let mut left = budget;
    let mut tail = txn.counters.garbage_tail;
    if let Some(changes) = &command.holds {
        tail = tail.min(changes.queue_end);
        change_holds(txn, changes)?;
    }
    let has_holds = holds::any(&txn.set)?;
    while left > 0 && txn.counters.garbage_head < tail {
        let position = txn.counters.garbage_head;
        let mut entry = garbage::get(&txn.set, position)?.ok_or_else(|| {
            damaged(Table::Garbage, format!("no entry at position {position} of the queue"))
        })?;
        let id = InodeId(entry.inode_id);
        let is_done = if entry.snapshot_id != 0 {
            release(txn, &entry, &mut left)?;
            left > 0
        } else if has_holds && holds::is_held(&txn.set, id)? {
            holds::park(&mut txn.set, id);
            true
        } else {
            let record = inodes::require(&txn.set, id)?;
            if is_kept(txn, id, &record)? {
                wait_for_snapshots(txn, id, record, &mut entry, &mut left)?
            } else {
                collect_inode(txn, id, &record, &mut entry, &mut left)?
            }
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

/// Stores and releases holds. A parked file that loses its last hold returns to the queue.
fn change_holds(txn: &mut Transaction<'_>, changes: &HoldChanges) -> Result<(), StoreError> {
    for hold in &changes.added {
        holds::put(&mut txn.set, hold);
    }
    for hold in &changes.released {
        holds::delete(&mut txn.set, hold);
        let id = InodeId(hold.inode_id);
        if holds::is_parked(&txn.set, id)? && !holds::is_held(&txn.set, id)? {
            holds::unpark(&mut txn.set, id);
            let entry = GarbageRecord { inode_id: id.0, ..GarbageRecord::default() };
            garbage::put(&mut txn.set, txn.counters.garbage_tail, &entry);
            txn.counters.garbage_tail += 1;
        }
    }
    Ok(())
}

/// Whether history or a snapshot still contains an unlinked inode.
fn is_kept(txn: &Transaction<'_>, id: InodeId, record: &InodeRecord) -> Result<bool, StoreError> {
    let has_history = txn.counters.past.is_some();
    if has_history && past::keeps(record) {
        return Ok(true);
    }
    Ok((has_history || txn.counters.last_snapshot != 0)
        && snapshot_refs::get(&txn.set, id)?.references != 0)
}

/// Collects the parts of an inode that no snapshot contains, and then marks the inode as waiting for its snapshots to
/// be deleted. Returns whether it can leave the garbage queue.
fn wait_for_snapshots(
    txn: &mut Transaction<'_>,
    id: InodeId,
    mut inode: InodeRecord,
    entry: &mut GarbageRecord,
    left: &mut usize,
) -> Result<bool, NamespaceError> {
    if inode.file.is_none() {
        collect_directory(txn, id, entry, left)?;
        inode = inodes::require(&txn.set, id)?;
    } else if !past::is_retired(&inode) {
        collect_unseen_blocks(txn, id, entry, left)?;
        inode = inodes::require(&txn.set, id)?;
    }
    if *left == 0 {
        return Ok(false);
    }
    if !inode.is_uncharged && mirrored::keep_alone(txn, id, &inode)? {
        if past::is_retired(&inode) {
            // Its blocks are read to take them out of the quota.
            let blocks = inode.file.as_ref().map_or(0, |file| file.block_count as usize);
            *left = left.saturating_sub(blocks.saturating_sub(1)).max(1);
        }
        inodes::put(&mut txn.set, id, &InodeRecord { is_uncharged: true, ..inode });
        format::raise(&mut txn.set, format::SAFE_DEFAULTS)?;
    }
    let record = snapshot_refs::get(&txn.set, id)?;
    snapshot_refs::put(&mut txn.set, id, &KeptRecord { is_waiting: true, ..record });
    Ok(true)
}

/// Collects an inode's blocks or children, and then the inode itself. Returns whether that finished within the budget
/// `left`.
fn collect_inode(
    txn: &mut Transaction<'_>,
    id: InodeId,
    record: &InodeRecord,
    entry: &mut GarbageRecord,
    left: &mut usize,
) -> Result<bool, NamespaceError> {
    if let Some(file) = &record.file {
        if file.pending.is_some() {
            deleted_open_files::give_up(txn, id)?;
        }
        collect_blocks(txn, id, entry, left)?;
    } else {
        collect_directory(txn, id, entry, left)?;
    }
    if *left == 0 {
        return Ok(false);
    }
    xattr::collect(txn, id, record)?;
    if record.file.is_none() {
        erasure::policy::collect(txn, id)?;
        schedules::delete(&mut txn.set, id)?;
    }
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

/// Examines up to `left` blocks of a deleted file that is still in a snapshot, and removes the blocks that no snapshot
/// contains.
fn collect_unseen_blocks(
    txn: &mut Transaction<'_>,
    id: InodeId,
    entry: &mut GarbageRecord,
    left: &mut usize,
) -> Result<(), NamespaceError> {
    let versions = Versions::of(&txn.set, id)?;
    if versions.is_empty() {
        return Ok(()); // This inode only holds truncated blocks, which are freed one by one.
    }
    for (index, block) in next_blocks(txn, id, entry, left)? {
        if !versions.have(&txn.set, index, BlockId(block.block_id))? {
            // A snapshot that contains the open block also contains all blocks before it.
            deleted_open_files::give_up(txn, id)?;
            remove(txn, id, index, &block)?;
        } else if block.open.is_some() {
            deleted_open_files::discard_unseen_append(txn, id)?;
        }
    }
    Ok(())
}

/// Returns up to `left` further blocks of a file, and advances the cursor in `entry`.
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

/// Aborts the writes in a directory and unlinks its children, up to `left` in total. Keeps closed files that are
/// unchanged since a snapshot.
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
            abort_write(txn, *inode, record)?;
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
    for (name, inode, record) in collectable_entries(txn, id, slice)? {
        children::delete(&mut txn.set, id, &name);
        txn.count_unlinked(&record)?;
        txn.discard(inode, record)?;
    }
    if *left > 0 {
        past::record::end_walk(txn, id)?;
        versions::retire::end_walk(txn, id)?;
    }
    Ok(())
}

/// Returns the entries of an unlinked directory that can be unlinked too. A subdirectory is included even if a snapshot
/// contains it, because its contents are examined only after it is unlinked.
fn collectable_entries(
    txn: &Transaction<'_>,
    directory: InodeId,
    names: Vec<(String, InodeId)>,
) -> Result<Vec<(String, InodeId, InodeRecord)>, StoreError> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    // Only an unlinked file can leave its owner's quota, enter history, or become a version.
    let above = inodes::require(&txn.set, directory)?;
    let waits = is_kept(txn, directory, &above)?
        && past::ending(&above).is_none()
        && versions::place_of(&above).is_none()
        && !mirrored::keep_alone(txn, directory, &above)?;
    let mut resolver = VisibilityResolver::new(&txn.set);
    let mut found = Vec::new();
    for (name, id) in names {
        let record = inodes::require(&txn.set, id)?;
        let mut stays = false;
        if waits && record.file.is_some() && !deleted_open_files::applies_to(txn, &record) {
            for seen_by in resolver.of_inode(id, &record)? {
                stays |= is_unchanged_since_snapshot(txn, id, &seen_by)?;
            }
        }
        if !stays {
            found.push((name, id, record));
        }
    }
    Ok(found)
}

/// Whether an inode has not changed since the newest snapshot that contains it.
fn is_unchanged_since_snapshot(
    txn: &Transaction<'_>,
    id: InodeId,
    seen_by: &SnapshotRange,
) -> Result<bool, StoreError> {
    let (key, root) = (id.0.to_be_bytes(), InodeId(seen_by.root_id));
    Ok(history::find(&txn.set, Table::Inodes, &key, root, seen_by.to)?.is_none())
}

/// Returns the first `max` entries that `scan` visits.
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
