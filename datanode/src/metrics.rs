//! The datanode's Prometheus metrics, served at `/metrics`.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use doldam_proto::wire::block_failure::Code;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};

/// Upper bounds of the duration histogram buckets, in seconds.
const SECONDS: [f64; 12] =
    [0.0001, 0.0003, 0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0, 30.0];

/// The kind of a block stream request, used as a metric label.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub(crate) enum Operation {
    /// Receive a block.
    Write,
    /// Send a range of a block.
    Read,
    /// Copy a replica to other datanodes.
    Copy,
    /// Build a block from data that is already in the cluster.
    Compose,
    /// Encode or check a stripe, or rebuild one of its blocks.
    Derive,
    /// An invalid or unsupported request.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    operation: Operation,
    outcome: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OperationLabels {
    operation: Operation,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OrderLabels {
    order: &'static str,
    outcome: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DirectoryLabels {
    folder: String,
}

/// Handles to all of the datanode's metrics.
#[derive(Debug)]
pub(crate) struct Metrics {
    requests: Family<RequestLabels, Counter>,
    seconds: Family<OperationLabels, Histogram>,
    received_bytes: Counter,
    sent_bytes: Counter,
    resumed_bytes: Counter,
    degraded_reads: Counter,
    publish_seconds: Histogram,
    orders: Family<OrderLabels, Counter>,
    scrubbed_bytes: Counter,
    scrubbed_bad: Counter,
    scrubbed_blocks: Counter,
    scrub_passes: Family<DirectoryLabels, Counter>,
    scrub_pass_bytes: Family<DirectoryLabels, Gauge>,
    scrub_oldest_seconds: Family<DirectoryLabels, Gauge>,
    active_streams: Gauge,
    replicas: Gauge,
    quarantined: Gauge,
    left_open: Gauge,
    withdrawn: Gauge,
    registered: Gauge,
    available_bytes: Family<DirectoryLabels, Gauge>,
    stored_bytes: Family<DirectoryLabels, Gauge>,
    shared_bytes: Family<DirectoryLabels, Gauge>,
    disk_used_bytes: Family<DirectoryLabels, Gauge>,
    free_inodes: Family<DirectoryLabels, Gauge>,
    sync_seconds: Family<DirectoryLabels, Gauge<f64, AtomicU64>>,
    failed_folders: Gauge,
    folder_failed: Family<DirectoryLabels, Gauge>,
    folder_draining: Family<DirectoryLabels, Gauge>,
    heartbeats: Counter,
}

/// The current values of the datanode's gauges.
#[derive(Debug, Clone, Default)]
pub(crate) struct Gauges {
    pub(crate) active_streams: u64,
    pub(crate) replicas: u64,
    pub(crate) quarantined: u64,
    pub(crate) left_open: u64,
    pub(crate) withdrawn: u64,
    pub(crate) directories: Vec<DirectoryGauges>,
}

/// The current gauge values of one data directory.
#[derive(Debug, Clone, Default)]
pub(crate) struct DirectoryGauges {
    pub(crate) path: String,
    pub(crate) available: u64,
    pub(crate) stored: u64,
    /// The further bytes that the blocks would take if none shared its file.
    pub(crate) shared: u64,
    pub(crate) disk_used: u64,
    pub(crate) free_inodes: Option<u64>,
    pub(crate) sync_us: u64,
    pub(crate) failed: bool,
    pub(crate) draining: bool,
}

impl Metrics {
    /// Creates the metrics, all at 0, and the registry that exports them.
    pub(crate) fn new() -> (Self, Arc<Registry>) {
        let histogram: fn() -> Histogram = || Histogram::new(SECONDS);
        let metrics = Self {
            requests: Family::default(),
            seconds: Family::new_with_constructor(histogram),
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
            resumed_bytes: Counter::default(),
            degraded_reads: Counter::default(),
            publish_seconds: histogram(),
            orders: Family::default(),
            scrubbed_bytes: Counter::default(),
            scrubbed_bad: Counter::default(),
            scrubbed_blocks: Counter::default(),
            scrub_passes: Family::default(),
            scrub_pass_bytes: Family::default(),
            scrub_oldest_seconds: Family::default(),
            active_streams: Gauge::default(),
            replicas: Gauge::default(),
            quarantined: Gauge::default(),
            left_open: Gauge::default(),
            withdrawn: Gauge::default(),
            registered: Gauge::default(),
            available_bytes: Family::default(),
            stored_bytes: Family::default(),
            shared_bytes: Family::default(),
            disk_used_bytes: Family::default(),
            free_inodes: Family::default(),
            sync_seconds: Family::default(),
            failed_folders: Gauge::default(),
            folder_failed: Family::default(),
            folder_draining: Family::default(),
            heartbeats: Counter::default(),
        };
        let mut registry = Registry::with_prefix("doldam_datanode");
        metrics.register_streams(&mut registry);
        metrics.register_state(&mut registry);
        metrics.register_scrubber(&mut registry);
        (metrics, Arc::new(registry))
    }

    fn register_streams(&self, registry: &mut Registry) {
        let help = "Requests on block streams by operation and outcome";
        registry.register("requests", help, self.requests.clone());
        let help = "Duration of successful requests";
        registry.register_with_unit("request", help, Unit::Seconds, self.seconds.clone());
        let help = "Bytes of blocks received";
        registry.register_with_unit("received", help, Unit::Bytes, self.received_bytes.clone());
        let help = "Bytes of blocks sent, including those forwarded along a pipeline";
        registry.register_with_unit("sent", help, Unit::Bytes, self.sent_bytes.clone());
        let help = "Bytes of repair copies reused from an interrupted attempt";
        registry.register_with_unit("resumed", help, Unit::Bytes, self.resumed_bytes.clone());
        let help = "Reads that were served by rebuilding a block from its stripe";
        registry.register("degraded_reads", help, self.degraded_reads.clone());
        let help = "Time to sync and publish a block";
        registry.register_with_unit("publish", help, Unit::Seconds, self.publish_seconds.clone());
        let help = "Blocks being written, read or copied";
        registry.register("active_streams", help, self.active_streams.clone());
    }

    fn register_state(&self, registry: &mut Registry) {
        registry.register("orders", "Datanode commands by kind and outcome", self.orders.clone());
        registry.register(
            "replicas",
            "Stored replicas, including corrupt ones",
            self.replicas.clone(),
        );
        registry.register("quarantined", "Replicas known to be corrupt", self.quarantined.clone());
        let help = "Abandoned open blocks, kept until they are resumed, recovered or deleted";
        registry.register("left_open", help, self.left_open.clone());
        let help = "Unavailable replicas in failed data directories";
        registry.register("withdrawn", help, self.withdrawn.clone());
        let help = "1 while the heartbeat stream to the namenode is connected";
        registry.register("registered", help, self.registered.clone());
        registry.register("heartbeats", "Heartbeats sent", self.heartbeats.clone());
        let help = "Free space for new blocks in bytes";
        registry.register_with_unit("available", help, Unit::Bytes, self.available_bytes.clone());
        let help = "Bytes of stored blocks. Those that server-side copies share count once";
        registry.register_with_unit("stored", help, Unit::Bytes, self.stored_bytes.clone());
        let help = "Further bytes that the blocks would take if server-side copies shared none";
        registry.register_with_unit("shared", help, Unit::Bytes, self.shared_bytes.clone());
        let help = "Bytes in use on the file system of a data directory, including overhead and other programs";
        registry.register_with_unit("disk_used", help, Unit::Bytes, self.disk_used_bytes.clone());
        let help = "Free inodes on the file system of a data directory, if it limits them";
        registry.register("free_inodes", help, self.free_inodes.clone());
        let help = "Recent time to sync and publish a block, or 0 before the first block";
        registry.register_with_unit("sync", help, Unit::Seconds, self.sync_seconds.clone());
        let help = "Failed data directories, which accept no blocks";
        registry.register("failed_folders", help, self.failed_folders.clone());
        let help = "1 if the data directory has failed";
        registry.register("folder_failed", help, self.folder_failed.clone());
        let help = "1 if the data directory is being drained, or has been";
        registry.register("folder_draining", help, self.folder_draining.clone());
    }

    fn register_scrubber(&self, registry: &mut Registry) {
        let help = "Bytes verified by the scrubber";
        registry.register_with_unit("scrubbed", help, Unit::Bytes, self.scrubbed_bytes.clone());
        let help = "Replicas verified by the scrubber";
        registry.register("scrubbed_blocks", help, self.scrubbed_blocks.clone());
        let help = "Corrupt replicas found by the scrubber";
        registry.register("scrubbed_bad", help, self.scrubbed_bad.clone());
        let help =
            "Completed scrub passes over a data directory, including those before the last start";
        registry.register("scrub_passes", help, self.scrub_passes.clone());
        let help = "Bytes of a data directory verified in this scrub pass, out of stored_bytes plus shared_bytes";
        registry.register_with_unit("scrub_pass", help, Unit::Bytes, self.scrub_pass_bytes.clone());
        let help = "Upper bound on the time since any replica in a data directory was verified";
        let oldest = self.scrub_oldest_seconds.clone();
        registry.register_with_unit("scrub_oldest", help, Unit::Seconds, oldest);
    }

    /// Counts a finished block stream request. `failure` is its error code, or `None` on success.
    pub(crate) fn request(&self, operation: Operation, failure: Option<Code>) {
        let outcome = match failure {
            None => "done".to_owned(),
            Some(Code::Unspecified) => "peer_gone".to_owned(),
            Some(code) => code.as_str_name().trim_start_matches("CODE_").to_ascii_lowercase(),
        };
        self.requests.get_or_create(&RequestLabels { operation, outcome }).inc();
    }

    /// Records the duration of a successful block stream request.
    pub(crate) fn served(&self, operation: Operation, took: Duration) {
        let labels = OperationLabels { operation };
        self.seconds.get_or_create(&labels).observe(took.as_secs_f64());
    }

    /// Counts received block bytes.
    pub(crate) fn received(&self, bytes: u64) {
        self.received_bytes.inc_by(bytes);
    }

    /// Returns the total number of block bytes received.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.received_bytes.get()
    }

    /// Counts sent block bytes.
    pub(crate) fn sent(&self, bytes: u64) {
        self.sent_bytes.inc_by(bytes);
    }

    /// Returns the total number of block bytes sent.
    pub(crate) fn sent_bytes(&self) -> u64 {
        self.sent_bytes.get()
    }

    /// Counts a read that is served by a rebuild.
    pub(crate) fn degraded_read(&self) {
        self.degraded_reads.inc();
    }

    /// Counts the bytes that a re-replication reused from an interrupted copy.
    pub(crate) fn resumed(&self, bytes: u64) {
        self.resumed_bytes.inc_by(bytes);
    }

    /// Records the time taken to sync and finalize a block.
    pub(crate) fn published(&self, took: Duration) {
        self.publish_seconds.observe(took.as_secs_f64());
    }

    /// Counts a finished datanode command, by kind and outcome.
    pub(crate) fn order(&self, order: &'static str, done: bool) {
        let outcome = if done { "done" } else { "failed" };
        self.orders.get_or_create(&OrderLabels { order, outcome }).inc();
    }

    /// Counts bytes verified by the scrubber.
    pub(crate) fn scrubbed(&self, bytes: u64) {
        self.scrubbed_bytes.inc_by(bytes);
    }

    /// Counts a replica checked by the scrubber, whatever the result.
    pub(crate) fn scrubbed_block(&self) {
        self.scrubbed_blocks.inc();
    }

    /// Updates the scrubber's progress metrics for one data directory.
    pub(crate) fn scrub_progress(
        &self,
        directory: &str,
        passes: u64,
        pass_bytes: u64,
        oldest_ms: u64,
    ) {
        let labels = DirectoryLabels { folder: directory.to_owned() };
        let number = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        let counted = self.scrub_passes.get_or_create_owned(&labels);
        counted.inc_by(passes.saturating_sub(counted.get()));
        self.scrub_pass_bytes.get_or_create(&labels).set(number(pass_bytes));
        self.scrub_oldest_seconds.get_or_create(&labels).set(number(oldest_ms / 1000));
    }

    /// Counts a corrupt replica found by the scrubber.
    pub(crate) fn scrub_found_bad(&self) {
        self.scrubbed_bad.inc();
    }

    /// Records whether the heartbeat stream to the namenode is up.
    pub(crate) fn registered(&self, is_up: bool) {
        self.registered.set(i64::from(is_up));
    }

    /// Counts a sent heartbeat.
    pub(crate) fn heartbeat(&self) {
        self.heartbeats.inc();
    }

    /// Sets the gauges to the given values.
    pub(crate) fn show(&self, gauges: &Gauges) {
        let number = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        self.active_streams.set(number(gauges.active_streams));
        self.replicas.set(number(gauges.replicas));
        self.quarantined.set(number(gauges.quarantined));
        self.left_open.set(number(gauges.left_open));
        self.withdrawn.set(number(gauges.withdrawn));
        let failed = gauges.directories.iter().filter(|directory| directory.failed).count();
        self.failed_folders.set(number(failed as u64));
        for directory in &gauges.directories {
            let labels = DirectoryLabels { folder: directory.path.clone() };
            self.folder_failed.get_or_create(&labels).set(i64::from(directory.failed));
            self.folder_draining.get_or_create(&labels).set(i64::from(directory.draining));
            self.available_bytes.get_or_create(&labels).set(number(directory.available));
            self.stored_bytes.get_or_create(&labels).set(number(directory.stored));
            self.shared_bytes.get_or_create(&labels).set(number(directory.shared));
            self.disk_used_bytes.get_or_create(&labels).set(number(directory.disk_used));
            if let Some(inodes) = directory.free_inodes {
                self.free_inodes.get_or_create(&labels).set(number(inodes));
            }
            let sync = Duration::from_micros(directory.sync_us);
            self.sync_seconds.get_or_create(&labels).set(sync.as_secs_f64());
        }
    }
}
