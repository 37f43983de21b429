//! A read-only view of the state at one command, which later commands do not change.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use doldam_proto::id::JournalIndex;

use super::Store;
use super::database::{Database, Snapshot};
use super::overlay::Overlay;
use crate::engine::tables::{StoreError, Table, Tables, Visit};

/// A read-only view of the metadata as of the call to [`Store::pin`]. While it exists, the database cannot reuse the
/// pages that the view reads.
#[derive(Debug)]
pub struct PinnedState(Store);

/// The last checkpoint, which is read without the store's lock and shares its page cache.
#[derive(Debug, Clone)]
pub(crate) struct LastCheckpoint {
    snapshot: Snapshot,
    /// Keeps the files open.
    _database: Arc<Database>,
}

impl Store {
    pub(crate) fn last_checkpoint(&self) -> LastCheckpoint {
        LastCheckpoint { snapshot: self.snapshot.clone(), _database: Arc::clone(&self.database) }
    }

    /// Returns a point-in-time view of the current state. This copies the changes made since the last checkpoint
    /// started, so it takes time and memory up to their size limit.
    ///
    /// # Errors
    /// If the database cannot be read.
    ///
    /// # Panics
    /// If the database is ahead of the applied state.
    pub fn pin(&self) -> Result<PinnedState, StoreError> {
        // The database may already contain the changes of the running checkpoint, which are also still in memory.
        // Reading both gives the same values.
        let snapshot = self.database.snapshot()?;
        assert!(
            snapshot.checkpointed <= self.applied_index(),
            "the database is ahead of the state"
        );
        let (database, frozen) = (Arc::clone(&self.database), self.frozen.clone());
        Ok(PinnedState(Self {
            database,
            snapshot,
            frozen,
            active: self.active.clone(),
            recent: super::LookupCache::default(),
            spans: parking_lot::Mutex::default(),
            security_version: Arc::default(),
        }))
    }

    /// Returns a point-in-time view of the last checkpoint. This copies nothing.
    pub(crate) fn pin_checkpoint(&self) -> Result<PinnedState, StoreError> {
        let (database, snapshot) = (Arc::clone(&self.database), self.database.snapshot()?);
        let active = Overlay::after(snapshot.checkpointed);
        Ok(PinnedState(Self {
            database,
            snapshot,
            frozen: None,
            active,
            recent: super::LookupCache::default(),
            spans: parking_lot::Mutex::default(),
            security_version: Arc::default(),
        }))
    }
}

impl PinnedState {
    /// The last command in this state.
    pub const fn applied_index(&self) -> JournalIndex {
        self.0.applied_index()
    }

    /// Estimates the number of records. A record that was changed since the last checkpoint counts twice.
    ///
    /// # Errors
    /// If the database cannot be read.
    pub fn estimated_records(&self) -> Result<u64, StoreError> {
        let overlays = std::iter::once(&self.0.active).chain(self.0.frozen.as_deref());
        let changes = overlays
            .flat_map(|overlay| Table::ALL.map(|table| overlay.range(table, Bound::Unbounded)));
        let puts = changes.flatten().filter(|(_, entry)| entry.change.value().is_some());
        Ok(self.0.snapshot.records()? + puts.count() as u64)
    }
}

impl Tables for PinnedState {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.0.get(table, key)
    }

    fn scan_prefix(
        &self,
        table: Table,
        prefix: &[u8],
        from: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.0.scan_prefix(table, prefix, from, visit)
    }
}

impl Tables for LastCheckpoint {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.snapshot.get(table, key)
    }

    fn scan_prefix(
        &self,
        table: Table,
        prefix: &[u8],
        from: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.snapshot.scan(table, prefix, from, visit)
    }
}
