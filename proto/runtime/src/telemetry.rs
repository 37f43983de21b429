//! Logs on standard error, and the trace id that follows a request from node to node.
//!
//! A request gets its id where it starts (a client's call, a repair). It travels as metadata of gRPC calls and as
//! the `trace` field of block-stream requests; each node logs it in a span `request{trace}`, which can be sent to a
//! collector of traces as well.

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
pub use self::{
    log::init_logging_with_traces,
    traces::{Collector, Traces},
};
use crate::random::Random;
#[cfg(feature = "server")]
pub use log::{LOG_VARIABLE, LogError, LogFormat, LogOptions, init_logging};
#[cfg(feature = "server")]
pub use lossy::{LossyWriter, dropped_log_lines};

/// Metadata key of a trace id.
pub const TRACE_KEY: &str = "doldam-trace";
/// Longest trace id that is taken from a peer.
const TRACE_CHARS_MAX: usize = 64;

/// Id of a request, the same on every node it touches. Letters, digits and `-` only, so that it can be searched
/// for and pasted anywhere.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TraceId(String);

impl TraceId {
    /// A new one.
    pub fn new(random: &dyn Random) -> Self {
        Self(format!("{:016x}", random.next_u64()))
    }

    /// What a peer sent; nothing if it breaks the rules, for a log is not worth a refusal.
    pub fn from_peer(text: &str) -> Self {
        let fits = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        let valid = text.len() <= TRACE_CHARS_MAX && text.bytes().all(fits);
        Self(if valid { text.to_owned() } else { String::new() })
    }

    /// As the `trace` field of a block-stream request carries it.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// The span that a node works in for a request, and `what` it does for it in a word or two.
pub fn request_span(trace: &TraceId, what: &str) -> Span {
    info_span!("request", %trace, %what, failed = field::Empty)
}

/// Tells the span of the request under way that it failed, and why.
#[cfg(feature = "server")]
pub(crate) fn note_failure(why: &str) {
    Span::current().record("failed", field::display(why));
}

/// Sends `trace` along with a gRPC call: `inject_trace(request.metadata_mut(), &trace)`.
pub fn inject_trace(metadata: &mut MetadataMap, trace: &TraceId) {
    // Letters, digits and `-` are valid in any header.
    if let Ok(mut value) = trace.as_str().parse::<AsciiMetadataValue>() {
        // To the compression of headers: do not remember it. It would keep a list of values that never come again, in
        // place of those that do, and search it at each call.
        value.set_sensitive(true);
        metadata.insert(TRACE_KEY, value);
    }
}

/// The trace id that came with a gRPC call; empty if none did.
pub fn extract_trace(metadata: &MetadataMap) -> TraceId {
    let text = metadata.get(TRACE_KEY).and_then(|value| value.to_str().ok());
    TraceId::from_peer(text.unwrap_or_default())
}

/// As [`extract_trace`], from bare headers.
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
    fn what_could_forge_a_line_of_the_log_is_no_trace_id() {
        let too_long = "a".repeat(TRACE_CHARS_MAX + 1);
        for text in ["a\nb", "a b", "a\"b", "ü", "\u{1b}[31m", &too_long] {
            assert_eq!(TraceId::from_peer(text), TraceId::default(), "{text:?}");
        }
        assert_eq!(TraceId::from_peer("Ab-9").as_str(), "Ab-9");
    }
}
