//! A terminal with a command on it, for the one who sits in front of it.

use std::fs::File;
use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};

use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize};

use super::Finished;

/// Of 24 lines of 80 columns. Everything that was written to it is seen, however late somebody looks.
pub(crate) struct Terminal {
    process: Child,
    /// Where keys go in, and what is written comes out.
    front: File,
    shown: Vec<u8>,
    /// How much was shown when something was typed last.
    typed_at: usize,
}

impl Terminal {
    /// Starts `command` on a new one.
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
        // From here on the process alone has the back: what it writes ends when it does.
        Self { process, front: front.into(), shown: Vec::new(), typed_at: 0 }
    }

    /// Waits until `text` is shown. What was there before something was typed last does not count.
    #[track_caller]
    pub(crate) fn see(&mut self, text: &str) {
        while !String::from_utf8_lossy(&self.shown[self.typed_at..]).contains(text) {
            let goes_on = self.read();
            assert!(goes_on, "no {text:?} in:\n{}", String::from_utf8_lossy(&self.shown));
        }
    }

    /// Presses keys, `\r` to end a line.
    pub(crate) fn press(&mut self, keys: &str) {
        self.typed_at = self.shown.len();
        self.front.write_all(keys.as_bytes()).unwrap();
    }

    /// Whether it shows what is typed, and hands it over by the line, as those expect who find it.
    pub(crate) fn takes_lines(&self) -> bool {
        let modes = tcgetattr(&self.front).unwrap().local_modes;
        modes.contains(LocalModes::ICANON | LocalModes::ECHO)
    }

    /// Waits until the command has ended. All that was shown stands for its standard output.
    pub(crate) fn finish(&mut self) -> Finished {
        while self.read() {}
        let code = self.process.wait().unwrap().code();
        Finished { code, stdout: self.shown.clone(), stderr: String::new() }
    }

    /// Waits for more to be shown; false if nothing will be.
    fn read(&mut self) -> bool {
        let mut more = [0; 4096];
        // Linux calls it an error that nobody has the back any more.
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
