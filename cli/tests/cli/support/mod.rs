//! Helpers that run the real binary with an empty home directory and a clean environment, either alone or against a
//! private test cluster.

pub(crate) mod hdfs;
pub(crate) mod stalled;
pub(crate) mod terminal;
pub(crate) mod wired;

use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use doldam_runtime::clock::{Clock, SystemClock};
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use tempfile::TempDir;

/// The timeout for conditions that normally take a few seconds at most. It is generous because test machines can be
/// busy.
const DEADLINE: Duration = Duration::from_secs(90);

/// A namenode setting for tests in which a handover must succeed at the first attempt. A busy machine can exceed the
/// default election timeout, which also limits a handover.
pub(crate) const STABLE_LEADER: &str = "election_timeout = '3s'";

/// Polls `question` until it returns `Some`, and returns that value. Fails the test after `DEADLINE`.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "between two looks, the cores are the servers'")]
pub(crate) fn until<T>(mut question: impl FnMut() -> Option<T>) -> T {
    let clock = SystemClock::default();
    let end = clock.now() + DEADLINE;
    loop {
        if let Some(answer) = question() {
            return answer;
        }
        assert!(clock.now() < end, "not within {DEADLINE:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Waits until `reached` returns true. Fails the test if `process` exits first.
#[track_caller]
pub(crate) fn runs_until(process: &mut Child, reached: impl Fn() -> bool) {
    until(|| {
        let ended = process.try_wait().unwrap();
        let is_reached = reached();
        assert!(is_reached || ended.is_none(), "it ended by itself: {ended:?}");
        is_reached.then_some(())
    });
}

/// The exit code and output of a finished command.
#[derive(Debug)]
pub(crate) struct Finished {
    /// The exit code, or `None` if a signal killed the process.
    pub(crate) code: Option<i32>,
    /// Standard output.
    pub(crate) stdout: Vec<u8>,
    /// Standard error.
    pub(crate) stderr: String,
}

impl From<Output> for Finished {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code(),
            stdout: output.stdout,
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

impl Finished {
    /// Returns standard output as text.
    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.stdout).unwrap()
    }

    /// Parses standard output as JSON, one value per line.
    pub(crate) fn json(&self) -> Vec<serde_json::Value> {
        let lines = self.text().lines();
        lines.map(|line| serde_json::from_str(line).unwrap_or_else(|_| panic!("{line}"))).collect()
    }

    /// Fails the test unless the exit code is `code`.
    #[track_caller]
    pub(crate) fn expect(self, code: i32) -> Self {
        assert_eq!(
            self.code,
            Some(code),
            "stdout:\n{}\nstderr:\n{}",
            String::from_utf8_lossy(&self.stdout),
            self.stderr
        );
        self
    }

    /// Fails the test unless the exit code is 0.
    #[track_caller]
    pub(crate) fn ok(self) -> Self {
        self.expect(0)
    }

    /// Fails the test unless each of `parts` is on standard error.
    #[track_caller]
    pub(crate) fn says(self, parts: &[&str]) -> Self {
        for part in parts {
            assert!(self.stderr.contains(part), "no {part:?} in:\n{}", self.stderr);
        }
        self
    }
}

/// A temporary directory that serves as both the home directory and the working directory of commands.
pub(crate) struct Home {
    directory: TempDir,
}

impl Home {
    /// Creates an empty home directory.
    pub(crate) fn new() -> Self {
        Self { directory: tempfile::tempdir().unwrap() }
    }

    /// Creates a home directory with a server configuration, and appends `lines` to its `[namenode]` section. The
    /// namenode's journal and the datanode's write-ahead log for small blocks are configured to be small, because their
    /// files are written in full when they are created.
    pub(crate) fn of_servers(lines: &str) -> Self {
        let small =
            "[datanode]\nsmall_log_bytes = '1MiB'\n[namenode]\njournal_segment_bytes = '5MiB'";
        let home = Self::new();
        home.write(".config/doldam/config.toml", format!("{small}\n{lines}"));
        home
    }

    /// Returns the path of `name` in this home directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes a file in this home directory, creating parent directories as needed. Returns its path.
    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.path(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, content).unwrap();
        path
    }

    /// Returns a command that runs the `doldam` binary in this home directory with a clean environment.
    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_doldam"));
        command.env_clear().env("HOME", self.directory.path()).env("TMPDIR", self.directory.path());
        command.current_dir(self.directory.path());
        command
    }

    /// Runs `doldam` with `arguments` and waits for it to exit.
    pub(crate) fn run(&self, arguments: &[&str]) -> Finished {
        finish(self.command().args(arguments), b"")
    }

    /// Waits until `namenode` reports `count` live datanodes. A datanode prints that it is ready before it registers.
    #[track_caller]
    pub(crate) fn wait_until_live(&self, namenode: &str, count: usize) {
        until(|| {
            let report =
                self.run(&["--namenode", namenode, "--json", "admin", "report"]).ok().json();
            let datanodes = report[0]["datanodes"].as_array().unwrap().iter();
            (datanodes.filter(|node| node["state"] == "live").count() == count).then_some(())
        });
    }
}

