//! Tests that reports show a group's faults, also right after a change of leader.

use doldam_client::{MemberHealth, NodeState};
use doldam_integration_tests::cluster::network::{Host, Network};
use doldam_integration_tests::cluster::port::ReservedPort;
use doldam_integration_tests::cluster::process::{Server, binary, clean_environment};
use doldam_integration_tests::cluster::{Cluster, sandbox};

use super::{
    ALL, Files, copy_directory, expect, hand_over, layout, others, records, wait_for_metric,
};

/// Waits until the leader reports `member` with `health`, and a tolerance of `tolerated` failures.
async fn wait_for_health(cluster: &Cluster, member: usize, health: MemberHealth, tolerated: u32) {
    let (client, address) = (cluster.client().await, &cluster.namenodes[member].address);
    let is_reported = || async {
        let group = client.members().await.ok()?;
        let is_named = group.members.iter().any(|it| it.address == *address && it.health == health);
        (is_named && group.failures_tolerated == tolerated).then_some(())
    };
    cluster.until(&format!("namenode {member} is {health}"), is_reported).await;
}

#[test]
fn a_link_that_is_broken_between_two_followers_is_reported_everywhere() {
    sandbox::run(sandbox::NETWORK, || async {
        let cluster = Cluster::start_as(layout(1).network(Network::with_namenodes(3, 1))).await;
        hand_over(&cluster, 0).await;
        wait_for_health(&cluster, 2, MemberHealth::Healthy, 1).await;
        let network = cluster.network.as_ref().unwrap();
        network.cut(Host::namenode(1), Host::namenode(2));
        wait_for_health(&cluster, 2, MemberHealth::LinkBroken, 0).await;
        let problem = format!("receives nothing from {}", cluster.namenodes[1].address);
        expect(&cluster, &["admin", "members"], 0, &[&problem, "tolerates no further failure"]);
        expect(&cluster, &["doctor"], 1, &[&problem, "tolerates no further failure"]);
        assert_eq!(records(&cluster, &["admin", "members"])[0]["failures_tolerated"], 0);
        wait_for_metric(&cluster, 0, "failures_tolerated", |count| count == 0).await;
        network.heal();
        wait_for_metric(&cluster, 0, "failures_tolerated", |count| count == 1).await;
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_runs_twice_is_reported() {
    let mut cluster = Cluster::start_as(layout(0)).await;
    let [member, _] = others(cluster.wait_for_group(&ALL).await);
    let (copy, port) = (cluster.folder().join("copy"), ReservedPort::take());
    assert!(cluster.server(member).stop());
    copy_directory(&cluster.namenodes[member].dir, &copy);
    cluster.server(member).restart();
    let mut command = std::process::Command::new(binary());
    clean_environment(&mut command).args(["namenode", "--dir"]).arg(copy);
    command.args(["--listen", &format!("127.0.0.1:{}", port.number())]);
    command.args(["--advertise", &cluster.namenodes[member].address]);
    let mut clone = Server::start("clone", command, &cluster.folder().join("clone.log"));
    wait_for_health(&cluster, member, MemberHealth::Duplicate, 0).await;
    // The clone alone sends, but nothing reaches it.
    cluster.server(member).kill();
    wait_for_health(&cluster, member, MemberHealth::LinkBroken, 0).await;
    clone.kill();
    cluster.server(member).restart();
    wait_for_health(&cluster, member, MemberHealth::Healthy, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_keeps_reporting_dead_datanodes_and_missing_blocks() {
    let mut cluster = Cluster::start_as(layout(1).settings("default_replication = 1")).await;
    let client = cluster.client().await;
    Files::default().add(&client, "file", 1).await;
    cluster.datanodes[0].server.kill();
    let is_dead = || async {
        let status = client.cluster_status().await.ok()?;
        let is_dead = status.report.datanodes[0].node.state == NodeState::Dead;
        (is_dead && status.report.missing == 1 && !status.incomplete).then_some(())
    };
    cluster.until("the block is missing", is_dead).await;
    // The followers learn of it with the leader's next status, which the leader sends several times between two
    // updates of its metrics.
    let leader = cluster.wait_for_group(&ALL).await;
    client.mkdir("/tick", false).await.unwrap();
    wait_for_metric(&cluster, leader, "directories", |count| count == 2).await;
    client.mkdir("/tock", false).await.unwrap();
    wait_for_metric(&cluster, leader, "directories", |count| count == 3).await;
    for member in others(leader) {
        hand_over(&cluster, member).await;
        let report = client.report().await.unwrap();
        assert_eq!((report.datanodes[0].node.state, report.missing), (NodeState::Dead, 1));
    }
    cluster.datanodes[0].server.restart();
    let is_complete = || async {
        client.cluster_status().await.ok().filter(|it| !it.incomplete && it.report.missing == 0)
    };
    cluster.until("the block is back", is_complete).await;
}
