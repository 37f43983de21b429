//! Tests of packed replicas: their cost, their life cycle, and damage to their files.

use std::fs;
use std::path::Path;

use doldam_proto::convert::block_stream::BlockOperation;
use doldam_proto::file::Durability;
use doldam_proto::wire::BlockResponse;
use doldam_proto::wire::block_response::Kind;
use doldam_runtime::disk::unreliable::{EIO, flip_bit};
use tempfile::TempDir;

use super::format::{Entry, Header};
use super::*;
use crate::blocks::store::BlockStore;
use crate::engine::receive::ExpectedReplica;
use crate::engine::replica::ReplicaKey;
use crate::testing::cluster::{TestNode, frames, key, request, write_request};
use crate::testing::open::append;
use crate::testing::{
    Operation, UnreliableDisk, bytes, files, open_packing_store, packs_of, reclaim_all,
    store_block, temp_dir, tree_of,
};

struct Fixture {
    dir: TempDir,
    disk: UnreliableDisk,
    store: Arc<BlockStore>,
}

fn content(block: u64) -> Vec<u8> {
    bytes(4096 + block as usize)[block as usize..].to_vec()
}

fn expected(block: u64) -> ExpectedReplica {
    ExpectedReplica { length: 4096, value: tree_of(0, &content(block)).1.chaining_value }
}

fn record(block: u64) -> append::Record {
    let header =
        Header { key: key(block), length: 4096, file_offset: 0, hash: expected(block).value };
    append::Record { header, data: content(block) }
}

/// Packs are sealed at `PACK_BYTES`, which eight single blocks reach.
const PACK_BYTES: u64 = 60 << 10;

impl Fixture {
    /// Returns a store that has written the blocks from 1 to `count`, one at a time.
    fn with(count: u64) -> Self {
        let (dir, disk) = (temp_dir(), UnreliableDisk::untracked());
        let store = open_packing_store(disk.handle(), dir.path(), PACK_BYTES);
        let fixture = Self { dir, disk, store };
        (1..=count).for_each(|block| fixture.write(block));
        fixture
    }

    fn write(&self, block: u64) {
        let (tree, digest) = tree_of(0, &content(block));
        let mut partial = self.store.begin_write(key(block), 0, 1 << 20).unwrap();
        assert!(partial.hold(&content(block)));
        assert!(partial.publish(&tree, &digest, true).unwrap());
    }

    fn restart(self) -> Self {
        let Self { dir, disk, store } = self;
        drop(store);
        Self { store: open_packing_store(disk.handle(), dir.path(), PACK_BYTES), dir, disk }
    }

    fn slot(&self, block: u64) -> PackSlot {
        self.store.map.lock().inventory.get(key(block)).unwrap().packed.unwrap()
    }

    fn file(&self, block: u64, kind: PackFile) -> PathBuf {
        let packs = packs_of(&self.store);
        packs.path(&packs.name(self.slot(block).pack).unwrap(), kind)
    }

    fn flip(&self, block: u64, byte: u32) {
        let offset = self.slot(block).offset + byte;
        flip_bit(&self.file(block, PackFile::Records), offset.into(), 0).unwrap();
    }

    fn intact(&self) -> Vec<u64> {
        let all = self.store.map.lock().inventory.slice_after(None, usize::MAX);
        let blocks = all.into_iter().map(|(key, _)| key.block.0);
        blocks
            .filter(|it| self.store.replicas.verify(key(*it), Some(expected(*it))).is_ok())
            .collect()
    }

    fn pack_bytes(&self) -> u64 {
        let files = fs::read_dir(self.dir.path().join("packs")).unwrap();
        files.map(|file| file.unwrap().metadata().unwrap().len()).sum()
    }
}

fn layout_version(dir: &Path) -> u8 {
    fs::read(dir.join("VERSION")).unwrap()[4]
}

#[test]
fn a_small_block_takes_one_sync_and_no_file_and_raises_the_layout_version() {
    let fixture = Fixture::with(0);
    store_block(&fixture.store, key(9), &bytes(65_537), true);
    assert_eq!(layout_version(fixture.dir.path()), 1);
    fixture.write(1);
    let before = (files(fixture.dir.path()), fixture.disk.syncs());
    fixture.write(2);
    store_block(&fixture.store, key(3), &content(3), true); // Through an open file, as Hadoop's clients write.
    assert_eq!((files(fixture.dir.path()), fixture.disk.syncs() - 2), before);
    let fixture = fixture.restart();
    assert_eq!((fixture.intact(), layout_version(fixture.dir.path())), (vec![1, 2, 3], 2));
}

