//! Tests user quotas, and the directories that users share.

use std::fs;

use doldam_client::{Client, FsError, Permissions, PutOptions, Resume, WriteOptions, is_partial};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::layout::Layout;
use futures::TryStreamExt;

use super::{add_user, assert_contains, https, start};

#[tokio::test(flavor = "multi_thread")]
async fn a_user_quota_covers_the_trash_and_snapshots_and_survives_a_failover() {
    let layout = Layout::new(1).namenodes(3).secure().settings("default_replication = 1");
    let mut cluster = Cluster::start_as(layout).await;
    let ((_, ann), content) = (add_user(&cluster, "ann").await, bytes(1, 400_000));
    ann.write("/ann/trashed", &content).await.unwrap();
    cluster.doldam_ok(&["quota", "set", "--owner", "ann", "--space", "1MiB"]);
    assert_contains(
        &cluster.doldam_ok(&["quota", "ls", "--owner", "ann"]),
        "user ann: 2 names, 390.6 KiB of 1.0 MiB",
    );
    assert!(
        !cluster.doldam(&["quota", "set", "--owner", "anne", "--space", "1MiB"]).status.success()
    );
    ann.trash("/ann/trashed", false).await.unwrap();
    ann.write("/ann/kept", &content).await.unwrap();
    ann.create_snapshot("/ann", "s").await.unwrap();
    ann.delete("/ann/kept", false).await.unwrap();

    let leader = cluster.wait_for_group(&[0, 1, 2]).await;
    cluster.server(leader).kill();
    let error = ann.write("/ann/new", &content).await.unwrap_err();
    assert!(
        matches!(error.refusal(), Some(FsError::SpaceQuotaExceeded { path, .. }) if path == "user ann"),
        "{error}"
    );
    assert_eq!(ann.user_quota("ann").await.unwrap().space_quota, Some(1 << 20));
    assert!(ann.user_quota("admin").await.is_err() && ann.list_user_quotas("").await.is_err());
    ann.delete("/.trash/ann", true).await.unwrap();
    ann.write("/ann/new", &content).await.unwrap();
    assert_contains(&cluster.doldam_ok(&["quota", "ls", "--all-owners"]), "user admin:");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_summary_needs_permission_on_the_whole_tree_in_every_protocol() {
    let cluster = start(1, "").await;
    let ((credentials, ann), admin) = (add_user(&cluster, "ann").await, cluster.client().await);
    cluster.doldam_ok(&["admin", "group", "add", "team", "ann"]);
    for (path, owner, mode) in [("/d/own", "ann", 0o700), ("/d/x/shared", "admin", 0o750)] {
        admin.mkdir(path, true).await.unwrap();
        admin.write(format!("{path}/f"), &[1; 1111]).await.unwrap();
        admin.set_owner(path, Some(owner), Some("team")).await.unwrap();
        admin.set_permissions(path, Permissions::new(mode).unwrap()).await.unwrap();
    }
    let file = cluster.folder().join("ann.credentials");
    fs::write(&file, credentials.expose()).unwrap();
    let du =
        || cluster.doldam(&["--credentials", file.to_str().unwrap(), "--json", "du", "-s", "/d"]);
    let summary = || https(&cluster, &credentials, "GET /webhdfs/v1/d?op=GETCONTENTSUMMARY");
    assert_eq!(ann.stat("/d").await.unwrap().below, None);
    assert_contains(&String::from_utf8_lossy(&du().stdout), "2222");
    assert_contains(&summary().await.1, "2222");

    admin.set_permissions("/d/x/shared", Permissions::PRIVATE).await.unwrap();
    assert_contains(&String::from_utf8_lossy(&du().stderr), "/d/x/shared: ann may not read it");
    assert_eq!(summary().await.0, 403);
    assert!(!https(&cluster, &credentials, "GET /files/").await.1.contains("2222"));
    let inode = admin.stat("/d/x/shared/f").await.unwrap().inode;
    let by_id = format!("GET /webhdfs/v1/.reserved/.inodes/{inode}?op=GETFILESTATUS");
    assert_eq!(https(&cluster, &credentials, &by_id).await.0, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_shared_directories_belong_to_the_administrator() {
    let cluster = start(0, "").await;
    let (admin, (_, ann)) = (cluster.client().await, add_user(&cluster, "ann").await);
    assert_eq!(admin.stat("/").await.unwrap().owner, "admin");
    // This is the state of a converted cluster on which Ann deleted the first file.
    ann.mkdir("/ann/d", false).await.unwrap();
    ann.trash("/ann/d", false).await.unwrap();
    admin.set_permissions("/.trash", Permissions::PRIVATE).await.unwrap();
    admin.set_owner("/.trash", Some("ann"), None).await.unwrap();
    let is_reclaimed =
        || async { admin.stat("/.trash").await.ok().filter(|status| status.owner == "admin") };
    assert_eq!(
        cluster.until("the trash is reclaimed", is_reclaimed).await.permissions,
        Permissions::ROOT
    );
}

async fn put_resumably(client: &Client, local: &std::path::Path) {
    let create =
        WriteOptions { block_bytes: Some(1 << 16), overwrite: true, ..WriteOptions::default() };
    let options = PutOptions { create, resume: Resume::Now, ..PutOptions::default() };
    assert_eq!(client.put_file(local, "/tmp/f", options).await.unwrap().status.owner, "ann");
    assert!(client.read("/tmp/f").await.unwrap() == fs::read(local).unwrap());
    client.delete("/tmp/f", false).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn another_user_cannot_block_or_supply_a_resumable_upload() {
    let cluster = start(1, "").await;
    let ((_, ann), (_, bob)) = (add_user(&cluster, "ann").await, add_user(&cluster, "bob").await);
    let (local, content) = (cluster.folder().join("local"), bytes(1, 200_000));
    fs::write(&local, &content).unwrap();
    cluster.doldam_ok(&["mkdir", "/tmp"]);
    cluster.doldam_ok(&["chmod", "1777", "/tmp"]);
    let partial = "/tmp/.f.doldam-part";
    assert!(is_partial(&partial[5..]));

    let mut writer = bob
        .create(partial)
        .block_bytes(1 << 16)
        .permissions(Permissions::OLD_FILE)
        .open()
        .await
        .unwrap();
    put_resumably(&ann, &local).await;
    writer.write_chunk(&content).await.unwrap();
    writer.close().await.unwrap();
    put_resumably(&ann, &local).await;
    bob.delete(partial, false).await.unwrap();
    bob.mkdir(partial, false).await.unwrap();
    put_resumably(&ann, &local).await;
    assert_eq!(ann.list("/tmp").try_collect::<Vec<_>>().await.unwrap().len(), 1);
}
