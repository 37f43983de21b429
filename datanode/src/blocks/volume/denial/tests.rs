//! Tests of replicas that cannot be opened for reasons that say nothing about their content.

use std::sync::Arc;

use doldam_runtime::Seams;
use doldam_runtime::disk::unreliable::EACCES;
use tempfile::TempDir;

use crate::blocks::StoreError;
use crate::blocks::startup::scan;
use crate::blocks::storage::Storage;
use crate::blocks::store::BlockStore;
use crate::testing::cluster::key;
use crate::testing::open_directories;
use crate::testing::{
    Operation, UnreliableDisk, bytes, open_packing_store, reclaim_all, store_block, temp_dir,
};

const EMFILE: i32 = 24;
const ESTALE: i32 = 116;

/// Block 1 is stored as files, and blocks 2 and 3 in a pack.
fn fixture() -> (TempDir, UnreliableDisk, Arc<BlockStore>) {
    let dir = temp_dir();
    let disk = UnreliableDisk::untracked();
    let store = open_packing_store(disk.handle(), dir.path(), 1 << 20);
    for (block, length) in [(1, 70_000), (2, 100), (3, 100)] {
        store_block(&store, key(block), &bytes(length), true);
    }
    (dir, disk, store)
}

#[test]
fn an_inaccessible_replica_does_not_count_is_kept_and_returns_by_itself() {
    for (block, file, count) in [(1, ".data", 1), (1, ".side", 1), (2, ".pack", 2)] {
        for (errno, cure) in [(EACCES, "(owner "), (ESTALE, "check the file system")] {
            let (_dir, disk, store) = fixture();
            let volume = store.disks.volumes()[0];
            let counted = store.map.lock().inventory.root();
            disk.fail(Operation::Open, file, errno);
            let failure = store.replicas.verify(key(block), None).unwrap_err();
            assert!(matches!(failure, StoreError::Inaccessible { .. }), "{failure}");
            reclaim_all(&store);
            let retry = || {
                volume
                    .denied_to_retry(10)
                    .into_iter()
                    .for_each(|it| store.replicas.retry_denied(volume, it));
            };
            retry();
            assert!(!store.replicas.drop_bad_replica(key(block)).unwrap());
            let (denied, why) = volume.denial();
            assert!(denied == count && why.contains(file) && why.contains(cure), "{denied}: {why}");
            assert_eq!(store.map.lock().inventory.withdrawn_count(), count);
            assert_eq!(store.map.lock().inventory.quarantined_count(), 0);

            disk.heal();
            retry();
            assert_eq!(store.map.lock().inventory.root(), counted);
            assert_eq!(volume.denial(), (0, String::new()));
        }
    }
}

#[test]
fn a_lack_of_file_descriptors_changes_nothing() {
    let (_dir, disk, store) = fixture();
    store.replicas.quarantine(key(3), "a test");
    let counted = store.map.lock().inventory.root();
    disk.fail(Operation::Open, "", EMFILE);
    for block in [1, 2] {
        assert!(store.replicas.verify(key(block), None).unwrap_err().is_transient());
    }
    store.replicas.recheck(key(3));
    assert_eq!(store.map.lock().inventory.root(), counted);
    assert_eq!(store.map.to_recheck(10), [key(3)]);
}

#[test]
fn startup_reports_an_unreadable_file_with_its_owner_and_the_fix() {
    for file in [".data", ".side", ".pack", ".marks"] {
        let (dir, disk, store) = fixture();
        store.replicas.drop_replica(key(3)).unwrap();
        drop(store);
        disk.fail(Operation::Open, file, EACCES);
        let seams = Seams { disk: disk.handle(), ..Seams::system() };
        let (volumes, _) = open_directories(&seams, &[dir.path().to_owned()], 0).unwrap();
        let why = scan(&Storage::of(&volumes[0])).unwrap_err().to_string();
        assert!(why.contains(file) && why.contains("(owner ") && why.contains("run `ch"), "{why}");
    }
}

#[test]
fn retries_reach_every_inaccessible_replica() {
    let (_dir, disk, store) = fixture();
    disk.fail(Operation::Open, "", EACCES);
    (1..=3).for_each(|block| assert!(store.replicas.verify(key(block), None).is_err()));
    let turns = [(); 3].map(|()| store.disks.volumes()[0].denied_to_retry(2));
    assert_eq!(turns.concat(), [1, 2, 3, 1, 2].map(key));
}

#[test]
fn no_write_goes_to_an_open_pack_that_is_known_to_be_inaccessible() {
    let (_dir, disk, store) = fixture();
    let pack_of = |block| store.map.lock().inventory.get(key(block)).unwrap().packed.unwrap().pack;
    let denied = pack_of(2);
    disk.fail(Operation::Open, ".pack", EACCES);
    assert!(store.replicas.verify(key(2), None).is_err());
    reclaim_all(&store);
    disk.heal();
    store_block(&store, key(4), &bytes(100), true);
    assert_ne!(pack_of(4), denied);
}
