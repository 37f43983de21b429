//! The `Stripes` table: all state of erasure coding. The first byte of a key selects one of four kinds of record.
//!
//! | Key | Value |
//! |---|---|
//! | 0, stripe id (8 bytes) | `StripeRecord` |
//! | 1, stripe id (8 bytes) | nothing. It lists the stripes that are changing: all but those that stay sealed. |
//! | 2, inode id of a directory (8 bytes) | `ErasurePolicy` |
//! | 3 | nothing. It is present once the records and rules of feature level 11 are in use. |

use std::ops::Bound;

use bytes::Bytes;
use doldam_proto::id::InodeId;
use doldam_proto::wire::{ErasurePolicy, StripeRecord, StripeState};

use super::{BREAK, CONTINUE, Flow, damaged, decode, encode, exactly};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

const STRIPE: u8 = 0;
const CHANGING: u8 = 1;
const POLICY: u8 = 2;
/// The key that marks the first use of feature level 11.
const UPGRADED: &[u8] = &[3];

/// Whether the records and rules of feature level 11 are in use.
pub(crate) fn is_upgraded(tables: &dyn Tables) -> Result<bool, StoreError> {
    Ok(tables.get(Table::Stripes, UPGRADED)?.is_some())
}

pub(crate) fn upgrade(set: &mut WriteSet<'_>) {
    set.put(Table::Stripes, UPGRADED, Bytes::new());
}

fn key(kind: u8, id: InodeId) -> [u8; 9] {
    let mut key = [kind; 9];
    key[1..].copy_from_slice(&id.0.to_be_bytes());
    key
}

fn scan(
    tables: &dyn Tables,
    kind: u8,
    after: InodeId,
    visit: &mut dyn FnMut(InodeId, &[u8]) -> Flow,
) -> Result<(), StoreError> {
    let from = key(kind, after);
    super::scan(tables, Table::Stripes, &[kind], Bound::Excluded(&from), &mut |id, value| {
        visit(InodeId(u64::from_be_bytes(exactly(Table::Stripes, id)?)), value)
    })
}

/// Whether the conversion planner has work to do on a stripe.
pub(crate) fn is_changing(record: &StripeRecord) -> bool {
    record.state() != StripeState::Sealed || record.must_dissolve
}

pub(crate) fn get(tables: &dyn Tables, id: InodeId) -> Result<Option<StripeRecord>, StoreError> {
    let value = tables.get(Table::Stripes, &key(STRIPE, id))?;
    value.map(|value| decode(Table::Stripes, value)).transpose()
}

/// Returns a stripe that a block refers to. Its absence is reported as damage.
pub(crate) fn require(tables: &dyn Tables, id: InodeId) -> Result<StripeRecord, StoreError> {
    get(tables, id)?.ok_or_else(|| damaged(Table::Stripes, format!("stripe {id} is missing")))
}

/// Stores a stripe, or removes it.
pub(crate) fn put(set: &mut WriteSet<'_>, id: InodeId, record: Option<&StripeRecord>) {
    match record {
        Some(record) => set.put(Table::Stripes, &key(STRIPE, id), encode(record)),
        None => set.delete(Table::Stripes, &key(STRIPE, id)),
    }
    if record.is_some_and(is_changing) {
        set.put(Table::Stripes, &key(CHANGING, id), Bytes::new());
    } else {
        set.delete(Table::Stripes, &key(CHANGING, id));
    }
}

/// Visits every stripe in order of ids.
pub(crate) fn scan_all(
    tables: &dyn Tables,
    visit: &mut dyn FnMut(InodeId, StripeRecord) -> Flow,
) -> Result<(), StoreError> {
    scan(tables, STRIPE, InodeId(0), &mut |id, value| visit(id, decode(Table::Stripes, value)?))
}

/// Returns the first `max` changing stripes with ids above `after`.
pub(crate) fn changing(
    tables: &dyn Tables,
    after: InodeId,
    max: usize,
) -> Result<Vec<InodeId>, StoreError> {
    let mut found = Vec::new();
    scan(tables, CHANGING, after, &mut |id, _| {
        found.push(id);
        if found.len() == max { BREAK } else { CONTINUE }
    })?;
    Ok(found)
}

/// Returns a directory's own policy.
pub(crate) fn policy(
    tables: &dyn Tables,
    directory: InodeId,
) -> Result<Option<ErasurePolicy>, StoreError> {
    let value = tables.get(Table::Stripes, &key(POLICY, directory))?;
    value.map(|value| decode(Table::Stripes, value)).transpose()
}

/// Stores a directory's policy, or removes it.
pub(crate) fn put_policy(set: &mut WriteSet<'_>, id: InodeId, policy: Option<&ErasurePolicy>) {
    match policy {
        Some(policy) => set.put(Table::Stripes, &key(POLICY, id), encode(policy)),
        None => set.delete(Table::Stripes, &key(POLICY, id)),
    }
}

/// Returns the directories whose policies `set` changes.
pub(crate) fn changed_policies(set: &WriteSet<'_>) -> Result<Vec<InodeId>, StoreError> {
    let changes = set.changes().range(Table::Stripes, Bound::Unbounded);
    changes.filter_map(|(key, _)| key.strip_prefix(&[POLICY])).map(super::inodes::id_of).collect()
}

/// Returns the first `max` policies of the directories with ids above `after`.
pub(crate) fn policies(
    tables: &dyn Tables,
    after: InodeId,
    max: usize,
) -> Result<Vec<(InodeId, ErasurePolicy)>, StoreError> {
    let mut found = Vec::new();
    scan(tables, POLICY, after, &mut |id, value| {
        found.push((id, decode(Table::Stripes, value)?));
        if found.len() == max { BREAK } else { CONTINUE }
    })?;
    Ok(found)
}

/// Whether the table has no record.
pub(crate) fn is_empty(tables: &dyn Tables) -> Result<bool, StoreError> {
    let mut is_empty = true;
    super::scan(tables, Table::Stripes, &[], Bound::Unbounded, &mut |_, _| {
        is_empty = false;
        BREAK
    })?;
    Ok(is_empty)
}
