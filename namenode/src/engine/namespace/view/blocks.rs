//! Looks up blocks by id and by file, and classifies the replicas that datanodes report.

use std::sync::Arc;

use doldam_proto::digest::{ChainingValue, FileDigest};
use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::{BlockId, Generation, InodeId, NodeId};
use doldam_proto::limits::BLOCK_BYTES_MAX;
use doldam_proto::path::FsPath;
use doldam_proto::wire::{BlockRecord, FileRecord, InodeRecord};

use super::{Stripe, is_linked, place, stripe};
use crate::engine::namespace::block_map::restore_guard::may_be_newer;
use crate::engine::namespace::erasure::members::{PARITY_INDEX, PIECE_INDEX};
use crate::engine::namespace::write::open_block::{
    VisibleContent, committed, is_in_use, newest, seen,
};
use crate::engine::namespace::write::truncated_blocks::{index_for_readers, position};
use crate::engine::namespace::{NamespaceError, past};
use crate::engine::records::{
    BREAK, CONTINUE, block_owners, blocks, damaged, holds, inodes, meta,
    misreplicated as debt_records, snapshot_refs,
};
use crate::engine::tables::{StoreError, Table, Tables};

/// A block's metadata and locations. Depending on the query, they describe its committed content or the content that
/// readers see, which differs during a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    /// The block id.
    pub id: BlockId,
    /// The generation stamp of this content.
    pub generation: Generation,
    /// The length in bytes.
    pub length: u64,
    /// The hash that the block's bytes are verified against.
    pub chaining_value: ChainingValue,
    /// The file that the block belongs to.
    pub inode: InodeId,
    /// The block's index in the file.
    pub index: u32,
    /// The block's byte offset in the file. The block's hashes depend on it.
    pub offset: u64,
    /// Block size of the file.
    pub block_bytes: u64,
    /// The replication factor; 0 for a block whose bytes are only in the pieces of a split stripe.
    pub wanted: u32,
    /// The datanodes that are believed to have a good replica.
    pub good: Vec<NodeId>,
    /// The datanodes whose replica is known to be corrupt or lost.
    pub bad: Vec<NodeId>,
    /// Whether the file was deleted or replaced and no snapshot contains it. The block then awaits garbage collection,
    /// and is not worth repairing.
    pub unlinked: bool,
    /// Whether the file was deleted, and only history keeps it. The block is repaired, but its loss is counted apart.
    pub is_past: bool,
    /// Whether a newer generation of the block is being written or recovered.
    pub being_written: bool,
    /// The stripe that contains the block. A parity block has offset 0 and twice its file's block size.
    pub stripe: Option<Arc<Stripe>>,
}

impl Block {
    /// Returns the replica id that a datanode with this block reports.
    pub fn replica_id(&self) -> ReplicaId {
        ReplicaId { block: self.id, generation: self.generation, length: self.length }
    }
}

/// Returns the committed block `id`, or `None` if it is unknown, garbage collected or not committed.
///
/// # Errors
/// If the store fails.
pub fn block(tables: &dyn Tables, id: BlockId) -> Result<Option<Block>, StoreError> {
    let Some((inode, index, record)) = find(tables, id)? else { return Ok(None) };
    if !record.committed {
        return Ok(None);
    }
    let owner = inodes::require(tables, inode)?;
    from_record(tables, inode, &owner, index, &record).map(Some)
}

/// Returns up to `max` blocks of a file as readers see them, in order from the index `first`. The result is empty if
/// `inode` is not a file or was never visible.
///
/// # Errors
/// If the store fails.
pub fn file_blocks(
    tables: &dyn Tables,
    inode: InodeId,
    first: u32,
    max: usize,
) -> Result<Vec<Block>, StoreError> {
    let Some(owner) = inodes::get(tables, inode)? else { return Ok(Vec::new()) };
    match &owner.file {
        Some(file) => seen_blocks(tables, inode, &owner, file, first, max),
        None => Ok(Vec::new()),
    }
}

/// Returns up to `max` blocks of a file at or below `path`, from the index `first`. If `path` is in a snapshot, returns
/// the snapshot's version of them.
///
/// # Errors
/// If the store fails.
pub fn file_blocks_below(
    tables: &dyn Tables,
    path: &FsPath,
    inode: InodeId,
    first: u32,
    max: usize,
) -> Result<Vec<Block>, StoreError> {
    match if path.has_snapshot() { place::enter(tables, path) } else { Ok(None) } {
        Ok(Some(entered)) => file_blocks(&entered.past, inode, first, max),
        // The snapshot was deleted, or the moment has expired.
        Ok(None) | Err(NamespaceError::Refused(_)) => file_blocks(tables, inode, first, max),
        Err(NamespaceError::Store(error)) => Err(error),
    }
}

