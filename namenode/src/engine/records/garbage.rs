//! The `Garbage` table: the queue of unlinked inodes whose blocks, children or own record are not collected yet.
//!
//! Key: queue position (8 bytes). The counters in `Meta` hold the queue's head and tail. Value: `GarbageRecord`.
//!
//! The head is stored, and each entry records its progress, because a scan from the start would have to skip everything
//! collected since the last checkpoint, in every batch.

use std::ops::Bound;

use doldam_proto::wire::GarbageRecord;

use super::{Flow, decode, encode, exactly};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

/// Returns the queue entry at `position`.
pub(crate) fn get(tables: &dyn Tables, position: u64) -> Result<Option<GarbageRecord>, StoreError> {
    let value = tables.get(Table::Garbage, &position.to_be_bytes())?;
    value.map(|value| decode(Table::Garbage, value)).transpose()
}

/// Sets the entry at `position`.
pub(crate) fn put(set: &mut WriteSet<'_>, position: u64, record: &GarbageRecord) {
    set.put(Table::Garbage, &position.to_be_bytes(), encode(record));
}

/// Removes the entry at `position`.
pub(crate) fn delete(set: &mut WriteSet<'_>, position: u64) {
    set.delete(Table::Garbage, &position.to_be_bytes());
}

/// Visits every entry in queue order.
pub(crate) fn scan_all(
    tables: &dyn Tables,
    visit: &mut dyn FnMut(u64, GarbageRecord) -> Flow,
) -> Result<(), StoreError> {
    super::scan(tables, Table::Garbage, &[], Bound::Unbounded, &mut |key, value| {
        let position = u64::from_be_bytes(exactly(Table::Garbage, key)?);
        visit(position, decode(Table::Garbage, value)?)
    })
}
