//! A test cluster of real processes on this machine, in its own temporary directory, into which tests inject faults.
//!
//! Nothing here sleeps for a fixed time. Each expected condition is polled until a timeout, and the server logs are
//! printed if the timeout expires. All processes are killed when the [`Cluster`] is dropped.
//!
//! - [`layout`]: the configuration of a cluster before it starts.
//! - [`group`]: clusters with several namenodes.
//! - [`security`]: credentials and join tokens.
//! - [`fixture`]: data directories written by released versions.
//! - [`process`]: starts, stops and kills one server, and reads its log.
//! - [`port`]: reserves ports so that no other test uses them.
//! - [`disk_fault`]: finds replica files on disk and flips bits in them.
//! - [`content`]: generates distinguishable test data from a seed.
//! - [`midway`]: lets a test inject a fault once a transfer has reached a given byte count.
//! - [`sandbox`]: runs a test in its own Linux namespaces, so its mounts and networks disappear when it ends.
//! - [`mount`]: disks that are small, fill up or lose power.
//! - [`network`]: gives each server its own host, with links that can be cut individually.
//! - [`relay`]: a TCP proxy that delays or stalls traffic, and needs no privileges.

pub mod content;
pub mod disk_fault;
pub mod fixture;
pub mod group;
pub mod layout;
pub mod midway;
pub mod mount;
pub mod network;
pub mod port;
pub mod process;
pub mod relay;
pub mod sandbox;
pub mod security;

use std::future::Future;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use doldam_client::{BlockHealth, Client, ClusterReport, FsckFile, NodeState};
use futures::TryStreamExt;
use tempfile::TempDir;
use tokio::time::timeout;

use group::Namenode;
use layout::Layout;
use network::{Host, Network};
use port::ReservedPort;
use process::Server;

/// The timeout for operations that normally take the cluster a few seconds at most. It is generous because test
/// machines are busy.
pub const DEADLINE: Duration = Duration::from_secs(90);
/// The pause between two checks of an awaited condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A datanode's process, data directories and address. The datanode may be running or stopped.
#[derive(Debug)]
pub struct Datanode {
    /// The datanode's process.
    pub server: Server,
    /// The first data directory. It is the only one unless the [`Layout`] specifies more.
    pub dir: PathBuf,
    /// All of the datanode's data directories.
    pub dirs: Vec<PathBuf>,
    /// `HOST:PORT` on which the datanode serves block reads and writes.
    pub address: String,
    _port: Option<ReservedPort>,
}

/// A running test cluster: a namenode or a [`group`] of them, and some datanodes.
#[derive(Debug)]
pub struct Cluster {
    /// The first namenode's process.
    pub namenode: Server,
    /// All namenodes ever added, in order. [`server`](Self::server) returns their processes.
    pub namenodes: Vec<Namenode>,
    /// All datanodes that were ever added, in the order of their indexes.
    pub datanodes: Vec<Datanode>,
    /// The virtual network that connects the servers, or `None` if they all listen on loopback.
    pub network: Option<Network>,
    /// The credentials file with which clients and commands authenticate, once the cluster is secured.
    pub credentials: Option<PathBuf>,
    /// The processes of all namenodes after the first.
    added: Vec<Server>,
    address: String,
    settings: PathBuf,
    datanode_dirs: Vec<Vec<PathBuf>>,
    is_encrypted: bool,
    dir: TempDir,
}

impl Cluster {
    /// Starts a namenode and `datanodes` datanodes in one rack, and waits until all are live.
    pub async fn start(datanodes: usize) -> Self {
        Self::start_as(Layout::new(datanodes)).await
    }

    /// Like [`start`](Self::start), but starts one datanode for each entry of `racks`.
    pub async fn start_in_racks(racks: &[&str]) -> Self {
        Self::start_as(Layout::in_racks(racks)).await
    }

