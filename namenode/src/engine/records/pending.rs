//! The `Pending` table: path reservations. It maps a parent inode and a name to the unfinished write that will appear
//! there.
//!
//! A shared write, which allows other writers of its path, is stored under a special [`key`] that no file name can
//! equal. So are multipart uploads, their parts, and patches.
//!
//! The layout is documented in [`names`](super::names).

use std::borrow::Cow;

use doldam_proto::id::InodeId;
use doldam_proto::wire::PendingWrite;
use doldam_proto::wire::pending_object::Kind;

use super::{Flow, names};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

/// The start of the names of multipart uploads.
pub(crate) const UPLOADS: &str = "\u{1}";

/// The start of the names of those in the [index](super::upload_keys). They follow the others.
pub(crate) const INDEXED_UPLOADS: &str = "\u{1}~";

/// Returns the name under which the write `inode` of the file `name` is stored in this table.
pub(crate) fn key<'n>(name: &'n str, write: &PendingWrite, inode: InodeId) -> Cow<'n, str> {
    if let Some(patched) = &write.patched {
        return format!("\0patch {}", patched.inode_id).into();
    }
    match write.object.as_ref().and_then(|object| object.kind.as_ref()) {
        Some(Kind::Upload(upload)) if upload.bucket_id != 0 => {
            format!("{INDEXED_UPLOADS}{:016x}", inode.0).into()
        }
        Some(Kind::Upload(_)) => format!("{UPLOADS}{:016x}", inode.0).into(),
        Some(Kind::Part(part)) if part.tag.is_some() => {
            part_key(part.upload_inode, part.number).into()
        }
        Some(Kind::Part(_) | Kind::Object(_)) | None if write.shared => {
            format!("\0{}", inode.0).into()
        }
        Some(Kind::Part(_) | Kind::Object(_)) | None => name.into(),
    }
}

/// Returns the name of a finished part. The parts of one multipart upload are adjacent, in order.
pub(crate) fn part_key(upload: u64, number: u32) -> String {
    format!("\u{2}{upload:016x}{number:05}")
}

/// Returns the write that has reserved `name` in the directory `parent`.
pub(crate) fn get(
    tables: &dyn Tables,
    parent: InodeId,
    name: &str,
) -> Result<Option<InodeId>, StoreError> {
    names::get(tables, Table::Pending, parent, name)
}

/// Reserves `name` in the directory `parent` for the write `inode`.
pub(crate) fn put(set: &mut WriteSet<'_>, parent: InodeId, name: &str, inode: InodeId) {
    names::put(set, Table::Pending, parent, name, inode);
}

/// Removes the reservation of `name` in the directory `parent`.
pub(crate) fn delete(set: &mut WriteSet<'_>, parent: InodeId, name: &str) {
    names::delete(set, Table::Pending, parent, name);
}

/// Visits the names in `parent` after `after` in byte order; an empty `after` starts at the first.
pub(crate) fn scan(
    tables: &dyn Tables,
    parent: InodeId,
    after: &str,
    visit: &mut dyn FnMut(&str, InodeId) -> Flow,
) -> Result<(), StoreError> {
    names::scan(tables, Table::Pending, parent, after, visit)
}

/// Visits every entry of the table as (parent, name, inode).
pub(crate) fn scan_all(
    tables: &dyn Tables,
    visit: &mut dyn FnMut(InodeId, &str, InodeId) -> Flow,
) -> Result<(), StoreError> {
    names::scan_all(tables, Table::Pending, visit)
}
