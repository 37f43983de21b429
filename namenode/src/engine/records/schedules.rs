//! The snapshot schedules, in the `Meta` table.
//!
//! Key: `schedule/` and the directory's inode id (8 bytes). Value: `ScheduleRecord`.

use std::ops::Bound;

use doldam_proto::id::InodeId;
use doldam_proto::wire::ScheduleRecord;

use super::{BREAK, CONTINUE, decode, encode, inodes, scan};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

const PREFIX: &[u8] = b"schedule/";
/// The most schedules that one read returns.
const PAGE: usize = 32;

fn key(directory: InodeId) -> Vec<u8> {
    [PREFIX, &directory.0.to_be_bytes()].concat()
}

pub(crate) fn get(tables: &dyn Tables, id: InodeId) -> Result<Option<ScheduleRecord>, StoreError> {
    tables.get(Table::Meta, &key(id))?.map(|value| decode(Table::Meta, value)).transpose()
}

pub(crate) fn put(set: &mut WriteSet<'_>, id: InodeId, schedule: &ScheduleRecord) {
    set.put(Table::Meta, &key(id), encode(schedule));
}

/// Removes a directory's schedule, if it has one.
pub(crate) fn delete(set: &mut WriteSet<'_>, id: InodeId) -> Result<(), StoreError> {
    if set.get(Table::Meta, &key(id))?.is_some() {
        set.delete(Table::Meta, &key(id));
    }
    Ok(())
}

/// Returns the next page of schedules, after that of the directory `after`.
pub(crate) fn after(
    tables: &dyn Tables,
    after: InodeId,
) -> Result<Vec<(InodeId, ScheduleRecord)>, StoreError> {
    let mut found = Vec::new();
    scan(tables, Table::Meta, PREFIX, Bound::Excluded(&key(after)), &mut |id, value| {
        found.push((inodes::id_of(id)?, decode(Table::Meta, value)?));
        if found.len() == PAGE { BREAK } else { CONTINUE }
    })?;
    Ok(found)
}
