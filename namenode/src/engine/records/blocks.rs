//! The `Blocks` table: the blocks of every file, in order.
//!
//! Key: inode id (8 bytes), block index (4 bytes). Value: `BlockRecord`. Blocks are keyed by file rather than by block
//! id, because opening, closing and deleting a file read all its blocks in order.

use std::ops::Bound;

use doldam_proto::id::InodeId;
use doldam_proto::wire::BlockRecord;

use super::{Flow, decode, encode, exactly, split};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

const INODE_BYTES: usize = size_of::<u64>();
const KEY_BYTES: usize = INODE_BYTES + size_of::<u32>();

/// Returns the key of the block of `inode` at `index`.
pub(crate) fn key(inode: InodeId, index: u32) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    key[..INODE_BYTES].copy_from_slice(&inode.0.to_be_bytes());
    key[INODE_BYTES..].copy_from_slice(&index.to_be_bytes());
    key
}

/// Decodes the inode id and block index in a key.
pub(crate) fn parse_key(key: &[u8]) -> Result<(InodeId, u32), StoreError> {
    let (inode, index) = split(Table::Blocks, key)?;
    let index = u32::from_be_bytes(exactly(Table::Blocks, index)?);
    Ok((InodeId(u64::from_be_bytes(inode)), index))
}

/// Decodes a stored block record.
pub(crate) fn decode_value(value: bytes::Bytes) -> Result<BlockRecord, StoreError> {
    decode(Table::Blocks, value)
}

/// Returns the block of `inode` at `index`.
pub(crate) fn get(
    tables: &dyn Tables,
    inode: InodeId,
    index: u32,
) -> Result<Option<BlockRecord>, StoreError> {
    let value = tables.get(Table::Blocks, &key(inode, index))?;
    value.map(|value| decode(Table::Blocks, value)).transpose()
}

/// Sets the block of `inode` at `index`.
pub(crate) fn put(set: &mut WriteSet<'_>, inode: InodeId, index: u32, record: &BlockRecord) {
    set.put(Table::Blocks, &key(inode, index), encode(record));
}

/// Removes the block of `inode` at `index`.
pub(crate) fn delete(set: &mut WriteSet<'_>, inode: InodeId, index: u32) {
    set.delete(Table::Blocks, &key(inode, index));
}

/// Visits the blocks of `inode` in order, starting at the index `from`.
pub(crate) fn scan(
    tables: &dyn Tables,
    inode: InodeId,
    from: u32,
    visit: &mut dyn FnMut(u32, BlockRecord) -> Flow,
) -> Result<(), StoreError> {
    let from = key(inode, from);
    let prefix = &from[..INODE_BYTES];
    super::scan(tables, Table::Blocks, prefix, Bound::Included(&from), &mut |index, value| {
        let index = u32::from_be_bytes(exactly(Table::Blocks, index)?);
        visit(index, decode(Table::Blocks, value)?)
    })
}

/// Visits every block of every file.
pub(crate) fn scan_all(
    tables: &dyn Tables,
    visit: &mut dyn FnMut(InodeId, u32, BlockRecord) -> Flow,
) -> Result<(), StoreError> {
    super::scan(tables, Table::Blocks, &[], Bound::Unbounded, &mut |key, value| {
        let (inode, index) = split(Table::Blocks, key)?;
        let index = u32::from_be_bytes(exactly(Table::Blocks, index)?);
        let record = decode(Table::Blocks, value)?;
        visit(InodeId(u64::from_be_bytes(inode)), index, record)
    })
}
