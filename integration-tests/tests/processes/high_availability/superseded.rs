//! Tests that a namenode on an empty or old directory never becomes a second cluster beside its group.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::{Cluster, DEADLINE};
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use super::{ALL, Files, copy_directory, expect, expect_exit, layout, members, recover};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const INQUIRY_FIRST_BYTE: u8 = 2;
const OLD_COPY: &[&str] = &["is an old copy", "remove-member", "--join"];

/// Returns a group that has grown from a lone namenode, a copy of that namenode's directory, and the file in that copy.
async fn grown(layout: Layout) -> (Cluster, PathBuf, Files) {
    let mut cluster = Cluster::start_as(layout.settings("default_replication = 1")).await;
    let (image, mut old) = (cluster.folder().join("image"), Files::default());
    old.add(&cluster.client().await, "old", 1).await;
    expect(&cluster, &["admin", "backup", &format!("{}.backup", image.display())], 0, &["saved"]);
    assert!(cluster.namenode.stop());
    copy_directory(&cluster.namenodes[0].dir, &image);
    cluster.namenode.restart();
    cluster.add_namenode();
    cluster.add_namenode();
    cluster.wait_for_group(&ALL).await;
    Files::default().add(&cluster.client().await, "new", 1).await;
    (cluster, image, old)
}

