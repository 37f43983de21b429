//! Tests of a namenode that was restored from an old backup and learns of newer blocks from its datanodes.

use std::time::Duration;

use doldam_proto::wire::order::Kind;
use doldam_proto::wire::{self, DiscardUnknownRequest};

use super::fake_datanode::{FakeDatanode, registration};
use super::{Server, answer};

/// The block id at which allocation continues after the namenode detects a restore.
const FAR: u64 = 1 << 32;

async fn new_block(server: &Server, path: &str) -> u64 {
    server.create(path).await.first.unwrap().block_id
}

fn with_last_block(number: u8, last_block: u64) -> wire::RegisterRequest {
    wire::RegisterRequest { last_block, ..registration(number) }
}

#[tokio::test]
async fn replicas_of_newer_blocks_are_kept_until_an_administrator_discards_them() {
    let server = Server::start().await;
    let mut node = FakeDatanode::start(&server, with_last_block(1, 7), &[7]).await;
    assert_eq!(new_block(&server, "/f").await, FAR);
    tokio::select! {
        () = server.until("it is found", |report| report.unknown_replicas == 1) => {}
        order = node.next_order() => panic!("not expected: {order:?}"),
    }
    let given_up = answer(server.admin().discard_unknown(DiscardUnknownRequest {}).await);
    assert_eq!(given_up.unwrap().replicas, 1);
    server.clock.advance(Duration::from_secs(1));
    node.beat().await;
    let dropped = Kind::Drop(wire::DropOrder { block_id: 7, generation: 1, only_bad: false });
    assert_eq!(node.next_order().await, dropped);
    assert_eq!(server.report().await.unknown_replicas, 0);
    server.stop().await;
}

#[tokio::test]
async fn a_newer_replica_is_kept_even_if_its_block_id_was_reallocated_and_deleted() {
    let server = Server::start().await;
    let mut first = FakeDatanode::join(&server, 1).await;
    let created = server.create("/f").await;
    let request = Some(server.request(1));
    let abandon = wire::AbandonRequest { request, inode_id: created.inode_id };
    answer(server.client().abandon(abandon).await).unwrap();
    let dropped = Kind::Drop(wire::DropOrder { block_id: 1, generation: 1, only_bad: false });
    assert_eq!(first.next_order().await, dropped);
    let mut late = FakeDatanode::start(&server, with_last_block(2, 1), &[1]).await;
    tokio::select! {
        () = server.until("it is found", |report| report.unknown_replicas == 1) => {}
        order = late.next_order() => panic!("not expected: {order:?}"),
    }
    server.stop().await;
}

#[tokio::test]
async fn a_late_datanode_reveals_a_restore_even_if_its_block_ids_were_reallocated() {
    let server = Server::start().await;
    let first = FakeDatanode::join(&server, 1).await;
    assert_eq!(new_block(&server, "/f").await, 1);
    drop(first);
    let _first = FakeDatanode::join_as(&server, with_last_block(1, 1)).await;
    assert_eq!(new_block(&server, "/g").await, 2, "it was here when block 1 was written");
    let _late = FakeDatanode::join_as(&server, with_last_block(2, 1)).await;
    assert_eq!(new_block(&server, "/h").await, FAR);
    server.stop().await;
}
