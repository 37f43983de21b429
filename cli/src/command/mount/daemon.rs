//! Runs a mount in the background, and reports its readiness to systemd.
//!
//! `--background` starts the same command line as a child process, and waits for its ready line. Until then, the child
//! reports errors on the same standard error, and Ctrl-C stops both.

use std::env;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::fs::FileType;
use tracing::warn;

use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::server::not_started;
use crate::session::Session;
use crate::this_program;

/// Marks the child. It is not a setting.
const CHILD_VARIABLE: &str = "_MOUNT_IS_DETACHED";

pub(super) fn is_child() -> bool {
    env::var_os(CHILD_VARIABLE).is_some()
}

/// Starts the child, and blocks until it has mounted. If it reports an error instead, exits with its code.
pub(super) fn start(session: &mut Session) -> CommandResult {
    let failed = |cause: io::Error| not_started("the mount", cause);
    let mut command = this_program::command().map_err(failed)?;
    command.env(CHILD_VARIABLE, "1");
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().map_err(failed)?;
    let mut ready = Vec::new();
    if let Some(output) = child.stdout.take() {
        BufReader::new(output).read_until(b'\n', &mut ready).map_err(failed)?;
    }
    if ready.is_empty() {
        let status = child.wait().map_err(failed)?;
        if let Some(code) = status.code().filter(|code| *code != 0) {
            std::process::exit(code);
        }
        return Err(failed(io::Error::other(format!("its process ended with {status}"))));
    }
    session.output.bytes(&ready)?;
    session.output.flush()?;
    Ok(ExitCode::Done)
}

/// Detaches the child from the terminal's signals.
pub(super) fn leave_session() {
    if let Err(cause) = rustix::process::setsid() {
        warn!(%cause, "cannot detach from the terminal");
    }
}

pub(super) fn open_log(path: &Path) -> Result<File, CommandError> {
    let file = File::options().append(true).create(true).mode(0o600).open(path);
    file.map_err(CommandError::local("open", path))
}

/// Chooses the log of a background mount, or `None` to keep standard error. It must release a pipe or a terminal,
/// because its caller may wait for the end of the output.
pub(super) fn default_log(session: &Session) -> Option<PathBuf> {
    let kind = rustix::fs::fstat(io::stderr()).map(|stat| FileType::from_raw_mode(stat.st_mode));
    let is_journal = kind == Ok(FileType::Socket) && env::var_os("JOURNAL_STREAM").is_some();
    if is_journal || kind == Ok(FileType::RegularFile) {
        return None;
    }
    let Some(path) = standard_log().filter(|path| open_log(path).is_ok()) else {
        session.messages.warn("cannot create a log file, so the log is discarded; pass --log-file");
        return Some(PathBuf::from("/dev/null"));
    };
    session.messages.note(&format!("mount: logging to {}", path.display()));
    Some(path)
}

/// Returns the path of this user's log, and creates its directory. Under `sudo`, `HOME` may belong to another user.
fn standard_log() -> Option<PathBuf> {
    if rustix::process::geteuid().is_root() {
        return Some(PathBuf::from("/var/log/doldam-mount.log"));
    }
    let dir = |name: &str| env::var_os(name).map(PathBuf::from).filter(|dir| dir.is_absolute());
    let state = dir("XDG_STATE_HOME").or_else(|| Some(dir("HOME")?.join(".local/state")))?;
    std::fs::create_dir_all(state.join("doldam")).ok()?;
    Some(state.join("doldam/mount.log"))
}

/// Continues the log in `file`.
pub(super) fn redirect_log(file: File) -> Result<(), CommandError> {
    rustix::stdio::dup2_stderr(file).map_err(|cause| not_started("the log", io::Error::from(cause)))
}

/// The connection to systemd, if it started this process with `Type=notify`.
pub(super) struct Notifier(Option<UnixDatagram>);

impl Notifier {
    pub(super) fn connect() -> Self {
        let Ok(name) = env::var("NOTIFY_SOCKET") else { return Self(None) };
        Self::to(&name).unwrap_or_else(|cause| {
            warn!(%cause, "cannot connect to NOTIFY_SOCKET");
            Self(None)
        })
    }

    fn to(name: &str) -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        socket.connect_addr(&address(name)?)?;
        socket.set_write_timeout(Some(crate::server::STOP_GRACE))?;
        Ok(Self(Some(socket)))
    }

    pub(super) fn send(&self, state: &str) {
        if let Some(socket) = &self.0
            && let Err(cause) = socket.send(state.as_bytes())
        {
            warn!(%cause, "cannot notify systemd");
        }
    }
}

fn address(name: &str) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = name.strip_prefix('@') {
        use std::os::linux::net::SocketAddrExt;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readiness_is_one_datagram() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("notify");
        let manager = UnixDatagram::bind(&path).unwrap();
        manager.set_nonblocking(true).unwrap();
        Notifier::to(path.to_str().unwrap()).unwrap().send("READY=1");
        let mut received = [0; 16];
        let length = manager.recv(&mut received).unwrap();
        assert_eq!(&received[..length], b"READY=1");
    }
}
