//! Tests of re-replication: reports from datanodes and readers lead to datanode commands that restore a file's
//! replicas.

use std::time::Duration;

use doldam_proto::wire;
use doldam_proto::wire::order::Kind;
use doldam_proto::wire::{BlockHealth, replica_event};
use futures::TryStreamExt;
use tokio::time::timeout;

use super::fake_datanode::{FakeDatanode, LENGTH, VALUE};
use super::{Server, answer};

/// Creates a single-block file with replication factor 3 whose only replica is on `node`. Returns the block id.
async fn single_replica_file(server: &Server, path: &str, node: &mut FakeDatanode) -> u64 {
    let created = server.create(path).await;
    let block = created.first.as_ref().unwrap().block_id;
    node.hold(block);
    server.complete(&created, &[node.id]).await;
    block
}

#[tokio::test]
async fn a_file_written_to_too_few_nodes_is_copied_when_more_join() {
    let server = Server::start().await;
    let mut first = FakeDatanode::join(&server, 1).await;
    let block = single_replica_file(&server, "/f", &mut first).await;
    let files = server.fsck(true).await;
    assert_eq!((files.len(), files[0].health()), (1, BlockHealth::UnderReplicated));
    assert_eq!(server.report().await.under_replicated, 1);

    let mut others = [FakeDatanode::join(&server, 2).await, FakeDatanode::join(&server, 3).await];
    for _ in 0..2 {
        let Kind::Copy(copy) = first.next_order().await else { panic!("not a copy") };
        assert_eq!((copy.block_id, copy.length, copy.file_offset), (block, LENGTH, 0));
        assert_eq!(copy.chaining_value, VALUE.to_bytes());
        let target = copy.targets[0].node_id;
        let target = others.iter_mut().find(|node| node.id == target).unwrap();
        target.stored(block).await;
    }
    server.until("the file is whole", |report| report.under_replicated == 0).await;
    assert_eq!(server.locate("/f").await.blocks[0].replicas.len(), 3);
    assert_eq!(server.fsck(true).await, []);
    assert_eq!(server.fsck(false).await[0].blocks[0].live, 3);
    server.stop().await;
}

#[tokio::test]
async fn deleting_a_file_sends_delete_commands_for_its_replicas() {
    let server = Server::start().await;
    let mut node = FakeDatanode::join(&server, 1).await;
    let block = single_replica_file(&server, "/f", &mut node).await;
    let request = wire::DeleteRequest {
        request: Some(server.request(1)),
        path: "/f".to_owned(),
        recursive: false,
    };
    answer(server.client().delete(request).await).unwrap();
    let dropped = Kind::Drop(wire::DropOrder { block_id: block, generation: 1, only_bad: false });
    assert_eq!(node.next_order().await, dropped);
    server.stop().await;
}

#[tokio::test]
async fn a_replica_that_a_reader_reports_is_checked_replaced_and_then_dropped() {
    let server = Server::start().await;
    let mut first = FakeDatanode::join(&server, 1).await;
    let mut second = FakeDatanode::join(&server, 2).await;
    let created = server.create("/f").await;
    let block = created.first.as_ref().unwrap().block_id;
    first.hold(block);
    second.hold(block);
    server.complete(&created, &[first.id, second.id]).await;
    let set = wire::SetReplicationRequest {
        request: Some(server.request(1)),
        path: "/f".to_owned(),
        replication: 2,
        keeps_stripes: true,
    };
    answer(server.client().set_replication(set).await).unwrap();

    let report = wire::ReportBadReplicaRequest {
        block_id: block,
        generation: 1,
        node_id: second.id,
        what: "group 0 does not verify".to_owned(),
    };
    answer(server.client().report_bad_replica(report).await).unwrap();
    let Kind::Verify(verify) = second.next_order().await else { panic!("not a check") };
    assert_eq!((verify.block_id, verify.chaining_value), (block, VALUE.to_bytes()));
    second.tell(replica_event::Kind::Bad, block).await;
    server.until("it is known", |report| report.corrupt == 1).await;
    let found = server.fsck(true).await;
    assert_eq!(found[0].health(), BlockHealth::Corrupt);
    assert_eq!(found[0].blocks[0].bad_replicas[0].node_id, second.id);
    let located = server.locate("/f").await.blocks.remove(0).replicas;
    assert_eq!(located.iter().map(|node| node.node_id).collect::<Vec<_>>(), [first.id]);

    // If the repair planner ran before the second datanode finished its block report, it tries again after a delay.
    // Keep advancing the clock and sending heartbeats until it does.
    let order = loop {
        server.pass(Duration::from_secs(1), &mut [&mut first, &mut second]).await;
        if let Ok(order) = timeout(Duration::from_millis(100), first.next_order()).await {
            break order;
        }
    };
    let Kind::Copy(copy) = order else { panic!("not a copy: {order:?}") };
    assert_eq!(copy.targets[0].node_id, second.id, "there is no other node");
    second.stored(block).await;
    server.until("it is whole", |report| report.corrupt + report.under_replicated == 0).await;
    server.stop().await;
}

