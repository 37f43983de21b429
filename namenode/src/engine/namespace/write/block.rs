//! Allocates and commits the blocks of a file being written, and replaces blocks whose pipeline failed.

use doldam_proto::FsError;
use doldam_proto::block::BlockCommit;
use doldam_proto::id::{BlockId, Generation, InodeId};
use doldam_proto::limits::{FILE_BLOCKS_MAX, LOCATE_BLOCKS_MAX, REPLICATION_MAX};
use doldam_proto::wire;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    AllocateBlockCommand, AllocateOutcome, BlockRecord, CommitBlocksCommand, Done,
};

use super::lease::{Write, require_blocks};
use super::open_block::{
    VisibleContent, committed, drop_all, floor, in_progress, newest, promoted, seen_of_commit,
};
use super::truncated_blocks::is_aside;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::block_map::replica_index;
use crate::engine::namespace::erasure::stripe;
use crate::engine::namespace::object::part::start_of;
use crate::engine::namespace::resolve::ascend;
use crate::engine::namespace::snapshot::copy_on_write;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::{block_owners, blocks, damaged, inodes};
use crate::engine::tables::Table;

/// The generation stamp of every new block. A block that is resent from its start gets a new id instead.
pub(crate) const FIRST_GENERATION: Generation = Generation(1);

/// Commits the finished blocks, then allocates a block at `index`. The index must be free, or hold an uncommitted block
/// that the command replaces. The partial replicas of a replaced block are deleted.
pub(crate) fn allocate(
    txn: &mut Transaction<'_>,
    command: &AllocateBlockCommand,
) -> Result<Kind, NamespaceError> {
    let mut write = require_blocks(txn, command.inode_id)?;
    commit_and_store_reach(txn, &mut write, &command.commits)?;
    let index = command.index;
    if index >= FILE_BLOCKS_MAX {
        let why = format!("{index} must be less than {FILE_BLOCKS_MAX}; use a larger block size");
        return Err(FsError::InvalidArgument { field: "index".to_owned(), why }.into());
    }
    if let Some(patch) = &write.pending.patched
        && u64::from(index) * write.file.block_bytes >= patch.length
    {
        let why = format!("{index} lies beyond the end of a file of {} bytes", patch.length);
        return Err(FsError::InvalidArgument { field: "index".to_owned(), why }.into());
    }
    let replaced = command.replaces_block_id;
    match blocks::get(&txn.set, write.id, index)? {
        None if replaced == 0 => {}
        None => {
            let why = format!("cannot be replaced: there is no block at index {index}");
            return Err(FsError::BlockMismatch { block: replaced, generation: 0, why }.into());
        }
        Some(existing)
            if existing.block_id == replaced
                && !existing.committed
                && existing.flushed.is_none() =>
        {
            remove(txn, write.id, index, &existing)?;
        }
        Some(existing) => {
            let state = match (existing.committed, &existing.flushed) {
                (true, _) => "committed",
                (false, Some(_)) => "flushed",
                (false, None) => "allocated",
            };
            let why = format!("is already {state} at index {index}");
            return Err(mismatch(&existing, why).into());
        }
    }
    if command.targets.is_empty() {
        let path = ascend(&txn.set, write.id, &write.inode)?.display_path();
        return Err(FsError::NoDatanodes { path, refusals: Vec::new(), shortage: None }.into());
    }
    check_targets(txn, "targets", &command.targets)?;
    let wanted = write.file.replication;
    if write.pending.patched.is_none() {
        txn.space_needed = Some((InodeId(write.inode.parent_id), u64::from(wanted)));
    }
    txn.rewrites_tail = txn.counters.past.is_some()
        && command.commits.is_empty()
        && u64::from(index) * write.file.block_bytes < write.pending.least_length
        && write.pending.aside_count > 0;
    let (block, generation) = put_new_block(txn, write.id, index, wanted, command.targets.clone());
    let outcome = AllocateOutcome {
        block_id: block.0,
        generation: generation.0,
        targets: command.targets.clone(),
    };
    Ok(Kind::Allocate(outcome))
}

/// Commits finished blocks.
pub(crate) fn commit_blocks(
    txn: &mut Transaction<'_>,
    command: &CommitBlocksCommand,
) -> Result<Kind, NamespaceError> {
    let mut write = require_blocks(txn, command.inode_id)?;
    commit_and_store_reach(txn, &mut write, &command.commits)?;
    Ok(Kind::Done(Done {}))
}

/// Commits blocks of a write that stays open, and stores the write's new committed length (`reach`).
fn commit_and_store_reach(
    txn: &mut Transaction<'_>,
    write: &mut Write,
    commits: &[wire::BlockCommit],
) -> Result<(), NamespaceError> {
    let before = write.inode.reach;
    commit_all(txn, write, commits)?;
    if write.inode.reach != before {
        inodes::put(&mut txn.set, write.id, &write.inode);
    }
    Ok(())
}

