//! Finds the blocks that are being written, in the tables and in the changes of one command.

use std::ops::Bound;

use doldam_proto::id::{BlockId, ClientId, Generation, InodeId, NodeId};
use doldam_proto::wire::BlockRecord;

use super::writes::is_open_on;
use crate::engine::namespace::write::lease_recovery::NAMENODE;
use crate::engine::namespace::write::open_block::in_progress;
use crate::engine::records::{BREAK, CONTINUE, blocks, inodes, leases};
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
}

/// A position in a scan of all open files.
///
/// The files in lease recovery come last. A file whose recovery begins during the scan is then not missed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseCursor {
    client: ClientId,
    inode: InodeId,
}

impl LeaseCursor {
    /// The start of the scan. The namenode's id is the lowest, so this precedes the leases of all clients.
    pub const START: Self = Self { client: NAMENODE, inode: InodeId(u64::MAX) };
    const RECOVERIES: Self = Self { client: NAMENODE, inode: InodeId(0) };

    fn is_at_recoveries(self) -> bool {
        self.client == NAMENODE && self != Self::START
    }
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

/// Examines up to `files_max` open files after `cursor`. Returns the blocks that they are writing to `node`, and the
/// cursor for the next call unless the scan is complete.
///
/// # Errors
/// If the store fails.
pub fn open_blocks_on(
    tables: &dyn Tables,
    node: NodeId,
    cursor: LeaseCursor,
    files_max: usize,
) -> Result<(Vec<BlockId>, Option<LeaseCursor>), StoreError> {
    let mut found = Vec::new();
    let mut files = 0;
    let mut next = (!cursor.is_at_recoveries()).then_some(LeaseCursor::RECOVERIES);
    leases::scan_after(tables, cursor.client, cursor.inode, &mut |client, inode| {
        if cursor.is_at_recoveries() && client != NAMENODE {
            return BREAK;
        }
        blocks::scan(tables, inode, 0, &mut |_, block| {
            found.extend(is_open_on(&block, node.0).then_some(BlockId(block.block_id)));
            CONTINUE
        })?;
        files += 1;
        if files < files_max {
            return CONTINUE;
        }
        next = Some(LeaseCursor { client, inode });
        BREAK
    })?;
    Ok((found, next))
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
    let is_leased = file.pending.is_some_and(|write| write.client_id != NAMENODE.0.as_slice());
    Ok(is_leased.then_some(LeasedFile { owner: record.owner, block_bytes: file.block_bytes }))
}
