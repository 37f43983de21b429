//! Runs a command on a pseudo-terminal, so that tests can type keys and read the screen output as a user would.

use std::fs::File;
use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};

use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize};

use super::{Finished, signal};

/// A pseudo-terminal of 24 lines and 80 columns. All output is retained, however late the test reads it.
pub(crate) struct Terminal {
    pub(crate) process: Child,
    /// The master side of the pseudo-terminal, used to send keys and read output.
    front: File,
    shown: Vec<u8>,
    /// The length of `shown` when keys were last sent.
    typed_at: usize,
}

impl Terminal {
    /// Starts `command` on a new pseudo-terminal.
    pub(crate) fn start(mut command: Command) -> Self {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let front = openpt(flags).unwrap();
        unlockpt(&front).unwrap();
        let back = ioctl_tiocgptpeer(&front, flags).unwrap();
        let size = Winsize { ws_row: 24, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 };
        tcsetwinsize(&back, size).unwrap();
        let end = || Stdio::from(back.try_clone().unwrap());
        command.env("TERM", "xterm").stdin(end()).stdout(end()).stderr(end());
        let process = command.spawn().unwrap();
        // After this returns, only the child has the slave side (`back`) open, so the output ends when the child exits.
        Self { process, front: front.into(), shown: Vec::new(), typed_at: 0 }
    }

    /// Waits until `text` appears in the output that was read since keys were last sent.
    #[track_caller]
    pub(crate) fn see(&mut self, text: &str) {
        while !String::from_utf8_lossy(&self.shown[self.typed_at..]).contains(text) {
            let goes_on = self.read();
            assert!(goes_on, "no {text:?} in:\n{}", String::from_utf8_lossy(&self.shown));
        }
    }

    /// Closes the terminal, and returns the command's exit code.
    pub(crate) fn close(&mut self) -> Option<i32> {
        self.front = File::open("/dev/null").unwrap();
        super::until(|| self.process.try_wait().unwrap()).code()
    }

    /// Sends `keys` to the terminal. Use `\r` for Enter.
    pub(crate) fn press(&mut self, keys: &str) {
        self.typed_at = self.shown.len();
        self.front.write_all(keys.as_bytes()).unwrap();
    }

    /// Sends SIGINT to the command.
    pub(crate) fn interrupt(&self) {
        signal(&self.process, "INT");
    }

    /// Returns whether the terminal has echo and line buffering enabled, which is the state that a shell expects to get
    /// back.
    pub(crate) fn is_canonical_with_echo(&self) -> bool {
        let modes = tcgetattr(&self.front).unwrap().local_modes;
        modes.contains(LocalModes::ICANON | LocalModes::ECHO)
    }

    /// Waits for the command to exit. All terminal output is returned as its standard output.
    pub(crate) fn finish(&mut self) -> Finished {
        while self.read() {}
        let code = self.process.wait().unwrap().code();
        Finished { code, stdout: self.shown.clone(), stderr: String::new() }
    }

    /// Waits for more output and appends it to `shown`. Returns false at the end of the output.
    fn read(&mut self) -> bool {
        let mut more = [0; 4096];
        // On Linux, the read fails instead of returning 0 once the slave side is closed.
        let Ok(count @ 1..) = self.front.read(&mut more) else { return false };
        self.shown.extend_from_slice(&more[..count]);
        true
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
