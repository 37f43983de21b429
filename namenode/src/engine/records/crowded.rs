//! The index of [crowded](crate::engine::namespace::crowding) blocks, in the `Meta` table.
//!
//! - `domains`: the `FailureDomains` by which blocks are judged. Absent until the index is kept.
//! - `indexed_to`: the block id up to which the index is complete, u64.
//! - `crowded/` and a block id (8 bytes): no value.

use std::ops::Bound;

use bytes::Bytes;
use doldam_proto::id::BlockId;
use doldam_proto::wire::FailureDomains;

use super::{BREAK, CONTINUE, decode, encode, exactly, meta};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

const DOMAINS: &[u8] = b"domains";
const INDEXED_TO: &[u8] = b"indexed_to";
const CROWDED: &[u8] = b"crowded/";

/// The value of [`indexed_to`] once the index covers all blocks.
pub(crate) const COMPLETE: BlockId = BlockId(u64::MAX);

fn key(block: BlockId) -> Vec<u8> {
    [CROWDED, &block.0.to_be_bytes()].concat()
}

fn id_of(bytes: &[u8]) -> Result<BlockId, StoreError> {
    Ok(BlockId(u64::from_be_bytes(exactly(Table::Meta, bytes)?)))
}

pub(crate) fn domains(tables: &dyn Tables) -> Result<Option<FailureDomains>, StoreError> {
    tables.get(Table::Meta, DOMAINS)?.map(|value| decode(Table::Meta, value)).transpose()
}

/// Like [`domains`], unless the backlog has not been started. The index may then be outdated.
pub(crate) fn trusted_domains(tables: &dyn Tables) -> Result<Option<FailureDomains>, StoreError> {
    if meta::counters(tables)?.backlog_version == 0 { Ok(None) } else { domains(tables) }
}

pub(crate) fn put_domains(set: &mut WriteSet<'_>, domains: &FailureDomains) {
    set.put(Table::Meta, DOMAINS, encode(domains));
}

pub(crate) fn indexed_to(tables: &dyn Tables) -> Result<BlockId, StoreError> {
    tables.get(Table::Meta, INDEXED_TO)?.map_or(Ok(BlockId(0)), |value| id_of(&value))
}

pub(crate) fn put_indexed_to(set: &mut WriteSet<'_>, block: BlockId) {
    set.put(Table::Meta, INDEXED_TO, block.0.to_be_bytes().to_vec());
}

pub(crate) fn contains(tables: &dyn Tables, block: BlockId) -> Result<bool, StoreError> {
    Ok(tables.get(Table::Meta, &key(block))?.is_some())
}

/// Adds a block to the index, or removes it. Writes nothing if that changes nothing.
pub(crate) fn put(
    set: &mut WriteSet<'_>,
    block: BlockId,
    is_crowded: bool,
) -> Result<(), StoreError> {
    match (contains(&*set, block)?, is_crowded) {
        (false, true) => set.put(Table::Meta, &key(block), Bytes::new()),
        (true, false) => set.delete(Table::Meta, &key(block)),
        (false, false) | (true, true) => {}
    }
    Ok(())
}

/// Returns the first `max` blocks of the index with ids above `after`.
pub(crate) fn page(
    tables: &dyn Tables,
    after: BlockId,
    max: usize,
) -> Result<Vec<BlockId>, StoreError> {
    let from = key(after);
    let mut found = Vec::new();
    super::scan(tables, Table::Meta, CROWDED, Bound::Excluded(&from), &mut |id, _| {
        found.push(id_of(id)?);
        if found.len() == max { BREAK } else { CONTINUE }
    })?;
    Ok(found)
}
