//! The census: adds the existing inodes to their owners' usage and to the directories' counts of restricted
//! subdirectories.
//!
//! It begins when a cluster is secured or user quotas are first used, so other clusters do not pay for either. It runs
//! in batches between other commands. Those maintain both sums for the inodes that are already counted or new.

use doldam_proto::id::{InodeId, ROOT_INODE};
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{CensusCommand, CountersRecord, GarbageOutcome, UserUsage};

use super::owners::Ledger;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::visibility::restriction;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::{BREAK, CONTINUE, inodes, owners};

/// Maximum number of inodes and blocks that one command counts. A file's blocks are always counted together.
const ITEMS_MAX: u32 = 10_000;

pub(crate) fn has_begun(counters: &CountersRecord) -> bool {
    counters.census_end != 0
}

pub(crate) fn is_done(counters: &CountersRecord) -> bool {
    has_begun(counters) && counters.census_next >= counters.census_end
}

pub(crate) fn has_counted(counters: &CountersRecord, id: InodeId) -> bool {
    has_begun(counters) && !(counters.census_next..counters.census_end).contains(&id.0)
}

/// Counts the next batch of inodes, and reports whether more remain.
pub(crate) fn count(
    txn: &mut Transaction<'_>,
    command: CensusCommand,
) -> Result<Kind, NamespaceError> {
    if !has_begun(&txn.counters) {
        (txn.counters.census_next, txn.counters.census_end) =
            (ROOT_INODE.0, txn.counters.next_inode);
        // Records exist only if the counters of an earlier census were lost in a downgrade.
        for stale in owners::after(&txn.set, "", usize::MAX)? {
            owners::put(&mut txn.set, &UserUsage { names: 0, space: 0, ..stale });
        }
    }
    let (end, max) = (txn.counters.census_end, command.max_items.clamp(1, ITEMS_MAX));
    let mut batch = Vec::new();
    let mut items = 0_u32;
    let mut next = end;
    inodes::scan_after(&txn.set, InodeId(txn.counters.census_next - 1), &mut |id, record| {
        if id.0 >= end || items >= max {
            next = id.0.min(end);
            return BREAK;
        }
        items = items.saturating_add(record.file.as_ref().map_or(0, |file| file.block_count) + 1);
        batch.push((id, record));
        CONTINUE
    })?;
    let mut ledger = Ledger::default();
    for (id, record) in &batch {
        ledger.add_inode(&txn.set, *id, record, 1)?;
        txn.added_below.push((InodeId(record.parent_id), restriction(record)));
    }
    ledger.store(txn, false)?;
    txn.counters.census_next = next;
    Ok(Kind::Garbage(GarbageOutcome { more: next < end, items }))
}
