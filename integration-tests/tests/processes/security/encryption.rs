//! Tests what encrypted data directories hide. [`keys`] has the losses of keys, and [`conversion`] an existing cluster.

mod conversion;
mod keys;

use std::fs;
use std::time::Duration;

use doldam_client::Client;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::fixture::Fixture;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::mount::Disk;
use doldam_integration_tests::cluster::{Cluster, sandbox};
use doldam_integration_tests::hadoop_client::CreateOptions;
use doldam_proto::digest::group::group_chaining_value;

use super::hadoop_tokens::client_with;
use super::{assert_contains, bearer, curl, launch, wait_for_log};

/// A packed replica, one with its own files, and a layered one. They are short, for the fixture.
const FILES: [(&str, usize); 3] = [("/small", 3000), ("/large", 70_000), ("/patched", 270_000)];
const PATCH: &[u8] = b"patched";
const MARKER: &str = "name,salary: ann,100000;";
/// The start of a P-256 private key in PKCS #8.
const PRIVATE_KEY: &[u8] = b"\x02\x01\x00\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01";

async fn start(layout: Layout, datanodes: usize) -> Cluster {
    Cluster::start_as(layout.namenodes(1).settings(&format!("default_replication = {datanodes}")))
        .await
}

/// Starts an encrypted cluster that has the [`FILES`].
async fn filled(datanodes: usize) -> Cluster {
    let mut cluster = start(Layout::new(datanodes).encrypted(), datanodes).await;
    let saved = cluster.folder().join("saved.credentials");
    fs::copy(cluster.credentials.as_ref().unwrap(), &saved).unwrap();
    cluster.log_in(saved).await;
    cluster.doldam_ok(&["admin", "security", "require-encryption"]);
    let client = cluster.client().await;
    for (path, length) in FILES {
        client.write(path, bytes(1, length)).await.unwrap();
    }
    let mut file = client.edit("/patched").open().await.unwrap();
    file.write_at(5, PATCH).await.unwrap();
    file.commit().await.unwrap();
    cluster
}

async fn assert_intact(cluster: &Cluster) {
    cluster.wait_until_live(cluster.datanodes.len()).await;
    cluster.wait_until_healed("/").await;
    let client = cluster.client().await;
    for (path, length) in FILES {
        let mut expected = bytes(1, length);
        if path == "/patched" {
            expected[5..][..PATCH.len()].copy_from_slice(PATCH);
        }
        assert!(client.read(path).await.unwrap() == expected, "{path}");
    }
}

/// Writes `text` in every way that a datanode can store it, and leaves a flushed file open.
async fn write_through_every_protocol(
    cluster: &Cluster,
    client: &Client,
    text: &str,
) -> impl Sized + use<> {
    client.write("/small", MARKER).await.unwrap();
    client.write("/large", text.repeat(8)).await.unwrap();
    client.copy("/large", "/copy", doldam_client::CopyOptions::default()).await.unwrap();
    let mut file = client.edit("/copy").open().await.unwrap();
    file.write_at(100_000, MARKER).await.unwrap();
    file.commit().await.unwrap();
    let mut open = client.append("/large").open().await.unwrap();
    open.write_chunk(text.as_bytes()).await.unwrap();
    open.sync().await.unwrap();

    cluster.doldam_ok(&["admin", "security", "allow", "hadoop-tokens"]);
    let hadoop =
        client_with(cluster, client.derive_key(Duration::from_hours(1)).await.unwrap().key);
    let options = CreateOptions { overwrite: false, replication: 1, block_bytes: 1 << 20 };
    let mut writer = hadoop.create("/hadoop", options).await.unwrap();
    writer.write(text.as_bytes()).await.unwrap();
    writer.close().await.unwrap();

    let local = cluster.folder().join("text");
    fs::write(&local, text).unwrap();
    let key = bearer(&cluster.own_credentials().unwrap().key.expose());
    let url =
        format!("https://{}/webhdfs/v1/web?op=CREATE", cluster.namenodes[0].http.as_ref().unwrap());
    assert_eq!(curl(cluster, &["-L", "-H", &key, "-T", local.to_str().unwrap(), &url]).0, 201);

    cluster.doldam_ok(&["mkdir", "/bucket"]);
    let arguments =
        ["s3", "--listen", "127.0.0.1:0", "--namenode", cluster.address(), "--dir", "s3"];
    let gateway = launch(cluster, "s3", &arguments, Some(&cluster.join_token("gateway")));
    let log = wait_for_log(cluster, &gateway, "s3 ready at ").await;
    let address = log.split_once("s3 ready at ").unwrap().1.split_whitespace().next().unwrap();
    let keys: serde_json::Value =
        serde_json::from_str(&cluster.doldam_ok(&["admin", "key", "s3", "--json"])).unwrap();
    let user =
        ["access_key_id", "secret_access_key"].map(|name| keys[name].as_str().unwrap()).join(":");
    let signed = [
        "--aws-sigv4",
        "aws:amz:us-east-1:s3",
        "-u",
        &user,
        "-Hx-amz-content-sha256:UNSIGNED-PAYLOAD",
    ];
    let url = format!("https://{}/bucket/object", address.trim_start_matches("https://"));
    assert_eq!(
        curl(cluster, &[&signed[..], &["-T", local.to_str().unwrap(), &url]].concat()).0,
        200
    );
    open
}

