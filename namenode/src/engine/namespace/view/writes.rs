//! Queries of unfinished writes, their leases and their open blocks.

use doldam_proto::digest::{ChainingValue, FileDigest};
use doldam_proto::file::Durability;
use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::{BlockId, ClientId, Generation, InodeId, NodeId};
use doldam_proto::path::FsPath;
use doldam_proto::wire::{BlockRecord, UnheardNode};

use super::blocks::{Block, block, find};
use crate::engine::cluster::capacity::Writer;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::resolve::{ascend, lookup, place};
use crate::engine::namespace::snapshot::deleted_open_files::abandoned_block;
use crate::engine::namespace::tree::link;
use crate::engine::namespace::write::append::tail_of;
use crate::engine::namespace::write::lease::{Write, find_write};
use crate::engine::namespace::write::lease_recovery::NAMENODE;
use crate::engine::namespace::write::open_block::{
    floor, floor_holders, has_flushed, in_progress, is_frozen, writing_nodes,
};
use crate::engine::records::{
    BREAK, CONTINUE, blocks, children, damaged, inodes, leases, pending, snapshot_refs,
};
use crate::engine::tables::{StoreError, Table, Tables};

/// The details of an unfinished write that are needed to place its blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteView {
    /// The file's inode id, which identifies the write.
    pub inode: InodeId,
    /// The file's current or future path, for messages.
    pub path: String,
    /// The client that holds the lease.
    pub client: ClientId,
    /// The lease holder's display name.
    pub holder: String,
    /// The file's owner.
    pub owner: String,
    /// The replication factor.
    pub replication: u32,
    /// The block size in bytes.
    pub block_bytes: u64,
    /// The durability level that the writer requested.
    pub durability: Durability,
    /// Whether readers can see the file. If the writer disappears, a visible file gets lease recovery and an invisible
    /// one is discarded.
    pub visible: bool,
}

impl WriteView {
    /// Returns the file as block placement identifies it.
    pub fn writer(&self) -> Writer<'_> {
        Writer { owner: &self.owner, inode: self.inode }
    }

    /// Whether the file is in lease recovery, during which the namenode holds the lease.
    pub fn is_in_recovery(&self) -> bool {
        self.client == NAMENODE
    }
}

/// Returns the unfinished write of `inode`, or `None` if it was completed, aborted or never started.
///
/// # Errors
/// If the store fails.
pub fn unfinished_write(
    tables: &dyn Tables,
    inode: InodeId,
) -> Result<Option<WriteView>, NamespaceError> {
    let Some(write) = find_write(tables, inode)? else { return Ok(None) };
    from_write(tables, write).map(Some)
}

/// Returns the write that holds `path`: that of the existing file, or else an invisible write that has reserved the
/// path.
///
/// # Errors
/// If the store fails.
pub fn writer_of_path(
    tables: &dyn Tables,
    path: &FsPath,
) -> Result<Option<WriteView>, NamespaceError> {
    let place = match place(tables, path) {
        Ok(Some(place)) => place,
        Ok(None) | Err(NamespaceError::Refused(_)) => return Ok(None),
        Err(error @ NamespaceError::Store(_)) => return Err(error),
    };
    if let Some(inode) = children::get(tables, place.parent, place.name)?
        && let Some(write) = unfinished_write(tables, inode)?
    {
        return Ok(Some(write));
    }
    match pending::get(tables, place.parent, place.name)? {
        Some(inode) => unfinished_write(tables, inode),
        None => Ok(None),
    }
}

/// The details of an open block that are needed to choose a new pipeline for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WritingBlock {
    /// The block's index in the file.
    pub index: u32,
    /// The datanodes of the current pipeline.
    pub targets: Vec<NodeId>,
    /// The number of leading bytes that the block must keep through any pipeline recovery.
    pub floor: u64,
    /// The datanodes that have the first `floor` bytes.
    pub holders: Vec<NodeId>,
}

