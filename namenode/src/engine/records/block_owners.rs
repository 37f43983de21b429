//! The `BlockOwners` table: maps a block id to its file and index.
//!
//! Key: block id (8 bytes). Value: inode id (8 bytes) and block index (4 bytes), which form the block's key in
//! `Blocks`.

use std::ops::Bound;

use doldam_proto::id::{BlockId, InodeId};

use super::{Flow, exactly, split};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

/// Returns the file that owns `block`, and the block's index in it.
pub(crate) fn get(
    tables: &dyn Tables,
    block: BlockId,
) -> Result<Option<(InodeId, u32)>, StoreError> {
    let value = tables.get(Table::BlockOwners, &block.0.to_be_bytes())?;
    value.map(|value| parse(&value)).transpose()
}

/// Decodes the block id in a key.
pub(crate) fn id_of(key: &[u8]) -> Result<BlockId, StoreError> {
    exactly(Table::BlockOwners, key).map(|bytes| BlockId(u64::from_be_bytes(bytes)))
}

/// Sets the owner of a block.
pub(crate) fn put(set: &mut WriteSet<'_>, block: BlockId, inode: InodeId, index: u32) {
    let value = [&inode.0.to_be_bytes()[..], &index.to_be_bytes()[..]].concat();
    set.put(Table::BlockOwners, &block.0.to_be_bytes(), value);
}

/// Removes a block's owner entry.
pub(crate) fn delete(set: &mut WriteSet<'_>, block: BlockId) {
    set.delete(Table::BlockOwners, &block.0.to_be_bytes());
}

/// Visits the blocks with ids above `after`, in id order.
pub(crate) fn scan_after(
    tables: &dyn Tables,
    after: BlockId,
    visit: &mut dyn FnMut(BlockId) -> Flow,
) -> Result<(), StoreError> {
    let from = after.0.to_be_bytes();
    super::scan(tables, Table::BlockOwners, &[], Bound::Excluded(&from), &mut |key, _| {
        visit(BlockId(u64::from_be_bytes(exactly(Table::BlockOwners, key)?)))
    })
}

/// Visits every block.
pub(crate) fn scan_all(
    tables: &dyn Tables,
    visit: &mut dyn FnMut(BlockId, InodeId, u32) -> Flow,
) -> Result<(), StoreError> {
    super::scan(tables, Table::BlockOwners, &[], Bound::Unbounded, &mut |key, value| {
        let block = BlockId(u64::from_be_bytes(exactly(Table::BlockOwners, key)?));
        let (inode, index) = parse(value)?;
        visit(block, inode, index)
    })
}

/// Decodes the inode id and block index in a value.
pub(crate) fn parse(value: &[u8]) -> Result<(InodeId, u32), StoreError> {
    let (inode, index) = split(Table::BlockOwners, value)?;
    let index = u32::from_be_bytes(exactly(Table::BlockOwners, index)?);
    Ok((InodeId(u64::from_be_bytes(inode)), index))
}
