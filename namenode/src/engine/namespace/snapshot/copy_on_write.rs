//! Saves the old values that snapshots need before a command changes them.
//!
//! Creating a snapshot copies nothing. After a command's handler has run, [`keep`] examines the changed records. A
//! record's old value goes to the `History` table if a snapshot contains the record and this is its first change since
//! the newest such snapshot. A snapshot reads the oldest value saved since its creation, or else the current one
//! ([`snapshot_view`](super::snapshot_view)).
//!
//! For a block, only its length and hash are saved. Its locations come from the current record: a block only grows, so
//! a snapshot contains a prefix of it. A truncate inside such a block writes the prefix to a new block (`append`), and
//! truncated blocks move to an inode of their own.
//!
//! An unlinked inode stays in the tables, and is repaired and scrubbed, while `History` refers to it. `SnapshotRefs`
//! counts these references. Only the blocks that a snapshot contains are kept ([`versions`](super::versions)).

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::id::{BlockId, InodeId};
use doldam_proto::wire::{BlockRecord, FileRecord, GarbageRecord, HistoryRecord, InodeRecord};
use prost::Message;

use super::mirrored;
use super::versions::shows;
use super::visibility::{SnapshotRange, VisibilityResolver, is_seen};
use crate::engine::namespace::attributes::{census, owners};
use crate::engine::namespace::erasure::stripe;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::write::block::remove;
use crate::engine::namespace::write::lease::Write;
use crate::engine::namespace::write::open_block::{committed, is_rewound, seen};
use crate::engine::namespace::write::truncated_blocks::{is_aside, position};
use crate::engine::namespace::{NamespaceError, past};
use crate::engine::records::{
    CONTINUE, block_owners, blocks, children, damaged, format, garbage, history, inodes,
    snapshot_refs,
};
use crate::engine::tables::{StoreError, Table, Tables};

/// Saves the old values of the records that the command changed and that snapshots still need.
pub(crate) fn keep(txn: &mut Transaction<'_>) -> Result<(), NamespaceError> {
    let tables: &[Table] = if txn.counters.snapshots > 0 {
        &[Table::Inodes, Table::Children, Table::Blocks, Table::Totals, Table::Xattrs]
    } else if past::has_versions(&txn.counters) {
        &[Table::Inodes, Table::Blocks, Table::Xattrs]
    } else if txn.detached_blocks_inode.is_some() {
        &[]
    } else {
        return Ok(()); // No snapshot needs old values.
    };
    let base = txn.set.base();
    let mut resolver = VisibilityResolver::new(base);
    resolver.new_version = txn.versioned_file.zip(txn.stamp);
    resolver.only_versions = txn.counters.snapshots == 0;
    for &table in tables {
        for (key, after) in changed(txn, table) {
            let before = base.get(table, &key)?;
            if before == after {
                continue;
            }
            if table == Table::Inodes {
                keep_inode(txn, &mut resolver, &key, before, after)?;
            } else if table == Table::Children {
                keep_name(txn, &mut resolver, &key, before)?;
            } else if table == Table::Blocks {
                keep_block(txn, &mut resolver, &key, before, after)?;
            } else if table == Table::Xattrs {
                keep_xattr(txn, &mut resolver, &key, before.as_ref())?;
            } else if before.is_some() {
                let found = resolver.of_directory(inodes::id_of(&key)?)?;
                store(txn, table, &key, &found, before.as_ref())?;
            }
        }
    }
    count_moved_blocks(txn)
}

/// Whether a snapshot or history may need what this command removes from a file.
pub(crate) fn may_keep(txn: &Transaction<'_>) -> bool {
    let counters = &txn.counters;
    counters.snapshots > 0 || past::has_versions(counters) || past::is_on(counters)
}

fn changed(txn: &Transaction<'_>, table: Table) -> Vec<(Bytes, Option<Bytes>)> {
    let changes = txn.set.changes().range(table, std::ops::Bound::Unbounded);
    changes.map(|(key, change)| (Bytes::copy_from_slice(key), change.value().cloned())).collect()
}

/// Saves a record's old `value` once for each directory whose snapshots contain the record. Skips a directory if a
/// value was already saved since its newest snapshot. Returns the number of copies saved.
fn store(
    txn: &mut Transaction<'_>,
    table: Table,
    key: &[u8],
    resolver: &[SnapshotRange],
    value: Option<&Bytes>,
) -> Result<u64, StoreError> {
    let mut stored = 0;
    for seen_by in resolver {
        let root = InodeId(seen_by.root_id);
        if history::find(&txn.set, table, key, root, seen_by.to)?.is_none() {
            let payer = owners::payer_for(txn, root, seen_by.to)?;
            let record = HistoryRecord { value: value.cloned(), since: seen_by.from, payer };
            history::put(&mut txn.set, table, key, root, seen_by.to, &record);
            stored += 1;
        }
    }
    Ok(stored)
}

