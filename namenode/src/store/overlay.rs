//! The in-memory overlay of committed changes that no checkpoint has written to the database yet.

use std::collections::{BTreeMap, btree_map};
use std::iter::{Flatten, Peekable};
use std::ops::Bound;

use bytes::Bytes;
use doldam_proto::id::JournalIndex;

use crate::engine::tables::{Change, Changes, Key, Table};

/// The memory that an entry uses besides its key and value: its share of a partly full map node, and the allocator's
/// overhead.
const ENTRY_OVERHEAD_BYTES: usize = 192;

/// The last change of a key, and the command that made it.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) change: Change,
    pub(super) index: JournalIndex,
}

/// An in-memory layer over the database, with the changes of the commands up to one journal index.
#[derive(Debug, Clone, Default)]
pub(super) struct Overlay {
    tables: [BTreeMap<Key, Entry>; Table::COUNT],
    applied: JournalIndex,
    bytes: usize,
}

impl Overlay {
    /// Creates an empty overlay on top of a state that includes the commands up to `applied`.
    pub(super) fn after(applied: JournalIndex) -> Self {
        Self { tables: Default::default(), applied, bytes: 0 }
    }

    /// Adds the changes of the commands up to `index`.
    pub(super) fn commit(&mut self, changes: Changes, index: JournalIndex) {
        assert!(
            index > self.applied,
            "command {index} is applied again; the state is at {}",
            self.applied,
        );
        self.applied = index;
        for (table, key, change) in changes.into_entries() {
            self.insert(table, key, change);
        }
    }

    fn insert(&mut self, table: Table, key: Key, change: Change) {
        let key_bytes = key.len() + ENTRY_OVERHEAD_BYTES;
        self.bytes += value_bytes(&change);
        let entry = Entry { change, index: self.applied };
        match self.tables[table.index()].insert(key, entry) {
            Some(replaced) => self.bytes -= value_bytes(&replaced.change),
            None => self.bytes += key_bytes,
        }
    }

    /// Returns the last change of `key`, if this overlay has one.
    pub(super) fn get(&self, table: Table, key: &[u8]) -> Option<&Entry> {
        self.tables[table.index()].get(&Key::new(key))
    }

    /// Returns the changes of one table in key order, starting at `from`.
    pub(super) fn range(&self, table: Table, from: Bound<&[u8]>) -> Range<'_> {
        self.tables[table.index()].range((from.map(Key::new), Bound::Unbounded))
    }

    pub(super) const fn applied(&self) -> JournalIndex {
        self.applied
    }

    /// Returns the approximate memory used by the changes.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }
}

fn value_bytes(change: &Change) -> usize {
    change.value().map_or(0, Bytes::len)
}

pub(super) type Range<'a> = btree_map::Range<'a, Key, Entry>;

/// Merges the changes of two overlays in key order. If both change a key, the newer overlay wins.
#[derive(Debug)]
pub(super) struct Newest<'a> {
    newer: Peekable<Range<'a>>,
    older: Peekable<Flatten<std::option::IntoIter<Range<'a>>>>,
}

impl<'a> Newest<'a> {
    pub(super) fn new(newer: Range<'a>, older: Option<Range<'a>>) -> Self {
        Self { newer: newer.peekable(), older: older.into_iter().flatten().peekable() }
    }
}

impl<'a> Iterator for Newest<'a> {
    type Item = (&'a Key, &'a Entry);

    fn next(&mut self) -> Option<Self::Item> {
        let (Some((newer, _)), Some((older, _))) = (self.newer.peek(), self.older.peek()) else {
            return self.newer.next().or_else(|| self.older.next());
        };
        match newer.cmp(older) {
            std::cmp::Ordering::Less => self.newer.next(),
            std::cmp::Ordering::Greater => self.older.next(),
            std::cmp::Ordering::Equal => {
                self.older.next();
                self.newer.next()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(value: &'static str) -> Change {
        Change::Put(Bytes::from_static(value.as_bytes()))
    }

    fn changes(entries: &[(&'static str, Change)]) -> Changes {
        let mut changes = Changes::new();
        for (key, change) in entries {
            changes.insert(Table::Inodes, key.as_bytes(), change.clone());
        }
        changes
    }

    #[test]
    fn the_size_follows_replacements_and_deletions() {
        let mut overlay = Overlay::after(JournalIndex(4));
        overlay.commit(changes(&[("key", put("four"))]), JournalIndex(5));
        assert_eq!(overlay.bytes(), 3 + 4 + ENTRY_OVERHEAD_BYTES);
        overlay.commit(changes(&[("key", put("1"))]), JournalIndex(6));
        assert_eq!(overlay.bytes(), 3 + 1 + ENTRY_OVERHEAD_BYTES);
        overlay.commit(changes(&[("key", Change::Delete)]), JournalIndex(7));
        assert_eq!(overlay.bytes(), 3 + ENTRY_OVERHEAD_BYTES, "the deletion itself is kept");
        assert_eq!(overlay.applied(), JournalIndex(7));
    }

    #[test]
    #[should_panic(expected = "command 7 is applied again")]
    fn a_command_is_not_applied_twice() {
        let mut overlay = Overlay::after(JournalIndex(7));
        overlay.commit(Changes::new(), JournalIndex(7));
    }

    #[test]
    fn the_newer_change_of_a_key_wins() {
        let mut older = Overlay::after(JournalIndex(0));
        let old = changes(&[("b", put("2")), ("c", put("old")), ("d", put("3"))]);
        older.commit(old, JournalIndex(1));
        let mut newer = Overlay::after(JournalIndex(1));
        newer.commit(changes(&[("a", put("1")), ("c", Change::Delete)]), JournalIndex(2));
        let [newer, older] =
            [&newer, &older].map(|overlay| overlay.range(Table::Inodes, Bound::Unbounded));
        let merged: Vec<_> = Newest::new(newer, Some(older))
            .map(|(key, entry)| (&key[..], entry.change.clone(), entry.index.0))
            .collect();
        let expected =
            [("a", put("1"), 2), ("b", put("2"), 1), ("c", Change::Delete, 2), ("d", put("3"), 1)];
        assert_eq!(merged, expected.map(|(key, change, by)| (key.as_bytes(), change, by)));
    }
}