#[test]
fn waiting_writers_share_a_sync() {
    let fixture = Fixture::with(1);
    let (before, appender) = (fixture.disk.syncs(), &packs_of(&fixture.store).appender);
    fixture.disk.hold_syncs();
    std::thread::scope(|scope| {
        let fixture = &fixture;
        scope.spawn(|| fixture.write(2));
        while appender.waiting().is_none() {
            std::thread::yield_now();
        }
        for block in 3..=10 {
            scope.spawn(move || fixture.write(block));
        }
        while appender.waiting() != Some(8) {
            std::thread::yield_now();
        }
        fixture.disk.release();
    });
    assert_eq!((fixture.disk.syncs() - before, fixture.intact().len()), (2, 10));
}

#[test]
fn deleting_most_replicas_frees_most_of_the_space() {
    let fixture = Fixture::with(80);
    let before = fixture.pack_bytes();
    for block in (1..=80).filter(|block| block % 10 != 0) {
        assert!(fixture.store.replicas.drop_replica(key(block)).unwrap());
    }
    let mut fixture = fixture.restart();
    for _ in 0..2 {
        reclaim_all(&fixture.store);
        assert_eq!(fixture.intact(), [10, 20, 30, 40, 50, 60, 70, 80]);
        assert!(fixture.pack_bytes() * 5 < before, "{} of {before}", fixture.pack_bytes());
        fixture = fixture.restart();
    }
}

#[test]
fn a_replica_that_is_deleted_while_it_is_moved_stays_deleted() {
    let fixture = Fixture::with(8);
    let appender = &packs_of(&fixture.store).appender;
    fixture.write(9);
    fixture.disk.hold_syncs();
    std::thread::scope(|scope| {
        scope.spawn(|| reclaim_all(&fixture.store));
        while appender.waiting().is_none() {
            std::thread::yield_now();
        }
        assert!(fixture.store.replicas.drop_replica(key(2)).unwrap());
        fixture.disk.release();
    });
    assert_eq!(fixture.restart().intact(), [1, 3, 4, 5, 6, 7, 8, 9]);
}

#[test]
fn a_deletion_on_a_full_disk_lasts_once_there_is_space() {
    let fixture = Fixture::with(2);
    fixture.disk.fail(Operation::Create, ".marks", 28);
    assert!(fixture.store.replicas.drop_replica(key(1)).unwrap());
    fixture.disk.heal();
    reclaim_all(&fixture.store);
    assert_eq!(fixture.restart().intact(), [2]);
}

#[test]
fn a_quarantined_record_survives_compaction_and_restarts_until_it_is_reinstated_or_replaced() {
    let fixture = Fixture::with(8);
    fixture.flip(1, 100);
    fixture.store.replicas.quarantine(key(2), "a transient read error");
    reclaim_all(&fixture.store);
    let fixture = fixture.restart();
    assert_eq!(fixture.store.map.lock().inventory.quarantined_count(), 2);
    let pack = fixture.file(1, PackFile::Records);
    for block in [1, 2] {
        fixture.store.replicas.reinstate(key(block), expected(block)).unwrap();
    }
    let fixture = fixture.restart();
    assert_eq!(fixture.intact(), [2, 3, 4, 5, 6, 7, 8]);
    fixture.write(1);
    reclaim_all(&fixture.store);
    assert!(!pack.exists());
    assert_eq!(fixture.restart().intact(), [1, 2, 3, 4, 5, 6, 7, 8]);
}

#[test]
fn damage_costs_only_the_records_that_it_touches() {
    // Blocks 1 to 8 are in a sealed pack, and block 11 is the last batch of the open one.
    for (block, byte) in
        [2, 10, 11].into_iter().flat_map(|it| [0, 9, 66, 79, 80].map(|at| (it, at)))
    {
        let fixture = Fixture::with(11);
        fixture.flip(block, byte);
        let others: Vec<u64> = (1..=11).filter(|other| *other != block).collect();
        assert_eq!(fixture.restart().intact(), others, "byte {byte} of block {block}");
    }
    let fixture = Fixture::with(8);
    flip_bit(&fixture.file(1, PackFile::Index), 3, 0).unwrap();
    assert_eq!(fixture.restart().intact().len(), 8);
}

#[test]
fn a_pack_that_could_not_be_read_is_neither_sealed_nor_deleted() {
    let fixture = Fixture::with(3);
    fixture.disk.fail(Operation::Read, ".pack", EIO);
    let fixture = fixture.restart();
    fixture.disk.heal();
    reclaim_all(&fixture.store);
    assert_eq!(fixture.intact(), [0; 0]);
    assert_eq!(fixture.restart().intact(), [1, 2, 3]);
}

