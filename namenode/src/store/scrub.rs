//! Verifies the pages of a running store, a bounded step at a time.
//!
//! The scrubber scans every table through a second, read-only redb instance without a cache. So it reads even cached
//! pages from the files, and evicts nothing from the namenode's cache. It never reads free pages, which a crash may
//! have torn. No checkpoint runs during a step. If one ran between two steps, the scan resumes after the last key that
//! it read.

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use super::database::{Database, Snapshot};
use crate::engine::tables::{StoreError, Table};

/// The position of a scrub pass. See [`Store::scrubber`](super::Store::scrubber).
#[derive(Debug)]
pub struct Scrubber {
    database: Arc<Database>,
    open: Option<OpenCheckpoint>,
    /// Index into [`Table::ALL`].
    table: usize,
    /// The last key scanned in that table.
    after: Option<Vec<u8>>,
}

#[derive(Debug)]
struct OpenCheckpoint {
    /// The number of checkpoints that had been written when this instance was opened.
    checkpoints: u64,
    snapshot: Snapshot,
    database: Database,
}

/// The result of one [`Scrubber::step`].
#[derive(Debug)]
pub struct ScrubStep {
    /// Bytes read from the database file.
    pub bytes: u64,
    /// A page that is damaged or unreadable. The rest of its table is skipped in this pass.
    pub error: Option<StoreError>,
    /// Whether this step ended the pass. The next step begins a new one.
    pub ends_pass: bool,
}

impl Scrubber {
    pub(super) const fn new(database: Arc<Database>) -> Self {
        Self { database, open: None, table: 0, after: None }
    }

    /// Verifies about `bytes` of pages, and at least one entry. Blocks on the disk and on a running checkpoint.
    pub fn step(&mut self, bytes: u64) -> ScrubStep {
        let database = Arc::clone(&self.database);
        let checkpoints = database.exclude_checkpoints();
        let current = self.open.take().filter(|open| open.checkpoints == *checkpoints);
        let before = current.as_ref().map_or(0, |open| open.database.bytes_read());
        let open = match current.map_or_else(|| self.reopen(*checkpoints), Ok) {
            Ok(open) => open,
            Err(error) => {
                (self.table, self.after) = (0, None);
                return ScrubStep { bytes: 0, error: Some(error), ends_pass: true };
            }
        };
        let error = self.scan(&open, open.database.bytes_read().saturating_add(bytes)).err();
        let bytes = open.database.bytes_read() - before;
        let ends_pass = self.table == Table::COUNT;
        if ends_pass {
            self.table = 0;
        } else if error.is_none() {
            // After an error redb refuses every read, so the next step opens a new instance.
            self.open = Some(open);
        }
        ScrubStep { bytes, error, ends_pass }
    }

    fn reopen(&self, checkpoints: u64) -> Result<OpenCheckpoint, StoreError> {
        let database = self.database.reopen_uncached()?;
        Ok(OpenCheckpoint { checkpoints, snapshot: database.snapshot()?, database })
    }

    /// Scans until the instance has read `limit` bytes in total, a read fails, or the last table ends.
    fn scan(&mut self, open: &OpenCheckpoint, limit: u64) -> Result<(), StoreError> {
        while let Some(table) = Table::ALL.get(self.table) {
            let after = self.after.take();
            let from = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let scanned = open.snapshot.scan(*table, &[], from, &mut |key, _| {
                if open.database.bytes_read() < limit {
                    return ControlFlow::Continue(());
                }
                self.after = Some(key.to_vec());
                ControlFlow::Break(())
            });
            if self.after.is_some() {
                break;
            }
            self.table += 1;
            scanned?;
        }
        Ok(())
    }
}
