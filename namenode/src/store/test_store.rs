//! A small store on a disk in memory, and the model that it must agree with.

use std::ops::{Bound, ControlFlow};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use doldam_proto::id::JournalIndex;
use doldam_runtime::disk::Disk;
use doldam_test_support::disk::SimDisk;

use super::file::{CHECKSUMS_NAME, TABLES_NAME};
use super::header::{COPY_BYTES, REDB_HEADER_BYTES};
use super::{Store, StoreOptions};
use crate::engine::tables::{Change, Changes, MemoryTables, StoreError, Table, Tables};

pub(super) const DIR: &str = "/store";
/// The last command of [`filled`].
pub(super) const LAST: u64 = 2;

pub(super) fn tables_path() -> PathBuf {
    Path::new(DIR).join(TABLES_NAME)
}

pub(super) fn checksums_path() -> PathBuf {
    Path::new(DIR).join(CHECKSUMS_NAME)
}

pub(super) fn shared(disk: &Arc<SimDisk>) -> Arc<dyn Disk> {
    Arc::clone(disk) as Arc<dyn Disk>
}

pub(super) fn open(disk: &Arc<SimDisk>) -> Result<Store, StoreError> {
    open_with_cache(disk, 1 << 20)
}

pub(super) fn open_with_cache(
    disk: &Arc<SimDisk>,
    cache_bytes: usize,
) -> Result<Store, StoreError> {
    Store::open(&shared(disk), Path::new(DIR), StoreOptions { cache_bytes, check_at_open: false })
}

/// Returns the changes of the test command `index`. They rewrite two tables of several pages each, and one value that
/// is larger than a page.
pub(super) fn command(index: u64) -> Changes {
    let mut changes = Changes::new();
    for table in [Table::Inodes, Table::Children] {
        for key in 0..40 {
            let value = format!("{table:?} {key} of command {index};").repeat(8);
            changes.insert(table, &[key], Change::Put(value.into()));
        }
    }
    let large = Change::Put(vec![index as u8; 6000].into());
    changes.insert(Table::Xattrs, b"large", large);
    changes
}

/// The state after the command `index`.
pub(super) fn model(index: u64) -> MemoryTables {
    let mut model = MemoryTables::new();
    if index > 0 {
        model.apply_changes(command(index));
    }
    model
}

pub(super) fn checkpoint(store: &mut Store, changes: Changes) -> Result<(), StoreError> {
    let index = store.applied_index().next();
    store.commit(changes, index);
    store.checkpoint(index)
}

/// A closed store with one checkpoint for each command up to [`LAST`].
pub(super) fn filled() -> Arc<SimDisk> {
    let disk = SimDisk::with_directory(DIR);
    let mut store = open(&disk).unwrap();
    for index in 1..=LAST {
        checkpoint(&mut store, command(index)).unwrap();
    }
    assert_eq!(store.checkpointed_index(), JournalIndex(LAST));
    disk
}

/// Turns the store in `dir` into one of directory format 1: a plain redb file.
pub(crate) fn strip_checksums(disk: &SimDisk, dir: &Path) {
    disk.remove_file(&dir.join(CHECKSUMS_NAME)).unwrap();
    disk.sync_dir(dir).unwrap();
    disk.damage(&dir.join(TABLES_NAME), |bytes| bytes[REDB_HEADER_BYTES..COPY_BYTES].fill(0));
}

/// Reads everything. Panics if any entry that is returned differs from `model`, even if a later read fails.
pub(super) fn compare(store: &Store, model: &MemoryTables) -> Result<(), StoreError> {
    for table in Table::ALL {
        let mut expected = model.entries(table).iter().map(|(key, value)| (&key[..], &value[..]));
        store.scan(table, Bound::Unbounded, &mut |key, value| {
            assert!(expected.next() == Some((key, value)), "wrong entry in {table:?}");
            ControlFlow::Continue(())
        })?;
        assert!(expected.next().is_none(), "missing entries in {table:?}");
    }
    Ok(())
}

/// Runs one pass in steps of `step_bytes`, and returns its errors.
pub(super) fn scrub(store: &Store, step_bytes: u64) -> Vec<StoreError> {
    let (mut scrubber, mut errors) = (store.scrubber(), Vec::new());
    loop {
        let step = scrubber.step(step_bytes);
        errors.extend(step.error);
        if step.ends_pass {
            return errors;
        }
    }
}