/// Commits each of `commits`. Repeating a commit with the same content does nothing. Updates `write.inode.reach`, the
/// end of the committed data, which the caller must store.
pub(crate) fn commit_all(
    txn: &mut Transaction<'_>,
    write: &mut Write,
    commits: &[wire::BlockCommit],
) -> Result<(), NamespaceError> {
    if commits.len() > LOCATE_BLOCKS_MAX as usize {
        let why = format!("{} exceed the limit of {LOCATE_BLOCKS_MAX}", commits.len());
        return Err(FsError::InvalidArgument { field: "commits".to_owned(), why }.into());
    }
    for commit in commits {
        let commit = BlockCommit::try_from(commit.clone()).map_err(FsError::from)?;
        let index = commit_one(txn, write, &commit)?;
        let end = (u64::from(index) * write.file.block_bytes).max(start_of(write)) + commit.length;
        write.inode.reach = write.inode.reach.max(end);
    }
    Ok(())
}

/// Commits one block, and returns its index in the file.
fn commit_one(
    txn: &mut Transaction<'_>,
    write: &Write,
    commit: &BlockCommit,
) -> Result<u32, NamespaceError> {
    let (index, before) = own_block(txn, write, commit.id, commit.generation)?;
    let wire = wire::BlockCommit::from(commit.clone());
    let writing = in_progress(&before);
    if writing.is_none_or(|writing| writing.generation != commit.generation.0) {
        let earlier = match before.open.as_ref().and_then(|open| open.commit.as_ref()) {
            Some(waiting) if waiting.generation == wire.generation => Some(seen_of_commit(waiting)),
            Some(_) | None => before.committed.then(|| committed(&before)),
        };
        return refuse_unless_same(&wire, earlier, &before).map(|()| index);
    }
    check_content(txn, write, index, commit)?;
    if commit.length < floor(&before) {
        let why = format!("is shorter than its initial {} bytes", floor(&before));
        return Err(mismatch_of(commit, why).into());
    }
    let mut after = before.clone();
    match &mut after.open {
        Some(open) if write.pending.untouched => {
            open.commit = Some(wire);
        }
        Some(_) | None => {
            after = promoted(txn, &before, &wire);
            // Readers keep seeing the old content until the next flush.
            let shown = before.flushed.clone().or_else(|| as_flushed(&before));
            after.flushed = shown.map(|shown| wire::FlushedBlock { nodes: Vec::new(), ..shown });
        }
    }
    blocks::put(&mut txn.set, write.id, index, &after);
    replica_index::update(txn, Some(&before), Some(&after))?;
    Ok(index)
}

/// Handles a commit whose generation stamp is not the one being written. Accepts it only if it repeats an earlier
/// commit.
fn refuse_unless_same(
    commit: &wire::BlockCommit,
    earlier: Option<VisibleContent<'_>>,
    before: &BlockRecord,
) -> Result<(), NamespaceError> {
    let generation = commit.generation;
    let refuse = |why| {
        let block = commit.block_id;
        Err(NamespaceError::from(FsError::BlockMismatch { block, generation, why }))
    };
    let Some(earlier) = earlier.filter(|earlier| earlier.generation == generation) else {
        return refuse(format!("now has generation {}", newest(before)));
    };
    let is_same = earlier.length == commit.length
        && earlier.chaining_value == commit.chaining_value
        && earlier.root_value == commit.root_value;
    if is_same { Ok(()) } else { refuse("was committed with different content".to_owned()) }
}

/// Returns a block's committed content as a flush record, so that readers keep seeing it after a newer generation is
/// committed.
fn as_flushed(block: &BlockRecord) -> Option<wire::FlushedBlock> {
    let seen = block.committed.then(|| committed(block))?;
    Some(wire::FlushedBlock {
        deferred: false,
        unheard: Vec::new(),
        generation: seen.generation,
        length: seen.length,
        chaining_value: block.chaining_value.clone(),
        root_value: block.root_value.clone(),
        nodes: Vec::new(),
    })
}

/// Returns the index and record of the block `id`, which must belong to `write`.
pub(crate) fn own_block(
    txn: &Transaction<'_>,
    write: &Write,
    id: BlockId,
    generation: Generation,
) -> Result<(u32, BlockRecord), NamespaceError> {
    let index = match block_owners::get(&txn.set, id)? {
        Some((owner, index)) if owner == write.id && !is_aside(index) => index,
        Some(_) | None => {
            let (block, generation) = (id.0, generation.0);
            let why = "does not belong to this write".to_owned();
            return Err(FsError::BlockMismatch { block, generation, why }.into());
        }
    };
    let missing = || damaged(Table::Blocks, format!("block {id} is missing from its file"));
    let record = blocks::get(&txn.set, write.id, index)?
        .filter(|block| block.block_id == id.0)
        .ok_or_else(missing)?;
    Ok((index, record))
}

