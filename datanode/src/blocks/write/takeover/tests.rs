//! Tests of taking over or deleting abandoned open blocks, and of appending to replicas.

use std::fs;
use std::time::Duration;

use doldam_proto::id::Generation;

use super::*;
use crate::engine::outbox::ReplicaEvent;
use crate::engine::replica::{ReplicaState, VolumeIndex};
use crate::testing::open::{
    Fixture, append, events, fixture, key, read, restarted, start, take_over, writer,
};
use crate::testing::{Operation, bytes, files, store_block, tree_of};

const GROUP: usize = GROUP_BYTES as usize;
const MIB: u64 = 1 << 20;

fn open_keys(store: &BlockStore) -> Vec<ReplicaKey> {
    store.map.lock().open.iter().map(|(key, _)| key).collect()
}

#[test]
fn verified_bytes_are_kept_and_reported_when_the_writer_disconnects() {
    let Fixture { dir, store, .. } = fixture();
    let content = bytes(GROUP + 9);
    let mut partial = writer(&store, key(1), &content);
    // Write part of a frame, which is never completed and verified.
    partial.write(content.len() as u64, b"unverified").unwrap();
    drop(partial);
    let left = ReplicaEvent::Open { length: content.len() as u64 };
    assert_eq!(events(&store), [(key(1), left.clone())]);
    let path = dir.path().join("writing/00000000000001ab_1@0.data");
    assert!(fs::read(path).unwrap().starts_with(&content));
    assert!(store.replicas.open_to_read(key(1), content.len() as u64 + 1).is_err());
    assert!(read(&store, key(1), GROUP + 4) == content[..GROUP + 4]);
    assert_eq!(store.map.used_bytes(VolumeIndex(0)), content.len() as u64);
    assert_eq!(store.replicas.sweep(crate::blocks::replicas::sweep::Sweep::START, 100), None);
    assert_eq!(events(&store), [(key(1), left)]);
    assert!(matches!(store.begin_write(key(1), 0, MIB), Err(StoreError::Left { .. })));
}

#[test]
fn an_unverified_write_or_an_aborted_repair_copy_leaves_no_open_block() {
    let Fixture { dir, store, .. } = fixture();
    drop(store.begin_write(key(1), 0, MIB).unwrap());
    let (mut copy, _) = store.begin_copy(key(1), 100, true).unwrap();
    copy.write(0, &bytes(50)).unwrap();
    copy.advance(&tree_of(0, &bytes(50)).0, 0).unwrap();
    assert_eq!(
        files(dir.path()).into_iter().collect::<Vec<_>>(),
        ["writing/00000000000001ab_1.copy"]
    );
    drop(copy);
    assert!(open_keys(&store).is_empty() && events(&store).is_empty());
    drop(store.begin_copy(key(1), 100, true).unwrap());
    assert!(files(dir.path()).is_empty(), "not even a group of it had come");
}

#[test]
fn an_abandoned_open_block_is_truncated_renamed_and_resumed() {
    let content = bytes(3 * GROUP);
    for (left, there) in
        [(3 * GROUP, GROUP), (2 * GROUP, 2 * GROUP), (GROUP + 9, GROUP + 5), (7, 3)]
    {
        for restart in [false, true] {
            let mut fixture = fixture();
            drop(writer(&fixture.store, key(1), &content[..left]));
            if restart {
                fixture = restarted(fixture);
            }
            let (partial, tree) = take_over(&fixture.store, key(3), &content[..there]).unwrap();
            assert_eq!(tree.groups(), tree_of(0, &content[..there]).0.groups());
            let path = fixture.dir.path().join("writing/00000000000001ab_3@0.data");
            assert!(fs::read(path).unwrap() == content[..there], "{left} {there}");
            assert_eq!(open_keys(&fixture.store), [key(3)]);
            drop(partial);
            append(&fixture.store, key(4), &content, there);
            assert_eq!(open_keys(&fixture.store), []);
            fixture.store.replicas.verify(key(4), None).unwrap();
        }
    }
}

