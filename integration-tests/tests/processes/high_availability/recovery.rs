//! Tests that a cluster that has lost its quorum can be recovered from one surviving member or from a backup, and that
//! the old members are then fenced.

use std::fs;

use doldam_integration_tests::cluster::Cluster;

use super::{
    ALL, Files, assert_contains, digests, expect, expect_exit, layout, members, others, recover,
};

const RETIRED: &[&str] = &["replaced by a recovery or a restore", "--join"];

/// Checks that the old group is fenced. The other old members are started while the recovered namenode is down, so that
/// they elect a leader. Datanodes must refuse that leader, and the old members must exit once the recovered namenode is
/// back.
async fn shut_out_old_quorum(cluster: &mut Cluster, survivor: usize) {
    cluster.server(survivor).kill();
    for member in others(survivor) {
        cluster.server(member).restart();
    }
    for datanode in &cluster.datanodes {
        let is_refused = || async { datanode.server.log().contains(RETIRED[0]).then_some(()) };
        cluster.until("the datanode cannot register with the old group", is_refused).await;
    }
    cluster.server(survivor).restart();
    for member in others(survivor) {
        expect_exit(cluster, member, RETIRED).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_survivor_is_recovered_and_grows_into_a_new_group() {
    let mut cluster = Cluster::start_as(layout(3)).await;
    let (client, mut files) = (cluster.client().await, Files::default());
    let (survivor, dir) = (2, cluster.namenodes[2].dir.clone());
    files.add(&client, "before", 5).await;
    cluster.wait_for_group(&ALL).await;
    let (code, printed) = recover(&dir);
    assert_eq!(code, Some(2), "{printed}");
    assert_contains(&printed, &["in use"]);

    for member in ALL {
        cluster.server(member).kill();
    }
    expect(&cluster, &["admin", "verify", dir.to_str().unwrap()], 0, &["verified"]);
    let (code, printed) = recover(&dir);
    assert_eq!(code, Some(0), "{printed}");
    assert_contains(&printed, &[&cluster.namenodes[0].address, &cluster.namenodes[1].address]);
    let recovered = digests(&dir);
    let (code, printed) = recover(&dir);
    assert_eq!(code, Some(2), "{printed}");
    assert_eq!(digests(&dir), recovered, "a second recovery changed the directory");

    // The datanodes and the client were never restarted, and must work with the recovered namenode.
    cluster.restart_alone(survivor);
    cluster.wait_until_live(3).await;
    files.add(&client, "alone", 2).await;
    files.verify(&client).await;
    shut_out_old_quorum(&mut cluster, survivor).await;
    let group = [survivor, cluster.add_namenode(), cluster.add_namenode()];
    cluster.wait_for_group(&group).await;
    let regrown = members(&cluster);

    cluster.server(0).restart();
    expect_exit(&mut cluster, 0, RETIRED).await;
    assert_eq!(members(&cluster), regrown);
    files.add(&client, "regrown", 2).await;
    cluster.server(survivor).kill();
    files.verify(&client).await;
    cluster.wait_until_healed("/").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_online_backup_of_a_group_restores_as_a_lone_namenode() {
    let mut cluster = Cluster::start_as(layout(3)).await;
    let (client, mut files) = (cluster.client().await, Files::default());
    let (backup, dir) = (cluster.folder().join("backup"), cluster.namenodes[1].dir.clone());
    let (backup, dir) = (backup.to_str().unwrap(), dir.to_str().unwrap());
    files.add(&client, "saved", 5).await;
    // Move the leadership, so that the backup command tries a follower's address first.
    super::hand_over(&cluster, 2).await;
    expect(&cluster, &["admin", "backup", backup], 0, &["saved"]);
    expect(&cluster, &["admin", "verify", backup], 0, &["verified"]);
    client.write("/after-the-backup", "text").await.unwrap();

    for member in ALL {
        cluster.server(member).kill();
    }
    fs::remove_dir_all(dir).unwrap();
    expect(&cluster, &["admin", "restore", backup, "--dir", dir], 0, &["restored"]);
    cluster.restart_alone(1);
    cluster.wait_until_live(3).await;
    cluster.server(0).restart();
    expect_exit(&mut cluster, 0, RETIRED).await;

    let client = cluster.client().await;
    assert_eq!(client.members().await.unwrap().group_id, None);
    files.add(&client, "new", 1).await;
    files.verify(&client).await;
    let kept = || async { cluster.report().await.filter(|report| report.unknown_replicas > 0) };
    cluster.until("the replicas of the newer file are kept and reported", kept).await;
}
