//! The `History` table holds the old values of changed records that snapshots still need. `HistoryOf` indexes them by
//! snapshot.
//!
//! Key of `History`: table number (1 byte), the record's key, a zero byte, the inode id of the snapshots' directory (8
//! bytes), and the id of the newest snapshot that contains the old value (8 bytes). Value: `HistoryRecord`. Names
//! contain no zero byte, and all other keys of a table have the same length, so history records sort in the order of
//! the original keys.
//!
//! Key of `HistoryOf`: snapshot id, table number, the record's key. It has no value.

use std::ops::Bound;

use bytes::Bytes;
use doldam_proto::id::InodeId;
use doldam_proto::wire::HistoryRecord;

use super::{BREAK, CONTINUE, Flow, damaged, decode, encode, split};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

/// The length of a key's suffix: a zero byte, the directory's inode id and the snapshot id.
const END_BYTES: usize = 1 + size_of::<u64>() + size_of::<u64>();

fn prefix(table: Table, key: &[u8]) -> Vec<u8> {
    let mut whole = Vec::with_capacity(1 + key.len() + END_BYTES);
    whole.push(table as u8);
    whole.extend_from_slice(key);
    whole.push(0);
    whole
}

fn whole(table: Table, key: &[u8], root: InodeId, snapshot: u64) -> Vec<u8> {
    let mut whole = prefix(table, key);
    whole.extend_from_slice(&root.0.to_be_bytes());
    whole.extend_from_slice(&snapshot.to_be_bytes());
    whole
}

fn of_snapshot(table: Table, key: &[u8], snapshot: u64) -> Vec<u8> {
    [&snapshot.to_be_bytes()[..], &[table as u8], key].concat()
}

/// Returns a record's value as of the snapshot `snapshot` of the directory `root`, with the snapshot id that it was
/// saved under. That is the oldest value saved since the snapshot. Returns `None` if the record has not changed since.
pub(crate) fn find(
    tables: &dyn Tables,
    table: Table,
    key: &[u8],
    root: InodeId,
    snapshot: u64,
) -> Result<Option<(u64, HistoryRecord)>, StoreError> {
    let from = whole(table, key, root, snapshot);
    let prefix = &from[..from.len() - size_of::<u64>()];
    let mut found = None;
    super::scan(tables, Table::History, prefix, Bound::Included(&from), &mut |id, value| {
        let id = u64::from_be_bytes(super::exactly(Table::History, id)?);
        found = Some((id, decode(Table::History, value)?));
        BREAK
    })?;
    Ok(found)
}

/// Returns the id of the newest snapshot of the directory `root` for which an old value of the record is saved.
pub(crate) fn newest(
    tables: &dyn Tables,
    table: Table,
    key: &[u8],
    root: InodeId,
) -> Result<Option<u64>, StoreError> {
    let prefix = [&prefix(table, key)[..], &root.0.to_be_bytes()].concat();
    let mut newest = None;
    super::scan(tables, Table::History, &prefix, Bound::Included(&prefix), &mut |id, _| {
        newest = Some(u64::from_be_bytes(super::exactly(Table::History, id)?));
        CONTINUE
    })?;
    Ok(newest)
}

/// Saves a record's old value for the snapshots of `root` up to `snapshot`.
pub(crate) fn put(
    set: &mut WriteSet<'_>,
    table: Table,
    key: &[u8],
    root: InodeId,
    snapshot: u64,
    record: &HistoryRecord,
) {
    set.put(Table::History, &whole(table, key, root, snapshot), encode(record));
    set.put(Table::HistoryOf, &of_snapshot(table, key, snapshot), Bytes::new());
}

/// Removes the value that was saved for the snapshots of `root` up to `snapshot`.
pub(crate) fn delete(
    set: &mut WriteSet<'_>,
    table: Table,
    key: &[u8],
    root: InodeId,
    snapshot: u64,
) {
    set.delete(Table::History, &whole(table, key, root, snapshot));
    set.delete(Table::HistoryOf, &of_snapshot(table, key, snapshot));
}

/// Visits all saved values of one record, each with its directory and snapshot id.
pub(crate) fn scan_of(
    tables: &dyn Tables,
    table: Table,
    key: &[u8],
    visit: &mut dyn FnMut(InodeId, u64, HistoryRecord) -> Flow,
) -> Result<(), StoreError> {
    let prefix = prefix(table, key);
    let from = Bound::Included(&prefix[..]);
    super::scan(tables, Table::History, &prefix, from, &mut |rest, value| {
        let (root, snapshot) = split(Table::History, rest)?;
        let snapshot = u64::from_be_bytes(super::exactly(Table::History, snapshot)?);
        let record = decode(Table::History, value)?;
        visit(InodeId(u64::from_be_bytes(root)), snapshot, record)
    })
}

/// A decoded `History` key: the record's table and key, the snapshots' directory, and the snapshot id.
pub(crate) type HistoryKey<'k> = (Table, &'k [u8], InodeId, u64);

/// Visits the saved values of `table` in key order, starting at `from`.
pub(crate) fn scan_table(
    tables: &dyn Tables,
    table: Table,
    from: Bound<&[u8]>,
    visit: &mut dyn FnMut(HistoryKey<'_>, HistoryRecord) -> Flow,
) -> Result<(), StoreError> {
    let first = match from {
        Bound::Unbounded => vec![table as u8],
        Bound::Included(key) => [&[table as u8], key].concat(),
        // This sorts after all saved values of this key, and before the next key.
        Bound::Excluded(key) => [&[table as u8], key, &[1]].concat(),
    };
    let number = [table as u8];
    super::scan(tables, Table::History, &number, Bound::Included(&first), &mut |rest, value| {
        visit(parse(table, rest)?, decode(Table::History, value)?)
    })
}

fn parse(table: Table, rest: &[u8]) -> Result<HistoryKey<'_>, StoreError> {
    let short = || damaged(Table::History, format!("a key has {} bytes", rest.len()));
    let at = rest.len().checked_sub(END_BYTES).ok_or_else(short)?;
    let (key, end) = rest.split_at(at);
    let (root, snapshot) = split(Table::History, &end[1..])?;
    let snapshot = u64::from_be_bytes(super::exactly(Table::History, snapshot)?);
    Ok((table, key, InodeId(u64::from_be_bytes(root)), snapshot))
}

/// Returns the table and key of the first `max` values saved under the id `snapshot`.
pub(crate) fn first_of(
    tables: &dyn Tables,
    snapshot: u64,
    max: usize,
) -> Result<Vec<(Table, Bytes)>, StoreError> {
    page_of(tables, snapshot, &[], max)
}

/// Like [`first_of`], but starts after the table number and key `after`.
pub(crate) fn page_of(
    tables: &dyn Tables,
    snapshot: u64,
    after: &[u8],
    max: usize,
) -> Result<Vec<(Table, Bytes)>, StoreError> {
    let prefix = snapshot.to_be_bytes();
    let from = [&prefix[..], after].concat();
    let mut found = Vec::new();
    super::scan(tables, Table::HistoryOf, &prefix, Bound::Excluded(&from), &mut |rest, _| {
        let ([number], key) = split(Table::HistoryOf, rest)?;
        let table = Table::ALL.into_iter().find(|table| *table as u8 == number);
        let unknown = || damaged(Table::HistoryOf, format!("unknown table {number}"));
        found.push((table.ok_or_else(unknown)?, Bytes::copy_from_slice(key)));
        if found.len() == max { BREAK } else { CONTINUE }
    })?;
    Ok(found)
}