/// Saves the old record of an inode. If the inode moves, also records which snapshots contain it at its old location.
fn keep_inode(
    txn: &mut Transaction<'_>,
    resolver: &mut VisibilityResolver<'_>,
    key: &[u8],
    before: Option<Bytes>,
    after: Option<Bytes>,
) -> Result<(), NamespaceError> {
    let (Some(old), id) = (before, inodes::id_of(key)?) else { return Ok(()) };
    let record = inodes::decode_value(old.clone())?;
    let found = resolver.of_inode(id, &record)?;
    if found.is_empty() {
        return Ok(());
    }
    store(txn, Table::Inodes, key, &found, Some(&old))?;
    let Some(after) = after.map(inodes::decode_value).transpose()? else { return Ok(()) };
    if after.parent_id != record.parent_id || after.name != record.name {
        let mut kept = snapshot_refs::get(&txn.set, id)?;
        kept.seen_by = found;
        kept.seen_by.retain(|range| !past::is_stamp(range.to));
        snapshot_refs::put(&mut txn.set, id, &kept);
    }
    Ok(())
}

/// Saves the old value of a directory entry, which then counts as a reference to its inode. For a newly created entry,
/// records that it did not exist.
fn keep_name(
    txn: &mut Transaction<'_>,
    resolver: &mut VisibilityResolver<'_>,
    key: &[u8],
    before: Option<Bytes>,
) -> Result<(), NamespaceError> {
    let found = resolver.of_directory(children::parent_of(key)?)?;
    let stored = store(txn, Table::Children, key, &found, before.as_ref())?;
    if let Some(inode) = before.filter(|_| stored > 0) {
        refer(txn, inodes::id_of(&inode)?, stored)?;
    }
    Ok(())
}

/// Saves the old value of an extended attribute. For a newly created attribute, records that it did not exist.
fn keep_xattr(
    txn: &mut Transaction<'_>,
    resolver: &mut VisibilityResolver<'_>,
    key: &[u8],
    before: Option<&Bytes>,
) -> Result<(), NamespaceError> {
    let id = children::parent_of(key)?; // Xattr keys also start with the inode id.
    let Some(owner) = inodes::get(txn.set.base(), id)? else { return Ok(()) };
    let found = resolver.of_inode(id, &owner)?;
    store(txn, Table::Xattrs, key, &found, before)?;
    Ok(())
}

fn refer(txn: &mut Transaction<'_>, id: InodeId, more: u64) -> Result<(), StoreError> {
    let mut kept = snapshot_refs::get(&txn.set, id)?;
    kept.references = kept.references.saturating_add(more);
    snapshot_refs::put(&mut txn.set, id, &kept);
    Ok(())
}

/// Saves the length and hash of a block's visible content, if the command changed that content.
fn keep_block(
    txn: &mut Transaction<'_>,
    resolver: &mut VisibilityResolver<'_>,
    key: &[u8],
    before: Option<Bytes>,
    after: Option<Bytes>,
) -> Result<(), NamespaceError> {
    let Some(before) = before.map(blocks::decode_value).transpose()? else { return Ok(()) };
    let after = after.map(blocks::decode_value).transpose()?;
    let Some(content) = content(&before) else { return Ok(()) };
    if after.as_ref().and_then(self::content).as_ref() == Some(&content) {
        return Ok(());
    }
    let (id, index) = blocks::parse_key(key)?;
    let owner = inodes::require(txn.set.base(), id)?;
    let mut found = Vec::new();
    for seen_by in resolver.of_inode(id, &owner)? {
        // The file may have grown since the snapshot, which then does not contain this block.
        if shows(&txn.set, InodeId(seen_by.root_id), seen_by.to, (id, index))? {
            found.push(seen_by);
        }
    }
    if found.is_empty() {
        return Ok(());
    }
    // A snapshot taken after a truncate began, but before it became visible, still needs the whole block.
    let is_cut = before.open.as_ref().is_some_and(|open| open.start < before.length);
    if is_cut && before.flushed.is_none() && after.is_some() {
        let why = "was truncated, and a later snapshot includes all of it".to_owned();
        let (block, generation) = (before.block_id, before.generation);
        return Err(FsError::BlockMismatch { block, generation, why }.into());
    }
    store(txn, Table::Blocks, key, &found, Some(&content.encode_to_vec().into()))?;
    Ok(())
}

/// Returns the id, length and hashes of a block's visible content, or `None` if readers see none of it.
pub(crate) fn content(block: &BlockRecord) -> Option<BlockRecord> {
    let seen = seen(block)?;
    Some(BlockRecord {
        block_id: block.block_id,
        length: seen.length,
        chaining_value: Bytes::copy_from_slice(seen.chaining_value),
        root_value: Bytes::copy_from_slice(seen.root_value),
        committed: true,
        ..BlockRecord::default()
    })
}

