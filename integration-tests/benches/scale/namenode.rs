//! The namenode that is measured: a process of its own.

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

/// Longest wait for an answer: a start replays a journal first.
const TIMEOUT: Duration = Duration::from_mins(5);
/// Between two looks whether the port is open.
const LOOK_EVERY: Duration = Duration::from_millis(1);
/// Connections of the client that measures.
const CONNECTIONS: usize = 2;

/// A namenode on a folder that was filled.
pub(crate) struct Namenode {
    server: Server,
    port: ReservedPort,
    seams: Seams,
}

/// From the start of the process to its first answer.
#[derive(Debug, Serialize)]
pub(crate) struct Restart {
    secs: f64,
    /// Of the namenode.
    cpu_secs: f64,
}

impl Namenode {
    /// Starts it on `dir`. Datanodes that nobody simulates are not missed before the measurement ends.
    pub(crate) fn start(dir: &Path, log: &Path) -> Self {
        let port = ReservedPort::take();
        let mut command = Command::new(process::binary());
        command.arg("namenode").arg("--dir").arg(dir);
        command.args(["--listen", &format!("127.0.0.1:{}", port.number())]);
        command.args(["--suspect-after", "1h", "--dead-after", "2h"]);
        process::clean_environment(&mut command);
        let server = Server::start("namenode", command, log);
        Self { server, port, seams: Seams::system() }
    }

    /// `HOST:PORT`.
    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port.number())
    }

    /// `kill -9`, then the start until it answers what `path` is, and a client.
    pub(crate) async fn restart(&mut self, path: &str) -> Outcome<(Restart, Client)> {
        self.server.kill();
        let began = self.seams.clock.now();
        self.server.restart();
        let client = self.client(path).await?;
        let secs = self.seams.clock.now().saturating_sub(began).as_secs_f64();
        let cpu_secs = machine::whole_cpu_secs(self.id())?;
        Ok((Restart { secs: round(secs), cpu_secs: round(cpu_secs) }, client))
    }

    /// A client, as soon as the namenode answers what `path` is.
    pub(crate) async fn client(&self, path: &str) -> Outcome<Client> {
        let deadline = self.seams.clock.now() + TIMEOUT;
        // The client itself would wait longer and longer between its attempts.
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
