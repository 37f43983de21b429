//! Tests replacing a disk while its datanode serves the only replicas, and the messages about a failed one.

use doldam_client::{DiskState, NodeState};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::layout::Layout;

fn refusal(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = cluster.doldam(arguments);
    assert!(!output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_disk_of_a_secured_datanode_is_replaced_across_a_failover_and_a_crash() {
    let mut cluster =
        Cluster::start_as(Layout::new(1).namenodes(3).secure().settings("default_replication = 1"))
            .await;
    let (client, node) = (cluster.client().await, cluster.datanodes[0].address.clone());
    let [old, new] = [cluster.datanodes[0].dir.clone(), cluster.folder().join("new")]
        .map(|it| it.display().to_string());
    client.mkdir("/d", false).await.unwrap();
    client.write("/d/packed", "small").await.unwrap();
    client.write("/d/large", bytes(1, 300_000)).await.unwrap();
    client.create_snapshot("/d", "s").await.unwrap();
    client.delete("/d/large", false).await.unwrap();
    let mut writer = client.create("/open log").open().await.unwrap();
    writer.write_chunk(b"flushed").await.unwrap();
    writer.flush().await.unwrap();

    assert!(
        refusal(&cluster, &["admin", "disk", "drain", &node, &old])
            .contains("no other data directory")
    );
    assert!(refusal(&cluster, &["admin", "disk", "add", &node, &new]).contains("--prepare-dir"));
    std::fs::create_dir(&new).unwrap();
    cluster.doldam_ok(&["datanode", "--prepare-dir", &new]);
    cluster.doldam_ok(&["admin", "disk", "add", &node, &new]);
    cluster.doldam_ok(&["admin", "disk", "drain", &node, &old]);
    let is_named = || async {
        cluster
            .doldam_ok(&["admin", "disk", "ls"])
            .contains("recover-lease '/open log'")
            .then_some(())
    };
    cluster.until("the open file is named", is_named).await;
    assert!(
        refusal(&cluster, &["admin", "disk", "drain", "-w", "--wait-max", "1ms", &node, &old])
            .contains("/open log")
    );

    cluster.doldam_ok(&["admin", "handover"]);
    cluster.datanodes[0].server.kill();
    cluster.datanodes[0].server.restart();
    cluster.doldam_ok(&["admin", "recover-lease", "/open log"]);
    assert!(
        cluster
            .doldam_ok(&["admin", "disk", "drain", "-w", "--wait-max", "60s", &node, &old])
            .contains("may be removed")
    );
    writer.close().await.unwrap_err();

    // The new disk alone has the replicas, the certificate and the group's addresses.
    std::fs::remove_dir_all(&old).unwrap();
    assert_eq!(client.read("/d/packed").await.unwrap(), "small");
    cluster.datanodes[0].server.kill();
    std::fs::rename(&new, &old).unwrap();
    cluster.doldam_ok(&["admin", "security", "revoke-join-tokens"]);
    cluster.datanodes[0].server.restart();
    let is_back = || async {
        let disks = client.cluster_status().await.ok()?.disks;
        disks.into_iter().find(|disk| disk.path == old && disk.state == DiskState::InService)
    };
    cluster.until("the datanode is back", is_back).await;
    assert_eq!(client.read("/d/packed").await.unwrap(), "small");
    assert_eq!(client.read("/open log").await.unwrap(), "flushed");
    assert!(client.read("/d/.snapshot/s/large").await.unwrap() == bytes(1, 300_000));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_disk_and_a_dead_datanode_are_not_called_full() {
    let layout = Layout::new(1).settings("default_replication = 1");
    let mut cluster =
        Cluster::start_as(layout.datanode_settings("disk_check_interval = \"1s\"")).await;
    let source = cluster.folder().join("source");
    std::fs::write(&source, "text").unwrap();
    let assert_blames = |cluster: &Cluster, cause: &str| {
        let error = refusal(cluster, &["--timeout", "3s", "put", source.to_str().unwrap(), "/f"]);
        assert!(error.contains(cause) && !error.contains("full"), "{error}");
        let printed = error + &String::from_utf8(cluster.doldam(&["doctor"]).stdout).unwrap();
        for advice in ["delete files", "free space on", "is free"] {
            assert!(!printed.contains(advice), "{printed}");
        }
    };

    std::fs::rename(&cluster.datanodes[0].dir, cluster.folder().join("unmounted")).unwrap();
    let has_failed = || async { cluster.report().await?.datanodes[0].failed_volumes.pop() };
    cluster.until("the directory has failed", has_failed).await;
    assert_blames(&cluster, "disk failure");

    cluster.datanodes[0].server.kill();
    let is_dead = || async {
        (cluster.report().await?.datanodes[0].node.state == NodeState::Dead).then_some(())
    };
    cluster.until("the datanode is dead", is_dead).await;
    assert_blames(&cluster, "dead");
}
