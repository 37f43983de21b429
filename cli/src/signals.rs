//! Handles SIGINT (Ctrl-C), SIGTERM and SIGHUP. SIGHUP stops a server only if its terminal has closed.

use std::io;
use std::time::Duration;

use doldam_runtime::tasks::run_blocking;
use procfs::process::Process;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::error::CommandError;
use crate::exit_code::ExitCode;

/// How long a client command may take to exit cleanly after a signal.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A listener for the signals that ask the process to exit. Each listener receives every signal.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// SIGHUP, which means that the terminal was closed or disconnected. It is ignored after any first signal.
    hang_up: Option<Signal>,
    is_server: bool,
    /// A second listener for a server's SIGHUP, which asks it to reload, and the file of its log.
    pub(crate) reload: Option<(Signal, Option<std::path::PathBuf>)>,
}

impl Signals {
    /// Starts listening. From then on, these signals no longer terminate the process by default.
    ///
    /// # Errors
    /// Fails if a signal handler cannot be installed.
    pub(crate) fn listen() -> Result<Self, CommandError> {
        let listen = |kind| signal(kind).map_err(cannot_listen);
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hang_up: should_handle_sighup().then(|| listen(SignalKind::hangup())).transpose()?,
            is_server: false,
            reload: None,
        })
    }

    /// Like [`listen`](Self::listen), for a server.
    ///
    /// # Errors
    /// Fails if a signal handler cannot be installed.
    pub(crate) fn for_server() -> Result<Self, CommandError> {
        let signals = Self::listen()?;
        let reload = Some((
            signal(SignalKind::hangup()).map_err(cannot_listen)?,
            crate::server::reload::log_file(),
        ));
        Ok(Self {
            hang_up: signals.hang_up.filter(|_| has_terminal()),
            is_server: true,
            reload,
            ..signals
        })
    }

    /// Waits for the next signal, and returns a word that describes it. Cancel-safe.
    pub(crate) async fn next(&mut self) -> &'static str {
        let Self { interrupt, terminate, hang_up, is_server, .. } = self;
        let hang_up = async {
            match hang_up {
                Some(hang_up) => {
                    while hang_up.recv().await.is_some() && *is_server && has_terminal() {}
                }
                None => std::future::pending().await,
            }
        };
        let name = tokio::select! {
            _ = interrupt.recv() => "interrupted",
            _ = terminate.recv() => "terminated",
            () = hang_up => "hung up",
        };
        // Both the shell and the kernel send SIGHUP when a terminal closes. The duplicate must not count as a second
        // signal, which forces an exit.
        self.hang_up = None;
        name
    }
}

/// Whether the process has a controlling terminal. The kernel detaches a terminal that hangs up.
fn has_terminal() -> bool {
    std::fs::File::open("/dev/tty").is_ok()
}

/// Whether to listen for SIGHUP. False if the parent process set the signal to be ignored, as `nohup` does, because
/// installing a handler would undo that. Also false if `/proc` does not show whether it is ignored; the signal then
/// keeps its inherited behaviour.
fn should_handle_sighup() -> bool {
    let status = Process::myself().and_then(|process| process.status());
    // The mask has one bit per signal, and the lowest is SIGHUP.
    status.is_ok_and(|status| status.sigign & 1 == 0)
}

/// Starts a watchdog that exits the process on a second signal, or `TIMEOUT` after the first. It works even if the
/// command is blocked writing to a pipe that is not being read.
///
/// # Errors
/// Fails if a signal handler cannot be installed.
pub(crate) fn start_exit_watchdog() -> Result<(), CommandError> {
    // Use a separate thread and runtime, because the blocked thread may be the only one in the command's runtime.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    // Leak the runtime: it lives as long as the process, and must not be dropped inside the command's runtime.
    let runtime = &*Box::leak(Box::new(runtime.map_err(cannot_listen)?));
    let mut signals = {
        let _inside = runtime.enter();
        Signals::listen()?
    };
    drop(run_blocking(move || {
        runtime.block_on(async {
            signals.next().await;
            _ = tokio::time::timeout(TIMEOUT, signals.next()).await;
        });
        std::process::exit(ExitCode::Interrupted as i32)
    }));
    Ok(())
}

fn cannot_listen(source: io::Error) -> CommandError {
    CommandError::Server {
        what: "cannot listen for signals".to_owned(),
        next_step: "check the resource limits of this process".to_owned(),
        source: Some(Box::new(source)),
    }
}
