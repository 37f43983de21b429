//! Tests changed blocks against vectors, also next to appends, deletions, flattening and crashes.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use doldam_proto::block::{BlockBytes, LocatedBlock};
use doldam_proto::convert::compose::BlockPiece;
use doldam_runtime::random::{Random, SeededRandom};

use super::*;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::engine::startup_plan::Place;
use crate::testing::open::{append, crash_at_every_step, fixture, read, restarted};
use crate::testing::{bytes, store_block, tree_of};

const GROUP: usize = GROUP_BYTES as usize;

fn key(block: u64) -> ReplicaKey {
    ReplicaKey::new(block, 1)
}

/// A new length for a block, and the bytes that change in it.
struct Edit<'a>(usize, usize, &'a [u8]);

impl Edit<'_> {
    fn applied_to(&self, old: &[u8]) -> Vec<u8> {
        let mut new = old.to_vec();
        new.resize(self.0, 0);
        new[self.1..][..self.2.len()].copy_from_slice(self.2);
        new
    }

    /// Builds `new` from the replica `base`, which has the bytes `old`. Returns whether it shares its file.
    fn build(
        &self,
        store: &Arc<BlockStore>,
        base: ReplicaKey,
        old: &[u8],
        new: ReplicaKey,
    ) -> Result<bool, StoreError> {
        let source = LocatedBlock {
            id: base.block,
            generation: base.generation,
            index: 0,
            offset: 0,
            length: old.len() as u64,
            chaining_value: tree_of(0, old).1.chaining_value,
            replicas: Vec::new(),
        };
        let kept = old.len().min(self.0);
        let request = PatchBlock {
            id: new.block,
            generation: new.generation,
            file_offset: 0,
            block_bytes: BlockBytes::new(1 << 20).unwrap(),
            length: self.0 as u64,
            base: Some(BlockPiece { source, start: 0, length: kept as u64 }),
            changed_bytes: self.2.len().next_multiple_of(GROUP) as u64,
            must_copy: false,
        };
        let layered = Patcher::on_replica(store, &request)?;
        let is_layered = layered.is_some();
        let mut patcher = if let Some(patcher) = layered {
            patcher
        } else {
            let mut copy = Assembly::begin(store, new, 0, request.length)?;
            copy.push(&old[..kept])?;
            Patcher::on_copy(&request, copy)?
        };
        patcher.change(self.1 as u64, self.2)?;
        assert_eq!(patcher.publish()?.digest, tree_of(0, &self.applied_to(old)).1);
        Ok(is_layered)
    }
}

fn data_file(store: &BlockStore, key: ReplicaKey, length: usize) -> PathBuf {
    let name = ReplicaName::whole(key, length as u64);
    store.disks.volumes()[0].layout().file(Place::Blocks, &name, FileKind::Data)
}

fn check(store: &BlockStore, key: ReplicaKey, expected: &[u8]) {
    assert!(read(store, key, expected.len()) == expected, "{key}");
    store.replicas.verify(key, None).unwrap();
}

#[test]
fn a_small_change_writes_one_group_and_flattening_frees_it() {
    let (fixture, old) = (fixture(), bytes(8 * GROUP));
    let (store, edit) = (&fixture.store, Edit(old.len(), GROUP + 5, b"changed"));
    let version = || fs::read(fixture.dir.path().join("VERSION")).unwrap()[4];
    store_block(store, key(1), &old, true);
    assert_eq!(version(), 1);
    assert!(edit.build(store, key(1), &old, key(2)).unwrap());
    let file = || fs::metadata(data_file(store, key(2), old.len())).unwrap();
    assert_eq!((file().nlink(), file().len(), version()), (2, 9 * GROUP_BYTES, 3));
    check(store, key(1), &old);
    store.replicas.drop_replica(key(1)).unwrap();
    assert!(store.replicas.flatten(key(2)).unwrap());
    assert!(fs::read(data_file(store, key(2), old.len())).unwrap() == edit.applied_to(&old));
    check(store, key(2), &edit.applied_to(&old));
}

