//! The records of held files in the `Meta` table.
//!
//! - `hold/` and a [`key`]: a `FileHold`.
//! - `parked/` and an inode id (8 bytes): no value. The unlinked file has left the garbage queue because it is held.

use std::ops::Bound;

use bytes::Bytes;
use doldam_proto::id::InodeId;
use doldam_proto::wire::FileHold;

use super::{BREAK, CONTINUE, decode, encode, exactly};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

const HOLD: &[u8] = b"hold/";
const PARKED: &[u8] = b"parked/";

/// Identifies a hold: the inode id (8 bytes), whether the user is authenticated (1 byte), and the user.
pub(crate) fn key(hold: &FileHold) -> Vec<u8> {
    let mut key = hold.inode_id.to_be_bytes().to_vec();
    key.push(hold.authenticated.into());
    key.extend_from_slice(hold.user.as_bytes());
    key
}

pub(crate) fn put(set: &mut WriteSet<'_>, hold: &FileHold) {
    set.put(Table::Meta, &[HOLD, key(hold).as_slice()].concat(), encode(hold));
}

pub(crate) fn delete(set: &mut WriteSet<'_>, hold: &FileHold) {
    set.delete(Table::Meta, &[HOLD, key(hold).as_slice()].concat());
}

/// Returns all holds. The leader bounds their number.
pub(crate) fn all(tables: &dyn Tables) -> Result<Vec<FileHold>, StoreError> {
    let mut found = Vec::new();
    super::scan(tables, Table::Meta, HOLD, Bound::Excluded(HOLD), &mut |_, value| {
        found.push(decode::<FileHold>(Table::Meta, value)?);
        CONTINUE
    })?;
    Ok(found)
}

/// Whether any file is held.
pub(crate) fn any(tables: &dyn Tables) -> Result<bool, StoreError> {
    has_prefix(tables, HOLD)
}

pub(crate) fn is_held(tables: &dyn Tables, file: InodeId) -> Result<bool, StoreError> {
    has_prefix(tables, &of_file(HOLD, file))
}

pub(crate) fn is_parked(tables: &dyn Tables, file: InodeId) -> Result<bool, StoreError> {
    Ok(tables.get(Table::Meta, &of_file(PARKED, file))?.is_some())
}

pub(crate) fn park(set: &mut WriteSet<'_>, file: InodeId) {
    set.put(Table::Meta, &of_file(PARKED, file), Bytes::new());
}

pub(crate) fn unpark(set: &mut WriteSet<'_>, file: InodeId) {
    set.delete(Table::Meta, &of_file(PARKED, file));
}

/// Returns all parked files.
pub(crate) fn parked(tables: &dyn Tables) -> Result<Vec<InodeId>, StoreError> {
    let mut found = Vec::new();
    super::scan(tables, Table::Meta, PARKED, Bound::Excluded(PARKED), &mut |id, _| {
        found.push(InodeId(u64::from_be_bytes(exactly(Table::Meta, id)?)));
        CONTINUE
    })?;
    Ok(found)
}

fn of_file(prefix: &[u8], file: InodeId) -> Vec<u8> {
    [prefix, file.0.to_be_bytes().as_slice()].concat()
}

fn has_prefix(tables: &dyn Tables, prefix: &[u8]) -> Result<bool, StoreError> {
    let mut is_found = false;
    super::scan(tables, Table::Meta, prefix, Bound::Excluded(prefix), &mut |_, _| {
        is_found = true;
        BREAK
    })?;
    Ok(is_found)
}
