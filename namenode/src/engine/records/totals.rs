//! The `Totals` table: each directory's content summary and policy.
//!
//! Key: the directory's inode id (8 bytes). Value: `TotalsRecord`. Every directory has an entry, even while it awaits
//! garbage collection.

use std::ops::Bound;

use doldam_proto::id::InodeId;
use doldam_proto::wire::TotalsRecord;

use super::{Flow, damaged, decode, encode, exactly, multi_get};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

/// Returns a directory's content summary and policy. Returns `None` for a file. May also do so while the summaries are
/// first computed by a migration.
pub(crate) fn get(tables: &dyn Tables, id: InodeId) -> Result<Option<TotalsRecord>, StoreError> {
    let value = tables.get(Table::Totals, &id.0.to_be_bytes())?;
    value.map(|value| decode(Table::Totals, value)).transpose()
}

/// Returns the totals of a directory, and reports their absence as damage.
pub(crate) fn require(tables: &dyn Tables, id: InodeId) -> Result<TotalsRecord, StoreError> {
    get(tables, id)?.ok_or_else(|| missing(id))
}

/// Returns the totals of several directories, in the order of `ids`.
pub(crate) fn require_all(
    tables: &dyn Tables,
    ids: &[InodeId],
) -> Result<Vec<TotalsRecord>, StoreError> {
    let mut records = Vec::with_capacity(ids.len());
    for (value, id) in multi_get::get_all(tables, Table::Totals, ids)?.iter().zip(ids) {
        records.push(decode(Table::Totals, value.ok_or_else(|| missing(*id))?)?);
    }
    Ok(records)
}

fn missing(id: InodeId) -> StoreError {
    damaged(Table::Totals, format!("directory {id} has no totals"))
}

/// Stores the totals of a directory.
pub(crate) fn put(set: &mut WriteSet<'_>, id: InodeId, record: &TotalsRecord) {
    set.put(Table::Totals, &id.0.to_be_bytes(), encode(record));
}

/// Removes the totals of a directory.
pub(crate) fn delete(set: &mut WriteSet<'_>, id: InodeId) {
    set.delete(Table::Totals, &id.0.to_be_bytes());
}

/// Visits every directory in order of ids.
pub(crate) fn scan_all(
    tables: &dyn Tables,
    visit: &mut dyn FnMut(InodeId, TotalsRecord) -> Flow,
) -> Result<(), StoreError> {
    scan_after(tables, InodeId(0), visit)
}

/// Visits the directories after `after` in order of ids.
pub(crate) fn scan_after(
    tables: &dyn Tables,
    after: InodeId,
    visit: &mut dyn FnMut(InodeId, TotalsRecord) -> Flow,
) -> Result<(), StoreError> {
    super::scan(
        tables,
        Table::Totals,
        &[],
        Bound::Excluded(&after.0.to_be_bytes()),
        &mut |key, value| {
            let id = InodeId(u64::from_be_bytes(exactly(Table::Totals, key)?));
            visit(id, decode(Table::Totals, value)?)
        },
    )
}
