//! Tests reading and verifying ranges of replicas over real sockets.

use doldam_proto::convert::block_stream::BlockOperation;
use doldam_proto::file::Durability;
use doldam_proto::id::Generation;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use super::*;
use crate::engine::outbox::ReplicaEvent;
use crate::testing::cluster::{
    ReadError, TestNode, key, put, read_request, read_verified, request,
};
use crate::testing::{Operation as DiskOperation, bytes, store_block, tree_of};

const GROUP: usize = GROUP_BYTES as usize;

#[tokio::test]
async fn every_range_around_the_boundaries_is_read_and_proved() {
    let node = TestNode::start(1).await;
    let block = bytes(3 * (1 << 20) + GROUP + 77);
    let digest = tree_of(0, &block).1;
    store_block(&node.store, key(1), &block, true);
    let mut connection = node.connect().await;
    let edges = [0, 1, GROUP - 1, GROUP, GROUP + 1, 1 << 20, (1 << 20) + 1, block.len() - 1];
    for offset in edges {
        for length in [1, 4096, GROUP, GROUP + 1, (1 << 20) + 1, block.len()] {
            let length = length.min(block.len() - offset);
            let read =
                read_verified(&mut connection, key(1), &digest, offset as u64, length as u64).await;
            assert!(read.unwrap() == block[offset..offset + length], "{length} at {offset}");
        }
    }
    assert!(connection.is_reusable());
}

#[tokio::test]
async fn a_failed_read_returns_its_error_code_and_the_connection_stays_usable() {
    let node = TestNode::start(1).await;
    let block = bytes(100);
    let digest = tree_of(0, &block).1;
    store_block(&node.store, key(1), &block, true);
    store_block(&node.store, key(2), &block, true);
    node.store.replicas.quarantine(key(2), "a test");
    let mut connection = node.connect().await;
    let newer = ReplicaKey { generation: Generation(2), ..key(1) };
    for (key, offset, length, expected) in [
        (key(9), 0, 1, Code::NotFound),
        (newer, 0, 1, Code::StaleGeneration),
        (key(2), 0, 1, Code::Corrupt),
        (key(1), 100, 1, Code::BadRequest),
        (key(1), 99, 2, Code::BadRequest),
    ] {
        let refused = read_verified(&mut connection, key, &digest, offset, length).await;
        let Err(ReadError::Refused(failure)) = refused else { panic!("{refused:?}") };
        assert_eq!((failure.code(), failure.node_id), (expected, 1));
    }
    let read = read_verified(&mut connection, key(1), &digest, 99, 1).await.unwrap();
    assert_eq!(read, block[99..]);
}

#[tokio::test]
async fn an_unsynced_replica_is_readable_before_and_during_its_sync() {
    let node = TestNode::start(1).await;
    let block = bytes(GROUP + 1);
    let digest = tree_of(0, &block).1;
    put(key(1), &block, &[&node], Durability::Memory).await.unwrap();
    let mut connection = node.connect().await;
    read_verified(&mut connection, key(1), &digest, 0, 5).await.unwrap();
    // Simulate a deferred sync that has renamed the sidecar, but has not updated the inventory yet.
    let name = format!("{:016x}_1_{}", 1, block.len());
    let dir = node.dir.path().join("blocks/01");
    let (old, new) = (dir.join(format!("{name}.unsynced")), dir.join(format!("{name}.side")));
    std::fs::rename(old, new).unwrap();
    read_verified(&mut connection, key(1), &digest, 0, 5).await.unwrap();
}

#[tokio::test]
async fn an_unreadable_sector_ends_the_read_quarantines_the_replica_and_reports_it() {
    let node = TestNode::start(1).await;
    let block = bytes(3 << 20);
    let digest = tree_of(0, &block).1;
    store_block(&node.store, key(1), &block, true);
    node.disk.fail_after(2, DiskOperation::Read, ".data", 5);
    let mut connection = node.connect().await;
    let cut = read_verified(&mut connection, key(1), &digest, 0, 3 << 20).await;
    let Err(ReadError::CutShort(failure)) = cut else { panic!("{cut:?}") };
    assert_eq!(failure.code(), Code::Corrupt);
    let events = node.store.reports.take(Duration::ZERO, 9).events;
    assert!(
        matches!(&events[..], [(bad, ReplicaEvent::Bad { .. })] if *bad == key(1)),
        "{events:?}"
    );
    let names: Vec<_> =
        node.files().into_iter().map(|path| path.starts_with("quarantine")).collect();
    assert_eq!(names, [true, true]);
    assert!(!node.store.disks.volumes()[0].has_failed(), "one bad sector is not a bad disk");
}

