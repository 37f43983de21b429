//! Tests open files that are deleted while a snapshot contains them.

use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::fixture::Fixture;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::hadoop_client::CreateOptions;

use crate::hadoop::hadoop_client;

const NAMES: [&str; 2] = ["new", "appended"];
const FILE_BYTES: usize = 100_000;

/// Leaves two open files with one replica each in a snapshot. One is replaced, and the other is deleted, while all
/// datanodes are down.
async fn delete_open_files(cluster: &mut Cluster) {
    let hadoop = hadoop_client(cluster);
    let options = CreateOptions { overwrite: true, replication: 1, block_bytes: 1 << 20 };
    let content = bytes(1, FILE_BYTES);
    let mut writers = Vec::new();
    for name in NAMES {
        let path = format!("/logs/{name}");
        let mut writer = hadoop.create(&path, options).await.unwrap();
        writer.write(&content[..1000]).await.unwrap();
        if name == "appended" {
            writer.close().await.unwrap();
            writer = hadoop.append(&path).await.unwrap();
        }
        writer.write(&content[1000..]).await.unwrap();
        writer.flush(true).await.unwrap();
        writers.push(writer);
    }
    cluster.doldam_ok(&["snapshot", "create", "/logs", "monday"]);
    hadoop.create("/empty", options).await.unwrap().close().await.unwrap();
    cluster.datanodes.iter_mut().for_each(|node| node.server.kill());
    let client = cluster.client().await;
    client.delete("/logs/appended", false).await.unwrap();
    client.rename("/empty", "/logs/new", true).await.unwrap();
}

/// Decommissions and stops all datanodes after adding another, and reads the snapshot.
async fn assert_survives_decommissioning(cluster: &mut Cluster) {
    let old = cluster.datanodes.len();
    cluster.wait_until_live(old).await;
    let nodes = cluster.report().await.unwrap().datanodes;
    cluster.add_datanode("/r1");
    cluster.wait_until_live(old + 1).await;
    for node in nodes {
        cluster.doldam_ok(&["admin", "decommission", "--wait", &node.node.id.to_string()]);
        let index = cluster.index_of(&node.node.address);
        cluster.datanodes[index].server.kill();
    }
    assert_eq!(cluster.report().await.unwrap().blocks, NAMES.len() as u64);
    let client = cluster.client().await;
    for name in NAMES {
        let read = client.read(format!("/logs/.snapshot/monday/{name}")).await.unwrap();
        assert!(read == bytes(1, FILE_BYTES), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_open_file_is_reported_while_it_is_stuck_and_leaves_a_decommissioned_datanode() {
    let mut cluster = Cluster::start(1).await;
    delete_open_files(&mut cluster).await;
    let is_listed = || async {
        let repair = cluster.doldam_ok(&["admin", "repair"]);
        repair.contains("file /logs/.snapshot/monday/new: waiting for").then_some(())
    };
    cluster.until("the file is listed as stuck", is_listed).await;
    let saved = "/logs/.snapshot/monday/new";
    let refused = cluster.doldam(&["--timeout", "1s", "admin", "recover-lease", saved]);
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && error.contains("continues in the background"), "{error}");
    assert!(!error.contains("busy"), "{error}");
    cluster.datanodes[0].server.restart();
    assert_survives_decommissioning(&mut cluster).await;
}

/// In the fixture `forgotten-blocks`, the files have no lease.
#[tokio::test(flavor = "multi_thread")]
async fn deleted_open_files_of_all_releases_are_recovered() {
    for fixture in Fixture::all("deleted") {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::start_as(fixture.unpack(directory.path())).await;
        assert_survives_decommissioning(&mut cluster).await;
    }
}

/// Writes `fixtures/$FIXTURE/deleted.tar.gz`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes to the source tree"]
async fn write_the_deleted_fixture() {
    let Ok(release) = std::env::var("FIXTURE") else { return };
    let fixture = Fixture::new(&release, "deleted");
    assert!(!fixture.archive.exists(), "a fixture must never change");
    let layout = Layout::in_racks(&["/r1"]).with_default_settings();
    let mut cluster = Cluster::start_as(layout.settings("journal_segment_bytes = \"5MiB\"")).await;
    delete_open_files(&mut cluster).await;
    cluster.namenode.kill();
    fixture.pack(cluster.folder());
}
