//! Tests of cloning full and partial blocks, and that a clone and its original are independent.

use std::fs;
use std::os::unix::fs::MetadataExt;

use super::*;
use crate::testing::open::{Fixture, fixture, read, restarted, start};
use crate::testing::{bytes, store_block, tree_of};

const GROUP: usize = GROUP_BYTES as usize;

fn original() -> ReplicaKey {
    ReplicaKey::new(7, 1)
}

fn copy() -> ReplicaKey {
    ReplicaKey::new(8, 1)
}

fn twin(content: &[u8], block_bytes: usize) -> CloneRequest {
    CloneRequest {
        key: copy(),
        original: original(),
        file_offset: 0,
        length: content.len() as u64,
        value: tree_of(0, content).1.chaining_value,
        block_bytes: block_bytes as u64,
    }
}

fn make(store: &Arc<BlockStore>, twin: &CloneRequest) -> Result<Assembled, StoreError> {
    store.clone_replica(twin, true, &AtomicU64::new(0))
}

/// Returns the number of hard links to a replica's data file.
fn names(fixture: &Fixture, key: ReplicaKey, length: usize) -> u64 {
    let name = ReplicaName::whole(key, length as u64);
    let path = fixture.store.disks.volumes()[0].layout().file(Place::Blocks, &name, FileKind::Data);
    fs::metadata(path).unwrap().nlink()
}

#[test]
fn a_clone_of_a_full_block_shares_its_file_and_survives_deletion_of_the_original() {
    let fixture = fixture();
    let content = bytes(2 * GROUP);
    store_block(&fixture.store, original(), &content, true);
    let made = make(&fixture.store, &twin(&content, 2 * GROUP)).unwrap();
    assert_eq!((made.length, made.durable), (content.len() as u64, true));
    assert_eq!(made.digest, tree_of(0, &content).1);
    assert_eq!(names(&fixture, copy(), content.len()), 2);
    let usage = |fixture: &Fixture| {
        let inventory = &fixture.store.map.lock().inventory;
        let shared = inventory.shared().blocks_from(original().block).count();
        (inventory.stored_bytes(fixture.store.disks.volumes()[0].index()), shared)
    };
    assert_eq!(usage(&fixture), (made.length, 2));
    let fixture = restarted(fixture);
    assert_eq!(usage(&fixture), (made.length, 2), "start-up finds the links");
    for key in [original(), copy()] {
        fixture.store.replicas.verify(key, None).unwrap();
    }
    fixture.store.replicas.drop_replica(original()).unwrap();
    assert_eq!(usage(&fixture), (made.length, 0));
    fixture.store.replicas.verify(copy(), None).unwrap();
    assert!(read(&fixture.store, copy(), content.len()) == content);
}

#[test]
fn corruption_of_a_shared_file_is_found_under_each_of_its_names() {
    let fixture = fixture();
    let (store, content) = (&fixture.store, bytes(2 * GROUP));
    store_block(store, original(), &content, true);
    make(store, &twin(&content, 2 * GROUP)).unwrap();
    let name = ReplicaName::whole(copy(), content.len() as u64);
    let path = store.disks.volumes()[0].layout().file(Place::Blocks, &name, FileKind::Data);
    fs::write(path, vec![0; content.len()]).unwrap();
    store.replicas.verify(original(), None).unwrap_err();
    assert_eq!(store.map.suspects(10), [copy()]);
    store.replicas.verify_suspect(copy());
    assert!(matches!(store.map.find(copy()), Err(StoreError::Quarantined { .. })));
    assert_eq!(store.map.suspects(10), []);
}

#[test]
fn truncating_and_appending_to_a_block_leaves_its_clone_unchanged() {
    let fixture = fixture();
    let (store, content) = (&fixture.store, bytes(2 * GROUP));
    store_block(store, original(), &content, true);
    make(store, &twin(&content, 2 * GROUP)).unwrap();
    let (there, newer) = (GROUP + 5, ReplicaKey::new(7, 2));
    let take = store.map.begin_take_over(newer).unwrap();
    let (mut partial, _) = store.take_over(take, start(&content[..there])).unwrap();
    partial.write(there as u64, &[0xff; 1000]).unwrap();
    let other = [&content[..there], &[0xff; 1000]].concat();
    let (tree, digest) = tree_of(0, &other);
    partial.advance(&tree, there as u64).unwrap();
    partial.publish(&tree, &digest, true).unwrap();
    store.replicas.drop_replica(original()).unwrap();
    assert!(read(store, newer, other.len()) == other);
    store.replicas.verify(copy(), None).unwrap();
}

#[test]
fn partial_single_group_and_unsynced_blocks_are_copied_instead_of_linked() {
    for (length, sync) in [(2 * GROUP - 1, true), (GROUP, true), (9, true), (2 * GROUP, false)] {
        let fixture = fixture();
        let content = bytes(length);
        store_block(&fixture.store, original(), &content, sync);
        let block_bytes = length.next_multiple_of(GROUP);
        let made = make(&fixture.store, &twin(&content, block_bytes)).unwrap();
        assert_eq!(made.digest, tree_of(0, &content).1, "{length}");
        assert_eq!(names(&fixture, copy(), length), 1, "{length}");
        fixture.store.replicas.verify(copy(), None).unwrap();
    }
}

#[test]
fn cloning_a_missing_mismatched_or_corrupt_replica_fails() {
    let fixture = fixture();
    let (store, content) = (&fixture.store, bytes(GROUP + 9));
    let good = twin(&content, 2 * GROUP);
    assert!(matches!(make(store, &good), Err(StoreError::NotFound { .. })));
    store_block(store, original(), &content, true);
    let elsewhere = CloneRequest { file_offset: 2 * GROUP_BYTES, ..good };
    let other = CloneRequest { value: ChainingValue([1; 32]), ..good };
    for wrong in [elsewhere, other] {
        assert!(matches!(make(store, &wrong), Err(StoreError::OtherBytes { .. })));
    }
    let name = ReplicaName::whole(original(), content.len() as u64);
    let path = store.disks.volumes()[0].layout().file(Place::Blocks, &name, FileKind::Data);
    let mut spoiled = content.clone();
    spoiled[GROUP + 3] ^= 1;
    fs::write(path, spoiled).unwrap();
    assert!(matches!(make(store, &good), Err(StoreError::Damaged { .. })));
    assert!(matches!(store.map.find(original()), Err(StoreError::Quarantined { .. })));
    assert!(matches!(store.map.find(copy()), Err(StoreError::NotFound { .. })));
}

crate::testing::encrypted::also_encrypted! {
    a_clone_of_a_full_block_shares_its_file_and_survives_deletion_of_the_original,
    corruption_of_a_shared_file_is_found_under_each_of_its_names,
    truncating_and_appending_to_a_block_leaves_its_clone_unchanged,
    partial_single_group_and_unsynced_blocks_are_copied_instead_of_linked,
    cloning_a_missing_mismatched_or_corrupt_replica_fails,
}