    /// Like [`start`](Self::start), but with the configuration in `layout`.
    pub async fn start_as(layout: Layout) -> Self {
        let dir = tempfile::Builder::new().prefix("doldam-test-").tempdir().unwrap();
        let settings = dir.path().join("config.toml");
        std::fs::write(&settings, &layout.settings).unwrap();
        let network = layout.network;
        let namenode_dir = layout.namenode_dir.unwrap_or_else(|| dir.path().join("namenode"));
        let first = Namenode::new(network.as_ref(), 0, namenode_dir, layout.namenodes.is_some());
        let command = || {
            let mut command = first.command(network.as_ref(), &settings);
            command.args(layout.is_secure.then_some("--secure"));
            command
        };
        // A namenode that formatted itself would wait for a datanode.
        if layout.racks.is_empty() && !first.dir.join("VERSION").exists() {
            let formatted = command().arg("--format").output().unwrap();
            assert!(formatted.status.success(), "{formatted:?}");
        }
        let namenode = Server::start("namenode", command(), &dir.path().join("namenode.log"));
        let (datanodes, datanode_dirs) = (Vec::new(), layout.datanode_dirs);
        let mut cluster = Self {
            namenode,
            address: first.address.clone(),
            namenodes: vec![first],
            added: Vec::new(),
            datanodes,
            network,
            credentials: None,
            settings,
            datanode_dirs,
            is_encrypted: layout.is_encrypted,
            dir,
        };
        if layout.is_secure {
            cluster.log_in_as_admin().await;
        }
        let namenodes = layout.namenodes.unwrap_or(1);
        for _ in 1..namenodes {
            cluster.add_namenode();
        }
        for rack in &layout.racks {
            cluster.add_datanode(rack);
        }
        if namenodes > 1 {
            cluster.wait_for_group(&(0..namenodes).collect::<Vec<_>>()).await;
        }
        cluster.wait_until_live(layout.racks.len()).await;
        cluster
    }

    /// Starts another datanode and returns its index. Does not wait for it to register.
    pub fn add_datanode(&mut self, rack: &str) -> usize {
        let index = self.datanodes.len();
        let namenode = self.address.clone();
        self.add_datanode_with(rack, &namenode, None);
        index
    }

    /// Like [`add_datanode`](Self::add_datanode), but the datanode connects to the address `namenode`. If `advertise`
    /// is given, it maps the datanode's listen address to the address that the datanode advertises.
    pub fn add_datanode_with(
        &mut self,
        rack: &str,
        namenode: &str,
        advertise: Option<&mut dyn FnMut(&str) -> String>,
    ) {
        let index = self.datanodes.len();
        let host = Host::Datanode(index);
        let (listen, port) = place(self.network.as_ref(), host);
        let address = advertise.map_or_else(|| listen.clone(), |advertise| advertise(&listen));
        let name = format!("datanode-{index}");
        let usual = vec![self.dir.path().join(&name)];
        let dirs = self.datanode_dirs.get(index).cloned().unwrap_or(usual);
        let mut command = server_command(self.network.as_ref(), host, "datanode", &self.settings);
        for dir in &dirs {
            command.arg("--dir").arg(dir);
        }
        command.args(["--listen", &listen, "--advertise", &address, "--rack", rack]);
        command.args(["--namenode", namenode]);
        if self.is_encrypted {
            command.arg("--disk-key-file").arg(self.machine_key(index));
        }
        self.invite(&mut command, "datanode");
        let log = self.dir.path().join(format!("{name}.log"));
        let server = Server::start(&name, command, &log);
        let dir = dirs[0].clone();
        self.datanodes.push(Datanode { server, dir, dirs, address, _port: port });
    }

    /// Returns `HOST:PORT` of the namenode, or of all namenodes separated by commas.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns a temporary directory for the test's own files.
    pub fn folder(&self) -> &Path {
        self.dir.path()
    }

    /// Connects a new client. Panics if the namenode does not respond in time.
    pub async fn client(&self) -> Client {
        self.until("the namenode answers", || async { self.connect().await.ok() }).await
    }

    /// Runs `doldam` with `arguments` against this cluster and waits for it to exit.
    pub fn doldam<S: AsRef<std::ffi::OsStr>>(&self, arguments: &[S]) -> Output {
        let mut command = Command::new(process::binary());
        command.args(["--namenode", &self.address]).args(arguments);
        process::clean_environment(&mut command);
        command.envs(self.credentials.iter().map(|file| ("DOLDAM_CREDENTIALS", file)));
        command.output().unwrap()
    }

    /// Like [`doldam`](Self::doldam), but returns the standard output, and panics unless the exit code is 0.
    pub fn doldam_ok<S: AsRef<std::ffi::OsStr> + std::fmt::Debug>(
        &self,
        arguments: &[S],
    ) -> String {
        let output = self.doldam(arguments);
        let errors = String::from_utf8_lossy(&output.stderr);
        let (status, printed) = (output.status, String::from_utf8(output.stdout).unwrap());
        assert!(status.success(), "doldam {arguments:?}: {status}\n{printed:.2000}{errors}");
        printed
    }

