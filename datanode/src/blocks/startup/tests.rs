//! Tests of start-up on every state that a crash can leave behind.

use std::collections::BTreeSet;
use std::fs;

use doldam_proto::id::{ClusterId, NodeUuid};
use doldam_runtime::Seams;
use tempfile::TempDir;

use super::*;
use crate::blocks::StoreError;
use crate::blocks::format::version_file::DirectoryIdentity;
use crate::blocks::volume::DirectoryError;
use crate::engine::outbox::ReplicaEvent;
use crate::engine::replica::VolumeIndex;
use crate::testing::{
    UnreliableDisk, bytes, copy_tree, files, healthy_disk, open_directories, open_store,
    store_block, tree_of,
};

const KEY: ReplicaKey =
    ReplicaKey { block: doldam_proto::id::BlockId(0x1ab), generation: Generation(4) };

fn temp_dir() -> TempDir {
    tempfile::tempdir().unwrap()
}

/// Returns a data directory with one 100-byte replica, and the paths of its data file and sidecar.
fn with_replica() -> (TempDir, PathBuf, PathBuf) {
    let dir = temp_dir();
    store_block(&open_store(healthy_disk(), &[dir.path()]), KEY, &bytes(100), true);
    let stem = dir.path().join("blocks/2b/00000000000001ab_4_100");
    (dir, stem.with_extension("data"), stem.with_extension("side"))
}

fn rescan(root: &Path) -> Scan {
    let dirs = [root.to_owned()];
    let (volumes, _) = open_directories(&Seams::system(), &dirs, 0).unwrap();
    scan(&Storage::of(&volumes[0])).unwrap()
}

fn state_of(scan: &Scan) -> Option<ReplicaState> {
    scan.replicas.get(&KEY).map(|replica| replica.state)
}

fn move_to(file: &Path, root: &Path, place: &str) {
    fs::rename(file, root.join(place).join(file.file_name().unwrap())).unwrap();
}

#[test]
fn a_replica_is_found_again_without_reading_it() {
    let (dir, data, side) = with_replica();
    // Start-up does not notice this corruption, because it reads no file contents. That is the block scanner's job.
    fs::write(&data, [0; 100]).unwrap();
    let length = fs::metadata(&side).unwrap().len();
    fs::write(&side, vec![0; length as usize]).unwrap();
    let scan = rescan(dir.path());
    assert_eq!(state_of(&scan), Some(ReplicaState::Final));
    assert_eq!(scan.replicas[&KEY].length, 100);
}

#[test]
fn a_block_that_was_being_received_is_kept_open_and_its_sidecar_removed() {
    let dir = temp_dir();
    drop(rescan(dir.path()));
    let writing = dir.path().join("writing");
    fs::write(writing.join("00000000000001ab_4@131072.data"), b"some").unwrap();
    fs::write(writing.join("00000000000001ab_4_100.side"), b"more").unwrap();
    // An empty open block and an unfinished re-replication, both of which must be deleted.
    fs::write(writing.join("00000000000001ac_4@0.data"), b"").unwrap();
    fs::write(writing.join("00000000000001ad_4.copy"), b"some").unwrap();
    for removed in [2, 0] {
        let scan = rescan(dir.path());
        assert_eq!((state_of(&scan), scan.removed), (None, removed));
        assert_eq!(
            scan.open,
            [FoundOpen { key: KEY, file_offset: 131_072, length: 4, hashes: None }]
        );
        let left = BTreeSet::from(["writing/00000000000001ab_4@131072.data".to_owned()]);
        assert_eq!(files(dir.path()), left);
    }
}

#[test]
fn a_publication_that_was_interrupted_is_finished_or_undone_and_no_byte_is_lost() {
    let (dir, data, side) = with_replica();
    move_to(&side, dir.path(), "writing");
    // The replica is marked as unsynced, so the deferred sync will verify it first.
    assert_eq!(state_of(&rescan(dir.path())), Some(ReplicaState::Unsynced));
    let whole = ["data", "unsynced"].map(|end| format!("blocks/2b/00000000000001ab_4_100.{end}"));
    assert_eq!(files(dir.path()), BTreeSet::from(whole));
    drop(data);

    let (dir, data, side) = with_replica();
    let open = dir.path().join("writing/00000000000001ab_4@0.data");
    fs::rename(&data, &open).unwrap();
    let scan = rescan(dir.path());
    assert_eq!((state_of(&scan), scan.open.len()), (None, 1));
    let open = BTreeSet::from(["writing/00000000000001ab_4@0.data".to_owned()]);
    assert_eq!(files(dir.path()), open);
    drop(side);
}

