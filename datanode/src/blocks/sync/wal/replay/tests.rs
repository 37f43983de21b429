//! Tests of replaying the write-ahead log, with the replica files in various states.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use doldam_runtime::Seams;
use tempfile::TempDir;

use super::*;
use crate::blocks::format::layout::Layout;
use crate::blocks::startup::{open_folders, scan};
use crate::blocks::store::BlockStore;
use crate::engine::replica::ReplicaState;
use crate::start::build_store;
use crate::testing::cluster::key;
use crate::testing::{Operation, UnreliableDisk, bytes, store_block};

const SEGMENT: u64 = 32 << 10;

/// Opens the store as datanode start-up does, which replays the log.
fn start(disk: &UnreliableDisk, dir: &Path) -> io::Result<Arc<BlockStore>> {
    let seams = Seams { disk: disk.handle(), ..Seams::system() };
    let (volumes, _) = open_folders(&seams, &[dir.to_owned()], 0).unwrap();
    let found = scan(&volumes[0])?;
    let store = build_store(volumes, vec![found]);
    store.volumes()[0].small_log().set_segment_bytes(SEGMENT);
    Ok(store)
}

fn content(block: u64) -> Vec<u8> {
    bytes(1000 + block as usize)
}

/// Returns the data directory of a stopped datanode whose log holds blocks 1 to 3.
fn logged() -> (TempDir, UnreliableDisk) {
    let (dir, disk) = (tempfile::tempdir().unwrap(), UnreliableDisk::untracked());
    let store = start(&disk, dir.path()).unwrap();
    for block in 1..=3 {
        store_block(&store, key(block), &content(block), true);
        assert!(store.volumes()[0].small_log().covers(key(block)));
    }
    (dir, disk)
}

fn file(dir: &TempDir, place: Place, block: u64, kind: FileKind) -> PathBuf {
    let name = ReplicaName::whole(key(block), content(block).len() as u64);
    Layout::new(dir.path().to_owned()).file(place, &name, kind)
}

fn in_blocks(dir: &TempDir, block: u64, kind: FileKind) -> PathBuf {
    file(dir, Place::Blocks, block, kind)
}

fn assert_whole(store: &Arc<BlockStore>, blocks: std::ops::RangeInclusive<u64>) {
    for block in blocks {
        let mut found = content(block);
        found.fill(0);
        let replica = store.open(key(block)).unwrap();
        replica.data.read_exact_at(&mut found, 0).unwrap();
        assert_eq!(found, content(block), "{block}");
        store.verify(key(block), None).unwrap();
    }
}

fn state(store: &BlockStore, block: u64) -> Option<ReplicaState> {
    store.state().inventory.get(key(block)).map(|held| held.state)
}

