//! Uncommitted changes to the tables, and a view that overlays them on a base state.

use std::collections::{BTreeMap, btree_map};
use std::iter::Peekable;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::{Key, StoreError, Table, Tables, Visit};

/// A change to one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Sets the key to this value.
    Put(Bytes),
    /// Deletes the key.
    Delete,
}

impl Change {
    /// Returns the new value, or `None` for a deletion.
    pub const fn value(&self) -> Option<&Bytes> {
        match self {
            Self::Put(value) => Some(value),
            Self::Delete => None,
        }
    }

    /// Calls `visit` with the new entry, unless the change is a deletion.
    fn visit(&self, key: &[u8], visit: &mut Visit<'_>) -> ControlFlow<()> {
        match self {
            Self::Put(value) => visit(key, value),
            Self::Delete => ControlFlow::Continue(()),
        }
    }

    /// Runs `scan` as if its table had the `changes`, which are in key order and cover the same keys.
    pub(crate) fn scan_over<'a>(
        scan: impl FnOnce(&mut Visit<'_>) -> Result<(), StoreError>,
        changes: impl Iterator<Item = (&'a [u8], &'a Self)>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let mut changes = changes.peekable();
        let mut broke = false;
        scan(&mut |key, value| {
            let flow = Self::visit_merged(&mut changes, key, value, visit);
            broke = flow.is_break();
            flow
        })?;
        if !broke {
            // The scan ends here whether or not `visit` breaks.
            let _ = changes.try_for_each(|(key, change)| change.visit(key, visit));
        }
        Ok(())
    }

    /// Visits the changes up to and including `key`, and then the base entry unless a change replaced it.
    fn visit_merged<'a>(
        changes: &mut Peekable<impl Iterator<Item = (&'a [u8], &'a Self)>>,
        key: &[u8],
        value: &[u8],
        visit: &mut Visit<'_>,
    ) -> ControlFlow<()> {
        while let Some((changed, change)) = changes.next_if(|(changed, _)| *changed <= key) {
            change.visit(changed, visit)?;
            if changed == key {
                return ControlFlow::Continue(());
            }
        }
        visit(key, value)
    }
}

/// Changes of one or more commands, ordered by table and key; at most one for each key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Changes {
    /// Most commands change so few records that they fit in one or two nodes.
    entries: BTreeMap<(Table, Key), Change>,
    /// One bit for each table that has changes.
    tables: u64,
}

impl Changes {
    /// Creates an empty set of changes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records the change of `key`, and returns the one it replaces.
    pub fn insert(&mut self, table: Table, key: &[u8], change: Change) -> Option<Change> {
        self.tables |= 1 << table.index();
        self.entries.insert((table, Key::new(key)), change)
    }

    const fn has(&self, table: Table) -> bool {
        self.tables & 1 << table.index() != 0
    }

    /// Returns the change to `key`, if any.
    pub fn get(&self, table: Table, key: &[u8]) -> Option<&Change> {
        if self.has(table) { self.entries.get(&(table, Key::new(key))) } else { None }
    }

    /// Returns one table's changes in key order, starting at `from`.
    pub fn range<'a>(
        &'a self,
        table: Table,
        from: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], &'a Change)> + use<'a> {
        let from = if from == Bound::Unbounded { Bound::Included(&[][..]) } else { from };
        let entries = if self.has(table) {
            self.entries.range((from.map(|key| (table, Key::new(key))), Bound::Unbounded))
        } else {
            btree_map::Range::default()
        };
        entries.map_while(move |(at, change)| (at.0 == table).then_some((&at.1[..], change)))
    }

    /// Returns the number of changed keys.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether there are no changes.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Iterates over all changes, ordered by table and key.
    pub fn iter(&self) -> impl Iterator<Item = (Table, &[u8], &Change)> {
        self.entries.iter().map(|((table, key), change)| (*table, &key[..], change))
    }

    /// Consumes the set and yields all changes, ordered by table and key.
    pub fn into_entries(self) -> impl Iterator<Item = (Table, Key, Change)> {
        self.entries.into_iter().map(|((table, key), change)| (table, key, change))
    }

    /// Adds the changes in `later`, which win where both change the same key.
    pub fn merge(&mut self, later: Self) {
        self.tables |= later.tables;
        self.entries.extend(later.entries);
    }
}

/// A base state overlaid with uncommitted changes. Reads see the changes.
pub struct WriteSet<'a> {
    base: &'a dyn Tables,
    changes: Changes,
}

impl std::fmt::Debug for WriteSet<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("WriteSet").field("changes", &self.changes.len()).finish()
    }
}

impl<'a> WriteSet<'a> {
    /// Creates an empty write set over `base`.
    pub fn new(base: &'a dyn Tables) -> Self {
        Self { base, changes: Changes::new() }
    }

    /// Sets the value at `key`.
    pub fn put(&mut self, table: Table, key: &[u8], value: impl Into<Bytes>) {
        self.changes.insert(table, key, Change::Put(value.into()));
    }

    /// Removes `key`, which need not exist.
    pub fn delete(&mut self, table: Table, key: &[u8]) {
        self.changes.insert(table, key, Change::Delete);
    }

    /// Returns the base state, without the changes.
    pub fn base(&self) -> &'a dyn Tables {
        self.base
    }

    /// Returns the changes made so far.
    pub const fn changes(&self) -> &Changes {
        &self.changes
    }

    /// Returns the changes, for the caller to apply or discard.
    pub fn into_changes(self) -> Changes {
        self.changes
    }
}

impl Tables for WriteSet<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.changes.get(table, key) {
            Some(change) => Ok(change.value().cloned()),
            None => self.base.get(table, key),
        }
    }

    fn scan_prefix(
        &self,
        table: Table,
        prefix: &[u8],
        from: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let changes = self.changes.range(table, from);
        let changes = changes.take_while(|(key, _)| key.starts_with(prefix));
        Change::scan_over(|merge| self.base.scan_prefix(table, prefix, from, merge), changes, visit)
    }
}
