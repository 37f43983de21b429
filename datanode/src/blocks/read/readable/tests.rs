//! Tests of reading a block while its state and generation stamp change.

use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::blocks::write::takeover::Start;
use crate::testing::{bytes, healthy_disk, open_store, tree_of};

/// A writer repeatedly resumes the block with a new generation stamp, sometimes finalizes it, and deletes its old
/// generation. A concurrent reader must always find the block's first bytes.
#[test]
fn a_reader_never_misses_a_block_that_moves() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_store(healthy_disk(), &[dir.path()]);
    let content = bytes(70_000);
    let (tree, digest) = tree_of(0, &content);
    let start = Start {
        file_offset: 0,
        length: content.len() as u64,
        value: digest.chaining_value,
        length_max: 1 << 20,
    };
    let key = |generation| ReplicaKey::new(1, generation);
    let mut partial = store.begin_write(key(1), 0, 1 << 20).unwrap();
    partial.write(0, &content).unwrap();
    partial.advance(&tree, 0).unwrap();
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let readable = store.replicas.open_to_read(key(1), 66_000).unwrap();
                let mut found = vec![0; 66_000];
                readable.data().read_exact_at(&mut found, 0).unwrap();
                assert!(found == content[..66_000]);
                let proof = readable.proof(66_000, 0..2).unwrap();
                let values = tree_of(0, &content[..66_000]).0;
                assert_eq!(&proof[32..], values.groups()[1].0);
            }
        });
        drop(partial);
        for generation in 2..80 {
            let take = store.map.begin_take_over(key(generation)).unwrap();
            let (partial, _) = store.take_over(take, start).unwrap();
            if generation % 3 == 0 {
                partial.publish(&tree, &digest, false).unwrap();
            } else {
                drop(partial);
            }
            _ = store.replicas.drop_replica(key(generation - 1)).unwrap();
        }
        is_done.store(true, Ordering::Relaxed);
    });
}

#[test]
fn short_missing_and_quarantined_replicas_have_distinct_errors() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_store(healthy_disk(), &[dir.path()]);
    let refusal =
        |length| store.replicas.open_to_read(ReplicaKey::new(1, 1), length).err().unwrap();
    assert!(matches!(refusal(1), StoreError::NotFound { .. }));
    crate::testing::store_block(&store, ReplicaKey::new(1, 1), &bytes(100), true);
    assert!(matches!(refusal(101), StoreError::TooShort { length: 101, .. }));
    store.replicas.quarantine(ReplicaKey::new(1, 1), "a test");
    assert!(matches!(refusal(100), StoreError::Quarantined { .. }));
}
