//! Follows the manual to encrypt a cluster that is in use.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use doldam_client::security::Encryption;
use doldam_client::{Client, DiskEncryption, DiskState};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_namenode::backup::recovery_keys;
use doldam_proto::security::ServerRole;
use doldam_runtime::Seams;
use doldam_runtime::disk::RealDisk;
use doldam_runtime::security::{Enrollment, Identity, ServerDescription};
use tokio::task::JoinSet;

use super::super::{assert_contains, launch, wait_for_log};
use super::start;
use crate::readme::{code, document};

const DATANODES: usize = 3;

fn content(number: u64) -> Vec<u8> {
    bytes(number, if number.is_multiple_of(4) { 200_000 } else { 2000 })
}

/// Writes and reads files until `is_done`, and returns the number of the last one. Every request must succeed.
async fn work(client: Client, is_done: &AtomicBool) -> u64 {
    let mut number = 0;
    loop {
        client.write(format!("/{}", number % 40), content(number)).await.unwrap();
        let earlier = number.saturating_sub(17);
        assert!(client.read(format!("/{}", earlier % 40)).await.unwrap() == content(earlier));
        if number >= 40 && is_done.load(Ordering::Relaxed) {
            return number;
        }
        number += 1;
    }
}

/// Runs a `block` of the manual for datanode `index`.
fn follow(cluster: &Cluster, block: &str, index: usize) {
    let node = &cluster.datanodes[index];
    let spare = node.dir.with_extension("spare");
    std::fs::create_dir_all(&spare).unwrap();
    for line in block.lines() {
        let line = line
            .replace("10.0.0.1:8030", &node.address)
            .replace("/disk1/doldam", node.dir.to_str().unwrap());
        let line = line.replace("/disk1/spare", spare.to_str().unwrap());
        cluster.doldam_ok(&line.split(' ').skip(1).collect::<Vec<_>>());
    }
}

fn has_recovery_key(cluster: &Cluster) -> bool {
    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("backup");
    cluster.doldam_ok(&["admin", "backup", backup.to_str().unwrap()]);
    !recovery_keys(&RealDisk, &backup).unwrap().0.is_empty()
}

async fn restart(cluster: &mut Cluster, index: usize) {
    assert!(cluster.datanodes[index].server.stop());
    cluster.datanodes[index].server.restart();
    wait_for_log(cluster, &cluster.datanodes[index].server, "datanode ready at").await;
    cluster.wait_until_live(cluster.datanodes.len()).await;
}

/// Returns the manual's commands that add a spare, require encryption, and convert a directory.
fn steps() -> [String; 3] {
    let manual = document("docs/encryption.md");
    let blocks =
        code(manual.split("\n## ").find(|it| it.starts_with("Encrypting an")).unwrap(), "sh");
    std::array::from_fn(|index| blocks[index].clone())
}

