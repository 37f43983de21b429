//! Prevents the reuse of block ids after the namenode is restored from an older copy.
//!
//! If an id were reused, a replica of the newer state's block would pass for a replica of the new block. So allocation
//! continues far beyond the highest id that datanodes have reported. Replicas with ids in between are kept, because a
//! newer copy of the metadata may be found. They become orphans once an administrator discards them.
//!
//! Some values are still issued twice: ids allocated before the first datanode with newer blocks registered, and
//! generation stamps of blocks appended to in both states. So a replica of such a block is *ambiguous* unless it is
//! among the block's locations: it may hold other bytes. If such a block is deleted here, the remaining replicas with
//! its id may belong to the other state and are kept too. See `docs/decisions/0025-an-old-copy-gives-no-id-again.md`.

use doldam_proto::FsError;
use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::BlockId;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{Done, SkipBlocksCommand, SkippedBlocks, SkippedRange};

use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::{block_owners, meta};
use crate::engine::tables::{StoreError, Tables};

/// New ids begin at a multiple of this: datanodes that register later may have newer blocks than the first one.
const APART: u64 = 1 << 32;

/// What is known of ids that a newer state gave.
#[derive(Debug, Clone, Default)]
pub struct ReservedIdRanges(SkippedBlocks);

impl ReservedIdRanges {
    /// As the state has them.
    ///
    /// # Errors
    /// If the store fails.
    pub fn of(tables: &dyn Tables) -> Result<Self, StoreError> {
        meta::skipped_blocks(tables).map(Self)
    }

    /// Whether replicas of blocks are kept that this state does not know.
    pub fn keeps_any(&self) -> bool {
        self.0.ranges.iter().any(|range| !range.discarded)
    }

    /// Whether those of `block` are: `tables` do not know it, and a newer state may.
    ///
    /// # Errors
    /// If the store fails.
    pub fn keeps(&self, tables: &dyn Tables, block: BlockId) -> Result<bool, StoreError> {
        let is_in = |range: &SkippedRange| {
            let first = if range.shared == 0 { range.skipped } else { range.shared };
            (first..range.end).contains(&block.0)
        };
        let may_be_newer = self.0.ranges.iter().any(|range| !range.discarded && is_in(range));
        Ok(may_be_newer && block_owners::get(tables, block)?.is_none())
    }

    /// Whether a replica may have other bytes than what the state knows under its id and generation.
    pub fn is_ambiguous(&self, replica: &ReplicaId) -> bool {
        self.0.ranges.iter().any(|range| replica.block.0 < range.skipped)
    }

    /// Of all ids below this one it is known whether a newer state gave them.
    pub fn known_to(&self) -> BlockId {
        BlockId(self.0.ranges.last().map_or(1, |range| range.end))
    }
}

/// Whether a block that has no record here may have one in a newer state. Else its replicas are nobody's.
pub(crate) fn may_be_newer(tables: &dyn Tables, block: BlockId) -> Result<bool, StoreError> {
    let was_given = (1..meta::counters(tables)?.next_block).contains(&block.0);
    Ok(!was_given || ReservedIdRanges::of(tables)?.keeps(tables, block)?)
}

/// Passes over all ids that a newer state may have given. Does nothing if that was done.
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
    let end = (last_block.max(next) / APART + 1).checked_mul(APART).ok_or_else(|| {
        let why = format!("invalid block id {last_block}: no ids would remain for new blocks");
        FsError::InvalidArgument { field: "last_block".to_owned(), why }
    })?;
    let ReservedIdRanges(mut known) = known;
    known.ranges.push(SkippedRange { skipped: next, end, discarded: false, shared: first });
    meta::put_skipped_blocks(&mut txn.set, &known);
    txn.counters.next_block = end;
    // Clients that have a file open since before know it by its inode.
    txn.counters.next_inode += APART;
    Ok(Kind::Done(Done {}))
}

/// Keeps replicas of blocks that this state does not know no longer.
pub(crate) fn discard(txn: &mut Transaction<'_>) -> Result<Kind, NamespaceError> {
    let known = ReservedIdRanges::of(&txn.set)?;
    if known.keeps_any() {
        let ReservedIdRanges(mut known) = known;
        known.ranges.iter_mut().for_each(|range| range.discarded = true);
        meta::put_skipped_blocks(&mut txn.set, &known);
    }
    Ok(Kind::Done(Done {}))
}

#[cfg(test)]
mod tests;
