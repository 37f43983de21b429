//! Finds the blocks that are being written, in the tables and in the changes of one command.

use std::ops::Bound;

use doldam_proto::id::{BlockId, ClientId, Generation, InodeId, NodeId};
use doldam_proto::wire::BlockRecord;

use crate::engine::namespace::write::lease_recovery::NAMENODE;
use crate::engine::namespace::write::open_block::in_progress;
use crate::engine::records::{CONTINUE, blocks, inodes, leases};
use crate::engine::tables::{Changes, StoreError, Table, Tables};

/// A block that is being written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenBlock {
    /// Identifies the current pipeline.
    pub pipeline: (BlockId, Generation),
    /// The datanodes of that pipeline.
    pub targets: Vec<NodeId>,
    /// The datanodes that acknowledged the pipeline's last flush, or its targets if it has had none.
    pub replicas: Vec<NodeId>,
    /// The replication factor.
    pub wanted: u32,
    /// The number of bytes that the pipeline has flushed.
    pub flushed_bytes: u64,
}

/// A file whose lease a client holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeasedFile {
    /// The file's owner.
    pub owner: String,
    /// The file's block size in bytes.
    pub block_bytes: u64,
    /// Whether it only holds a spare block.
    pub is_spare: bool,
}

/// Receives a block with its file and its index in that file.
type Visit<'a, T> = dyn FnMut((InodeId, u32), T) -> Result<(), StoreError> + 'a;

impl OpenBlock {
    fn of(record: &BlockRecord) -> Option<Self> {
        let writing = in_progress(record)?;
        let flushed = record.flushed.as_ref().filter(|it| it.generation == writing.generation);
        let nodes = |ids: &[u32]| ids.iter().copied().map(NodeId).collect();
        Some(Self {
            pipeline: (BlockId(record.block_id), Generation(writing.generation)),
            targets: nodes(writing.targets),
            replicas: nodes(flushed.map_or(writing.targets, |flushed| &flushed.nodes)),
            wanted: record.wanted,
            flushed_bytes: flushed.map_or(0, |flushed| flushed.length),
        })
    }
}

/// Visits each block that a command changed. A block that is not being written afterwards is passed as `None`.
///
/// # Errors
/// If a record is damaged, or `visit` fails.
pub fn changed_blocks(
    changes: &Changes,
    visit: &mut Visit<'_, Option<OpenBlock>>,
) -> Result<(), StoreError> {
    for (key, change) in changes.range(Table::Blocks, Bound::Unbounded) {
        let record = change.value().cloned().map(blocks::decode_value).transpose()?;
        visit(blocks::parse_key(key)?, record.as_ref().and_then(OpenBlock::of))?;
    }
    Ok(())
}

/// Returns the files whose lease a command took from its holder.
///
/// # Errors
/// If a key is damaged.
pub fn released_leases(changes: &Changes) -> Result<Vec<InodeId>, StoreError> {
    let all = changes.range(Table::Leases, Bound::Unbounded);
    let deleted = all.filter(|(_, change)| change.value().is_none());
    deleted.map(|(key, _)| leases::parse_key(key).map(|(_, inode)| inode)).collect()
}

/// Visits the blocks that `client` is writing.
///
/// # Errors
/// If the store or `visit` fails.
pub fn open_blocks_of(
    tables: &dyn Tables,
    client: ClientId,
    visit: &mut Visit<'_, OpenBlock>,
) -> Result<(), StoreError> {
    leases::scan(tables, client, &mut |inode| {
        blocks::scan(tables, inode, 0, &mut |index, record| {
            OpenBlock::of(&record).map_or(Ok(()), |block| visit((inode, index), block))?;
            CONTINUE
        })?;
        CONTINUE
    })
}

/// Returns a file as `changes` leave it in `tables`, if a client then holds its lease.
///
/// # Errors
/// If the store fails.
pub fn leased_file(
    tables: &dyn Tables,
    changes: &Changes,
    inode: InodeId,
) -> Result<Option<LeasedFile>, StoreError> {
    let Some(record) = inodes::get_after(tables, changes, inode)? else { return Ok(None) };
    let Some(file) = record.file else { return Ok(None) };
    let is_spare = file.pending.as_ref().is_some_and(|write| write.is_spare);
    let is_leased = file.pending.is_some_and(|write| write.client_id != NAMENODE.0.as_slice());
    Ok(is_leased.then_some(LeasedFile {
        owner: record.owner,
        block_bytes: file.block_bytes,
        is_spare,
    }))
}
