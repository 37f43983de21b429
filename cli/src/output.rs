//! Prints the results of a command to standard output, as text or as JSON.
//!
//! A command prints records. In text mode, a record is printed by its [`Display`](fmt::Display), as one or more lines.
//! With `--json`, it is one JSON object on one line, with the fields of the struct. These fields are never renamed or
//! removed within a major version. Lists are printed as one object per line, so that a directory with a million entries
//! is streamed instead of being collected in memory first.
//!
//! On a terminal, unprintable characters are escaped. Pipes and files get the exact names.

pub(crate) mod entry;
pub(crate) mod messages;
pub(crate) mod progress;
pub(crate) mod sink;
pub(crate) mod size;
pub(crate) mod summary;
pub(crate) mod table;
pub(crate) mod time;

use std::fmt;
use std::fs::{File, Permissions};
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;

use doldam_runtime::printable::{escape, escape_except, escape_json};
use serde::Serialize;

use crate::error::CommandError;

/// The size of the output buffer.
const BUFFER_BYTES: usize = 64 * 1024;

/// The only terminal escape sequences that a record may contain.
const DIRECTORY_COLOR: &str = "\u{1b}[1;34m";
const NO_COLOR: &str = "\u{1b}[0m";

/// How results are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// The buffered standard output to which a command prints its results.
pub(crate) struct Output {
    writer: Box<dyn Write + Send>,
    format: Format,
    /// Whether the output is a terminal, where each record is escaped and flushed immediately.
    is_terminal: bool,
    /// Whether a closed pipe is ignored instead of stopping the command.
    ignores_closed_pipe: bool,
}

impl Output {
    /// Opens the process's standard output.
    ///
    /// # Errors
    /// Fails if standard output is closed.
    pub(crate) fn standard(format: Format) -> io::Result<Self> {
        let is_terminal = io::stdout().is_terminal();
        Ok(Self {
            writer: Box::new(BufWriter::with_capacity(BUFFER_BYTES, raw_stdout()?)),
            format,
            is_terminal,
            ignores_closed_pipe: false,
        })
    }

    /// Makes the command continue silently if the reader of the pipe closes it. Use this when the command's effect or
    /// exit code matters even if its output is not read.
    pub(crate) fn ignore_closed_pipe(&mut self) {
        self.ignores_closed_pipe = true;
    }

    /// Whether records are printed as JSON.
    pub(crate) fn is_json(&self) -> bool {
        self.format == Format::Json
    }

    /// Prints one record in the chosen format.
    ///
    /// # Errors
    /// Fails if standard output cannot be written.
    pub(crate) fn record<R: Serialize + fmt::Display>(
        &mut self,
        record: &R,
    ) -> Result<(), CommandError> {
        match self.format {
            Format::Text => self.text(record),
            Format::Json => {
                let line = serde_json::to_string(record)
                    .map_err(|error| CommandError::Output(io::Error::other(error)))?;
                self.write_line(&if self.is_terminal {
                    escape_json(&line)
                } else {
                    line.as_str().into()
                })
            }
        }
    }

    /// Like [`record`](Self::record), but for a single line that contains a local file name. On a terminal, all control
    /// characters are escaped, including line breaks.
    ///
    /// # Errors
    /// Fails if standard output cannot be written.
    pub(crate) fn line<R: Serialize + fmt::Display>(
        &mut self,
        record: &R,
    ) -> Result<(), CommandError> {
        if self.is_terminal && !self.is_json() {
            return self.write_line(&escape(&record.to_string()));
        }
        self.record(record)
    }

    /// Prepares `text` for use within one line of a record. On a terminal, line breaks are escaped too.
    pub(crate) fn inline(&self, text: &str) -> String {
        if self.is_terminal && !self.is_json() {
            escape(text).into_owned()
        } else {
            text.to_owned()
        }
    }

    /// Prints a line of text, even in JSON mode.
    ///
    /// # Errors
    /// Fails if standard output cannot be written.
    pub(crate) fn text<T: fmt::Display + ?Sized>(&mut self, line: &T) -> Result<(), CommandError> {
        if self.is_terminal {
            return self.write_line(&escape_colored(&line.to_string()));
        }
        self.write_line(line)
    }

    fn write_line<T: fmt::Display + ?Sized>(&mut self, line: &T) -> Result<(), CommandError> {
        let written = writeln!(self.writer, "{line}");
        self.check(written)?;
        if self.is_terminal { self.flush() } else { Ok(()) }
    }

