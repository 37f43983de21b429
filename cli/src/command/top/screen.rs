//! The terminal while `top` has it: a screen of its own, and keys that come at once.

use std::io::{self, IsTerminal, Write};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::io::AsyncReadExt;

use crate::output::raw_stdout;

/// To a screen of its own, without a cursor.
const ENTER: &[u8] = b"\x1b[?1049h\x1b[?25l\x1b[2J";
/// Back to what was there before.
const LEAVE: &[u8] = b"\x1b[?25h\x1b[?1049l";
/// Lines and columns of a terminal that does not say.
const SIZE_DEFAULT: (usize, usize) = (24, 80);

/// Gives the terminal back when it is dropped.
pub(super) struct Screen {
    /// How the keyboard was; `None` if keys do not come from a terminal.
    keyboard: Option<Termios>,
}

impl Screen {
    /// Takes the terminal.
    ///
    /// # Errors
    /// If it does not take what is written, or no settings.
    pub(super) fn enter() -> io::Result<Self> {
        let mut screen = Self { keyboard: None };
        if io::stdin().is_terminal() {
            let before = tcgetattr(io::stdin())?;
            let mut keys = before.clone();
            // Ctrl-C stays a signal.
            keys.local_modes &= !(LocalModes::ICANON | LocalModes::ECHO);
            tcsetattr(io::stdin(), OptionalActions::Now, &keys)?;
            screen.keyboard = Some(before);
        }
        raw_stdout()?.write_all(ENTER)?;
        Ok(screen)
    }

    /// Lines and columns at this moment.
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
        // If the terminal is gone, there is nothing to give back.
        drop(raw_stdout().and_then(|mut stdout| stdout.write_all(LEAVE)));
        if let Some(before) = &self.keyboard {
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, before);
        }
    }
}

/// Waits for `q`; for ever, if no keys come.
pub(super) async fn quit_key() {
    let (mut keys, mut pressed) = (tokio::io::stdin(), [0; 16]);
    while let Ok(count @ 1..) = keys.read(&mut pressed).await {
        if pressed[..count].iter().any(|key| matches!(key, b'q' | b'Q')) {
            return;
        }
    }
    std::future::pending::<()>().await;
}
