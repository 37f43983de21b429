//! Checks that each directory's totals (content summary) match its subtree. Also checks that the marker for changes
//! since the last snapshot is set on all ancestors of a marked directory.

use std::collections::BTreeMap;

use doldam_proto::id::InodeId;
use doldam_proto::wire::{DirectoryTotals, TotalsRecord};

use super::{Findings, Snapshot};
use crate::engine::namespace::attributes::usage::{add, contribution, shown_in};
use crate::engine::records::{CONTINUE, meta, totals};
use crate::engine::tables::{StoreError, Table, Tables};

pub(super) fn check(
    state: &Snapshot,
    tables: &dyn Tables,
    found: &mut Findings,
) -> Result<(), StoreError> {
    if !state.counters.totals_kept {
        return Ok(()); // A migration computes the totals at start-up.
    }
    let mut expected: BTreeMap<InodeId, (u64, DirectoryTotals)> = BTreeMap::new();
    for (id, record) in state.inodes.iter().filter(|(_, record)| record.file.is_none()) {
        expected.insert(*id, (record.parent_id, DirectoryTotals::default()));
    }
    for (id, record) in &state.inodes {
        let own = contribution(&state.counters, *id, record);
        let mut above = InodeId(record.parent_id);
        // The bound guards against directory cycles, which another check reports.
        for _ in 0..=state.inodes.len() {
            let Some((parent, below)) = expected.get_mut(&above) else { break };
            add(below, &own);
            above = InodeId(*parent);
        }
    }
    let mut entries: BTreeMap<InodeId, u64> = BTreeMap::new();
    for directory in state.inodes.values().filter_map(shown_in) {
        *entries.entry(directory).or_default() += 1;
    }
    let (mut snapshottable, mut indexed) = (BTreeMap::new(), BTreeMap::new());
    let (mut stored, mut noted) = (BTreeMap::new(), BTreeMap::new());
    totals::scan_all(tables, &mut |id, record| {
        let mut above = InodeId(record.parent_id);
        for _ in 0..=state.inodes.len() {
            let Some((parent, below)) = expected.get_mut(&above) else { break };
            below.snapshots += u64::from(record.snapshots);
            above = InodeId(*parent);
        }
        let listed = entries.get(&id).copied().unwrap_or(0);
        if record.entries.is_some_and(|count| count != listed) {
            found
                .add(Table::Totals, format!("{id} has {listed} entries, not {:?}", record.entries));
        }
        snapshottable.extend(record.snapshottable.then_some((id, true)));
        let TotalsRecord { parent_id, below, changed, .. } = record;
        stored.insert(id, (parent_id, below.unwrap_or_default()));
        noted.insert(id, (InodeId(parent_id), changed));
        CONTINUE
    })?;
    found.compare(Table::Totals, &expected, &stored);
    meta::scan_snapshottable(tables, &mut |id| {
        indexed.insert(id, true);
        CONTINUE
    })?;
    found.compare(Table::Meta, &snapshottable, &indexed);
    let next_snapshot = state.counters.last_snapshot.saturating_add(1);
    for (id, (parent, changed)) in &noted {
        let above = noted.get(parent).map_or(next_snapshot, |(_, changed)| *changed);
        if *changed > above {
            let what = format!("{id} changed before snapshot {changed}, {parent} before {above}");
            found.add(Table::Totals, what);
        }
    }
    Ok(())
}
