//! The embedded database below the overlays. It has one table for each [`Table`], and one for bookkeeping.
//!
//! It is written by [`Database::flush`], and read only through a [`Snapshot`]. Each flush is one durable two-phase
//! transaction that also saves the allocator's state. So opening the database after a crash needs no repair, and takes
//! as long as after a clean stop. The layout is in `docs/development/formats.md`.

use std::fmt;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use doldam_proto::id::JournalIndex;
use doldam_runtime::disk::{Disk, OpenMode};
use parking_lot::{Mutex, MutexGuard};
use redb::{
    ReadOnlyTable, ReadableDatabase, ReadableTable, ReadableTableMetadata, TableDefinition,
    TableError,
};
use tracing::{error, warn};

use super::backend::CheckedBackend;
use super::checksums::Checksums;
use super::file::{self, CHECKSUMS_NAME, Monitor, StoreFile, TABLES_NAME};
use super::overlay::Overlay;
use super::storage::{Backend, Storage};
use super::view::View;
use super::{StoreOptions, checksum_builder};
use crate::engine::records::format;
use crate::engine::tables::{Change, StoreError, Table, Visit};

/// The temporary name of the database file while it is being created.
const UNFINISHED_NAME: &str = "tables.redb.new";
/// The size of the checksum cache is the page cache's size divided by this. It then holds the checksums of 64 times as
/// many pages as the page cache holds.
const CHECKSUM_CACHE_DIVISOR: usize = 16;

const OPENING: &str = "opening the database";

const BOOKKEEPING: TableDefinition<'static, &'static str, u64> =
    TableDefinition::new("bookkeeping");
const KEY_FORMAT_VERSION: &str = "format_version";
const KEY_APPLIED_INDEX: &str = "applied_index";
const KEY_PREVIOUS_INDEX: &str = "previous_index";

/// How much of the database a read-only instance verifies.
#[derive(Debug, Clone, Copy)]
pub(super) enum Verification {
    /// Verify each page when it is read.
    OnRead,
    /// Also verify every page in use against redb's own checksums, before the instance opens.
    Full {
        /// The name of the checksum file, if there is one.
        checksums: Option<&'static str>,
    },
}

/// One redb instance over the files of a store.
pub(super) struct Database {
    /// The redb instance; `None` only while it is being opened or dropped.
    inner: Option<redb::Database>,
    monitor: Arc<Monitor>,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    damaged_header_copy: Option<PathBuf>,
    /// The number of checkpoints written. The lock is held while a checkpoint is being written.
    checkpoints: Mutex<u64>,
}

impl fmt::Debug for Database {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Database").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl Database {
    /// Opens the database in `dir`. Creates it, and its checksum file, if they do not exist.
    pub(super) fn open(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        options: StoreOptions,
    ) -> Result<Self, StoreError> {
        let monitor = Monitor::new(dir);
        let exists = |name| monitor.run(OPENING, || file::exists(disk.as_ref(), &dir.join(name)));
        if !exists(TABLES_NAME)? {
            monitor.run("creating the database", || create(disk.as_ref(), dir, &monitor))?;
            checksum_builder::build_checksums(disk, dir)?;
        } else if !exists(CHECKSUMS_NAME)? {
            warn!(dir = %dir.display(), "{CHECKSUMS_NAME} is missing; verifying the store to rebuild it");
            checksum_builder::build_checksums(disk, dir)?;
        }
        let checksum_cache_bytes = options.cache_bytes / CHECKSUM_CACHE_DIVISOR;
        let mut database = Self::unopened(disk, dir, monitor);
        let backend = database.checked(CHECKSUMS_NAME, OpenMode::Write, checksum_cache_bytes)?;
        if let Some(path) = database.damaged_header_copy() {
            warn!(path = %path.display(), "rewriting a damaged copy of the store's header");
        }
        database.monitor.run(OPENING, || backend.restore_header())?;
        database.start(backend, options.cache_bytes - checksum_cache_bytes, options.check_at_open)
    }