#[test]
fn an_intact_copy_is_kept_if_a_newer_one_is_torn() {
    let fixture = Fixture::with(1);
    let newer = packs_of(&fixture.store).append(vec![record(1)]).unwrap()[0];
    flip_bit(&fixture.file(1, PackFile::Records), u64::from(newer.offset) + 100, 0).unwrap();
    let fixture = fixture.restart();
    assert_eq!(fixture.intact(), [1]);
    assert!(fixture.store.replicas.drop_replica(key(1)).unwrap());
    assert_eq!(fixture.restart().store.map.lock().inventory.len(), 0);
}

#[test]
fn an_append_leaves_the_pack_unchanged() {
    let fixture = Fixture::with(2);
    let (newer, longer) = (ReplicaKey::new(1, 2), [content(1), bytes(70_000)].concat());
    append(&fixture.store, newer, &longer, 4096);
    let value = tree_of(0, &longer).1.chaining_value;
    let fixture = fixture.restart();
    fixture.store.replicas.verify(newer, Some(ExpectedReplica { length: 74_096, value })).unwrap();
    assert_eq!(fixture.intact(), [1, 1, 2]);
}

#[test]
fn a_stored_record_cannot_pass_for_one_of_the_pack() {
    let name = PackName { number: NonZeroU32::MIN, salt: 7 };
    let encoded = |name: PackName, start| {
        let mut bytes = Vec::new();
        name.put_record(None, start, &mut bytes, &record(1).header, &content(1));
        bytes
    };
    let found = |stored: Vec<u8>| name.scan(&[&[0xff; 80], &stored[..]].concat()).entries;
    assert_eq!(found(encoded(name, 80)), [Entry { key: key(1), offset: 80, length: 4096 }]);
    assert_eq!(found(encoded(name, 0)), []);
    assert_eq!(found(encoded(PackName { salt: 8, ..name }, 80)), []);
}

#[tokio::test]
async fn a_slow_sync_is_reported_as_progress_without_acknowledging_the_bytes() {
    let node = TestNode::start(1).await;
    packs_of(&node.store).configure(PACK_BYTES, 7);
    node.disk.hold_syncs();
    let mut connection = node.connect().await;
    let write = BlockOperation::Write(write_request(key(1), &[&node], Durability::All));
    connection.send_message(&request(write)).await.unwrap();
    connection.halves().1.write_all_vectored(&[&frames(0, &content(1), 1 << 20)[0]]).await.unwrap();
    for _ in 0..3 {
        let response: BlockResponse = connection.recv_message().await.unwrap();
        assert!(matches!(response.kind, Some(Kind::Progress(it)) if it.received == 0));
    }
    node.disk.release();
    node.until(|node| node.store.map.is_synced(key(1))).await;
    assert_eq!(node.files().len(), 0);
}

/// Removes, shortens or replaces the pack at a path, whose last record is at an offset.
const TAMPERINGS: [fn(&Path, usize); 5] = [
    |path, _| fs::remove_file(path).unwrap(),
    |path, _| fs::write(path, []).unwrap(),
    |path, last| fs::write(path, &fs::read(path).unwrap()[..last + 100]).unwrap(),
    |path, last| {
        let mut older = fs::read(path).unwrap();
        older[last..].fill(0);
        fs::write(path, older).unwrap();
    },
    |path, _| {
        let other = path.with_extension("other");
        fs::write(&other, bytes(fs::read(path).unwrap().len())).unwrap();
        fs::rename(other, path).unwrap();
    },
];

impl Fixture {
    fn tamper(&self, last: u64, tampering: fn(&Path, usize)) {
        tampering(&self.file(last, PackFile::Records), self.slot(last).offset as usize);
    }

    /// Returns the blocks that a block report lists.
    fn counted(&self) -> Vec<u64> {
        let all = self.store.map.lock().inventory.slice_after(None, usize::MAX);
        all.into_iter().filter(|(_, it)| it.is_good()).map(|(key, _)| key.block.0).collect()
    }

    /// Checks that exactly the intact blocks count, that `lost` is not among them, and that none is forgotten.
    fn assert_noticed(&self, lost: u64, count: u64) {
        let counted = self.counted();
        assert!(!counted.contains(&lost), "{counted:?}");
        assert_eq!(counted, self.intact());
        assert_eq!(self.store.map.lock().inventory.len(), count);
    }
}

#[test]
fn start_up_notices_a_pack_that_was_removed_shortened_or_replaced_until_it_is_back() {
    for tampering in TAMPERINGS {
        let fixture = Fixture::with(9);
        let path = fixture.file(8, PackFile::Records);
        let original = fs::read(&path).unwrap();
        fixture.tamper(8, tampering);
        let fixture = fixture.restart();
        fixture.assert_noticed(8, 9);
        reclaim_all(&fixture.store);
        fs::write(path, original).unwrap();
        assert_eq!(fixture.restart().intact().len(), 9);
    }
}

