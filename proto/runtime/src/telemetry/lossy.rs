//! A writer for logs that drops and counts the lines it cannot write, so that a full log disk does not stop a server.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};

static DROPPED_LINES: AtomicU64 = AtomicU64::new(0);

/// Returns the number of lines that this process has dropped because its log could not be written.
pub fn dropped_log_lines() -> u64 {
    DROPPED_LINES.load(Ordering::Relaxed)
}

/// A wrapper around an unbuffered writer that counts write errors instead of returning them. See [`dropped_log_lines`].
#[derive(Debug)]
pub struct LossyWriter<W>(W);

impl<W: Write> LossyWriter<W> {
    /// Creates a writer that counts and ignores the errors of `writer`.
    pub fn new(writer: W) -> Self {
        Self(writer)
    }
}

impl<W: Write> Write for LossyWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.write_all(bytes).is_err() {
            let lines = bytes.split(|byte| *byte == b'\n').count() - 1;
            DROPPED_LINES.fetch_add(lines as u64, Ordering::Relaxed);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        // Ignore flush errors. The writer is unbuffered, so `write` has already counted every lost line.
        _ = self.0.flush();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_do_not_fit_are_dropped_and_counted() {
        let mut disk = [0; 4];
        let mut log = LossyWriter::new(&mut disk[..]);
        log.write_all(b"one\n").unwrap();
        assert_eq!(dropped_log_lines(), 0);
        log.write_all(b"two\nthree\n").unwrap();
        log.flush().unwrap();
        assert_eq!((dropped_log_lines(), &disk), (2, b"one\n"));
    }
}
