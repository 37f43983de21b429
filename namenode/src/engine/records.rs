//! Typed access to the metadata tables, with one module per table.
//!
//! | table | file | key | value |
//! |---|---|---|---|
//! | `Meta` | [`meta`], [`security`], [`tokens`], [`authenticators`], [`owners`], [`upload_keys`] | name | see there |
//! | `Inodes` | [`inodes`] | inode u64 | `InodeRecord` |
//! | `Children` | [`children`] | parent inode u64, name (UTF-8) | inode u64 |
//! | `Pending` | [`pending`] | parent inode u64, name (UTF-8) | inode u64 |
//! | `Leases` | [`leases`] | client 16 bytes, inode u64 | nothing |
//! | `Blocks` | [`blocks`] | inode u64, index u32 | `BlockRecord` |
//! | `BlockOwners` | [`block_owners`] | block u64 | inode u64, index u32 |
//! | `Replicas` | [`replicas`] | node u32, bucket u32, block u64 | generation u64, length u64 |
//! | `Fingerprints` | [`fingerprints`] | node u32, bucket u32 | set hash 32 bytes, count u64 |
//! | `Nodes` | [`nodes`] | node u32 | `NodeRecord` |
//! | `NodeUuids` | [`node_uuids`] | uuid 16 bytes | node u32 |
//! | `Garbage` | [`garbage`] | position u64 | `GarbageRecord` |
//! | `Requests` | [`retry_cache`] | client 16 bytes, sequence u64 | `RequestRecord` |
//! | `Misreplicated` | [`misreplicated`] | block u64 | nothing |
//! | `Xattrs` | [`xattrs`] | inode u64, name (UTF-8) | the raw value |
//! | `Totals` | [`totals`] | inode u64 of a directory | `TotalsRecord` |
//! | `Snapshots` | [`snapshots`] | inode u64 of a directory, name (UTF-8) | `SnapshotRecord` |
//! | `History`, `HistoryOf` | [`history`] | see there | `HistoryRecord`, nothing |
//! | `SnapshotRefs` | [`snapshot_refs`] | inode u64 | `KeptRecord` |
//! | `Stripes` | [`stripes`] | kind u8, inode u64 | see there |
//! | `Past`, `PastOf`, `PastQueue` | [`past`] | see there | `PastRecord`, `PastRecord`, nothing |
//! | `Versions` | [`versions`] | bucket inode u64, key (UTF-8), a zero byte, inverted order u64 | inode u64 |
//! | `Locks` | [`locks`] | see there | see there |
//!
//! A scan's visitor must not read from the tables being scanned, because the store may hold a lock during the scan.
//!
//! All numbers are big-endian, so that byte order equals numeric order. A key or value that cannot be decoded is a
//! [`StoreError::Damaged`]; it is never guessed at or skipped.

pub(crate) mod authenticators;
pub(crate) mod backlog;
pub(crate) mod block_owners;
pub(crate) mod blocks;
pub(crate) mod children;
pub(crate) mod crowded;
pub(crate) mod fingerprints;
pub(crate) mod format;
pub(crate) mod garbage;
pub(crate) mod history;
pub(crate) mod holds;
pub(crate) mod inodes;
pub(crate) mod leases;
pub(crate) mod locks;
pub(crate) mod meta;
pub(crate) mod misreplicated;
mod multi_get;
pub(crate) mod names;
pub(crate) mod node_uuids;
pub(crate) mod nodes;
pub(crate) mod owners;
pub(crate) mod past;
pub(crate) mod pending;
pub(crate) mod replicas;
pub(crate) mod retry_cache;
pub(crate) mod schedules;
pub(crate) mod security;
pub(crate) mod snapshot_refs;
pub(crate) mod snapshots;
pub(crate) mod stripes;
pub(crate) mod tokens;
pub(crate) mod totals;
pub(crate) mod upload_keys;
pub(crate) mod versions;
pub(crate) mod xattrs;

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use prost::Message;

use super::tables::{StoreError, Table, Tables};

/// The result of a scan visitor: continue, stop, or report damage.
pub(crate) type Flow = Result<ControlFlow<()>, StoreError>;

/// Continues the scan.
pub(crate) const CONTINUE: Flow = Ok(ControlFlow::Continue(()));
/// Stops the scan.
pub(crate) const BREAK: Flow = Ok(ControlFlow::Break(()));

/// Returns the error for a record of `table` that cannot be decoded or contradicts another record.
pub(crate) fn damaged(table: Table, what: impl Into<String>) -> StoreError {
    StoreError::Damaged { table, what: what.into() }
}

/// Decodes a protobuf value of `table`, and reports a failure as damage.
pub(crate) fn decode<M: Message + Default>(
    table: Table,
    value: impl AsRef<[u8]>,
) -> Result<M, StoreError> {
    // A slice is decoded faster than `Bytes`.
    M::decode(value.as_ref()).map_err(|error| undecodable(table, &error))
}

fn undecodable(table: Table, error: &prost::DecodeError) -> StoreError {
    damaged(table, format!("a value cannot be decoded: {error}"))
}

fn encode(record: &impl Message) -> Bytes {
    record.encode_to_vec().into()
}

/// Converts `bytes` to an array, and reports any other length than `N` as damage.
fn exactly<const N: usize>(table: Table, bytes: &[u8]) -> Result<[u8; N], StoreError> {
    let found = bytes.len();
    let wrong = |_| damaged(table, format!("a field has {found} bytes, expected {N}"));
    bytes.try_into().map_err(wrong)
}

/// Splits off the first `N` bytes, and reports a shorter input as damage.
fn split<const N: usize>(table: Table, bytes: &[u8]) -> Result<([u8; N], &[u8]), StoreError> {
    match bytes.split_first_chunk() {
        Some((first, rest)) => Ok((*first, rest)),
        None => Err(damaged(table, format!("{} bytes, expected at least {N}", bytes.len()))),
    }
}

/// Visits the entries whose keys start with `prefix`, in key order from `from`. The visitor gets each key without the
/// prefix.
fn scan(
    tables: &dyn Tables,
    table: Table,
    prefix: &[u8],
    from: Bound<&[u8]>,
    visit: &mut dyn FnMut(&[u8], &[u8]) -> Flow,
) -> Result<(), StoreError> {
    let mut failure = None;
    tables.scan_prefix(table, prefix, from, &mut |key, value| {
        visit(&key[prefix.len()..], value).unwrap_or_else(|error| {
            failure = Some(error);
            ControlFlow::Break(())
        })
    })?;
    failure.map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests;
