//! Tests that a backup restores exactly the pinned state, that all damage is detected, and that retention keeps the
//! right files.

use std::ops::{Bound, ControlFlow};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use doldam_proto::id::{ClusterId, JournalIndex};
use doldam_runtime::Seams;
use doldam_runtime::disk::{Disk, RealDisk};

use super::export::Exporter;
use super::schedule::BackupDirectory;
use super::*;
use crate::engine::records::meta;
use crate::engine::tables::{Change, Changes, Table, Tables};
use crate::journal::Replay;
use crate::store::{Store, StoreOptions};

const INFO: BackupInfo =
    BackupInfo { cluster: ClusterId([7; 16]), index: JournalIndex(900), created_ms: 86_400_000 };

fn disk() -> Arc<dyn Disk> {
    Arc::new(RealDisk)
}

fn open(dir: &Path) -> Store {
    Store::open(&disk(), dir, StoreOptions::default()).unwrap()
}

/// Commits `keys` in two tables, with a value of `bytes` each, or deletes them if `bytes` is 0.
fn change(store: &mut Store, keys: std::ops::Range<u32>, bytes: usize) {
    let mut changes = Changes::new();
    for (table, key) in keys.flat_map(|key| [(Table::Inodes, key), (Table::SnapshotRefs, key)]) {
        let change =
            if bytes == 0 { Change::Delete } else { Change::Put(vec![key as u8; bytes].into()) };
        changes.insert(table, &key.to_be_bytes(), change);
    }
    store.commit(changes, store.applied_index().next());
}

fn dump(tables: &dyn Tables) -> Vec<(Table, Vec<u8>, Vec<u8>)> {
    let mut all = Vec::new();
    for table in Table::ALL {
        let mut visit = |key: &[u8], value: &[u8]| {
            all.push((table, key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        };
        tables.scan(table, Bound::Unbounded, &mut visit).unwrap();
    }
    all
}

fn export(tables: &dyn Tables, info: BackupInfo) -> Vec<Bytes> {
    let mut exporter = Exporter::new(info);
    std::iter::from_fn(|| exporter.next_part(tables).unwrap()).collect()
}

fn small_backup(dir: &Path, info: BackupInfo) -> Vec<u8> {
    let mut store = open(dir);
    change(&mut store, 0..3, 5);
    export(&store, info).concat()
}

#[test]
fn a_restore_has_the_pinned_state_whatever_happens_to_the_store_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    change(&mut store, 0..600, 1000);
    store.checkpoint(store.applied_index()).unwrap();
    change(&mut store, 100..200, 0);
    // Write the checkpoint without installing it. The pinned state then has these changes twice: in the in-memory
    // overlay and in the database.
    let flushed = store.freeze().unwrap().run(store.applied_index()).unwrap();
    change(&mut store, 150..700, 300);
    let (expected, pinned) = (dump(&store), store.pin().unwrap());
    drop(store.install(flushed));
    change(&mut store, 0..700, 0);
    store.checkpoint(store.applied_index()).unwrap();

    let parts = export(&pinned, INFO);
    assert!(parts.len() > 3, "the records span several chunks");
    let (file, target) = (dir.path().join("backup"), dir.path().join("restored"));
    std::fs::write(&file, parts.concat()).unwrap();
    assert_eq!(restore(&Seams::system(), &file, &target, None, &|_| ()).unwrap().info, INFO);
    let restored = open(&target.join("store"));
    let mut found = dump(&restored);
    found.retain(|(table, key, _)| {
        *table != Table::Meta || ![meta::HISTORY, b"format"].contains(&&key[..])
    });
    assert_eq!(found, expected);
    assert_ne!(meta::history(&restored).unwrap(), 0);
    let journal = Replay::open(disk(), &target.join("journal"), restored.applied_index().next());
    let mut journal = journal.unwrap();
    assert!(journal.next_record().unwrap().is_none());
    assert_eq!(journal.finish().unwrap().last_index(), INFO.index);
}

#[test]
fn every_flipped_bit_truncation_and_extension_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (good, file) = (small_backup(dir.path(), INFO), dir.path().join("backup"));
    let verify = |bytes: &[u8]| {
        std::fs::write(&file, bytes).unwrap();
        verify_file(&RealDisk, &file, &|_| ())
    };
    assert_eq!(verify(&good).unwrap(), INFO);
    for bit in 0..good.len() * 8 {
        let mut bad = good.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        assert!(verify(&bad).is_err(), "bit {bit}");
    }
    for length in 0..good.len() {
        assert!(verify(&good[..length]).is_err(), "length {length}");
    }
    let error = verify(&[&good[..], b"x"].concat()).unwrap_err().to_string();
    assert!(error.contains(&format!("backup is damaged at offset {}", good.len())), "{error}");
}

