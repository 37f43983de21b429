//! A cluster of real processes on this machine, in a folder of its own, that a test may hurt as it likes.
//!
//! Nothing here waits a fixed time: whatever must come true is asked for again and again until a deadline, and what
//! the servers wrote is printed when it does not. All processes end when the [`Cluster`] is dropped.
//!
//! * [`layout`]: what a cluster is like before it starts.
//! * [`group`]: several namenodes.
//! * [`security`]: credentials and join tokens.
//! * [`fixture`]: data directories written by released versions.
//! * [`process`]: one server: start, stop, `kill -9`, its log.
//! * [`port`]: ports that no other test takes.
//! * [`disk_fault`]: what is stored where, and flipping bits of it.
//! * [`content`]: bytes that can be told from each other.
//! * [`midway`]: to disturb a transfer when it has come far enough.
//! * [`sandbox`]: a test in a world of its own, whose mounts and networks end with it.
//! * [`mount`]: small disks, disks that fill up, disks that lose power.
//! * [`network`]: hosts of their own, and the wires between them, to be cut one by one.
//! * [`relay`]: a wire that is slow or silent, without any privilege.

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

/// Longest wait for anything that takes the cluster a few seconds at most; generous, since machines are busy.
pub const DEADLINE: Duration = Duration::from_secs(90);
/// Between two looks whether something has come true.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A datanode: its server, its folders and its address, whether it runs or not.
#[derive(Debug)]
pub struct Datanode {
    /// The process.
    pub server: Server,
    /// Its first data folder, and the only one unless the [`Layout`] says otherwise.
    pub dir: PathBuf,
    /// All its data folders.
    pub dirs: Vec<PathBuf>,
    /// `HOST:PORT` of its block stream server.
    pub address: String,
    _port: Option<ReservedPort>,
}

/// A namenode, or a [`group`] of them, and some datanodes.
#[derive(Debug)]
pub struct Cluster {
    /// The first namenode's process.
    pub namenode: Server,
    /// All namenodes ever added, in order. [`server`](Self::server) returns their processes.
    pub namenodes: Vec<Namenode>,
    /// All datanodes ever added, in order.
    pub datanodes: Vec<Datanode>,
    /// The network they are in, if they are not all on loopback.
    pub network: Option<Network>,
    /// The credentials file with which clients and commands authenticate, once the cluster is secured.
    pub credentials: Option<PathBuf>,
    /// The processes of all namenodes after the first.
    added: Vec<Server>,
    address: String,
    settings: PathBuf,
    datanode_dirs: Vec<Vec<PathBuf>>,
    dir: TempDir,
}

impl Cluster {
    /// Starts a namenode and `datanodes` datanodes in one rack, and waits until all are live.
    pub async fn start(datanodes: usize) -> Self {
        Self::start_as(Layout::new(datanodes)).await
    }

    /// As [`start`](Self::start), a datanode in each of `racks`.
    pub async fn start_in_racks(racks: &[&str]) -> Self {
        Self::start_as(Layout::in_racks(racks)).await
    }

    /// As [`start`](Self::start), in all detail.
    pub async fn start_as(layout: Layout) -> Self {
        let dir = tempfile::Builder::new().prefix("doldam-test-").tempdir().unwrap();
        let settings = dir.path().join("config.toml");
        std::fs::write(&settings, &layout.settings).unwrap();
        let network = layout.network;
        let namenode_dir = layout.namenode_dir.unwrap_or_else(|| dir.path().join("namenode"));
        let first = Namenode::new(network.as_ref(), 0, namenode_dir, layout.namenodes.is_some());
        let mut command = first.command(network.as_ref(), &settings);
        command.args(layout.is_secure.then_some("--secure"));
        let namenode = Server::start("namenode", command, &dir.path().join("namenode.log"));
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

    /// Starts one more datanode, without waiting for it; returns its index.
    pub fn add_datanode(&mut self, rack: &str) -> usize {
        let index = self.datanodes.len();
        let namenode = self.address.clone();
        self.add_datanode_with(rack, &namenode, None);
        index
    }

    /// As [`add_datanode`](Self::add_datanode), one that finds the namenode at `namenode`; others are told to find it
    /// where `advertise` says, given its own address.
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
        self.invite(&mut command, "datanode");
        let log = self.dir.path().join(format!("{name}.log"));
        let server = Server::start(&name, command, &log);
        let dir = dirs[0].clone();
        self.datanodes.push(Datanode { server, dir, dirs, address, _port: port });
    }

