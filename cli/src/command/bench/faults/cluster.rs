//! A temporary cluster of child processes that a measurement can kill and pause. Dropping it kills all of them.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use doldam_client::{Client, ClientConfig, ClusterReport, NodeState};
use doldam_runtime::clock::Uptime;
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::TcpSocket;

use crate::error::CommandError;
use crate::session::Session;

/// The timeout for the cluster to reach a state that a measurement is waiting for.
const TRUE_WITHIN: Duration = Duration::from_mins(5);
/// How often the cluster's state is polled during such a wait.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A server: the command that starts it, and its process if it is running.
struct Server {
    command: Command,
    child: Option<Child>,
}

impl Server {
    fn start(mut command: Command, log: &Path) -> Result<Self, CommandError> {
        let file = std::fs::File::create(log).map_err(CommandError::local("write", log))?;
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(file);
        let mut server = Self { command, child: None };
        server.restart()?;
        Ok(server)
    }

    fn restart(&mut self) -> Result<(), CommandError> {
        let program = PathBuf::from(self.command.get_program());
        let child = self.command.spawn().map_err(CommandError::local("start", program))?;
        self.child = Some(child);
        Ok(())
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // This fails only if the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    fn signal(&self, signal: Signal) -> Result<(), CommandError> {
        let pid = self.child.as_ref().and_then(|child| Pid::from_raw(child.id().cast_signed()));
        let sent = pid.map_or(Ok(()), |pid| kill_process(pid, signal));
        sent.map_err(|cause| CommandError::local("signal", "a server")(cause.into()))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A failure that a measurement injects into a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The process is killed with `kill -9`.
    Killed,
    /// The process is paused with `kill -STOP`: its connections stay open, but it does not respond.
    Stopped,
}

/// One namenode and several datanodes, each a child process.
pub(super) struct Cluster<'a> {
    session: &'a Session,
    /// `HOST:PORT` of the namenode.
    address: String,
    namenode: Server,
    datanodes: Vec<Server>,
    root: PathBuf,
    _ports: Vec<TcpSocket>,
}

impl<'a> Cluster<'a> {
    /// Starts a cluster with its data under `root`, and waits until all datanodes are live.
    pub(super) async fn start(
        session: &'a Session,
        root: &Path,
        datanodes: usize,
        settings: &str,
    ) -> Result<Self, CommandError> {
        let config = root.join("config.toml");
        std::fs::write(&config, settings).map_err(CommandError::local("write", &config))?;
        let program = std::env::current_exe().map_err(CommandError::local("find", "doldam"))?;
        let command = |kind: &str, dir: &str| {
            let mut command = Command::new(&program);
            for (name, _) in std::env::vars_os() {
                if name.to_string_lossy().starts_with("DOLDAM_") {
                    command.env_remove(name);
                }
            }
            command.arg("--config").arg(&config).arg(kind).arg("--dir").arg(root.join(dir));
            command
        };
        let held: io::Result<(Vec<_>, Vec<_>)> = (0..=datanodes).map(|_| hold_port()).collect();
        let (ports, mut addresses) = held.map_err(CommandError::local("listen on", "127.0.0.1"))?;
        let address = addresses.remove(0);
        let mut namenode = command("namenode", "namenode");
        namenode.args(["--listen", &address]);
        let namenode = Server::start(namenode, &root.join("namenode.log"))?;
        let mut servers = Vec::new();
        for (index, listen) in addresses.iter().enumerate() {
            let name = format!("datanode-{index}");
            let mut datanode = command("datanode", &name);
            datanode.args(["--listen", listen, "--namenode", &address]);
            servers.push(Server::start(datanode, &root.join(format!("{name}.log")))?);
        }
        let root = root.to_owned();
        let datanodes = servers;
        let cluster = Self { session, address, namenode, datanodes, root, _ports: ports };
        cluster.wait_until_live(cluster.datanodes.len()).await?;
        Ok(cluster)
    }

    /// Connects a new client to this cluster.
    pub(super) async fn client(&self) -> Result<Client, CommandError> {
        let config = ClientConfig { connect_timeout: TRUE_WITHIN, ..ClientConfig::default() };
        let builder = Client::builder().namenodes([&self.address]).config(config);
        builder.connect().await.map_err(CommandError::cluster("reach", &self.address))
    }

