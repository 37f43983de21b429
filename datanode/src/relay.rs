//! What a datanode passes on when it calls another one for a client.

use bytes::Bytes;
use doldam_runtime::shares::Holder;
use doldam_runtime::telemetry::TraceId;

/// The trace id and block token that a datanode passes on when it forwards a request.
#[derive(Debug, Clone, Default)]
pub(crate) struct Relay {
    pub(crate) trace: TraceId,
    /// The block token. It is empty for a request without TLS.
    pub(crate) token: Bytes,
    /// The user that the token was issued to, once it is verified. A re-replication has none.
    pub(crate) user: Option<Holder>,
}