/// Returns the write state of the block `id`, or `None` if the write `inode` is not writing that block.
///
/// # Errors
/// If the store fails.
pub fn writing_block(
    tables: &dyn Tables,
    inode: InodeId,
    id: BlockId,
) -> Result<Option<WritingBlock>, StoreError> {
    let Some((owner, index, record)) = find(tables, id)? else { return Ok(None) };
    let Some(writing) = in_progress(&record).filter(|_| owner == inode) else { return Ok(None) };
    Ok(Some(WritingBlock {
        index,
        targets: node_ids(writing.targets),
        floor: floor(&record),
        holders: node_ids(floor_holders(&record)),
    }))
}

/// Returns the last block of the write `inode`, if that block is being written.
///
/// # Errors
/// If the store fails.
pub fn open_block(tables: &dyn Tables, inode: InodeId) -> Result<Option<WritingBlock>, StoreError> {
    let Some(file) = inodes::get(tables, inode)?.and_then(|record| record.file) else {
        return Ok(None);
    };
    let index = file.length.checked_div(file.block_bytes).unwrap_or(0) as u32;
    let Some(record) = blocks::get(tables, inode, index)? else { return Ok(None) };
    writing_block(tables, inode, BlockId(record.block_id))
}

/// A block's file, index and write state, whether or not the block is visible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockState {
    /// The file that the block belongs to.
    pub inode: InodeId,
    /// The block's index in the file.
    pub index: u32,
    /// The generation stamp under which the block is being written, or else the committed one.
    pub generation: Generation,
    /// Whether the block is committed and is not being written under a newer generation stamp.
    pub is_committed: bool,
}

/// Returns the state of the block `id`, or `None` if it is unknown.
///
/// # Errors
/// If the store fails.
pub fn block_state(tables: &dyn Tables, id: BlockId) -> Result<Option<BlockState>, StoreError> {
    Ok(find(tables, id)?.map(|(inode, index, record)| {
        let writing = in_progress(&record);
        let generation =
            Generation(writing.map_or(record.generation, |writing| writing.generation));
        BlockState { inode, index, generation, is_committed: writing.is_none() }
    }))
}

/// The details of a file's end that are needed to choose the pipeline for an append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tail {
    /// The file's owner.
    pub owner: String,
    /// The file's replication factor.
    pub replication: u32,
    /// The file's block size in bytes.
    pub block_bytes: u64,
    /// The partial block that the append continues; `None` if the append starts at a block boundary.
    pub block: Option<Block>,
    /// Whether the partial block is in a stripe or was rewound. It is then rewritten instead.
    pub is_frozen: bool,
}

/// Returns the partial block that an append to `path` continues: the one at the end of the file, or at the truncation
/// offset `cut`. There is no such block at a block boundary, or if the file is being written.
///
/// # Errors
/// `NotFound`, `NotADirectory`, `IsADirectory`, or if the store fails.
pub fn tail(tables: &dyn Tables, path: &FsPath, cut: Option<u64>) -> Result<Tail, NamespaceError> {
    let inode = lookup(tables, path)?;
    let record = inodes::require(tables, inode)?;
    let Some(file) = &record.file else {
        let path = path.as_str().to_owned();
        return Err(doldam_proto::FsError::IsADirectory { path }.into());
    };
    link::refuse(path.as_str(), &record)?;
    let length = cut.map_or(file.length, |cut| cut.min(file.length));
    let found = match &file.pending {
        Some(_) => None,
        None => tail_of(tables, inode, file, length)?,
    };
    // A frozen block is never continued, so it needs no pipeline and no live replica.
    let is_frozen = found.as_ref().is_some_and(|(_, record)| is_frozen(record));
    let found = match found.filter(|_| !is_frozen) {
        Some((_, record)) => block(tables, BlockId(record.block_id))?,
        None => None,
    };
    let (replication, block_bytes) = (file.replication, file.block_bytes);
    Ok(Tail { owner: record.owner, replication, block_bytes, block: found, is_frozen })
}