/// Kills the first namenode, and replaces its directory.
fn put_back(cluster: &mut Cluster, image: &std::path::Path) {
    cluster.namenode.kill();
    fs::remove_dir_all(&cluster.namenodes[0].dir).unwrap();
    copy_directory(image, &cluster.namenodes[0].dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_members_of_a_secured_group_stop_an_old_image_permanently() {
    let (mut cluster, image, _) = grown(Layout::new(1).secure()).await;
    cluster.datanodes[0].server.kill();
    put_back(&mut cluster, &image);
    cluster.restart_alone(0);
    expect_exit(&mut cluster, 0, OLD_COPY).await;
    cluster.client().await.stat("/new-0").await.unwrap();
    cluster.server(1).kill();
    cluster.server(2).kill();
    cluster.restart_alone(0);
    expect_exit(&mut cluster, 0, OLD_COPY).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_datanode_stops_an_old_image_until_the_administrator_recovers_it() {
    let (mut cluster, image, old) = grown(Layout::new(1)).await;
    cluster.server(1).kill();
    cluster.server(2).kill();
    cluster.datanodes[0].server.kill();
    put_back(&mut cluster, &image);
    cluster.restart_alone(0);
    cluster.datanodes[0].server.restart();
    expect_exit(&mut cluster, 0, OLD_COPY).await;

    let (code, printed) = recover(&cluster.namenodes[0].dir);
    assert_eq!(code, Some(0), "{printed}");
    for _ in 0..2 {
        cluster.restart_alone(0);
        cluster.wait_until_live(1).await;
        old.verify(&cluster.client().await).await;
        assert!(cluster.namenode.stop());
    }
    cluster.restart_alone(0);
    cluster.server(1).restart();
    expect_exit(&mut cluster, 1, &["replaced by a recovery or a restore"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_from_before_the_group_replaces_it_only_once_its_members_are_stopped() {
    let (mut cluster, image, old) = grown(Layout::new(1)).await;
    let (backup, dir) = (format!("{}.backup", image.display()), cluster.namenodes[0].dir.clone());
    cluster.namenode.kill();
    fs::remove_dir_all(&dir).unwrap();
    expect(
        &cluster,
        &["admin", "restore", &backup, "--dir", dir.to_str().unwrap()],
        0,
        &["restored"],
    );
    cluster.wait_for_leader(&[1, 2]).await;
    cluster.restart_alone(0);
    expect_exit(&mut cluster, 0, &["is still running", "stop all of its members"]).await;
    cluster.server(1).kill();
    cluster.server(2).kill();
    cluster.restart_alone(0);
    cluster.wait_until_live(1).await;
    old.verify(&cluster.client().await).await;
}

/// Starts a stopped namenode with the addresses of all.
fn restart_listed(cluster: &mut Cluster, member: usize) {
    let mut command = cluster.namenode_command(member);
    command.args(["--join", cluster.address()]);
    cluster.server(member).restart_as(command);
}

async fn wait_for_log(cluster: &mut Cluster, member: usize, text: &str) {
    let server = cluster.server(member);
    let logged = async {
        while !server.log_since_start().contains(text) {
            sleep(POLL_INTERVAL).await;
        }
    };
    let is_logged = timeout(DEADLINE, logged).await.is_ok();
    assert!(is_logged, "{text:?} is not in:\n{}", server.log_since_start());
}

/// Closes all connections to `address`, until `count` of them were inquiries of a listed namenode.
async fn drop_inquiries(address: &str, mut count: usize) {
    let listener = TcpListener::bind(address).await.unwrap();
    while count > 0 {
        let (mut stream, _) = listener.accept().await.unwrap();
        count -= usize::from(stream.read_u8().await.is_ok_and(|first| first == INQUIRY_FIRST_BYTE));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn listed_namenodes_that_lost_all_disks_wait_for_a_backup_and_then_for_a_datanode() {
    let (mut cluster, image, old) = grown(Layout::new(1)).await;
    for member in ALL {
        cluster.server(member).kill();
        fs::remove_dir_all(&cluster.namenodes[member].dir).unwrap();
    }
    restart_listed(&mut cluster, 1);
    restart_listed(&mut cluster, 2);
    wait_for_log(&mut cluster, 1, "datanodes still hold").await;
    restart_listed(&mut cluster, 0);
    wait_for_log(&mut cluster, 0, "restore a backup").await;
    let dir = cluster.namenodes[0].dir.clone();
    assert!(!dir.join("VERSION").exists());

    // The backup does not know the datanode's group, so the datanode would refuse a group that formed without it.
    cluster.namenode.kill();
    cluster.datanodes[0].server.kill();
    let backup = format!("{}.backup", image.display());
    cluster.doldam_ok(&["admin", "restore", &backup, "--dir", dir.to_str().unwrap()]);
    restart_listed(&mut cluster, 0);
    wait_for_log(&mut cluster, 1, "after a datanode has returned").await;
    cluster.datanodes[0].server.restart();
    cluster.wait_for_group(&ALL).await;
    cluster.wait_until_live(1).await;
    old.verify(&cluster.client().await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn listed_namenodes_with_different_clusters_wait_until_only_one_cluster_remains() {
    let mut cluster = Cluster::start_as(layout(0)).await;
    for member in ALL {
        cluster.server(member).kill();
        fs::remove_dir_all(&cluster.namenodes[member].dir).unwrap();
    }
    assert!(cluster.namenode_command(0).arg("--format").output().unwrap().status.success());
    restart_listed(&mut cluster, 0);
    wait_for_log(&mut cluster, 0, "namenode ready").await;
    cluster.restart_alone(1);
    wait_for_log(&mut cluster, 0, "names a second cluster").await;

    // An unresponsive rival still counts. The second inquiry shows that the first has been evaluated.
    cluster.server(1).kill();
    timeout(DEADLINE, drop_inquiries(&cluster.namenodes[1].address, 2)).await.unwrap();
    let http = cluster.namenodes[0].http.as_deref().unwrap();
    expect(&cluster, &["--json", "admin", "health", "--synced", http], 1, &["another cluster"]);
    cluster.restart_alone(1);
    wait_for_log(&mut cluster, 1, "namenode ready").await;

    // The first finds a rival without a list, and the second finds one that is waiting.
    for member in [0, 1] {
        cluster.server(member).kill();
        restart_listed(&mut cluster, member);
        wait_for_log(&mut cluster, member, "waiting for its cluster").await;
    }
    assert!(!cluster.namenode.log_since_start().contains("namenode ready"));
    cluster.namenode.kill();
    fs::remove_dir_all(&cluster.namenodes[0].dir).unwrap();
    restart_listed(&mut cluster, 0);
    restart_listed(&mut cluster, 2);
    cluster.wait_for_group(&ALL).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_cluster_that_has_accepted_changes_stops_and_keeps_them() {
    let mut cluster = Cluster::start_as(layout(0)).await;
    for member in ALL {
        cluster.server(member).kill();
    }
    fs::remove_dir_all(&cluster.namenodes[0].dir).unwrap();
    // A namenode that formats itself accepts no change without a datanode.
    assert!(cluster.namenode_command(0).arg("--format").output().unwrap().status.success());
    cluster.restart_alone(0);
    cluster.client().await.mkdir("/accepted", false).await.unwrap();
    cluster.server(1).restart();
    expect_exit(&mut cluster, 0, &["cluster of its own", "disk is mounted", "--join"]).await;
    cluster.server(1).kill();
    assert_eq!(recover(&cluster.namenodes[0].dir).0, Some(0));
    cluster.restart_alone(0);
    cluster.client().await.stat("/accepted").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_in_which_the_founder_was_the_only_voter_is_rebuilt() {
    let mut cluster = Cluster::start(0).await;
    let image = cluster.folder().join("image");
    cluster.add_namenode();
    let has_learner =
        || async { cluster.namenodes[1].view().await.filter(|it| it.members.len() == 2) };
    cluster.until("the second namenode is a learner", has_learner).await;
    assert!(cluster.namenode.stop());
    copy_directory(&cluster.namenodes[0].dir, &image);
    cluster.namenode.restart();
    cluster.add_namenode();
    cluster.wait_for_group(&ALL).await;
    cluster.client().await.mkdir("/new", false).await.unwrap();
    let before = members(&cluster);
    put_back(&mut cluster, &image);
    cluster.wait_for_leader(&[1, 2]).await;
    cluster.restart_alone(0);
    cluster.client().await.stat("/new").await.unwrap();
    cluster.wait_for_group(&ALL).await;
    assert_ne!(members(&cluster), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_refuses_an_old_image_that_the_group_cannot_reach_and_doctor_reports_it() {
    let (cluster, image, _) = grown(Layout::new(1)).await;
    let copy = Cluster::start_as(Layout::new(0).namenode_dir(image)).await;
    let other = Cluster::start(0).await;
    let both = format!("{},{}", copy.address(), cluster.address());
    expect(&cluster, &["--namenode", &both, "test", "-e", "/new-0"], 0, &[]);
    let words = ["different copies of one cluster", copy.address()];
    expect(&cluster, &["--namenode", &both, "doctor"], 1, &words);
    let both = format!("{},{}", cluster.address(), other.address());
    expect(&cluster, &["--namenode", &both, "doctor"], 1, &["different clusters", other.address()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_corrects_a_flipped_bit_in_its_identity_and_rebuilds_itself_after_worse_damage() {
    let mut cluster = Cluster::start_as(layout(0)).await;
    let (before, path) = (members(&cluster), cluster.namenodes[0].dir.join("VERSION"));
    let good = fs::read_to_string(&path).unwrap();
    cluster.namenode.kill();
    fs::write(&path, good.replace("format 3", "format 2")).unwrap();
    cluster.namenode.restart();
    cluster.wait_for_group(&ALL).await;
    assert_eq!((fs::read_to_string(&path).unwrap(), members(&cluster)), (good, before.clone()));
    cluster.namenode.kill();
    fs::write(&path, [0; 100]).unwrap();
    cluster.namenode.restart();
    cluster.wait_for_group(&ALL).await;
    assert_ne!(members(&cluster), before);
}
