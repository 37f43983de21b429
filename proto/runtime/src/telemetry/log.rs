//! Sets up the process's log output on standard error.

use std::fmt;
use std::io;
use std::str::FromStr;

use tracing_subscriber::fmt::time::SystemTime;
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry};

use super::LossyWriter;
use crate::printable::EscapedLog;

/// The environment variable that overrides the log filter, with a level or directives such as
/// `info,doldam_datanode=debug`.
pub const LOG_VARIABLE: &str = "DOLDAM_LOG";

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Deserialize, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

impl FromStr for LogFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err(format!("invalid log format {text:?}: expected text or json")),
        }
    }
}

impl fmt::Display for LogFormat {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Text => "text",
            Self::Json => "json",
        })
    }
}

/// The log filter and output format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogOptions {
    /// Filter directives: a level, or `target=level` separated by commas.
    pub filter: String,
    /// The format of log lines.
    pub format: LogFormat,
}

impl LogOptions {
    /// Returns the options for client commands, which log only warnings and errors.
    pub fn quiet() -> Self {
        Self { filter: "warn".to_owned(), format: LogFormat::Text }
    }

    /// Returns the options for servers, which log Doldam's crates at `info` level and libraries at `warn`.
    pub fn server() -> Self {
        let filter =
            "warn,doldam=info,doldam_namenode=info,doldam_datanode=info,doldam_runtime=info";
        Self { filter: filter.to_owned(), format: LogFormat::Text }
    }
}

/// An error from initializing logging.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The log filter cannot be parsed.
    #[error("invalid log filter {filter:?}")]
    BadFilter {
        /// The invalid filter.
        filter: String,
        /// The parse error.
        source: tracing_subscriber::filter::ParseError,
    },
    /// Logging has already been initialized in this process.
    #[error("logging is already initialized")]
    AlreadySet,
}

/// Records request spans for a trace collector, regardless of the log filter.
pub type SpanLayer = Box<dyn Layer<Registry> + Send + Sync>;

/// Starts logging to standard error. `overriding` is the value of [`LOG_VARIABLE`], which replaces the configured
/// filter if it is set and not empty.
///
/// # Errors
/// Fails if the filter is invalid or logging is already initialized.
pub fn init_logging(
    options: &LogOptions,
    overriding: Option<&str>,
    spans: Option<SpanLayer>,
) -> Result<(), LogError> {
    let filter = overriding.filter(|text| !text.is_empty()).unwrap_or(&options.filter);
    let filter = parse_filter(filter)?;
    let lines = tracing_subscriber::fmt::layer().with_writer(stderr).with_timer(SystemTime);
    let lines = match options.format {
        LogFormat::Text => lines.with_ansi(false).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    let registry = tracing_subscriber::registry();
    let set = match spans {
        Some(spans) => registry.with(lines.with_filter(filter).and_then(spans)).try_init(),
        // A global filter is cheaper than that of a layer.
        None => registry.with(lines).with(filter).try_init(),
    };
    set.map_err(|_| LogError::AlreadySet)
}

/// Returns the log writer, which swallows write errors. The subscriber would report such an error with `eprintln!`,
/// which panics if that write fails too.
fn stderr() -> EscapedLog<LossyWriter<io::Stderr>> {
    EscapedLog(LossyWriter::new(io::stderr()))
}

fn parse_filter(filter: &str) -> Result<EnvFilter, LogError> {
    EnvFilter::builder()
        .parse(filter)
        .map_err(|source| LogError::BadFilter { filter: filter.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_filters_are_valid_and_an_invalid_filter_is_named_in_the_error() {
        for options in [LogOptions::quiet(), LogOptions::server()] {
            assert!(parse_filter(&options.filter).is_ok(), "{options:?}");
        }
        let refusal = parse_filter("info,doldam=loud").unwrap_err();
        assert_eq!(refusal.to_string(), "invalid log filter \"info,doldam=loud\"");
    }

    #[test]
    fn formats_are_read_as_they_are_printed() {
        for format in [LogFormat::Text, LogFormat::Json] {
            assert_eq!(format.to_string().parse(), Ok(format));
        }
        assert!("xml".parse::<LogFormat>().is_err());
    }
}
