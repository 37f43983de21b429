//! The mount's Prometheus metrics.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use rustix::io::Errno;

use crate::FileSystem;

type ByOperation = Family<[(&'static str, &'static str); 1], Counter>;

#[derive(Debug, Default)]
pub(super) struct Metrics {
    requests: ByOperation,
    errors: ByOperation,
    pub(super) waiting: Gauge,
    pub(super) interrupts: Counter,
    pub(super) read_bytes: Counter,
    pub(super) written_bytes: Counter,
}

impl Metrics {
    /// Returns a registry with these metrics, and the resources that `files` uses.
    pub(super) fn registry(&self, files: Arc<FileSystem>) -> Registry {
        let mut registry = Registry::with_prefix("doldam_mount");
        registry.register("requests", "Finished requests of the kernel", self.requests.clone());
        let help = "Requests that failed with EIO, ESTALE, ENOSPC, EDQUOT or ETIMEDOUT";
        registry.register("errors", help, self.errors.clone());
        registry.register("requests_waiting", "Requests in progress", self.waiting.clone());
        registry.register("interrupts", "Waits that a signal ended", self.interrupts.clone());
        registry.register("read_bytes", "Bytes that the kernel read", self.read_bytes.clone());
        registry.register("written_bytes", "Bytes that programs wrote", self.written_bytes.clone());
        registry.register_collector(Box::new(Resources(files)));
        registry
    }

    /// Counts a request. An everyday result such as `ENOENT` does not count as an error.
    pub(super) fn count(&self, operation: &'static str, result: Result<(), Errno>) {
        let labels = [("operation", operation)];
        self.requests.get_or_create(&labels).inc();
        if matches!(
            result,
            Err(Errno::IO | Errno::STALE | Errno::NOSPC | Errno::DQUOT | Errno::TIMEDOUT)
        ) {
            self.errors.get_or_create(&labels).inc();
        }
    }
}

#[derive(Debug)]
struct Resources(Arc<FileSystem>);

impl Collector for Resources {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let usage = self.0.usage();
        for (name, help, value) in [
            ("inodes", "Files and directories that the kernel has cached.", usage.inodes),
            ("handles", "Open handles.", usage.handles),
            ("memory_bytes", "The part of the memory budget that is in use.", usage.memory_bytes),
        ] {
            let gauge = ConstGauge::new(value.cast_signed());
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        Ok(())
    }
}
