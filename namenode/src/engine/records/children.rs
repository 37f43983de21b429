//! The `Children` table: directory entries. It maps a parent inode and a name to the inode of a visible file or a
//! directory.
//!
//! The layout is documented in [`names`](super::names).

use doldam_proto::id::InodeId;

use super::{Flow, names};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

/// The start of the names of noncurrent [versions](crate::engine::namespace::versions). No path can contain it.
pub(crate) const HIDDEN: char = '\u{1}';
/// Sorts after all hidden names, and before all others.
const AFTER_HIDDEN: &str = "\u{2}";

/// Returns where a scan of the names after `after` begins, so that it meets no hidden one.
pub(crate) fn shown_after(after: &str) -> &str {
    after.max(AFTER_HIDDEN)
}

/// Returns the inode of the entry `name` in the directory `parent`.
pub(crate) fn get(
    tables: &dyn Tables,
    parent: InodeId,
    name: &str,
) -> Result<Option<InodeId>, StoreError> {
    names::get(tables, Table::Children, parent, name)
}

/// Adds or replaces the entry `name` in the directory `parent`.
pub(crate) fn put(set: &mut WriteSet<'_>, parent: InodeId, name: &str, inode: InodeId) {
    names::put(set, Table::Children, parent, name, inode);
}

/// Removes the entry `name` from the directory `parent`.
pub(crate) fn delete(set: &mut WriteSet<'_>, parent: InodeId, name: &str) {
    names::delete(set, Table::Children, parent, name);
}

/// Decodes the parent directory's inode id in a key.
pub(crate) fn parent_of(key: &[u8]) -> Result<InodeId, StoreError> {
    super::split(Table::Children, key).map(|(parent, _)| InodeId(u64::from_be_bytes(parent)))
}

/// Visits the names in `parent` after `after` in byte order; an empty `after` starts at the first. It skips
/// hidden names.
pub(crate) fn scan(
    tables: &dyn Tables,
    parent: InodeId,
    after: &str,
    visit: &mut dyn FnMut(&str, InodeId) -> Flow,
) -> Result<(), StoreError> {
    names::scan(tables, Table::Children, parent, shown_after(after), visit)
}

/// Visits every entry of the table as (parent, name, inode).
pub(crate) fn scan_all(
    tables: &dyn Tables,
    visit: &mut dyn FnMut(InodeId, &str, InodeId) -> Flow,
) -> Result<(), StoreError> {
    names::scan_all(tables, Table::Children, visit)
}
