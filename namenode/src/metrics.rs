//! The namenode's Prometheus metrics.

mod erasure;
pub(crate) mod group;

use std::collections::BTreeSet;
use std::fmt::Write;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use doldam_proto::error::ErrorKind;
use doldam_runtime::clock::Uptime;
use doldam_runtime::disk::Space;
use doldam_runtime::recent::SyncLatency;
use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

pub use self::erasure::ErasureGauges;
use crate::engine::activity::Activity;
use crate::journal::WrittenBatch;

/// Maximum number of unsupported Hadoop methods that get their own label. The limit is needed because clients choose
/// the names.
const UNSUPPORTED_NAMES_MAX: usize = 64;
const OTHER: &str = "other";

macro_rules! methods {
    ($($name:ident),* $(,)?) => {
        /// An RPC method of the namenode's services.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[allow(missing_docs, reason = "named as in the .proto files")]
        pub enum Method {
            $($name),*
        }

        impl Method {
            const ALL: &'static [Self] = &[$(Self::$name),*];

            pub(crate) fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name)),*
                }
            }
        }
    };
}

methods! {
    Hello, Mkdir, Create, AllocateBlock, CommitBlocks, Complete, Concat, RecoverBlock, Flush, Append, Abandon,
    RenewLease, Locate, Stat, StatBatch, List, Rename, Delete, Trash, ListTrash, SetReplication, SetTimes,
    SetAttributes, SetXattr, RemoveXattr, GetXattrs, SetPolicy, CreateSnapshot, DeleteSnapshot,
    SetUserQuota, ListUserQuotas, ChangeAcl, GetAcl, SetSafeMode,
    BeginPatch, SetLocks, TestLock,
    ReportBadReplica, Register, Heartbeat, Report, Fsck, Repair, Explain, SetNodeMode, Balance,
    DiscardUnknown, Backup, ForgetNode, ResumeRepair, Handover, RemoveMember, RenameSnapshot, RecoverLease,
    Enroll, Sync, WhoAmI, DeriveKey, RenewToken, SecurityStatus, ListUsers, Manage, ChangeDisk, ListManaged,
    S3Key, SignIn, StatObject, ListKeys, ListUploads, ListParts, PutMarker, DeleteObject, DeleteBucket, CreateUpload,
    CreatePart, AbortUpload, SetErasurePolicy, GetErasurePolicy, ListErasurePolicies, LocateStripe,
    OfferParity, ConfigureBucket, DeleteVersion, LockObject, Activity, StartSession, EndSession, Symlink, ScaleNodes,
    KerberosSignIn, KerberosStatus, GetDelegationToken, RenewDelegationToken, CancelDelegationToken, ListLifecycles,
    HistoryStatus, ListHistory, PlanUndo, ChangeHistory, Restore, ChangeSnapshots, DescribeSnapshot, ListSchedules,
}

/// How a call ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CallOutcome {
    /// The call succeeded.
    Done,
    /// The request was invalid, stale or not permitted.
    Refused,
    /// The cluster could not serve the request.
    Failed,
}

impl CallOutcome {
    const ALL: [Self; 3] = [Self::Done, Self::Refused, Self::Failed];

