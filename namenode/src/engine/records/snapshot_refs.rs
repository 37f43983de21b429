//! The `SnapshotRefs` table: the references from snapshots to inodes that were moved, renamed or unlinked.
//!
//! Key: inode id (8 bytes). Value: `KeptRecord`. Most inodes have no entry.

use std::ops::Bound;

use doldam_proto::id::InodeId;
use doldam_proto::wire::KeptRecord;

use super::{Flow, decode, encode, exactly};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

/// Returns an inode's snapshot references, or an empty record if it has none.
pub(crate) fn get(tables: &dyn Tables, id: InodeId) -> Result<KeptRecord, StoreError> {
    let value = tables.get(Table::SnapshotRefs, &id.0.to_be_bytes())?;
    value.map_or(Ok(KeptRecord::default()), |value| decode(Table::SnapshotRefs, value))
}

/// Stores an inode's snapshot references, or removes the entry if the record is empty.
pub(crate) fn put(set: &mut WriteSet<'_>, id: InodeId, record: &KeptRecord) {
    if *record == KeptRecord::default() {
        set.delete(Table::SnapshotRefs, &id.0.to_be_bytes());
    } else {
        set.put(Table::SnapshotRefs, &id.0.to_be_bytes(), encode(record));
    }
}

/// Visits the snapshot references of every inode that has any.
pub(crate) fn scan_all(
    tables: &dyn Tables,
    visit: &mut dyn FnMut(InodeId, KeptRecord) -> Flow,
) -> Result<(), StoreError> {
    scan_from(tables, InodeId(0), visit)
}

/// Like [`scan_all`], but starts at the inode id `first`.
pub(crate) fn scan_from(
    tables: &dyn Tables,
    first: InodeId,
    visit: &mut dyn FnMut(InodeId, KeptRecord) -> Flow,
) -> Result<(), StoreError> {
    let first = first.0.to_be_bytes();
    super::scan(tables, Table::SnapshotRefs, &[], Bound::Included(&first), &mut |key, value| {
        let id = InodeId(u64::from_be_bytes(exactly(Table::SnapshotRefs, key)?));
        visit(id, decode(Table::SnapshotRefs, value)?)
    })
}
