//! Finds the blocks whose datanodes may have [deferred flushes](crate::engine::deferred_flush).

use doldam_proto::digest::ChainingValue;
use doldam_proto::id::{BlockId, Generation, InodeId, NodeId};

use crate::engine::namespace::write::open_block::deferred;
use crate::engine::records::{blocks, damaged, inodes};
use crate::engine::tables::{StoreError, Table, Tables};

/// An open block that may have more flushed bytes than the namenode has recorded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeferredBlock {
    /// The block's file.
    pub inode: InodeId,
    /// The block's id.
    pub id: BlockId,
    /// The generation stamp of the pipeline that defers flushes.
    pub generation: Generation,
    /// The file's block size in bytes.
    pub block_bytes: u64,
    /// The recorded length of the block.
    pub length: u64,
    /// The hash of the recorded bytes.
    pub chaining_value: ChainingValue,
    /// The datanodes of that pipeline.
    pub nodes: Vec<NodeId>,
}

/// Returns the last block of the file `inode`, if its flushes are deferred.
pub(crate) fn deferred_block(
    tables: &dyn Tables,
    inode: InodeId,
) -> Result<Option<DeferredBlock>, StoreError> {
    let file = inodes::get(tables, inode)?.and_then(|record| record.file);
    let Some(file) = file.filter(|file| file.pending.is_some() && file.block_count > 0) else {
        return Ok(None);
    };
    let Some(record) = blocks::get(tables, inode, file.block_count - 1)? else { return Ok(None) };
    let Some(flushed) = deferred(&record) else { return Ok(None) };
    let no_hash =
        || damaged(Table::Blocks, format!("block {} has no 32-byte hash", record.block_id));
    Ok(Some(DeferredBlock {
        inode,
        id: BlockId(record.block_id),
        generation: Generation(flushed.generation),
        block_bytes: file.block_bytes,
        length: flushed.length,
        chaining_value: ChainingValue::from_slice(&flushed.chaining_value).ok_or_else(no_hash)?,
        nodes: flushed.nodes.iter().copied().map(NodeId).collect(),
    }))
}