    /// Returns the index of a datanode that is currently receiving a block, or 0 if there is none.
    pub(super) fn busy(&self) -> usize {
        let is_busy = |index: &usize| {
            let writing = self.root.join(format!("datanode-{index}/writing"));
            std::fs::read_dir(writing).is_ok_and(|mut entries| entries.next().is_some())
        };
        (0..self.datanodes.len()).find(is_busy).unwrap_or(0)
    }

    /// Returns the number of bytes in queued and running re-replication transfers.
    pub(super) async fn pending_repair_bytes(&self) -> Result<u64, CommandError> {
        let repair = self.client().await?.repair(0, 0).await;
        Ok(repair.map_err(CommandError::cluster("query", &self.address))?.todo_bytes)
    }

    /// Injects `fault` into a datanode.
    pub(super) fn inject_fault(
        &mut self,
        datanode: usize,
        fault: Fault,
    ) -> Result<(), CommandError> {
        match fault {
            Fault::Killed => {
                self.datanodes[datanode].kill();
                Ok(())
            }
            Fault::Stopped => self.datanodes[datanode].signal(Signal::STOP),
        }
    }

    /// Restarts or resumes the datanode after `fault`, and waits until all datanodes are live and all blocks are fully
    /// replicated.
    pub(super) async fn clear_fault(
        &mut self,
        datanode: usize,
        fault: Fault,
    ) -> Result<(), CommandError> {
        match fault {
            Fault::Killed => self.datanodes[datanode].restart()?,
            Fault::Stopped => self.datanodes[datanode].signal(Signal::CONT)?,
        }
        self.wait_until_live(self.datanodes.len()).await?;
        self.wait_until_replicated().await
    }

    /// Kills the namenode with `kill -9` and starts it again.
    pub(super) fn restart_namenode(&mut self) -> Result<(), CommandError> {
        self.namenode.kill();
        self.namenode.restart()
    }

    /// Waits until `count` datanodes are live.
    async fn wait_until_live(&self, count: usize) -> Result<(), CommandError> {
        let live = |report: &ClusterReport| {
            let live = report.datanodes.iter().filter(|node| node.node.state == NodeState::Live);
            live.count() == count
        };
        self.until("all datanodes are live", live).await.map(drop)
    }

    /// Waits until no block is under-replicated or missing.
    pub(super) async fn wait_until_replicated(&self) -> Result<(), CommandError> {
        let whole = |report: &ClusterReport| report.under_replicated + report.missing == 0;
        self.until("every block is fully replicated", whole).await.map(drop)
    }

    /// Waits until all blocks are fully replicated and no re-replication is running or queued.
    pub(super) async fn wait_until_idle(&self) -> Result<(), CommandError> {
        let idle = |report: &ClusterReport| {
            let lacking = report.under_replicated + report.missing;
            lacking + report.repairs_running + report.repairs_waiting == 0
        };
        self.until("no repair is running", idle).await.map(drop)
    }

    /// Polls the cluster report until `is_true` holds, and returns the time at which it did.
    pub(super) async fn until(
        &self,
        what: &str,
        is_true: impl Fn(&ClusterReport) -> bool,
    ) -> Result<Uptime, CommandError> {
        let client = self.client().await?;
        let deadline = self.session.now() + TRUE_WITHIN;
        while self.session.now() < deadline {
            if client.report().await.is_ok_and(|report| is_true(&report)) {
                return Ok(self.session.now());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(CommandError::Unmet {
            what: format!("timed out after {TRUE_WITHIN:?} waiting until {what}"),
            next_step: format!("see the logs in {}", self.root.display()),
        })
    }
}

/// Reserves a local port and returns its socket and `HOST:PORT`, so that no other program gets the port while its
/// server is down. The server can still listen on it, because both sockets set `SO_REUSEADDR` and this one never
/// listens.
fn hold_port() -> io::Result<(TcpSocket, String)> {
    let held = TcpSocket::new_v4()?;
    held.set_reuseaddr(true)?;
    held.bind(([127, 0, 0, 1], 0).into())?;
    let address = held.local_addr()?.to_string();
    Ok((held, address))
}
