//! `Inodes`: every file, directory and unfinished write.
//!
//! Key: inode id (8 bytes). Value: `InodeRecord`. `parent_id` 0 marks what is unlinked and waits in
//! `Garbage`; only the root directory has it by nature.

use std::ops::Bound;

use doldam_proto::id::InodeId;
use doldam_proto::wire::InodeRecord;

use super::{Flow, damaged, decode, encode, exactly, multi_get};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

/// The inode.
pub(crate) fn get(tables: &dyn Tables, id: InodeId) -> Result<Option<InodeRecord>, StoreError> {
    let value = tables.get(Table::Inodes, &id.0.to_be_bytes())?;
    value.map(|value| decode(Table::Inodes, value)).transpose()
}

/// The inode that another record refers to.
pub(crate) fn require(tables: &dyn Tables, id: InodeId) -> Result<InodeRecord, StoreError> {
    get(tables, id)?.ok_or_else(|| missing(id))
}

/// Many that other records refer to, in the order of `ids`.
pub(crate) fn require_all(
    tables: &dyn Tables,
    ids: &[InodeId],
) -> Result<Vec<InodeRecord>, StoreError> {
    let values = multi_get::get_all(tables, Table::Inodes, ids)?.into_iter().zip(ids);
    let decoded = values.map(|(value, id)| decode_value(value.ok_or_else(|| missing(*id))?));
    decoded.collect()
}

fn missing(id: InodeId) -> StoreError {
    damaged(Table::Inodes, format!("inode {id} is missing"))
}

/// Sets the inode.
pub(crate) fn put(set: &mut WriteSet<'_>, id: InodeId, record: &InodeRecord) {
    set.put(Table::Inodes, &id.0.to_be_bytes(), encode(record));
}

/// Removes the inode.
pub(crate) fn delete(set: &mut WriteSet<'_>, id: InodeId) {
    set.delete(Table::Inodes, &id.0.to_be_bytes());
}

/// The inode that a key here, or a value elsewhere, names.
pub(crate) fn id_of(bytes: &[u8]) -> Result<InodeId, StoreError> {
    exactly(Table::Inodes, bytes).map(|bytes| InodeId(u64::from_be_bytes(bytes)))
}

/// A record as it is stored.
pub(crate) fn decode_value(value: bytes::Bytes) -> Result<InodeRecord, StoreError> {
    decode(Table::Inodes, value)
}

/// The inodes that `set` changes, in order of ids, as they are then; `None` if they are gone.
pub(crate) fn changed(
    set: &WriteSet<'_>,
) -> Result<Vec<(InodeId, Option<InodeRecord>)>, StoreError> {
    let changes = set.changes().range(Table::Inodes, Bound::Unbounded);
    let decoded = changes.map(|(key, change)| {
        let id = InodeId(u64::from_be_bytes(exactly(Table::Inodes, key)?));
        let record =
            change.value().map(|value| decode(Table::Inodes, value.clone())).transpose()?;
        Ok((id, record))
    });
    decoded.collect()
}

/// Visits every inode in order of ids.
pub(crate) fn scan_all(
    tables: &dyn Tables,
    visit: &mut dyn FnMut(InodeId, InodeRecord) -> Flow,
) -> Result<(), StoreError> {
    scan_after(tables, InodeId(0), visit)
}

/// Visits the inodes after `after`, in order of ids.
pub(crate) fn scan_after(
    tables: &dyn Tables,
    after: InodeId,
    visit: &mut dyn FnMut(InodeId, InodeRecord) -> Flow,
) -> Result<(), StoreError> {
    let from = after.0.to_be_bytes();
    super::scan(tables, Table::Inodes, &[], Bound::Excluded(&from), &mut |key, value| {
        let id = InodeId(u64::from_be_bytes(exactly(Table::Inodes, key)?));
        visit(id, decode(Table::Inodes, bytes::Bytes::copy_from_slice(value))?)
    })
}
