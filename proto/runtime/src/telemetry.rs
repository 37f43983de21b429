//! Logging to standard error, and the trace id that follows a request from node to node.
//!
//! A trace id is created where a request starts, such as a client's call or a repair. It is sent in the metadata of
//! gRPC calls and in the `trace` field of block stream requests. Each node logs it in a `request{trace}` span, which
//! can also be exported to a trace collector.

#[cfg(feature = "server")]
mod log;
#[cfg(feature = "server")]
mod lossy;
#[cfg(feature = "otlp")]
mod traces;

use std::fmt;

use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tracing::{Span, field, info_span};

#[cfg(feature = "otlp")]
pub use self::traces::{Collector, Traces};
use crate::random::Random;
#[cfg(feature = "server")]
pub use log::{LOG_VARIABLE, LogError, LogFormat, LogOptions, SpanLayer, init_logging};
#[cfg(feature = "server")]
pub use lossy::{LossyWriter, dropped_log_lines};

/// The gRPC metadata key that carries the trace id.
pub const TRACE_KEY: &str = "doldam-trace";
/// The maximum length of a trace id accepted from a peer.
const TRACE_CHARS_MAX: usize = 64;

/// A request's id, which is the same on every node that handles the request. It has only letters, digits and `-`, so
/// that it is safe to search for and paste anywhere.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TraceId(String);

impl TraceId {
    /// Generates a random trace id.
    pub fn new(random: &dyn Random) -> Self {
        Self(format!("{:016x}", random.next_u64()))
    }

    /// Parses a trace id from a peer. An invalid id becomes the empty id, because a logging problem should not fail the
    /// request.
    pub fn from_peer(text: &str) -> Self {
        let fits = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        let valid = text.len() <= TRACE_CHARS_MAX && text.bytes().all(fits);
        Self(if valid { text.to_owned() } else { String::new() })
    }

    /// Returns the id as a string, as sent in the `trace` field of a block stream request.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// Creates the tracing span for a request. `what` names the operation in a word or two.
pub fn request_span(trace: &TraceId, what: &str) -> Span {
    info_span!("request", %trace, %what, failed = field::Empty)
}

/// Records the failure reason `why` on the current request's span.
#[cfg(feature = "server")]
pub(crate) fn note_failure(why: &str) {
    Span::current().record("failed", field::display(why));
}

/// Adds `trace` to a gRPC call's metadata: `inject_trace(request.metadata_mut(), &trace)`.
pub fn inject_trace(metadata: &mut MetadataMap, trace: &TraceId) {
    // Parsing succeeds, because letters, digits and `-` are valid in any header.
    if let Ok(mut value) = trace.as_str().parse::<AsciiMetadataValue>() {
        // Marking the value as sensitive keeps it out of the HPACK compression table. Trace ids rarely repeat, so they
        // would evict useful entries and slow down the table search on every call.
        value.set_sensitive(true);
        metadata.insert(TRACE_KEY, value);
    }
}

/// Returns the trace id of a gRPC call, or the empty id if it has none.
pub fn extract_trace(metadata: &MetadataMap) -> TraceId {
    let text = metadata.get(TRACE_KEY).and_then(|value| value.to_str().ok());
    TraceId::from_peer(text.unwrap_or_default())
}

/// Like [`extract_trace`], but reads plain HTTP headers.
#[cfg(feature = "server")]
pub(crate) fn trace_of_headers(headers: &http::HeaderMap) -> TraceId {
    let text = headers.get(TRACE_KEY).and_then(|value| value.to_str().ok());
    TraceId::from_peer(text.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::SeededRandom;

    #[test]
    fn a_trace_id_survives_the_metadata_of_a_call() {
        let trace = TraceId::new(&SeededRandom::new(1));
        assert_eq!(trace.as_str().len(), 16);
        let mut metadata = MetadataMap::new();
        assert_eq!(extract_trace(&metadata), TraceId::default());
        inject_trace(&mut metadata, &trace);
        assert_eq!(extract_trace(&metadata), trace);
        assert_eq!(trace_of_headers(&metadata.into_headers()), trace);
    }

    #[test]
    fn a_trace_id_that_could_forge_a_log_line_is_rejected() {
        let too_long = "a".repeat(TRACE_CHARS_MAX + 1);
        for text in ["a\nb", "a b", "a\"b", "ü", "\u{1b}[31m", &too_long] {
            assert_eq!(TraceId::from_peer(text), TraceId::default(), "{text:?}");
        }
        assert_eq!(TraceId::from_peer("Ab-9").as_str(), "Ab-9");
    }
}
