//! Exports request traces to an OTLP collector, if one is configured and the `otlp` feature is enabled.

#[cfg(feature = "otlp")]
use std::time::Duration;

use doldam_runtime::telemetry::{LogError, LogOptions};

use crate::args::GlobalArgs;
#[cfg(feature = "otlp")]
use crate::args::OTLP_ENDPOINT_VARIABLE;
use crate::error::CommandError;
use crate::output::messages::Messages;

/// How long a client command waits at exit for the collector to accept its last spans. It is short, because the user is
/// waiting for the shell prompt.
#[cfg(feature = "otlp")]
const CLIENT_FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a server waits at exit for the collector to accept its last spans.
#[cfg(feature = "otlp")]
const SERVER_FLUSH_TIMEOUT: Duration = Duration::from_secs(4);

/// The trace exporter, if a collector is configured.
#[cfg(feature = "otlp")]
pub(crate) struct Tracing(Option<Sending>);

#[cfg(feature = "otlp")]
struct Sending {
    traces: doldam_runtime::telemetry::Traces,
    endpoint: String,
    service: String,
    flush_timeout: Duration,
}

#[cfg(feature = "otlp")]
impl Tracing {
    /// Initializes logging, and also tracing if a collector is configured.
    ///
    /// # Errors
    /// Fails if the log filter is invalid.
    pub(crate) fn init(
        global: &GlobalArgs,
        command: &str,
        is_server: bool,
        options: &LogOptions,
        overriding: Option<&str>,
    ) -> Result<Self, LogError> {
        use doldam_runtime::telemetry::{Traces, init_logging};

        let Some(endpoint) = global.otlp.clone().filter(|endpoint| !endpoint.is_empty()) else {
            return init_logging(options, overriding, None).map(|()| Self(None));
        };
        let (spans, traces) = Traces::new();
        init_logging(options, overriding, Some(spans))?;
        let service = format!("doldam {command}");
        let flush_timeout = if is_server { SERVER_FLUSH_TIMEOUT } else { CLIENT_FLUSH_TIMEOUT };
        Ok(Self(Some(Sending { traces, endpoint, service, flush_timeout })))
    }

    /// Runs `work` while exporting traces, and then flushes the remaining spans.
    ///
    /// An endpoint from the environment may be meant for other programs that support more protocols. If it cannot be
    /// used here, a warning is printed and `work` runs without traces.
    ///
    /// # Errors
    /// Fails if the endpoint was given with `--otlp` and is invalid, or if `work` fails.
    pub(crate) async fn during<T>(
        self,
        messages: &Messages,
        work: impl Future<Output = Result<T, CommandError>>,
    ) -> Result<T, CommandError> {
        let Some(Sending { traces, endpoint, service, flush_timeout }) = self.0 else {
            return work.await;
        };
        let collector = match traces.send_to(&endpoint, service) {
            Ok(collector) => Some(collector),
            Err(error)
                if std::env::var(OTLP_ENDPOINT_VARIABLE).is_ok_and(|set| set == endpoint) =>
            {
                messages
                    .warn(&format!("traces are disabled; check {OTLP_ENDPOINT_VARIABLE}: {error}"));
                None
            }
            Err(error) => {
                let what = format!("cannot send traces to {endpoint}: {error}");
                let next_step = "set --otlp to a URL such as http://127.0.0.1:4317";
                return Err(CommandError::request(what, next_step));
            }
        };
        let result = work.await;
        if let Some(collector) = collector {
            collector.finish(flush_timeout).await;
        }
        result
    }
}

/// A stub for builds without the `otlp` feature, which export no traces.
#[cfg(not(feature = "otlp"))]
pub(crate) struct Tracing;

#[cfg(not(feature = "otlp"))]
impl Tracing {
    /// Initializes logging.
    ///
    /// # Errors
    /// Fails if the log filter is invalid.
    pub(crate) fn init(
        _global: &GlobalArgs,
        _command: &str,
        _is_server: bool,
        options: &LogOptions,
        overriding: Option<&str>,
    ) -> Result<Self, LogError> {
        doldam_runtime::telemetry::init_logging(options, overriding, None).map(|()| Self)
    }

    /// Runs `work` without tracing.
    ///
    /// # Errors
    /// Returns the error of `work`.
    pub(crate) async fn during<T>(
        self,
        _messages: &Messages,
        work: impl Future<Output = Result<T, CommandError>>,
    ) -> Result<T, CommandError> {
        work.await
    }
}