#[test]
fn a_failed_restore_leaves_nothing_and_a_used_directory_is_not_touched() {
    let dir = tempfile::tempdir().unwrap();
    let (good, file) = (small_backup(dir.path(), INFO), dir.path().join("backup"));
    let target = dir.path().join("restored");
    std::fs::write(&file, &good[..good.len() - 1]).unwrap();
    let refused = restore(&Seams::system(), &file, &target, None, &|_| ());
    assert!(matches!(refused, Err(BackupError::Damaged { .. })), "{refused:?}");

    std::fs::write(&file, good).unwrap();
    restore(&Seams::system(), &file, &target, None, &|_| ()).unwrap();
    let refused = restore(&Seams::system(), &file, &target, None, &|_| ());
    assert!(matches!(refused, Err(BackupError::NotEmpty { .. })), "{refused:?}");
    assert_eq!(dump(&open(&target.join("store"))).len(), 6 + 2);
}

#[test]
fn retention_keeps_the_newest_by_sequence_and_never_deletes_for_a_bad_backup_or_another_cluster() {
    let (dir, store) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let ours =
        BackupDirectory { disk: disk(), dir: dir.path().join("backups"), cluster: INFO.cluster };
    let theirs = BackupDirectory { cluster: ClusterId([8; 16]), ..ours.clone() };
    let take = |directory: &BackupDirectory, created_ms, cut: usize, spared| {
        let bytes = small_backup(store.path(), BackupInfo { created_ms, ..INFO });
        let file = directory.begin().unwrap();
        file.write_all_at(&bytes[..bytes.len() - cut], 0).unwrap();
        directory.publish(&*file, 2, spared).map(|published| published.path)
    };
    let other = take(&theirs, 0, 0, 0).unwrap();
    // The clock runs backwards.
    let paths = [9_000_000, 5_000_000, 1_000_000].map(|time| take(&ours, time, 0, 0).unwrap());
    assert!(take(&ours, 0, 1, 0).is_err());
    assert_eq!(ours.list().unwrap(), [(2, paths[1].clone()), (3, paths[2].clone())]);
    assert!(other.exists());
    // After a restore, only the later ones rotate.
    for _ in 0..3 {
        take(&ours, 0, 0, 3).unwrap();
    }
    let numbers = ours.list().unwrap().into_iter().map(|(number, _)| number);
    assert_eq!(numbers.collect::<Vec<_>>(), [2, 3, 5, 6]);
}

#[test]
fn a_new_kind_of_record_raises_the_formats_of_the_store_and_its_backups() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    for (key, version) in [("term", 4_u8), ("format", 5)] {
        let mut changes = Changes::new();
        changes.insert(Table::Meta, key.as_ref(), Change::Put(vec![0, 0, 0, 5].into()));
        store.commit(changes, store.applied_index().next());
        assert_eq!(store.load().raises_format, version == 5);
        assert_eq!(export(&store, INFO)[0][4], version);
    }
    store.checkpoint(store.applied_index()).unwrap();
    assert!(!store.load().raises_format);
    drop(store);
    assert_eq!(dump(&open(dir.path())).len(), 2);
}
