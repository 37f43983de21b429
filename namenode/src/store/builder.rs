//! Creates a store from the records of a backup or a snapshot, and moves it into place.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use doldam_proto::id::JournalIndex;
use doldam_runtime::disk::Disk;

use super::database::Database;
use super::{Store, StoreOptions, file};
use crate::engine::tables::{StoreError, Table};

/// Buffered records are written when they reach this size in memory.
const BATCH_BYTES: usize = 32 << 20;
/// The page cache can be small: records arrive in key order, so only the newest pages are needed again.
const CACHE_BYTES: usize = 32 << 20;

type Record = (Table, Bytes, Bytes);

/// A store that is being filled. It is incomplete until [`finish`](Self::finish), but its files do not record that.
pub(crate) struct StoreBuilder {
    database: Database,
    index: JournalIndex,
    pending: Vec<Record>,
    pending_bytes: usize,
}

impl StoreBuilder {
    /// Starts building the state as of the command `index`, in the empty directory `dir`.
    pub(crate) fn create(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        index: JournalIndex,
    ) -> Result<Self, StoreError> {
        let options = StoreOptions { cache_bytes: CACHE_BYTES, ..StoreOptions::default() };
        let database = Database::open(disk, dir, options)?;
        // No formatted state has index 0.
        let index = index.max(JournalIndex(1));
        Ok(Self { database, index, pending: Vec::new(), pending_bytes: 0 })
    }

    pub(crate) fn add(&mut self, records: Vec<Record>) -> Result<(), StoreError> {
        let sizes =
            records.iter().map(|(_, key, value)| size_of::<Record>() + key.len() + value.len());
        self.pending_bytes += sizes.sum::<usize>();
        self.pending.extend(records);
        if self.pending_bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    pub(crate) fn finish(mut self) -> Result<Store, StoreError> {
        self.flush()?;
        Store::over(self.database)
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.database.import(&self.pending, self.index)?;
        self.pending.clear();
        self.pending_bytes = 0;
        Ok(())
    }
}

/// Whether `dir` contains a database.
pub(crate) fn exists(disk: &Arc<dyn Disk>, dir: &Path) -> Result<bool, StoreError> {
    super::has_file(disk, dir, file::TABLES_NAME)
}

/// Replaces the store in `to` with the one in `from`. After a crash, `to` is unusable until this is called again.
///
/// It uses hard links, because a crash can lose a file that is renamed from one directory to another.
pub(crate) fn replace_files(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    for name in [file::TABLES_NAME, file::CHECKSUMS_NAME] {
        file::remove_if_present(disk, &to.join(name))?;
        disk.hard_link(&from.join(name), &to.join(name))?;
    }
    disk.sync_dir(to)
}