    /// Opens the database in `dir` without changing any file.
    pub(super) fn open_read_only(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        cache_bytes: usize,
        verification: Verification,
    ) -> Result<Self, StoreError> {
        let mut database = Self::unopened(disk, dir, Monitor::new(dir));
        let (checksums, is_full) = match verification {
            Verification::OnRead => (Some(CHECKSUMS_NAME), false),
            Verification::Full { checksums } => (checksums, true),
        };
        if let Some(name) = checksums {
            let checksum_cache_bytes = cache_bytes / CHECKSUM_CACHE_DIVISOR;
            let backend = database.checked(name, OpenMode::Read, checksum_cache_bytes)?;
            return database.start(View::of(backend), cache_bytes, is_full);
        }
        let tables = database.file(TABLES_NAME, OpenMode::Read)?;
        // redb would take an empty file for a new database.
        database.monitor.run(OPENING, || tables.read(0, &mut [0]))?;
        database.start(View::of(tables), cache_bytes, is_full)
    }

    /// Opens a second instance that reads every page from disk. It is valid until the next checkpoint.
    pub(super) fn reopen_uncached(&self) -> Result<Self, StoreError> {
        Self::open_read_only(&self.disk, &self.dir, 0, Verification::OnRead)
    }

    fn unopened(disk: &Arc<dyn Disk>, dir: &Path, monitor: Arc<Monitor>) -> Self {
        Self {
            inner: None,
            monitor,
            disk: Arc::clone(disk),
            dir: dir.to_owned(),
            damaged_header_copy: None,
            checkpoints: Mutex::new(0),
        }
    }

    fn file(&self, name: &str, mode: OpenMode) -> Result<StoreFile, StoreError> {
        let path = self.dir.join(name);
        self.monitor.run(OPENING, || StoreFile::open(self.disk.as_ref(), path, mode, &self.monitor))
    }

    fn checked(
        &mut self,
        checksums_name: &str,
        mode: OpenMode,
        cache_bytes: usize,
    ) -> Result<CheckedBackend, StoreError> {
        let tables = self.file(TABLES_NAME, mode)?;
        let checksums = Checksums::new(self.file(checksums_name, mode)?, cache_bytes);
        let backend = self.monitor.run(OPENING, || CheckedBackend::open(tables, checksums))?;
        self.damaged_header_copy = backend.damaged_header_copy().map(Path::to_owned);
        Ok(backend)
    }

    fn start(
        mut self,
        backend: impl Storage,
        cache_bytes: usize,
        checks_integrity: bool,
    ) -> Result<Self, StoreError> {
        self.inner = Some(self.monitor.run(OPENING, || {
            redb::Builder::new()
                .set_cache_size(cache_bytes)
                .set_check_integrity_on_open(checks_integrity)
                .create_with_backend(Backend(backend))
        })?);
        Ok(self)
    }

    /// The file whose copy of the header was damaged when this instance opened, if any.
    pub(super) fn damaged_header_copy(&self) -> Option<&Path> {
        self.damaged_header_copy.as_deref()
    }

    /// Bytes that this instance has read from the database file.
    pub(super) fn bytes_read(&self) -> u64 {
        self.monitor.bytes_read()
    }