/// Each case simulates a kind of damage that a power failure can do to unsynced files.
#[test]
fn whatever_was_lost_of_the_files_is_made_anew() {
    let overwrite = |path: PathBuf, bytes: &[u8]| fs::write(path, bytes).unwrap();
    let (data, side) = (FileKind::Data, FileKind::UnsyncedSide);
    let losses: [&dyn Fn(&TempDir); 8] = [
        &|dir| fs::remove_file(in_blocks(dir, 2, data)).unwrap(),
        &|dir| fs::remove_file(in_blocks(dir, 2, side)).unwrap(),
        &|dir| {
            for kind in [data, side] {
                fs::remove_file(in_blocks(dir, 2, kind)).unwrap();
            }
        },
        &|dir| overwrite(in_blocks(dir, 2, data), &[0; 1002]),
        &|dir| overwrite(in_blocks(dir, 2, data), &[]),
        &|dir| overwrite(in_blocks(dir, 2, side), &[]),
        // The sidecar's rename to its final name survived, but the data file's directory entry did not.
        &|dir| {
            fs::rename(in_blocks(dir, 2, side), in_blocks(dir, 2, FileKind::Side)).unwrap();
            fs::remove_file(in_blocks(dir, 2, data)).unwrap();
        },
        &|dir| {
            let open = ReplicaName::open(key(2), 0).file(data);
            fs::rename(in_blocks(dir, 2, data), dir.path().join("writing").join(open)).unwrap();
        },
    ];
    for (number, lose) in losses.iter().enumerate() {
        let (dir, disk) = logged();
        lose(&dir);
        let store = start(&disk, dir.path()).unwrap();
        assert_whole(&store, 1..=3);
        assert_eq!(state(&store, 2), Some(ReplicaState::Unsynced), "{number}");
        assert_eq!(store.state().open.without_writer().count(), 0, "{number}");
        assert!(store.volumes()[0].small_log().covers(key(2)));
        store.sync_all_deferred();
        assert_eq!(state(&store, 2), Some(ReplicaState::Final), "{number}");
        assert!(!store.volumes()[0].small_log().is_used(), "{number}");
        drop(store);
        fs::remove_file(in_blocks(&dir, 2, FileKind::Side)).unwrap();
        let store = start(&disk, dir.path()).unwrap();
        assert_eq!(
            state(&store, 2),
            Some(ReplicaState::Quarantined),
            "the log promises it no more"
        );
    }
}

/// After a failed sync, a file reads correctly from the page cache but may not be on the disk.
#[test]
fn files_that_look_right_and_were_never_synced_are_replaced() {
    use std::os::unix::fs::MetadataExt;
    let (dir, disk) = logged();
    let inode = || fs::metadata(in_blocks(&dir, 1, FileKind::Data)).unwrap().ino();
    // Keep the old file open, so that the new file cannot reuse its inode number.
    let _held = fs::File::open(in_blocks(&dir, 1, FileKind::Data)).unwrap();
    let before = inode();
    drop(start(&disk, dir.path()).unwrap());
    assert_ne!(inode(), before);
}

#[test]
fn an_append_that_shares_the_file_keeps_its_bytes() {
    let (dir, disk) = logged();
    let newer = ReplicaName::open(ReplicaKey::new(1, 2), 0).file(FileKind::Data);
    let link = dir.path().join("writing").join(newer);
    fs::hard_link(in_blocks(&dir, 1, FileKind::Data), &link).unwrap();
    let longer = [content(1), b"appended".to_vec()].concat();
    fs::write(&link, &longer).unwrap();
    let store = start(&disk, dir.path()).unwrap();
    assert_whole(&store, 1..=3);
    assert_eq!(fs::read(&link).unwrap(), longer);
    assert_eq!(fs::read(in_blocks(&dir, 1, FileKind::Data)).unwrap(), content(1));
    let open = store.state().open.get(ReplicaKey::new(1, 2)).unwrap().length();
    assert_eq!(open, longer.len() as u64);
}

#[test]
fn what_is_known_to_be_bad_stays_in_quarantine_and_what_is_being_dropped_goes() {
    let (dir, disk) = logged();
    let store = start(&disk, dir.path()).unwrap();
    store.quarantine(key(1), "a test");
    drop(store);
    let (data, trash) = (FileKind::Data, file(&dir, Place::Trash, 2, FileKind::Data));
    fs::rename(in_blocks(&dir, 2, data), trash).unwrap();
    let store = start(&disk, dir.path()).unwrap();
    assert_eq!(state(&store, 1), Some(ReplicaState::Quarantined));
    assert_eq!(state(&store, 2), None);
    assert!(!in_blocks(&dir, 1, data).exists() && !in_blocks(&dir, 2, data).exists());
    assert_whole(&store, 3..=3);
}

