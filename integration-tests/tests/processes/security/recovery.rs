//! Tests lost keys, backups, and the on-disk format of a secured cluster.

use std::fs;
use std::time::Duration;

use doldam_client::{Client, Credentials};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::fixture::Fixture;
use doldam_integration_tests::cluster::layout::Layout;

use super::hadoop_tokens::client_with;
use super::{add_user, assert_contains, start};

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_administrator_key_is_replaced_from_the_namenodes_directory() {
    let mut cluster = start(1, "").await;
    cluster.doldam_ok(&["admin", "key", "revoke", "admin", "--all"]);
    assert!(!cluster.doldam(&["ls", "/"]).status.success());
    cluster.credentials = None;
    let file = cluster.folder().join("new.credentials");
    let recover = |dir: &std::path::Path| {
        let paths = [dir, &file].map(|path| path.to_str().unwrap());
        cluster
            .doldam(&["namenode", "recover-admin", "--dir", paths[0], "--output", paths[1]])
            .status
    };
    assert!(!recover(&cluster.datanodes[0].dir).success(), "a datanode made itself administrator");
    assert!(recover(&cluster.namenodes[0].dir).success());
    cluster.log_in(file).await;
    assert!(cluster.client().await.who_am_i().await.unwrap().superuser);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_restores_with_the_cluster_key_and_without_it() {
    let mut cluster = start(1, "").await;
    let ((ann, client), contents) = (add_user(&cluster, "ann").await, bytes(1, 200_000));
    client.write("/ann/file", &contents).await.unwrap();
    let (dir, backup) = (cluster.namenodes[0].dir.clone(), cluster.folder().join("backup"));
    cluster.doldam_ok(&["admin", "backup", backup.to_str().unwrap()]);
    let key_file = dir.join("security/cluster.key");
    let saved = cluster.folder().join("saved.credentials");
    let key = fs::read(&key_file).unwrap();
    fs::copy(dir.join("admin.credentials"), &saved).unwrap();
    cluster.log_in(saved).await;
    let restore = async |cluster: &mut Cluster| {
        cluster.namenode.kill();
        fs::remove_dir_all(&dir).unwrap();
        cluster.doldam_ok(&[
            "admin",
            "restore",
            backup.to_str().unwrap(),
            "--dir",
            dir.to_str().unwrap(),
        ]);
        // Even without `--secure`, the restored namenode must not start unsecured.
        cluster.restart_alone(0);
        assert_ne!(cluster.namenode.wait_for_exit().await, 0);
        assert_contains(&cluster.namenode.log_since_start(), "cluster key is not in");
    };

    restore(&mut cluster).await;
    fs::create_dir_all(key_file.parent().unwrap()).unwrap();
    fs::write(&key_file, key).unwrap();
    cluster.namenode.restart();
    cluster.wait_until_live(1).await;
    assert!(
        cluster.client_with(ann.clone()).await.unwrap().read("/ann/file").await.unwrap()
            == contents
    );

    restore(&mut cluster).await;
    cluster.namenode.command().arg("--reset-security");
    cluster.namenode.restart();
    cluster.log_in_as_admin().await;
    let (token, roots) = (cluster.join_token("datanode"), cluster.own_credentials().unwrap().roots);
    assert!(cluster.client_with(Credentials { roots, ..ann }).await.is_err());
    let datanode = &mut cluster.datanodes[0].server;
    datanode.kill();
    datanode.command().env("DOLDAM_JOIN_TOKEN", token);
    datanode.restart();
    cluster.wait_until_live(1).await;
    let ann = cluster.client().await.create_access_key("ann", None).await.unwrap();
    assert!(cluster.client_with(ann).await.unwrap().read("/ann/file").await.unwrap() == contents);
}

/// The fixtures' certificates have expired, so this also tests starting a cluster after a long downtime.
#[tokio::test(flavor = "multi_thread")]
async fn secured_clusters_of_all_releases_open() {
    for fixture in Fixture::all("secured") {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::start_as(fixture.unpack(directory.path()).secure()).await;
        let read =
            |name: &str| Credentials::read(directory.path().join("namenode").join(name)).unwrap();
        let ann = cluster.client_with(read("ann.credentials")).await.unwrap();
        assert_eq!(ann.who_am_i().await.unwrap().groups, ["team"]);
        assert!(ann.read("/ann/before").await.unwrap() == bytes(1, 3000));
        assert!(ann.read("/ann/after").await.unwrap() == bytes(2, 3000));
        let is = |name| fixture.archive.parent().unwrap().ends_with(name);
        let has_quotas = !is("a0d672ed") && !is("secured");
        let has_acls = has_quotas && !is("user-quotas");
        let has_tokens = has_acls && !is("acls");
        if has_acls {
            assert_acls_and_safe_mode(&cluster, &ann).await;
        }
        if has_tokens {
            // The stored token may have expired by now. Only a genuine one gets that error.
            let stored = cluster.client_with(read("token.credentials")).await;
            stored.map_or_else(
                |error| assert_contains(&error.to_string(), "the token of ann has expired"),
                drop,
            );
            let hadoop =
                client_with(&cluster, ann.derive_key(Duration::from_hours(1)).await.unwrap().key);
            assert!(
                hadoop.open("/ann/after").await.unwrap().unwrap().read_all().await.unwrap()
                    == bytes(2, 3000)
            );
        }
        if has_quotas {
            let quota = ann.user_quota("ann").await.unwrap();
            assert_eq!((quota.names_quota, quota.space_quota), (Some(100), Some(1 << 30)));
            assert_eq!((quota.names, quota.space), (3, 18_000));
        }
        ann.write("/ann/new", b"new").await.unwrap();
        assert!(cluster.client_with(read("revoked.credentials")).await.is_err());
        assert_eq!(cluster.client().await.security_status().await.unwrap().servers.len(), 4);
    }
}

async fn assert_acls_and_safe_mode(cluster: &Cluster, ann: &Client) {
    for (path, entry) in [
        ("/ann", "default:group:domain users:r-x"),
        ("/ann/after", "group:domain users:r-x"),
        ("/ann/before", "user:bob:r--"),
    ] {
        assert!(
            ann.acl(path).await.unwrap().entries().iter().any(|it| it.to_string() == entry),
            "{path}"
        );
    }
    let admin = cluster.client().await;
    assert!(admin.cluster_status().await.unwrap().safe_mode);
    admin.set_safe_mode(false).await.unwrap();
}

/// Generates the fixture of a secured cluster. Run it with `FIXTURE=RELEASE cargo test --workspace
/// write_the_secured_fixture -- --ignored`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes to the source tree"]
async fn write_the_secured_fixture() {
    let Ok(release) = std::env::var("FIXTURE") else { return };
    let archive = Fixture::new(&release, "secured").archive;
    assert!(!archive.exists(), "a fixture must never change");
    let layout =
        Layout::in_racks(&["/r1", "/r1", "/r2"]).settings("certificate_lifetime = \"10s\"");
    let mut cluster = Cluster::start_as(layout.secure()).await;
    let ((ann, client), dir) = (add_user(&cluster, "ann").await, cluster.namenodes[0].dir.clone());
    fs::write(dir.join("ann.credentials"), ann.expose()).unwrap();
    fs::write(dir.join("revoked.credentials"), add_user(&cluster, "bob").await.0.expose()).unwrap();
    client.write("/ann/before", bytes(1, 3000)).await.unwrap();
    cluster.doldam_ok(&["quota", "set", "--owner", "ann", "--names", "100"]);
    let token = client.derive_key(Duration::from_hours(366 * 24)).await.unwrap().key;
    fs::write(dir.join("token.credentials"), Credentials { key: token, ..ann.clone() }.expose())
        .unwrap();
    cluster.doldam_ok(&["setfacl", "-m", "default:group:domain users:r-x", "/ann"]);
    // The restart writes a checkpoint, so the changes that follow exist only in the journal.
    assert!(cluster.namenode.stop());
    cluster.namenode.restart();
    cluster.wait_until_live(3).await;
    for change in [
        "group add team ann",
        "security allow hadoop-tokens",
        "key revoke bob --all",
        "security rotate ca",
        "security rotate cluster-key",
    ] {
        cluster.doldam_ok(&["admin"].into_iter().chain(change.split(' ')).collect::<Vec<_>>());
    }
    cluster.doldam_ok(&["quota", "set", "--owner", "ann", "--space", "1GiB"]);
    client.write("/ann/after", bytes(2, 3000)).await.unwrap();
    cluster.doldam_ok(&["setfacl", "-m", "user:bob:r--", "/ann/before"]);
    cluster.doldam_ok(&["admin", "safe-mode", "enter"]);
    cluster.namenode.kill();
    cluster.datanodes.iter_mut().for_each(|node| node.server.kill());

    Fixture::new(&release, "secured").pack(cluster.folder());
}
