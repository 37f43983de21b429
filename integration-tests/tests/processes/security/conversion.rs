//! Tests securing a running cluster, rotating its keys and failing over, all without any failed operation.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use doldam_client::{Client, ClientError, Permissions, WriteOptions};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::fixture::Fixture;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::process::Server;
use doldam_runtime::tasks::spawn_detached;
use tokio::io::AsyncWriteExt;
use tokio::task::JoinHandle;

use super::assert_contains;
use crate::compatibility::data::{Expectations, verify};

/// One client that writes, reads and deletes files of several blocks.
struct Load {
    done: Arc<AtomicU64>,
    is_stopping: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl Load {
    async fn start(cluster: &Cluster, name: &'static str) -> Self {
        let (client, directory) = (cluster.client().await, format!("/{name}"));
        client.mkdir(&directory, true).await.unwrap();
        client.set_permissions(&directory, Permissions::new(0o777).unwrap()).await.unwrap();
        let (done, is_stopping) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (count, stop) = (Arc::clone(&done), Arc::clone(&is_stopping));
        let task = spawn_detached("load", async move {
            while !stop.load(Ordering::Relaxed) {
                round(&client, &directory, count.load(Ordering::Relaxed)).await;
                count.fetch_add(1, Ordering::Relaxed);
            }
        });
        let load = Self { done, is_stopping, task };
        load.assert_progress(cluster).await;
        load
    }

    async fn assert_progress(&self, cluster: &Cluster) {
        let goal = self.done.load(Ordering::Relaxed) + 3;
        let check = || async {
            assert!(!self.task.is_finished(), "an operation failed");
            (self.done.load(Ordering::Relaxed) >= goal).then_some(())
        };
        cluster.until("the load makes progress", check).await;
    }

    async fn finish(self, cluster: &Cluster) {
        self.assert_progress(cluster).await;
        self.is_stopping.store(true, Ordering::Relaxed);
        self.task.await.unwrap();
    }
}

async fn round(client: &Client, directory: &str, number: u64) {
    let (path, contents) = (format!("{directory}/{number}"), bytes(number, 150_000));
    let options = WriteOptions { block_bytes: Some(1 << 16), ..WriteOptions::default() };
    let mut writer = client.create(&path).options(options).open().await.unwrap();
    writer.write_all(&contents).await.unwrap();
    writer.close().await.unwrap();
    assert!(client.read(&path).await.unwrap() == contents);
    if let Some(earlier) = number.checked_sub(5) {
        let path = format!("{directory}/{earlier}");
        assert!(client.read(&path).await.unwrap() == bytes(earlier, 150_000));
        client.delete(&path, false).await.unwrap();
    }
}

fn restart_with(server: &mut Server, variable: &str, value: &str) {
    assert!(server.stop());
    server.command().env(variable, value);
    server.restart();
}

/// Finishes securing the cluster: enrolls the datanodes, moves the workload to a client with credentials, and then
/// disables unauthenticated access.
async fn enroll_and_require(cluster: &mut Cluster, plain: Load) -> Load {
    let refused = cluster.doldam(&["admin", "security", "require"]);
    assert_contains(&String::from_utf8_lossy(&refused.stderr), &cluster.datanodes[0].address);
    let token = cluster.join_token("datanode");
    for index in 0..cluster.datanodes.len() {
        restart_with(&mut cluster.datanodes[index].server, "DOLDAM_JOIN_TOKEN", &token);
        super::wait_for_log(cluster, &cluster.datanodes[index].server, "registered").await;
        cluster.wait_until_live(cluster.datanodes.len()).await;
        plain.assert_progress(cluster).await;
    }
    assert_contains(
        &cluster.doldam_ok(&["admin", "security", "status"]),
        &doldam_runtime::user::system_user(),
    );
    let secured = Load::start(cluster, "secured").await;
    plain.finish(cluster).await;
    cluster.doldam_ok(&["admin", "security", "require"]);
    let refusal = Client::connect(cluster.address()).await.err();
    assert!(matches!(refusal, Some(ClientError::Unauthenticated { .. })), "{refusal:?}");
    secured
}

async fn rotate_and_fail_over(cluster: &mut Cluster, load: Load) {
    for change in ["rotate block-key", "rotate cluster-key", "rotate ca", "retire-ca"] {
        let arguments: Vec<&str> =
            ["admin", "security"].into_iter().chain(change.split(' ')).collect();
        cluster.doldam_ok(&arguments);
        load.assert_progress(cluster).await;
    }
    let leader = cluster.wait_for_group(&[0, 1, 2]).await;
    cluster.server(leader).kill();
    cluster.wait_for_leader(&[(leader + 1) % 3, (leader + 2) % 3]).await;
    load.assert_progress(cluster).await;
    // Adding a datanode shows that the new leader has the keys to issue certificates and credentials.
    cluster.add_datanode("/r2");
    cluster.server(leader).restart();
    cluster.wait_for_group(&[0, 1, 2]).await;
    cluster.wait_until_live(4).await;
    load.finish(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn the_first_release_is_converted_under_load_rotates_its_keys_and_fails_over() {
    let (fixture, directory) = (Fixture::new("c489dad", "clean"), tempfile::tempdir().unwrap());
    let mut cluster = Cluster::start_as(fixture.unpack(directory.path())).await;
    let plain = Load::start(&cluster, "plain").await;
    restart_with(&mut cluster.namenode, "DOLDAM_NAMENODE_SECURE", "permissive");
    cluster.log_in_as_admin().await;
    cluster.wait_until_live(3).await;
    let load = enroll_and_require(&mut cluster, plain).await;
    cluster.add_namenode();
    cluster.add_namenode();
    cluster.wait_for_group(&[0, 1, 2]).await;
    rotate_and_fail_over(&mut cluster, load).await;
    let mut checks = Expectations::of(&fixture).always;
    // Skip the checks that use `--user`, because a secured cluster does not accept a claimed user name.
    checks.retain(|check| !check.command.starts_with("--user"));
    // The conversion gives the shared directories to the administrator.
    for record in checks.iter_mut().flat_map(|check| &mut check.records) {
        if record["path"] == "/.trash" && record["owner"] == "ann" {
            record["owner"] = "admin".into();
        }
    }
    verify(&cluster, &checks).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn a_group_is_converted_one_member_at_a_time() {
    let mut cluster = Cluster::start_as(Layout::new(3).namenodes(3)).await;
    let plain = Load::start(&cluster, "plain").await;
    restart_with(&mut cluster.namenode, "DOLDAM_NAMENODE_SECURE", "permissive");
    cluster.wait_for_group(&[0, 1, 2]).await;
    let (client, first) = (cluster.client().await, cluster.namenodes[0].address.clone());
    let has_led = || async { client.handover(Some(&first)).await.ok() };
    cluster.until("the first namenode leads", has_led).await;
    cluster.log_in_as_admin().await;
    let (token, credentials) = (cluster.join_token("namenode"), cluster.credentials.take());
    for index in [1, 2] {
        restart_with(cluster.server(index), "DOLDAM_JOIN_TOKEN", &token);
        cluster.wait_for_group(&[0, 1, 2]).await;
        plain.assert_progress(&cluster).await;
    }
    cluster.credentials = credentials;
    cluster.wait_until_live(3).await;
    let load = enroll_and_require(&mut cluster, plain).await;
    rotate_and_fail_over(&mut cluster, load).await;
}