#[test]
fn takeover_of_a_missing_short_or_mismatched_block_fails_and_keeps_the_block() {
    let fixture = fixture();
    let store = &fixture.store;
    let content = bytes(2 * GROUP);
    let nothing = take_over(store, ReplicaKey::new(9, 2), &content[..1]).err().unwrap();
    assert!(matches!(nothing, StoreError::NotFound { .. }), "{nothing}");
    drop(writer(store, key(1), &content[..GROUP + 5]));
    let too_few = take_over(store, key(2), &content[..GROUP + 6]).err().unwrap();
    assert!(matches!(too_few, StoreError::NotFound { .. }), "{too_few}");
    let other = take_over(store, key(3), &vec![1; GROUP]).err().unwrap();
    assert!(matches!(other, StoreError::OtherBytes { length: 65_536, .. }), "{other}");
    assert_eq!(open_keys(store), [key(1)]);
    // Even a failed takeover fences older generation stamps.
    let late = store.begin_write(key(2), 0, MIB).err().unwrap();
    assert!(matches!(late, StoreError::OtherGeneration { found: Generation(3), .. }), "{late}");
}

#[test]
fn an_append_shares_the_file_of_the_replica_and_neither_changes_the_other() {
    let fixture = fixture();
    let (store, content) = (&fixture.store, bytes(3 * GROUP));
    let before = GROUP + 100;
    store_block(store, key(1), &content[..before], true);
    let (partial, _) = take_over(store, key(2), &content[..before]).unwrap();
    let written = 2 * GROUP;
    let mut partial = partial;
    partial.write(before as u64, &content[before..written]).unwrap();
    partial.advance(&tree_of(0, &content[..written]).0, before as u64).unwrap();
    store.replicas.verify(key(1), None).unwrap();
    assert!(read(store, key(1), before) == content[..before]);
    assert!(read(store, key(2), written) == content[..written]);
    drop(partial);

    // After a restart, the replica's data file is longer than the replica, because the append shares that file. Both
    // the replica and the open block are intact.
    let fixture = restarted(fixture);
    let store = &fixture.store;
    store.replicas.verify(key(1), None).unwrap();
    assert!(read(store, key(2), written) == content[..written]);
    append(store, key(3), &content, written);
    store.replicas.verify(key(1), None).unwrap();
    store.replicas.verify(key(3), None).unwrap();
    assert!(store.replicas.drop_replica(key(1)).unwrap());
    store.replicas.verify(key(3), None).unwrap();
}

#[test]
fn an_unsynced_replica_is_synced_before_an_append_shares_its_file() {
    let fixture = fixture();
    let content = bytes(GROUP + 9);
    store_block(&fixture.store, key(1), &content, false);
    let state = || fixture.store.map.find(key(1)).unwrap().state;
    assert_eq!(state(), ReplicaState::Unsynced);
    drop(take_over(&fixture.store, key(2), &content).unwrap());
    assert_eq!(state(), ReplicaState::Final);
}

#[test]
fn an_append_copies_the_file_if_a_hard_link_fails() {
    let fixture = fixture();
    let content = bytes(GROUP + 5);
    store_block(&fixture.store, key(1), &content[..GROUP], true);
    // `EOPNOTSUPP` (no hard links on this file system) and `EMLINK` (too many links to this file).
    for (errno, of) in [(95, 2), (31, 3)] {
        fixture.disk.fail(Operation::Link, "writing", errno);
        append(&fixture.store, key(of), &content, GROUP);
        fixture.disk.heal();
        fixture.store.replicas.verify(key(of), None).unwrap();
    }
}

#[test]
fn an_append_does_not_write_into_the_file_of_a_longer_replica() {
    let fixture = fixture();
    let store = &fixture.store;
    let (content, other) = (bytes(2 * GROUP), vec![7; GROUP]);
    store_block(store, key(1), &content[..100], true);
    append(store, key(2), &content, 100);
    // Append different bytes to the shorter replica, ignoring the longer one.
    let divergent = [&content[..100], &other].concat();
    append(store, key(3), &divergent, 100);
    for key in [key(1), key(2), key(3)] {
        store.replicas.verify(key, None).unwrap();
    }
}

#[test]
fn truncation_copies_the_bytes_and_leaves_the_old_replica_intact() {
    let Fixture { dir, store, .. } = fixture();
    let content = bytes(2 * GROUP);
    store_block(&store, key(1), &content, true);
    for (cut, of) in [(GROUP + 5, 2), (GROUP, 3), (1, 4)] {
        let mut other = content[..cut].to_vec();
        other.extend_from_slice(&[9; 77]);
        append(&store, key(of), &other, cut);
        store.replicas.verify(key(of), None).unwrap();
        store.replicas.verify(key(1), None).unwrap();
    }
    assert_eq!(files(dir.path()).len(), 8);
}

