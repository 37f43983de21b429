//! Prometheus metrics for HTTP file requests.

use axum::http::{Method, StatusCode};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

/// The methods that get their own label value. Clients can invent arbitrary methods, and each would otherwise add a
/// permanent time series.
const METHODS: [&str; 8] = ["GET", "HEAD", "PUT", "POST", "DELETE", "MKCOL", "MOVE", "COPY"];

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    method: &'static str,
    status: &'static str,
}

/// The counters and gauges of the web server.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    requests: Family<RequestLabels, Counter>,
    received_bytes: Counter,
    sent_bytes: Counter,
    pub(crate) transfers: Gauge,
}

impl Metrics {
    /// Returns a registry that contains all of these metrics.
    pub(crate) fn registry(&self) -> Registry {
        let mut registry = Registry::with_prefix("doldam_web");
        let help = "Responses to /files and /webhdfs requests, by method and status class";
        registry.register("requests", help, self.requests.clone());
        self.register_transfers(&mut registry);
        registry
    }

    pub(crate) fn register_transfers(&self, registry: &mut Registry) {
        let help = "File bytes received in uploads";
        registry.register_with_unit("received", help, Unit::Bytes, self.received_bytes.clone());
        let help = "File bytes sent in downloads";
        registry.register_with_unit("sent", help, Unit::Bytes, self.sent_bytes.clone());
        let help = "Uploads, downloads and copies in progress";
        registry.register("transfers", help, self.transfers.clone());
    }

    /// Counts a response to a file or directory request. Its body may still be streaming.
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

    /// Counts file bytes received in an upload.
    pub(crate) fn received(&self, bytes: usize) {
        self.received_bytes.inc_by(bytes as u64);
    }

    /// Counts file bytes sent in a download.
    pub(crate) fn sent(&self, bytes: usize) {
        self.sent_bytes.inc_by(bytes as u64);
    }
}
