//! The `Xattrs` table: extended attributes of files and directories.
//!
//! Key: inode id (8 bytes), then the attribute's name. So an inode's attributes are adjacent, in byte order of their
//! names. Value: the attribute's raw value.

use std::ops::Bound;

use bytes::Bytes;
use doldam_proto::id::InodeId;

use super::{BREAK, Flow, damaged, split};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

fn key(inode: InodeId, name: &str) -> Vec<u8> {
    [&inode.0.to_be_bytes()[..], name.as_bytes()].concat()
}

/// Returns the value of an attribute.
pub(crate) fn get(
    tables: &dyn Tables,
    inode: InodeId,
    name: &str,
) -> Result<Option<Bytes>, StoreError> {
    tables.get(Table::Xattrs, &key(inode, name))
}

/// Sets an attribute.
pub(crate) fn put(set: &mut WriteSet<'_>, inode: InodeId, name: &str, value: Bytes) {
    set.put(Table::Xattrs, &key(inode, name), value);
}

/// Removes an attribute.
pub(crate) fn delete(set: &mut WriteSet<'_>, inode: InodeId, name: &str) {
    set.delete(Table::Xattrs, &key(inode, name));
}

/// Visits the attributes of `inode` in byte order of their names.
pub(crate) fn scan(
    tables: &dyn Tables,
    inode: InodeId,
    visit: &mut dyn FnMut(&str, &[u8]) -> Flow,
) -> Result<(), StoreError> {
    let prefix = inode.0.to_be_bytes();
    super::scan(tables, Table::Xattrs, &prefix, Bound::Included(&prefix), &mut |name, value| {
        visit(decode_name(name)?, value)
    })
}

/// Returns the inode and the name of the first attribute at or after `name` of `inode`.
pub(crate) fn first_from(
    tables: &dyn Tables,
    inode: InodeId,
    name: &str,
) -> Result<Option<(InodeId, String)>, StoreError> {
    let from = key(inode, name);
    let mut first = None;
    super::scan(tables, Table::Xattrs, &[], Bound::Included(from.as_slice()), &mut |key, _| {
        let (inode, name) = split(Table::Xattrs, key)?;
        first = Some((InodeId(u64::from_be_bytes(inode)), decode_name(name)?.to_owned()));
        BREAK
    })?;
    Ok(first)
}

/// Visits every attribute of every inode.
pub(crate) fn scan_all(
    tables: &dyn Tables,
    visit: &mut dyn FnMut(InodeId, &str) -> Flow,
) -> Result<(), StoreError> {
    super::scan(tables, Table::Xattrs, &[], Bound::Unbounded, &mut |key, _| {
        let (inode, name) = split(Table::Xattrs, key)?;
        visit(InodeId(u64::from_be_bytes(inode)), decode_name(name)?)
    })
}

fn decode_name(name: &[u8]) -> Result<&str, StoreError> {
    std::str::from_utf8(name).map_err(|_| damaged(Table::Xattrs, "a name is not valid UTF-8"))
}