#[tokio::test]
async fn block_reports_add_unlisted_replicas_and_remove_lost_ones() {
    let server = Server::start().await;
    let mut first = FakeDatanode::join(&server, 1).await;
    let block = single_replica_file(&server, "/f", &mut first).await;
    // The second datanode has a replica that the namenode does not list, as after a copy whose confirmation was lost.
    let mut second = FakeDatanode::join_with(&server, 2, &[block]).await;
    let asked = async {
        loop {
            let located = server.locate("/f").await.blocks.remove(0).replicas;
            if located.len() == 2 {
                return;
            }
            tokio::task::yield_now().await;
        }
    };
    let order = second.next_order_message().await;
    second.verified(order).await;
    asked.await;
    // The second datanode loses its replica and reports the loss.
    second.tell(replica_event::Kind::Dropped, block).await;
    server.until("it is noticed", |report| report.under_replicated == 1).await;
    server.stop().await;
}

#[tokio::test]
async fn after_a_restart_re_replication_waits_for_known_datanodes_until_the_dead_timeout() {
    let server = Server::start().await;
    let mut first = FakeDatanode::join(&server, 1).await;
    let mut second = FakeDatanode::join(&server, 2).await;
    let created = server.create("/f").await;
    let block = created.first.as_ref().unwrap().block_id;
    for node in [&mut first, &mut second] {
        node.hold(block);
    }
    server.complete(&created, &[first.id, second.id]).await;
    let set = wire::SetReplicationRequest {
        request: Some(server.request(1)),
        path: "/f".to_owned(),
        replication: 2,
        keeps_stripes: true,
    };
    answer(server.client().set_replication(set).await).unwrap();
    drop((first, second));

    let server = server.restart().await;
    assert_eq!(server.locate("/f").await.blocks[0].replicas.len(), 2, "served at once");
    let mut first = FakeDatanode::join_with(&server, 1, &[block]).await;
    let mut third = FakeDatanode::join(&server, 3).await;
    assert_eq!(server.report().await.repairs_running, 0);
    for _second in 1..=9 {
        server.pass(Duration::from_secs(1), &mut [&mut first, &mut third]).await;
    }
    assert_eq!(server.report().await.repairs_running, 0, "node 2 is still awaited");
    server.clock.advance(Duration::from_secs(1));
    let Kind::Copy(copy) = first.next_order().await else { panic!("not a copy") };
    assert_eq!((copy.block_id, copy.targets[0].node_id), (block, third.id));
    server.stop().await;
}

#[tokio::test]
async fn an_fsck_without_findings_shows_its_progress_only_to_clients_that_ask() {
    let server = Server::start().await;
    for number in 0..130 {
        let (request, path) = (Some(server.request(1)), format!("/d{number}"));
        let mkdir = wire::MkdirRequest { request, path, ..Default::default() };
        answer(server.client().mkdir(mkdir).await).unwrap();
    }
    let request = wire::FsckRequest {
        path: "/".to_owned(),
        only_findings: true,
        report_progress: true,
        ..Default::default()
    };
    let results = server.admin().fsck(request).await.unwrap().into_inner();
    let results: Vec<_> = results.try_collect().await.unwrap();
    let progress = wire::FsckFile { position: ".".to_owned(), ..Default::default() };
    assert_eq!(results, vec![progress; 3], "one at first, and one for each batch of 128 entries");
    assert_eq!(server.fsck(true).await, []);
    server.stop().await;
}

#[tokio::test]
async fn a_resumed_fsck_waits_for_block_reports_but_not_forever() {
    let server = Server::start().await;
    let mut node = FakeDatanode::join(&server, 1).await;
    let mut blocks = Vec::new();
    for path in ["/a", "/b"] {
        blocks.push(single_replica_file(&server, path, &mut node).await);
    }
    drop(node);
    let mut server = server;
    for does_return in [true, false] {
        server = server.restart().await;
        let request = wire::FsckRequest {
            path: "/".to_owned(),
            report_progress: true,
            resume_after: "/a".to_owned(),
            ..Default::default()
        };
        let mut results = server.admin().fsck(request).await.unwrap().into_inner();
        for _ in 0..3 {
            assert_eq!(results.message().await.unwrap().unwrap().position, "/a");
        }
        let _node = if does_return {
            Some(FakeDatanode::join_with(&server, 1, &blocks).await)
        } else {
            server.clock.advance(Duration::from_mins(1));
            None
        };
        let mut files: Vec<wire::FsckFile> = results.try_collect().await.unwrap();
        files.retain(|file| !file.path.is_empty());
        let [file] = &files[..] else { panic!("{files:?}") };
        let wire::FsckBlock { live, unconfirmed, .. } = file.blocks[0];
        assert_eq!((&file.path[..], live, unconfirmed), ("/b", does_return.into(), 0));
    }
    server.stop().await;
}
