//! The standard Prometheus process metrics (memory, CPU, file descriptors, start time), and the release version.
//!
//! The values come from Linux's `/proc`, whose files are generated in memory, so reading them never waits for a disk. A
//! metric that is unavailable is omitted.

use std::fmt;
use std::fs;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Registry, Unit};

use crate::descriptors;
use crate::telemetry::dropped_log_lines;

/// Collects the process metrics on each scrape.
#[derive(Debug)]
struct Process {
    /// The process start time in seconds since the Unix epoch.
    started_secs: Option<f64>,
}

/// Returns a registry with the process metrics and the release version.
pub(super) fn registry() -> Arc<Registry> {
    let mut registry = Registry::default();
    let release = [("version", env!("CARGO_PKG_VERSION"))];
    registry.register("doldam_build", "The release that runs", Info::new(release));
    registry.register_collector(Box::new(Process { started_secs: started_secs() }));
    Arc::new(registry)
}

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let memory = resident_bytes().map(ConstGauge::new);
        let help = "Resident memory in bytes.";
        show(&mut encoder, "process_resident_memory", help, Some(Unit::Bytes), memory)?;
        let cpu = cpu_secs().map(ConstCounter::new);
        let help = "User and system CPU time.";
        show(&mut encoder, "process_cpu", help, Some(Unit::Seconds), cpu)?;
        let files = open_files().map(ConstGauge::new);
        show(&mut encoder, "process_open_fds", "Open file descriptors.", None, files)?;
        let limit = Some(ConstGauge::new(descriptors::limit()));
        show(&mut encoder, "process_max_fds", "Limit on open file descriptors.", None, limit)?;
        let dropped = Some(ConstCounter::new(dropped_log_lines()));
        let help = "Log lines that were dropped because they could not be written.";
        show(&mut encoder, "doldam_log_dropped_lines", help, None, dropped)?;
        let started = self.started_secs.map(ConstGauge::new);
        let help = "Unix time at which the process started.";
        show(&mut encoder, "process_start_time", help, Some(Unit::Seconds), started)
    }
}

/// Encodes `metric`, or nothing if it is `None`.
pub(super) fn show(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    unit: Option<Unit>,
    metric: Option<impl EncodeMetric>,
) -> fmt::Result {
    let Some(metric) = metric else { return Ok(()) };
    let kind = metric.metric_type();
    metric.encode(encoder.encode_descriptor(name, help, unit.as_ref(), kind)?)
}

fn resident_bytes() -> Option<u64> {
    Some(myself()?.statm().ok()?.resident * procfs::page_size())
}

fn cpu_secs() -> Option<f64> {
    let stat = myself()?.stat().ok()?;
    Some(ticks_to_secs(stat.utime + stat.stime))
}

fn open_files() -> Option<u64> {
    let open = fs::read_dir("/proc/self/fd").ok()?.count() as u64;
    open.checked_sub(1) // Exclude the descriptor used for this listing.
}

fn started_secs() -> Option<f64> {
    let booted_secs = procfs::boot_time_secs().ok()? as f64;
    Some(booted_secs + ticks_to_secs(myself()?.stat().ok()?.starttime))
}

fn myself() -> Option<procfs::process::Process> {
    procfs::process::Process::myself().ok()
}

fn ticks_to_secs(ticks: u64) -> f64 {
    ticks as f64 / procfs::ticks_per_second() as f64
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;

    use super::*;

    #[test]
    fn unknown_metrics_are_omitted() {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(Process { started_secs: None }));
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        assert!(!text.contains("process_start_time"), "{text}");
        assert!(text.contains("\nprocess_resident_memory_bytes "), "{text}");
    }
}