/// A replica is deleted, and its block is then written with newer generation stamps. Replay restores the old replica
/// without affecting the newer ones.
#[test]
fn what_was_dropped_and_comes_back_touches_nothing_newer() {
    let (dir, disk) = logged();
    let store = start(&disk, dir.path()).unwrap();
    store.drop_replica(key(1)).unwrap();
    let (second, third) = (ReplicaKey::new(1, 2), ReplicaKey::new(1, 3));
    store_block(&store, second, b"newer", true);
    let mut open = store.begin_write(third, 0, 100).unwrap();
    open.write(0, b"newest").unwrap();
    open.advance(&crate::testing::tree_of(0, b"newest").0, 0);
    drop(open);
    drop(store);
    let store = start(&disk, dir.path()).unwrap();
    assert_whole(&store, 1..=3);
    store.verify(second, None).unwrap();
    assert_eq!(store.state().inventory.newest(second.block), Some(second.generation));
    assert_eq!(store.state().open.get(third).unwrap().length(), 6);
    assert!(store.drop_replica(key(1)).unwrap());
    store.sync_all_deferred();
    drop(store);
    assert_eq!(state(&start(&disk, dir.path()).unwrap(), 1), None, "once");
}

#[test]
fn a_full_disk_keeps_the_log_for_the_next_start() {
    let (dir, disk) = logged();
    fs::write(in_blocks(&dir, 1, FileKind::Data), [0; 1001]).unwrap();
    fs::remove_file(in_blocks(&dir, 2, FileKind::UnsyncedSide)).unwrap();
    disk.limit_space(0);
    let store = start(&disk, dir.path()).unwrap();
    assert_eq!([1, 2].map(|block| state(&store, block)), [None, None]);
    assert_whole(&store, 3..=3);
    store.sync_all_deferred();
    assert!(store.volumes()[0].small_log().is_used());
    drop(store);
    disk.heal();
    assert_whole(&start(&disk, dir.path()).unwrap(), 1..=3);
}

#[test]
fn damage_in_the_log_costs_no_other_block() {
    for place in [0, 512 + 100] {
        let (dir, disk) = logged();
        for block in 1..=3 {
            fs::remove_file(in_blocks(&dir, block, FileKind::Data)).unwrap();
        }
        let log = dir.path().join("LOG.0");
        let mut bytes = fs::read(&log).unwrap();
        bytes[place] ^= 4;
        fs::write(&log, bytes).unwrap();
        let store = start(&disk, dir.path()).unwrap();
        assert_whole(&store, if place == 0 { 1..=3 } else { 2..=3 });
    }
}

#[test]
fn a_log_that_cannot_be_read_is_not_passed_over() {
    for operation in [Operation::Open, Operation::Read] {
        let (dir, disk) = logged();
        disk.fail(operation, "LOG.0", 5);
        assert!(start(&disk, dir.path()).is_err(), "{operation:?}");
        disk.heal();
        assert_whole(&start(&disk, dir.path()).unwrap(), 1..=3);
    }
}

#[test]
fn the_log_of_whoever_had_the_folder_before_is_discarded() {
    let (dir, disk) = logged();
    fs::remove_dir_all(dir.path().join("blocks")).unwrap();
    fs::remove_file(dir.path().join("VERSION")).unwrap();
    let store = start(&disk, dir.path()).unwrap();
    assert_eq!([1, 2, 3].map(|block| state(&store, block)), [None; 3]);
}

#[test]
fn a_log_goes_on_where_it_was_and_its_records_are_told_from_old_ones() {
    let (dir, disk) = logged();
    for round in 0..4 {
        let store = start(&disk, dir.path()).unwrap();
        store.sync_all_deferred();
        for block in 1..=3 {
            store.drop_replica(key(block)).unwrap();
        }
        store_block(&store, key(10 + round), &content(10 + round), true);
        assert!(store.volumes()[0].small_log().covers(key(10 + round)), "{round}");
        drop(store);
        fs::remove_file(in_blocks(&dir, 10 + round, FileKind::Data)).unwrap();
        let store = start(&disk, dir.path()).unwrap();
        assert_whole(&store, 10..=10 + round);
        assert_eq!(state(&store, 1), None);
    }
}
