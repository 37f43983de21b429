//! Audits a call whose result is known only at the end of its response stream.

use std::sync::Arc;

use parking_lot::Mutex;
use tonic::Status;

use super::{AuditLog, AuditedCall};

/// The audit record of a streamed call. The handler keeps it with the stream, and also puts it into the response's
/// extensions, in an `Arc`. The call is logged when it fails, or else when the stream is dropped.
#[derive(Default)]
pub(crate) struct StreamedCall(Mutex<Option<(Arc<AuditLog>, AuditedCall)>>);

impl StreamedCall {
    /// Takes over the line that was `begun` for this call.
    pub(crate) fn adopt(&self, log: Arc<AuditLog>, begun: AuditedCall) {
        *self.0.lock() = Some((log, begun));
    }

    /// Logs the call, unless it has been logged or is not audited.
    pub(crate) fn end(&self, refusal: Option<&Status>) {
        if let Some((log, begun)) = self.0.lock().take() {
            log.end(begun, refusal);
        }
    }
}

impl Drop for StreamedCall {
    fn drop(&mut self) {
        self.end(None);
    }
}