    /// Prints bytes that may contain terminal escape sequences, such as a screen of `top`. Only unprintable non-ASCII
    /// characters are escaped.
    ///
    /// # Errors
    /// Fails if standard output cannot be written.
    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> Result<(), CommandError> {
        let text = self.is_terminal.then(|| std::str::from_utf8(bytes).ok()).flatten();
        let escaped = text.map(|text| escape_except(text, |character| character.is_ascii()));
        let written = self.writer.write_all(escaped.as_deref().map_or(bytes, str::as_bytes));
        self.check(written)
    }

    /// Flushes the buffered output.
    ///
    /// # Errors
    /// Fails if standard output cannot be written.
    pub(crate) fn flush(&mut self) -> Result<(), CommandError> {
        let flushed = self.writer.flush();
        self.check(flushed)
    }

    fn check(&self, written: io::Result<()>) -> Result<(), CommandError> {
        match written.map_err(CommandError::Output) {
            Err(error) if self.ignores_closed_pipe && error.is_closed_pipe() => Ok(()),
            checked => checked,
        }
    }
}

/// Escapes everything unprintable in `text`, except line breaks, tabs and the colour of directories.
fn escape_colored(text: &str) -> String {
    let escape_part = |part: &str| {
        let plain = part
            .split(NO_COLOR)
            .map(|text| escape_except(text, |character| matches!(character, '\n' | '\t')));
        plain.collect::<Vec<_>>().join(NO_COLOR)
    };
    text.split(DIRECTORY_COLOR).map(escape_part).collect::<Vec<_>>().join(DIRECTORY_COLOR)
}

/// Prepares for printing a secret. If the shell has redirected standard output to a file, makes that file private.
///
/// # Errors
/// Fails if other accounts could still read the file.
pub(crate) fn expect_secret() -> Result<(), CommandError> {
    let output = raw_stdout().map_err(CommandError::Output)?;
    let found = output.metadata().map_err(CommandError::Output)?;
    if !found.is_file() || found.permissions().mode() & 0o044 == 0 {
        return Ok(());
    }
    let private = Permissions::from_mode(found.permissions().mode() & 0o700);
    output.set_permissions(private).map_err(|cause| {
        CommandError::request(
            format!("other accounts can read the file of standard output, and its mode cannot be changed: {cause}"),
            "run `umask 077`, and redirect the output to a new file",
        )
    })
}

/// Returns standard output without the standard library's line buffering.
///
/// # Errors
/// Fails if standard output is closed.
pub(crate) fn raw_stdout() -> io::Result<File> {
    Ok(File::from(io::stdout().as_fd().try_clone_to_owned()?))
}

/// Returns standard input without buffering.
///
/// # Errors
/// Fails if standard input is closed.
pub(crate) fn raw_stdin() -> io::Result<File> {
    Ok(File::from(io::stdin().as_fd().try_clone_to_owned()?))
}

#[cfg(test)]
pub(crate) mod testing {
    use std::sync::Arc;
    use std::sync::Mutex;

    use super::*;

    /// Captures printed output for tests.
    #[derive(Clone, Default)]
    pub(crate) struct Printed(Arc<Mutex<Vec<u8>>>);

    impl Printed {
        /// Returns an output that writes into this buffer.
        pub(crate) fn output(&self, format: Format) -> Output {
            let writer = Box::new(self.clone());
            Output { writer, format, is_terminal: true, ignores_closed_pipe: false }
        }

        /// Returns everything that was printed so far.
        pub(crate) fn text(&self) -> String {
            String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
        }
    }

    impl Write for Printed {
        fn write(&mut self, data: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(data);
            Ok(data.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::testing::Printed;
    use super::*;

    #[derive(Serialize)]
    struct Name {
        name: &'static str,
    }

    impl fmt::Display for Name {
        fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(formatter, "it is {}", self.name)
        }
    }

    #[test]
    fn a_value_stays_on_its_line_on_a_terminal() {
        for is_terminal in [false, true] {
            let writer = Box::new(io::sink());
            let output =
                Output { writer, format: Format::Text, is_terminal, ignores_closed_pipe: false };
            assert_eq!(output.inline("a\nb").contains('\n'), !is_terminal);
        }
    }

    #[test]
    fn a_record_is_one_line_in_either_format() {
        for (format, expected) in
            [(Format::Text, "it is a\"b\n"), (Format::Json, "{\"name\":\"a\\\"b\"}\n")]
        {
            let printed = Printed::default();
            printed.output(format).record(&Name { name: "a\"b" }).unwrap();
            assert_eq!(printed.text(), expected);
        }
    }
}
