//! The namenode's settings. They are read from a file, the environment and flags, and validated once.

pub(crate) mod address;
mod check;
mod derived;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use doldam_proto::limits::{BLOCK_BYTES_DEFAULT, LEASE_HARD, LEASE_SOFT, REPLICATION_DEFAULT};
use doldam_proto::security::JoinToken;
use doldam_runtime::config::{ByteSize, HumanDuration};
use serde::{Deserialize, Serialize};

use crate::driver::ScrubOptions;
use crate::engine::cluster::block_report::RECONCILE_EVERY;
use crate::journal::JournalOptions;

/// Settings of a namenode. Omitted settings take their value from [`default`](Self::default).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct NamenodeConfig {
    /// Directory for the journal and the metadata store. It is created if missing, and only one namenode can use it at
    /// a time.
    pub dir: PathBuf,
    /// Whether an empty `dir` is formatted as a new cluster, which serves no files until a datanode has joined. If
    /// false, a disk that failed to mount stops the namenode, and `doldam namenode --format` creates the cluster.
    pub auto_format: bool,
    /// `HOST:PORT` to listen on for clients and datanodes.
    pub listen: String,
    /// `HOST:PORT` at which the other namenodes, datanodes and clients reach this namenode. The default is derived from
    /// `listen`. A member of a group cannot change it.
    pub advertise: Option<String>,
    /// Additional `HOST:PORT` for clients that cannot reach `advertise`, such as a published container port.
    pub advertise_external: Option<String>,
    /// `HOST:PORT` of namenodes of the cluster to join, if `dir` is empty. A member ignores it. If all namenodes have
    /// the same list, which includes themselves, the first creates the cluster once all are running and empty.
    pub join: Vec<String>,
    /// Time without a leader after which a member starts an election, from 100ms to 1m. Each member waits up to twice
    /// as long, at random. Use the same value on all members. Default: `"600ms"`. See also `stall_allowance`.
    pub election_timeout: Option<HumanDuration>,
    /// Most disk space that a member uses for old log entries that another member still lacks. A member that is further
    /// behind catches up from a snapshot. Until it has, the log may also use half of the remaining free space.
    pub raft_log_bytes: ByteSize,
    /// `HOST:PORT` of the web UI, HTTP file access, metrics and health checks; disabled by default. On an open
    /// cluster every caller acts as the namenode's user, who is a superuser. With `insecure`, allow only
    /// administrators to reach it, and see `http_read_only` and `metrics_listen`.
    pub http: Option<String>,
    /// Whether `doldam namenode` and `doldam local` reject every change through the web UI and the HTTP file API.
    pub http_read_only: bool,
    /// `HOST:PORT` of a listener that serves only `/metrics` and the health checks; disabled by default.
    pub metrics_listen: Option<String>,
    /// Interval between datanode heartbeats.
    pub heartbeat: HumanDuration,
    /// Time without a heartbeat after which a datanode is suspect (stale in HDFS): it gets no new blocks and is read
    /// last.
    pub suspect_after: HumanDuration,
    /// Time without a heartbeat after which a datanode is dead and its blocks are re-replicated. Default: `"30s"`.
    /// See also `reboot_wait`.
    pub dead_after: Option<HumanDuration>,
    /// Time after a start during which writes wait for known datanodes to register again, if they need them; 0 turns
    /// this off. Keep it above 2 s, the longest retry interval of a datanode, and below the timeout of clients.
    pub rejoin_wait: HumanDuration,
    /// Longest time between two block reports of a datanode whose replicas differ from the metadata; at least 1s.
    pub block_report_interval: HumanDuration,
    /// Time after which another client can take over the path of an unresponsive writer (the soft lease limit).
    pub lease_soft: HumanDuration,
    /// Time after which an unresponsive writer's flushed files are closed and its unflushed files are deleted (the hard
    /// lease limit).
    pub lease_hard: HumanDuration,
    /// Replication factor of new files, unless the writer or a directory default sets one.
    pub default_replication: u32,
    /// Fewest replicas that a block must reach. A write that reaches fewer fails. If it is set, so does a request for a
    /// lower replication factor. Default: 2, or the file's factor or the number of registered datanodes if that is
    /// lower.
    pub min_replication: Option<u32>,
    /// Block size of new files, unless the writer or a directory default sets one.
    pub default_block_bytes: ByteSize,
    /// Memory for changes that no checkpoint has written to the metadata store yet. Up to twice this is used.
    pub overlay_bytes: ByteSize,
    /// Memory for caching pages of the metadata store. If it is unset and a cgroup allows less than 4 GiB,
    /// `doldam namenode` uses 1/32 of that limit, and at least 32 MiB.
    pub cache_bytes: ByteSize,
    /// Size of each new journal segment, from 5 MiB to 1 GiB. Two segments are allocated at startup.
    pub journal_segment_bytes: ByteSize,
    /// Maximum interval between checkpoints. It limits how much of the journal a restart replays.
    pub checkpoint_interval: HumanDuration,
    /// Interval between background verifications (scrubs) of the metadata store.
    pub scrub_interval: HumanDuration,
    /// Read rate of the metadata scrub; 0 disables it.
    pub scrub_bytes_per_sec: ByteSize,
    /// Directory for scheduled backups of the metadata; off unless given. Put it on another disk than `dir`.
    pub backup_dir: Option<PathBuf>,
    /// Time between the backups in `backup_dir`, and the longest time until a change is backed up to the datanodes.
    pub backup_interval: HumanDuration,
    /// Number of backups to keep in `backup_dir`.
    pub backup_keep: usize,
    /// Number of backups to keep on the datanodes, at most 16; 0 turns these backups off.
    pub datanode_backups: u32,
    /// Maximum number of concurrent re-replication transfers per datanode, in each direction.
    pub repair_copies_per_node: usize,
    /// Maximum total size of the concurrent re-replication transfers per datanode, in each direction.
    pub repair_bytes_per_node: ByteSize,
    /// Base timeout of a re-replication transfer. The time to send the block at `repair_rate_min` is added to it.
    pub repair_copy_timeout: HumanDuration,
    /// Rate, in bytes per second, below which a re-replication transfer is aborted.
    pub repair_rate_min: ByteSize,
    /// Cluster-wide bandwidth limit for re-replication; 0 means unlimited.
    pub repair_bytes_per_sec: ByteSize,
    /// Cluster-wide bandwidth limit for `admin balance`; 0 means unlimited. Its `--bandwidth` overrides it.
    /// Default: `"64MiB"`.
    pub balance_bytes_per_sec: Option<ByteSize>,
    /// Number of live replicas that a block needs on other datanodes while one of its datanodes is in maintenance.
    pub maintenance_live_replicas: usize,
    /// Pause re-replication if more than this percentage of the datanodes, and at least `repair_pause_nodes`, go
    /// offline together.
    pub repair_pause_percent: usize,
    /// Minimum number of offline datanodes that pauses re-replication; see `repair_pause_percent`.
    pub repair_pause_nodes: usize,
    /// Time after which offline datanodes no longer keep re-replication paused.
    pub repair_pause_window: HumanDuration,
    /// How long the retry cache keeps the outcomes of a client that sends no further requests.
    pub request_retention: HumanDuration,
    /// Minimum time that deleted entries stay in the trash, in namenode running time; 0 keeps them forever.
    pub trash_keep: HumanDuration,
    /// Whether what is deleted, replaced, renamed or rewritten stays in history, from which it can be restored. If
    /// false, a deletion outside the trash is permanent. What history already has stays until it expires.
    pub history: bool,
    /// Time that history keeps a change, in namenode running time; at least 1s. It gives way earlier when space is
    /// short.
    pub history_keep: HumanDuration,
    /// Precision of recorded access times, such as `1h`; 0 disables them.
    pub access_time_precision: HumanDuration,
    /// File that logs each client call on the namespace; disabled by default.
    pub audit_log: Option<PathBuf>,
    /// Size at which the audit log is rotated.
    pub audit_log_bytes: ByteSize,
    /// Number of rotated audit log files to keep.
    pub audit_log_files: usize,
    /// Whether permissions are checked. If false, every user can do everything.
    pub permissions: bool,
    /// Users that bypass all permission checks. The user that runs the namenode always does.
    pub superusers: Vec<String>,
    /// Group whose members are superusers.
    pub superuser_group: String,
    /// The members of each group. See also `system_groups`.
    pub groups: BTreeMap<String, Vec<String>>,
    /// Secures the cluster: `required`, or `permissive` while a running cluster is converted. A cluster stays secured
    /// without this setting. It then ignores `permissions`, `superusers`, `superuser_group` and `groups`, which are
    /// imported once.
    pub secure: Option<SecureMode>,
    /// What unlocks encrypted data directories if their machine key is lost: `backup` for any metadata backup or
    /// `cluster.key`, `cluster-key` for only that file, or `off`. A stricter value withdraws no earlier key.
    pub disk_key_recovery: DiskKeyRecovery,
    /// Whether everyone who reaches this namenode is admitted without credentials. Otherwise, a server of an open
    /// cluster listens only on loopback, and admits only its own account and root.
    pub insecure: bool,
    /// File with the join token for a secured cluster. It is needed only until this namenode has its certificate.
    pub join_token_file: Option<PathBuf>,
    /// Lifetime of server certificates, at least 10s. They are renewed after a third of it.
    pub certificate_lifetime: HumanDuration,
    /// Lifetime of block tokens, from 1s to 12h. Clients renew them after half of it.
    pub block_token_lifetime: HumanDuration,
    /// Further host names of the `http` address. The built-in HTTPS certificate includes them.
    pub http_names: Vec<String>,
    /// PEM file with a certificate chain for HTTPS, instead of the built-in certificate.
    pub https_certificate: Option<PathBuf>,
    /// PEM file with the private key of `https_certificate`.
    pub https_key: Option<PathBuf>,
    /// Whether users also have the groups that the namenode's operating system reports for them, for example from LDAP
    /// through SSSD. It needs the programs `id` and `getent`.
    pub system_groups: bool,
    /// How long the operating system's groups of a user are cached. An unknown user is looked up again after at most
    /// 30 s.
    pub system_groups_cache: HumanDuration,
    /// How long after its start an unfinished S3 multipart upload is aborted, counted while a namenode runs. 0 keeps
    /// uploads forever.
    pub upload_keep: HumanDuration,
    /// The pause between two sweeps for the files and uploads that lifecycle rules let expire. 0 turns sweeps off.
    pub lifecycle_interval: HumanDuration,
    /// Whether `hadoop fs -rm` moves entries to the trash. If false, it bypasses the trash, unless the client
    /// sets `fs.trash.interval`.
    pub hadoop_trash: bool,
    /// The keytab for Kerberos logins, with the keys of this namenode's principal, and of `HTTP/HOST` for each host
    /// that serves HTTPS. It is read again every 5 s, and on SIGHUP.
    pub kerberos_keytab: Option<PathBuf>,
    /// This namenode's principal for Hadoop RPC, such as `nn/_HOST@EXAMPLE.COM`. By default, it is the keytab's only
    /// principal besides those for HTTP, or else the one with the advertised host.
    pub kerberos_principal: Option<String>,
    /// Whether datanodes that delay writes are reported, and get few new blocks.
    pub avoid_slow_datanodes: bool,
    /// Multiple of the median free space above which a datanode attracts no further writes; 0 means unlimited.
    pub placement_weight_cap: u32,
    /// Longest time without a heartbeat before a dead datanode's blocks are re-replicated, if they survive another
    /// failure; 0 turns this wait off. Default: `"10m"`, or 0 if `dead_after` is set.
    pub reboot_wait: Option<HumanDuration>,
    /// Data on a datanode from which the whole `reboot_wait` applies. With less, the wait is proportionally shorter.
    pub reboot_wait_bytes: ByteSize,
    /// Percentage points by which a datanode's utilization may differ from the cluster's before the balancer starts by
    /// itself; 0 turns automatic balancing off.
    pub auto_balance_threshold: u32,
    /// Bytes per second that automatic balancing moves to or from each datanode; 0 means unlimited.
    pub auto_balance_bytes_per_node: ByteSize,
    /// Cluster-wide bandwidth limit for automatic balancing; 0 means unlimited. Default: `balance_bytes_per_sec` if
    /// that is set, and otherwise 0.
    pub auto_balance_bytes_per_sec: Option<ByteSize>,
    /// Most stripes that are converted at a time, at least 16. Above 16, each needs four datanodes.
    pub erasure_conversions_max: usize,
    /// How long a silent leader keeps its role while its connections are open, up to 1m; 0 leaves that to
    /// `election_timeout`. Default: 1 s per 200 datanodes and at most 5 s, or 0 if `election_timeout` is set.
    pub stall_allowance: Option<HumanDuration>,
    /// The join token itself. `doldam` reads it from `join_token_file` or the environment.
    #[serde(skip)]
    pub join_token: Option<JoinToken>,
    /// Whether a namenode without a `join_token` waits for one in `join_token_file`, which it otherwise ignores. A
    /// namenode that is in its own `join` list always does.
    #[serde(skip)]
    pub wait_for_join_token: bool,
    /// Whether a lone namenode without its cluster key replaces the CA and revokes all credentials.
    #[serde(skip)]
    pub reset_security: bool,
    /// Whether an operator has asked for a new cluster. An empty `dir` is then formatted whatever `auto_format` says,
    /// and the cluster serves before a datanode has joined.
    #[serde(skip)]
    pub is_new_cluster: bool,
}

