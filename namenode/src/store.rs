//! The metadata store: holds a namespace that may be larger than memory, and makes changes cheap.
//!
//! Committed changes go to the **active overlay**, a set of ordered maps in memory. Nothing is written to disk for
//! them, because the [`journal`](crate::journal) already has the commands. Periodically the overlay is **frozen** and a
//! new one is started. The frozen overlay is written to an embedded database in one durable transaction, together with
//! the index of its last command; this is a **checkpoint**. Reads consult the active overlay, then the frozen one, then
//! the database as of the last checkpoint.
//!
//! After a crash, the store is at its last checkpoint. Its owner then replays the journal after
//! [`Store::applied_index`].
//!
//! Every page that is read from the database is verified against a checksum, so a read is either correct or fails with
//! [`StoreError::DamagedStore`]. A [`Scrubber`] verifies the pages that no request reads.
//!
//! The store starts no threads. Its owner provides the lock that protects it and the thread that runs [`FlushJob`]s.
//! The layout on disk is in `docs/development/formats.md`.

mod backend;
mod builder;
mod checkpoint;
mod checksum_builder;
mod checksums;
#[cfg(test)]
mod conformance_test;
#[cfg(test)]
mod crash_test;
#[cfg(test)]
mod damage_test;
mod database;
mod file;
mod header;
mod lookup_cache;
mod overlay;
mod pinned;
mod scrub;
mod storage;
#[cfg(test)]
pub(crate) mod test_store;
#[cfg(test)]
mod tests;
mod view;

use std::cell::Cell;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use doldam_proto::id::JournalIndex;
use doldam_runtime::disk::Disk;
use parking_lot::Mutex;

pub(crate) use self::builder::{StoreBuilder, exists, replace_files};
pub use self::checkpoint::{
    CHECKPOINT_INTERVAL_DEFAULT, CheckpointPolicy, CheckpointStep, FlushJob, Flushed,
    OVERLAY_BYTES_DEFAULT, Retired, StoreLoad,
};
use self::database::{Database, Snapshot, Verification};
use self::lookup_cache::LookupCache;
use self::overlay::{Entry, Overlay};
pub use self::pinned::PinnedState;
pub use self::scrub::{ScrubStep, Scrubber};
use crate::engine::records::{format, security};
use crate::engine::tables::{Change, Changes, Spans, StoreError, Table, Tables, Visit};

/// The default size of the database's page cache.
pub const CACHE_BYTES_DEFAULT: usize = 128 << 20;

/// Settings of a [`Store`].
#[derive(Debug, Clone, Copy)]
pub struct StoreOptions {
    /// The size of the database's page cache, which holds both read pages and unwritten ones.
    pub cache_bytes: usize,
    /// Verifies every page in use when the store opens, which reads the whole database. Otherwise each page is
    /// verified when it is first read.
    pub check_at_open: bool,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self { cache_bytes: CACHE_BYTES_DEFAULT, check_at_open: false }
    }
}

/// The committed metadata: the last checkpoint in the database, plus later changes in memory.
#[derive(Debug)]
pub struct Store {
    database: Arc<Database>,
    snapshot: Snapshot,
    frozen: Option<Arc<Overlay>>,
    active: Overlay,
    recent: LookupCache,
    spans: Mutex<Spans>,
    security_version: Arc<()>,
}

impl Store {
    /// Opens the store in the directory `dir`, or creates an empty one if there is none.
    ///
    /// The directory must exist and be locked by the caller (see [`Disk::lock_dir`]). Creation is atomic: after a
    /// crash, the next call finds either a complete store or none.
    ///
    /// # Errors
    /// If the disk fails, or the database is damaged or has an unknown version.
    pub fn open(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        options: StoreOptions,
    ) -> Result<Self, StoreError> {
        Self::over(Database::open(disk, dir, options)?)
    }

    /// Builds the store's page checksums, after verifying it against redb's own checksums. Any existing checksum file
    /// is replaced, and the database file is not changed.
    ///
    /// # Errors
    /// If the database is damaged, or the disk fails or is full. The store is then unchanged.
    pub fn rebuild_checksums(disk: &Arc<dyn Disk>, dir: &Path) -> Result<(), StoreError> {
        if has_file(disk, dir, file::TABLES_NAME)? {
            checksum_builder::build_checksums(disk, dir)?;
        }
        Ok(())
    }

