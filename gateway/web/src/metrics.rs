//! What is counted of files over HTTP, for Prometheus.

use axum::http::{Method, StatusCode};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

/// Methods that have a name of their own: whoever asks may invent others, and each would stay for ever.
const METHODS: [&str; 8] = ["GET", "HEAD", "PUT", "POST", "DELETE", "MKCOL", "MOVE", "COPY"];

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    method: &'static str,
    status: &'static str,
}

/// Handles to all counters.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    requests: Family<RequestLabels, Counter>,
    received_bytes: Counter,
    sent_bytes: Counter,
    pub(crate) transfers: Gauge,
}

impl Metrics {
    /// Registers them.
    pub(crate) fn registry(&self) -> Registry {
        let mut registry = Registry::with_prefix("doldam_web");
        let help = "Responses to /files and /webhdfs requests, by method and status class";
        registry.register("requests", help, self.requests.clone());
        let help = "File bytes received in uploads";
        registry.register_with_unit("received", help, Unit::Bytes, self.received_bytes.clone());
        let help = "File bytes sent in downloads";
        registry.register_with_unit("sent", help, Unit::Bytes, self.sent_bytes.clone());
        let help = "Uploads, downloads and copies in progress";
        registry.register("transfers", help, self.transfers.clone());
        registry
    }

    /// A request for a file or directory is answered; its bytes may still be on their way.
    pub(crate) fn answered(&self, method: &Method, status: StatusCode) {
        let known = METHODS.into_iter().find(|known| *known == method.as_str());
        let status = match status.as_u16() {
            ..300 => "2xx",
            300..400 => "3xx",
            400..500 => "4xx",
            500.. => "5xx",
        };
        let labels = RequestLabels { method: known.unwrap_or("other"), status };
        self.requests.get_or_create(&labels).inc();
    }

    /// Bytes of a file came in.
    pub(crate) fn received(&self, bytes: usize) {
        self.received_bytes.inc_by(bytes as u64);
    }

    /// Bytes of a file go out.
    pub(crate) fn sent(&self, bytes: usize) {
        self.sent_bytes.inc_by(bytes as u64);
    }
}