#[tokio::test]
async fn a_disk_error_before_the_first_byte_fails_the_read_and_keeps_the_connection_usable() {
    let node = TestNode::start(1).await;
    let block = bytes(2 * GROUP);
    let digest = tree_of(0, &block).1;
    let mut connection = node.connect().await;
    // The sidecar is read twice: first its header, and then the hashes for the proof.
    for (id, path, after) in [(1, ".data", 0), (2, ".side", 0), (3, ".side", 1)] {
        store_block(&node.store, key(id), &block, true);
        node.disk.fail_after(after, DiskOperation::Read, path, 5);
        let refused = read_verified(&mut connection, key(id), &digest, 0, 1).await;
        let Err(ReadError::Refused(failure)) = refused else { panic!("{refused:?}") };
        assert_eq!(failure.code(), Code::Corrupt, "{path} {after}");
        node.disk.heal();
    }
    store_block(&node.store, key(4), &block, true);
    read_verified(&mut connection, key(4), &digest, 0, 1).await.unwrap();
}

#[tokio::test]
async fn files_that_vanished_are_found_missing_and_reported() {
    let node = TestNode::start(1).await;
    let digest = tree_of(0, &bytes(100)).1;
    for (block_id, end) in [(1, "data"), (2, "side")] {
        store_block(&node.store, key(block_id), &bytes(100), true);
        let name = format!("blocks/{block_id:02x}/{block_id:016x}_1_100.{end}");
        std::fs::remove_file(node.dir.path().join(name)).unwrap();
        let mut connection = node.connect().await;
        let refused = read_verified(&mut connection, key(block_id), &digest, 0, 1).await;
        let Err(ReadError::Refused(failure)) = refused else { panic!("{refused:?}") };
        assert_eq!(failure.code(), Code::Corrupt);
    }
    assert_eq!(node.store.reports.take(Duration::ZERO, 9).events.len(), 2);
}

/// Flips a bit in one byte at a time: in all of a small replica's data and sidecar, and in a larger replica's sidecar
/// and a sample of its data. Neither a verifying reader nor the datanode's own check may miss the corruption.
#[tokio::test]
async fn a_flipped_bit_anywhere_passes_neither_the_reader_nor_the_verification() {
    let node = TestNode::start(1).await;
    let ids = std::cell::Cell::new(1);
    flip_each(&node, &ids, &bytes(300), |_| true).await;
    let near_boundary = |at: usize| at % GROUP < 3 || at % GROUP > GROUP - 3;
    flip_each(&node, &ids, &bytes(GROUP + 300), |at| at % 997 == 0 || near_boundary(at)).await;
}

async fn flip_each(
    node: &TestNode,
    ids: &std::cell::Cell<u64>,
    block: &[u8],
    wanted: impl Fn(usize) -> bool,
) {
    let digest = tree_of(0, block).1;
    let side_bytes = crate::blocks::format::sidecar::sidecar_bytes(block.len() as u64) as usize;
    let data = (0..block.len()).filter(|at| wanted(*at)).map(|at| ("data", at));
    let mut connection = node.connect().await;
    for (end, at) in data.chain((0..side_bytes).map(|at| ("side", at))) {
        let id = ids.replace(ids.get() + 1);
        store_block(&node.store, key(id), block, false);
        node.store.deferred_syncs.sync_all_deferred(); // Gives the sidecar its final name.
        let name = format!("blocks/{:02x}/{id:016x}_1_{}.{end}", id % 64, block.len());
        let path = node.dir.path().join(name);
        let mut content = std::fs::read(&path).unwrap();
        content[at] ^= 1 << (at % 8);
        std::fs::write(path, content).unwrap();

        let read = read_verified(&mut connection, key(id), &digest, 0, block.len() as u64).await;
        match read {
            // The read succeeds only if the bit is in a part of the sidecar that its proof does not use: a tree node or
            // the checksum of all nodes.
            Ok(bytes) => assert!(end == "side" && bytes == block, "{end} byte {at}"),
            Err(ReadError::Unproved) => connection = node.connect().await,
            Err(ReadError::Refused(_) | ReadError::CutShort(_)) => {}
        }
        assert!(node.store.replicas.verify(key(id), None).is_err(), "{end} byte {at}");
        let held = node.store.map.lock().inventory.get(key(id));
        assert_eq!(held.map(|held| held.is_good()), Some(false), "{end} byte {at}");
        node.store.replicas.drop_replica(key(id)).unwrap();
    }
}

#[tokio::test]
async fn a_reader_that_leaves_frees_its_stream() {
    let node = TestNode::start(1).await;
    store_block(&node.store, key(1), &bytes(16 << 20), true);
    let mut connection = node.connect().await;
    let read = read_request(key(1), 0, 16 << 20);
    connection.send_message(&request(BlockOperation::Read(read))).await.unwrap();
    let _: wire::BlockResponse = connection.recv_message().await.unwrap();
    drop(connection);
    node.until(|node| node.node.active_streams() == 0).await;
}

