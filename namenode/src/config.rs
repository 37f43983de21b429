//! The namenode's settings. They are read from a file, the environment and flags, and validated once.

pub(crate) mod address;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use doldam_proto::account::check_account;
use doldam_proto::block::BlockBytes;
use doldam_proto::limits::{
    BLOCK_BYTES_DEFAULT, BLOCK_BYTES_MAX, BLOCK_BYTES_MIN, LEASE_HARD, LEASE_SOFT,
    REPLICATION_DEFAULT, REPLICATION_MAX,
};
use doldam_proto::security::{JoinToken, check_host_names};
use doldam_runtime::address::namenode_address;
use doldam_runtime::backups::KEEP_MAX;
use doldam_runtime::config::{ByteSize, HumanDuration};
use doldam_runtime::limit::Limit;
use serde::{Deserialize, Serialize};

use self::address::is_connectable;
use crate::driver::ScrubOptions;
use crate::engine::cluster::LivenessLimits;
use crate::engine::cluster::block_report::{RECONCILE_EVERY, RECONCILE_PAUSE};
use crate::engine::formation::Roster;
use crate::engine::repair::RepairLimits;
use crate::engine::repair::copy::budget::BudgetLimits;
use crate::engine::repair::policy::pause::PauseLimits;
use crate::journal::JournalOptions;

/// The allowed sizes of a journal segment. The minimum must hold the largest record. Simulations use a lower minimum,
/// because they have only small records and must fill segments within seconds.
const JOURNAL_SEGMENT_BYTES: RangeInclusive<u64> =
    (if cfg!(feature = "simulation") { 16 << 10 } else { 5 << 20 })..=1 << 30;

const ELECTION_TIMEOUT: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_mins(1);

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
    /// as long, at random. Use the same value on all members. See also `stall_allowance`.
    pub election_timeout: HumanDuration,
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
    /// Time without a heartbeat after which a datanode is dead and its blocks are re-replicated. See also
    /// `reboot_wait`.
    pub dead_after: HumanDuration,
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
    pub balance_bytes_per_sec: ByteSize,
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
    /// The join token itself. `doldam` reads it from `join_token_file` or the environment.
    #[serde(skip)]
    pub join_token: Option<JoinToken>,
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

impl Default for NamenodeConfig {
    fn default() -> Self {
        Self {
            dir: PathBuf::from("doldam-namenode"),
            auto_format: true,
            listen: "127.0.0.1:8020".to_owned(),
            advertise: None,
            advertise_external: None,
            join: Vec::new(),
            election_timeout: HumanDuration(Duration::from_millis(600)),
            raft_log_bytes: ByteSize(2 << 30),
            http: None,
            http_read_only: false,
            metrics_listen: None,
            heartbeat: HumanDuration(Duration::from_secs(1)),
            suspect_after: HumanDuration(Duration::from_secs(3)),
            dead_after: HumanDuration(Duration::from_secs(30)),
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
            balance_bytes_per_sec: ByteSize(64 << 20),
            maintenance_live_replicas: 1,
            repair_pause_percent: 50,
            repair_pause_nodes: 3,
            repair_pause_window: HumanDuration(Duration::from_mins(10)),
            request_retention: HumanDuration(Duration::from_hours(24)),
            trash_keep: HumanDuration(Duration::from_hours(3 * 24)),
            access_time_precision: HumanDuration(Duration::ZERO),
            audit_log: None,
            audit_log_bytes: ByteSize(100 << 20),
            audit_log_files: 10,
            permissions: true,
            superusers: Vec::new(),
            superuser_group: "supergroup".to_owned(),
            groups: BTreeMap::new(),
            secure: None,
            insecure: false,
            join_token_file: None,
            certificate_lifetime: HumanDuration(Duration::from_hours(90 * 24)),
            block_token_lifetime: HumanDuration(Duration::from_mins(10)),
            http_names: Vec::new(),
            https_certificate: None,
            https_key: None,
            join_token: None,
            reset_security: false,
            is_new_cluster: false,
        }
    }
}

/// Maximum number of blocks that the repair planner tracks. Each takes about 100 bytes of memory.
const REPAIR_TRACKED_MAX: Limit = Limit::new("namenode.repair_queue", 200_000);

/// The error for an invalid setting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{setting}: {why}")]
pub struct BadSetting {
    /// The name of the setting.
    pub setting: &'static str,
    /// Why the setting is invalid, including its value and the limit that it violates.
    pub why: String,
}