    /// Waits for a running checkpoint, and blocks the next one while the guard is held. The guard holds the number of
    /// checkpoints written so far.
    pub(super) fn exclude_checkpoints(&self) -> MutexGuard<'_, u64> {
        self.checkpoints.lock()
    }

    fn engine(&self) -> &redb::Database {
        let Some(inner) = &self.inner else { unreachable!("the database is open") };
        inner
    }

    /// Opens a read-only snapshot of the last checkpoint.
    pub(super) fn snapshot(&self) -> Result<Snapshot, StoreError> {
        const WHAT: &str = "opening the tables";
        let monitor = &self.monitor;
        let transaction = monitor.run(WHAT, || self.engine().begin_read())?;
        let numbers = monitor.run(WHAT, || transaction.open_table(BOOKKEEPING))?;
        let number = |key: &str| {
            let value = monitor.run(WHAT, || numbers.get(key).map(|it| it.map(|it| it.value())))?;
            value.ok_or_else(|| monitor.damaged(&format!("the bookkeeping table has no {key}")))
        };
        let found = number(KEY_FORMAT_VERSION)?;
        let known = format::NEWEST.into();
        if !(1..=known).contains(&found) {
            return Err(StoreError::UnknownVersion { found, known });
        }
        let mut tables = Vec::with_capacity(Table::COUNT);
        for table in Table::ALL {
            tables.push(monitor.run(WHAT, || match transaction.open_table(definition(table)) {
                Ok(open) => Ok(Some(open)),
                Err(TableError::TableDoesNotExist(_)) => Ok(None),
                Err(error) => Err(error),
            })?);
        }
        Ok(Snapshot {
            tables: tables.into(),
            monitor: Arc::clone(monitor),
            version: found,
            checkpointed: JournalIndex(number(KEY_APPLIED_INDEX)?),
            previous: JournalIndex(number(KEY_PREVIOUS_INDEX)?),
        })
    }

    /// Atomically and durably writes the changes of `overlay` together with their journal index.
    pub(super) fn flush(
        &self,
        overlay: &Overlay,
        previous: JournalIndex,
    ) -> Result<(), StoreError> {
        let mut checkpoints = self.checkpoints.lock();
        *checkpoints += 1;
        self.monitor.run("writing a checkpoint", || self.write(overlay, previous))
    }

    /// Durably adds `records`, which must be sorted by table, as part of the state at `index`.
    pub(super) fn import(
        &self,
        records: &[(Table, Bytes, Bytes)],
        index: JournalIndex,
    ) -> Result<(), StoreError> {
        self.monitor.run("importing records", || -> Result<(), redb::Error> {
            let mut transaction = self.engine().begin_write()?;
            transaction.set_quick_repair(true);
            for of_table in records.chunk_by(|first, second| first.0 == second.0) {
                let mut open = transaction.open_table(definition(of_table[0].0))?;
                for (_, key, value) in of_table {
                    open.insert(key.as_ref(), value.as_ref())?;
                }
            }
            set_numbers(&transaction, index, index)?;
            Ok(transaction.commit()?)
        })
    }

    fn write(&self, overlay: &Overlay, previous: JournalIndex) -> Result<(), redb::Error> {
        let mut transaction = self.engine().begin_write()?;
        transaction.set_quick_repair(true);
        for table in Table::ALL {
            let mut changes = overlay.range(table, Bound::Unbounded).peekable();
            if changes.peek().is_some() {
                let mut open = transaction.open_table(definition(table))?;
                for (key, entry) in changes {
                    match &entry.change {
                        Change::Put(value) => open.insert(&key[..], value.as_ref()),
                        Change::Delete => open.remove(&key[..]),
                    }?;
                }
            }
        }
        set_numbers(&transaction, overlay.applied(), previous)?;
        Ok(transaction.commit()?)
    }
}

/// Closes redb without letting it write.
///
/// On a normal close, redb writes once more to shrink its file. If pages are damaged, it panics there and again during
/// the cleanup, which aborts the process. When it is dropped during an unwind, it leaves the file untouched, so this
/// fakes an unwind. A clean stop then leaves the same file as a crash, which does not slow down the next start.
impl Drop for Database {
    fn drop(&mut self) {
        let inner = self.inner.take();
        let closed = catch_unwind(AssertUnwindSafe(|| {
            let _engine = inner;
            resume_unwind(Box::new(Unwinding));
        }));
        if closed.is_err_and(|panic| !panic.is::<Unwinding>()) {
            error!("the metadata database failed while closing");
        }
    }
}

struct Unwinding;

/// Creates an empty database without checksums. It is built under a temporary name, so that its creation is atomic.
fn create(disk: &dyn Disk, dir: &Path, monitor: &Arc<Monitor>) -> Result<(), redb::Error> {
    if file::remove_if_present(disk, &dir.join(CHECKSUMS_NAME))? {
        // The checksum file belonged to a removed database, and must not reappear after a crash.
        disk.sync_dir(dir)?;
    }
    let unfinished = dir.join(UNFINISHED_NAME);
    file::remove_if_present(disk, &unfinished)?;
    let file = StoreFile::open(disk, unfinished, OpenMode::CreateNew, monitor)?;
    let database = redb::Builder::new().create_with_backend(Backend(file))?;
    let mut transaction = database.begin_write()?;
    transaction.set_quick_repair(true);
    set_numbers(&transaction, JournalIndex(0), JournalIndex(0))?;
    transaction.commit()?;
    database.close()?;
    Ok(file::publish(disk, dir, UNFINISHED_NAME, TABLES_NAME)?)
}