    /// `HOST:PORT` of the namenode, or of all namenodes separated by commas.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// A folder for the files of the test.
    pub fn folder(&self) -> &Path {
        self.dir.path()
    }

    /// A client of its own; panics if the namenode does not answer.
    pub async fn client(&self) -> Client {
        self.until("the namenode answers", || async { self.connect().await.ok() }).await
    }

    /// Runs `doldam` with `arguments` against this cluster, to its end.
    pub fn doldam<S: AsRef<std::ffi::OsStr>>(&self, arguments: &[S]) -> Output {
        let mut command = Command::new(process::binary());
        command.args(["--namenode", &self.address]).args(arguments);
        process::clean_environment(&mut command);
        command.envs(self.credentials.iter().map(|file| ("DOLDAM_CREDENTIALS", file)));
        command.output().unwrap()
    }

    /// As [`doldam`](Self::doldam); panics unless it exits with 0, and returns what it printed.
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

    /// What the namenode reports, or `None` while it does not answer.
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

    /// What `fsck` finds under `path`, each file with all its blocks.
    pub async fn fsck(&self, path: &str) -> Option<Vec<FsckFile>> {
        let client = self.connect().await.ok()?;
        client.fsck(path, false).try_collect().await.ok()
    }

    /// Waits until every block under `path` has all its replicas, good and on live nodes, and none too many.
    pub async fn wait_until_healed(&self, path: &str) -> Vec<FsckFile> {
        let what = format!("everything under {path} has its replicas");
        self.until(&what, || async {
            self.fsck(path).await.filter(|files| files.iter().all(is_whole))
        })
        .await
    }

    /// Waits until `doldam fsck` exits with `code` for what is under `path`: 0 if it finds nothing, 1 if it does. Any
    /// datanode may be silent for a moment on a busy machine, and its replicas are missed then.
    pub async fn wait_until_fsck(&self, path: &str, code: i32) {
        self.until(&format!("`fsck {path}` exits with {code}"), || async {
            self.doldam(&["fsck", path]).status.code().filter(|found| *found == code)
        })
        .await;
    }

    /// Asks `question` again and again until it has an answer; panics with all logs if it has none in time.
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

    /// Index of the datanode at `address`.
    pub fn index_of(&self, address: &str) -> usize {
        self.datanodes.iter().position(|node| node.address == address).unwrap()
    }

    /// For a failed test: what the namenode reports and what each server wrote last.
    async fn state(&self) -> String {
        let report = timeout(Duration::from_secs(5), self.report()).await.ok().flatten();
        let findings = timeout(Duration::from_secs(5), self.fsck("/")).await.ok().flatten();
        let findings: Vec<FsckFile> = findings
            .unwrap_or_default()
            .into_iter()
            .filter(|file| !is_whole(file))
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

/// How many datanodes of a report are live.
pub fn live(report: &ClusterReport) -> usize {
    report.datanodes.iter().filter(|node| node.node.state == NodeState::Live).count()
}

/// Whether each block has exactly the replicas it should have, all good and on live nodes.
pub fn is_whole(file: &FsckFile) -> bool {
    let blocks_are_whole = file.blocks.iter().all(|block| {
        block.health == BlockHealth::Healthy
            && block.bad_replicas.is_empty()
            && block.live == file.replication
            && block.replicas.len() == file.replication as usize
    });
    file.health == BlockHealth::Healthy && blocks_are_whole
}

/// Where a server listens.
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
    command.arg("--config").arg(settings).arg(kind);
    process::clean_environment(&mut command);
    command
}