#[test]
fn the_sidecar_of_an_interrupted_publication_must_be_of_the_same_length() {
    let (dir, _, side) = with_replica();
    let other = dir.path().join("writing/00000000000001ab_4_99.side");
    fs::rename(side, other).unwrap();
    assert_eq!(state_of(&rescan(dir.path())), Some(ReplicaState::Quarantined));
}

#[test]
fn an_interrupted_deletion_of_an_open_block_is_completed() {
    let dir = temp_dir();
    drop(rescan(dir.path()));
    fs::write(dir.path().join("trash/00000000000001ab_4@0.data"), b"some").unwrap();
    assert_eq!(rescan(dir.path()).open, []);
    assert_eq!(files(dir.path()), BTreeSet::new());
}

#[test]
fn an_interrupted_deletion_is_completed() {
    for moved in 0..2 {
        let (dir, data, side) = with_replica();
        move_to([&data, &side][moved], dir.path(), "trash");
        assert_eq!(state_of(&rescan(dir.path())), None);
        assert_eq!(files(dir.path()), BTreeSet::new(), "{moved}");
    }
    let (dir, data, side) = with_replica();
    move_to(&data, dir.path(), "trash");
    move_to(&side, dir.path(), "trash");
    assert_eq!(state_of(&rescan(dir.path())), None);
    assert_eq!(files(dir.path()), BTreeSet::new());
}

#[test]
fn both_sidecars_of_a_replica_deleted_twice_are_removed_from_the_trash() {
    let dir = temp_dir();
    drop(rescan(dir.path()));
    for end in ["unsynced", "side", "data"] {
        let path = format!("trash/00000000000001ab_4_100.{end}");
        fs::write(dir.path().join(path), b"some").unwrap();
    }
    assert_eq!(state_of(&rescan(dir.path())), None);
    assert_eq!(files(dir.path()), BTreeSet::new());
}

#[test]
fn a_quarantine_that_was_interrupted_is_finished_and_stays() {
    for moved in 0..2 {
        let (dir, data, side) = with_replica();
        move_to([&data, &side][moved], dir.path(), "quarantine");
        for _ in 0..2 {
            assert_eq!(state_of(&rescan(dir.path())), Some(ReplicaState::Quarantined));
            let kept =
                ["data", "side"].map(|end| format!("quarantine/00000000000001ab_4_100.{end}"));
            assert_eq!(files(dir.path()), BTreeSet::from(kept));
        }
    }
}

#[test]
fn a_replica_missing_its_data_file_or_sidecar_is_quarantined_and_not_removed() {
    for lost in 0..2 {
        let (dir, data, side) = with_replica();
        fs::remove_file([&data, &side][lost]).unwrap();
        let scan = rescan(dir.path());
        assert_eq!(state_of(&scan), Some(ReplicaState::Quarantined));
        assert_eq!(scan.damage.len(), 1);
        assert_eq!(files(dir.path()).len(), 1);
    }
}

#[test]
fn a_data_file_may_be_longer_than_its_replica_after_an_append() {
    let (dir, data, _) = with_replica();
    fs::write(&data, [&bytes(100)[..], b"appended"].concat()).unwrap();
    let scan = rescan(dir.path());
    assert_eq!(state_of(&scan), Some(ReplicaState::Final));
    assert_eq!(scan.replicas[&KEY].length, 100);
}

#[test]
fn files_of_the_wrong_length_are_quarantined() {
    for cut in 0..2 {
        let (dir, data, side) = with_replica();
        fs::write([&data, &side][cut], b"short").unwrap();
        let scan = rescan(dir.path());
        assert_eq!(state_of(&scan), Some(ReplicaState::Quarantined));
        assert!(scan.damage[0].1.contains("5 bytes"), "{:?}", scan.damage);
        assert_eq!(files(dir.path()).len(), 2);
    }
}