/// Returns up to `max` blocks of a visible file as readers see them, in order from the index `first`.
pub(super) fn seen_blocks(
    tables: &dyn Tables,
    inode: InodeId,
    owner: &InodeRecord,
    file: &FileRecord,
    first: u32,
    max: usize,
) -> Result<Vec<Block>, StoreError> {
    let end = file.block_count;
    let mut found = Vec::new();
    while found.len() < max && first + (found.len() as u32) < end {
        let index = index_for_readers(file, first + found.len() as u32);
        let before = found.len();
        blocks::scan(tables, inode, index, &mut |index, record| {
            let next = first + found.len() as u32;
            if found.len() == max || next == end || index != index_for_readers(file, next) {
                return BREAK;
            }
            if seen(&record).is_some() {
                found.push((index, record));
            }
            CONTINUE
        })?;
        if found.len() == before {
            let next = first + before as u32;
            let what = format!("inode {inode} has no visible block {next} of {end}");
            return Err(damaged(Table::Blocks, what));
        }
    }
    let mut previous = None;
    let block = |(index, record): (u32, BlockRecord)| {
        let shown =
            seen(&record).ok_or_else(|| damaged(Table::Blocks, "a block has no visible data"))?;
        let block = of_content(tables, inode, owner, index, &record, &shown, previous.take())?;
        previous.clone_from(&block.stripe);
        Ok(block)
    };
    found.into_iter().map(block).collect()
}

/// Returns the block `id` as readers see it, or `None` if it is unknown, garbage collected or not visible.
///
/// # Errors
/// If the store fails.
pub fn seen_block(tables: &dyn Tables, id: BlockId) -> Result<Option<Block>, StoreError> {
    let Some((inode, index, record)) = find(tables, id)? else { return Ok(None) };
    let owner = inodes::require(tables, inode)?;
    seen(&record)
        .map(|seen| of_content(tables, inode, &owner, index, &record, &seen, None))
        .transpose()
}

/// Returns up to `max` mis-replicated blocks with ids above `after`, in id order. These are committed blocks with too
/// few good replicas, too many, or a bad one.
///
/// # Errors
/// If the store fails.
pub fn debts(tables: &dyn Tables, after: BlockId, max: usize) -> Result<Vec<BlockId>, StoreError> {
    let mut found = Vec::new();
    if max == 0 {
        return Ok(found);
    }
    debt_records::scan(tables, after, &mut |block| {
        found.push(block);
        if found.len() == max { BREAK } else { CONTINUE }
    })?;
    Ok(found)
}

/// Returns up to `max` blocks, committed or not, with ids above `after`, in id order.
///
/// # Errors
/// If the store fails.
pub fn blocks_after(
    tables: &dyn Tables,
    after: BlockId,
    max: usize,
) -> Result<Vec<BlockId>, StoreError> {
    let mut found = Vec::new();
    if max == 0 {
        return Ok(found);
    }
    block_owners::scan_after(tables, after, &mut |block| {
        found.push(block);
        if found.len() == max { BREAK } else { CONTINUE }
    })?;
    Ok(found)
}

/// Returns the id that the next new block will get.
///
/// # Errors
/// If the store fails, or holds no namespace yet.
pub fn next_block(tables: &dyn Tables) -> Result<BlockId, StoreError> {
    Ok(BlockId(meta::counters(tables)?.next_block))
}

/// How a replica on a datanode relates to the namenode's metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaVerdict {
    /// The block lists the replica as good.
    Good,
    /// The block lists the replica as corrupt or lost.
    Bad,
    /// The replica matches a committed block that does not list it, and should be added.
    Unlisted,
    /// The replica belongs to a write in progress, or holds data that writers or readers may need. It must be left
    /// alone.
    BeingWritten,
    /// The block was deleted or split, or the replica has an older generation stamp. The replica may be deleted.
    Unowned,
    /// The replica contradicts the metadata: its block was never allocated or may have been lost in a restore from a
    /// backup, or it has a newer generation stamp or another length. It must never be deleted, because the metadata may
    /// be wrong.
    Contradiction,
}