impl NamenodeConfig {
    /// Validates each setting and the constraints between settings.
    ///
    /// # Errors
    /// Returns the first invalid setting.
    pub fn check(&self) -> Result<(), BadSetting> {
        let refuse = |setting, why| Err(BadSetting { setting, why });
        if self.heartbeat.0.is_zero() {
            return refuse("heartbeat", "must not be 0".to_owned());
        }
        let ordered = [
            ("suspect_after", self.suspect_after, "heartbeat", self.heartbeat),
            ("dead_after", self.dead_after, "suspect_after", self.suspect_after),
            ("lease_hard", self.lease_hard, "lease_soft", self.lease_soft),
        ];
        for (setting, longer, other, shorter) in ordered {
            if longer.0 <= shorter.0 {
                return refuse(
                    setting,
                    format!("{longer} must be greater than {other}, {shorter}"),
                );
            }
        }
        if self.block_report_interval.0 < RECONCILE_PAUSE {
            let (interval, min) = (self.block_report_interval, HumanDuration(RECONCILE_PAUSE));
            return refuse("block_report_interval", format!("{interval} is less than {min}"));
        }
        if self.lease_soft.0.is_zero() {
            return refuse("lease_soft", "must not be 0".to_owned());
        }
        if !(1..=REPLICATION_MAX).contains(&self.default_replication) {
            let why =
                format!("{} is not between 1 and {REPLICATION_MAX}", self.default_replication);
            return refuse("default_replication", why);
        }
        let default = self.default_replication;
        if let Some(min) = self.min_replication.filter(|min| !(1..=default).contains(min)) {
            let why = format!("{min} is not between 1 and default_replication, {default}");
            return refuse("min_replication", why);
        }
        if BlockBytes::new(self.default_block_bytes.0).is_none() {
            let why = format!(
                "{} is not a power of two from {} to {}",
                self.default_block_bytes,
                ByteSize(BLOCK_BYTES_MIN),
                ByteSize(BLOCK_BYTES_MAX)
            );
            return refuse("default_block_bytes", why);
        }
        if !JOURNAL_SEGMENT_BYTES.contains(&self.journal_segment_bytes.0) {
            let (min, max) = JOURNAL_SEGMENT_BYTES.into_inner();
            let bytes = self.journal_segment_bytes;
            let [min, max] = [min, max].map(ByteSize);
            return refuse(
                "journal_segment_bytes",
                format!("{bytes} is not between {min} and {max}"),
            );
        }
        let positive = [
            ("repair_copies_per_node", self.repair_copies_per_node as u64),
            ("repair_bytes_per_node", self.repair_bytes_per_node.0),
            ("repair_rate_min", self.repair_rate_min.0),
            ("scrub_interval", self.scrub_interval.0.as_millis() as u64),
            ("overlay_bytes", self.overlay_bytes.0),
            ("audit_log_bytes", self.audit_log_bytes.0),
            ("audit_log_files", self.audit_log_files as u64),
        ];
        for (setting, value) in positive {
            if value == 0 {
                return refuse(setting, "must not be 0".to_owned());
            }
        }
        self.check_backups()?;
        self.check_group()?;
        self.check_security()?;
        self.check_accounts()
    }

    fn check_security(&self) -> Result<(), BadSetting> {
        let refuse = |setting, why: &str| Err(BadSetting { setting, why: why.to_owned() });
        if self.secure.is_some() && !self.permissions {
            return refuse("permissions", "a secured cluster always checks permissions");
        }
        if !(Duration::from_secs(10)..=Duration::from_hours(3650 * 24))
            .contains(&self.certificate_lifetime.0)
        {
            return refuse("certificate_lifetime", "must be between 10s and 3650d");
        }
        if !(Duration::from_secs(1)..=Duration::from_hours(12))
            .contains(&self.block_token_lifetime.0)
        {
            return refuse("block_token_lifetime", "must be between 1s and 12h");
        }
        if self.https_certificate.is_some() != self.https_key.is_some() {
            return refuse("https_certificate", "it and https_key must be given together");
        }
        check_host_names(&self.http_names).map_err(|why| BadSetting { setting: "http_names", why })
    }

    /// Returns the position of this namenode's address in `join`, if that lists other namenodes too.
    pub fn join_position(&self) -> Option<usize> {
        self.roster().map(|roster| roster.position)
    }

    /// Compares the addresses as text, because names may not resolve yet, or resolve wrongly.
    pub(crate) fn roster(&self) -> Option<Roster> {
        let own = self.advertise.as_ref().unwrap_or(&self.listen);
        Roster::new(self.join.iter().map(|address| namenode_address(address)), own)
    }

    fn check_group(&self) -> Result<(), BadSetting> {
        let advertised =
            [("advertise", &self.advertise), ("advertise_external", &self.advertise_external)];
        let advertised = advertised.into_iter().filter_map(|(name, it)| Some((name, it.as_ref()?)));
        for (setting, address) in advertised.chain(self.join.iter().map(|it| ("join", it))) {
            let complete =
                if setting == "join" { namenode_address(address) } else { address.clone() };
            if !is_connectable(&complete) {
                let why =
                    format!("{address:?} is not a HOST:PORT that another process can connect to");
                return Err(BadSetting { setting, why });
            }
        }
        if !ELECTION_TIMEOUT.contains(&self.election_timeout.0) {
            let why = format!("{} is not between 100ms and 1m", self.election_timeout);
            return Err(BadSetting { setting: "election_timeout", why });
        }
        Ok(())
    }