/// The prefix of a block in lease recovery that is known to be on stable storage. Automatic recovery never ends the
/// file before that prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Floor {
    /// No bytes are known to be durable, so the file may end with the previous block.
    Nothing,
    /// The whole content that was committed before the block was reopened for append.
    Committed {
        /// The generation stamp of that content.
        generation: Generation,
        /// The committed length in bytes.
        length: u64,
        /// The hash of the committed bytes.
        chaining_value: ChainingValue,
        /// For block 0, the file's digest if it ends at `length`.
        root_value: Option<FileDigest>,
    },
    /// The prefix that the writer last synced.
    Synced {
        /// The synced length in bytes.
        length: u64,
        /// The hash of the synced bytes.
        chaining_value: ChainingValue,
        /// For block 0, the file's digest if it ends at `length`.
        root_value: Option<FileDigest>,
    },
    /// The prefix of the committed content that a truncate kept. Its hash is not known.
    Cut {
        /// The length of the prefix in bytes.
        length: u64,
    },
}

impl Floor {
    /// Returns the length of the durable prefix in bytes.
    pub fn length(self) -> u64 {
        match self {
            Self::Nothing => 0,
            Self::Committed { length, .. } | Self::Synced { length, .. } | Self::Cut { length } => {
                length
            }
        }
    }

    /// Returns the hash of the durable prefix, if it is known.
    pub fn chaining_value(self) -> Option<ChainingValue> {
        match self {
            Self::Committed { chaining_value, .. } | Self::Synced { chaining_value, .. } => {
                Some(chaining_value)
            }
            Self::Nothing | Self::Cut { .. } => None,
        }
    }

    fn of(block: &BlockRecord) -> Option<Self> {
        let value = |bytes: &[u8]| ChainingValue::from_slice(bytes);
        Some(match (&block.synced, &block.open) {
            (Some(synced), _) => Self::Synced {
                length: synced.length,
                chaining_value: value(&synced.chaining_value)?,
                root_value: FileDigest::from_slice(&synced.root_value),
            },
            (None, Some(open)) if open.start < block.length => Self::Cut { length: open.start },
            (None, Some(_)) => Self::Committed {
                generation: Generation(block.generation),
                length: block.length,
                chaining_value: value(&block.chaining_value)?,
                root_value: FileDigest::from_slice(&block.root_value),
            },
            (None, None) => Self::Nothing,
        })
    }
}

/// A file in lease recovery, and the state of its last block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovering {
    /// The file's inode id.
    pub inode: InodeId,
    /// The file's last block.
    pub block: BlockId,
    /// The recovery's generation stamp, which was never given to a writer.
    pub generation: Generation,
    /// The block's byte offset in the file.
    pub file_offset: u64,
    /// The file's block size in bytes.
    pub block_bytes: u64,
    /// The number of bytes of the block that readers see.
    pub length: u64,
    /// The generation stamp under which the visible bytes were flushed.
    pub flushed_under: Generation,
    /// The hash of the visible bytes.
    pub chaining_value: ChainingValue,
    /// For block 0, the file's digest if it ends at `length`.
    pub root_value: Option<FileDigest>,
    /// The datanodes that may have any part of the block.
    pub nodes: Vec<NodeId>,
    /// The datanodes that may have the visible bytes. All must respond before those bytes count as lost.
    pub must_answer: Vec<NodeId>,
    /// The datanodes that may have more flushed bytes than are visible.
    pub unheard: Vec<NodeId>,
    /// The prefix of the block that is on stable storage.
    pub floor: Floor,
    /// The file's replication factor.
    pub wanted: u32,
}

