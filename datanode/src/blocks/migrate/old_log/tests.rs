//! Tests the upgrade of a small-block log, with the replica files in various states.

use std::fs;
use std::path::Path;

use super::format::{encode_record, encode_segment_header};
use crate::blocks::format::sidecar::encode_sidecar;
use crate::testing::cluster::key;
use crate::testing::{
    Operation, UnreliableDisk, bytes, files, healthy_disk, open_store, store_block, temp_dir,
    tree_of,
};

/// Writes blocks 1 to 4 as version 1 did. Block 1 is synced, block 2 is torn, block 3 is lost, and block 4 is being
/// deleted.
fn write_version_1(dir: &Path) {
    let (store, mut log) = (open_store(healthy_disk(), &[dir]), encode_segment_header(1).to_vec());
    for block in 1..=4 {
        let (tree, digest) = tree_of(0, &bytes(100));
        encode_record(&mut log, 1, block, &encode_sidecar(key(block), &tree, &digest), &bytes(100));
        if block != 3 {
            store_block(&store, key(block), &bytes(100), block == 1);
        }
    }
    fs::write(dir.join("LOG.1"), log).unwrap();
    fs::write(dir.join("blocks/02/0000000000000002_1_100.data"), [0; 100]).unwrap();
    let name = "0000000000000004_1_100.data";
    fs::rename(dir.join("blocks/04").join(name), dir.join("trash").join(name)).unwrap();
}

fn assert_upgraded(dir: &Path, blocks: u64) {
    let store = open_store(healthy_disk(), &[dir]);
    for block in 1..=blocks {
        store.replicas.verify(key(block), None).unwrap();
        assert!(store.map.is_synced(key(block)));
    }
    assert_eq!(store.map.lock().inventory.len(), blocks);
    let others: Vec<String> =
        files(dir).into_iter().filter(|it| !it.starts_with("packs/")).collect();
    assert_eq!(others, ["data", "side"].map(|it| format!("blocks/01/0000000000000001_1_100.{it}")));
}

#[test]
fn the_blocks_whose_files_were_not_synced_are_packed() {
    let dir = temp_dir();
    write_version_1(dir.path());
    assert_upgraded(dir.path(), 3);
    assert_upgraded(dir.path(), 3);
}

#[test]
fn a_full_disk_keeps_the_log_for_the_next_start() {
    let (dir, disk) = (temp_dir(), UnreliableDisk::untracked());
    write_version_1(dir.path());
    disk.fail(Operation::Write, ".pack", 28);
    assert!(open_store(disk.handle(), &[dir.path()]).replicas.verify(key(2), None).is_err());
    // The first start has emptied the trash, so block 4 reappears.
    assert_upgraded(dir.path(), 4);
}

#[test]
fn the_log_of_a_previous_owner_is_discarded() {
    let dir = temp_dir();
    write_version_1(dir.path());
    for place in ["blocks", "trash"] {
        fs::remove_dir_all(dir.path().join(place)).unwrap();
    }
    fs::remove_file(dir.path().join("VERSION")).unwrap();
    assert_eq!(open_store(healthy_disk(), &[dir.path()]).map.lock().inventory.len(), 0);
}