#[test]
fn a_corrupt_replica_is_neither_copied_to_a_new_generation_nor_appended_to() {
    for length in [GROUP, 2 * GROUP] {
        let Fixture { dir, store, .. } = fixture();
        let content = bytes(2 * GROUP);
        store_block(&store, key(1), &content, true);
        let path = dir.path().join("blocks/2b/00000000000001ab_1_131072.data");
        let mut rotten = content.clone();
        rotten[5] ^= 1;
        fs::write(path, rotten).unwrap();
        let refused = take_over(&store, key(2), &content[..length]).err().unwrap();
        assert!(matches!(refused, StoreError::Damaged { .. }), "{refused}");
        assert!(!store.map.lock().inventory.get(key(1)).unwrap().is_good());
        assert!(!store.disks.volumes()[0].has_failed());
        assert_eq!(open_keys(&store), []);
    }
}

#[test]
fn a_corrupt_open_block_can_be_resumed_only_before_the_corrupt_group() {
    let Fixture { dir, store, .. } = fixture();
    let content = bytes(3 * GROUP);
    drop(writer(&store, key(1), &content));
    let path = dir.path().join("writing/00000000000001ab_1@0.data");
    let mut rotten = content.clone();
    rotten[GROUP + 5] ^= 1;
    fs::write(path, rotten).unwrap();
    let refused = take_over(&store, key(2), &content).err().unwrap();
    assert!(matches!(refused, StoreError::OtherBytes { .. }), "{refused}");
    let (partial, tree) = take_over(&store, key(3), &content[..GROUP]).unwrap();
    assert_eq!((partial.file().length(), tree.length()), (GROUP_BYTES, GROUP_BYTES));
}

#[test]
fn a_replica_damaged_by_a_power_failure_is_not_resumed() {
    let Fixture { dir, store, .. } = fixture();
    let content = bytes(2 * GROUP);
    store_block(&store, key(1), &content, false);
    // Simulate a power failure in which the sidecar reached the disk but the data did not.
    fs::write(dir.path().join("blocks/2b/00000000000001ab_1_131072.data"), vec![0; 2 * GROUP])
        .unwrap();
    let refused = take_over(&store, key(2), &content).err().unwrap();
    assert!(matches!(refused, StoreError::Damaged { .. }), "{refused}");
    assert_eq!(open_keys(&store), []);
    assert!(!store.map.lock().inventory.get(key(1)).unwrap().is_good());
}

#[tokio::test]
async fn a_takeover_fences_the_older_writer_and_waits_for_it_to_exit() {
    let fixture = fixture();
    let store = &fixture.store;
    let content = bytes(100);
    let partial = writer(store, key(1), &content);
    let fenced = partial.fenced();
    let take = store.map.begin_take_over(key(2)).unwrap();
    assert!(fenced.is_cancelled());
    let short = Duration::from_millis(1);
    let still_there = store.map.wait_for_older_writers(key(2), short).await.unwrap_err();
    assert!(matches!(still_there, StoreError::BeingWritten { .. }), "{still_there}");
    let waiting = store.map.wait_for_older_writers(key(2), Duration::from_secs(30));
    let leaving = async { drop(partial) };
    let (out, ()) = tokio::join!(waiting, leaving);
    out.unwrap();
    drop(store.take_over(take, start(&content)).unwrap());
    assert_eq!(open_keys(store), [key(2)]);
}

#[test]
fn the_newer_of_two_concurrent_takeovers_wins() {
    let fixture = fixture();
    let store = &fixture.store;
    let content = bytes(100);
    drop(writer(store, key(1), &content));
    let slow = store.map.begin_take_over(key(2)).unwrap();
    let fast = store.map.begin_take_over(key(3)).unwrap();
    let refused = store.take_over(slow, start(&content)).err().unwrap();
    assert!(matches!(refused, StoreError::OtherGeneration { .. }), "{refused}");
    store.take_over(fast, start(&content)).unwrap();
}

#[test]
fn an_open_block_is_deleted_only_by_a_command_for_its_generation() {
    let Fixture { dir, store, .. } = fixture();
    drop(writer(&store, key(2), &bytes(100)));
    _ = events(&store);
    for other in [1, 3] {
        assert!(!store.replicas.drop_replica(key(other)).unwrap());
    }
    assert!(!store.replicas.drop_bad_replica(key(2)).unwrap());
    assert!(store.replicas.drop_replica(key(2)).unwrap());
    assert_eq!(events(&store), [(key(2), ReplicaEvent::Dropped)]);
    assert!(files(dir.path()).is_empty());
    let late = store.begin_write(key(1), 0, MIB).err().unwrap();
    assert!(matches!(late, StoreError::OtherGeneration { .. }), "{late}");
}

