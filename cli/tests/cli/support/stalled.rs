//! A cluster whose datanode never responds, for testing signals and errors while a command waits for data.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use super::{Finished, Home, Server, noise, runs_until};

/// A cluster with a paused datanode and two files: `/a` (1 MiB) and `/empty`.
pub(crate) struct Stalled {
    /// The only datanode.
    pub(crate) datanode: Server,
    namenode: Server,
    /// The directory for local files. It contains the download directory `into`.
    pub(crate) home: Home,
}

impl Stalled {
    /// Starts the cluster, stores the two files and pauses the datanode.
    pub(crate) fn start() -> Self {
        // The namenode must keep offering the paused datanode, however long a test takes.
        let home = Home::of_servers("suspect_after = '1h'\ndead_after = '2h'");
        let listen = ["--listen", "127.0.0.1:0"];
        let namenode = Server::start(&home, &[&["namenode", "--dir", "nn"], &listen[..]].concat());
        let at = ["--namenode", &namenode.address];
        let start = [&["datanode", "--dir", "dn"], &listen[..], &at[..]].concat();
        let datanode = Server::start(&home, &start);
        home.wait_until_live(&namenode.address, 1);
        home.write("a", noise(10, 1 << 20));
        home.write("empty", "");
        std::fs::create_dir(home.path("into")).unwrap();
        let stalled = Self { datanode, namenode, home };
        stalled.run(&["put", "--replication", "1", "a", "empty", "/"]).ok();
        stalled.datanode.freeze();
        stalled
    }

    /// Runs a command against this cluster and waits for it to exit.
    pub(crate) fn run(&self, arguments: &[&str]) -> Finished {
        let at = ["--namenode", &self.namenode.address];
        self.home.run(&[&at, arguments].concat())
    }

    /// Starts a command that writes to the directory `into`, and waits until a new file appears there.
    pub(crate) fn begin(&self, arguments: &[&str]) -> Child {
        self.begin_by(self.home.command(), arguments)
    }

    /// Like [`begin`](Self::begin), but sets the SIGHUP disposition to `default` or `ignore` instead of inheriting it
    /// from the test process.
    pub(crate) fn begin_on_terminal(&self, disposition: &str, arguments: &[&str]) -> Child {
        let binary = self.home.command();
        let mut command = Command::new("env");
        command.env_clear().env("HOME", self.home.path("")).current_dir(self.home.path(""));
        command.arg(format!("--{disposition}-signal=HUP")).arg(binary.get_program());
        self.begin_by(command, arguments)
    }

    fn begin_by(&self, command: Command, arguments: &[&str]) -> Child {
        let before = self.begun().len();
        self.spawn(command, arguments, || self.begun().len() != before)
    }

    /// Starts a command and waits until `has_begun` returns true.
    pub(crate) fn begin_until(&self, arguments: &[&str], has_begun: impl Fn() -> bool) -> Child {
        self.spawn(self.home.command(), arguments, has_begun)
    }

    fn spawn(
        &self,
        mut command: Command,
        arguments: &[&str],
        has_begun: impl Fn() -> bool,
    ) -> Child {
        // The command must not time out on the paused datanode before the test ends it.
        command.args(["--namenode", &self.namenode.address, "--timeout", "1h"]).args(arguments);
        let mut process = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        runs_until(&mut process, has_begun);
        process
    }

    /// Returns the number of files and directories in the cluster, including unfinished files.
    pub(crate) fn names(&self) -> u64 {
        let quotas = self.run(&["--json", "quota", "ls", "/"]).ok().json();
        quotas[0]["names"].as_u64().unwrap()
    }

    /// Whether a command is connected to the datanode. A command that writes has then received the response that
    /// created its file. If it is interrupted earlier, it cannot abort the write.
    pub(crate) fn has_client(&self) -> bool {
        let port: u16 = self.datanode.address.rsplit_once(':').unwrap().1.parse().unwrap();
        // The port of the remote address, followed by the state ESTABLISHED.
        let connected = format!(":{port:04X} 01 ");
        std::fs::read_to_string("/proc/net/tcp").unwrap().contains(&connected)
    }

    /// Returns the paths of the files in the local directory `into`.
    pub(crate) fn begun(&self) -> Vec<PathBuf> {
        let found = std::fs::read_dir(self.home.path("into")).unwrap();
        found.map(|entry| entry.unwrap().path()).collect()
    }
}
