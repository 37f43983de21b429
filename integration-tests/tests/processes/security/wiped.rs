//! Tests that a secured group stops its wiped first member, and that the same notice stops no namenode that is in use.

use std::fs;

use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_proto::wire::GroupHistory;
use prost::Message;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::{assert_contains, start};

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_first_member_does_not_become_a_second_cluster() {
    let mut cluster = Cluster::start_as(Layout::new(0).namenodes(3).secure()).await;
    let dir = cluster.namenodes[0].dir.clone();
    let saved = cluster.folder().join("saved.credentials");
    fs::copy(dir.join("admin.credentials"), &saved).unwrap();
    cluster.log_in(saved).await;
    cluster.doldam_ok(&["mkdir", "/kept"]);
    cluster.namenode.kill();

    for option in [Some("--secure"), None] {
        fs::remove_dir_all(&dir).unwrap();
        let mut command = cluster.namenode_command(0);
        command.args(option);
        cluster.namenode.restart_as(command);
        assert_ne!(cluster.namenode.wait_for_exit().await, 0);
        assert_contains(&cluster.namenode.log_since_start(), "new, empty cluster");
    }
    cluster.wait_for_leader(&[1, 2]).await;
    cluster.doldam_ok(&["stat", "/kept"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_notice_does_not_stop_a_secured_namenode_that_is_in_use() {
    let uses: [&[&str]; 3] = [
        &["mkdir", "/data"],
        &["admin", "user", "create", "ann"],
        &["admin", "join-token", "--role", "datanode"],
    ];
    for arguments in uses {
        let mut cluster = start(0, "").await;
        cluster.doldam_ok(arguments);
        let history = GroupHistory {
            cluster_id: vec![1; 16].into(),
            group_id: vec![2; 16].into(),
            addresses: vec!["127.0.0.1:1".to_owned(), cluster.address().to_owned()],
            ..GroupHistory::default()
        };
        let message = history.encode_to_vec();
        let notice = [b"\x01DLG", &(message.len() as u16).to_le_bytes()[..], &message].concat();
        TcpStream::connect(cluster.address()).await.unwrap().write_all(&notice).await.unwrap();
        let is_logged =
            || async { cluster.namenode.log().contains("an unauthenticated peer").then_some(()) };
        cluster.until("the notice is logged", is_logged).await;
        cluster.doldam_ok(&["ls", "/"]);
        assert_eq!(cluster.namenode.ended(), None);
    }
}
