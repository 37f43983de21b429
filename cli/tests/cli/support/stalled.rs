//! A cluster that gives nothing, for what can happen to a command while it waits.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use super::{Finished, Home, Server, noise, runs_until};

/// It holds the files `/a`, of 1 MiB, and `/empty`. Its datanode is frozen.
pub(crate) struct Stalled {
    /// The one there is.
    pub(crate) datanode: Server,
    namenode: Server,
    /// For local files; the folder `into` is there.
    pub(crate) home: Home,
}

impl Stalled {
    /// Starts it.
    pub(crate) fn start() -> Self {
        let home = Home::of_servers("");
        let listen = ["--listen", "127.0.0.1:0"];
        let namenode = Server::start(&home, &[&["namenode", "--dir", "nn"], &listen[..]].concat());
        let at = ["--namenode", &namenode.address];
        let start = [&["datanode", "--dir", "dn"], &listen[..], &at[..]].concat();
        let datanode = Server::start(&home, &start);
        home.write("a", noise(10, 1 << 20));
        home.write("empty", "");
        std::fs::create_dir(home.path("into")).unwrap();
        let stalled = Self { datanode, namenode, home };
        stalled.run(&["put", "--replication", "1", "a", "empty", "/"]).ok();
        stalled.datanode.freeze();
        stalled
    }

    /// Runs a command against it to its end.
    pub(crate) fn run(&self, arguments: &[&str]) -> Finished {
        let at = ["--namenode", &self.namenode.address];
        self.home.run(&[&at, arguments].concat())
    }

    /// Starts a command that writes to the folder `into`, and waits until there is a file more.
    pub(crate) fn begin(&self, arguments: &[&str]) -> Child {
        self.begin_by(self.home.command(), arguments)
    }

    /// As [`begin`](Self::begin), with the `default` for the end of a terminal, or told to `ignore` it, whatever the
    /// tests were told.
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

    /// Starts a command, and waits until it `has_begun`.
    pub(crate) fn begin_until(&self, arguments: &[&str], has_begun: impl Fn() -> bool) -> Child {
        self.spawn(self.home.command(), arguments, has_begun)
    }

    fn spawn(
        &self,
        mut command: Command,
        arguments: &[&str],
        has_begun: impl Fn() -> bool,
    ) -> Child {
        command.args(["--namenode", &self.namenode.address]).args(arguments);
        let mut process = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        runs_until(&mut process, has_begun);
        process
    }

    /// How many files and directories there are in the cluster, with files that are not finished.
    pub(crate) fn names(&self) -> u64 {
        let quotas = self.run(&["--json", "quota", "ls", "/"]).ok().json();
        quotas[0]["names"].as_u64().unwrap()
    }

    /// The files in the folder `into`.
    pub(crate) fn begun(&self) -> Vec<PathBuf> {
        let found = std::fs::read_dir(self.home.path("into")).unwrap();
        found.map(|entry| entry.unwrap().path()).collect()
    }
}