    /// Returns the namenode's cluster report, or `None` if the namenode does not respond.
    pub async fn report(&self) -> Option<ClusterReport> {
        let client = self.connect().await.ok()?;
        client.report().await.ok()
    }

    /// Waits until exactly `count` datanodes are live.
    pub async fn wait_until_live(&self, count: usize) {
        self.until(&format!("{count} datanodes are live"), || async {
            let report = self.report().await?;
            (live(&report) == count).then_some(())
        })
        .await;
    }

    /// Runs `fsck` on `path` and returns every file with all of its blocks, or `None` if the request fails.
    pub async fn fsck(&self, path: &str) -> Option<Vec<FsckFile>> {
        let client = self.connect().await.ok()?;
        client.fsck(path, false).try_collect().await.ok()
    }

    /// Waits until every block under `path` has exactly its configured number of replicas, all healthy and on live
    /// datanodes.
    pub async fn wait_until_healed(&self, path: &str) -> Vec<FsckFile> {
        let what = format!("everything under {path} has its replicas");
        self.until(&what, || async {
            self.fsck(path).await.filter(|files| files.iter().all(is_fully_replicated))
        })
        .await
    }

    /// Waits until `doldam fsck` on `path` exits with `code`: 0 if it finds no problem, 1 otherwise. A single run is
    /// not enough, because on a busy machine a datanode can be briefly unresponsive, and its replicas then count as
    /// missing.
    pub async fn wait_until_fsck(&self, path: &str, code: i32) {
        self.until(&format!("`fsck {path}` exits with {code}"), || async {
            self.doldam(&["fsck", path]).status.code().filter(|found| *found == code)
        })
        .await;
    }

    /// Polls `question` until it returns `Some`. On timeout, panics and prints the cluster state and all server logs.
    pub async fn until<T, F: Future<Output = Option<T>>>(
        &self,
        what: &str,
        mut question: impl FnMut() -> F,
    ) -> T {
        let answer = timeout(DEADLINE, async {
            loop {
                if let Some(answer) = question().await {
                    return answer;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        let Ok(answer) = answer.await else {
            panic!("not within {DEADLINE:?}: {what}{}", self.state().await)
        };
        answer
    }

    /// Returns the index of the datanode at `address`.
    pub fn index_of(&self, address: &str) -> usize {
        self.datanodes.iter().position(|node| node.address == address).unwrap()
    }

    /// Describes the cluster for a failure message: the cluster report, up to three unhealthy files, and the group
    /// membership as each namenode sees it.
    async fn state(&self) -> String {
        let report = timeout(Duration::from_secs(5), self.report()).await.ok().flatten();
        let findings = timeout(Duration::from_secs(5), self.fsck("/")).await.ok().flatten();
        let findings: Vec<FsckFile> = findings
            .unwrap_or_default()
            .into_iter()
            .filter(|file| !is_fully_replicated(file))
            .take(3)
            .collect();
        let views = self.describe_views().await;
        format!("\nreport: {report:#?}\nnot whole: {findings:#?}{views}")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let datanodes = self.datanodes.iter().map(|node| &node.server);
            for server in datanodes.chain([&self.namenode]).chain(&self.added) {
                server.print_log();
            }
        }
    }
}

/// Counts the live datanodes in `report`.
pub fn live(report: &ClusterReport) -> usize {
    report.datanodes.iter().filter(|node| node.node.state == NodeState::Live).count()
}

/// Returns whether each block of `file` has exactly its configured number of replicas, all healthy and on live
/// datanodes.
pub fn is_fully_replicated(file: &FsckFile) -> bool {
    let blocks_are_whole = file.blocks.iter().all(|block| {
        block.health == BlockHealth::Healthy
            && block.bad_replicas.is_empty()
            && block.live == file.replication
            && block.replicas.len() == file.replication as usize
    });
    file.health == BlockHealth::Healthy && blocks_are_whole
}

/// Chooses a server's listen address: its host's address in `network`, or else a reserved loopback port.
fn place(network: Option<&Network>, host: Host) -> (String, Option<ReservedPort>) {
    if let Some(network) = network {
        return (network.address(host), None);
    }
    let port = ReservedPort::take();
    (format!("127.0.0.1:{}", port.number()), Some(port))
}

fn server_command(network: Option<&Network>, host: Host, kind: &str, settings: &Path) -> Command {
    let mut command = match network {
        Some(network) => network.command(host, process::binary()),
        None => Command::new(process::binary()),
    };
    command.arg("--config").arg(settings).arg(kind).args(network.map(|_| "--insecure"));
    process::clean_environment(&mut command);
    command
}
