//! Tests symbolic links through the library and Hadoop's protocol, and in stored data.

use std::fs;
use std::path::Path;

use doldam_client::{
    Client, ConcatOptions, CopyOptions, EntryChange, Permissions, PinnedPath, PutOptions,
};
use doldam_hadoop::wire;
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::fixture::Fixture;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::hadoop_client::Error;

use crate::hadoop::hadoop_client;

#[tokio::test(flavor = "multi_thread")]
async fn both_protocols_list_a_link_and_refuse_its_contents() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    client.create_dir("/d", Permissions::OLD_DIRECTORY).await.unwrap();
    client.write("/d/f", "text").await.unwrap();
    let link = client.symlink("f", "/d/l").await.unwrap();
    assert_eq!(client.stat("/d/l").await.unwrap(), link);
    let page = client.list_page("/d", "", 0).await.unwrap();
    let targets: Vec<_> = page.entries.iter().map(|entry| entry.link_target.as_deref()).collect();
    assert_eq!(targets, [None, Some("f")]);
    // The longest target, with the longest escapes, must fit in an error.
    client.symlink("\u{10ffff}".repeat(1023), "/long").await.unwrap();
    for result in [
        client.open("/long").await.map(drop),
        client.append("/d/l").open().await.map(drop),
        client.truncate("/d/l", 1).await.map(drop),
        client.copy("/d/l", "/d/copy", CopyOptions::default()).await.map(drop),
        client.concat("/d/f", &["/d/l"], ConcatOptions::default()).await.map(drop),
    ] {
        let error = result.unwrap_err();
        assert!(error.is_link(), "{error}");
    }

    let hadoop = hadoop_client(&cluster);
    let request =
        wire::ListingRequest { path: "/d".to_owned(), with_locations: true, ..Default::default() };
    let listing: wire::ListingResponse = hadoop.call("getListing", &request).await.unwrap();
    assert_eq!(listing.page.unwrap().entries.len(), 2);
    let path = || "/d/l".to_owned();
    let locate = wire::LocationsRequest { path: path(), offset: 0, length: 1 };
    let truncate =
        wire::TruncateRequest { path: path(), length: 1, client: hadoop.name().to_owned() };
    let concat = wire::ConcatRequest { target: path(), sources: vec!["/d/f".to_owned()] };
    let results: [Result<wire::Empty, Error>; 5] = [
        hadoop.call("getBlockLocations", &locate).await,
        hadoop.call("getLocatedFileInfo", &wire::PathRequest { path: path() }).await,
        hadoop.call("truncate", &truncate).await,
        hadoop.call("concat", &concat).await,
        hadoop.append("/d/l").await.map(|_| wire::Empty {}),
    ];
    for result in results {
        let error = result.unwrap_err();
        assert!(error.is("java.io.IOException"), "{error}");
        assert!(error.to_string().contains("symbolic link to \"f\""), "{error}");
    }
    assert_eq!(client.read("/d/f").await.unwrap(), "text");
}

/// The number of small files in the fixture. The last ones are written with spare blocks.
const SMALL_FILES: u64 = 40;

async fn verify(cluster: &Cluster) {
    let client = cluster.client().await;
    for (path, target) in [
        ("/d/kept", "../small/0"),
        ("/d/replaced", "/돌담"),
        ("/d/.snapshot/s/replaced", "old"),
        ("/d/.snapshot/s/removed", "old"),
    ] {
        assert_eq!(client.read_link(path).await.unwrap(), target);
        assert!(client.read(path).await.unwrap_err().is_link(), "{path}");
    }
    assert_eq!(client.list_page("/d", "", 0).await.unwrap().entries.len(), 2);
    assert_eq!(client.stat("/d/kept").await.unwrap().modified_ms, 7);
    assert_eq!(client.stat("/small").await.unwrap().permissions, Permissions::ROOT);
    assert_eq!(client.read("/small/empty").await.unwrap(), "");
    for number in 0..SMALL_FILES {
        assert_eq!(client.read(format!("/small/{number}")).await.unwrap(), number.to_string());
    }
    cluster.wait_until_fsck("/d", 0).await;
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_links_of_all_fixtures_open_and_restore() {
    for fixture in Fixture::sample("links") {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::start_as(fixture.unpack(directory.path())).await;
        verify(&cluster).await;

        let dir = directory.path().join("namenode");
        cluster.namenode.kill();
        fs::remove_dir_all(&dir).unwrap();
        cluster.doldam_ok(&[
            "admin",
            "restore",
            text(&fixture.backup().unwrap()),
            "--dir",
            text(&dir),
        ]);
        cluster.namenode.restart();
        cluster.wait_until_live(3).await;
        verify(&cluster).await;
    }
}

/// Journals every kind of `entry` and `create_whole`.
async fn fill_journal(client: &Client) {
    client.symlink_replacing("/돌담", "/d/replaced").await.unwrap();
    client.remove_file(&PinnedPath::new("/d/removed")).await.unwrap();
    let mut change = EntryChange::default();
    change.modified_ms = Some(7);
    client.change_entry("/d/kept", change).await.unwrap();
    let directory = client.create_dir("/small", Permissions::ROOT).await.unwrap();
    for number in 0..SMALL_FILES {
        client.write(format!("/small/{number}"), number.to_string()).await.unwrap();
    }
    let empty = tempfile::NamedTempFile::new().unwrap();
    let last =
        client.put_file(empty.path(), "/small/empty", PutOptions::default()).await.unwrap().status;
    // The holder of a spare block takes an inode id.
    assert!(
        last.inode.0 > directory.inode.0 + SMALL_FILES + 1,
        "too slow for spare blocks: try again"
    );
    assert!(client.wait_for_cleanup(std::time::Duration::from_secs(30)).await);
}

/// Writes `fixtures/$FIXTURE/links.tar.gz` and a backup.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes to the source tree"]
async fn write_the_links_fixture() {
    let Ok(release) = std::env::var("FIXTURE") else { return };
    let fixture = Fixture::new(&release, "links");
    assert!(!fixture.archive.exists(), "a fixture must never change");
    let layout = Layout::in_racks(&["/r1", "/r1", "/r2"]).with_default_settings();
    let mut cluster = Cluster::start_as(layout.settings("journal_segment_bytes = \"5MiB\"")).await;
    let client = cluster.client().await;
    client.mkdir("/d", false).await.unwrap();
    for (path, target) in [("/d/kept", "../small/0"), ("/d/replaced", "old"), ("/d/removed", "old")]
    {
        client.symlink(target, path).await.unwrap();
    }
    client.create_snapshot("/d", "s").await.unwrap();
    assert!(cluster.namenode.stop());
    cluster.namenode.restart();
    cluster.wait_until_live(3).await;
    fill_journal(&client).await;
    verify(&cluster).await;

    let backup = fixture.archive.with_file_name("links.backup");
    fs::create_dir_all(backup.parent().unwrap()).unwrap();
    cluster.doldam_ok(&["admin", "backup", text(&backup)]);
    cluster.namenode.kill();
    for node in &mut cluster.datanodes {
        node.server.kill();
    }
    fixture.pack(cluster.folder());
}
