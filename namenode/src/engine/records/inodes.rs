//! The `Inodes` table: every file, directory and unfinished write.
//!
//! Key: inode id (8 bytes). Value: `InodeRecord`. Except for the root directory, a `parent_id` of 0 marks an unlinked
//! inode that awaits garbage collection.

mod decoded;

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use doldam_proto::id::InodeId;
use doldam_proto::wire::InodeRecord;
use prost::Message;

use super::{Flow, damaged, decode, encode, exactly, multi_get, undecodable};
use crate::engine::tables::{Changes, StoreError, Table, Tables, WriteSet};

/// Returns the record of the inode `id`, if it exists.
pub(crate) fn get(tables: &dyn Tables, id: InodeId) -> Result<Option<InodeRecord>, StoreError> {
    let value = tables.get(Table::Inodes, &id.0.to_be_bytes())?;
    value.map(|value| decode_of(id, &value)).transpose()
}

/// Like [`get`], and faster for a record that is read often and not changed.
pub(crate) fn get_shared(
    tables: &dyn Tables,
    id: InodeId,
) -> Result<Option<Arc<InodeRecord>>, StoreError> {
    let value = tables.get(Table::Inodes, &id.0.to_be_bytes())?;
    value.map(|value| decode_shared(id, &value)).transpose()
}

/// Decodes the `value` of the inode `id`, which is likely to be read again.
pub(crate) fn decode_shared(id: InodeId, value: &Bytes) -> Result<Arc<InodeRecord>, StoreError> {
    if let Some(known) = decoded::find(id, value) {
        return Ok(known);
    }
    let record = Arc::new(decode(Table::Inodes, value)?);
    decoded::remember(id, value, &record);
    Ok(record)
}

fn decode_of(id: InodeId, value: &[u8]) -> Result<InodeRecord, StoreError> {
    match decoded::find(id, value) {
        Some(record) => Ok(InodeRecord::clone(&record)),
        None => decode(Table::Inodes, value),
    }
}

/// Returns the record of the inode `id`, if it exists once `changes` are applied to `tables`.
pub(crate) fn get_after(
    tables: &dyn Tables,
    changes: &Changes,
    id: InodeId,
) -> Result<Option<InodeRecord>, StoreError> {
    match changes.get(Table::Inodes, &id.0.to_be_bytes()) {
        Some(change) => change.value().map(|value| decode_of(id, value)).transpose(),
        None => get(tables, id),
    }
}

/// Returns an inode that must exist because another record refers to it. Its absence is reported as damage.
pub(crate) fn require(tables: &dyn Tables, id: InodeId) -> Result<InodeRecord, StoreError> {
    get(tables, id)?.ok_or_else(|| missing(id))
}

/// Like [`require`], with [`get_shared`].
pub(crate) fn require_shared(
    tables: &dyn Tables,
    id: InodeId,
) -> Result<Arc<InodeRecord>, StoreError> {
    get_shared(tables, id)?.ok_or_else(|| missing(id))
}

/// Returns several inodes that must exist, in the order of `ids`.
pub(crate) fn require_all(
    tables: &dyn Tables,
    ids: &[InodeId],
) -> Result<Vec<InodeRecord>, StoreError> {
    let mut records = Vec::with_capacity(ids.len());
    visit_all(tables, ids, |record| {
        records.push(std::mem::take(record));
        Ok(())
    })?;
    Ok(records)
}

/// Like [`require_all`], but passes each record to `visit`, which may read `tables`. The next record reuses its memory.
pub(crate) fn visit_all(
    tables: &dyn Tables,
    ids: &[InodeId],
    mut visit: impl FnMut(&mut InodeRecord) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut record = InodeRecord::default();
    for (value, id) in multi_get::get_all(tables, Table::Inodes, ids)?.iter().zip(ids) {
        record.clear();
        let value = value.ok_or_else(|| missing(*id))?;
        record.merge(value).map_err(|error| undecodable(Table::Inodes, &error))?;
        visit(&mut record)?;
    }
    Ok(())
}

fn missing(id: InodeId) -> StoreError {
    damaged(Table::Inodes, format!("inode {id} is missing"))
}

/// Stores the record of the inode `id`.
pub(crate) fn put(set: &mut WriteSet<'_>, id: InodeId, record: &InodeRecord) {
    set.put(Table::Inodes, &id.0.to_be_bytes(), encode(record));
}

/// Removes the inode.
pub(crate) fn delete(set: &mut WriteSet<'_>, id: InodeId) {
    set.delete(Table::Inodes, &id.0.to_be_bytes());
}

/// Decodes an inode id from a key of this table or a value of another.
pub(crate) fn id_of(bytes: &[u8]) -> Result<InodeId, StoreError> {
    exactly(Table::Inodes, bytes).map(|bytes| InodeId(u64::from_be_bytes(bytes)))
}

/// Decodes a stored inode record.
pub(crate) fn decode_value(value: Bytes) -> Result<InodeRecord, StoreError> {
    decode(Table::Inodes, value)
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
        visit(id, decode(Table::Inodes, value)?)
    })
}
