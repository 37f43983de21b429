//! Tests groups of namenodes: failover, planned operations, catch-up, recovery and operator mistakes.

mod catch_up;
mod chaos;
mod downloads;
mod failover;
mod fixtures;
mod health;
mod mistakes;
mod operations;
mod recovery;
mod stalls;
mod superseded;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use doldam_client::Client;
use doldam_integration_tests::cluster::content::{b3sum, bytes};
use doldam_integration_tests::cluster::disk_fault::files_below;
use doldam_integration_tests::cluster::layout::{Layout, SHORT_LEASES};
use doldam_integration_tests::cluster::process::{binary, clean_environment};
use doldam_integration_tests::cluster::{Cluster, DEADLINE};
use doldam_integration_tests::workload::verdict::{check, patient_client};
use doldam_integration_tests::workload::{Load, Workload};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The namenode indexes of a group of three.
const ALL: [usize; 3] = [0, 1, 2];

fn layout(datanodes: usize) -> Layout {
    Layout::new(datanodes).settings(SHORT_LEASES).namenodes(ALL.len())
}

/// Returns the two members of [`ALL`] other than `member`.
fn others(member: usize) -> [usize; 2] {
    [(member + 1) % ALL.len(), (member + 2) % ALL.len()]
}

/// A background write workload in which no operation may fail.
struct Writers(Workload);

impl Writers {
    fn load() -> Load {
        Load { writers: 2, readers: 0, bytes_max: 150_000, ..Load::default() }
    }

    /// Starts the writers. Each client gets the cluster's current namenode addresses and the default timeouts.
    async fn start(cluster: &Cluster) -> Self {
        let writers =
            Self(Workload::start(26, Self::load(), async || cluster.client().await).await);
        writers.assert_progress(cluster).await;
        writers
    }

    async fn assert_progress(&self, cluster: &Cluster) {
        self.0.wait_for_changes(cluster, 10).await;
        self.0.assert_no_failure();
    }

    /// Stops the writers, and checks that the cluster holds exactly the acknowledged files.
    async fn finish(self, cluster: &Cluster) {
        self.assert_progress(cluster).await;
        let history = self.0.stop().await;
        assert_eq!(history.counts().1, 0, "changes with an unknown outcome");
        check(cluster, &history, Self::load()).await;
    }
}

/// Files that a test has written, with their contents.
#[derive(Default)]
struct Files(BTreeMap<String, Vec<u8>>);

impl Files {
    /// Writes `count` files whose names start with `prefix`.
    async fn add(&mut self, client: &Client, prefix: &str, count: usize) {
        for number in 0..count {
            let (path, contents) = (format!("/{prefix}-{number}"), bytes(self.0.len() as u64, 900));
            client.write(&path, &contents).await.unwrap();
            self.0.insert(path, contents);
        }
    }

    async fn verify(&self, client: &Client) {
        assert!(!self.0.is_empty());
        for (path, contents) in &self.0 {
            assert!(client.read(path).await.unwrap() == contents, "the contents of {path}");
        }
    }

    /// Makes `member` the leader and verifies the files, which tests that member's copy of the metadata.
    async fn verify_on(&self, cluster: &Cluster, member: usize) {
        hand_over(cluster, member).await;
        self.verify(&patient_client(cluster).await).await;
    }
}

/// Makes `member` the leader. A handover can fail while the machine is too busy for an election, so this retries.
async fn hand_over(cluster: &Cluster, member: usize) {
    let (client, address) = (cluster.client().await, &cluster.namenodes[member].address);
    let try_once = || async { client.handover(Some(address)).await.ok() };
    assert_eq!(cluster.until("the handover succeeds", try_once).await.to, *address);
}

/// Returns the id of every member by its address, as listed by `admin members`.
fn members(cluster: &Cluster) -> BTreeMap<String, String> {
    let field = |member: &Value, key| member[key].as_str().unwrap().to_owned();
    let members = records(cluster, &["admin", "members"]);
    members.iter().map(|member| (field(member, "address"), field(member, "id"))).collect()
}

/// Runs a command with `--json`, and parses each line.
fn records(cluster: &Cluster, arguments: &[&str]) -> Vec<Value> {
    let printed = cluster.doldam_ok(&[&["--json"], arguments].concat());
    printed.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Runs a command that must exit with `code` and print all of `words`.
#[track_caller]
fn expect(cluster: &Cluster, arguments: &[&str], code: i32, words: &[&str]) {
    let output = cluster.doldam(arguments);
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {printed}");
    assert_contains(&printed, words);
}

#[track_caller]
fn assert_contains(text: &str, words: &[&str]) {
    for part in words {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

/// Waits until a namenode exits with an error, which must contain all of `words`.
async fn expect_exit(cluster: &mut Cluster, member: usize, words: &[&str]) {
    let code = cluster.server(member).wait_for_exit().await;
    let log = cluster.server(member).log_since_start();
    assert_error(code, &log, words);
}

/// Checks the exit code of a namenode, and the error at the end of its log.
#[track_caller]
fn assert_error(code: i32, log: &str, words: &[&str]) {
    let error = log.rsplit_once("doldam: namenode: ").filter(|_| [2, 3].contains(&code));
    assert_contains(error.unwrap_or_else(|| panic!("exit code {code}:\n{log}")).1, words);
}

/// Runs `doldam namenode recover`. Returns its exit code and everything that it printed.
fn recover(dir: &Path) -> (Option<i32>, String) {
    let mut command = Command::new(binary());
    clean_environment(&mut command).args(["namenode", "recover", "--dir"]).arg(dir);
    let output = command.output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Returns the digest of every file under `dir`, except the lock file and the temporary files that startup removes.
fn digests(dir: &Path) -> BTreeMap<PathBuf, String> {
    let is_kept =
        |path: &PathBuf| !path.ends_with("LOCK") && path.extension().is_none_or(|end| end != "new");
    let files = files_below(dir).into_iter().filter(is_kept);
    files.map(|path| (path.clone(), b3sum(&path))).collect()
}

fn copy_directory(from: &Path, to: &Path) {
    for file in files_below(from) {
        let target = to.join(file.strip_prefix(from).unwrap());
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        fs::copy(&file, target).unwrap();
    }
}

/// Sends `METHOD PATH` to a namenode. Returns the status code and the body, or `None` if it does not listen.
async fn http(cluster: &Cluster, member: usize, line: &str, body: &str) -> Option<(u16, String)> {
    let address = cluster.namenodes[member].http.as_ref().unwrap();
    let mut stream = TcpStream::connect(address).await.ok()?;
    // Use HTTP/1.0 so that the response is not chunked.
    let head = format!("{line} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
    let mut response = String::new();
    timeout(DEADLINE, stream.read_to_string(&mut response)).await.unwrap().unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    Some((head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned()))
}

/// Waits until the metric `doldam_namenode_NAME` of a namenode satisfies `holds`.
async fn wait_for_metric(cluster: &Cluster, member: usize, name: &str, holds: fn(u64) -> bool) {
    let prefix = format!("doldam_namenode_{name} ");
    cluster
        .until(&format!("{name} of namenode {member} has the expected value"), || async {
            let (_, page) = http(cluster, member, "GET /metrics", "").await?;
            let value = page.lines().find_map(|line| line.strip_prefix(&prefix))?;
            holds(value.parse().unwrap()).then_some(())
        })
        .await;
}
