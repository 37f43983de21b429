//! Runs a test in isolation: its mounts, networks and processes are invisible to the rest of the system, and are
//! removed however the test ends.
//!
//! The test executable restarts itself for this one test, in new mount, PID and, if needed, network namespaces (with
//! `unshare`, as root). When the first process of a PID namespace exits, the kernel kills all others in it. The kernel
//! then releases the mounts, loop devices and networks that are no longer used.
//!
//! If the machine does not support this, the test prints the reason on standard error and is skipped. With
//! `DOLDAM_TEST_SANDBOX=required`, which `.ci/run` sets, it fails instead.

use std::io::Write;
use std::process::{Command, Stdio};

use super::process;

/// The environment variable that holds the test's name inside the sandbox. Outside, it can be set to `required`.
const VARIABLE: &str = "DOLDAM_TEST_SANDBOX";
const REQUIRED: &str = "required";

/// The commands needed to build virtual networks, each with the Debian package that provides it.
pub const NETWORK: &[(&str, &str)] = &[("ip", "iproute2"), ("nft", "nftables")];
/// The commands needed to create disks and inject disk faults, each with the Debian package that provides it.
pub const DISKS: &[(&str, &str)] =
    &[("mkfs.ext4", "e2fsprogs"), ("mount", "mount"), ("perl", "perl-base")];
/// The same for tests of `doldam mount`, which also need access to `/dev/fuse`.
pub const FUSE: &[(&str, &str)] = &[("umount", "mount")];

/// Runs the calling test in a sandbox. `needs` lists the system commands that the test requires.
pub fn run<F: Future<Output = ()>>(needs: &[(&str, &str)], test: impl FnOnce() -> F) {
    let name = test_name(&test);
    if std::env::var(VARIABLE).is_ok_and(|inside| inside == name) {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
        return runtime.block_on(test());
    }
    if let Some(reason) = missing(needs) {
        let required = std::env::var(VARIABLE).is_ok_and(|value| value == REQUIRED);
        assert!(!required, "{name} cannot run here: {reason}");
        // Write to stderr directly, because the test harness hides the `eprintln!` output of passing tests.
        std::io::stderr().write_all(format!("SKIPPED {name}: {reason}\n").as_bytes()).unwrap();
        return;
    }
    let mut command = unshare(needs);
    command.arg(std::env::current_exe().unwrap());
    command.args([&name, "--exact", "--include-ignored", "--nocapture", "--test-threads=1"]);
    command.env("DOLDAM_BIN", process::binary()).env(VARIABLE, &name);
    // The outer process removes the temporary directory. Inside the sandbox, that fails while a disk is mounted in it.
    let temporary = tempfile::Builder::new().prefix("doldam-sandbox-").tempdir().unwrap();
    command.env("TMPDIR", temporary.path());
    let output = command.stderr(Stdio::inherit()).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{name}: {}\n{printed}", output.status);
    assert!(printed.contains("1 passed"), "{name} did not run:\n{printed}");
}

/// Builds the `unshare` command that creates the sandbox. All processes in the sandbox are killed when the thread that
/// spawned the command exits.
fn unshare(needs: &[(&str, &str)]) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "unshare", "--mount", "--pid", "--mount-proc"]);
    command.args(["--propagation", "private", "--kill-child"]);
    if needs == NETWORK {
        command.arg("--net");
    }
    command
}

/// Derives the test's name from the type name of a closure defined in it, such as
/// `partition::a_node_is_cut::{{closure}}`.
fn test_name<T>(_: &T) -> String {
    let name = std::any::type_name::<T>();
    let name = name.split("::{{closure}}").next().unwrap_or(name);
    name.split_once("::").map_or(name, |(_, name)| name).to_owned()
}

/// Returns the reason why the sandbox cannot run on this machine, or `None` if it can.
fn missing(needs: &[(&str, &str)]) -> Option<String> {
    for (command, package) in needs {
        let found = Command::new("sh").args(["-c", &format!("command -v {command}")]).output();
        if !found.is_ok_and(|found| found.status.success()) {
            return Some(format!("`{command}` is missing: install {package}"));
        }
    }
    if needs == FUSE
        && let Err(error) = std::fs::File::options().read(true).write(true).open("/dev/fuse")
    {
        return Some(format!("FUSE is unavailable: cannot open /dev/fuse: {error}"));
    }
    match unshare(needs).arg("true").output() {
        Ok(probe) if probe.status.success() => None,
        Ok(probe) => {
            let cause = String::from_utf8_lossy(&probe.stderr).trim().to_owned();
            Some(format!("no namespaces for this user, only for root: {cause}"))
        }
        Err(error) => {
            Some(format!("`setpriv` and `unshare` are missing: install util-linux ({error})"))
        }
    }
}

/// Runs a system command, and panics if it fails.
pub(super) fn command(program: &str, arguments: &[&str]) {
    let output = Command::new(program).args(arguments).output();
    let output = output.unwrap_or_else(|error| panic!("{program}: {error}"));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {arguments:?}: {}\n{errors}", output.status);
}