/// Whether a secured cluster still accepts plain connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SecureMode {
    /// Plain connections are accepted, so nothing is protected yet.
    Permissive,
    /// Plain connections are rejected.
    Required,
}

/// Where the key is kept that unlocks an encrypted data directory without its machine key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskKeyRecovery {
    /// In `cluster.key`, the metadata and its backups.
    Backup,
    /// Only in `cluster.key`.
    ClusterKey,
    /// Nowhere.
    Off,
}

impl Default for NamenodeConfig {
    #[expect(clippy::too_many_lines, reason = "one line for each setting")]
    fn default() -> Self {
        Self {
            dir: PathBuf::from("doldam-namenode"),
            auto_format: true,
            listen: "127.0.0.1:8020".to_owned(),
            advertise: None,
            advertise_external: None,
            join: Vec::new(),
            election_timeout: None,
            raft_log_bytes: ByteSize(2 << 30),
            http: None,
            http_read_only: false,
            metrics_listen: None,
            heartbeat: HumanDuration(Duration::from_secs(1)),
            suspect_after: HumanDuration(Duration::from_secs(3)),
            dead_after: None,
            rejoin_wait: HumanDuration(Duration::from_secs(4)),
            block_report_interval: HumanDuration(RECONCILE_EVERY),
            lease_soft: HumanDuration(LEASE_SOFT),
            lease_hard: HumanDuration(LEASE_HARD),
            default_replication: REPLICATION_DEFAULT,
            min_replication: None,
            default_block_bytes: ByteSize(BLOCK_BYTES_DEFAULT),
            overlay_bytes: ByteSize(64 << 20),
            cache_bytes: ByteSize(128 << 20),
            journal_segment_bytes: ByteSize(JournalOptions::default().segment_bytes),
            checkpoint_interval: HumanDuration(Duration::from_mins(5)),
            scrub_interval: HumanDuration(ScrubOptions::default().interval),
            scrub_bytes_per_sec: ByteSize(ScrubOptions::default().bytes_per_second),
            backup_dir: None,
            backup_interval: HumanDuration(Duration::from_hours(1)),
            backup_keep: 48,
            datanode_backups: 3,
            repair_copies_per_node: 8,
            repair_bytes_per_node: ByteSize(512 << 20),
            repair_copy_timeout: HumanDuration(Duration::from_secs(30)),
            repair_rate_min: ByteSize(4 << 20),
            repair_bytes_per_sec: ByteSize(0),
            balance_bytes_per_sec: None,
            maintenance_live_replicas: 1,
            repair_pause_percent: 50,
            repair_pause_nodes: 3,
            repair_pause_window: HumanDuration(Duration::from_mins(10)),
            request_retention: HumanDuration(Duration::from_hours(24)),
            trash_keep: HumanDuration(Duration::from_hours(3 * 24)),
            history: true,
            history_keep: HumanDuration(Duration::from_hours(7 * 24)),
            access_time_precision: HumanDuration(Duration::ZERO),
            audit_log: None,
            audit_log_bytes: ByteSize(100 << 20),
            audit_log_files: 10,
            permissions: true,
            superusers: Vec::new(),
            superuser_group: "supergroup".to_owned(),
            groups: BTreeMap::new(),
            secure: None,
            disk_key_recovery: DiskKeyRecovery::Backup,
            insecure: false,
            join_token_file: None,
            certificate_lifetime: HumanDuration(Duration::from_hours(90 * 24)),
            block_token_lifetime: HumanDuration(Duration::from_mins(10)),
            http_names: Vec::new(),
            https_certificate: None,
            https_key: None,
            system_groups: false,
            hadoop_trash: true,
            kerberos_keytab: None,
            kerberos_principal: None,
            avoid_slow_datanodes: true,
            placement_weight_cap: 2,
            reboot_wait: None,
            reboot_wait_bytes: ByteSize(100 << 30),
            auto_balance_threshold: 10,
            auto_balance_bytes_per_node: ByteSize(64 << 20),
            auto_balance_bytes_per_sec: None,
            erasure_conversions_max: 256,
            stall_allowance: None,
            wait_for_join_token: false,
            system_groups_cache: HumanDuration(Duration::from_mins(5)),
            upload_keep: HumanDuration(Duration::from_hours(7 * 24)),
            lifecycle_interval: HumanDuration(Duration::from_hours(1)),
            join_token: None,
            reset_security: false,
            is_new_cluster: false,
        }
    }
}

/// The error for an invalid setting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{setting}: {why}")]
pub struct BadSetting {
    /// The name of the setting.
    pub setting: &'static str,
    /// Why the setting is invalid, including its value and the limit that it violates.
    pub why: String,
}