#[test]
fn verification_detects_a_tampered_pack_that_a_reader_keeps_open() {
    for tampering in TAMPERINGS {
        let fixture = Fixture::with(9);
        fixture.store.replicas.open_for_reader(key(8)).unwrap();
        fixture.tamper(8, tampering);
        assert!(fixture.store.replicas.verify(key(8), None).is_err());
        reclaim_all(&fixture.store);
        fixture.assert_noticed(8, 9);
    }
}

#[test]
fn a_write_detects_a_tampered_pack_and_uses_a_new_one() {
    for tampering in TAMPERINGS {
        let fixture = Fixture::with(3);
        fixture.tamper(3, tampering);
        fixture.write(4);
        reclaim_all(&fixture.store);
        fixture.assert_noticed(3, 4);
        assert!(fixture.restart().intact().contains(&4));
    }
}

#[test]
fn a_record_with_a_damaged_header_outlives_its_pack() {
    for block in [2, 3] {
        let fixture = Fixture::with(3);
        let pack = fixture.file(block, PackFile::Records);
        fixture.flip(block, 79);
        let fixture = fixture.restart();
        for other in fixture.intact() {
            assert!(fixture.store.replicas.drop_replica(key(other)).unwrap());
        }
        reclaim_all(&fixture.store);
        assert!(!pack.exists());
        let saved = fs::read_dir(fixture.dir.path().join("damaged")).unwrap().next().unwrap();
        assert!(fs::read(saved.unwrap().path()).unwrap().ends_with(&content(block)));
    }
}

#[test]
fn a_pack_whose_damage_cannot_be_saved_is_kept() {
    let fixture = Fixture::with(1);
    let pack = fixture.file(1, PackFile::Records);
    fixture.flip(1, 79);
    fixture.disk.fail(Operation::Write, "damaged", 28);
    let fixture = fixture.restart();
    reclaim_all(&fixture.store);
    assert!(fs::read(pack).unwrap()[80..].starts_with(&content(1)));
}

#[test]
fn a_pack_that_cannot_be_compacted_holds_up_no_other() {
    let fixture = Fixture::with(16);
    let [stuck, other] = [1, 9].map(|block| fixture.file(block, PackFile::Records));
    assert!(fixture.store.replicas.drop_replica(key(2)).unwrap());
    fixture.disk.fail(Operation::Open, &stuck.to_string_lossy(), 24);
    reclaim_all(&fixture.store);
    assert!(stuck.exists() && !other.exists());
}

#[test]
fn a_record_with_a_hole_does_not_return_as_a_replica_although_its_mark_did_not_fit() {
    for is_index_written in [false, true] {
        let fixture = Fixture::with(8);
        fixture.disk.fail(Operation::Create, ".marks", 28);
        fixture.disk.fail(Operation::Create, ".pack", 28);
        if !is_index_written {
            fixture.disk.fail(Operation::Create, ".index", 28);
        }
        let pack = fixture.file(2, PackFile::Records);
        let page = fixture.slot(2).offset as usize..fixture.slot(3).offset as usize;
        assert!(fixture.store.replicas.drop_replica(key(2)).unwrap());
        reclaim_all(&fixture.store);
        assert!(fs::read(pack).unwrap()[page].iter().all(|byte| *byte == 0));
        fixture.disk.heal();
        assert_eq!(fixture.restart().counted(), [1, 3, 4, 5, 6, 7, 8]);
    }
}

crate::testing::encrypted::also_encrypted! {
    waiting_writers_share_a_sync,
    deleting_most_replicas_frees_most_of_the_space,
    a_replica_that_is_deleted_while_it_is_moved_stays_deleted,
    a_deletion_on_a_full_disk_lasts_once_there_is_space,
    a_quarantined_record_survives_compaction_and_restarts_until_it_is_reinstated_or_replaced,
    damage_costs_only_the_records_that_it_touches,
    a_pack_that_could_not_be_read_is_neither_sealed_nor_deleted,
    an_intact_copy_is_kept_if_a_newer_one_is_torn,
    an_append_leaves_the_pack_unchanged,
    start_up_notices_a_pack_that_was_removed_shortened_or_replaced_until_it_is_back,
    verification_detects_a_tampered_pack_that_a_reader_keeps_open,
    a_write_detects_a_tampered_pack_and_uses_a_new_one,
    a_pack_that_cannot_be_compacted_holds_up_no_other,
    a_record_with_a_hole_does_not_return_as_a_replica_although_its_mark_did_not_fit,
}