/// Validates the length, root hash and datanodes that a writer reports for a block.
pub(crate) fn check_content(
    txn: &Transaction<'_>,
    write: &Write,
    index: u32,
    commit: &BlockCommit,
) -> Result<(), FsError> {
    if commit.length > write.file.block_bytes {
        let (length, most) = (commit.length, write.file.block_bytes);
        let why = format!("has {length} bytes in a file with blocks of {most}");
        return Err(mismatch_of(commit, why));
    }
    if commit.root_value.is_some() != (index == 0) {
        let why = "the first block must have a root hash, and no other block may".to_owned();
        return Err(mismatch_of(commit, why));
    }
    let nodes: Vec<u32> = commit.nodes.iter().map(|node| node.0).collect();
    check_targets(txn, "node_ids", &nodes)
}

/// Returns the error that rejects `commit`.
pub(crate) fn mismatch_of(commit: &BlockCommit, why: String) -> FsError {
    FsError::BlockMismatch { block: commit.id.0, generation: commit.generation.0, why }
}

/// Allocates a new block at the unused `index` of a file.
pub(crate) fn put_new_block(
    txn: &mut Transaction<'_>,
    inode: InodeId,
    index: u32,
    wanted: u32,
    targets: Vec<u32>,
) -> (BlockId, Generation) {
    let block = txn.next_block();
    let record = BlockRecord {
        block_id: block.0,
        generation: FIRST_GENERATION.0,
        wanted,
        replicas: targets,
        ..BlockRecord::default()
    };
    blocks::put(&mut txn.set, inode, index, &record);
    block_owners::put(&mut txn.set, block, inode, index);
    (block, FIRST_GENERATION)
}

/// Moves the block at `index` of the file `from` to the same index of `target`, which must be unused.
pub(crate) fn move_to(
    txn: &mut Transaction<'_>,
    from: InodeId,
    index: u32,
    before: &BlockRecord,
    target: &Write,
) -> Result<(), NamespaceError> {
    let after = BlockRecord { wanted: target.file.replication, ..before.clone() };
    blocks::delete(&mut txn.set, from, index);
    blocks::put(&mut txn.set, target.id, index, &after);
    block_owners::put(&mut txn.set, BlockId(after.block_id), target.id, index);
    replica_index::update(txn, Some(before), Some(&after))
}

/// Takes a visible block from its file. It is removed, unless a snapshot or history needs it.
pub(super) fn discard_block(
    txn: &mut Transaction<'_>,
    file: &Write,
    index: u32,
    block: &BlockRecord,
) -> Result<(), NamespaceError> {
    if copy_on_write::may_keep(txn) {
        Ok(copy_on_write::detach_block(txn, file, index, block)?)
    } else {
        remove(txn, file.id, index, block)
    }
}

/// Removes a block and deletes its replicas. A member of a stripe is kept as long as the stripe.
///
/// # Errors
/// Damaged metadata if `BlockOwners` names another owner: the replicas would be those of another file.
pub(crate) fn remove(
    txn: &mut Transaction<'_>,
    inode: InodeId,
    index: u32,
    block: &BlockRecord,
) -> Result<(), NamespaceError> {
    let owner = block_owners::get(&txn.set, BlockId(block.block_id))?;
    if owner != Some((inode, index)) {
        let owner = owner.map_or_else(
            || "no file".to_owned(),
            |(inode, index)| format!("inode {inode} at index {index}"),
        );
        let what = format!(
            "inode {inode} lists block {} at index {index}, but the block belongs to {owner}; no replica was deleted",
            block.block_id
        );
        return Err(damaged(Table::Blocks, what).into());
    }
    if block.stripe_id != 0 {
        return stripe::retire(txn, inode, index, block);
    }
    blocks::delete(&mut txn.set, inode, index);
    block_owners::delete(&mut txn.set, BlockId(block.block_id));
    drop_all(txn, block);
    replica_index::update(txn, Some(block), None)
}

/// Checks that a list of datanodes is within the replication limit, and has no unknown or duplicate ids.
pub(crate) fn check_targets(
    txn: &Transaction<'_>,
    field: &str,
    nodes: &[u32],
) -> Result<(), FsError> {
    let refuse = |why| Err(FsError::InvalidArgument { field: field.to_owned(), why });
    if nodes.len() > REPLICATION_MAX as usize {
        return refuse(format!("{} nodes exceed the limit of {REPLICATION_MAX}", nodes.len()));
    }
    for (position, node) in nodes.iter().enumerate() {
        if nodes[..position].contains(node) {
            return refuse(format!("datanode {node} is specified twice"));
        }
        if !txn.knows_node(*node) {
            return refuse(format!("datanode {node} never registered"));
        }
    }
    Ok(())
}

/// Returns the error for a command that conflicts with the record `block`.
pub(crate) fn mismatch(block: &BlockRecord, why: impl Into<String>) -> FsError {
    let (block, generation) = (block.block_id, block.generation);
    FsError::BlockMismatch { block, generation, why: why.into() }
}

#[cfg(test)]
mod tests;