#[test]
fn an_unsynced_replica_found_at_startup_is_verified_before_it_is_finalized() {
    let dir = temp_dir();
    let disk = UnreliableDisk::untracked();
    let key = ReplicaKey::new(2, 1);
    let other = ReplicaKey::new(3, 1);
    {
        let store = open_store(disk.handle(), &[dir.path()]);
        store_block(&store, key, &bytes(100_000), false);
        store_block(&store, other, &bytes(100_000), false);
        assert_eq!(disk.syncs(), files_synced_by_setting_up());
    }
    // Simulate a power failure that zeroes data that was never synced.
    fs::write(dir.path().join("blocks/03/0000000000000003_1_100000.data"), vec![0; 100_000])
        .unwrap();
    let store = open_store(disk.handle(), &[dir.path()]);
    for key in [key, other] {
        let replica = store.map.lock().inventory.get(key).unwrap();
        assert_eq!(replica.state, ReplicaState::Unsynced);
    }
    store.deferred_syncs.queue_found_unsynced(vec![key, other]);
    assert_eq!(store.deferred_syncs.unverified(), 2);
    store.deferred_syncs.sync_all_deferred();
    assert_eq!(store.deferred_syncs.unverified(), 0);
    assert_eq!(store.map.lock().inventory.get(key).unwrap().state, ReplicaState::Final);
    assert_eq!(store.map.lock().inventory.get(other).unwrap().state, ReplicaState::Quarantined);
    assert!(dir.path().join("blocks/02/0000000000000002_1_100000.side").exists());
    let events = store.reports.take(std::time::Duration::ZERO, 10).events;
    assert!(matches!(&events[..], [(bad, ReplicaEvent::Bad { .. })] if *bad == other));
}

/// Returns the number of syncs in formatting a data directory: one for `VERSION`, and one for each of the three
/// directories that get new entries.
fn files_synced_by_setting_up() -> u64 {
    4
}

#[test]
fn unknown_files_are_left_alone() {
    let (dir, data, _) = with_replica();
    let strange = [
        dir.path().join("blocks/2b/notes.txt"),
        dir.path().join("blocks/00/00000000000001ab_4_100.data"),
        dir.path().join("blocks/2b/00000000000001ab_5.data"),
        dir.path().join("blocks/2b/00000000000001ab_5_0.data"),
        dir.path().join("writing/core"),
    ];
    for path in &strange {
        fs::write(path, b"mine").unwrap();
    }
    let scan = rescan(dir.path());
    assert_eq!(scan.unknown.iter().collect::<BTreeSet<_>>(), strange.iter().collect());
    assert_eq!(state_of(&scan), Some(ReplicaState::Final));
    assert!(strange.iter().all(|path| path.exists()) && data.exists());
}

#[test]
fn directories_of_different_datanodes_or_clusters_are_rejected() {
    let (one, two) = (temp_dir(), temp_dir());
    drop(rescan(one.path()));
    drop(rescan(two.path()));
    let both = [one.path().to_owned(), two.path().to_owned()];
    let refused = open_directories(&Seams::system(), &both, 0).err().unwrap();
    assert!(matches!(refused.1, DirectoryError::OtherNode { .. }), "{refused:?}");
    assert_eq!(refused.0, two.path());

    let node = NodeUuid([1; 16]);
    for (dir, cluster) in [(&one, 2), (&two, 3)] {
        let identity = DirectoryIdentity { node, cluster: Some(ClusterId([cluster; 16])) };
        fs::write(dir.path().join("VERSION"), identity.encode(1)).unwrap();
    }
    let refused = open_directories(&Seams::system(), &both, 0).err().unwrap();
    assert!(matches!(refused.1, DirectoryError::OtherCluster { .. }), "{refused:?}");
}

#[test]
fn an_empty_directory_is_formatted_with_the_identity_of_the_others() {
    let (one, two) = (temp_dir(), temp_dir());
    let cluster = Some(ClusterId([5; 16]));
    let identity = DirectoryIdentity { node: NodeUuid([1; 16]), cluster };
    drop(rescan(one.path()));
    fs::write(one.path().join("VERSION"), identity.encode(1)).unwrap();
    let both = [two.path().to_owned(), one.path().to_owned()];
    let (_, found) = open_directories(&Seams::system(), &both, 0).unwrap();
    assert_eq!(found, identity);
    let written = fs::read(two.path().join("VERSION")).unwrap();
    assert_eq!(DirectoryIdentity::decode(&written), Ok(identity));
}

