//! Sets up the terminal for `top`: the alternate screen, and unbuffered key input.

use std::io::{self, IsTerminal};
use std::time::Duration;

use crossterm::cursor::{Hide, Show};
use crossterm::execute;
use crossterm::terminal::{self, Clear, ClearType, EnterAlternateScreen, LeaveAlternateScreen};
use rustix::process::{Signal, getpgrp, kill_current_process_group};
use rustix::termios::tcgetpgrp;
use tokio::io::AsyncReadExt;
use tokio::time::sleep;

use crate::exit_code::ExitCode;
use crate::output::raw_stdout;

/// The number of lines and columns to assume if the terminal does not report its size.
const SIZE_DEFAULT: (usize, usize) = (24, 80);
// In raw mode, the terminal sends these bytes instead of signals.
const CTRL_C: u8 = 3;
const CTRL_Z: u8 = 26;
const FOREGROUND_POLL: Duration = Duration::from_millis(100);

/// A guard that restores the terminal when it is dropped.
pub(super) struct Screen(());

impl Screen {
    /// Switches to the alternate screen, and to raw mode if standard input is a terminal.
    ///
    /// # Errors
    /// Fails if the terminal cannot be written to or configured.
    pub(super) fn enter() -> io::Result<Self> {
        let screen = Self(());
        if io::stdin().is_terminal() {
            terminal::enable_raw_mode()?;
        }
        let mut stdout = raw_stdout()?;
        execute!(stdout, EnterAlternateScreen, Hide, Clear(ClearType::All))?;
        Ok(screen)
    }

    /// Waits for a key that leaves the screen, and returns its exit code, or `None` for Ctrl-Z. Never returns if
    /// standard input ends first.
    pub(super) async fn until_left(self) -> Option<ExitCode> {
        let mut keys = tokio::io::stdin();
        loop {
            match keys.read_u8().await {
                Ok(b'q' | b'Q') => return Some(ExitCode::Done),
                Ok(CTRL_C) => return Some(ExitCode::Interrupted),
                Ok(CTRL_Z) => return None,
                Ok(_) => {}
                Err(_) => return std::future::pending().await,
            }
        }
    }

    /// Returns the terminal's current number of lines and columns.
    pub(super) fn size() -> (usize, usize) {
        let size = terminal::window_size().ok().filter(|size| size.rows > 0 && size.columns > 0);
        size.map_or(SIZE_DEFAULT, |size| (size.rows.into(), size.columns.into()))
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // Ignore errors: if the terminal is closed, there is nothing to restore.
        drop(raw_stdout().and_then(|mut stdout| execute!(stdout, Show, LeaveAlternateScreen)));
        drop(terminal::disable_raw_mode());
    }
}

/// Stops this job, and waits until it is in the foreground again. Setting up the terminal earlier would stop it once
/// more, before it has handled a signal such as that of `kill %1`.
///
/// # Errors
/// Fails if the signal cannot be sent.
pub(super) async fn suspend() -> io::Result<()> {
    kill_current_process_group(Signal::TSTP)?;
    while tcgetpgrp(io::stdin()).is_ok_and(|foreground| foreground != getpgrp()) {
        sleep(FOREGROUND_POLL).await;
    }
    Ok(())
}
