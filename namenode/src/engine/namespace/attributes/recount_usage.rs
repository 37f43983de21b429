//! Computes directory usage (content summaries) for a [migration](crate::migrate). This runs in
//! batches, before any request is served. After that, [`usage`](super::usage) maintains it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use doldam_proto::id::InodeId;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{CountTotalsCommand, GarbageOutcome, InodeRecord, TotalsRecord};

use super::usage::{CycleGuard, add, own};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::{BREAK, CONTINUE, inodes, totals};
use crate::engine::tables::{StoreError, Tables};

/// Maximum number of inodes that one command counts.
pub(crate) const COUNTED_MAX: u32 = 10_000;

/// Adds the next batch of inodes to the usage of their ancestors, and reports whether more inodes remain.
pub(crate) fn count(
    txn: &mut Transaction<'_>,
    command: CountTotalsCommand,
) -> Result<Kind, NamespaceError> {
    if txn.counters.totals_kept {
        return Ok(Kind::Garbage(GarbageOutcome { more: false, items: 0 }));
    }
    let max = command.max_items.clamp(1, COUNTED_MAX) as usize;
    let mut slice: Vec<(InodeId, InodeRecord)> = Vec::new();
    inodes::scan_after(&txn.set, InodeId(txn.counters.counted_to), &mut |id, record| {
        slice.push((id, record));
        if slice.len() == max { BREAK } else { CONTINUE }
    })?;
    let mut sums = BTreeMap::new();
    for (id, record) in &slice {
        if record.file.is_none() {
            entry(&mut sums, &txn.set, *id)?;
        }
        let (mut above, mut way) = (InodeId(record.parent_id), CycleGuard::default());
        while above.0 != 0 {
            way.pass(above)?;
            let sum = entry(&mut sums, &txn.set, above)?;
            add(sum.below.get_or_insert_default(), &own(record));
            above = InodeId(sum.parent_id);
        }
    }
    for (id, sum) in &sums {
        totals::put(&mut txn.set, *id, sum);
    }
    let more = slice.len() == max;
    txn.counters.totals_kept = !more;
    txn.counters.counted_to = slice.last().filter(|_| more).map_or(0, |(id, _)| id.0);
    Ok(Kind::Garbage(GarbageOutcome { more, items: slice.len() as u32 }))
}

/// Returns the running totals of a directory, and loads them on first use.
fn entry<'s>(
    sums: &'s mut BTreeMap<InodeId, TotalsRecord>,
    tables: &dyn Tables,
    id: InodeId,
) -> Result<&'s mut TotalsRecord, StoreError> {
    Ok(match sums.entry(id) {
        Entry::Occupied(known) => known.into_mut(),
        Entry::Vacant(new) => {
            let counted = totals::get(tables, id)?;
            let parent_id = inodes::require(tables, id)?.parent_id;
            new.insert(counted.unwrap_or(TotalsRecord { parent_id, ..TotalsRecord::default() }))
        }
    })
}
