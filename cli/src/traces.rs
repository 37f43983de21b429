//! Traces of requests on their way to a collector, if one is named and this build can.

#[cfg(feature = "otlp")]
use std::time::Duration;

use doldam_runtime::telemetry::{LogError, LogOptions};

use crate::args::GlobalArgs;
#[cfg(feature = "otlp")]
use crate::args::OTLP_ENDPOINT_VARIABLE;
use crate::error::CommandError;
use crate::output::messages::Messages;

/// Longest wait of a client command for the collector to take its last spans: somebody waits for the prompt.
#[cfg(feature = "otlp")]
const CLIENT_FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
/// That of a server.
#[cfg(feature = "otlp")]
const SERVER_FLUSH_TIMEOUT: Duration = Duration::from_secs(4);

/// What is to be sent, if anything is.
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
    /// Starts the log, and with a collector the traces.
    ///
    /// # Errors
    /// If the filter cannot be read.
    pub(crate) fn init(
        global: &GlobalArgs,
        command: &str,
        is_server: bool,
        options: &LogOptions,
        overriding: Option<&str>,
    ) -> Result<Self, LogError> {
        use doldam_runtime::telemetry::{init_logging, init_logging_with_traces};

        let Some(endpoint) = global.otlp.clone().filter(|endpoint| !endpoint.is_empty()) else {
            return init_logging(options, overriding).map(|()| Self(None));
        };
        let traces = init_logging_with_traces(options, overriding)?;
        let service = format!("doldam {command}");
        let flush_timeout = if is_server { SERVER_FLUSH_TIMEOUT } else { CLIENT_FLUSH_TIMEOUT };
        Ok(Self(Some(Sending { traces, endpoint, service, flush_timeout })))
    }

    /// Does `work` while traces are sent, and then sends the last ones.
    ///
    /// An address in the environment may be meant for others, who can more: if it is of no use here, `messages` say so
    /// and the work is done without traces.
    ///
    /// # Errors
    /// If the collector's address was typed and is none, or as `work`.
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

/// Nothing: this build sends no traces.
#[cfg(not(feature = "otlp"))]
pub(crate) struct Tracing;

#[cfg(not(feature = "otlp"))]
impl Tracing {
    /// Starts the log.
    ///
    /// # Errors
    /// If the filter cannot be read.
    pub(crate) fn init(
        _global: &GlobalArgs,
        _command: &str,
        _is_server: bool,
        options: &LogOptions,
        overriding: Option<&str>,
    ) -> Result<Self, LogError> {
        doldam_runtime::telemetry::init_logging(options, overriding).map(|()| Self)
    }

    /// Does `work`.
    ///
    /// # Errors
    /// As `work`.
    pub(crate) async fn during<T>(
        self,
        _messages: &Messages,
        work: impl Future<Output = Result<T, CommandError>>,
    ) -> Result<T, CommandError> {
        work.await
    }
}