    /// Classifies a call that ended with an error of this kind.
    pub fn of(kind: ErrorKind) -> Self {
        match kind {
            ErrorKind::Request | ErrorKind::Stale | ErrorKind::Mismatch | ErrorKind::Denied => {
                Self::Refused
            }
            ErrorKind::Unavailable | ErrorKind::Damaged => Self::Failed,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CallLabels {
    method: Method,
    outcome: CallOutcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct MethodLabels {
    method: Method,
}

impl EncodeLabelValue for Method {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
        encoder.write_str(self.name())
    }
}

impl EncodeLabelValue for CallOutcome {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
        encoder.write_str(match self {
            Self::Done => "done",
            Self::Refused => "refused",
            Self::Failed => "failed",
        })
    }
}

/// The metrics of one RPC method, cached to avoid a label lookup for each call.
#[derive(Debug)]
struct Calls {
    by_outcome: [Counter; CallOutcome::ALL.len()],
    seconds: Histogram,
}

/// All of the namenode's metrics.
#[derive(Debug)]
pub struct Metrics {
    calls: Vec<Calls>,
    unsupported_hadoop_calls: Family<[(&'static str, String); 1], Counter>,
    unsupported_hadoop_names: Mutex<BTreeSet<String>>,
    journal_seconds: Histogram,
    recent_journal: SyncLatency,
    journal_records: Counter,
    journal_bytes: Counter,
    checkpoint_seconds: Histogram,
    checkpoint_wait: Counter<f64, AtomicU64>,
    disk_capacity: Gauge,
    disk_available: Gauge,
    /// The history behind the charts of the web UI. It outlasts a term as the leader.
    pub(crate) activity: Mutex<Activity>,
    /// The metrics that are sampled periodically.
    pub gauges: Gauges,
}

/// Metrics of the cluster's state, most of which are sampled periodically.
#[derive(Debug, Default)]
#[allow(missing_docs, reason = "each has its help text where it is registered")]
pub struct Gauges {
    pub nodes_live: Gauge,
    pub nodes_suspect: Gauge,
    pub nodes_dead: Gauge,
    pub nodes_slow: Gauge,
    pub nodes_in_reboot_wait: Gauge,
    pub nodes_conflicting: Gauge,
    pub nodes_foreign: Gauge,
    pub capacity_bytes: Gauge,
    pub available_bytes: Gauge,
    pub reserved_bytes: Gauge,
    pub counts_complete: Gauge,
    pub under_replicated: Gauge,
    pub missing: Gauge,
    pub corrupt: Gauge,
    pub disputed: Gauge,
    pub erasure: ErasureGauges,
    pub repairs_running: Gauge,
    pub repairs_waiting: Gauge,
    pub repair_paused: Gauge,
    pub restore_unconfirmed: Gauge,
    /// 1 while the backups to the datanodes fail.
    pub datanode_backups_failing: Gauge,
    pub drops_waiting: Gauge,
    pub recoveries_running: Gauge,
    pub recoveries_waiting: Gauge,
    pub recoveries_stuck: Gauge,
    pub files: Gauge,
    pub directories: Gauge,
    pub blocks: Gauge,
    pub garbage: Gauge,
    /// About how much space history keeps.
    pub history_bytes: Gauge,
    /// The lasting entries that history has given up before their time.
    pub history_evicted_rows: Gauge,
    /// The blocks that only history keeps, and that have no live replica.
    pub history_missing: Gauge,
    pub proposals_waiting: Gauge,
    pub nodes_draining: Gauge,
    pub nodes_in_maintenance: Gauge,
    pub drain_replicas_left: Gauge,
    pub repair_todo_bytes: Gauge,
    pub balance_moves_running: Gauge,
    pub repair_copies: Counter,
    pub repair_copied_bytes: Counter,
    pub repair_failures: Counter,
    pub recoveries_shortened: Counter,
    pub recoveries_lost_bytes: Counter,
    pub audit_lines_dropped: Counter,
}

impl Metrics {
    /// Creates all metrics and registers them in `registry`.
    pub fn register(registry: &mut Registry) -> Self {
        let registry = registry.sub_registry_with_prefix("doldam_namenode");
        let calls = Family::<CallLabels, Counter>::default();
        registry.register("requests", "Calls by method and outcome", calls.clone());
        let seconds = Family::<MethodLabels, Histogram>::new_with_constructor(latencies);
        let help = "Time from the arrival of a call to its response";
        registry.register_with_unit("request", help, Unit::Seconds, seconds.clone());
        let at_hand = |method: &Method| Calls {
            by_outcome: CallOutcome::ALL
                .map(|outcome| calls.get_or_create_owned(&CallLabels { method: *method, outcome })),
            seconds: seconds.get_or_create_owned(&MethodLabels { method: *method }),
        };
        let metrics = Self {
            calls: Method::ALL.iter().map(at_hand).collect(),
            unsupported_hadoop_calls: Family::default(),
            unsupported_hadoop_names: Mutex::default(),
            journal_seconds: latencies(),
            recent_journal: SyncLatency::default(),
            journal_records: Counter::default(),
            journal_bytes: Counter::default(),
            checkpoint_seconds: Histogram::new(exponential_buckets(0.001, 4.0, 9)),
            checkpoint_wait: Counter::default(),
            disk_capacity: Gauge::default(),
            disk_available: Gauge::default(),
            activity: Mutex::default(),
            gauges: Gauges::default(),
        };
        let unsupported = metrics.unsupported_hadoop_calls.clone();
        unsupported.get_or_create_owned(&[("method", OTHER.to_owned())]);
        registry.register(
            "hadoop_unsupported_calls",
            "Calls of Hadoop methods that Doldam lacks",
            unsupported,
        );
        metrics.register_store(registry);
        metrics.gauges.register(registry);
        metrics
    }

    fn register_store(&self, registry: &mut Registry) {
        let help = "Time to write and sync one batch of the journal";
        let sync = self.journal_seconds.clone();
        registry.register_with_unit("journal_sync", help, Unit::Seconds, sync);
        let help = "Commands written to the journal";
        registry.register("journal_records", help, self.journal_records.clone());
        let help = "Bytes written to the journal";
        registry.register("journal_bytes", help, self.journal_bytes.clone());
        let help = "Time to write one checkpoint of the metadata store";
        let checkpoint = self.checkpoint_seconds.clone();
        registry.register_with_unit("checkpoint", help, Unit::Seconds, checkpoint);
        let help = "Time for which no change was applied, because a checkpoint was too slow";
        registry.register_with_unit(
            "checkpoint_wait",
            help,
            Unit::Seconds,
            self.checkpoint_wait.clone(),
        );
        let help = "Capacity of the disk that holds the namenode's directory";
        let capacity = self.disk_capacity.clone();
        registry.register_with_unit("disk_capacity", help, Unit::Bytes, capacity);
        let help = "Free bytes on the disk that holds the namenode's directory";
        let available = self.disk_available.clone();
        registry.register_with_unit("disk_available", help, Unit::Bytes, available);
    }

    /// Records a finished call and its duration.
    pub fn call(&self, method: Method, outcome: CallOutcome, took: Duration) {
        let calls = &self.calls[method as usize];
        calls.by_outcome[outcome as usize].inc();
        calls.seconds.observe(took.as_secs_f64());
    }

    /// Counts a Hadoop client's call to a method that Doldam does not support.
    pub(crate) fn unsupported_hadoop_call(&self, method: &str) {
        let mut names = self.unsupported_hadoop_names.lock();
        if names.len() < UNSUPPORTED_NAMES_MAX {
            names.insert(method.to_owned());
        }
        let label = if names.contains(method) { method } else { OTHER };
        self.unsupported_hadoop_calls.get_or_create(&[("method", label.to_owned())]).inc();
    }

    /// Returns the number of finished calls, excluding the servers' registrations, heartbeats and key syncs.
    pub(crate) fn calls_of_clients(&self) -> u64 {
        let of_client = |method: &&Method| {
            !matches!(method, Method::Register | Method::Heartbeat | Method::Sync)
        };
        let methods = Method::ALL.iter().filter(of_client);
        let counters = methods.flat_map(|method| &self.calls[*method as usize].by_outcome);
        counters.map(Counter::get).sum()
    }

    /// Records a journal batch that was written and synced.
    pub fn journal_batch(&self, now: Uptime, batch: WrittenBatch) {
        self.journal_seconds.observe(batch.took.as_secs_f64());
        self.recent_journal.note(now, batch.took);
        self.journal_records.inc_by(batch.records as u64);
        self.journal_bytes.inc_by(batch.bytes as u64);
    }

    /// Returns the recent duration of a journal batch in microseconds, or 0 if it is unknown.
    pub(crate) fn recent_journal_us(&self, now: Uptime) -> u64 {
        self.recent_journal.micros(now)
    }

    /// Records that changes had to wait for a checkpoint.
    pub(crate) fn waited_for_checkpoint(&self, time: Duration) {
        self.checkpoint_wait.inc_by(time.as_secs_f64());
    }

    /// Records the duration of a finished checkpoint.
    pub fn checkpoint(&self, took: Duration) {
        self.checkpoint_seconds.observe(took.as_secs_f64());
    }

    /// Records the capacity and free space of the disk that holds the namenode directory.
    pub(crate) fn disk(&self, seen: Space) {
        let number = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        self.disk_capacity.set(number(seen.total));
        self.disk_available.set(number(seen.available));
    }

    /// Returns the last recorded disk capacity and free space, or zeros before the first check.
    pub(crate) fn last_disk_space(&self) -> Space {
        let bytes = |gauge: &Gauge| u64::try_from(gauge.get()).unwrap_or(0);
        Space { total: bytes(&self.disk_capacity), available: bytes(&self.disk_available) }
    }
}

impl Gauges {
    /// Sets the gauges to 0 when this namenode is not the leader, because only the leader knows the state of the
    /// cluster.
    pub(crate) fn reset(&self) {
        for (_, _, gauge) in self.all() {
            gauge.set(0);
        }
    }

    fn register(&self, registry: &mut Registry) {
        for (name, help, gauge) in self.all() {
            registry.register(name, help, gauge.clone());
        }
        self.register_counters(registry);
        self.erasure.register(registry);
    }

    fn of_datanodes(&self) -> Vec<(&'static str, &'static str, &Gauge)> {
        vec![
            (
                "datanode_backups_failing",
                "1 while the metadata cannot be backed up to the datanodes",
                &self.datanode_backups_failing,
            ),
            ("nodes_live", "Datanodes with a recent heartbeat", &self.nodes_live),
            (
                "nodes_suspect",
                "Datanodes that are disconnected, late with a heartbeat, or not yet registered",
                &self.nodes_suspect,
            ),
            ("nodes_dead", "In-service datanodes that are dead", &self.nodes_dead),
            ("nodes_slow", "Datanodes that delay writes, and get few new blocks", &self.nodes_slow),
            (
                "nodes_in_reboot_wait",
                "Dead datanodes whose blocks are re-replicated only if they are at risk",
                &self.nodes_in_reboot_wait,
            ),
            (
                "counts_complete",
                "1 once the leader has checked all datanodes; until then, counts of faults may be too low",
                &self.counts_complete,
            ),
            (
                "nodes_conflicting",
                "Datanodes refused because their identity or address is in use",
                &self.nodes_conflicting,
            ),
            (
                "nodes_foreign",
                "Datanodes refused because they belong to another cluster",
                &self.nodes_foreign,
            ),
            (
                "restore_unconfirmed",
                "1 from a restore until its confirmation",
                &self.restore_unconfirmed,
            ),
        ]
    }

    fn all(&self) -> impl Iterator<Item = (&'static str, &'static str, &Gauge)> {
        self.of_cluster().into_iter().chain(self.of_datanodes()).chain(self.of_history())
    }

    fn of_history(&self) -> [(&'static str, &'static str, &Gauge); 3] {
        [
            (
                "history_missing_blocks",
                "Blocks of deleted files in history without a live good replica",
                &self.history_missing,
            ),
            ("history_bytes", "Approximate disk space that history keeps", &self.history_bytes),
            (
                "history_evicted_entries",
                "Entries older than an hour that history has given up early, since the cluster was created",
                &self.history_evicted_rows,
            ),
        ]
    }

    fn of_cluster(&self) -> Vec<(&'static str, &'static str, &Gauge)> {
        vec![
            (
                "capacity_bytes",
                "Disk capacity of the datanodes that are not dead",
                &self.capacity_bytes,
            ),
            (
                "available_bytes",
                "Space for new blocks on the datanodes that are not dead",
                &self.available_bytes,
            ),
            ("reserved_bytes", "Space reserved for the blocks of open files", &self.reserved_bytes),
            (
                "under_replicated_blocks",
                "Blocks with fewer live good replicas than their replication factor",
                &self.under_replicated,
            ),
            ("missing_blocks", "Blocks without a live good replica", &self.missing),
            ("corrupt_blocks", "Blocks with a replica known to be corrupt", &self.corrupt),
            (
                "disputed_blocks",
                "Blocks whose replicas all agree with each other and disagree with the metadata",
                &self.disputed,
            ),
            ("repairs_running", "Re-replications in progress", &self.repairs_running),
            ("repairs_waiting", "Blocks waiting for a copy or a removal", &self.repairs_waiting),
            (
                "repair_paused",
                "1 while re-replication is paused because too many datanodes are missing",
                &self.repair_paused,
            ),
            ("drops_waiting", "Replica deletions not yet sent to datanodes", &self.drops_waiting),
            ("recoveries_running", "Abandoned files in lease recovery", &self.recoveries_running),
            (
                "recoveries_waiting",
                "Abandoned files waiting for lease recovery",
                &self.recoveries_waiting,
            ),
            (
                "recoveries_stuck",
                "Abandoned files that cannot be closed, because datanodes are offline, full or failing",
                &self.recoveries_stuck,
            ),
            ("files", "Files", &self.files),
            ("directories", "Directories", &self.directories),
            ("blocks", "Committed blocks", &self.blocks),
            (
                "garbage",
                "Deleted files and directories that await garbage collection",
                &self.garbage,
            ),
            ("proposals_waiting", "Changes waiting to be applied", &self.proposals_waiting),
            ("nodes_draining", "Datanodes that are being decommissioned", &self.nodes_draining),
            ("nodes_in_maintenance", "Datanodes in maintenance mode", &self.nodes_in_maintenance),
            (
                "drain_replicas_left",
                "Replicas left on datanodes that are being decommissioned",
                &self.drain_replicas_left,
            ),
            (
                "repair_todo_bytes",
                "Bytes of pending and running re-replications",
                &self.repair_todo_bytes,
            ),
            ("balance_moves_running", "Balancer moves in progress", &self.balance_moves_running),
        ]
    }

    fn register_counters(&self, registry: &mut Registry) {
        let counters: [(&str, &str, &Counter); 6] = [
            ("repair_copies", "Replicas that were copied and confirmed", &self.repair_copies),
            ("repair_copied_bytes", "Bytes of confirmed replica copies", &self.repair_copied_bytes),
            ("repair_failures", "Replica copies that failed or timed out", &self.repair_failures),
            (
                "recoveries_shortened",
                "Abandoned files that were closed without flushed data that a power failure lost",
                &self.recoveries_shortened,
            ),
            (
                "recoveries_lost_bytes",
                "Flushed bytes that lease recovery could not keep",
                &self.recoveries_lost_bytes,
            ),
            ("audit_lines_dropped", "Audit lines that were not written", &self.audit_lines_dropped),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
    }
}

/// Returns a latency histogram with buckets from 50 µs to 13 s.
fn latencies() -> Histogram {
    Histogram::new(exponential_buckets(0.000_05, 4.0, 10))
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;

    use super::*;

    #[test]
    fn calls_are_counted_under_their_method_and_outcome() {
        let mut registry = Registry::default();
        let metrics = Metrics::register(&mut registry);
        metrics.call(Method::Create, CallOutcome::Done, Duration::from_millis(1));
        metrics.call(Method::Fsck, CallOutcome::Failed, Duration::from_millis(1));
        metrics.gauges.files.set(7);
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        for line in [
            r#"doldam_namenode_requests_total{method="Create",outcome="done"} 1"#,
            r#"doldam_namenode_requests_total{method="Create",outcome="failed"} 0"#,
            r#"doldam_namenode_requests_total{method="Fsck",outcome="failed"} 1"#,
            r#"doldam_namenode_request_seconds_count{method="Create"} 1"#,
            "doldam_namenode_files 7",
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
    }
}
