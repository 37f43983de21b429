//! Prints errors with their next step, warnings and summaries to standard error. Unprintable characters are escaped.

use std::io::{self, IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use doldam_runtime::printable::{escape, escape_except, escape_json};
use doldam_runtime::telemetry::LossyWriter;
use serde::Serialize;

use crate::args::{ColorChoice, GlobalArgs};
use crate::error::{CommandError, ErrorRecord};
use crate::output::progress::Progress;
use crate::output::{Output, raw_stdout};

/// The maximum number of failures that are printed. Further ones are only counted, so that an outage does not flood the
/// screen.
const FAILURES_SHOWN_MAX: u64 = 50;

/// Prints the errors, warnings and notes of one command to standard error.
#[derive(Clone)]
pub(crate) struct Messages {
    command: &'static str,
    json: bool,
    quiet: bool,
    color: bool,
    progress: Progress,
    /// Whether this value or any of its clones has reported an error.
    error_reported: Arc<AtomicBool>,
}

/// A warning, printed on standard error.
#[derive(Serialize)]
struct WarningRecord<'a> {
    /// The command that printed it.
    command: &'static str,
    /// The warning, with its path.
    warning: &'a str,
}

impl Messages {
    /// Creates the messages for `command`, configured by the global options.
    pub(crate) fn new(command: &'static str, global: &GlobalArgs, progress: Progress) -> Self {
        let color = match global.color {
            ColorChoice::Always => true,
            ColorChoice::Never => false,
            ColorChoice::Auto => io::stderr().is_terminal() && !no_color(),
        };
        Self {
            command,
            json: global.json || global.logs_json,
            quiet: global.quiet,
            color,
            progress,
            error_reported: Arc::default(),
        }
    }

    /// Prints an error with its causes and the suggested next step.
    pub(crate) fn error(&self, error: &CommandError) {
        self.error_reported.store(true, Ordering::Relaxed);
        if self.json {
            self.json_line(&ErrorRecord::new(self.command, error));
            return;
        }
        let (red, cyan, plain) = self.colors();
        let command = self.prefix();
        self.line(&format!(
            "{red}{command}:{plain} {}\n{cyan}help:{plain} {}",
            escape(&error.one_line()),
            escape(&error.next_step_in(self.command))
        ));
    }

    /// Whether any error has been reported so far.
    pub(crate) fn has_reported_error(&self) -> bool {
        self.error_reported.load(Ordering::Relaxed)
    }

    /// Reports a failure of a command that handles several files. `count` is the number of failures so far, including
    /// this one. In text mode, only the first failure includes the suggested next step.
    pub(crate) fn report_failure(&self, error: &CommandError, count: u64) {
        if count == 1 {
            self.error(error);
        } else if self.json {
            self.json_line(&ErrorRecord::new(self.command, error));
        } else if count <= FAILURES_SHOWN_MAX {
            let (red, _, plain) = self.colors();
            self.line(&format!("{red}{}:{plain} {}", self.prefix(), escape(&error.one_line())));
        } else if count == FAILURES_SHOWN_MAX + 1 {
            self.line(&format!("{}: further failures are counted, not shown", self.prefix()));
        }
    }

    /// Prints a warning.
    pub(crate) fn warn(&self, text: &str) {
        if self.json {
            self.json_line(&WarningRecord { command: self.command, warning: text });
        } else {
            self.line(&format!("{}: warning: {}", self.prefix(), escape(text)));
        }
    }

    /// Prints an informational message, unless `--quiet` or `--json` is given.
    pub(crate) fn note(&self, text: &str) {
        if !self.quiet && !self.json {
            self.line(&escape_except(text, |character| character == '\n'));
        }
    }

    fn json_line(&self, record: &impl Serialize) {
        match serde_json::to_string(record) {
            Ok(line) => self.line(&escape_json(&line)),
            Err(error) => self.line(&format!("{}: {error}", self.prefix())),
        }
    }

    fn line(&self, text: &str) {
        self.progress.around(|| drop(writeln!(LossyWriter::new(io::stderr()), "{text}")));
    }

    fn prefix(&self) -> String {
        format!("doldam: {}", self.command)
    }

    fn colors(&self) -> (&'static str, &'static str, &'static str) {
        if self.color { ("\u{1b}[1;31m", "\u{1b}[36m", "\u{1b}[0m") } else { ("", "", "") }
    }
}

impl Output {
    /// Makes standard output drop and count the lines that it cannot write, as the log on standard error does. A
    /// server's standard output often goes to its log file, and a full log disk must not prevent the server from
    /// starting.
    ///
    /// # Errors
    /// Fails if standard output is closed.
    pub(crate) fn treat_as_log(&mut self) -> Result<(), CommandError> {
        let stdout = raw_stdout().map_err(CommandError::Output)?;
        self.writer = Box::new(io::BufWriter::new(LossyWriter::new(stdout)));
        Ok(())
    }
}

/// Whether the user has disabled colour with `NO_COLOR` (<https://no-color.org>).
pub(crate) fn no_color() -> bool {
    std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
}

#[cfg(test)]
pub(crate) mod testing {
    use super::*;

    /// Returns quiet messages for tests, which print no notes.
    pub(crate) fn silent() -> Messages {
        Messages {
            command: "test",
            json: false,
            quiet: true,
            color: false,
            progress: Progress::new(false),
            error_reported: Arc::default(),
        }
    }
}
