//! Shortens a file in its snapshots when lease recovery closes it without some flushed bytes.
//!
//! A reader verifies a block against the hash of its whole visible content. So a snapshot that kept the old length and
//! hash would lose the entire block, including its synced bytes. It gets the recovered length, hashes and content
//! summaries instead.

use std::collections::BTreeSet;

use doldam_proto::id::InodeId;
use doldam_proto::limits::PATH_DEPTH_MAX;
use doldam_proto::wire::{FileRecord, HistoryRecord, InodeRecord, TotalsRecord};
use doldam_runtime::planted::{Safeguard, is_off};
use prost::Message;

use super::copy_on_write::content;
use super::snapshot_view::SnapshotView;
use crate::engine::namespace::attributes::{owners, usage};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::{
    CONTINUE, blocks, children, damaged, decode, history, inodes, snapshots,
};
use crate::engine::tables::{StoreError, Table, Tables};

/// A file before and after the loss.
struct Loss {
    id: InodeId,
    before: FileRecord,
    after: FileRecord,
}

impl Loss {
    /// Returns a saved version of the file without the lost bytes, or `None` if it has none of them. A version with as
    /// many cuts as the file is a prefix of it. An older version has its own blocks beyond the cut.
    fn shortened(&self, version: &InodeRecord) -> Option<InodeRecord> {
        let Self { before, after, .. } = self;
        let is_affected = |it: &&FileRecord| it.cuts == before.cuts && it.length > after.length;
        let file = FileRecord {
            length: after.length,
            digest: after.digest.clone(),
            block_count: after.block_count,
            cuts: after.cuts,
            ..version.file.as_ref().filter(is_affected)?.clone()
        };
        let reach = version.reach.min(after.length);
        Some(InodeRecord { file: Some(file), reach, ..version.clone() })
    }
}

/// Applies the command's loss, if any, to the saved values. Call this after
/// [`keep`](super::copy_on_write::keep), so that every snapshot of the file has saved values.
pub(crate) fn settle(txn: &mut Transaction<'_>) -> Result<(), StoreError> {
    let applies = txn.counters.recovers_snapshots && !is_off(Safeguard::ShortenSnapshots);
    let Some(id) = txn.shortened_file.filter(|_| applies) else { return Ok(()) };
    let before = inodes::require(txn.set.base(), id)?.file.unwrap_or_default();
    let after = inodes::require(&txn.set, id)?.file.unwrap_or_default();
    let loss = Loss { id, before, after };
    let key = id.0.to_be_bytes();
    let mut versions = Vec::new();
    history::scan_of(&txn.set, Table::Inodes, &key, &mut |root, snapshot, record| {
        let version = record.value.clone().map(inodes::decode_value).transpose()?;
        if let Some(shortened) = version.and_then(|version| loss.shortened(&version)) {
            let value = Some(shortened.encode_to_vec().into());
            versions.push((root, snapshot, HistoryRecord { value, ..record }));
        }
        CONTINUE
    })?;
    for root in versions.iter().map(|(root, ..)| *root).collect::<BTreeSet<_>>() {
        shorten_totals(txn, root, &loss)?;
    }
    for (root, snapshot, record) in versions {
        history::put(&mut txn.set, Table::Inodes, &key, root, snapshot, &record);
        shorten_block(txn, root, snapshot, &loss)?;
    }
    Ok(())
}

/// Replaces the saved content of the last block with the recovered one, or removes it if the block is gone.
fn shorten_block(
    txn: &mut Transaction<'_>,
    root: InodeId,
    snapshot: u64,
    loss: &Loss,
) -> Result<(), StoreError> {
    let index = loss.before.block_count.saturating_sub(1);
    let key = blocks::key(loss.id, index);
    let found = history::find(&txn.set, Table::Blocks, &key, root, snapshot)?;
    let Some((saved_for, record)) = found else { return Ok(()) };
    match blocks::get(&txn.set, loss.id, index)?.as_ref().and_then(content) {
        Some(recovered) => {
            let record = HistoryRecord { value: Some(recovered.encode_to_vec().into()), ..record };
            history::put(&mut txn.set, Table::Blocks, &key, root, saved_for, &record);
        }
        None => history::delete(&mut txn.set, Table::Blocks, &key, root, saved_for),
    }
    Ok(())
}

/// Subtracts the lost bytes from the content summaries in the snapshots of `root`.
fn shorten_totals(txn: &mut Transaction<'_>, root: InodeId, loss: &Loss) -> Result<(), StoreError> {
    let mut ids = BTreeSet::new();
    snapshots::scan(&txn.set, root, "", &mut |_, record| {
        ids.insert(record.id);
        CONTINUE
    })?;
    for &snapshot in &ids {
        let past = SnapshotView::new(&txn.set, root, snapshot);
        let Some(version) = inodes::get(&past, loss.id)? else { continue };
        let Some(shortened) = loss.shortened(&version) else { continue };
        let mut change = usage::complement(usage::own(&version));
        usage::add(&mut change, &usage::own(&shortened));
        for directory in ancestors(&past, root, loss.id)? {
            let key = directory.0.to_be_bytes();
            let mut record = saved_totals(txn, root, snapshot, directory)?;
            // The previous snapshot may share the value, and must keep it.
            if let Some(&older) = ids.range(record.since.min(snapshot)..snapshot).next_back()
                && history::find(&txn.set, Table::Totals, &key, root, older)?
                    .is_none_or(|(saved_for, _)| saved_for >= snapshot)
            {
                history::put(&mut txn.set, Table::Totals, &key, root, older, &record);
            }
            let none = || damaged(Table::History, format!("directory {directory} has no totals"));
            let mut totals: TotalsRecord = decode(Table::Totals, record.value.ok_or_else(none)?)?;
            usage::add(totals.below.get_or_insert_default(), &change);
            record.value = Some(totals.encode_to_vec().into());
            history::put(&mut txn.set, Table::Totals, &key, root, snapshot, &record);
        }
    }
    Ok(())
}

/// Returns a directory's totals in a snapshot, as a saved value.
fn saved_totals(
    txn: &Transaction<'_>,
    root: InodeId,
    snapshot: u64,
    directory: InodeId,
) -> Result<HistoryRecord, StoreError> {
    let key = directory.0.to_be_bytes();
    if let Some((_, record)) = history::find(&txn.set, Table::Totals, &key, root, snapshot)? {
        return Ok(record);
    }
    let value = txn.set.get(Table::Totals, &key)?;
    Ok(HistoryRecord { value, since: 0, payer: owners::payer_for(txn, root, snapshot)? })
}

/// Returns the directories from the parent of `inode` up to `root`, or none if the inode is not in that tree.
fn ancestors(
    past: &SnapshotView<'_>,
    root: InodeId,
    mut inode: InodeId,
) -> Result<Vec<InodeId>, StoreError> {
    let mut found = Vec::new();
    for _ in 0..PATH_DEPTH_MAX {
        let Some(record) = inodes::get(past, inode)? else { break };
        let parent = InodeId(record.parent_id);
        if children::get(past, parent, &record.name)? != Some(inode) {
            break;
        }
        found.push(parent);
        if parent == root {
            return Ok(found);
        }
        inode = parent;
    }
    Ok(Vec::new())
}