#[test]
fn an_older_open_block_stays_when_a_newer_generation_is_published() {
    let fixture = fixture();
    let store = &fixture.store;
    let content = bytes(100);
    drop(writer(store, key(1), &content));
    store_block(store, key(2), &content, true);
    assert_eq!(open_keys(store), [key(1)]);
    assert!(store.replicas.drop_replica(key(1)).unwrap());
    store.replicas.verify(key(2), None).unwrap();
}

#[test]
fn a_block_cannot_be_synced_or_published_after_a_failed_sync() {
    let Fixture { disk, store, dir, .. } = fixture();
    let partial = writer(&store, key(1), &bytes(100));
    disk.fail(Operation::Sync, "@0.data", 5);
    partial.file().sync().unwrap_err();
    disk.heal();
    partial.file().sync().unwrap_err();
    let (tree, digest) = tree_of(0, &bytes(100));
    partial.publish(&tree, &digest, true).unwrap_err();
    assert_eq!(files(dir.path()).len(), 1);
}

#[test]
fn a_publication_that_fails_leaves_the_block_open() {
    for (operation, path) in [
        (Operation::Create, ".side"),
        (Operation::Sync, ".side"),
        (Operation::Rename, ".data"),
        (Operation::Rename, ".side"),
        (Operation::SyncDir, "blocks/"),
    ] {
        let Fixture { disk, store, dir, .. } = fixture();
        let content = bytes(GROUP + 1);
        let partial = writer(&store, key(1), &content);
        disk.fail(operation, path, 5);
        let (tree, digest) = tree_of(0, &content);
        partial.publish(&tree, &digest, true).unwrap_err();
        disk.heal();
        let left: Vec<String> = files(dir.path()).into_iter().collect();
        let open = ["writing/00000000000001ab_1.hashes", "writing/00000000000001ab_1@0.data"];
        assert_eq!(left, open, "{operation:?}");
        assert!(read(&store, key(1), content.len()) == content);
    }
}

#[test]
fn a_block_survives_more_appends_than_a_header_has_slots() {
    let Fixture { store, dir: _dir, .. } = fixture();
    let content = bytes(400);
    store_block(&store, key(1), &content[..100], true);
    for generation in 2..300 {
        let length = 99 + generation as usize;
        append(&store, key(generation), &content[..length], length - 1);
        store.replicas.verify(key(generation), None).unwrap();
        assert!(store.replicas.drop_replica(key(generation - 1)).unwrap());
    }
}

#[test]
#[should_panic(expected = "a keystream is used twice")]
fn the_ledger_notices_a_takeover_that_keeps_its_nonce() {
    doldam_runtime::planted::turn_off(Some(doldam_runtime::planted::Safeguard::FreshNonce));
    crate::testing::encrypted::encrypted(a_block_is_cut_and_resumed);
}

#[test]
fn a_block_is_cut_and_resumed() {
    let Fixture { store, dir: _dir, .. } = fixture();
    let content = bytes(2 * GROUP);
    drop(writer(&store, key(1), &content));
    append(&store, key(2), &content, GROUP + 7);
    store.replicas.verify(key(2), None).unwrap();
}

crate::testing::encrypted::also_encrypted! {
    an_unverified_write_or_an_aborted_repair_copy_leaves_no_open_block,
    takeover_of_a_missing_short_or_mismatched_block_fails_and_keeps_the_block,
    an_append_shares_the_file_of_the_replica_and_neither_changes_the_other,
    an_unsynced_replica_is_synced_before_an_append_shares_its_file,
    an_append_copies_the_file_if_a_hard_link_fails,
    an_append_does_not_write_into_the_file_of_a_longer_replica,
    truncation_copies_the_bytes_and_leaves_the_old_replica_intact,
    a_corrupt_replica_is_neither_copied_to_a_new_generation_nor_appended_to,
    a_replica_damaged_by_a_power_failure_is_not_resumed,
    the_newer_of_two_concurrent_takeovers_wins,
    an_open_block_is_deleted_only_by_a_command_for_its_generation,
    an_older_open_block_stays_when_a_newer_generation_is_published,
    a_block_cannot_be_synced_or_published_after_a_failed_sync,
    a_publication_that_fails_leaves_the_block_open,
    a_block_is_cut_and_resumed,
    ; slow:
    a_block_survives_more_appends_than_a_header_has_slots,
}
