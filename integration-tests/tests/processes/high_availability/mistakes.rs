//! Tests that operator mistakes cause a clear error, and change neither the data directory nor the group.

use std::fs;
use std::path::Path;
use std::process::Command;

use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::port::ReservedPort;
use doldam_integration_tests::cluster::process::{Server, binary, clean_environment};

use super::{
    ALL, Files, assert_error, digests, expect, expect_exit, layout, members, others, recover,
};

fn unused_address() -> (String, ReservedPort) {
    let port = ReservedPort::take();
    (format!("127.0.0.1:{}", port.number()), port)
}

/// Starts a namenode on `dir`. It must exit with an error that contains `words`, and leave `dir` unchanged.
async fn expect_refusal(cluster: &Cluster, dir: &Path, options: &[&str], words: &[&str]) {
    let mut command = Command::new(binary());
    clean_environment(&mut command).arg("--config").arg(cluster.folder().join("config.toml"));
    command.args(["namenode", "--dir"]).arg(dir).args(options);
    let before = digests(dir);
    let mut server = Server::start("mistake", command, &cluster.folder().join("mistake.log"));
    assert_error(server.wait_for_exit().await, &server.log_since_start(), words);
    assert_eq!(digests(dir), before, "{options:?} changed the directory");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_namenode_is_not_converted_by_a_join_that_fails() {
    let (cluster, mut other) = (Cluster::start(0).await, Cluster::start(0).await);
    let ((listen, _port), target) = (unused_address(), cluster.address());
    let joining = ["--listen", &listen, "--join", target];
    other.doldam_ok(&["mkdir", "/other"]);
    let foreign = other.client().await.cluster_id().to_string();
    assert!(other.namenode.stop());
    let words = ["already holds the namespace", &foreign, "empty directory"];
    expect_refusal(&cluster, &other.namenodes[0].dir, &joining, &words).await;
    other.namenode.restart();
    other.client().await.stat("/other").await.unwrap();

    // Build the directory of a namenode that was killed just after it began to join the other cluster.
    let dir = cluster.folder().join("unfinished");
    let lines = format!(
        "doldam namenode\nformat 3\ncluster {foreign}\ngroup {:032}\nmember {:016}\naddress {listen}\nstate joining\n",
        0, 7
    );
    let checksum = crc32c::crc32c(lines.as_bytes());
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("VERSION"), format!("{lines}checksum {checksum:08x}\n")).unwrap();
    let words = ["began to join cluster", &foreign, "correct --join"];
    expect_refusal(&cluster, &dir, &joining, &words).await;

    let (dir, itself) = (cluster.folder().join("empty"), ["--listen", &listen, "--join", &listen]);
    expect_refusal(&cluster, &dir, &itself, &["own address"]).await;
    expect(&cluster, &["admin", "remove-member", target], 2, &["only"]);
    expect(&cluster, &["admin", "handover"], 2, &["follower"]);
    let version = fs::read_to_string(cluster.namenodes[0].dir.join("VERSION")).unwrap();
    assert!(version.contains("format 2\n"), "{version}");
    cluster.doldam_ok(&["mkdir", "/still-serving"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_cannot_be_moved_wiped_or_recovered_by_mistake() {
    let mut cluster = Cluster::start_as(layout(1).settings("default_replication = 1")).await;
    let (client, mut files) = (cluster.client().await, Files::default());
    files.add(&client, "file", 2).await;
    let before = members(&cluster);
    let (dir, address) = (cluster.namenodes[2].dir.clone(), cluster.namenodes[2].address.clone());
    assert!(cluster.server(2).stop());

    let (elsewhere, _port) = unused_address();
    let words = ["cannot change its address", &address, &elsewhere];
    expect_refusal(&cluster, &dir, &["--listen", &elsewhere], &words).await;

    // Simulate starting the member while its disk is not mounted.
    let disk = cluster.folder().join("disk");
    fs::rename(&dir, &disk).unwrap();
    let joining = ["--listen", &address, "--join", &cluster.namenodes[0].address];
    let help = "help: check that the member's disk is mounted";
    let words = [help, &format!("doldam admin remove-member {address}")];
    expect_refusal(&cluster, &dir, &joining, &words).await;
    cluster.restart_alone(2);
    expect_exit(&mut cluster, 2, &["new, empty cluster", "doldam admin remove-member"]).await;
    fs::remove_dir_all(&dir).unwrap();

    // Run `namenode recover` on a copy of the member's directory, although the group still has a quorum.
    super::copy_directory(&disk, &dir);
    assert_eq!(recover(&dir).0, Some(0));
    cluster.wait_for_leader(&[0, 1]).await;
    // Start the recovered copy twice. It must refuse to run both times, because the group still has a quorum.
    for _ in 0..2 {
        cluster.restart_alone(2);
        expect_exit(&mut cluster, 2, &["still has a quorum"]).await;
    }
    fs::remove_dir_all(&dir).unwrap();

    fs::rename(&disk, &dir).unwrap();
    cluster.server(2).restart();
    cluster.wait_for_group(&ALL).await;
    assert_eq!(members(&cluster), before);
    files.verify_on(&cluster, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_that_leaves_no_quorum_is_refused() {
    let mut cluster = Cluster::start_as(layout(0)).await;
    let (before, leader) = (members(&cluster), cluster.wait_for_group(&ALL).await);
    let [down, live] = others(leader);
    cluster.server(down).kill();
    let [leader, down, live] =
        [leader, down, live].map(|it| cluster.namenodes[it].address.as_str());
    let (unknown, _port) = unused_address();
    for member in [live, leader] {
        expect(&cluster, &["admin", "remove-member", member], 2, &["no quorum would remain", down]);
    }
    expect(&cluster, &["admin", "handover", down], 2, &["cannot lead"]);
    for command in ["remove-member", "handover"] {
        expect(&cluster, &["admin", command, &unknown], 2, &[&unknown, "member"]);
        expect(&cluster, &["--user", "ann", "admin", command, down], 5, &["superuser"]);
    }
    assert_eq!(members(&cluster), before);

    expect(&cluster, &["admin", "remove-member", down], 0, &["2 voters remain"]);
    expect(&cluster, &["admin", "remove-member", live], 0, &["1 voter remains"]);
    expect(&cluster, &["admin", "remove-member", leader], 2, &["only voter"]);
    assert_eq!(members(&cluster).keys().collect::<Vec<_>>(), [leader]);
    cluster.doldam_ok(&["mkdir", "/still-serving"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits 30 s for a timeout; `.ci/full long` runs it"]
async fn joining_a_stopped_cluster_fails_and_formats_nothing() {
    let mut cluster = Cluster::start_as(Layout::new(0)).await;
    assert!(cluster.namenode.stop());
    let ((listen, _port), target) = (unused_address(), cluster.address());
    let (dir, options) = (cluster.folder().join("empty"), ["--listen", &listen, "--join", target]);
    expect_refusal(&cluster, &dir, &options, &["cannot join the cluster", target]).await;
}