#[test]
fn a_corrupt_group_gets_no_new_hash() {
    let (fixture, old) = (fixture(), bytes(8 * GROUP));
    let store = &fixture.store;
    store_block(store, key(1), &old, true);
    let file = fs::File::options().write(true).open(data_file(store, key(1), old.len())).unwrap();
    file.write_all_at(&[!old[9]], 9).unwrap();
    let built = Edit(old.len(), 0, b"x").build(store, key(1), &old, key(2));
    assert!(matches!(built, Err(StoreError::Damaged { .. })), "{built:?}");
    assert!(matches!(store.map.find(key(1)), Err(StoreError::Quarantined { .. })));
    assert!(matches!(store.map.find(key(2)), Err(StoreError::NotFound { .. })));
}

#[test]
fn all_versions_keep_their_bytes_through_random_changes_appends_and_restarts() {
    let (mut layers, mut copies) = (0, 0);
    for seed in 0..6 {
        let (chance, mut fixture) = (SeededRandom::new(seed), fixture());
        let below = |end: usize| chance.below(end as u64) as usize;
        let mut versions = BTreeMap::from([(key(1), bytes(7 * GROUP + below(2) * 900))]);
        store_block(&fixture.store, key(1), &versions[&key(1)], true);
        for step in 2..30 {
            let (base, old) = versions.iter().nth(below(versions.len())).unwrap();
            let (base, old, store) = (*base, old.clone(), &fixture.store);
            let mut fresh = vec![0; [1, 4096, GROUP, GROUP + 7][below(4)]];
            chance.fill(&mut fresh);
            match below(10) {
                0 if versions.len() > 1 => {
                    store.replicas.drop_replica(base).unwrap();
                    versions.remove(&base);
                }
                1 => _ = store.replicas.flatten(base).unwrap(),
                2 => fixture = restarted(fixture),
                3 if old.len() < 12 * GROUP => {
                    let kept = old.len() - below(2) * below(old.len().min(GROUP));
                    let grown = [&old[..kept], &fresh].concat();
                    let next = ReplicaKey::new(base.block.0, base.generation.0 + 1);
                    append(store, next, &grown, kept);
                    versions.insert(next, grown);
                    store.replicas.drop_replica(base).unwrap();
                    versions.remove(&base);
                }
                _ => {
                    let resized = (old.len() + below(3 * GROUP)).saturating_sub(GROUP);
                    let length =
                        [old.len(), old.len(), resized][below(3)].clamp(fresh.len(), 14 * GROUP);
                    let edit = Edit(length, below(length - fresh.len() + 1), &fresh);
                    let is_layered = edit.build(store, base, &old, key(step)).unwrap();
                    *(if is_layered { &mut layers } else { &mut copies }) += 1;
                    versions.insert(key(step), edit.applied_to(&old));
                }
            }
            for (key, expected) in &versions {
                check(&fixture.store, *key, expected);
            }
        }
    }
    assert!(layers > 20 && copies > 5, "{layers} layers, {copies} copies");
}

#[test]
fn a_crash_leaves_the_old_block_and_all_of_the_new_one_or_none() {
    let (old, edit) = (bytes(3 * GROUP), Edit(3 * GROUP, GROUP + 1, b"changed"));
    crash_at_every_step(
        |store| store_block(store, key(1), &old, true),
        |store| edit.build(store, key(1), &old, key(2)).is_ok(),
        |store, is_acknowledged, stop| {
            check(store, key(1), &old);
            let is_whole = store.replicas.verify(key(2), None).is_ok();
            assert!(is_whole || !is_acknowledged, "{stop}");
            if is_whole {
                check(store, key(2), &edit.applied_to(&old));
            }
        },
    );
}

#[test]
fn a_crash_while_a_replica_is_flattened_loses_nothing() {
    let (old, edit) = (bytes(3 * GROUP), Edit(3 * GROUP, GROUP + 1, b"changed"));
    crash_at_every_step(
        |store| {
            store_block(store, key(1), &old, true);
            assert!(edit.build(store, key(1), &old, key(2)).unwrap());
            store.replicas.drop_replica(key(1)).unwrap();
        },
        |store| drop(store.replicas.flatten(key(2))),
        |store, (), _| check(store, key(2), &edit.applied_to(&old)),
    );
}

crate::testing::encrypted::also_encrypted! {
    ; slow:
    all_versions_keep_their_bytes_through_random_changes_appends_and_restarts,
    a_crash_leaves_the_old_block_and_all_of_the_new_one_or_none,
    a_crash_while_a_replica_is_flattened_loses_nothing,
}
