//! Checks that each user's usage matches the records that the user is charged for.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::{Findings, Snapshot};
use crate::engine::namespace::attributes::census;
use crate::engine::namespace::attributes::owners::Ledger;
use crate::engine::records::owners;
use crate::engine::tables::{StoreError, Table, Tables};

pub(super) fn check(
    state: &Snapshot,
    tables: &dyn Tables,
    found: &mut Findings,
) -> Result<(), StoreError> {
    if !census::has_begun(&state.counters) {
        return Ok(());
    }
    let mut ledger = Ledger::default();
    for (id, record) in
        state.inodes.iter().filter(|(id, _)| census::has_counted(&state.counters, **id))
    {
        ledger.add_inode(tables, *id, record, 1)?;
    }
    for table in [Table::Snapshots, Table::History] {
        let mut result = Ok(());
        tables.scan(table, Bound::Unbounded, &mut |key, value| {
            result = ledger.add_saved(table, key, Bytes::copy_from_slice(value), 1);
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        result?;
    }
    let records = owners::after(tables, "", usize::MAX)?;
    let stored = records.iter().map(|it| (it.user.as_str(), (it.names, it.space)));
    let stored: BTreeMap<_, _> = stored.filter(|(_, usage)| *usage != (0, 0)).collect();
    found.compare(Table::Meta, &ledger.sums().collect(), &stored);
    Ok(())
}
