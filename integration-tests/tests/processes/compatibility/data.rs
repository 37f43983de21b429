//! Opens the data fixture of every release with the current binary.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use doldam_client::{BlockHealth, Client};
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::fixture::Fixture;
use doldam_integration_tests::cluster::process::{binary, clean_environment};
use doldam_integration_tests::cluster::{Cluster, is_fully_replicated};
use hdfs_native::ClientBuilder;
use serde::Deserialize;
use serde_json::Value;
use tokio::io::AsyncWriteExt;

/// A file whose writer had flushed two blocks and part of a third when it was killed.
const FLUSHED: &str = "/work/flushed";
/// A file whose writer never flushed, so it is invisible and only has a lease.
const UNFLUSHED: &str = "/work/unflushed";
/// A copied file whose replicas are hard links to those of a file in `/data`.
const COPY: &str = "/work/copy";
/// A file with a replication factor of four, on a cluster of three datanodes.
const UNDER_REPLICATED: &str = "/work/under-replicated";

/// The command output that a release printed for its fixture.
#[derive(Deserialize)]
pub(crate) struct Expectations {
    /// The checks that are valid only until the test changes `/` or `/work`.
    pub(crate) before_writes: Vec<Check>,
    /// The checks of all other directories, which stay valid because the test does not write there.
    pub(crate) always: Vec<Check>,
}

/// A command and its `--json` output.
#[derive(Deserialize)]
pub(crate) struct Check {
    pub(crate) command: String,
    pub(crate) records: Vec<Value>,
}

impl Expectations {
    pub(crate) fn of(fixture: &Fixture) -> Self {
        serde_json::from_slice(&fs::read(&fixture.expectations).unwrap()).unwrap()
    }
}

/// Returns whether `actual` equals `expected`, ignoring keys that were added to objects.
fn matches(expected: &Value, actual: &Value) -> bool {
    match (expected, actual) {
        (Value::Object(expected), Value::Object(actual)) => {
            expected.iter().all(|(key, value)| match actual.get(key) {
                // The keys of this object are names of extended attributes, so it must match exactly.
                Some(found) if key == "attributes" => value == found,
                Some(found) => matches(value, found),
                None => false,
            })
        }
        (Value::Array(expected), Value::Array(actual)) => {
            expected.len() == actual.len()
                && expected.iter().zip(actual).all(|(expected, actual)| matches(expected, actual))
        }
        _ => expected == actual,
    }
}

/// Runs the command of each check and compares its JSON output with the expected records. Also reads every file that
/// the output lists, and verifies its digest.
pub(crate) async fn verify(cluster: &Cluster, checks: &[Check]) {
    let client = cluster.client().await;
    let mut files_read = 0;
    for Check { command, records } in checks {
        let arguments: Vec<&str> = command.split(' ').chain(["--json"]).collect();
        let output = cluster.doldam(&arguments);
        let errors = String::from_utf8_lossy(&output.stderr);
        // Accept exit code 1 from `fsck`. It reports block health, which is checked separately.
        let has_findings = command.starts_with("fsck") && output.status.code() == Some(1);
        assert!(output.status.success() || has_findings, "{command}: {errors}");
        let printed = String::from_utf8(output.stdout).unwrap();
        assert_eq!(printed.lines().count(), records.len(), "{command} printed:\n{printed}");
        for (expected, line) in records.iter().zip(printed.lines()) {
            let actual: Value = serde_json::from_str(line).unwrap();
            assert!(
                matches(expected, &actual),
                "{command}\nexpected {expected}\nactual   {actual}"
            );
            assert_eq!(expected["being_written"], actual["being_written"], "{command}: {actual}");
            if command.starts_with("ls ") && expected["kind"] == "file" {
                let path = expected["path"].as_str().unwrap();
                let digest = blake3::hash(&client.read(path).await.unwrap());
                assert_eq!(expected["digest"], digest.to_string(), "the contents of {path}");
                files_read += 1;
            }
        }
    }
    assert!(files_read > 0, "the checks list no file");
}

/// Appends `tail` to the file at `path` and to its `contents`, as soon as the lease of an earlier writer is recovered.
async fn append(
    cluster: &Cluster,
    client: &Client,
    path: &str,
    contents: &mut Vec<u8>,
    tail: &[u8],
) {
    let open = || async { client.append(path).open().await.ok() };
    let mut writer = cluster.until("the lease is recovered", open).await;
    assert_eq!(writer.length(), contents.len() as u64, "the length of {path}");
    writer.write_all(tail).await.unwrap();
    writer.close().await.unwrap();
    contents.extend(tail);
}

/// Changes `/work` and creates a file. Returns the contents that the changed files must have.
async fn write(cluster: &Cluster, client: &Client) -> BTreeMap<&'static str, Vec<u8>> {
    let mut files = BTreeMap::new();
    for (seed, path) in [(1, FLUSHED), (2, COPY)] {
        let mut contents = client.read(path).await.unwrap().to_vec();
        append(cluster, client, path, &mut contents, &bytes(seed, 70_000)).await;
        files.insert(path, contents);
    }
    for (seed, path, length) in [(3, UNFLUSHED, 500), (4, "/new", 200_000)] {
        let contents = bytes(seed, length);
        let create = || async { client.write(path, &contents).await.ok() };
        cluster.until("the file can be created", create).await;
        files.insert(path, contents);
    }
    files
}