/// Returns the lease recovery state of the file `inode`, or `None` if it is not being recovered.
///
/// # Errors
/// If the store fails.
pub fn recovering(tables: &dyn Tables, inode: InodeId) -> Result<Option<Recovering>, StoreError> {
    let Some(file) = inodes::get(tables, inode)?.and_then(|record| record.file) else {
        return Ok(None);
    };
    let is_ours = |write: &doldam_proto::wire::PendingWrite| {
        write.client_id == NAMENODE.0.as_slice() && write.visible
    };
    if !file.pending.as_ref().is_some_and(is_ours) {
        return Ok(None);
    }
    let last = file.block_count.saturating_sub(1);
    let mut open = None;
    blocks::scan(tables, inode, last, &mut |index, record| {
        let is_open = in_progress(&record).is_some();
        if is_open {
            open = Some((index, record));
        }
        if is_open { BREAK } else { CONTINUE }
    })?;
    let wrong =
        || damaged(Table::Blocks, format!("{inode} is in lease recovery but has no open block"));
    let (index, record) = open.ok_or_else(wrong)?;
    let (Some(writing), Some(flushed)) = (in_progress(&record), &record.flushed) else {
        return Err(wrong());
    };
    let mut nodes = writing_nodes(&record);
    if record.committed {
        nodes.extend(&record.replicas);
    }
    let nodes = distinct_nodes(&nodes);
    // If the visible length is within the committed length, as after a truncate, the committed replicas may have those
    // bytes too.
    let is_old = record.committed && flushed.length <= record.length;
    let must_answer = if is_old { nodes.clone() } else { node_ids(&flushed.nodes) };
    Ok(Some(Recovering {
        inode,
        block: BlockId(record.block_id),
        generation: Generation(writing.generation),
        file_offset: u64::from(index) * file.block_bytes,
        block_bytes: file.block_bytes,
        length: flushed.length,
        flushed_under: Generation(flushed.generation),
        chaining_value: ChainingValue::from_slice(&flushed.chaining_value).ok_or_else(wrong)?,
        root_value: FileDigest::from_slice(&flushed.root_value),
        nodes,
        must_answer,
        unheard: node_ids(&flushed.unheard),
        floor: Floor::of(&record).ok_or_else(wrong)?,
        wanted: record.wanted,
    }))
}

/// If `replica` predates a lease recovery that did not hear from `node`, returns the block's file and that recovery.
pub(crate) fn unheard_replica(
    tables: &dyn Tables,
    node: NodeId,
    replica: &ReplicaId,
) -> Result<Option<(InodeId, UnheardNode)>, StoreError> {
    let Some((inode, _, record)) = find(tables, replica.block)? else { return Ok(None) };
    let is_it = |it: &UnheardNode| it.node_id == node.0 && replica.generation.0 <= it.generation;
    Ok(record.unheard.into_iter().find(is_it).map(|unheard| (inode, unheard)))
}

/// Returns up to `max` files in lease recovery with inode ids above `after`, in id order.
///
/// # Errors
/// If the store fails.
pub fn in_recovery(
    tables: &dyn Tables,
    after: InodeId,
    max: usize,
) -> Result<Vec<InodeId>, StoreError> {
    let mut found = Vec::new();
    leases::scan_from(tables, NAMENODE, after.0.saturating_add(1), &mut |inode| {
        if found.len() == max {
            return BREAK;
        }
        found.push(inode);
        CONTINUE
    })?;
    Ok(found)
}

fn distinct_nodes(nodes: &[u32]) -> Vec<NodeId> {
    let mut found = Vec::new();
    for node in node_ids(nodes) {
        if !found.contains(&node) {
            found.push(node);
        }
    }
    found
}

fn node_ids(nodes: &[u32]) -> Vec<NodeId> {
    nodes.iter().map(|node| NodeId(*node)).collect()
}

/// The position of a search through all leases.
///
/// The namenode's own leases come last. So a search also finds the files that enter lease recovery meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LeaseCursor(ClientId, InodeId);

impl LeaseCursor {
    pub(crate) const START: Self = Self(NAMENODE, InodeId(u64::MAX));
}

/// Returns up to `max` files that are being written, and the position after them unless the search is complete.
pub(crate) fn leased_page(
    tables: &dyn Tables,
    after: LeaseCursor,
    max: usize,
) -> Result<(Vec<InodeId>, Option<LeaseCursor>), StoreError> {
    if after.0 == NAMENODE && after != LeaseCursor::START {
        let found = in_recovery(tables, after.1, max)?;
        let next = found.get(max - 1).map(|last| LeaseCursor(NAMENODE, *last));
        return Ok((found, next));
    }
    let mut found = Vec::new();
    let mut next = LeaseCursor(NAMENODE, InodeId(0));
    leases::scan_after(tables, after.0, after.1, &mut |client, inode| {
        found.push(inode);
        if found.len() < max {
            return CONTINUE;
        }
        next = LeaseCursor(client, inode);
        BREAK
    })?;
    Ok((found, Some(next)))
}

