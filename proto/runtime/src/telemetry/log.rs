//! The log of a process, on standard error.

use std::fmt;
use std::io;
use std::str::FromStr;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::time::SystemTime;

use super::LossyWriter;
use crate::printable::EscapedLog;

/// Variable that overrides the level: a level, or directives such as `info,doldam_datanode=debug`.
pub const LOG_VARIABLE: &str = "DOLDAM_LOG";

/// How a line of the log looks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Deserialize, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// For people.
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

/// What to log, and how.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogOptions {
    /// Filter directives: a level, or `target=level` separated by commas.
    pub filter: String,
    /// How a line looks.
    pub format: LogFormat,
}

impl LogOptions {
    /// For client commands: warnings only.
    pub fn quiet() -> Self {
        Self { filter: "warn".to_owned(), format: LogFormat::Text }
    }

    /// For servers: what Doldam does, and warnings of its libraries.
    pub fn server() -> Self {
        let filter =
            "warn,doldam=info,doldam_namenode=info,doldam_datanode=info,doldam_runtime=info";
        Self { filter: filter.to_owned(), format: LogFormat::Text }
    }
}

/// Why there is no log.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The directives cannot be read.
    #[error("invalid log filter {filter:?}")]
    BadFilter {
        /// As given.
        filter: String,
        /// What is wrong with it.
        source: tracing_subscriber::filter::ParseError,
    },
    /// This process logs already.
    #[error("logging is already initialized")]
    AlreadySet,
}

/// Starts to log to standard error. `overriding` is the value of [`LOG_VARIABLE`] if that is set and not empty.
///
/// # Errors
/// If the filter cannot be read, or the process logs already.
pub fn init_logging(options: &LogOptions, overriding: Option<&str>) -> Result<(), LogError> {
    let filter = overriding.filter(|text| !text.is_empty()).unwrap_or(&options.filter);
    let filter = parse_filter(filter)?;
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(stderr)
        .with_timer(SystemTime);
    let set = match options.format {
        LogFormat::Text => builder.with_ansi(false).try_init(),
        LogFormat::Json => builder.json().flatten_event(true).try_init(),
    };
    set.map_err(|_| LogError::AlreadySet)
}

/// As [`init_logging`], and notes the spans of requests, whatever is logged, for a collector of traces.
///
/// # Errors
/// As [`init_logging`].
#[cfg(feature = "otlp")]
pub fn init_logging_with_traces(
    options: &LogOptions,
    overriding: Option<&str>,
) -> Result<super::Traces, LogError> {
    use tracing_subscriber::layer::{Layer, SubscriberExt};
    use tracing_subscriber::util::SubscriberInitExt;

    let filter = overriding.filter(|text| !text.is_empty()).unwrap_or(&options.filter);
    let filter = parse_filter(filter)?;
    let lines = tracing_subscriber::fmt::layer().with_writer(stderr).with_timer(SystemTime);
    let lines = match options.format {
        LogFormat::Text => lines.with_ansi(false).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    let (layer, traces) = super::traces::layer();
    let subscriber = tracing_subscriber::registry().with(lines.with_filter(filter)).with(layer);
    subscriber.try_init().map_err(|_| LogError::AlreadySet)?;
    Ok(traces)
}

/// The subscriber must never see a write error: it reports one with `eprintln!`, which panics if that fails too.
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
    fn filters_of_our_own_are_valid_and_others_are_named() {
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