/// Moves a block that was truncated from a file to a separate inode. That inode is garbage collected unless a snapshot
/// contains one of its blocks.
pub(crate) fn detach_block(
    txn: &mut Transaction<'_>,
    write: &Write,
    index: u32,
    block: &BlockRecord,
) -> Result<(), StoreError> {
    let is_uncharged = txn.detached_blocks_inode.is_none()
        && (mirrored::keep_alone(txn, write.id, &inodes::require(&txn.set, write.id)?)?
            || (past::is_on(&txn.counters) && !is_seen(&txn.set, write.id)?));
    if is_uncharged {
        format::raise(&mut txn.set, format::SAFE_DEFAULTS)?;
    }
    let away = txn.detached_blocks_inode.unwrap_or_else(|| {
        let id = txn.next_inode();
        let file = FileRecord { pending: None, ..write.file.clone() };
        // The blocks still count towards their owner's quota.
        let owner = if census::has_begun(&txn.counters) {
            write.inode.owner.clone()
        } else {
            String::new()
        };
        let record =
            InodeRecord { file: Some(file), owner, is_uncharged, ..InodeRecord::default() };
        inodes::put(&mut txn.set, id, &record);
        let entry = GarbageRecord { inode_id: id.0, ..GarbageRecord::default() };
        garbage::put(&mut txn.set, txn.counters.garbage_tail, &entry);
        txn.counters.garbage_tail += 1;
        id
    });
    txn.detached_blocks_inode = Some(away);
    blocks::delete(&mut txn.set, write.id, index);
    blocks::put(&mut txn.set, away, position(index), block);
    block_owners::put(&mut txn.set, BlockId(block.block_id), away, position(index));
    Ok(())
}

/// Handles the blocks that this command moved to another inode. Each block's snapshot references are added to its new
/// inode, which keeps that inode alive for the snapshots. Truncated blocks that no snapshot contains are removed.
fn count_moved_blocks(txn: &mut Transaction<'_>) -> Result<(), NamespaceError> {
    for (key, after) in changed(txn, Table::BlockOwners) {
        let Some(before) = txn.set.base().get(Table::BlockOwners, &key)? else { continue };
        let Some(after) = after else { continue };
        let (was, is) = (block_owners::parse(&before)?, block_owners::parse(&after)?);
        if was.0 == is.0 || stripe::is_hidden(txn, is.0)? {
            continue;
        }
        let block = block_owners::id_of(&key)?;
        let references = references(&txn.set, was, block)?;
        if references > 0 {
            refer(txn, is.0, references)?;
        } else if txn.detached_blocks_inode == Some(is.0) {
            remove_moved(txn, is)?;
        }
    }
    Ok(())
}

/// Counts the values saved for snapshots that refer to `block` at the given index of its former file.
pub(crate) fn references(
    tables: &dyn Tables,
    place: (InodeId, u32),
    block: BlockId,
) -> Result<u64, StoreError> {
    let (file, index) = place;
    let aside = position(index) + doldam_proto::limits::FILE_BLOCKS_MAX;
    debug_assert!(is_aside(aside));
    let mut references = 0;
    for index in [position(index), aside] {
        history::scan_of(tables, Table::Blocks, &blocks::key(file, index), &mut |_, _, record| {
            references += u64::from(block_of(&record)? == Some(block));
            CONTINUE
        })?;
    }
    Ok(references)
}

/// Removes a moved block from the inode that currently holds it.
pub(crate) fn remove_moved(
    txn: &mut Transaction<'_>,
    place: (InodeId, u32),
) -> Result<(), NamespaceError> {
    let (owner, index) = place;
    let missing = || damaged(Table::Blocks, format!("{owner} has no block {index}"));
    let block = blocks::get(&txn.set, owner, index)?.ok_or_else(missing)?;
    remove(txn, owner, index, &block)
}

/// Returns the block id in a saved record of the `Blocks` table.
pub(crate) fn block_of(record: &HistoryRecord) -> Result<Option<BlockId>, StoreError> {
    let block = record.value.clone().map(blocks::decode_value).transpose()?;
    Ok(block.map(|block| BlockId(block.block_id)))
}

/// Returns a block as a snapshot sees it: the saved length and hash from `then`, with the current replica locations.
pub(crate) fn with_current_locations(
    tables: &dyn Tables,
    then: BlockRecord,
) -> Result<BlockRecord, StoreError> {
    let Some((inode, index)) = block_owners::get(tables, BlockId(then.block_id))? else {
        return Ok(then); // The metadata records that a power failure lost the block.
    };
    let missing = || damaged(Table::Blocks, format!("block {} belongs to no file", then.block_id));
    let now = blocks::get(tables, inode, index)?.ok_or_else(missing)?;
    let stored = if is_rewound(&now) { Some(committed(&now)) } else { seen(&now) };
    let Some(seen) = stored.filter(|seen| seen.length >= then.length) else { return Ok(then) };
    let mut block = BlockRecord {
        generation: seen.generation,
        replicas: seen.good.to_vec(),
        bad_replicas: seen.bad.to_vec(),
        wanted: now.wanted,
        stripe_id: now.stripe_id,
        ..then
    };
    // An append may have been flushed to fewer datanodes than have the older bytes. A datanode serves those from
    // whichever generation it has.
    if now.open.as_ref().is_some_and(|open| block.length <= open.start.min(now.length)) {
        block.replicas.retain(|node| !now.replicas.contains(node));
        block.replicas.splice(..0, now.replicas);
        block.bad_replicas = now.bad_replicas;
        block.bad_replicas.retain(|node| !block.replicas.contains(node));
        block.generation = now.generation;
    }
    Ok(block)
}