    /// Verifies every page in use and opens the store for reading, without changing any file. Commits stay in memory
    /// and a checkpoint fails. No process may write to the store meanwhile.
    ///
    /// # Errors
    /// If the store is missing, damaged or unreadable.
    pub fn verify(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Self, StoreError> {
        let checksums = has_file(disk, dir, file::CHECKSUMS_NAME)?.then_some(file::CHECKSUMS_NAME);
        let verification = Verification::Full { checksums };
        Self::over(Database::open_read_only(disk, dir, CACHE_BYTES_DEFAULT, verification)?)
    }

    /// As [`verify`](Self::verify), for a directory of format 1: uses only redb's own checksums.
    ///
    /// # Errors
    /// If the store is missing, damaged or unreadable.
    pub fn verify_unmigrated(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Self, StoreError> {
        let verification = Verification::Full { checksums: None };
        Self::over(Database::open_read_only(disk, dir, CACHE_BYTES_DEFAULT, verification)?)
    }

    fn over(database: Database) -> Result<Self, StoreError> {
        let database = Arc::new(database);
        let snapshot = database.snapshot()?;
        let active = Overlay::after(snapshot.checkpointed);
        Ok(Self {
            database,
            snapshot,
            frozen: None,
            active,
            recent: LookupCache::default(),
            spans: Mutex::default(),
            security_version: Arc::default(),
        })
    }

    /// Returns the file whose copy of the header was damaged when the store opened, if any. The other copy was used.
    pub fn damaged_header_copy(&self) -> Option<&Path> {
        self.database.damaged_header_copy()
    }

    /// Returns a scrubber at the start of a pass. It needs no lock on the store.
    pub fn scrubber(&self) -> Scrubber {
        Scrubber::new(Arc::clone(&self.database))
    }

    /// Adds the changes of the commands up to `index` to the in-memory state. A crash loses them, so the caller must
    /// not reveal them until the commands are durable in the journal.
    ///
    /// # Panics
    /// If `index` was already applied, because no command may be applied twice.
    pub fn commit(&mut self, changes: Changes, index: JournalIndex) {
        for (table, key, change) in changes.iter() {
            self.recent.update(table, key, change.value(), index);
            if security::is_record(table, key) {
                self.security_version = Arc::default();
            }
        }
        self.active.commit(changes, index);
    }

    /// Returns the index of the last command applied to the state.
    pub const fn applied_index(&self) -> JournalIndex {
        self.active.applied()
    }

    /// Returns a reader that tracks the newest command that its reads depend on.
    pub const fn reader(&self) -> Reader<'_> {
        Reader { store: self, rests_on: Cell::new(self.snapshot.checkpointed) }
    }

    /// Returns the index of the last command in the database, which survives a crash without the journal.
    pub const fn checkpointed_index(&self) -> JournalIndex {
        self.snapshot.checkpointed
    }

    /// Returns the index of the checkpoint before [`checkpointed_index`](Self::checkpointed_index). The journal is kept
    /// from this index on, so that a copy of the database from before the last checkpoint can still be brought up to
    /// date.
    pub const fn previous_checkpoint_index(&self) -> JournalIndex {
        self.snapshot.previous
    }

    /// Returns the inputs for a [`CheckpointPolicy`] decision.
    pub fn load(&self) -> StoreLoad {
        let from_format = self.active.range(Table::Meta, Bound::Included(format::KEY)).next();
        StoreLoad {
            active_bytes: self.active.bytes(),
            unwritten: self.applied_index() > self.checkpointed_index(),
            flush_running: self.frozen.is_some(),
            raises_format: self.snapshot.version < u64::from(format::BASELINE)
                || from_format.is_some_and(|(key, _)| **key == *format::KEY),
        }
    }

    /// Starts a checkpoint: freezes the in-memory changes (the active overlay), and collects later changes in a new
    /// overlay. Returns `None` if there is nothing to write, or if the previous checkpoint has not been
    /// [installed](Self::install) yet.
    ///
    /// The caller must run the job and install its result, because no other checkpoint can start until then. If the job
    /// fails, the store is unusable and the process must stop.
    #[must_use = "only a job that is run writes anything"]
    pub fn freeze(&mut self) -> Option<FlushJob> {
        if self.frozen.is_some() || self.active.applied() == self.snapshot.checkpointed {
            return None;
        }
        let next = Overlay::after(self.active.applied());
        let frozen = Arc::new(std::mem::replace(&mut self.active, next));
        self.frozen = Some(Arc::clone(&frozen));
        let previous = self.snapshot.checkpointed;
        Some(FlushJob::new(Arc::clone(&self.database), frozen, previous))
    }

    /// Switches reads to the new checkpoint. Release the store's lock before dropping the result, because freeing the
    /// in-memory changes that it holds takes time.
    ///
    /// # Panics
    /// If `flushed` does not come from this store's last [`freeze`](Self::freeze).
    #[must_use = "drop it outside the lock"]
    pub fn install(&mut self, flushed: Flushed) -> Retired {
        let frozen = self.frozen.take();
        assert!(
            frozen.as_ref().is_some_and(|frozen| Arc::ptr_eq(frozen, &flushed.frozen)),
            "a flush was installed that this store did not request",
        );
        let snapshot = std::mem::replace(&mut self.snapshot, flushed.snapshot);
        Retired::new(flushed.frozen, snapshot)
    }

    /// Discards all changes that are in neither a finished nor a running checkpoint. `cancelled` is a checkpoint job
    /// that was never run; its changes are discarded too.
    ///
    /// Release the store's lock before dropping the result, because freeing the discarded changes takes time.
    #[must_use = "drop it outside the lock"]
    pub(crate) fn roll_back(&mut self, cancelled: Option<FlushJob>) -> impl Sized + use<> {
        if cancelled.is_some() {
            self.frozen = None;
        }
        self.recent = LookupCache::default();
        self.security_version = Arc::default();
        let kept = self.frozen.as_ref().map_or(self.snapshot.checkpointed, |it| it.applied());
        (cancelled, std::mem::replace(&mut self.active, Overlay::after(kept)))
    }

    /// Writes a checkpoint of all changes synchronously. It is used at a clean shutdown, and periodically during a long
    /// replay. `durable` is the last command that is durable in the journal.
    ///
    /// # Errors
    /// If the disk fails.
    ///
    /// # Panics
    /// If a flush is running, or if `durable` is before the last applied command.
    pub fn checkpoint(&mut self, durable: JournalIndex) -> Result<(), StoreError> {
        assert!(self.frozen.is_none(), "a flush is still running");
        if let Some(job) = self.freeze() {
            drop(self.install(job.run(durable)?));
        }
        Ok(())
    }
}

fn has_file(disk: &Arc<dyn Disk>, dir: &Path, name: &str) -> Result<bool, StoreError> {
    file::exists(disk.as_ref(), &dir.join(name))
        .map_err(|cause| StoreError::Storage { what: "opening the database", source: cause.into() })
}

impl Tables for Store {
    fn with_spans(&self, work: &mut dyn FnMut(&mut Spans)) {
        work(&mut self.spans.lock());
    }

