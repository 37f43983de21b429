//! Tests bulk writes through real sockets: acknowledgements, fencing, failures and the page cache.

use doldam_proto::convert::block_stream::{BlockOperation, ExpectedBlock, Resume, WriteBlock};
use doldam_proto::file::Durability;
use doldam_proto::id::NodeId;
use doldam_proto::wire::{self, block_response::Kind};
use doldam_runtime::config::ByteSize;
use doldam_runtime::connection::BlockConnection;

use crate::failure::Code;
use crate::testing::cluster::{
    TestNode, frames, frames_after, key, of_generation, put, read_verified, request, send_write,
    write_request,
};
use crate::testing::{Operation, bytes, tree_of};

const MIB: usize = 1 << 20;

/// Starts a datanode with one data thread that uses direct I/O after the first `after` bytes.
async fn node(id: u32, after: usize) -> TestNode {
    TestNode::start_with(id, |config| config.direct_io_after = ByteSize(after as u64)).await
}

/// Starts a write of block 1 whose first frame blocks in the disk write.
async fn stuck_write(node: &TestNode, block: &[u8]) -> BlockConnection {
    node.disk.hold_direct_writes();
    let mut connection = node.connect().await;
    let (_, writer) = connection.halves();
    let write = write_request(key(1), &[node], Durability::Memory);
    writer.queue_message(&request(BlockOperation::Write(write))).unwrap();
    writer.write_all_vectored(&[&frames(0, block, MIB)[0]]).await.unwrap();
    node.until(|node| node.disk.direct_write_bytes() > 0).await;
    connection
}

#[tokio::test]
async fn only_full_frames_after_the_threshold_bypass_the_cache() {
    let nodes = [node(1, 2 * MIB).await, node(2, 2 * MIB).await];
    let mut expected = 0;
    for (id, size, direct) in [(1, 2 * MIB, 0), (2, 5 * MIB + 7, 3 * MIB), (3, 8 * MIB, 6 * MIB)] {
        let block = bytes(size);
        put(key(id), &block, &[&nodes[0], &nodes[1]], Durability::All).await.unwrap();
        expected += direct as u64;
        for node in &nodes {
            assert_eq!(node.disk.direct_write_bytes(), expected, "{size} bytes");
            let (mut reader, digest) = (node.connect().await, tree_of(0, &block).1);
            let read = read_verified(&mut reader, key(id), &digest, 0, size as u64).await;
            assert!(read.unwrap() == block, "{size} bytes");
        }
    }
}

#[tokio::test]
async fn the_setting_turns_direct_io_off() {
    let node = TestNode::start_with(1, |config| config.direct_io = false).await;
    put(key(1), &bytes(8 * MIB), &[&node], Durability::All).await.unwrap();
    node.store.replicas.verify(key(1), None).unwrap();
    assert_eq!(node.disk.direct_write_bytes(), 0);
}

#[tokio::test]
async fn a_repair_copy_bypasses_the_cache_from_its_first_byte() {
    let (node, block) = (TestNode::start(1).await, bytes(2 * MIB));
    let chaining_value = tree_of(0, &block).1.chaining_value;
    let repair =
        Some(ExpectedBlock { length: block.len() as u64, chaining_value, is_shared: false });
    let write = WriteBlock { repair, ..write_request(key(1), &[&node], Durability::All) };
    send_write(&mut node.connect().await, write, &frames(0, &block, MIB)).await.1.unwrap();
    assert_eq!(node.disk.direct_write_bytes(), block.len() as u64);
}

#[tokio::test]
async fn a_stuck_write_is_neither_acknowledged_nor_readable_and_stalls_no_other_stream() {
    let (node, block) = (node(1, 0).await, bytes(2 * MIB));
    let mut stuck = stuck_write(&node, &block).await;
    put(key(2), &bytes(100), &[&node], Durability::All).await.unwrap();
    assert!(node.store.replicas.open_to_read(key(1), 1).is_err());

    // Make the blocked write fail, so that any earlier acknowledgement would have been wrong.
    node.disk.fail(Operation::Write, "writing", 28);
    node.disk.release();
    loop {
        match stuck.recv_message::<wire::BlockResponse>().await.unwrap().kind.unwrap() {
            Kind::Progress(progress) => assert_eq!(progress.received, 0),
            Kind::Failure(failure) => break assert_eq!(failure.code(), Code::NoSpace),
            other => panic!("{other:?}"),
        }
    }
    assert!(!node.store.disks.volumes()[0].has_failed());
}

#[tokio::test]
async fn a_fenced_writer_keeps_the_block_until_its_write_has_ended() {
    let (node, block) = (node(1, 0).await, bytes(3 * MIB + 5));
    let stuck = stuck_write(&node, &block).await;
    let newer = of_generation(key(1), 2);
    let take = node.store.map.begin_take_over(newer).unwrap();
    node.until(|node| node.node.active_streams() == 0).await;
    assert!(node.store.map.lock().open.is_claimed_below(newer), "a write is still in progress");
    drop((take, stuck));
    node.disk.release();
    node.until_left(key(1), MIB as u64).await;

    // Resume at an offset that is not sector-aligned, as pipeline recovery may.
    let kept = MIB as u64 - 10;
    let chaining_value = tree_of(0, &block[..kept as usize]).1.chaining_value;
    let resume = Some(Resume { length: kept, chaining_value, holders: vec![NodeId(1)] });
    let write = WriteBlock { resume, ..write_request(newer, &[&node], Durability::All) };
    let rest = frames_after(0, &block, kept, MIB);
    send_write(&mut node.connect().await, write, &rest).await.1.unwrap();
    node.store.replicas.verify(newer, None).unwrap();
    assert_eq!(node.disk.direct_write_bytes(), 2 * MIB as u64);
}

#[tokio::test]
async fn frames_before_a_failed_write_are_kept_and_none_after_it() {
    let node = node(1, 0).await;
    // The first background write contains only the first frame.
    node.disk.fail_after(2, Operation::Write, ".data", 28);
    let mut connection = node.connect().await;
    let write = write_request(key(1), &[&node], Durability::All);
    let (acks, answer) = send_write(&mut connection, write, &frames(0, &bytes(6 * MIB), MIB)).await;
    assert_eq!(answer.unwrap_err().code(), Code::NoSpace);
    node.until(|node| node.left(key(1)).is_some()).await;
    let left = node.left(key(1)).unwrap();
    assert!(left >= acks.last().copied().unwrap_or(0) && left <= 2 * MIB as u64, "{left}");
    let file = node
        .dir
        .path()
        .join(node.files().iter().find(|name| name.extension().unwrap() == "data").unwrap());
    let stored = std::fs::read(file).unwrap();
    assert!(stored.len() as u64 >= left && bytes(6 * MIB).starts_with(&stored));
}
