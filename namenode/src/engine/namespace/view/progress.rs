//! How much of a block its writer has flushed, synced and committed.

use bytes::Bytes;
use doldam_proto::id::{BlockId, InodeId};

use crate::engine::namespace::write::open_block::{in_progress, newest, seen};
use crate::engine::records::{block_owners, blocks};
use crate::engine::tables::{StoreError, Tables};

/// The recorded state of a block of an open file.
pub(crate) struct BlockProgress {
    /// The newest generation stamp.
    pub(crate) generation: u64,
    /// The datanodes that are receiving the block; `None` once it is committed.
    pub(crate) targets: Option<Vec<u32>>,
    /// The visible length.
    pub(crate) length: u64,
    /// The hash of the visible bytes.
    pub(crate) chaining_value: Bytes,
    /// The length that a sync or the commit has covered.
    pub(crate) synced: u64,
}

/// Returns the state of the block `id`, or `None` if the file `inode` does not have it.
pub(crate) fn block_progress(
    tables: &dyn Tables,
    inode: InodeId,
    id: BlockId,
) -> Result<Option<BlockProgress>, StoreError> {
    let Some((_, index)) = block_owners::get(tables, id)?.filter(|(owner, _)| *owner == inode)
    else {
        return Ok(None);
    };
    Ok(blocks::get(tables, inode, index)?.map(|block| {
        let (length, hash) =
            seen(&block).map_or((0, &[][..]), |seen| (seen.length, seen.chaining_value));
        let targets = in_progress(&block).map(|writing| writing.targets.to_vec());
        let synced = if targets.is_none() {
            length
        } else {
            block.synced.as_ref().map_or(0, |it| it.length)
        };
        let chaining_value = Bytes::copy_from_slice(hash);
        BlockProgress { generation: newest(&block), targets, length, chaining_value, synced }
    }))
}
