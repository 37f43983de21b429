//! An in-memory implementation of [`Tables`], for tests and models.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::{Change, Changes, StoreError, Table, Tables, Visit};

/// Metadata tables held in ordered maps, without persistence.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemoryTables {
    tables: [BTreeMap<Bytes, Bytes>; Table::COUNT],
}

impl MemoryTables {
    /// Creates empty tables.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies `changes` to the tables.
    pub fn apply_changes(&mut self, changes: Changes) {
        for (table, key, change) in changes.into_entries() {
            match change {
                Change::Put(value) => self.tables[table.index()].insert(key.to_vec().into(), value),
                Change::Delete => self.tables[table.index()].remove(&key[..]),
            };
        }
    }

    /// Returns the entries of one table, in key order.
    pub fn entries(&self, table: Table) -> &BTreeMap<Bytes, Bytes> {
        &self.tables[table.index()]
    }
}

impl Tables for MemoryTables {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.tables[table.index()].get(key).cloned())
    }

    fn scan_prefix(
        &self,
        table: Table,
        prefix: &[u8],
        from: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        // The result is ignored, because the caller already knows whether its `visit` broke.
        let _ = self.tables[table.index()]
            .range::<[u8], _>((from, Bound::Unbounded))
            .take_while(|(key, _)| key.starts_with(prefix))
            .try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }
}