fn set_numbers(
    transaction: &redb::WriteTransaction,
    applied: JournalIndex,
    previous: JournalIndex,
) -> Result<(), redb::Error> {
    let meta = transaction.open_table(definition(Table::Meta))?;
    let stored = meta.get(format::KEY)?;
    let version = format::decode(stored.as_ref().map(redb::AccessGuard::value));
    let version = version.map_err(|damage| redb::Error::Corrupted(damage.to_string()))?.into();
    let mut numbers = transaction.open_table(BOOKKEEPING)?;
    for (key, value) in [
        (KEY_FORMAT_VERSION, version),
        (KEY_APPLIED_INDEX, applied.0),
        (KEY_PREVIOUS_INDEX, previous.0),
    ] {
        numbers.insert(key, value)?;
    }
    Ok(())
}

/// Returns a table's redb definition. The names are part of the on-disk format.
const fn definition(table: Table) -> TableDefinition<'static, &'static [u8], &'static [u8]> {
    TableDefinition::new(match table {
        Table::Meta => "meta",
        Table::Inodes => "inodes",
        Table::Children => "children",
        Table::Pending => "pending",
        Table::Leases => "leases",
        Table::Blocks => "blocks",
        Table::BlockOwners => "block_owners",
        Table::Replicas => "replicas",
        Table::Fingerprints => "fingerprints",
        Table::Nodes => "nodes",
        Table::NodeUuids => "node_uuids",
        Table::Garbage => "garbage",
        Table::Requests => "requests",
        Table::Misreplicated => "debts",
        Table::Xattrs => "xattrs",
        Table::Totals => "totals",
        Table::Snapshots => "snapshots",
        Table::History => "history",
        Table::HistoryOf => "history_of",
        Table::SnapshotRefs => "kept",
        Table::Stripes => "stripes",
        Table::Past => "past",
        Table::PastOf => "past_of",
        Table::PastQueue => "past_queue",
        Table::Versions => "versions",
        Table::Locks => "locks",
    })
}

type OpenTable = ReadOnlyTable<&'static [u8], &'static [u8]>;

/// A read-only view of the database at one checkpoint, which later checkpoints do not affect.
#[derive(Clone)]
pub(super) struct Snapshot {
    /// The tables in the order of [`Table::ALL`]; `None` for a table that was never written.
    tables: Arc<[Option<OpenTable>]>,
    monitor: Arc<Monitor>,
    /// The format version of this checkpoint.
    pub(super) version: u64,
    /// The index of the last command in this checkpoint.
    pub(super) checkpointed: JournalIndex,
    /// The index of the last command in the previous checkpoint.
    pub(super) previous: JournalIndex,
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Snapshot")
            .field("checkpointed", &self.checkpointed)
            .finish_non_exhaustive()
    }
}

impl Snapshot {
    /// The number of records in all tables.
    pub(super) fn records(&self) -> Result<u64, StoreError> {
        let count =
            |table: &ReadOnlyTable<_, _>| self.monitor.run("counting records", || table.len());
        self.tables.iter().flatten().map(count).sum()
    }

    pub(super) fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let Some(open) = &self.tables[table.index()] else { return Ok(None) };
        self.monitor.run("reading a key", || {
            let value = open.get(key)?;
            Ok::<_, redb::StorageError>(value.map(|value| Bytes::copy_from_slice(value.value())))
        })
    }

    pub(super) fn scan(
        &self,
        table: Table,
        prefix: &[u8],
        from: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        const WHAT: &str = "scanning a table";
        let Some(open) = &self.tables[table.index()] else { return Ok(()) };
        let mut entries = self.monitor.run(WHAT, || open.range((from, Bound::Unbounded)))?;
        while let Some((key, value)) = self.monitor.run(WHAT, || entries.next().transpose())? {
            let (key, value) = self
                .monitor
                .run(WHAT, || Ok::<_, redb::StorageError>((key.value(), value.value())))?;
            if !key.starts_with(prefix) || visit(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use doldam_runtime::disk::RealDisk;

    use super::*;
    use crate::store::Store;

    #[test]
    fn a_checkpoint_has_the_version_of_its_records_and_a_newer_one_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let store = Store::open(&disk, dir.path(), StoreOptions::default()).unwrap();
        assert_eq!(store.snapshot.version, 4);
        let raise = |version: u32| {
            let record = (Table::Meta, format::KEY.into(), version.to_be_bytes().to_vec().into());
            store.database.import(&[record], JournalIndex(1)).unwrap();
            store.database.snapshot()
        };
        assert_eq!(raise(5).unwrap().version, 5);
        let newer = raise(format::NEWEST + 1).unwrap_err();
        assert!(matches!(newer, StoreError::UnknownVersion { .. }), "{newer}");
    }
}