#[test]
fn a_directory_in_use_or_without_a_valid_version_file_is_rejected() {
    let (dir, _, _) = with_replica();
    let dirs = [dir.path().to_owned()];
    let held = open_directories(&Seams::system(), &dirs, 0).unwrap();
    let refused = open_directories(&Seams::system(), &dirs, 0).err().unwrap();
    assert!(matches!(refused.1, DirectoryError::InUse));
    drop(held);

    let version = dir.path().join("VERSION");
    fs::write(&version, b"not this").unwrap();
    let refused = open_directories(&Seams::system(), &dirs, 0).err().unwrap();
    assert!(matches!(refused.1, DirectoryError::Version(_)));
    fs::remove_file(&version).unwrap();
    let refused = open_directories(&Seams::system(), &dirs, 0).err().unwrap();
    assert!(matches!(refused.1, DirectoryError::NoVersion));
}

#[test]
fn of_duplicate_replicas_in_two_directories_a_verified_one_is_kept() {
    let copy = |volume, length, state| Replica {
        length,
        volume: VolumeIndex(volume),
        state,
        packed: None,
    };
    let (good, bad) = (ReplicaState::Final, ReplicaState::Quarantined);
    let judge = |first, second, verified| {
        resolve_duplicate(&copy(0, 5, first), &copy(1, 5, second), || verified)
    };
    assert_eq!(judge(good, bad, false), Duplicate::RemoveSecond);
    assert_eq!(judge(bad, good, false), Duplicate::RemoveFirst);
    assert_eq!(judge(good, good, true), Duplicate::RemoveSecond);
    assert_eq!(judge(good, good, false), Duplicate::LeaveSecond);
    assert_eq!(judge(bad, bad, true), Duplicate::LeaveSecond);
    let other_length = resolve_duplicate(&copy(0, 5, good), &copy(1, 6, good), || true);
    assert_eq!(other_length, Duplicate::LeaveSecond);
}

/// Simulates a process crash at each step of finalizing a replica. The test creates the files of each step itself, and
/// restarts on a copy of the directory, so that no destructor has cleaned them up.
#[test]
fn a_crash_at_any_step_of_publishing_leaves_the_whole_replica_or_an_open_block() {
    let content = bytes(70_000);
    let (tree, digest) = tree_of(0, &content);
    for step in ["write side", "sync data", "sync side", "rename data", "rename side", "done"] {
        let dir = temp_dir();
        let store = open_store(healthy_disk(), &[dir.path()]);
        let mut partial = store.begin_write(KEY, 0, 1 << 20).unwrap();
        partial.write(0, &content).unwrap();
        let blocks = dir.path().join("blocks/2b/00000000000001ab_4_70000");
        let writing = dir.path().join("writing");
        let sidecar = crate::blocks::format::sidecar::encode_sidecar(KEY, &tree, &digest);
        let aside = writing.join("00000000000001ab_4_70000.side");
        match step {
            "write side" => fs::write(&aside, &sidecar[..50]).unwrap(),
            "sync data" | "sync side" => fs::write(&aside, &sidecar).unwrap(),
            "rename data" | "rename side" | "done" => {
                fs::write(&aside, &sidecar).unwrap();
                let data = writing.join("00000000000001ab_4@0.data");
                fs::rename(data, blocks.with_extension("data")).unwrap();
                if step == "done" {
                    fs::rename(&aside, blocks.with_extension("side")).unwrap();
                }
            }
            other => panic!("{other}"),
        }
        let copy = tempfile::tempdir().unwrap();
        copy_tree(dir.path(), copy.path());
        drop((partial, store));
        let store = open_store(healthy_disk(), &[copy.path()]);
        let found = store.replicas.verify(KEY, None);
        if ["rename data", "rename side", "done"].contains(&step) {
            found.unwrap();
        } else {
            assert!(matches!(found, Err(StoreError::NotFound { .. })), "{step}: {found:?}");
            let open = BTreeSet::from(["writing/00000000000001ab_4@0.data".to_owned()]);
            assert_eq!(files(copy.path()), open, "{step}");
            let readable = store.replicas.open_to_read(KEY, 70_000).unwrap();
            readable.proof(70_000, 0..2).unwrap();
        }
    }
}
