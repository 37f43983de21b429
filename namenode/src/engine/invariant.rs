//! Checks the invariants that must hold after every namespace command.
//!
//! | Invariant | Module |
//! |---|---|
//! | Every inode is in exactly one place: a directory entry, a path reservation or the garbage queue | [`tree`] |
//! | Path reservations and leases correspond exactly to the unfinished writes | [`writes`] |
//! | Every block has one owner, and the blocks of a complete file cover all of it | [`blocks`] |
//! | Stripes and their members refer to each other, and parity is charged to the files | [`stripes`] |
//! | The replica, fingerprint and mis-replication tables match the block records | [`replicas`] |
//! | The index of crowded blocks lacks none | [`crowded`] |
//! | A directory's totals match its subtree, and changes are marked on all ancestors | [`directories`] |
//! | Values saved for snapshots are indexed by snapshot, and their references are counted | [`snapshots`] |
//! | An open block in a snapshot has a lease, even if its file was deleted | [`snapshots`] |
//! | The rows of history are indexed and counted, and match the inodes that they keep | [`past`] |
//! | Each user's usage matches the records that the user is charged for | [`owners`] |
//! | Stored tokens are indexed and counted, and their owners can log in | [`tokens`] |
//! | The next ids are above all ids in use, and the global counters match the records | [`totals`] |
//! | Every extended attribute is counted by its inode, and permission bits are valid | [`attributes`] |
//! | The format version is high enough for every record | [`format`](mod@format) |
//!
//! Each check recomputes derived data from the primary records, and compares it with the values that the commands
//! maintain. The checks read the whole state, so they are meant for tests and for an administrator who suspects a
//! damaged store.

mod attributes;
mod blocks;
mod crowded;
mod directories;
mod format;
mod locks;
mod owners;
mod past;
mod replicas;
mod snapshots;
mod stripes;
mod tokens;
mod totals;
mod tree;
mod uploads;
mod versions;
mod writes;

use std::collections::{BTreeMap, BTreeSet};

use doldam_proto::id::{ClientId, InodeId};
use doldam_proto::wire::{
    BlockRecord, CountersRecord, GarbageRecord, InodeRecord, KeptRecord, StripeRecord,
};

use super::records::{self, CONTINUE};
use super::tables::{StoreError, Table, Tables};

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The table in which the violation was found.
    pub table: Table,
    /// A description of the violation.
    pub what: String,
}

/// Returns all invariant violations in `tables`. A state produced only by commands has none.
pub fn check(tables: &dyn Tables) -> Vec<Violation> {
    let mut found = Findings::default();
    if let Err(error) = check_all(tables, &mut found) {
        let (table, what) = match error {
            StoreError::Damaged { table, what } => (table, what),
            other @ (StoreError::Storage { .. }
            | StoreError::UnknownVersion { .. }
            | StoreError::DamagedStore { .. }) => (Table::Meta, other.to_string()),
        };
        found.add(table, what);
    }
    found.0
}

fn check_all(tables: &dyn Tables, found: &mut Findings) -> Result<(), StoreError> {
    let state = Snapshot::read(tables)?;
    tree::check(&state, found);
    for id in &state.parked {
        if !records::holds::is_held(tables, *id)? {
            found.add(Table::Meta, format!("{id} is parked without a hold"));
        }
    }
    attributes::check(&state, tables, found)?;
    writes::check(&state, tables, found)?;
    uploads::check(&state, tables, found)?;
    blocks::check(&state, tables, found)?;
    stripes::check(&state, tables, found)?;
    replicas::check(&state, tables, found)?;
    crowded::check(&state, tables, found)?;
    directories::check(&state, tables, found)?;
    snapshots::check(&state, tables, found)?;
    past::check(&state, tables, found)?;
    versions::check(&state, tables, found)?;
    owners::check(&state, tables, found)?;
    locks::check(&state, tables, found)?;
    tokens::check(tables, found)?;
    format::check(tables, found)?;
    totals::check(&state, tables, found)
}

/// Collects violations.
#[derive(Debug, Default)]
struct Findings(Vec<Violation>);