/// Runs `command` with `input` on its standard input and waits for it to exit.
pub(crate) fn finish(command: &mut Command, input: &[u8]) -> Finished {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    std::thread::scope(|scope| {
        // Write errors are ignored, because the command may exit without reading all of its input.
        scope.spawn(move || drop(stdin.write_all(input)));
        child.wait_with_output().unwrap().into()
    })
}

/// A whole cluster in one `doldam local` process, which is killed on drop.
pub(crate) struct Cluster {
    /// The `HOST:PORT` of the namenode.
    pub(crate) address: String,
    home: Home,
    pub(crate) process: Child,
}

impl Cluster {
    /// Starts a cluster with three datanodes.
    pub(crate) fn start() -> Self {
        Self::with_datanodes(3)
    }

    /// Starts a cluster with `count` datanodes.
    pub(crate) fn with_datanodes(count: u32) -> Self {
        Self::in_home(Home::of_servers(""), &["--datanodes", &count.to_string()])
    }

    /// Starts a cluster that stores its data in the `cluster` subdirectory of `home`.
    pub(crate) fn in_home(home: Home, options: &[&str]) -> Self {
        let mut command = home.command();
        command.args(["local", "--quiet", "--dir", "cluster"]).args(options);
        if !options.contains(&"--listen") {
            command.args(["--listen", "127.0.0.1:0"]);
        }
        let log = std::fs::File::create(home.path("cluster.log")).unwrap();
        let mut process = command.stdout(Stdio::piped()).stderr(log).spawn().unwrap();
        let mut address = String::new();
        BufReader::new(process.stdout.as_mut().unwrap()).read_line(&mut address).unwrap();
        let address = address.trim().to_owned();
        if address.is_empty() {
            let log = std::fs::read_to_string(home.path("cluster.log")).unwrap();
            panic!("no cluster: {:?}\n{log}", process.wait());
        }
        Self { address, home, process }
    }

    /// Returns a command that runs the `doldam` binary against this cluster.
    pub(crate) fn command(&self) -> Command {
        let mut command = self.home.command();
        command.env("DOLDAM_NAMENODE", &self.address);
        command
    }

    /// Runs a command against this cluster.
    pub(crate) fn run(&self, arguments: &[&str]) -> Finished {
        finish(self.command().args(arguments), b"")
    }

    /// Runs a command against this cluster with `input` on its standard input.
    pub(crate) fn run_with(&self, arguments: &[&str], input: &[u8]) -> Finished {
        finish(self.command().args(arguments), input)
    }

    /// Runs a command line whose arguments contain no spaces.
    pub(crate) fn line(&self, line: &str) -> Finished {
        finish(self.command().args(line.split(' ')), b"")
    }

    /// Runs a command against this cluster, with the reading end of its standard output closed.
    pub(crate) fn run_unread(&self, arguments: &[&str]) -> Finished {
        let mut command = self.command();
        let piped = command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = piped.spawn().unwrap();
        drop(process.stdout.take());
        process.wait_with_output().unwrap().into()
    }

    /// Stores `content` at `path`.
    #[track_caller]
    pub(crate) fn store(&self, path: &str, content: impl AsRef<[u8]>) {
        self.run_with(&["put", "-f", "-p", "-", path], content.as_ref()).ok();
    }

