//! Runs the namenode under measurement as a separate process.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use doldam_client::{Client, ClientConfig};
use doldam_integration_tests::cluster::port::ReservedPort;
use doldam_integration_tests::cluster::process::{self, Server};
use doldam_runtime::Seams;
use serde::Serialize;

use crate::Outcome;
use crate::machine::{self, Memory, round};

/// Timeout for namenode responses. It is long because a starting namenode first replays its journal.
const TIMEOUT: Duration = Duration::from_mins(5);
/// The interval between checks whether the namenode's port is open.
const LOOK_EVERY: Duration = Duration::from_millis(1);
/// The number of connections that the measuring client opens.
const CONNECTIONS: usize = 2;

/// A namenode process that runs on a populated directory.
pub(crate) struct Namenode {
    pub(crate) server: Server,
    port: ReservedPort,
    seams: Seams,
}

/// The cost of a restart, from the start of the process to its first response.
#[derive(Debug, Serialize)]
pub(crate) struct Restart {
    secs: f64,
    /// The namenode's CPU time.
    cpu_secs: f64,
}

impl Namenode {
    /// Starts a namenode on `dir`. Its heartbeat timeouts are very long, so registered datanodes that send no
    /// heartbeats do not become stale or dead during the measurement.
    pub(crate) fn start(dir: &Path, log: &Path) -> Self {
        let options = ["--suspect-after", "1h", "--dead-after", "2h"];
        Self::start_as(Command::new(process::binary()), dir, log, &options)
    }

    /// Starts a namenode with these options, and a `command` that runs the binary.
    pub(crate) fn start_as(mut command: Command, dir: &Path, log: &Path, options: &[&str]) -> Self {
        let port = ReservedPort::take();
        command.arg("namenode").arg("--dir").arg(dir);
        command.args(["--listen", &format!("127.0.0.1:{}", port.number())]);
        command.args(options);
        process::clean_environment(&mut command);
        let server = Server::start("namenode", command, log);
        Self { server, port, seams: Seams::system() }
    }

    /// Returns the namenode's `HOST:PORT`.
    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port.number())
    }

    /// Kills the namenode with `kill -9` and restarts it. Returns a connected client, and the time and CPU used until
    /// the namenode responded to a stat of `path`.
    pub(crate) async fn restart(&mut self, path: &str) -> Outcome<(Restart, Client)> {
        self.server.kill();
        let began = self.seams.clock.now();
        self.server.restart();
        let client = self.client(path).await?;
        let secs = self.seams.clock.now().saturating_sub(began).as_secs_f64();
        let cpu_secs = machine::whole_cpu_secs(self.id())?;
        Ok((Restart { secs: round(secs), cpu_secs: round(cpu_secs) }, client))
    }

    /// Returns a client as soon as the namenode responds to a stat of `path`.
    pub(crate) async fn client(&self, path: &str) -> Outcome<Client> {
        let deadline = self.seams.clock.now() + TIMEOUT;
        // Poll the port directly, because the client's backoff would inflate the measured time.
        while self.seams.net.connect(&self.address()).await.is_err() {
            if self.seams.clock.now() > deadline {
                return Err("the namenode does not start".into());
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        let config = ClientConfig {
            connect_timeout: TIMEOUT,
            attempt_timeout: TIMEOUT,
            operation_timeout: TIMEOUT,
            metadata_channels: CONNECTIONS,
            ..ClientConfig::default()
        };
        let builder = Client::builder().namenodes([self.address()]).config(config);
        let client = builder.connect().await?;
        client.stat(path).await?;
        Ok(client)
    }

    pub(crate) fn memory(&self) -> Outcome<Memory> {
        machine::memory(self.id())
    }

    pub(crate) fn cpu_secs(&self) -> Outcome<f64> {
        machine::cpu_secs(self.id())
    }

    pub(crate) fn id(&self) -> u32 {
        self.server.id()
    }
}
