//! RPC tests of refused, replaced and forgotten datanodes, and of writes right after a namenode restart.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::wire::{self, NodeMode, NodeState, RefusalCause};
use futures::TryStreamExt;

use super::fake_datanode::{FakeDatanode, register, registration};
use super::{Server, answer, in_time, report_of};

impl Server {
    pub(super) async fn forget(
        &self,
        node: &str,
        force: bool,
    ) -> Result<wire::ForgetNodeResponse, FsError> {
        let request = wire::ForgetNodeRequest { node: node.to_owned(), force };
        answer(self.admin().forget_node(request).await)
    }

    pub(super) async fn until_state(&self, id: u32, state: NodeState) {
        let is_so = |report: &_| report_of(report, id).node.as_ref().unwrap().state() == state;
        self.until("the datanode changes its state", is_so).await;
    }

    async fn until_metric(&self, line: &str) {
        in_time(line, async { while !self.page("/metrics").await.contains(line) {} }).await;
    }

    pub(super) async fn join_all(&self, count: u8) -> Vec<FakeDatanode> {
        let mut nodes = Vec::new();
        for number in 1..=count {
            nodes.push(FakeDatanode::join(self, number).await);
        }
        nodes
    }
}

/// Returns the registration request for datanode `number` at `address`, in the default rack.
fn at(number: u8, address: &str) -> wire::RegisterRequest {
    wire::RegisterRequest {
        address: address.to_owned(),
        rack: String::new(),
        ..registration(number)
    }
}

#[tokio::test]
async fn refused_datanodes_get_the_reason_and_appear_in_the_report_and_metrics() {
    let server = Server::start().await;
    let mut first = FakeDatanode::join(&server, 1).await;
    let (clone, squatter) = (at(1, "h2:9000"), at(3, "h1:9000"));
    for request in [&clone, &squatter] {
        let early = register(&server, request.clone()).await.unwrap_err();
        assert!(matches!(early, FsError::Unavailable { .. }), "{early:?}");
    }
    assert_eq!(server.report().await.refused, []);
    server.pass(Duration::from_secs(3), &mut [&mut first]).await;
    for (request, cause) in [(clone, "same identity"), (squatter, "same address")] {
        let refusal = register(&server, request).await.unwrap_err().to_string();
        assert!(refusal.contains(cause) && refusal.contains("datanode 1 (h1:9000)"), "{refusal}");
    }
    let foreign = wire::RegisterRequest { cluster_id: vec![9; 16].into(), ..registration(4) };
    register(&server, foreign).await.unwrap_err();

    let report = server.report().await;
    let refused: Vec<_> =
        report.refused.iter().map(|node| (&*node.address, node.cause())).collect();
    let expected = [
        ("h1:9000", RefusalCause::AddressInUse),
        ("h2:9000", RefusalCause::DuplicateIdentity),
        ("h4:9000", RefusalCause::ForeignCluster),
    ];
    assert_eq!(refused, expected);
    server.pass(Duration::from_secs(1), &mut [&mut first]).await;
    server.until_metric("doldam_namenode_nodes_conflicting 2").await;
    server.until_metric("doldam_namenode_nodes_foreign 1").await;

    let server = server.restart().await;
    let stored = server.report().await.datanodes.into_iter().map(|it| it.node.unwrap().address);
    assert_eq!(stored.collect::<Vec<_>>(), ["h1:9000"], "a refusal stores nothing");
    server.stop().await;
}

#[tokio::test]
async fn an_address_resolves_to_the_datanode_that_currently_uses_it() {
    let server = Server::start().await;
    drop(FakeDatanode::join(&server, 1).await);
    server.until_state(1, NodeState::Suspect).await;
    let successor = FakeDatanode::join_as(&server, at(2, "h1:9000")).await;
    for name in ["h1:9000", "h1"] {
        for mode in [NodeMode::Maintenance, NodeMode::Draining, NodeMode::Unspecified] {
            let chosen = server.decide(name, mode).await.unwrap().node.unwrap();
            assert_eq!(chosen.node_id, successor.id);
        }
    }
    let replaced = server.report().await.replaced;
    assert_eq!(
        replaced.iter().map(|it| (it.node_id, it.replaced_by)).collect::<Vec<_>>(),
        [(1, 2)]
    );
    let refusal = server.forget("h1:9000", true).await.unwrap_err().to_string();
    assert!(refusal.contains("`doldam admin forget 1`"), "{refusal}");

    let server = server.restart().await;
    let refusal = server.decide("h1:9000", NodeMode::Draining).await.unwrap_err().to_string();
    assert!(refusal.contains("1 (h1:9000), 2 (h1:9000)"), "{refusal}");
    server.stop().await;
}

