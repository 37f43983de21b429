//! Giving up what was kept for a snapshot that is deleted, a slice at a time, in the queue of garbage.
//!
//! What an older snapshot of the same directory sees too is kept for that from then on. The rest goes: a name that
//! goes was a reference to an inode, and an unlinked one without any is garbage.

use doldam_proto::id::InodeId;
use doldam_proto::wire::{GarbageRecord, HistoryRecord, KeptRecord};

use super::copy_on_write::{block_of, references, remove_moved};
use super::versions::shows;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::transaction::Draft;
use crate::engine::records::{
    block_owners, blocks, damaged, garbage, history, inodes, snapshot_refs, snapshots,
};
use crate::engine::tables::{StoreError, Table};

/// Gives up to `left` records up; the snapshot is done if any of `left` is left.
pub(crate) fn release(
    draft: &mut Draft<'_>,
    entry: &GarbageRecord,
    left: &mut usize,
) -> Result<(), NamespaceError> {
    let (root, snapshot) = (InodeId(entry.inode_id), entry.snapshot_id);
    let slice = history::first_of(&draft.set, snapshot, *left)?;
    let older = snapshots::newest(&draft.set, root, &(1..=snapshot - 1))?;
    for (table, key) in &slice {
        let found = history::find(&draft.set, *table, key, root, snapshot)?;
        let none = || damaged(Table::HistoryOf, format!("nothing is kept for snapshot {snapshot}"));
        let (_, record) = found.filter(|(id, _)| *id == snapshot).ok_or_else(none)?;
        history::delete(&mut draft.set, *table, key, (root, snapshot));
        let sees_it = older != 0 && older >= record.since && {
            let next = history::find(&draft.set, *table, key, root, older)?;
            next.is_none_or(|(id, _)| id > snapshot)
                // The file may have grown since the older one.
                && (*table != Table::Blocks
                    || shows(&draft.set, (root, older), blocks::parse_key(key)?)?)
        };
        if sees_it {
            history::put(&mut draft.set, *table, key, (root, older), &record);
            if let Some(inode) = named(*table, &record)? {
                let kept = snapshot_refs::get(&draft.set, inode)?;
                look_again(draft, inode, kept);
            }
        } else {
            forget(draft, *table, key, &record)?;
        }
    }
    *left -= slice.len();
    Ok(())
}

/// Nobody sees this record any more.
fn forget(
    draft: &mut Draft<'_>,
    table: Table,
    key: &[u8],
    record: &HistoryRecord,
) -> Result<(), NamespaceError> {
    if let Some(inode) = named(table, record)? {
        return Ok(unrefer(draft, inode)?);
    }
    if table == Table::Blocks
        && let Some(block) = block_of(record)?
        && let Some(is) = block_owners::get(&draft.set, block)?
    {
        let was = blocks::parse_key(key)?;
        if is.0 != was.0 {
            unrefer(draft, is.0)?;
            if references(&draft.set, was, block)? == 0 {
                remove_moved(draft, is)?;
            }
        }
    }
    Ok(())
}

/// The inode that a kept name leads to.
fn named(table: Table, record: &HistoryRecord) -> Result<Option<InodeId>, StoreError> {
    let value = record.value.as_ref().filter(|_| table == Table::Children);
    value.map(|inode| inodes::id_of(inode)).transpose()
}

/// One reference less; an inode that only waited for the last of them is garbage.
fn unrefer(draft: &mut Draft<'_>, id: InodeId) -> Result<(), StoreError> {
    let mut kept = snapshot_refs::get(&draft.set, id)?;
    let below = || damaged(Table::Kept, format!("inode {id} has fewer than no references"));
    kept.references = kept.references.checked_sub(1).ok_or_else(below)?;
    look_again(draft, id, kept);
    Ok(())
}

/// Queues an inode that waits once more: there may be more to collect now, all of it or what only the snapshot saw that
/// is gone.
fn look_again(draft: &mut Draft<'_>, id: InodeId, mut kept: KeptRecord) {
    if kept.is_waiting {
        kept.is_waiting = false;
        let entry = GarbageRecord { inode_id: id.0, ..GarbageRecord::default() };
        garbage::put(&mut draft.set, draft.counters.garbage_tail, &entry);
        draft.counters.garbage_tail += 1;
    }
    snapshot_refs::put(&mut draft.set, id, &kept);
}
