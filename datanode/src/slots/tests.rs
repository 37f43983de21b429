//! Tests block streams at the `streams_max` limit.

use doldam_proto::convert::block_stream::BlockOperation;
use doldam_proto::file::Durability;
use doldam_proto::wire;
use futures::future::join_all;

use super::*;
use crate::testing::cluster::{TestNode, frames, key, put, read_verified, request, write_request};
use crate::testing::{bytes, store_block, tree_of};

const MIB: usize = 1 << 20;

async fn node(id: u32, streams_max: usize) -> TestNode {
    TestNode::start_with(id, |config| config.streams_max = streams_max).await
}

#[tokio::test]
async fn idle_writers_hold_no_slot() {
    let node = node(1, 1).await;
    let first_frame = &frames(0, &bytes(2 * MIB), MIB)[0];
    let mut idle = Vec::new();
    for block in 1..=4 {
        let mut connection = node.connect().await;
        let write = write_request(key(block), &[&node], Durability::All);
        connection.send_message(&request(BlockOperation::Write(write))).await.unwrap();
        connection.write_all_vectored(&[first_frame]).await.unwrap();
        let response: wire::BlockResponse = connection.recv_message().await.unwrap();
        let is_progress = matches!(response.kind, Some(wire::block_response::Kind::Progress(_)));
        assert!(is_progress, "{response:?}");
        idle.push(connection);
    }
    assert_eq!(node.node.active_streams(), 4);
    put(key(9), &bytes(10), &[&node], Durability::All).await.unwrap();
}

#[tokio::test]
async fn datanodes_that_forward_to_each_other_progress_without_a_shared_slot() {
    let (one, two) = (node(1, 1).await, node(2, 1).await);
    let _taken = [&one, &two].map(|node| node.node.streams.shared.try_acquire().unwrap());
    let (block, pipelines) = (bytes(3 * MIB), [[&one, &two], [&two, &one]]);
    let write = |id: u64| put(key(id), &block, &pipelines[id as usize % 2], Durability::All);
    for done in join_all((1..=4).map(write)).await {
        assert_eq!(done.unwrap().replicas.len(), 2);
    }
}

#[tokio::test]
async fn a_busy_datanode_downstream_is_reported_as_busy() {
    let (one, two) = (node(1, 1).await, node(2, 1).await);
    let slots = &two.node.streams;
    let taken = (slots.for_write(0, None).await.unwrap(), slots.for_write(0, None).await.unwrap());
    let refused = put(key(1), &bytes(10), &[&one, &two], Durability::All).await.unwrap_err();
    assert_eq!((refused.code(), refused.node_id), (Code::Busy, 2));
    drop(taken);
    put(key(2), &bytes(10), &[&one, &two], Durability::All).await.unwrap();
}

#[tokio::test]
async fn readers_leave_half_of_the_slots_and_are_served_without_one() {
    let node = node(1, 2).await;
    let _paused_reader = node.node.streams.for_read(None).unwrap();
    assert!(node.node.streams.for_read(None).is_none());
    assert_eq!(node.node.streams.shared.available_permits(), 1);

    let block = bytes(MIB + 100);
    store_block(&node.store, key(1), &block, true);
    let (mut connection, digest) = (node.connect().await, tree_of(0, &block).1);
    let read = read_verified(&mut connection, key(1), &digest, 7, MIB as u64).await;
    assert!(read.unwrap() == block[7..7 + MIB]);
}

#[tokio::test(start_paused = true)]
async fn one_user_who_stalls_in_every_frame_leaves_slots_for_another() {
    let slots = StreamSlots::new(&DatanodeConfig::default());
    let [ann, bob] = ["ann", "bob"].map(|name| Holder::User(name.into()));
    let reads = std::iter::from_fn(|| slots.for_read(Some(&bob))).collect::<Vec<_>>();
    let mut writes = Vec::new();
    while let Ok(slot) = slots.for_write(2, Some(&bob)).await {
        writes.push(slot);
    }
    assert!(reads.len() + writes.len() > slots.limit / 2);
    assert!(slots.for_read(Some(&ann)).is_some());
    slots.for_write(2, Some(&ann)).await.unwrap();
}