#[tokio::test]
async fn a_forgotten_datanode_stays_forgotten_and_its_blocks_are_still_repaired() {
    let server = Server::start().await;
    let mut first = FakeDatanode::join(&server, 1).await;
    let mut second = FakeDatanode::join(&server, 2).await;
    let block = server.file("/f", &mut [&mut first, &mut second]).await;
    let refusal = server.forget("2", true).await.unwrap_err().to_string();
    assert!(refusal.contains("still connected"), "{refusal}");
    drop(second);
    server.until_state(2, NodeState::Suspect).await;
    let refusal = server.forget("2", false).await.unwrap_err().to_string();
    assert!(refusal.contains("1 left"), "{refusal}");
    for name in ["2", "2", "h2:9000"] {
        assert_eq!(server.forget(name, true).await.unwrap().replicas, 1);
    }
    assert_eq!(server.report().await.datanodes.len(), 1);

    let server = server.restart().await;
    assert_eq!(server.report().await.datanodes.len(), 1);
    let mut first = FakeDatanode::join_with(&server, 1, &[block]).await;
    let _third = FakeDatanode::join(&server, 3).await;
    let order = first.next_order().await;
    assert!(matches!(&order, wire::order::Kind::Copy(copy) if copy.block_id == block), "{order:?}");

    assert_eq!(FakeDatanode::join_with(&server, 2, &[block]).await.id, 2);
    let server = server.restart().await;
    assert_eq!(server.report().await.datanodes.len(), 3, "it has rejoined durably");
    server.stop().await;
}

#[tokio::test]
async fn empty_datanodes_that_stay_offline_after_a_restart_do_not_pause_repair() {
    let server = Server::start().await;
    drop(server.join_all(4).await);
    let server = server.restart().await;
    server.clock.advance(Duration::from_secs(10));
    server.until_state(4, NodeState::Dead).await;
    // The control loop processes the datanodes' deaths before it answers this query.
    let repair = answer(server.admin().repair(wire::RepairRequest::default()).await).unwrap();
    assert!(!repair.paused, "{}", repair.alarm);
    server.stop().await;
}

#[tokio::test]
async fn an_administrator_can_end_a_repair_pause() {
    let server = Server::start().await;
    let mut nodes = server.join_all(4).await;
    let resume = async || {
        answer(server.admin().resume_repair(wire::ResumeRepairRequest {}).await).unwrap().missing
    };
    assert_eq!(resume().await, []);
    nodes.truncate(1);
    server.until("repair is paused", |report| report.repair_paused).await;
    assert_eq!(resume().await.iter().map(|node| node.node_id).collect::<Vec<_>>(), [2, 3, 4]);
    assert!(!server.report().await.repair_paused);
    server.stop().await;
}

#[tokio::test]
async fn a_write_right_after_a_restart_waits_for_the_known_datanodes() {
    let server = Server::start().await;
    drop(server.join_all(3).await);
    let dir = Arc::clone(&server.dir);
    server.stop().await;
    let server = Server::start_waiting(dir, Duration::from_hours(1)).await;
    let writing = in_time("the write gets its block", server.create("/f"));
    let (created, _nodes) = tokio::join!(writing, server.join_all(3));
    assert_eq!(created.first.unwrap().targets.len(), 3);
    server.stop().await;
}

#[tokio::test]
async fn fsck_finds_replicas_on_one_host_only_if_there_is_another() {
    let server = Server::start().await;
    let mut first = FakeDatanode::join_as(&server, at(1, "a:1")).await;
    let mut second = FakeDatanode::join_as(&server, at(2, "a:2")).await;
    let is_confirmed =
        |it: &wire::ReportResponse| it.datanodes.iter().all(|node| !node.unconfirmed);
    server.until("both are confirmed", is_confirmed).await;
    server.file("/f", &mut [&mut first, &mut second]).await;
    let findings = async || -> Vec<wire::FsckFile> {
        let path = "/".to_owned();
        let only_findings = true;
        let check_placement = true;
        let request =
            wire::FsckRequest { path, only_findings, check_placement, ..Default::default() };
        server.admin().fsck(request).await.unwrap().into_inner().try_collect().await.unwrap()
    };
    assert_eq!(findings().await, []);
    let _third = FakeDatanode::join_as(&server, at(3, "b:1")).await;
    let [file] = &findings().await[..] else { panic!("one finding") };
    assert_eq!((file.misreplicated, &*file.blocks[0].shared_domain), (1, "host a"));
    assert_eq!(server.fsck(true).await, [], "older clients get no healthy files as findings");
    server.stop().await;
}
