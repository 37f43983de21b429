//! `Misreplicated`: committed blocks that are under-replicated, over-replicated or have a corrupt replica.
//!
//! Key: block id (8 bytes). No value. After a restart, the repair planner examines only these blocks.

use std::ops::Bound;

use doldam_proto::id::BlockId;

use super::{Flow, exactly};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

/// Marks the block as mis-replicated.
pub(crate) fn put(set: &mut WriteSet<'_>, block: BlockId) {
    set.put(Table::Misreplicated, &block.0.to_be_bytes(), bytes::Bytes::new());
}

/// Clears the block's mis-replicated mark.
pub(crate) fn delete(set: &mut WriteSet<'_>, block: BlockId) {
    set.delete(Table::Misreplicated, &block.0.to_be_bytes());
}

/// Visits the mis-replicated blocks with ids above `after`, in id order.
pub(crate) fn scan(
    tables: &dyn Tables,
    after: BlockId,
    visit: &mut dyn FnMut(BlockId) -> Flow,
) -> Result<(), StoreError> {
    let from = after.0.to_be_bytes();
    super::scan(tables, Table::Misreplicated, &[], Bound::Excluded(&from), &mut |key, _| {
        visit(BlockId(u64::from_be_bytes(exactly(Table::Misreplicated, key)?)))
    })
}