/// Stops all servers cleanly, and starts them again.
async fn restart(cluster: &mut Cluster) {
    assert!(cluster.namenode.stop());
    for datanode in &mut cluster.datanodes {
        assert!(datanode.server.stop());
    }
    cluster.namenode.restart();
    for datanode in &mut cluster.datanodes {
        datanode.server.restart();
    }
    cluster.wait_until_live(cluster.datanodes.len()).await;
}

async fn open_and_use(fixture: &Fixture) {
    println!("opening {}", fixture.archive.display());
    let expectations = Expectations::of(fixture);
    let directory = tempfile::tempdir().unwrap();
    let layout = fixture.unpack(directory.path()).settings("lease_soft = \"1s\"");
    let mut cluster = Cluster::start_as(layout).await;
    let datanodes = cluster.report().await.unwrap().datanodes;
    assert_eq!(datanodes.len(), 3, "a forgotten datanode has returned");
    verify(&cluster, &expectations.before_writes).await;
    verify(&cluster, &expectations.always).await;

    let problems = cluster.until("only the expected file is under-replicated", || async {
        let mut files = cluster.fsck("/").await?;
        files.retain(|file| !is_fully_replicated(file) && file.path != FLUSHED);
        (files.len() == 1).then_some(files)
    });
    let problem = &problems.await[0];
    assert_eq!((&*problem.path, problem.health), (UNDER_REPLICATED, BlockHealth::UnderReplicated));

    let files = write(&cluster, &cluster.client().await).await;
    cluster.add_datanode("/r2");
    cluster.wait_until_healed("/").await;

    restart(&mut cluster).await;
    verify(&cluster, &expectations.always).await;
    let client = cluster.client().await;
    for (path, contents) in files {
        assert!(client.read(path).await.unwrap() == contents, "the contents of {path}");
        assert!(!client.stat(path).await.unwrap().being_written, "{path} is still open");
    }
    cluster.wait_until_fsck("/", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cleanly_stopped_clusters_of_all_releases_open() {
    for fixture in Fixture::sample("clean") {
        open_and_use(&fixture).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_clusters_of_all_releases_open() {
    for fixture in Fixture::all("killed") {
        open_and_use(&fixture).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_of_all_releases_restore() {
    let mut restored = 0;
    for fixture in Fixture::sample("clean") {
        let Some(backup) = fixture.backup() else { continue };
        let directory = tempfile::tempdir().unwrap();
        let (layout, dir) = (fixture.unpack(directory.path()), directory.path().join("namenode"));
        fs::remove_dir_all(&dir).unwrap();
        let mut restore = Command::new(binary());
        clean_environment(&mut restore)
            .args(["admin", "restore"])
            .arg(backup)
            .arg("--dir")
            .arg(dir);
        let output = restore.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        verify(&Cluster::start_as(layout).await, &Expectations::of(&fixture).always).await;
        restored += 1;
    }
    assert!(restored > 0, "no fixture has a backup");
}

/// Reads the file at `path` over `hdfs://`.
async fn read_as_hadoop_client(cluster: &Cluster, path: &str) -> Vec<u8> {
    let builder = ClientBuilder::new().with_url(format!("hdfs://{}", cluster.address()));
    let no_settings = cluster.folder().to_str().unwrap();
    let hdfs = builder.with_config_dir(no_settings).with_user("admin").build().unwrap();
    let mut reader = hdfs.read(path).await.unwrap();
    reader.read_bytes(reader.file_length()).await.unwrap().to_vec()
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_hadoop_clients_of_all_releases_open() {
    for fixture in Fixture::sample("hadoop") {
        println!("opening {}", fixture.archive.display());
        let Expectations { before_writes, always } = Expectations::of(&fixture);
        let directory = tempfile::tempdir().unwrap();
        let layout = fixture.unpack(directory.path()).settings("lease_soft = \"1s\"");
        let mut cluster = Cluster::start_as(layout).await;
        verify(&cluster, &before_writes).await;
        verify(&cluster, &always).await;

        // Appending recovers the open files, and builds on the last block of every file.
        let (client, mut files) = (cluster.client().await, BTreeMap::new());
        let listings =
            before_writes.iter().chain(&always).filter(|it| it.command.starts_with("ls "));
        for (seed, record) in (1..).zip(listings.flat_map(|listing| &listing.records)) {
            let path = record["path"].as_str().unwrap();
            let mut contents = read_as_hadoop_client(&cluster, path).await;
            assert_eq!(
                record["digest"],
                blake3::hash(&contents).to_string(),
                "{path} over hdfs://"
            );
            append(&cluster, &client, path, &mut contents, &bytes(seed, 1000)).await;
            files.insert(path, contents);
        }

        restart(&mut cluster).await;
        let client = cluster.client().await;
        for (path, contents) in files {
            assert!(client.read(path).await.unwrap() == contents, "the contents of {path}");
            assert!(read_as_hadoop_client(&cluster, path).await == contents, "{path} over hdfs://");
            assert!(!client.stat(path).await.unwrap().being_written, "{path} is still open");
        }
        cluster.wait_until_fsck("/", 0).await;
    }
}
