//! Loses, damages and rotates the keys of encrypted data directories.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::port::ReservedPort;
use doldam_integration_tests::cluster::process::Server;

use super::super::{assert_contains, wait_for_log};
use super::{assert_intact, filled, start};
use crate::readme::{code, document};

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Returns the contents of all files below `dir`.
fn files_below(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            files.extend(files_below(&path));
        } else {
            files.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    files
}

fn lose_machine_keys(cluster: &mut Cluster) {
    for index in 0..cluster.datanodes.len() {
        cluster.datanodes[index].server.kill();
        fs::remove_dir_all(cluster.machine_key(index).parent().unwrap()).unwrap();
    }
}

/// Starts the stopped datanodes with new join tokens, and then again without any.
async fn enroll_again(cluster: &mut Cluster) {
    for index in 0..cluster.datanodes.len() {
        let token = cluster.join_token("datanode");
        let server = &mut cluster.datanodes[index].server;
        server.command().env("DOLDAM_JOIN_TOKEN", token);
        server.restart();
    }
    assert_intact(cluster).await;
    for index in 0..cluster.datanodes.len() {
        let server = &mut cluster.datanodes[index].server;
        server.kill();
        server.command().env_remove("DOLDAM_JOIN_TOKEN");
        server.restart();
        wait_for_log(cluster, &cluster.datanodes[index].server, "datanode ready at").await;
    }
    assert_intact(cluster).await;
}

