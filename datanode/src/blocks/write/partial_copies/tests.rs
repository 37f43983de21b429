//! Tests of the prefixes kept from interrupted re-replications: which are kept, how many, and for how long.

use doldam_proto::digest::BlockTree;

use super::*;
use crate::blocks::StoreError;
use crate::blocks::store::BlockStore;
use crate::blocks::write::partial::PartialReplica;
use crate::testing::cluster::key;
use crate::testing::{UnreliableDisk, bytes, healthy_disk, open_store, tree_of};

const GROUP: usize = GROUP_BYTES as usize;
const VOLUME: VolumeIndex = VolumeIndex(0);

struct Fixture {
    dir: tempfile::TempDir,
    disk: UnreliableDisk,
    store: Arc<BlockStore>,
}

impl Fixture {
    fn new() -> Self {
        let (dir, disk) = (tempfile::tempdir().unwrap(), UnreliableDisk::untracked());
        let store = open_store(disk.handle(), &[dir.path()]);
        Self { dir, disk, store }
    }

    fn writing(&self) -> usize {
        std::fs::read_dir(self.dir.path().join("writing")).unwrap().count()
    }

    /// Starts re-replicating a block of `length` bytes, and writes `content` as its prefix.
    fn begun(&self, block: u64, content: &[u8], length: usize) -> PartialReplica {
        let (mut copy, here) = self.store.begin_copy(key(block), length as u64, true).unwrap();
        assert_eq!(here, []);
        copy.write(0, content).unwrap();
        copy.advance(&tree_of(0, content).0, 0).unwrap();
        copy
    }

    fn groups_here(&self, block: u64, length: usize, may_resume: bool) -> usize {
        let (mut copy, here) =
            self.store.begin_copy(key(block), length as u64, may_resume).unwrap();
        copy.spoil();
        here.len()
    }
}

#[test]
fn an_interrupted_copy_resumes_after_its_full_groups() {
    for came in [GROUP, 2 * GROUP + 9, 3 * GROUP, 3 * GROUP + 7] {
        let fixture = Fixture::new();
        let content = bytes(3 * GROUP + 7);
        drop(fixture.begun(1, &content[..came], content.len()));
        let length = content.len() as u64;
        let (mut copy, here) = fixture.store.begin_copy(key(1), length, true).unwrap();
        let kept = came / GROUP * GROUP;
        assert_eq!(here, tree_of(0, &content[..kept]).0.groups());
        assert_eq!(copy.file().data().len().unwrap(), kept as u64, "cut to what is known");
        copy.write(kept as u64, &content[kept..]).unwrap();
        let (tree, digest) = tree_of(0, &content);
        copy.advance(&tree, kept as u64).unwrap();
        assert!(copy.publish(&tree, &digest, true).unwrap());
        fixture.store.replicas.verify(key(1), None).unwrap();
        assert_eq!(fixture.writing(), 0);
    }
}

#[test]
fn a_fully_received_copy_resumes_before_its_last_group() {
    let fixture = Fixture::new();
    drop(fixture.begun(1, &bytes(2 * GROUP), 2 * GROUP));
    assert_eq!(fixture.groups_here(1, 2 * GROUP, true), 1);
}

#[test]
fn a_copy_is_discarded_if_it_is_corrupt_fails_to_publish_or_has_no_full_group() {
    let fixture = Fixture::new();
    let mut wrong = fixture.begun(1, &bytes(2 * GROUP), 3 * GROUP);
    wrong.spoil();
    drop(wrong);
    assert_eq!((fixture.groups_here(1, 3 * GROUP, true), fixture.writing()), (0, 0));

    let content = bytes(2 * GROUP);
    let copy = fixture.begun(2, &content, content.len());
    let (tree, digest) = tree_of(0, &content);
    fixture.disk.limit_space(0);
    assert!(matches!(copy.publish(&tree, &digest, true), Err(StoreError::Disk { .. })));
    fixture.disk.limit_space(1 << 30);
    assert_eq!((fixture.groups_here(2, content.len(), true), fixture.writing()), (0, 0));

    drop(fixture.begun(3, &bytes(GROUP - 1), GROUP * 2));
    assert_eq!((fixture.groups_here(3, 2 * GROUP, true), fixture.writing()), (0, 0));
}

#[test]
fn a_copy_that_may_not_resume_restarts_and_discards_the_partial_file() {
    let fixture = Fixture::new();
    drop(fixture.begun(1, &bytes(2 * GROUP), 3 * GROUP));
    assert_eq!((fixture.groups_here(1, 3 * GROUP, false), fixture.writing()), (0, 0));
    assert_eq!(fixture.groups_here(1, 3 * GROUP, true), 0);
}

#[test]
fn partial_copies_are_evicted_oldest_first_and_expire() {
    let fixture = Fixture::new();
    let count = KEPT_MAX.get() as u64 + 1;
    for block in 1..=count {
        drop(fixture.begun(block, &bytes(GROUP), 2 * GROUP));
    }
    assert_eq!(fixture.writing(), KEPT_MAX.get());
    assert_eq!(fixture.groups_here(1, 2 * GROUP, true), 0, "the oldest");
    let first_look = Duration::from_secs(100);
    fixture.store.partial_copies.expire(VOLUME, first_look);
    fixture
        .store
        .partial_copies
        .expire(VOLUME, first_look + KEPT_FOR.saturating_sub(Duration::from_nanos(1)));
    assert_eq!(fixture.groups_here(count, 2 * GROUP, true), 1);
    fixture.store.partial_copies.expire(VolumeIndex(1), first_look + KEPT_FOR);
    assert_ne!(fixture.writing(), 0, "those are in another directory");
    fixture.store.partial_copies.expire(VOLUME, first_look + KEPT_FOR);
    assert_eq!(fixture.writing(), 0);
    assert_eq!(fixture.groups_here(2, 2 * GROUP, true), 0);
}

#[test]
fn partial_copies_are_deleted_at_startup() {
    let fixture = Fixture::new();
    drop(fixture.begun(1, &bytes(GROUP), 2 * GROUP));
    let Fixture { dir, store, .. } = fixture;
    drop(store);
    let store = open_store(healthy_disk(), &[dir.path()]);
    assert_eq!(std::fs::read_dir(dir.path().join("writing")).unwrap().count(), 0);
    let (copy, here) = store.begin_copy(key(1), 2 * GROUP_BYTES, true).unwrap();
    assert_eq!(here, BlockTree::new(0).groups());
    drop(copy);
}

crate::testing::encrypted::also_encrypted! {
    an_interrupted_copy_resumes_after_its_full_groups,
    a_fully_received_copy_resumes_before_its_last_group,
    a_copy_is_discarded_if_it_is_corrupt_fails_to_publish_or_has_no_full_group,
    a_copy_that_may_not_resume_restarts_and_discards_the_partial_file,
    partial_copies_are_evicted_oldest_first_and_expire,
    partial_copies_are_deleted_at_startup,
}
