//! Tests that a crash at any disk operation, with torn sectors, leaves a store that opens and reports no damage.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use doldam_runtime::disk::OpenMode;
use doldam_runtime::random::SeededRandom;
use doldam_test_support::disk::SimDisk;

use super::Store;
use super::backend::CheckedBackend;
use super::checksums::Checksums;
use super::file::{Monitor, StoreFile};
use super::storage::Storage;
use super::test_store::{
    DIR, LAST, checkpoint, checksums_path, command, compare, filled, model, open, open_with_cache,
    scrub, shared, tables_path,
};
use crate::engine::tables::{Change, Changes, StoreError, Table};

/// Interrupts `work` at each disk operation in turn. Runs `check` on the disk as a process kill leaves it, and as each
/// of several random power failures leaves it.
fn crash_everywhere(
    good: &SimDisk,
    work: impl Fn(&Arc<SimDisk>) -> Result<(), StoreError>,
    check: impl Fn(&Store, bool),
) {
    for operations in 0.. {
        let disk = good.copy();
        disk.fail_after_changes(operations, ErrorKind::Other);
        let is_finished = work(&disk).is_ok();
        let crashes =
            (0..3).map(|seed| disk.after_crash(&SeededRandom::new(operations * 3 + seed)));
        for disk in crashes.chain([disk.copy()]) {
            let store = open(&disk).unwrap_or_else(|error| panic!("{operations}: {error}"));
            check(&store, is_finished);
            let errors = scrub(&store, u64::MAX);
            assert!(errors.is_empty(), "{operations}: {errors:?}");
            Store::verify(&shared(&disk), Path::new(DIR)).unwrap();
        }
        if is_finished {
            assert!(operations > 10, "only {operations} operations");
            return;
        }
    }
}

fn assert_before_or_after(store: &Store, is_finished: bool) {
    let index = store.applied_index().0;
    assert!(index == LAST + 1 || (index == LAST && !is_finished), "{index}");
    compare(store, &model(index)).unwrap();
}

#[test]
fn a_crash_while_opening_or_writing_a_checkpoint_leaves_one_of_the_checkpoints() {
    // Without a cache, redb writes pages before the commit and reads them back.
    let work =
        |disk: &Arc<SimDisk>| checkpoint(&mut open_with_cache(disk, 32 << 10)?, command(LAST + 1));
    crash_everywhere(&filled(), work, assert_before_or_after);
}

#[test]
fn a_crash_while_a_damaged_header_copy_is_rewritten_keeps_the_good_one() {
    for path in [tables_path(), checksums_path()] {
        let disk = filled();
        disk.flip(&path, 100);
        let work = |disk: &Arc<SimDisk>| open(disk).and_then(|_| open(disk)).map(drop);
        crash_everywhere(&disk, work, |store, is_finished| {
            assert!(!is_finished || store.damaged_header_copy().is_none());
            compare(store, &model(LAST)).unwrap();
        });
    }
}

#[test]
fn a_crash_while_creating_leaves_an_empty_store() {
    let work = |disk: &Arc<SimDisk>| open(disk).map(drop);
    crash_everywhere(&SimDisk::with_directory(DIR), work, |store, _| {
        compare(store, &model(0)).unwrap();
    });
}

#[test]
fn a_crash_while_the_file_shrinks_does_not_look_like_truncation() {
    let ballast = |change| {
        let mut changes = Changes::new();
        changes.insert(Table::Garbage, b"ballast", change);
        changes
    };
    let disk = filled();
    let mut store = open(&disk).unwrap();
    checkpoint(&mut store, ballast(Change::Put(vec![1; 400_000].into()))).unwrap();
    checkpoint(&mut store, ballast(Change::Delete)).unwrap();
    drop(store);
    let work = |disk: &Arc<SimDisk>| checkpoint(&mut open(disk)?, Changes::new());
    for _ in 0..10 {
        let before = disk.copy();
        work(&disk).unwrap();
        if disk.bytes_of(&tables_path()).len() < before.bytes_of(&tables_path()).len() {
            return crash_everywhere(&before, work, |store, _| {
                compare(store, &model(LAST)).unwrap();
            });
        }
    }
    panic!("the file never shrank");
}

#[test]
fn a_large_checkpoint_is_synced_in_steps_of_32_mib() {
    let disk = filled();
    let monitor = Monitor::new(Path::new(DIR));
    let file = |path| StoreFile::open(disk.as_ref(), path, OpenMode::Write, &monitor).unwrap();
    let checksums = Checksums::new(file(checksums_path()), 1 << 20);
    let backend = CheckedBackend::open(file(tables_path()), checksums).unwrap();
    let before = disk.syncs();
    for written_mib in 0..70 {
        backend.write(4096, &vec![0; 1 << 20]).unwrap();
        assert_eq!(disk.syncs() - before, written_mib / 32);
    }
}