async fn convert(cluster: &mut Cluster) {
    let [add, require, drain] = &steps();
    let refused = cluster.doldam(&["admin", "security", "require-encryption"]);
    assert_contains(
        &String::from_utf8_lossy(&refused.stderr),
        "it has reported no encrypted data directory",
    );
    for index in 0..DATANODES {
        let key = cluster.machine_key(index);
        cluster.datanodes[index].server.command().arg("--disk-key-file").arg(key);
        restart(cluster, index).await;
        follow(cluster, add, index);
    }
    follow(cluster, require, 0);
    assert!(!has_recovery_key(cluster), "a backup on a plain disk would reveal the recovery key");
    for index in 0..DATANODES {
        assert_eq!(
            cluster.client().await.security_status().await.unwrap().encryption,
            Encryption::Required
        );
        follow(cluster, drain, index);
    }
    // The private keys have been on the disks in plaintext.
    for index in 0..DATANODES {
        let address = cluster.datanodes[index].address.clone();
        cluster.doldam_ok(&["admin", "maintenance", "--for", "10m", "--wait", &address]);
        let token = cluster.join_token("datanode");
        let server = &mut cluster.datanodes[index].server;
        assert!(server.stop());
        server.command().env("DOLDAM_JOIN_TOKEN", token);
        cluster.doldam_ok(&["admin", "security", "revoke", &address]);
        cluster.datanodes[index].server.restart();
        wait_for_log(cluster, &cluster.datanodes[index].server, "enrolled with the join token")
            .await;
        cluster.wait_until_live(DATANODES).await;
        cluster.doldam_ok(&["admin", "recommission", &address]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn a_cluster_is_converted_under_load_without_a_failed_request() {
    static IS_DONE: AtomicBool = AtomicBool::new(false);
    let mut cluster = start(Layout::new(DATANODES).secure().tolerating_stalls(), 2).await;
    let client = cluster.client().await;
    client.write("/old", content(1000)).await.unwrap();
    let mut working = JoinSet::new();
    working.spawn(work(client.clone(), &IS_DONE));
    convert(&mut cluster).await;
    IS_DONE.store(true, Ordering::Relaxed);
    let last = working.join_all().await[0];

    let is_complete = async || {
        (client.security_status().await.ok()?.encryption == Encryption::Complete).then_some(())
    };
    cluster.until("no plain directory remains", is_complete).await;
    assert!(has_recovery_key(&cluster));
    let disks = client.cluster_status().await.unwrap().disks;
    let serving: Vec<_> = disks.iter().filter(|disk| disk.state == DiskState::InService).collect();
    assert!(
        serving.len() == DATANODES
            && serving.iter().all(|it| it.encryption == DiskEncryption::Encrypted)
    );
    assert!(!cluster.datanodes[0].dir.with_extension("spare").join("KEY").exists());
    cluster.wait_until_healed("/").await;
    assert!(client.read("/old").await.unwrap() == content(1000));
    for number in last - 39..=last {
        assert!(client.read(format!("/{}", number % 40)).await.unwrap() == content(number));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_with_an_open_pack_is_converted() {
    let mut cluster = start(Layout::new(1).secure(), 1).await;
    let key = cluster.machine_key(0);
    cluster.datanodes[0].server.command().arg("--disk-key-file").arg(key);
    restart(&mut cluster, 0).await;
    let client = cluster.client().await;
    client.write("/small", "small").await.unwrap();
    for step in steps() {
        follow(&cluster, &step, 0);
    }
    assert!(cluster.datanodes[0].dir.join("KEY").exists());
    assert_eq!(client.read("/small").await.unwrap(), &b"small"[..]);
}

#[tokio::test(flavor = "multi_thread")]
async fn encryption_is_not_required_or_reported_while_a_plain_datanode_may_have_replicas() {
    let mut cluster = start(Layout::new(1).secure(), 1).await;
    cluster.client().await.write("/plain", "plain").await.unwrap();
    cluster.datanodes[0].server.kill();
    cluster.namenode.kill();
    cluster.namenode.restart();
    let client = cluster.client().await;
    assert!(!cluster.doldam(&["admin", "security", "require-encryption"]).status.success());

    // The plain directory is left out, and then returns.
    let (new, key) = (cluster.folder().join("new"), cluster.machine_key(0));
    let (new, key) = (new.to_str().unwrap(), key.to_str().unwrap());
    cluster.datanodes[0].server.command().args(["--disk-key-file", key]);
    cluster.datanodes[0].server.restart();
    std::fs::create_dir(new).unwrap();
    cluster.doldam_ok(&["datanode", "--prepare-dir", new]);
    let add =
        async || cluster.doldam(&["admin", "disk", "add", "1", new]).status.success().then_some(());
    cluster.until("the directory is added", add).await;
    let require = async || {
        cluster.doldam(&["admin", "security", "require-encryption"]).status.success().then_some(())
    };
    cluster.until("encryption is required", require).await;
    let advice = String::from_utf8(cluster.doldam(&["doctor"]).stdout).unwrap();
    assert!(
        advice.contains("encryption is incomplete") && !advice.contains("nearly full"),
        "{advice}"
    );
    cluster.datanodes[0].server.kill();
    let arguments =
        ["datanode", "--dir", new, "--listen", "127.0.0.1:0", "--namenode", cluster.address()];
    let arguments = [&arguments[..], &["--disk-key-file", key]].concat();
    let alone = launch(&cluster, "alone", &arguments, None);
    let has_stage =
        async |stage| (client.security_status().await.ok()?.encryption == stage).then_some(());
    cluster.until("encryption is complete", || has_stage(Encryption::Complete)).await;
    drop(alone);
    cluster.datanodes[0].server.restart();
    cluster.until("the plain replica counts", || has_stage(Encryption::Required)).await;

    // A namenode that has not heard of that replica still knows.
    wait_for_log(&cluster, &cluster.namenode, "is_complete=false").await;
    cluster.datanodes[0].server.kill();
    cluster.namenode.kill();
    cluster.namenode.restart();
    let status = cluster.client().await.security_status().await.unwrap();
    assert_eq!(status.encryption, Encryption::Required);
    assert_contains(&refusal_of_an_old_datanode(&cluster).await, "which its release lacks");
}

/// Enrolls a datanode that reports no disk keys, like that of release 0.1.2, and returns why it gets no block keys.
async fn refusal_of_an_old_datanode(cluster: &Cluster) -> String {
    let seams = Seams::system();
    let identity = Arc::new(Identity::open(seams.disk, &[cluster.folder().to_owned()]).unwrap());
    let description = ServerDescription {
        role: ServerRole::Datanode,
        address: "old:8030".to_owned(),
        node_uuid: vec![7_u8; 16].into(),
        host_names: Vec::new(),
    };
    let mut old =
        Enrollment::new(identity, seams.net, description, &[cluster.address().to_owned()]);
    let token = cluster.join_token("datanode").parse().unwrap();
    Box::pin(old.refresh(Some(&token))).await.unwrap();
    Box::pin(old.refresh(None)).await.unwrap_err().to_string()
}
