//! Tests history, S3 versions and their locks in stored data.

use std::fs;
use std::time::Duration;

use doldam_client::Client;
use doldam_client::history::ChangeFilter;
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::fixture::Fixture;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_proto::object::VersionPath;
use doldam_proto::wire::object_command::Change;
use doldam_proto::wire::versioning_command::Change as VersioningChange;
use doldam_proto::wire::{
    DefaultRetention, EnableLocks, ListKeysRequest, ObjectName, VersioningCommand,
};
use futures::TryStreamExt;

/// The first half of the fixture is in the checkpoint, and the second in the journal.
const HALVES: [&str; 2] = ["stored", "journaled"];

fn bucket(half: &str) -> ObjectName {
    ObjectName { bucket: format!("/{half}-bucket"), key: String::new() }
}

async fn write(client: &Client, path: &str, text: &'static str) {
    client.create(path).parents(true).overwrite(true).write(text).await.unwrap();
}

async fn fill(client: &Client, half: &str) {
    let file = format!("/{half}/d/file");
    write(client, &file, "replaced").await;
    write(client, &file, "truncated").await;
    client.truncate(&file, 5).await.unwrap();
    client.delete(format!("/{half}/d"), true).await.unwrap();

    let top = bucket(half).bucket;
    client.mkdir(&top, false).await.unwrap();
    let retention = Some(DefaultRetention { is_compliance: false, days: 0, years: 100 });
    for change in
        [VersioningChange::IsEnabled(true), VersioningChange::Locks(EnableLocks { retention })]
    {
        let command = Change::Versioning(VersioningCommand { change: Some(change) });
        client.change_object(bucket(half), command).await.unwrap();
    }
    write(client, &format!("{top}/d/key"), "first").await;
    client.delete(format!("{top}/d"), true).await.unwrap();
    write(client, &format!("{top}/d/key"), "second").await;
    assert!(client.wait_for_cleanup(Duration::from_secs(30)).await);
}

async fn verify(client: &Client) {
    for half in HALVES {
        let mut texts = Vec::new();
        let mut changes =
            client.history().changes(format!("/{half}/d/file"), ChangeFilter::default());
        while let Some(change) = changes.try_next().await.unwrap() {
            texts.push(client.read(&change.version).await.unwrap());
        }
        assert_eq!(texts, ["replaced", "truncated", "trunc"]);

        let (top, mut texts) = (bucket(half).bucket, Vec::new());
        let request =
            ListKeysRequest { name: Some(bucket(half)), with_versions: true, ..Default::default() };
        for version in client.list_keys(request).await.unwrap().entries {
            let path =
                VersionPath { bucket: &top, id: version.version_id, moment: "", key: &version.key };
            texts.push(client.read(path.to_string()).await.unwrap_or_default());
        }
        assert_eq!(texts, ["second", "", "first"]);
        let moved = client.rename(format!("{top}/d/key"), "/moved", false).await;
        assert!(moved.unwrap_err().to_string().contains("governance mode"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_and_versions_of_all_fixtures_open_and_restore() {
    for fixture in Fixture::all("history") {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster =
            Cluster::start_as(fixture.unpack(directory.path()).lasting_history()).await;
        verify(&cluster.client().await).await;

        let (backup, dir) = (fixture.backup().unwrap(), directory.path().join("namenode"));
        cluster.namenode.kill();
        fs::remove_dir_all(&dir).unwrap();
        cluster.doldam_ok(&[
            "admin",
            "restore",
            backup.to_str().unwrap(),
            "--dir",
            dir.to_str().unwrap(),
        ]);
        cluster.namenode.restart();
        cluster.wait_until_live(3).await;
        verify(&cluster.client().await).await;
    }
}

/// Writes `fixtures/$FIXTURE/history.tar.gz` and a backup.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes to the source tree"]
async fn write_the_history_fixture() {
    let Ok(release) = std::env::var("FIXTURE") else { return };
    let fixture = Fixture::new(&release, "history");
    assert!(!fixture.archive.exists(), "a fixture must never change");
    let mut cluster =
        Cluster::start_as(Layout::in_racks(&["/r1", "/r1", "/r2"]).lasting_history()).await;
    let client = cluster.client().await;
    fill(&client, HALVES[0]).await;
    assert!(cluster.namenode.stop());
    cluster.namenode.restart();
    cluster.wait_until_live(3).await;
    fill(&client, HALVES[1]).await;
    verify(&client).await;

    let backup = fixture.archive.with_file_name("history.backup");
    fs::create_dir_all(backup.parent().unwrap()).unwrap();
    cluster.doldam_ok(&["admin", "backup", backup.to_str().unwrap()]);
    cluster.namenode.kill();
    cluster.datanodes.iter_mut().for_each(|datanode| datanode.server.kill());
    fixture.pack(cluster.folder());
}
