//! Sets up the terminal for `top`: the alternate screen, and unbuffered key input.

use std::io::{self, IsTerminal, Write};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::io::AsyncReadExt;

use crate::output::raw_stdout;

/// Switches to the alternate screen, hides the cursor and clears the screen.
const ENTER: &[u8] = b"\x1b[?1049h\x1b[?25l\x1b[2J";
/// Shows the cursor and returns to the normal screen.
const LEAVE: &[u8] = b"\x1b[?25h\x1b[?1049l";
/// The number of lines and columns to assume if the terminal does not report its size.
const SIZE_DEFAULT: (usize, usize) = (24, 80);

/// A guard that restores the terminal when it is dropped.
pub(super) struct Screen {
    /// The original terminal settings, or `None` if standard input is not a terminal.
    keyboard: Option<Termios>,
}

impl Screen {
    /// Switches to the alternate screen, and turns off line buffering and echo.
    ///
    /// # Errors
    /// Fails if the terminal cannot be written to or configured.
    pub(super) fn enter() -> io::Result<Self> {
        let mut screen = Self { keyboard: None };
        if io::stdin().is_terminal() {
            let before = tcgetattr(io::stdin())?;
            let mut keys = before.clone();
            // Leave `ISIG` set, so that Ctrl-C still sends a signal.
            keys.local_modes &= !(LocalModes::ICANON | LocalModes::ECHO);
            tcsetattr(io::stdin(), OptionalActions::Now, &keys)?;
            screen.keyboard = Some(before);
        }
        raw_stdout()?.write_all(ENTER)?;
        Ok(screen)
    }

    /// Returns the terminal's current number of lines and columns.
    pub(super) fn size() -> (usize, usize) {
        match tcgetwinsize(io::stdout()) {
            Ok(size) if size.ws_row > 0 && size.ws_col > 0 => {
                (usize::from(size.ws_row), usize::from(size.ws_col))
            }
            Ok(_) | Err(_) => SIZE_DEFAULT,
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // Ignore errors: if the terminal is closed, there is nothing to restore.
        drop(raw_stdout().and_then(|mut stdout| stdout.write_all(LEAVE)));
        if let Some(before) = &self.keyboard {
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, before);
        }
    }
}

/// Waits until `q` is pressed. Never returns if standard input ends first.
pub(super) async fn quit_key() {
    let (mut keys, mut pressed) = (tokio::io::stdin(), [0; 16]);
    while let Ok(count @ 1..) = keys.read(&mut pressed).await {
        if pressed[..count].iter().any(|key| matches!(key, b'q' | b'Q')) {
            return;
        }
    }
    std::future::pending::<()>().await;
}