/// Returns the blocks of the file `inode` that are being written to `node`. Omits a spare block, which cannot be
/// committed on a datanode that is leaving.
pub(crate) fn open_blocks_on(
    tables: &dyn Tables,
    inode: InodeId,
    node: NodeId,
) -> Result<Vec<BlockId>, StoreError> {
    let mut found = Vec::new();
    blocks::scan(tables, inode, 0, &mut |_, block| {
        found.extend(is_open_on(&block, node.0).then_some(BlockId(block.block_id)));
        CONTINUE
    })?;
    if !found.is_empty() && holds_spare(tables, inode)? {
        found.clear();
    }
    Ok(found)
}

/// Returns the open blocks on `node` of the deleted files that have no lease, among up to `max` inodes that snapshots
/// keep from `first` on. Omits the blocks that were also flushed to one of `stand_ins`. Also returns the next inode,
/// unless these were the last.
pub(crate) fn abandoned_blocks_on(
    tables: &dyn Tables,
    node: NodeId,
    stand_ins: &[NodeId],
    first: InodeId,
    max: usize,
) -> Result<(Vec<BlockId>, Option<InodeId>), StoreError> {
    let mut found = Vec::new();
    let mut next = None;
    let mut left = max;
    snapshot_refs::scan_from(tables, first, &mut |inode, _| {
        if left == 0 {
            next = Some(inode);
            return BREAK;
        }
        left -= 1;
        let block = abandoned_block(tables, inode)?.filter(|block| is_open_on(block, node.0));
        let block =
            block.filter(|it| !stand_ins.iter().any(|other| floor_holders(it).contains(&other.0)));
        found.extend(block.map(|block| BlockId(block.block_id)));
        CONTINUE
    })?;
    Ok((found, next))
}

/// Returns the lowest `max` inode ids above `after` among the files that are being written.
pub(crate) fn leased_after(
    tables: &dyn Tables,
    after: InodeId,
    max: usize,
) -> Result<Vec<InodeId>, StoreError> {
    let mut lowest = std::collections::BinaryHeap::new();
    leases::scan_all(tables, &mut |_, inode| {
        lowest.extend((inode > after).then_some(inode));
        if lowest.len() > max {
            lowest.pop();
        }
        CONTINUE
    })?;
    Ok(lowest.into_sorted_vec())
}

/// Whether the file `inode` has an open block on one of `nodes`.
pub(crate) fn is_writing_to(
    tables: &dyn Tables,
    inode: InodeId,
    nodes: &[NodeId],
) -> Result<bool, StoreError> {
    let mut found = false;
    blocks::scan(tables, inode, 0, &mut |_, block| {
        found = nodes.iter().any(|node| is_open_on(&block, node.0));
        if found { BREAK } else { CONTINUE }
    })?;
    Ok(found)
}

/// Whether `inode` only holds a spare block.
pub(crate) fn holds_spare(tables: &dyn Tables, inode: InodeId) -> Result<bool, StoreError> {
    Ok(inodes::get(tables, inode)?.and_then(|it| it.file?.pending).is_some_and(|it| it.is_spare))
}

/// Whether `node` has or is receiving uncommitted data of this block.
fn is_open_on(block: &BlockRecord, node: u32) -> bool {
    let finished = block.open.as_ref().and_then(|open| open.commit.as_ref());
    in_progress(block).is_some_and(|writing| writing.targets.contains(&node))
        || finished.is_some_and(|commit| commit.node_ids.contains(&node))
        || has_flushed(block, node)
}

fn from_write(tables: &dyn Tables, write: Write) -> Result<WriteView, NamespaceError> {
    let wrong = || damaged(Table::Inodes, format!("the writer of {} has no id", write.id));
    let client = ClientId::from_slice(&write.pending.client_id).ok_or_else(wrong)?;
    let patched = write.pending.patched.as_ref().map(|file| InodeId(file.inode_id));
    let path = match patched.zip(patched.map(|id| inodes::get(tables, id)).transpose()?.flatten()) {
        Some((id, record)) => ascend(tables, id, &record)?,
        None => ascend(tables, write.id, &write.inode)?,
    };
    Ok(WriteView {
        inode: write.id,
        path: path.display_path(),
        client,
        replication: write.file.replication,
        block_bytes: write.file.block_bytes,
        durability: write.file.durability().into(),
        visible: write.pending.visible,
        holder: write.pending.holder,
        owner: write.inode.owner,
    })
}