/// Classifies a replica that `node` reports.
///
/// # Errors
/// If the store fails.
pub fn standing(
    tables: &dyn Tables,
    node: NodeId,
    replica: &ReplicaId,
) -> Result<ReplicaVerdict, StoreError> {
    let Some((_, _, record)) = find(tables, replica.block)? else {
        let is_kept = may_be_newer(tables, replica.block)?;
        return Ok(if is_kept { ReplicaVerdict::Contradiction } else { ReplicaVerdict::Unowned });
    };
    let generation = replica.generation.0;
    Ok(if generation > newest(&record) {
        ReplicaVerdict::Contradiction
    } else if generation != record.generation || !record.committed {
        if is_in_use(&record, node.0, generation) {
            ReplicaVerdict::BeingWritten
        } else {
            ReplicaVerdict::Unowned
        }
    } else if replica.length != record.length {
        ReplicaVerdict::Contradiction
    } else if record.wanted == 0 {
        ReplicaVerdict::Unowned
    } else if record.replicas.contains(&node.0) {
        ReplicaVerdict::Good
    } else if record.bad_replicas.contains(&node.0) {
        ReplicaVerdict::Bad
    } else {
        ReplicaVerdict::Unlisted
    })
}

pub(super) fn find(
    tables: &dyn Tables,
    id: BlockId,
) -> Result<Option<(InodeId, u32, BlockRecord)>, StoreError> {
    let Some((inode, index)) = block_owners::get(tables, id)? else { return Ok(None) };
    let missing = || damaged(Table::Blocks, format!("block {id} is missing from its file"));
    let record = blocks::get(tables, inode, index)?.ok_or_else(missing)?;
    Ok(Some((inode, index, record)))
}

/// Builds a `Block` from the committed content of `record`.
fn from_record(
    tables: &dyn Tables,
    inode: InodeId,
    owner: &InodeRecord,
    index: u32,
    record: &BlockRecord,
) -> Result<Block, StoreError> {
    of_content(tables, inode, owner, index, record, &committed(record), None)
}

/// Builds a `Block` with the generation stamp, length, hash and locations of `content`. `known` is a stripe that was
/// just read, which the block may belong to.
fn of_content(
    tables: &dyn Tables,
    inode: InodeId,
    owner: &InodeRecord,
    index: u32,
    record: &BlockRecord,
    content: &VisibleContent<'_>,
    known: Option<Arc<Stripe>>,
) -> Result<Block, StoreError> {
    let no_file = || damaged(Table::Inodes, format!("inode {inode} has blocks but is not a file"));
    let file = owner.file.as_ref().ok_or_else(no_file)?;
    let wrong = || damaged(Table::Blocks, format!("block {} has no 32-byte hash", record.block_id));
    let chaining_value = ChainingValue::from_slice(content.chaining_value).ok_or_else(wrong)?;
    let (is_derived, piece) = (index >= PARITY_INDEX, index.checked_sub(PIECE_INDEX));
    let index = if is_derived { 0 } else { position(index) };
    if index == 0 && !is_derived && FileDigest::from_slice(content.root_value).is_none() {
        return Err(wrong());
    }
    let beyond = || {
        damaged(Table::Blocks, format!("block {index} of {inode} exceeds the maximum file length"))
    };
    let offset = u64::from(index).checked_mul(file.block_bytes).ok_or_else(beyond)?;
    let nodes = |ids: &[u32]| ids.iter().map(|node| NodeId(*node)).collect();
    let stripe = match known {
        _ if record.stripe_id == 0 => None,
        Some(known) if known.id.0 == record.stripe_id => Some(known),
        Some(_) | None => stripe(tables, InodeId(record.stripe_id))?,
    };
    let piece = piece.zip(stripe.as_ref()).and_then(|(at, it)| it.members.get(at as usize));
    let offset = piece.map_or(offset, |piece| piece.offset);
    let doubled = file.block_bytes.saturating_mul(2).min(BLOCK_BYTES_MAX);
    let block_bytes = if is_derived && piece.is_none() { doubled } else { file.block_bytes };
    let is_needed = is_linked(inode, owner)
        || record.stripe_id == inode.0
        || holds::is_parked(tables, inode)?
        || snapshot_refs::get(tables, inode)?.references > 0;
    Ok(Block {
        id: BlockId(record.block_id),
        generation: Generation(content.generation),
        length: content.length,
        chaining_value,
        inode,
        index,
        offset,
        block_bytes,
        wanted: record.wanted,
        good: nodes(content.good),
        bad: nodes(content.bad),
        unlinked: !is_needed && !past::keeps(owner),
        is_past: !is_needed && past::keeps(owner),
        being_written: record.open.is_some(),
        stripe,
    })
}