    fn check_backups(&self) -> Result<(), BadSetting> {
        let refuse = |setting, why: &str| Err(BadSetting { setting, why: why.to_owned() });
        if self.backup_interval.0.is_zero() {
            return refuse("backup_interval", "must not be 0");
        }
        if self.backup_keep == 0 {
            return refuse("backup_keep", "must not be 0");
        }
        if self.datanode_backups > KEEP_MAX {
            return refuse("datanode_backups", &format!("must be at most {KEEP_MAX}"));
        }
        if self.backup_dir.as_ref().is_some_and(|backups| backups.starts_with(&self.dir)) {
            return refuse("backup_dir", "must be outside dir, or one failure would destroy both");
        }
        Ok(())
    }

    fn check_accounts(&self) -> Result<(), BadSetting> {
        let users = self.superusers.iter().map(|user| ("superusers", user));
        let group = std::iter::once(("superuser_group", &self.superuser_group));
        let groups =
            self.groups.iter().flat_map(|(group, users)| std::iter::once(group).chain(users));
        let names = users.chain(group).chain(groups.map(|name| ("groups", name)));
        for (setting, name) in names {
            let refuse = |bad| BadSetting { setting, why: format!("{name:?}: {bad}") };
            check_account(name).map_err(refuse)?;
        }
        Ok(())
    }

    /// Returns the journal's settings.
    pub(crate) fn journal(&self) -> JournalOptions {
        JournalOptions { segment_bytes: self.journal_segment_bytes.0, ..JournalOptions::default() }
    }

    /// Returns the settings of the metadata store's scrub.
    pub(crate) fn scrub(&self) -> ScrubOptions {
        ScrubOptions {
            interval: self.scrub_interval.0,
            bytes_per_second: self.scrub_bytes_per_sec.0,
        }
    }

    /// Returns the timeouts after which a datanode is suspect (stale) or dead.
    pub(crate) fn liveness(&self) -> LivenessLimits {
        LivenessLimits { suspect_after: self.suspect_after.0, dead_after: self.dead_after.0 }
    }

    /// Returns the re-replication limits.
    pub(crate) fn repair(&self) -> RepairLimits {
        RepairLimits {
            budget: BudgetLimits {
                copies_max: self.repair_copies_per_node,
                bytes_max: self.repair_bytes_per_node.0,
            },
            pause: PauseLimits {
                share_percent: self.repair_pause_percent,
                nodes_min: self.repair_pause_nodes,
                window: self.repair_pause_window.0,
            },
            copy_timeout: self.repair_copy_timeout.0,
            copy_rate_min: self.repair_rate_min.0,
            bytes_per_sec: self.repair_bytes_per_sec.0,
            tracked_max: REPAIR_TRACKED_MAX.get(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(change: impl FnOnce(&mut NamenodeConfig)) -> &'static str {
        let mut config = NamenodeConfig::default();
        change(&mut config);
        config.check().unwrap_err().setting
    }

    #[test]
    fn the_default_config_is_valid() {
        assert_eq!(NamenodeConfig::default().check(), Ok(()));
    }

    #[test]
    fn the_error_names_each_invalid_setting() {
        let secs = |secs| HumanDuration(Duration::from_secs(secs));
        assert_eq!(refused(|config| config.heartbeat = secs(0)), "heartbeat");
        assert_eq!(refused(|config| config.suspect_after = secs(1)), "suspect_after");
        let named = refused(|config| config.block_report_interval = secs(0));
        assert_eq!(named, "block_report_interval");
        assert_eq!(refused(|config| config.dead_after = secs(3)), "dead_after");
        assert_eq!(refused(|config| config.lease_hard = config.lease_soft), "lease_hard");
        assert_eq!(refused(|config| config.default_replication = 0), "default_replication");
        assert_eq!(refused(|config| config.default_replication = 17), "default_replication");
        assert_eq!(refused(|config| config.min_replication = Some(4)), "min_replication");
        assert_eq!(refused(|config| config.backup_keep = 0), "backup_keep");
        assert_eq!(refused(|config| config.datanode_backups = 17), "datanode_backups");
        assert_eq!(refused(|config| config.election_timeout = secs(0)), "election_timeout");
        assert_eq!(refused(|config| config.advertise = Some("0.0.0.0:1".into())), "advertise");
        assert_eq!(refused(|config| config.join = vec!["a:0".into()]), "join");
        assert_eq!(refused(|config| config.backup_dir = Some(config.dir.join("b"))), "backup_dir");
        let odd = ByteSize(BLOCK_BYTES_MIN + 1);
        assert_eq!(refused(|config| config.default_block_bytes = odd), "default_block_bytes");
        assert_eq!(refused(|config| config.repair_copies_per_node = 0), "repair_copies_per_node");
        for odd in [ByteSize(4096), ByteSize(2 << 30)] {
            let named = refused(|config| config.journal_segment_bytes = odd);
            assert_eq!(named, "journal_segment_bytes");
        }
        assert_eq!(refused(|config| config.superusers = vec!["a:b".to_owned()]), "superusers");
        let odd = [("analysts".to_owned(), vec!["a,b".to_owned()])].into();
        assert_eq!(refused(|config| config.groups = odd), "groups");
    }
}