/// Stops the namenode cleanly, and deletes its directory. Returns that, and a copy of the cluster key.
fn lose_metadata(cluster: &mut Cluster) -> (PathBuf, PathBuf) {
    let (dir, key) = (cluster.namenodes[0].dir.clone(), cluster.folder().join("cluster.key"));
    assert!(cluster.namenode.stop());
    fs::copy(dir.join("security/cluster.key"), &key).unwrap();
    fs::remove_dir_all(&dir).unwrap();
    (dir, key)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_wrong_or_damaged_machine_key_is_named_and_changes_no_file() {
    let mut cluster = filled(1).await;
    let (path, dir) = (cluster.machine_key(0), cluster.datanodes[0].dir.clone());
    let right = fs::read(&path).unwrap();
    cluster.datanodes[0].server.kill();
    cluster.datanodes[0].server.command().env_remove("DOLDAM_JOIN_TOKEN");
    let before = files_below(&dir);
    let wrong = "ab".repeat(32);
    for (key, problem) in
        [(None, "is missing"), (Some(&*wrong), "is not the one"), (Some("12"), "is damaged")]
    {
        key.map_or_else(|| fs::remove_file(&path), |key| fs::write(&path, key)).unwrap();
        cluster.datanodes[0].server.restart();
        let log = wait_for_log(&cluster, &cluster.datanodes[0].server, "waiting for a key").await;
        assert_contains(&log, &format!("{} {problem}", path.display()));
        assert!(cluster.datanodes[0].server.stop());
        assert!(files_below(&dir) == before, "a key that {problem} has changed a file");
        assert_eq!(fs::read_to_string(&path).ok().as_deref(), key);
    }
    // The waiting datanode notices the right key, even as a Windows editor saves it.
    cluster.datanodes[0].server.restart();
    wait_for_log(&cluster, &cluster.datanodes[0].server, "waiting for a key").await;
    fs::write(&path, [b"\xef\xbb\xbf", right.trim_ascii(), b"\r\n"].concat()).unwrap();
    assert_intact(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_namenode_unlocks_datanodes_that_have_lost_their_machine_keys() {
    let mut cluster = filled(2).await;
    cluster.doldam_ok(&["admin", "security", "rotate", "cluster-key"]);
    lose_machine_keys(&mut cluster);
    enroll_again(&mut cluster).await;
    let servers = cluster.client().await.security_status().await.unwrap().servers;
    let datanodes = servers.iter().filter(|server| server.node_id.is_some());
    assert_eq!(datanodes.filter(|server| !server.revoked).count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewed_token_does_not_readmit_a_revoked_datanode_that_has_lost_its_key() {
    let mut cluster = filled(1).await;
    lose_machine_keys(&mut cluster);
    revoke_and_expect_refusal(&mut cluster).await;
    assert!(!cluster.machine_key(0).exists());
}

/// Revokes the stopped datanode, and starts it with a watched join token.
async fn revoke_and_expect_refusal(cluster: &mut Cluster) {
    cluster.doldam_ok(&["admin", "security", "revoke", &cluster.datanodes[0].address]);
    let token = cluster.folder().join("token");
    fs::write(&token, cluster.join_token("datanode")).unwrap();
    let command = cluster.datanodes[0].server.command().env_remove("DOLDAM_JOIN_TOKEN");
    command.args(["--wait-for-join-token", "--join-token-file", text(&token)]);
    cluster.datanodes[0].server.restart();
    wait_for_log(cluster, &cluster.datanodes[0].server, "its datanode 1 was revoked").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_datanode_writes_a_deleted_machine_key_again() {
    let mut cluster = filled(1).await;
    let saved = fs::read(cluster.machine_key(0)).unwrap();
    fs::remove_file(cluster.machine_key(0)).unwrap();
    let written = cluster.until("the key is back", async || fs::read(cluster.machine_key(0)).ok());
    assert_eq!(written.await, saved, "a saved copy would no longer unlock the disks");
    let server = &mut cluster.datanodes[0].server;
    server.kill();
    server.command().env_remove("DOLDAM_JOIN_TOKEN");
    server.restart();
    assert_intact(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_backup_makes_up_for_all_machine_keys_and_the_cluster_key() {
    let mut cluster = filled(1).await;
    let old = cluster.folder().join("old.backup");
    cluster.doldam_ok(&["admin", "backup", text(&old)]);
    cluster.doldam_ok(&["mkdir", "/later"]);
    let (dir, _) = lose_metadata(&mut cluster);
    lose_machine_keys(&mut cluster);
    let restore =
        ["admin", "restore", "--from", text(&cluster.datanodes[0].dir), "--dir", text(&dir)];
    let refused = String::from_utf8(cluster.doldam(&restore).stderr).unwrap();
    assert_contains(&refused, "is encrypted, and no key was given");
    cluster.doldam_ok(&[&restore[..], &["--recovery-key", text(&old)]].concat());
    cluster.namenode.command().arg("--reset-security");
    cluster.namenode.restart();
    cluster.log_in_as_admin().await;
    enroll_again(&mut cluster).await;
    cluster.doldam_ok(&["stat", "/later"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_datanode_returns_to_metadata_from_before_it_lost_its_machine_key() {
    enroll_again(&mut restored_to_before_a_key_loss().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewed_token_does_not_readmit_a_revoked_datanode_whose_key_a_restore_has_lost() {
    revoke_and_expect_refusal(&mut restored_to_before_a_key_loss().await).await;
}

/// Returns a cluster whose stopped datanode has a newer private key than the metadata knows.
async fn restored_to_before_a_key_loss() -> Cluster {
    let mut cluster = filled(1).await;
    let old = cluster.folder().join("old.backup");
    cluster.doldam_ok(&["admin", "backup", text(&old)]);
    lose_machine_keys(&mut cluster);
    enroll_again(&mut cluster).await;
    let (dir, key) = lose_metadata(&mut cluster);
    cluster.datanodes[0].server.kill();
    cluster.doldam_ok(&[
        "admin",
        "restore",
        text(&old),
        "--cluster-key",
        text(&key),
        "--dir",
        text(&dir),
    ]);
    cluster.namenode.restart();
    cluster.client().await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn the_metadata_is_restored_from_encrypted_datanodes() {
    let mut cluster = filled(1).await;
    let (dir, key) = lose_metadata(&mut cluster);
    let datanode = &cluster.datanodes[0];
    let shelved = files_below(&datanode.dir.join("backups")).into_keys();
    let newest = shelved.filter(|path| path.extension().unwrap() == "backup").max().unwrap();
    let machine_key = cluster.machine_key(0);
    for source in [
        &["--from", text(&datanode.dir), "--disk-key-file", text(&machine_key)][..],
        &[text(&newest), "--cluster-key", text(&key)],
        &["--from", &datanode.address, "--cluster-key", text(&key)],
    ] {
        _ = fs::remove_dir_all(&dir);
        cluster.doldam_ok(&[&["admin", "restore", "--dir", text(&dir)], source].concat());
        cluster.doldam_ok(&["admin", "verify", text(&dir)]);
    }
    cluster.namenode.restart();
    assert_intact(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_key_makes_up_for_all_system_disks() {
    let mut cluster = filled(2).await;
    let (dir, key) = lose_metadata(&mut cluster);
    lose_machine_keys(&mut cluster);
    // This one needs neither a namenode nor a join token.
    let server = &mut cluster.datanodes[0].server;
    server.command().env_remove("DOLDAM_JOIN_TOKEN").arg("--recovery-key").arg(&key);
    server.restart();
    wait_for_log(&cluster, &cluster.datanodes[0].server, "datanode ready at").await;
    cluster.datanodes[0].server.kill();
    let from = text(cluster.folder());
    cluster.doldam_ok(&[
        "admin",
        "restore",
        "--from",
        from,
        "--cluster-key",
        text(&key),
        "--dir",
        text(&dir),
    ]);
    cluster.namenode.restart();
    cluster.client().await;
    enroll_again(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn either_copy_of_the_key_file_suffices_and_is_repaired() {
    let mut cluster = filled(1).await;
    let [first, second] = ["KEY", "KEY.copy"].map(|name| cluster.datanodes[0].dir.join(name));
    let intact = fs::read(&first).unwrap();
    for (path, left) in [(&first, None), (&second, Some("damaged")), (&first, Some(""))] {
        cluster.datanodes[0].server.kill();
        left.map_or_else(|| fs::remove_file(path), |left| fs::write(path, left)).unwrap();
        cluster.datanodes[0].server.restart();
        wait_for_log(&cluster, &cluster.datanodes[0].server, "repaired a KEY file").await;
        assert_eq!(fs::read(path).unwrap(), intact);
    }
    assert_intact(&cluster).await;

    cluster.datanodes[0].server.kill();
    fs::write(first, "damaged").and(fs::write(second, "damaged")).unwrap();
    let before = files_below(&cluster.datanodes[0].dir);
    cluster.datanodes[0].server.restart();
    assert_ne!(cluster.datanodes[0].server.wait_for_exit().await, 0);
    assert_contains(&cluster.datanodes[0].server.log_since_start(), "KEY and KEY.copy are damaged");
    assert!(files_below(&cluster.datanodes[0].dir) == before, "a file has changed");
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_rotation_only_the_new_machine_key_unlocks() {
    let mut cluster = filled(1).await;
    let path = cluster.machine_key(0);
    let old = fs::read_to_string(&path).unwrap();
    cluster.doldam_ok(&["admin", "security", "rotate", "disk-key"]);
    cluster.datanodes[0].server.kill();
    let keys = fs::read_to_string(&path).unwrap();
    fs::write(&path, &old).unwrap();
    cluster.datanodes[0].server.command().env_remove("DOLDAM_JOIN_TOKEN");
    cluster.datanodes[0].server.restart();
    wait_for_log(&cluster, &cluster.datanodes[0].server, "is not the one").await;
    fs::write(&path, keys.strip_suffix(&old).unwrap()).unwrap();
    assert_intact(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Vault; `.ci/full long` runs it"]
async fn a_datanode_starts_with_vault_and_keeps_serving_without_it() {
    let (folder, port) = (tempfile::tempdir().unwrap(), ReservedPort::take());
    let address = format!("127.0.0.1:{}", port.number());
    let [script] = &code(&document("docs/encryption.md"), "shell")[..] else { panic!("no script") };
    let variables = format!("\nexport VAULT_ADDR=http://{address} VAULT_TOKEN=public\n");
    let program = folder.path().join("wrap");
    fs::write(&program, script.replacen('\n', &variables, 1)).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o700)).unwrap();
    let mut command = Command::new("vault");
    command.args(["server", "-dev", "-dev-no-store-token", "-dev-root-token-id=public"]);
    command.arg(format!("-dev-listen-address={address}"));
    let mut vault = Server::start("vault", command, &folder.path().join("log"));

    let layout = Layout::new(0)
        .secure()
        .datanode_settings(&format!("disk_key_command = '{}'", text(&program)));
    let mut cluster = start(layout, 1).await;
    wait_for_log(&cluster, &vault, "Root Token").await;
    let prepare =
        format!("{variables}vault secrets enable transit\nvault write -f transit/keys/doldam");
    assert!(Command::new("sh").args(["-ec", &prepare]).status().unwrap().success());
    cluster.add_datanode("/r1");
    cluster.wait_until_live(1).await;
    let client = cluster.client().await;
    client.write("/before", "before").await.unwrap();
    cluster.doldam_ok(&["admin", "security", "rotate", "disk-key"]);
    cluster.datanodes[0].server.kill();
    cluster.datanodes[0].server.restart();
    wait_for_log(&cluster, &cluster.datanodes[0].server, "datanode ready at").await;

    vault.kill();
    cluster.wait_until_live(1).await;
    client.write("/after", "after").await.unwrap();
    assert_eq!(client.read("/before").await.unwrap(), &b"before"[..]);
    assert_contains(&cluster.doldam_ok(&["admin", "disk", "ls"]), "encrypted");
    cluster.datanodes[0].server.kill();
    cluster.datanodes[0].server.restart();
    wait_for_log(&cluster, &cluster.datanodes[0].server, "wrap unwrap` failed").await;
}
