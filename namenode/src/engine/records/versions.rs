//! The `Versions` table: the noncurrent versions and delete markers of each bucket, by key and then newest first.

use std::ops::Bound;

use doldam_proto::id::InodeId;
use doldam_proto::wire::Noncurrent;

use super::{BREAK, CONTINUE, exactly, scan, split};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

fn start_of(bucket: InodeId, key: &str) -> Vec<u8> {
    [&bucket.0.to_be_bytes(), key.as_bytes(), &[0]].concat()
}

/// Returns the key of a version's row.
pub(crate) fn row_of(at: &Noncurrent) -> Vec<u8> {
    [&start_of(InodeId(at.bucket_id), &at.key)[..], &(!at.order).to_be_bytes()].concat()
}

pub(crate) fn put(set: &mut WriteSet<'_>, at: &Noncurrent, inode: InodeId) {
    set.put(Table::Versions, &row_of(at), inode.0.to_be_bytes().to_vec());
}

pub(crate) fn delete(set: &mut WriteSet<'_>, at: &Noncurrent) {
    set.delete(Table::Versions, &row_of(at));
}

fn first(
    tables: &dyn Tables,
    prefix: &[u8],
    from: Bound<&[u8]>,
    max: usize,
) -> Result<Vec<InodeId>, StoreError> {
    let mut found = Vec::new();
    scan(tables, Table::Versions, prefix, from, &mut |_, value| {
        found.push(InodeId(u64::from_be_bytes(exactly(Table::Versions, value)?)));
        if found.len() >= max { BREAK } else { CONTINUE }
    })?;
    Ok(found)
}

/// Returns the newest `max` versions of `key` whose order is below `below`.
pub(crate) fn of_key(
    tables: &dyn Tables,
    bucket: InodeId,
    key: &str,
    below: u64,
    max: usize,
) -> Result<Vec<InodeId>, StoreError> {
    let prefix = start_of(bucket, key);
    let after = [&prefix[..], &(!below).to_be_bytes()].concat();
    first(tables, &prefix, Bound::Excluded(&after), max)
}

/// Returns the newest version of the first key that is at least `from`.
pub(crate) fn first_from(
    tables: &dyn Tables,
    bucket: InodeId,
    from: &str,
) -> Result<Option<InodeId>, StoreError> {
    let prefix = bucket.0.to_be_bytes();
    Ok(first(tables, &prefix, Bound::Included(&start_of(bucket, from)), 1)?.pop())
}

/// Returns the `max` versions of its bucket that follow `after`.
pub(crate) fn following(
    tables: &dyn Tables,
    after: &Noncurrent,
    max: usize,
) -> Result<Vec<InodeId>, StoreError> {
    first(tables, &after.bucket_id.to_be_bytes(), Bound::Excluded(&row_of(after)), max)
}

/// Returns the first bucket after `after` that has a version.
pub(crate) fn next_bucket(
    tables: &dyn Tables,
    after: InodeId,
) -> Result<Option<InodeId>, StoreError> {
    let (mut found, from) = (None, (after.0 + 1).to_be_bytes());
    scan(tables, Table::Versions, &[], Bound::Included(&from), &mut |key, _| {
        found = Some(InodeId(u64::from_be_bytes(split(Table::Versions, key)?.0)));
        BREAK
    })?;
    Ok(found)
}
