//! Prevents the reuse of block ids after the namenode is restored from an older copy.
//!
//! Datanodes may still hold blocks that were allocated after the copy was taken. If such an id were reused, their
//! replicas would pass for replicas of the new block. So allocation continues far beyond the highest id that datanodes
//! have reported. Replicas with ids in between are kept, because a newer copy of the metadata may be found. They become
//! orphans once an administrator discards them.
//!
//! Some values are still issued twice, once before and once after the restore. These are the ids allocated before the
//! first datanode with newer blocks registered, and the generation stamps of blocks that are appended to both before
//! and after the restore. So a replica of such a block is *ambiguous* unless it is among the block's locations: it may
//! hold other bytes. If such a block is deleted after the restore, the remaining replicas with its id may date from
//! before the restore and are kept too. See `docs/development/decisions/0025-block-ids-after-restore.md`.

use std::ops::Range;

use doldam_proto::FsError;
use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::BlockId;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    BlockRecord, Done, NoteGenerationCommand, SkipBlocksCommand, SkippedBlocks, SkippedRange,
};

use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::erasure::adopt::forget_unsealed;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::write::open_block::newest;
use crate::engine::records::{block_owners, blocks, format, meta};
use crate::engine::tables::{StoreError, Tables};

/// Block allocation resumes at a multiple of this value. The gap allows for datanodes that register later with even
/// newer blocks.
const ID_GAP: u64 = 1 << 32;
/// No namenode issues generation stamps this large, so a datanode cannot exhaust them by reporting one.
const GENERATION_MAX: u64 = 1 << 62;

/// The ranges of block ids that may have been allocated after the backup from which this namenode was restored.
#[derive(Debug, Clone, Default)]
pub struct ReservedIdRanges(SkippedBlocks);

impl ReservedIdRanges {
    /// Reads the block id ranges from the metadata.
    ///
    /// # Errors
    /// If the store fails.
    pub fn of(tables: &dyn Tables) -> Result<Self, StoreError> {
        meta::skipped_blocks(tables).map(Self)
    }

    /// Returns the ranges that still protect replicas of unknown blocks.
    pub fn kept(&self) -> impl Iterator<Item = Range<u64>> {
        let first =
            |range: &SkippedRange| if range.shared == 0 { range.skipped } else { range.shared };
        self.0.ranges.iter().filter(|range| !range.discarded).map(move |it| first(it)..it.end)
    }

    /// Whether the replicas of `block` must be kept. That is the case if `tables` have no such block, but it may have
    /// been created after the backup from which they were restored.
    ///
    /// # Errors
    /// If the store fails.
    pub fn keeps(&self, tables: &dyn Tables, block: BlockId) -> Result<bool, StoreError> {
        let may_be_newer = self.kept().any(|range| range.contains(&block.0));
        Ok(may_be_newer && block_owners::get(tables, block)?.is_none())
    }

    /// Whether the replica's id and generation stamp may have been issued twice because of a restore, so that it may
    /// hold other bytes than the block in the metadata.
    pub fn is_ambiguous(&self, replica: &ReplicaId) -> bool {
        self.0.ranges.iter().any(|range| replica.block.0 < range.skipped)
    }

    /// Returns the end of the last range. For all lower block ids, it is known whether they may have been allocated
    /// after the restored backup was taken.
    pub fn known_to(&self) -> BlockId {
        BlockId(self.0.ranges.last().map_or(1, |range| range.end))
    }
}

/// Whether a block that the metadata lacks may be missing only because of a restore from an older copy. If not, its
/// replicas can be deleted.
pub(crate) fn may_be_newer(tables: &dyn Tables, block: BlockId) -> Result<bool, StoreError> {
    let was_given = (1..meta::counters(tables)?.next_block).contains(&block.0);
    Ok(!was_given || ReservedIdRanges::of(tables)?.keeps(tables, block)?)
}

/// Skips all block ids that may have been allocated after the restored backup was taken. Does nothing if they were
/// already skipped.
pub(crate) fn skip(
    txn: &mut Transaction<'_>,
    command: SkipBlocksCommand,
) -> Result<Kind, NamespaceError> {
    let SkipBlocksCommand { first_block, last_block } = command;
    let next = txn.counters.next_block;
    let known = ReservedIdRanges::of(&txn.set)?;
    let first = first_block.max(known.known_to().0).min(next);
    if last_block < first {
        return Ok(Kind::Done(Done {}));
    }
    let end = (last_block.max(next) / ID_GAP + 1).checked_mul(ID_GAP).ok_or_else(|| {
        let why = format!("invalid block id {last_block}: no ids would remain for new blocks");
        FsError::InvalidArgument { field: "last_block".to_owned(), why }
    })?;
    let ReservedIdRanges(mut known) = known;
    let shared = forget_unsealed(txn, BlockId(first_block))?.map_or(first, |it| it.min(first));
    known.ranges.push(SkippedRange { skipped: next, end, discarded: false, shared });
    meta::put_skipped_blocks(&mut txn.set, &known);
    txn.counters.next_block = end;
    // Skip inode ids too: clients that opened a file before the restore still refer to it by inode id.
    txn.counters.next_inode += ID_GAP;
    Ok(Kind::Done(Done {}))
}

/// Makes later writers of a block skip a generation stamp that was issued after the backup. Does nothing while the
/// block is being written.
pub(crate) fn note_generation(
    txn: &mut Transaction<'_>,
    command: NoteGenerationCommand,
) -> Result<Kind, NamespaceError> {
    if let Some((inode, index)) = block_owners::get(&txn.set, BlockId(command.block_id))?
        && let Some(block) = blocks::get(&txn.set, inode, index)?
        && block.committed
        && block.open.is_none()
        && (newest(&block) + 1..GENERATION_MAX).contains(&command.generation)
    {
        blocks::put(
            &mut txn.set,
            inode,
            index,
            &BlockRecord { last_generation: command.generation, ..block },
        );
        format::raise(&mut txn.set, format::SAFE_DEFAULTS)?;
    }
    Ok(Kind::Done(Done {}))
}

/// Confirms the restore: opens its gate, so that the replicas of blocks that the metadata does not know are deleted.
pub(crate) fn discard(txn: &mut Transaction<'_>) -> Result<Kind, NamespaceError> {
    let known = ReservedIdRanges::of(&txn.set)?;
    if known.kept().next().is_some() {
        let ReservedIdRanges(mut known) = known;
        known.ranges.iter_mut().for_each(|range| range.discarded = true);
        meta::put_skipped_blocks(&mut txn.set, &known);
    }
    Ok(Kind::Done(Done {}))
}

#[cfg(test)]
mod tests;
