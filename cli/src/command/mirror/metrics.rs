//! The mirror's Prometheus metrics.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use doldam_runtime::clock::{Clock, SystemClock};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

#[derive(Debug, Default)]
pub(super) struct Metrics {
    pub(super) passes: Counter,
    pub(super) failures: Counter,
    pub(super) copied_bytes: Counter,
    pub(super) remaining_bytes: Gauge,
    as_of_ms: Arc<AtomicU64>,
}

impl Metrics {
    /// Records that the target has a verified snapshot of the source as it was at `time_ms`, or none if that is 0.
    pub(super) fn set_as_of(&self, time_ms: u64) {
        self.as_of_ms.store(time_ms, Ordering::Relaxed);
    }

    pub(super) fn registry(&self) -> Registry {
        let mut registry = Registry::with_prefix("doldam_mirror");
        registry.register("passes", "Passes that finished or found no change", self.passes.clone());
        registry.register("failures", "Passes that failed", self.failures.clone());
        registry.register(
            "copied_bytes",
            "File data sent to the target",
            self.copied_bytes.clone(),
        );
        registry.register(
            "remaining_bytes",
            "An estimate of the file data that the current pass has yet to send",
            self.remaining_bytes.clone(),
        );
        registry.register_collector(Box::new(Lag(Arc::clone(&self.as_of_ms))));
        registry
    }
}

/// Computed for each scrape, so that it also grows while a pass is stuck.
#[derive(Debug)]
struct Lag(Arc<AtomicU64>);

impl Collector for Lag {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let gauge = ConstGauge::new(match self.0.load(Ordering::Relaxed) {
            0 => f64::INFINITY,
            time_ms => SystemClock::default().wall_ms().saturating_sub(time_ms) as f64 / 1000.0,
        });
        let help = "Time since the data in the target's newest verified snapshot was known to be current. Infinite \
                    while no such snapshot is known.";
        gauge.encode(encoder.encode_descriptor("lag_seconds", help, None, gauge.metric_type())?)
    }
}
