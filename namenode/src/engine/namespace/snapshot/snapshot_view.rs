//! Presents the tables as of a snapshot, so that listings and lookups need no special case.

use std::collections::VecDeque;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use doldam_proto::id::InodeId;
use doldam_proto::wire::{HistoryRecord, SnapshotRecord};
use prost::Message;

use super::copy_on_write::with_current_locations;
use crate::engine::records::{BREAK, CONTINUE, blocks, history};
use crate::engine::tables::{StoreError, Table, Tables, Visit};

/// The number of history records read per batch, counting those of all directories. It is small because a scan may need
/// few of them.
const HISTORY_BATCH: usize = 128;

/// The tables as one snapshot sees them. Records outside the snapshot's directory have unspecified values.
pub(crate) struct SnapshotView<'t> {
    tables: &'t dyn Tables,
    root: InodeId,
    snapshot: u64,
    changes_noted: bool,
    /// Whether the noted changes include those of attributes.
    pub(crate) attributes_noted: bool,
    /// Whether the census was complete when the snapshot was created.
    pub(crate) census_done: bool,
}

/// Whether snapshots save the old values of this table.
fn is_kept(table: Table) -> bool {
    matches!(table, Table::Inodes | Table::Children | Table::Blocks | Table::Totals | Table::Xattrs)
}

impl<'t> SnapshotView<'t> {
    /// Creates the view of the snapshot `snapshot` of the directory `root`.
    pub(crate) fn new(tables: &'t dyn Tables, root: InodeId, snapshot: u64) -> Self {
        Self {
            tables,
            root,
            snapshot,
            changes_noted: false,
            attributes_noted: false,
            census_done: false,
        }
    }

    /// Creates the view of a snapshot from its record.
    pub(crate) fn of(tables: &'t dyn Tables, root: InodeId, record: &SnapshotRecord) -> Self {
        let SnapshotRecord { id, changes_noted, attributes_noted, census_done, .. } = *record;
        Self { changes_noted, attributes_noted, census_done, ..Self::new(tables, root, id) }
    }

    /// Whether directories have recorded every change below them since this snapshot was created. Only then may a
    /// snapshot diff skip the directories that recorded none.
    pub(crate) fn changes_are_noted(&self) -> bool {
        self.changes_noted
    }

    fn value(&self, table: Table, record: HistoryRecord) -> Result<Option<Bytes>, StoreError> {
        let Some(value) = record.value else { return Ok(None) };
        if table != Table::Blocks {
            return Ok(Some(value));
        }
        let block = with_current_locations(self.tables, blocks::decode_value(value)?)?;
        Ok(Some(block.encode_to_vec().into()))
    }

    /// Reads the next batch of the `History` table from the key `from`, and returns the saved values that replace
    /// current ones in this snapshot.
    fn kept(
        &self,
        table: Table,
        prefix: &[u8],
        from: Bound<&[u8]>,
    ) -> Result<HistoryBatch, StoreError> {
        let mut found: Vec<(Bytes, HistoryRecord)> = Vec::new();
        let mut last = Bytes::new();
        let mut looked_at = 0;
        let mut end = None;
        history::scan_table(self.tables, table, from, &mut |(_, key, root, id), record| {
            if !key.starts_with(prefix) {
                return BREAK;
            }
            if looked_at >= HISTORY_BATCH && last != key {
                end = Some(last.clone());
                return BREAK;
            }
            looked_at += 1;
            if last != key {
                last = Bytes::copy_from_slice(key);
            }
            let is_known = found.last().is_some_and(|(known, _)| known == key);
            if root == self.root && id >= self.snapshot && !is_known {
                found.push((last.clone(), record));
            }
            CONTINUE
        })?;
        let value = |(key, record)| Ok((key, self.value(table, record)?));
        let entries = found.into_iter().map(value).collect::<Result<_, StoreError>>()?;
        Ok(HistoryBatch { entries, end })
    }
}

/// A snapshot's saved old values for a contiguous range of keys.
struct HistoryBatch {
    entries: Entries,
    /// The last key of the range; `None` if the range extends to the end of the scan.
    end: Option<Bytes>,
}

/// Sorted keys with their saved values. `None` means that the key did not exist in the snapshot.
type Entries = VecDeque<(Bytes, Option<Bytes>)>;

impl Tables for SnapshotView<'_> {
    fn current(&self) -> Option<&dyn Tables> {
        Some(self.tables)
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if is_kept(table)
            && let Some((_, record)) =
                history::find(self.tables, table, key, self.root, self.snapshot)?
        {
            return self.value(table, record);
        }
        self.tables.get(table, key)
    }

    fn scan_prefix(
        &self,
        table: Table,
        prefix: &[u8],
        from: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        if !is_kept(table) {
            return self.tables.scan_prefix(table, prefix, from, visit);
        }
        let mut from = from.map(Bytes::copy_from_slice);
        loop {
            let HistoryBatch { entries: mut kept, end } =
                self.kept(table, prefix, from.as_ref().map(|key| &key[..]))?;
            let mut broke = false;
            let start = from.as_ref().map(|key| &key[..]);
            self.tables.scan_prefix(table, prefix, start, &mut |key, value| {
                if end.as_ref().is_some_and(|end| key > end.as_ref()) {
                    return ControlFlow::Break(());
                }
                let flow = merged(&mut kept, key, value, visit);
                broke = flow.is_break();
                flow
            })?;
            let rest = |(key, value): (Bytes, Option<Bytes>)| match value {
                Some(value) => visit(&key, &value),
                None => ControlFlow::Continue(()),
            };
            if broke || kept.into_iter().try_for_each(rest).is_break() {
                return Ok(());
            }
            match end {
                Some(end) => from = Bound::Excluded(end),
                None => return Ok(()),
            }
        }
    }
}

/// Merges saved and current entries during a scan. Visits the saved entries up to `key`, and then the current entry
/// unless a saved one replaces it.
fn merged(kept: &mut Entries, key: &[u8], value: &[u8], visit: &mut Visit<'_>) -> ControlFlow<()> {
    while kept.front().is_some_and(|(next, _)| next.as_ref() <= key) {
        let Some((next, then)) = kept.pop_front() else { break };
        if let Some(then) = then {
            visit(&next, &then)?;
        }
        if next.as_ref() == key {
            return ControlFlow::Continue(());
        }
    }
    visit(key, value)
}
