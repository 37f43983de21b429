//! The `Snapshots` table: the snapshots of each directory, by name.
//!
//! Key: the directory's inode id (8 bytes), then the name. Value: `SnapshotRecord`. Snapshot ids increase across all
//! directories, and are never reused.

use std::ops::{Bound, RangeInclusive};

use doldam_proto::id::InodeId;
use doldam_proto::wire::SnapshotRecord;

use super::names::NameKey;
use super::{BREAK, CONTINUE, Flow, damaged, decode, encode, split};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

/// Returns the snapshot `name` of a directory.
pub(crate) fn get(
    tables: &dyn Tables,
    directory: InodeId,
    name: &str,
) -> Result<Option<SnapshotRecord>, StoreError> {
    let value = tables.get(Table::Snapshots, NameKey::new(directory, name).as_slice())?;
    value.map(|value| decode(Table::Snapshots, value)).transpose()
}

/// Stores the record of the snapshot `name` of a directory.
pub(crate) fn put(set: &mut WriteSet<'_>, directory: InodeId, name: &str, record: &SnapshotRecord) {
    set.put(Table::Snapshots, NameKey::new(directory, name).as_slice(), encode(record));
}

/// Removes a snapshot.
pub(crate) fn delete(set: &mut WriteSet<'_>, directory: InodeId, name: &str) {
    set.delete(Table::Snapshots, NameKey::new(directory, name).as_slice());
}

/// Visits the snapshots of a directory after the name `after`, in byte order of names.
pub(crate) fn scan(
    tables: &dyn Tables,
    directory: InodeId,
    after: &str,
    visit: &mut dyn FnMut(&str, SnapshotRecord) -> Flow,
) -> Result<(), StoreError> {
    let prefix = directory.0.to_be_bytes();
    let from = NameKey::new(directory, after);
    let from = Bound::Excluded(from.as_slice());
    super::scan(tables, Table::Snapshots, &prefix, from, &mut |name, value| {
        let name = std::str::from_utf8(name);
        let name = name.map_err(|_| damaged(Table::Snapshots, "a name is not valid UTF-8"))?;
        visit(name, decode(Table::Snapshots, value)?)
    })
}

/// Returns the id of a directory's newest snapshot within `ids`, or 0 if there is none.
pub(crate) fn newest(
    tables: &dyn Tables,
    directory: InodeId,
    ids: &RangeInclusive<u64>,
) -> Result<u64, StoreError> {
    let mut newest = 0;
    if !ids.is_empty() {
        scan(tables, directory, "", &mut |_, record| {
            if ids.contains(&record.id) {
                newest = newest.max(record.id);
            }
            CONTINUE
        })?;
    }
    Ok(newest)
}

/// Returns the first directory after `after` that has snapshots.
pub(crate) fn next_directory(
    tables: &dyn Tables,
    after: InodeId,
) -> Result<Option<InodeId>, StoreError> {
    let (from, mut found) = (after.0.saturating_add(1).to_be_bytes(), None);
    super::scan(tables, Table::Snapshots, &[], Bound::Included(&from), &mut |key, _| {
        found = Some(InodeId(u64::from_be_bytes(split(Table::Snapshots, key)?.0)));
        BREAK
    })?;
    Ok(found)
}
