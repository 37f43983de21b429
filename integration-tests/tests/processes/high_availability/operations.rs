//! Tests planned work on a healthy group: handover, rolling restart, replacing a member, and the web UI.

use std::fs;

use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::layout::STABLE_LEADER;
use serde_json::Value;

use super::{
    ALL, Writers, assert_contains, expect_exit, hand_over, http, layout, members, others, records,
    wait_for_metric,
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn handovers_and_a_rolling_restart_fail_no_operation() {
    let mut cluster = Cluster::start_as(layout(3).settings(STABLE_LEADER)).await;
    let (before, writers) = (members(&cluster), Writers::start(&cluster).await);
    let [handover] = &records(&cluster, &["admin", "handover"])[..] else { panic!("one record") };
    assert_ne!(handover["from"], handover["to"]);
    writers.assert_progress(&cluster).await;

    // Make member 1 the leader, so that the rolling restart stops both a follower (member 0) and a leader.
    hand_over(&cluster, 1).await;
    let leader = cluster.namenodes[1].address.as_str();
    assert_eq!(records(&cluster, &["admin", "handover", leader])[0]["to"], leader);
    for member in ALL {
        cluster.server(member).terminate();
        assert_eq!(cluster.server(member).wait_for_exit().await, 0);
        writers.assert_progress(&cluster).await;
        cluster.server(member).restart();
        let probe =
            ["admin", "health", "--synced", cluster.namenodes[member].http.as_deref().unwrap()];
        let is_synced = || async { cluster.doldam(&probe).status.success().then_some(()) };
        cluster.until("the member is synced", is_synced).await;
    }
    cluster.wait_for_group(&ALL).await;
    assert_eq!(members(&cluster), before, "a restart changed the membership");
    writers.finish(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn every_member_is_replaced_under_load() {
    let mut cluster = Cluster::start_as(layout(3)).await;
    let (before, writers) = (members(&cluster), Writers::start(&cluster).await);
    let address = |cluster: &Cluster, member: usize| cluster.namenodes[member].address.clone();

    // A member loses its disk, is removed, and rejoins at the same address.
    cluster.server(2).kill();
    fs::remove_dir_all(&cluster.namenodes[2].dir).unwrap();
    cluster.doldam_ok(&["admin", "remove-member", &address(&cluster, 2)]);
    cluster.restart_joining(2);
    cluster.wait_for_group(&ALL).await;
    writers.assert_progress(&cluster).await;

    // A running leader and a running follower are removed after their successors have joined.
    let (third, fourth) = (cluster.add_namenode(), cluster.add_namenode());
    cluster.wait_for_group(&[0, 1, 2, third, fourth]).await;
    for (removed, leader) in [(0, 0), (1, third)] {
        hand_over(&cluster, leader).await;
        cluster.doldam_ok(&["admin", "remove-member", &address(&cluster, removed)]);
        expect_exit(&mut cluster, removed, &["was removed from its group"]).await;
        writers.assert_progress(&cluster).await;
    }
    cluster.server(0).restart();
    expect_exit(&mut cluster, 0, &["was removed from its group"]).await;

    // Most original members are gone, so clients and datanodes now rely on namenode addresses that they discovered
    // themselves.
    cluster.wait_for_group(&[2, third, fourth]).await;
    let after = members(&cluster);
    assert!(after.values().all(|id| before.values().all(|old| old != id)), "{before:?} {after:?}");
    cluster.server(2).kill();
    writers.finish(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_web_ui_and_the_http_api_work_on_followers() {
    let cluster = Cluster::start_as(layout(1).settings("default_replication = 1")).await;
    // Choose the leader so that one follower is the original single namenode, and the other joined later.
    let leader = 1;
    hand_over(&cluster, leader).await;
    let [first, second] = others(leader);
    for (writer, reader) in [(first, second), (second, first)] {
        let send =
            async |member, line: &str, body| http(&cluster, member, line, body).await.unwrap();
        assert_eq!(send(writer, &format!("PUT /files/{writer}"), "text").await.0, 201);
        let read = send(reader, &format!("GET /files/{writer}"), "").await;
        assert_eq!(read, (200, "text".to_owned()));
        let (status, page) = send(writer, "GET /", "").await;
        assert!(status == 200 && page.contains("<html"), "{status}: {page:.200}");
        let (status, report) = send(writer, "GET /api/cluster", "").await;
        assert_eq!(status, 200, "{report}");
        assert_contains(&report, &ALL.map(|member| cluster.namenodes[member].address.as_str()));
    }

    // Retry the comparison, because on a busy machine the leader can change at any time.
    let roles_agree = || async {
        let leader = cluster.wait_for_group(&ALL).await;
        let listed = records(&cluster, &["admin", "members"]);
        for member in ALL {
            let role = if member == leader { "leader" } else { "follower" };
            let (status, health) = http(&cluster, member, "GET /health", "").await?;
            let health: Value = serde_json::from_str(&health).unwrap();
            let address = cluster.namenodes[member].address.as_str();
            let is_listed = listed.iter().any(|it| it["address"] == address && it["role"] == role);
            let names_leader = health["leader"] == cluster.namenodes[leader].address.as_str();
            (status == 200 && health["role"] == role && names_leader && is_listed).then_some(())?;
        }
        Some(())
    };
    cluster.until("the health checks and `admin members` report the roles", roles_agree).await;
    for member in ALL {
        wait_for_metric(&cluster, member, "voters", |voters| voters == 3).await;
        wait_for_metric(&cluster, member, "has_leader", |has_leader| has_leader == 1).await;
    }
}