    fn security_version(&self) -> Option<&Arc<()>> {
        Some(&self.security_version)
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.reader().get(table, key)
    }

    fn scan_prefix(
        &self,
        table: Table,
        prefix: &[u8],
        from: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.reader().scan_prefix(table, prefix, from, visit)
    }
}

/// Reads the state, and tracks the newest command that affected any value read. Later commands have no effect on the
/// results.
#[derive(Debug)]
pub struct Reader<'a> {
    store: &'a Store,
    rests_on: Cell<JournalIndex>,
}

impl Reader<'_> {
    /// Returns the newest command that the reads so far depend on. Values from the database count as written at the
    /// last checkpoint.
    pub fn rests_on(&self) -> JournalIndex {
        self.rests_on.get()
    }

    fn seen<'e>(&self, entry: &'e Entry) -> &'e Change {
        self.rests_on.set(self.rests_on.get().max(entry.index));
        &entry.change
    }
}

impl Tables for Reader<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let Store { active, frozen, snapshot, recent, .. } = self.store;
        let (value, index) = recent.get(table, key, || {
            let mut overlays = std::iter::once(active).chain(frozen.as_deref());
            match overlays.find_map(|overlay| overlay.get(table, key)) {
                Some(entry) => Ok((entry.change.value().cloned(), entry.index)),
                None => snapshot.get(table, key).map(|value| (value, snapshot.checkpointed)),
            }
        })?;
        self.rests_on.set(self.rests_on.get().max(index));
        Ok(value)
    }

    fn scan_prefix(
        &self,
        table: Table,
        prefix: &[u8],
        from: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let Store { active, frozen, snapshot, .. } = self.store;
        let older = frozen.as_deref().map(|frozen| frozen.range(table, from));
        let changes = overlay::Newest::new(active.range(table, from), older);
        let changes = changes.map(|(key, entry)| (&key[..], entry));
        let changes = changes.take_while(|(key, _)| key.starts_with(prefix));
        // `seen` makes the read depend on each change that it passes, including deletions and the first change after
        // `visit` breaks. Overestimating the dependency is harmless.
        let changes = changes.map(|(key, entry)| (key, self.seen(entry)));
        Change::scan_over(|merge| snapshot.scan(table, prefix, from, merge), changes, visit)
    }
}