/// Returns whether the image of a killed datanode's disk has the data, a block hash, a file name and a private key.
async fn revealed_by_image(layout: Layout) -> [bool; 4] {
    let folder = tempfile::tempdir().unwrap();
    let image = folder.path().join("image");
    let disk = Disk::ext4(folder.path().join("disk"), image.clone(), 64 << 20, "defaults");
    let layout =
        layout.datanode_settings("reserve_bytes = 0").settings("default_block_bytes = \"4MiB\"");
    let mut cluster = start(layout.datanode_dirs(vec![vec![disk.path().join("data")]]), 1).await;
    let (client, text) = (cluster.client().await, MARKER.repeat(10_000));
    client.mkdir("/layoffs-next-year", false).await.unwrap();
    let _open = write_through_every_protocol(&cluster, &client, &text).await;
    // A clean stop backs up the metadata.
    assert!(cluster.namenode.stop());
    cluster.datanodes[0].server.kill();
    disk.power_on("defaults");
    let image = fs::read(image).unwrap();
    let has = |wanted: &[u8]| memchr::memmem::find(&image, wanted).is_some();
    let hashes = [&text.as_bytes()[..1 << 16], MARKER.as_bytes()]
        .map(|group| group_chaining_value(0, group).0);
    [
        has(MARKER.as_bytes()),
        hashes.iter().any(|hash| has(hash)),
        has(b"layoffs-next-year"),
        has(PRIVATE_KEY),
    ]
}

#[test]
fn the_raw_image_of_a_data_disk_reveals_nothing() {
    sandbox::run(sandbox::DISKS, || async {
        assert_eq!(revealed_by_image(Layout::new(1).encrypted()).await, [false; 4]);
        assert_eq!(revealed_by_image(Layout::new(1).secure()).await, [true; 4]);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_datanode_of_an_open_cluster_refuses_to_encrypt() {
    let cluster = Cluster::start(0).await;
    let arguments =
        ["datanode", "--dir", "data", "--listen", "127.0.0.1:0", "--disk-key-file", "disk.key"];
    let mut datanode = launch(
        &cluster,
        "open",
        &[&arguments[..], &["--namenode", cluster.address()]].concat(),
        None,
    );
    assert_ne!(datanode.wait_for_exit().await, 0);
    assert_contains(&datanode.log(), "encryption needs a secured cluster");
    assert!(
        !cluster.folder().join("data/VERSION").exists()
            && !cluster.folder().join("disk.key").exists()
    );
}

/// The datanode starts without its machine key, so the recovery key unlocks it. A restore then uses the machine key.
#[tokio::test(flavor = "multi_thread")]
async fn encrypted_clusters_of_all_releases_open() {
    for fixture in Fixture::all("encrypted") {
        let directory = tempfile::tempdir().unwrap();
        let layout = fixture.unpack(directory.path()).encrypted();
        let cluster = Cluster::start_as(layout).await;
        assert_intact(&cluster).await;
        let key = fixture.expectations.with_extension("key");
        // The datanode has wrapped the directory's key again, so this takes the fixture's own copy.
        let original = tempfile::tempdir().unwrap();
        drop(fixture.unpack(original.path()));
        let from = original.path().to_str().unwrap();
        let listed = cluster.doldam_ok(&[
            "admin",
            "restore",
            "--list",
            "--disk-key-file",
            key.to_str().unwrap(),
            "--from",
            from,
        ]);
        assert_contains(&listed, "datanode-0");
    }
}

/// Writes `fixtures/$FIXTURE/encrypted.tar.gz`, and the machine key beside it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes to the source tree"]
async fn write_the_encrypted_fixture() {
    let Ok(release) = std::env::var("FIXTURE") else { return };
    let fixture = Fixture::new(&release, "encrypted");
    assert!(!fixture.archive.exists(), "a fixture must never change");
    let mut cluster = filled(1).await;
    assert!(cluster.namenode.stop());
    cluster.datanodes[0].server.kill();
    fixture.pack(cluster.folder());
    fs::copy(cluster.machine_key(0), fixture.expectations.with_extension("key")).unwrap();
}
