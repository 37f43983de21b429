//! Ctrl-C, SIGTERM and a terminal that goes away.

use std::io;
use std::time::Duration;

use doldam_runtime::tasks::run_blocking;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::error::CommandError;
use crate::exit_code::ExitCode;

/// How long a client command may take to end in good order after a signal.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Signals that ask the process to end. Each listener gets every one of them.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// The terminal is closed, or the connection to it lost. Counts only as the first signal.
    hang_up: Option<Signal>,
}

impl Signals {
    /// Listens from now on; the process no longer ends by itself.
    ///
    /// # Errors
    /// If the system takes no handler.
    pub(crate) fn listen() -> Result<Self, CommandError> {
        let listen = |kind| signal(kind).map_err(cannot_listen);
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hang_up: ends_with_terminal().then(|| listen(SignalKind::hangup())).transpose()?,
        })
    }

    /// Waits for the next one, and names it. Cancel-safe.
    pub(crate) async fn next(&mut self) -> &'static str {
        let Self { interrupt, terminate, hang_up } = self;
        let hang_up = async {
            match hang_up {
                Some(hang_up) => hang_up.recv().await,
                None => std::future::pending().await,
            }
        };
        let name = tokio::select! {
            _ = interrupt.recv() => "interrupted",
            _ = terminate.recv() => "terminated",
            _ = hang_up => "hung up",
        };
        // Shell and system both tell of a terminal that goes away: the second time is no impatience.
        self.hang_up = None;
        name
    }
}

/// Whether the process is to end with its terminal. Not if whoever started it has that signal ignored, as `nohup` does:
/// listening would undo that. Where the system does not tell, nobody listens, and the signal does what it did before.
fn ends_with_terminal() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|signals| u64::from_str_radix(signals.trim(), 16).ok());
    // One bit for each signal; the first is SIGHUP.
    ignored.is_some_and(|signals| signals & 1 == 0)
}

/// Ends the process on a second signal, or some time after the first, even if the command is stuck
/// in a write that nobody takes.
///
/// # Errors
/// If the system takes no handler.
pub(crate) fn leave_when_stuck() -> Result<(), CommandError> {
    // In a thread and a runtime of its own: the one that is stuck may be all that the command has.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    // It lasts as long as the process, and may not be dropped within the other.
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