    /// Returns the content of the file at `path`.
    #[track_caller]
    pub(crate) fn content(&self, path: &str) -> Vec<u8> {
        self.run(&["cat", path]).ok().stdout
    }

    /// Returns the home directory, where tests put local files.
    pub(crate) fn home(&self) -> &Home {
        &self.home
    }

    /// Stops the cluster gracefully with SIGTERM. Returns the home directory, which still contains the cluster's data.
    pub(crate) fn stop(mut self) -> Home {
        signal(&self.process, "TERM");
        let status = self.process.wait().unwrap();
        let log = std::fs::read_to_string(self.home.path("cluster.log")).unwrap();
        assert!(status.success(), "{status}\n{log}");
        std::mem::replace(&mut self.home, Home::new())
    }

    /// Kills the cluster with SIGKILL. Returns the home directory, which still contains the cluster's data.
    pub(crate) fn kill(mut self) -> Home {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
        std::mem::replace(&mut self.home, Home::new())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// A namenode or datanode process, which is killed on drop.
pub(crate) struct Server {
    /// The `HOST:PORT` at which the server listens.
    pub(crate) address: String,
    pub(crate) process: Child,
}

impl Server {
    /// Starts the server subcommand given by `arguments` in `home`, and waits until it is ready.
    pub(crate) fn start(home: &Home, arguments: &[&str]) -> Self {
        let mut command = home.command();
        let piped = command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = piped.spawn().unwrap();
        let mut line = String::new();
        BufReader::new(process.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        let (name, address) = line.trim().split_once(" ready at ").unwrap();
        assert_eq!(name, arguments[0]);
        let address = address.split(',').next().unwrap().to_owned();
        Self { address, process }
    }

    /// Pauses the server with SIGSTOP. Its connections stay open, and the kernel still accepts new ones.
    pub(crate) fn freeze(&self) {
        signal(&self.process, "STOP");
        // Wait until all threads have stopped. They stop one by one, so the server could otherwise still send a
        // response.
        let stopped = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(Pid::from_child(&self.process)), stopped).unwrap();
    }

    /// Resumes the paused server.
    pub(crate) fn thaw(&self) {
        signal(&self.process, "CONT");
    }

    /// Stops the server gracefully with SIGTERM, and checks that it exits with 0.
    pub(crate) fn stop(mut self) {
        signal(&self.process, "TERM");
        assert_eq!(self.process.wait().unwrap().code(), Some(0));
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// Sends a signal to a process.
pub(crate) fn signal(process: &Child, name: &str) {
    let sent = Command::new("kill").args(["-s", name, &process.id().to_string()]).status();
    assert!(sent.unwrap().success());
}

/// Interrupts a command as Ctrl-C does, checks that it exits with 130, and returns its standard error.
#[track_caller]
pub(crate) fn interrupt(mut process: Child) -> String {
    signal(&process, "INT");
    let status = process.wait().unwrap();
    let said = read_all(process.stderr.take().unwrap());
    assert_eq!(status.code(), Some(130), "{said}");
    said
}

/// Reads `stream` to its end as text.
pub(crate) fn read_all(stream: impl Read) -> String {
    let mut stream = stream;
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text
}

/// Returns `bytes` pseudo-random bytes that are determined by `seed`.
pub(crate) fn noise(seed: u8, bytes: usize) -> Vec<u8> {
    doldam_test_support::noise(seed.into(), bytes)
}

/// Returns the relative path and content of every entry below `directory`. Directory paths end with a slash.
pub(crate) fn tree(directory: &Path) -> Vec<(String, Vec<u8>)> {
    fn walk(directory: &Path, prefix: &str, found: &mut Vec<(String, Vec<u8>)>) {
        let mut names: Vec<_> =
            std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        for name in names {
            let path = directory.join(&name);
            let relative = format!("{prefix}{}", name.to_str().unwrap());
            if path.is_dir() {
                found.push((format!("{relative}/"), Vec::new()));
                walk(&path, &format!("{relative}/"), found);
            } else {
                found.push((relative, std::fs::read(&path).unwrap()));
            }
        }
    }
    let mut found = Vec::new();
    walk(directory, "", &mut found);
    found
}
