//! The layout that the `Children` and `Pending` tables share: both map a parent inode and a name to an inode.
//!
//! Key: parent inode id (8 bytes), then the name (1 to 255 bytes of UTF-8). So a directory's entries are adjacent, in
//! byte order of their names. Value: inode id (8 bytes).

use std::ops::Bound;

use doldam_proto::id::InodeId;
use doldam_proto::limits::NAME_BYTES_MAX;

use super::{Flow, damaged, exactly, scan as scan_records};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

const PARENT_BYTES: usize = size_of::<u64>();

/// A key stored inline. Path resolution builds one for each component, so this avoids an allocation.
pub(crate) struct NameKey {
    bytes: [u8; PARENT_BYTES + NAME_BYTES_MAX],
    length: usize,
}

impl NameKey {
    /// Builds the key of `name` in the directory `parent`.
    ///
    /// # Panics
    /// If `name` exceeds the maximum name length. Names must come from an `FsPath` or be checked by the caller.
    pub(crate) fn new(parent: InodeId, name: &str) -> Self {
        assert!(name.len() <= NAME_BYTES_MAX, "a name has at most {NAME_BYTES_MAX} bytes");
        let length = PARENT_BYTES + name.len();
        let mut bytes = [0; PARENT_BYTES + NAME_BYTES_MAX];
        bytes[..PARENT_BYTES].copy_from_slice(&parent.0.to_be_bytes());
        bytes[PARENT_BYTES..length].copy_from_slice(name.as_bytes());
        Self { bytes, length }
    }

    pub(crate) fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

pub(super) fn get(
    tables: &dyn Tables,
    table: Table,
    parent: InodeId,
    name: &str,
) -> Result<Option<InodeId>, StoreError> {
    let value = tables.get(table, NameKey::new(parent, name).as_slice())?;
    value.map(|value| decode_inode(table, &value)).transpose()
}

pub(super) fn put(
    set: &mut WriteSet<'_>,
    table: Table,
    parent: InodeId,
    name: &str,
    inode: InodeId,
) {
    let value = inode.0.to_be_bytes().to_vec();
    set.put(table, NameKey::new(parent, name).as_slice(), value);
}

pub(super) fn delete(set: &mut WriteSet<'_>, table: Table, parent: InodeId, name: &str) {
    set.delete(table, NameKey::new(parent, name).as_slice());
}

/// Visits the names in `parent` after `after` in byte order; an empty `after` starts at the first.
pub(super) fn scan(
    tables: &dyn Tables,
    table: Table,
    parent: InodeId,
    after: &str,
    visit: &mut dyn FnMut(&str, InodeId) -> Flow,
) -> Result<(), StoreError> {
    let prefix = parent.0.to_be_bytes();
    let from = NameKey::new(parent, after);
    scan_records(tables, table, &prefix, Bound::Excluded(from.as_slice()), &mut |name, value| {
        visit(decode_name(table, name)?, decode_inode(table, value)?)
    })
}

/// Visits every entry of the table.
pub(super) fn scan_all(
    tables: &dyn Tables,
    table: Table,
    visit: &mut dyn FnMut(InodeId, &str, InodeId) -> Flow,
) -> Result<(), StoreError> {
    scan_records(tables, table, &[], Bound::Unbounded, &mut |key, value| {
        let (parent, name) = super::split(table, key)?;
        let name = decode_name(table, name)?;
        visit(InodeId(u64::from_be_bytes(parent)), name, decode_inode(table, value)?)
    })
}

/// Decodes a name. One with an invalid length is reported as damage, because callers may build a key from it.
fn decode_name(table: Table, name: &[u8]) -> Result<&str, StoreError> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        let what = format!("a name has {} bytes, not 1 to {NAME_BYTES_MAX}", name.len());
        return Err(damaged(table, what));
    }
    std::str::from_utf8(name).map_err(|_| damaged(table, "a name is not valid UTF-8"))
}

fn decode_inode(table: Table, value: &[u8]) -> Result<InodeId, StoreError> {
    exactly(table, value).map(|bytes| InodeId(u64::from_be_bytes(bytes)))
}