impl Findings {
    fn add(&mut self, table: Table, what: impl Into<String>) {
        self.0.push(Violation { table, what: what.into() });
    }

    /// Records a violation for each entry that differs between `expected` and `stored`.
    fn compare<K: Ord + std::fmt::Debug, V: PartialEq + std::fmt::Debug>(
        &mut self,
        table: Table,
        expected: &BTreeMap<K, V>,
        stored: &BTreeMap<K, V>,
    ) {
        for (key, value) in expected {
            match stored.get(key) {
                Some(there) if there == value => {}
                there => self.add(table, format!("{key:?} is {there:?}, expected {value:?}")),
            }
        }
        for (key, value) in stored.iter().filter(|(key, _)| !expected.contains_key(key)) {
            self.add(table, format!("unexpected entry {key:?} -> {value:?}"));
        }
    }

    /// Records a violation for each key that is in only one of `expected` and `stored`.
    fn compare_sets<K: Ord + std::fmt::Debug>(
        &mut self,
        table: Table,
        expected: &BTreeSet<K>,
        stored: &BTreeSet<K>,
    ) {
        for key in expected.difference(stored) {
            self.add(table, format!("{key:?} is missing"));
        }
        for key in stored.difference(expected) {
            self.add(table, format!("unexpected entry {key:?}"));
        }
    }
}

/// An in-memory copy of the records that several checks need.
struct Snapshot {
    counters: CountersRecord,
    inodes: BTreeMap<InodeId, InodeRecord>,
    children: BTreeMap<(InodeId, String), InodeId>,
    pending: BTreeMap<(InodeId, String), InodeId>,
    leases: BTreeSet<(ClientId, InodeId)>,
    blocks: BTreeMap<(InodeId, u32), BlockRecord>,
    garbage: BTreeMap<u64, GarbageRecord>,
    parked: Vec<InodeId>,
    kept: BTreeMap<InodeId, KeptRecord>,
    stripes: BTreeMap<InodeId, StripeRecord>,
}

impl Snapshot {
    fn read(tables: &dyn Tables) -> Result<Self, StoreError> {
        let mut state = Self {
            counters: records::meta::counters(tables)?,
            inodes: BTreeMap::new(),
            children: BTreeMap::new(),
            pending: BTreeMap::new(),
            leases: BTreeSet::new(),
            blocks: BTreeMap::new(),
            garbage: BTreeMap::new(),
            parked: records::holds::parked(tables)?,
            kept: BTreeMap::new(),
            stripes: BTreeMap::new(),
        };
        records::inodes::scan_all(tables, &mut |id, record| {
            state.inodes.insert(id, record);
            CONTINUE
        })?;
        records::children::scan_all(tables, &mut |parent, name, inode| {
            state.children.insert((parent, name.to_owned()), inode);
            CONTINUE
        })?;
        records::pending::scan_all(tables, &mut |parent, name, inode| {
            state.pending.insert((parent, name.to_owned()), inode);
            CONTINUE
        })?;
        records::leases::scan_all(tables, &mut |client, inode| {
            state.leases.insert((client, inode));
            CONTINUE
        })?;
        records::blocks::scan_all(tables, &mut |inode, index, record| {
            state.blocks.insert((inode, index), record);
            CONTINUE
        })?;
        records::garbage::scan_all(tables, &mut |position, record| {
            state.garbage.insert(position, record);
            CONTINUE
        })?;
        records::snapshot_refs::scan_all(tables, &mut |id, record| {
            state.kept.insert(id, record);
            CONTINUE
        })?;
        records::stripes::scan_all(tables, &mut |id, record| {
            state.stripes.insert(id, record);
            CONTINUE
        })?;
        Ok(state)
    }

    /// Returns whether the inode itself was unlinked. A descendant of an unlinked directory does not count.
    fn is_unlinked(id: InodeId, record: &InodeRecord) -> bool {
        record.parent_id == 0 && id != doldam_proto::id::ROOT_INODE
    }
}

#[cfg(test)]
mod tests;
