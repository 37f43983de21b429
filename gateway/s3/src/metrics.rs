//! The gateway's Prometheus metrics.

use axum::http::StatusCode;
use doldam_web::Web;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

use crate::operation::Operation;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    operation: &'static str,
    status: u16,
}

#[derive(Debug, Default)]
pub(crate) struct Metrics {
    requests: Family<RequestLabels, Counter>,
}

impl Metrics {
    /// Returns a registry with these metrics, and those of the transfers of `web`.
    pub(crate) fn registry(&self, web: &Web) -> Registry {
        let mut registry = Registry::with_prefix("doldam_s3");
        let help = "Responses to S3 requests, by operation and HTTP status";
        registry.register("requests", help, self.requests.clone());
        web.register_transfers(&mut registry);
        registry
    }

    /// Counts a response. It has no `operation` if the request was refused before that was known.
    pub(crate) fn count(&self, operation: Option<Operation>, status: StatusCode) {
        let labels = RequestLabels {
            operation: operation.map_or("other", Operation::name),
            status: status.as_u16(),
        };
        self.requests.get_or_create(&labels).inc();
    }
}