#[test]
fn any_range_of_any_block_is_read_and_proved() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let node = runtime.block_on(TestNode::start(1));
    let ids = std::cell::Cell::new(1);
    let place = any::<prop::sample::Index>;
    let read = |(length, from, to): (usize, prop::sample::Index, prop::sample::Index)| {
        let key = key(ids.replace(ids.get() + 1));
        let block = bytes(length);
        store_block(&node.store, key, &block, false);
        let (from, to) = (from.index(length), to.index(length));
        let (start, end) = (from.min(to), from.max(to) + 1);
        let digest = tree_of(0, &block).1;
        let read = runtime.block_on(async {
            let mut connection = node.connect().await;
            let length = (end - start) as u64;
            read_verified(&mut connection, key, &digest, start as u64, length).await
        });
        assert!(read.unwrap() == block[start..end]);
        Ok(())
    };
    let mut runner = TestRunner::new(ProptestConfig::with_cases(40));
    runner.run(&(1..20 * GROUP, place(), place()), read).unwrap();
}

#[tokio::test]
async fn uncached_frames_arrive_in_order_and_a_read_error_quarantines_the_replica() {
    let (node, block) = (TestNode::start(1).await, bytes((7 << 20) + 77));
    let (digest, length) = (tree_of(0, &block).1, block.len() as u64);
    store_block(&node.store, key(1), &block, true);
    node.disk.drop_cache();
    let mut connection = node.connect().await;
    for offset in [0, 70_000, length - 1] {
        let read = read_verified(&mut connection, key(1), &digest, offset, length - offset).await;
        assert!(read.unwrap() == block[offset as usize..], "from {offset}");
    }
    node.disk.fail_after(5, DiskOperation::Read, ".data", 5);
    let read = read_verified(&mut connection, key(1), &digest, 0, length).await;
    let Err(ReadError::CutShort(failure)) = read else { panic!("the read did not fail midway") };
    assert_eq!(failure.code(), Code::Corrupt);
    assert!(node.store.map.find(key(1)).is_err());
}

#[tokio::test]
async fn a_long_uncached_read_fills_the_cache_only_when_it_is_repeated() {
    let (node, block) = (TestNode::start(1).await, bytes((7 << 20) + 77));
    let (digest, length) = (tree_of(0, &block).1, block.len() as u64);
    store_block(&node.store, key(1), &block, true);
    store_block(&node.store, key(2), &block, false);
    node.disk.drop_cache();
    let mut connection = node.connect().await;
    // The cases are a short read, an unsynced replica, a first long read and its repetition. Only the first long read
    // uses direct I/O.
    let reads = [(1, 2 << 20, 0), (2, length, 0), (1, length, length - (1 << 20)), (1, length, 0)];
    for (id, count, direct) in reads {
        let before = node.disk.direct_read_bytes();
        let read = read_verified(&mut connection, key(id), &digest, 0, count).await;
        assert!(read.unwrap() == block[..count as usize]);
        assert_eq!(node.disk.direct_read_bytes() - before, direct, "{id}, {count}");
    }
}

#[tokio::test]
async fn a_rebuild_for_a_reader_is_no_repetition_of_its_scan() {
    let (node, block) = (TestNode::start(1).await, bytes(7 << 20));
    store_block(&node.store, key(1), &block, true);
    node.disk.drop_cache();
    for purpose in [Purpose::Reader, Purpose::Unspecified, Purpose::Reader] {
        let before = node.disk.direct_read_bytes();
        let prepared = prepare_stored(&node.node, read_request(key(1), 0, 7 << 20)).await.unwrap();
        let mut frames = prepared.into_frames(&node.node, true, purpose);
        while !frames.next().await.unwrap().is_empty() {}
        assert!(node.disk.direct_read_bytes() - before >= 4 << 20, "{purpose:?}");
    }
}

#[tokio::test]
async fn the_first_scan_of_a_large_file_with_small_blocks_bypasses_the_cache() {
    const MIB: u64 = 1 << 20;
    let node = TestNode::start(1).await;
    let block = bytes(1 << 20);
    for (id, file_offset) in [(1, 3 * MIB), (2, 4 * MIB)] {
        let (tree, digest) = tree_of(file_offset, &block);
        let mut partial = node.store.begin_write(key(id), file_offset, MIB).unwrap();
        partial.write(0, &block).unwrap();
        partial.publish(&tree, &digest, true).unwrap();
    }
    node.disk.drop_cache();
    // The cases are a block near the start of its file, part of a later block, all of it, and the repetition.
    for (id, count, direct) in [(1, MIB, 0), (2, MIB / 2, 0), (2, MIB, MIB), (2, MIB, 0)] {
        let before = node.disk.direct_read_bytes();
        let prepared = prepare_stored(&node.node, read_request(key(id), 0, count)).await.unwrap();
        let mut frames = prepared.into_frames(&node.node, true, Purpose::Unspecified);
        assert_eq!(frames.next().await.unwrap(), &block[..count as usize]);
        assert_eq!(node.disk.direct_read_bytes() - before, direct, "{id}, {count}");
    }
}
