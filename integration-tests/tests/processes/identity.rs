//! Tests datanode identity with real processes: cloned datanodes, replaced disks, retired datanodes, and a namenode on
//! the wrong disk.

use std::fs;
use std::process::Command;

use doldam_client::NodeState;
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::process::Server;

/// Uploads a file to `path` whose content is that path.
fn put(cluster: &Cluster, path: &str, replication: &str) {
    let file = cluster.folder().join("upload");
    fs::write(&file, path).unwrap();
    cluster.doldam_ok(&["put", "--replication", replication, file.to_str().unwrap(), path]);
}

/// Waits until `doldam doctor` prints `finding`, and returns its exit code and output.
async fn doctor(cluster: &Cluster, finding: &str) -> (Option<i32>, String) {
    let look = || async {
        let output = cluster.doldam(&["doctor"]);
        let printed = String::from_utf8(output.stdout).unwrap();
        printed.contains(finding).then_some((output.status.code(), printed))
    };
    cluster.until(finding, look).await
}

async fn until_logged(cluster: &Cluster, server: &Server, text: &str) {
    cluster.until(text, || async { server.log().contains(text).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_is_refused_even_while_the_original_restarts() {
    let mut cluster = Cluster::start(1).await;
    cluster.datanodes[0].server.freeze();
    let mut copy = Command::new("cp");
    copy.arg("-a").arg(&cluster.datanodes[0].dir).arg(cluster.folder().join("datanode-1"));
    assert!(copy.status().unwrap().success());
    cluster.datanodes[0].server.thaw();
    cluster.wait_until_live(1).await;
    cluster.add_datanode("/r1");

    let (code, printed) = doctor(&cluster, "same identity as datanode 1").await;
    assert_eq!(code, Some(1), "{printed}");
    until_logged(&cluster, &cluster.datanodes[1].server, "same identity as datanode 1").await;
    put(&cluster, "/after-cloning", "1");

    cluster.datanodes[0].server.kill();
    cluster.wait_until_live(0).await;
    cluster.datanodes[0].server.restart();
    cluster.wait_until_live(1).await;
    let report = cluster.report().await.unwrap();
    assert_eq!(report.datanodes[0].node.address, cluster.datanodes[0].address);
    assert_eq!(cluster.doldam_ok(&["cat", "/after-cloning"]), "/after-cloning");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_disk_rejoins_and_the_former_datanode_can_be_forgotten() {
    let mut cluster = Cluster::start(2).await;
    let address = cluster.datanodes[0].address.clone();
    let former = cluster.report().await.unwrap().datanodes;
    let former = former.iter().find(|it| it.node.address == address).unwrap().node.id.to_string();
    cluster.datanodes[0].server.kill();
    fs::remove_dir_all(&cluster.datanodes[0].dir).unwrap();
    cluster.datanodes[0].server.restart();

    let (_, printed) = doctor(&cluster, &format!("datanode {former} (by datanode 3")).await;
    assert!(
        printed.contains("doldam admin forget") && !printed.contains("dead datanodes:"),
        "{printed}"
    );
    cluster.wait_until_live(2).await;
    assert!(cluster.doldam_ok(&["admin", "report"]).contains("replaced by 3"));
    let drained = cluster.doldam_ok(&["admin", "decommission", &address]);
    assert!(drained.starts_with("datanode 3 "), "{drained}");
    let drained = cluster.doldam_ok(&["admin", "decommission", &former]);
    assert!(!drained.contains("may be stopped"), "{drained}");

    let refused = cluster.doldam(&["admin", "forget", &address]);
    let errors = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(2), "{errors}");
    assert!(errors.contains(&format!("`doldam admin forget {former}`")), "{errors}");
    assert!(cluster.doldam_ok(&["admin", "forget", &former]).ends_with(": forgotten\n"));
    assert_eq!(cluster.report().await.unwrap().datanodes.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn resume_repair_re_replicates_without_the_missing_datanodes() {
    let mut cluster = Cluster::start(4).await;
    put(&cluster, "/file", "4");
    cluster.wait_until_healed("/file").await;
    cluster.datanodes[1..].iter_mut().for_each(|node| node.server.kill());
    let spare = cluster.add_datanode("/r1");
    let is_paused = || async {
        let report = cluster.report().await?;
        let count = |state| report.datanodes.iter().filter(|it| it.node.state == state).count();
        (report.repair_paused && count(NodeState::Dead) == 3 && count(NodeState::Live) == 2)
            .then_some(())
    };
    cluster.until("repair is paused", is_paused).await;
    doctor(&cluster, "doldam admin resume-repair").await;
    let resumed = cluster.doldam_ok(&["admin", "resume-repair"]);
    assert!(resumed.starts_with("repair resumed without "), "{resumed}");
    let is_copied = || async {
        let replicas = cluster.fsck("/file").await?.remove(0).blocks.remove(0).replicas;
        replicas.iter().any(|it| it.address == cluster.datanodes[spare].address).then_some(())
    };
    cluster.until("the spare datanode has a replica", is_copied).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn datanodes_outlast_a_namenode_on_an_empty_directory() {
    let mut cluster = Cluster::start_as(Layout::new(3).settings("rejoin_wait = \"1m\"")).await;
    put(&cluster, "/before", "3");
    let (dir, aside) = (cluster.folder().join("namenode"), cluster.folder().join("unmounted"));
    cluster.namenode.kill();
    fs::rename(&dir, &aside).unwrap();
    cluster.namenode.restart();

    let (code, printed) = doctor(&cluster, "empty or wrong directory").await;
    assert_eq!(code, Some(1), "{printed}");
    until_logged(&cluster, &cluster.namenode, "belongs to another cluster").await;
    for node in &cluster.datanodes {
        until_logged(&cluster, &node.server, "keep the data directories unchanged").await;
    }

    cluster.namenode.kill();
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(&aside, &dir).unwrap();
    cluster.namenode.restart();
    cluster.until("the namenode responds", || cluster.report()).await;
    // By now the datanodes have reached their maximum reconnect backoff, so this write must wait until they reconnect.
    put(&cluster, "/after", "3");
    let written = cluster.fsck("/after").await.unwrap().remove(0);
    assert_eq!(written.blocks[0].replicas.len(), 3);
    assert_eq!(cluster.doldam_ok(&["cat", "/before"]), "/before");
}

#[tokio::test(flavor = "multi_thread")]
async fn fsck_reports_blocks_on_one_host_once_there_is_a_second() {
    // Throttle re-replication, so that most blocks are still on one host when `fsck` runs.
    let mut cluster =
        Cluster::start_as(Layout::new(2).settings("repair_bytes_per_sec = \"1B\"")).await;
    for file in 0..5 {
        put(&cluster, &format!("/{file}-{}", "long-name".repeat(20)), "2");
    }
    cluster.wait_until_fsck("/", 0).await;
    let namenode = cluster.address().to_owned();
    let mut other_host = |listen: &str| listen.replace("127.0.0.1", "localhost");
    cluster.add_datanode_with("/r1", &namenode, Some(&mut other_host));
    let is_reported = || async {
        let output = cluster.doldam(&["fsck"]);
        let printed = String::from_utf8(output.stdout).unwrap();
        printed.contains(": mis-replicated (").then_some((output.status.code(), printed))
    };
    let (code, printed) = cluster.until("fsck finds mis-replicated blocks", is_reported).await;
    assert_eq!(code, Some(1), "{printed}");
    assert!(printed.contains("all replicas on host 127.0.0.1; "), "{printed}");
}
