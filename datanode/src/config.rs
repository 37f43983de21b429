//! Settings of a datanode and their defaults. The CLI fills them in from the configuration file, the environment and
//! the flags.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use doldam_proto::limits::DATA_DIRECTORIES_MAX;
use doldam_proto::node::{check_host, check_name, host_of, normal_rack};
use doldam_proto::security::JoinToken;
use doldam_runtime::config::{ByteSize, HumanDuration};
use doldam_runtime::connection::Deadlines;
use doldam_runtime::encryption::RecoveryKeys;
use serde::{Deserialize, Serialize};

use crate::engine::repair_throttle::RepairThrottle;

/// Default address on which a datanode listens for block transfers.
pub const LISTEN_DEFAULT: &str = "127.0.0.1:8030";
/// The default of `reserve_bytes`.
pub(crate) const RESERVE_BYTES_DEFAULT: u64 = 1 << 30;
/// Upper limit on the default reserve, as a percentage of the disk's capacity.
pub(crate) const RESERVE_PERCENT_MAX: u64 = 5;

/// The largest size at which a pack is sealed. Start-up reads a pack without an index into memory.
pub(crate) const PACK_BYTES_MAX: u32 = 64 << 20;
/// Minimum time between the starts of two scrubber passes. Without it, a scrubber with no replicas would spin.
pub(crate) const SCRUB_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The smallest value of `small_log_bytes`, other than 0.
const SMALL_LOG_BYTES_MIN: u64 = 256 << 10;
/// The largest value of `small_log_bytes` that is accepted. A pack has at most [`PACK_BYTES_MAX`].
const SMALL_LOG_BYTES_MAX: u64 = 1 << 30;
/// Minimum interval between two rounds of the background sync of unsynced replicas.
const LATE_SYNC_PAUSE_MIN: Duration = Duration::from_millis(10);

/// Settings of a datanode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DatanodeConfig {
    /// Data directories, ideally one per disk. A directory that was in use and is now empty is reported as failed.
    pub dirs: Vec<PathBuf>,
    /// Create and format new data directories automatically. If false, prepare each with `doldam datanode
    /// --prepare-dir`. Turn it off in production: a datanode with none of its disks mounted then refuses to start.
    pub auto_format: bool,
    /// `HOST:PORT` to listen on for block transfers. Port 0 picks a free port.
    pub listen: String,
    /// `HOST:PORT` that clients and other datanodes connect to. The default is `listen`, with this machine's host name
    /// in place of a wildcard address.
    pub advertise: Option<String>,
    /// Additional `HOST:PORT` for clients that cannot reach `advertise`, such as a published container port or a port
    /// forwarded through NAT. Clients choose automatically. Other datanodes never use it.
    pub advertise_external: Option<String>,
    /// `HOST:PORT` of each namenode.
    pub namenodes: Vec<String>,
    /// Rack of this datanode, such as `/r1`. The replicas of a block are spread across racks.
    pub rack: String,
    /// `HOST:PORT` of the status page, metrics and health checks. Disabled by default.
    pub http: Option<String>,
    /// `HOST:PORT` of a listener that serves only `/metrics` and the health checks; disabled by default.
    pub metrics_listen: Option<String>,
    /// Space to keep free on the disk of each data directory. Only the default is capped, at 5% of the disk.
    pub reserve_bytes: ByteSize,
    /// Size of the packs that store blocks of up to 64 KiB, of which at most 64 MiB is used. 0 stores new blocks as
    /// files, which is much slower.
    pub small_log_bytes: ByteSize,
    /// Bypass the page cache for large writes, the first long read of uncached data, re-replication and the scrubber. A
    /// file system without direct I/O falls back to the page cache automatically.
    pub direct_io: bool,
    /// Bytes at the start of each file, and after each flush or append, that are written through the page cache. Reads
    /// up to this length use it too, except those of whole blocks later in a file. Small files therefore stay cached.
    pub direct_io_after: ByteSize,
    /// Scrub rate of each data directory. A quarter of it applies while blocks are written, read or copied.
    pub scrub_bytes_per_sec: ByteSize,
    /// Interval between the starts of two full scrub passes.
    pub scrub_interval: HumanDuration,
    /// Interval between checks that each data directory exists and can be written, synced and read.
    pub disk_check_interval: HumanDuration,
    /// Mark a data directory as failed if a check takes longer than this.
    pub disk_timeout: HumanDuration,
    /// Threads that serve block streams; 0 means one per processor.
    pub data_threads: usize,
    /// Block streams that move data concurrently, each with up to about 1.2 MiB of memory. Idle writers do not count.
    /// Beyond the limit, writers wait and readers receive smaller frames.
    pub streams_max: usize,
    /// Most open connections. A low limit on open files reduces it. At the limit a new connection replaces an idle one,
    /// or its client waits.
    pub connections_max: usize,
    /// Most re-replication transfers that this datanode sends concurrently.
    pub copies_max: usize,
    /// Percentage of the time that re-replication may use while clients read or write, and for half a second
    /// afterwards. An otherwise idle datanode re-replicates at full speed.
    pub repair_share_percent: u32,
    /// Rate that each re-replication transfer is always allowed. Keep it above the namenode's `repair_rate_min`, below
    /// which the namenode aborts a transfer.
    pub repair_bytes_per_sec_min: ByteSize,
    /// Delay before a replica is synced if its writer did not wait for a sync. Small replicas that are already durable
    /// in the log wait up to 15 times as long.
    pub late_sync_after: HumanDuration,
    /// Timeout for connecting to another datanode.
    pub connect_timeout: HumanDuration,
    /// Disconnect a client that is unresponsive for this long in the middle of a block.
    pub client_timeout: HumanDuration,
    /// Timeout for an acknowledgement from the next datanode of a pipeline.
    pub downstream_timeout: HumanDuration,
    /// Timeout for the next datanode of a pipeline to sync and finalize a block.
    pub sync_timeout: HumanDuration,
    /// Close a connection after this long without a request.
    pub idle_timeout: HumanDuration,
    /// Whether everyone who reaches this datanode is admitted without credentials. Otherwise, a server of an open
    /// cluster listens only on loopback, and admits only its own account and root.
    pub insecure: bool,
    /// File with the join token for a secured cluster. It is needed only until this datanode has its certificate.
    pub join_token_file: Option<PathBuf>,
    /// The join token itself. Without it, a datanode that needs a certificate waits for a token in `join_token_file`.
    #[serde(skip)]
    pub join_token: Option<JoinToken>,
    /// File with the machine key, which is created if it is missing. With it, new data directories are encrypted. Keep
    /// it off the data disks.
    pub disk_key_file: Option<PathBuf>,
    /// Program that replaces the machine key. It is run with the argument `wrap` or `unwrap`, and converts standard
    /// input to standard output.
    pub disk_key_command: Option<PathBuf>,
    /// The cluster's recovery keys, which unlock the data directories without the machine key or a namenode.
    #[serde(skip)]
    pub recovery_keys: RecoveryKeys,
    /// Name of this datanode in reports and `admin` commands, such as that of its pod.
    pub name: Option<String>,
    /// Name of the machine that this datanode runs on. Replicas are spread across hosts. The default is the advertised
    /// address without its port.
    pub host: Option<String>,
}

impl Default for DatanodeConfig {
    fn default() -> Self {
        let secs = |secs| HumanDuration(Duration::from_secs(secs));
        Self {
            dirs: Vec::new(),
            auto_format: true,
            insecure: false,
            join_token_file: None,
            join_token: None,
            disk_key_file: None,
            disk_key_command: None,
            recovery_keys: RecoveryKeys::default(),
            name: None,
            host: None,
            listen: LISTEN_DEFAULT.to_owned(),
            advertise: None,
            advertise_external: None,
            namenodes: vec!["127.0.0.1:8020".to_owned()],
            rack: "/default".to_owned(),
            http: None,
            metrics_listen: None,
            reserve_bytes: ByteSize(RESERVE_BYTES_DEFAULT),
            small_log_bytes: ByteSize(32 << 20),
            direct_io: true,
            direct_io_after: ByteSize(4 << 20),
            scrub_bytes_per_sec: ByteSize(20_000_000),
            scrub_interval: HumanDuration(Duration::from_hours(24)),
            disk_check_interval: secs(10),
            disk_timeout: secs(30),
            data_threads: 0,
            streams_max: 128,
            connections_max: 2048,
            copies_max: 4,
            repair_share_percent: 30,
            repair_bytes_per_sec_min: ByteSize(8 << 20),
            late_sync_after: secs(2),
            connect_timeout: secs(3),
            client_timeout: secs(60),
            downstream_timeout: secs(10),
            sync_timeout: secs(60),
            idle_timeout: secs(120),
        }
    }
}

/// An invalid setting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{setting}: {why}")]
pub struct BadSetting {
    /// The name of the setting.
    pub setting: &'static str,
    /// The reason why the value is invalid, and the values that are allowed.
    pub why: String,
}

impl DatanodeConfig {
    /// Validates the settings without accessing the disks or the network.
    ///
    /// # Errors
    /// Returns the first invalid setting.
    pub fn check(&self) -> Result<(), BadSetting> {
        let bad = |setting, why: &str| Err(BadSetting { setting, why: why.to_owned() });
        let mut sorted = self.dirs.clone();
        sorted.sort_unstable();
        if self.dirs.is_empty() {
            return bad("dirs", "at least one data directory is required");
        }
        if sorted.windows(2).any(|pair| pair[0] == pair[1]) {
            return bad("dirs", "a data directory is listed twice");
        }
        if self.dirs.len() > DATA_DIRECTORIES_MAX {
            return bad(
                "dirs",
                &format!("at most {DATA_DIRECTORIES_MAX} data directories are supported"),
            );
        }
        if self.namenodes.is_empty() {
            return bad("namenodes", "at least one namenode (HOST:PORT) is required");
        }
        if !self.rack.starts_with('/') {
            return bad("rack", "must be a path such as /r1");
        }
        if let Err(why) = normal_rack(&self.rack) {
            return bad("rack", why);
        }
        if self.advertise.as_deref().is_some_and(|address| host_of(address).is_none()) {
            return bad(
                "advertise",
                "must be a HOST:PORT that clients can connect to, without port 0",
            );
        }
        if self.advertise_external.as_deref().is_some_and(|address| !is_connectable(address)) {
            let why = "must be a HOST:PORT that clients can connect to, without port 0 or a wildcard address";
            return bad("advertise_external", why);
        }
        let limits = [
            ("streams_max", self.streams_max),
            ("connections_max", self.connections_max),
            ("copies_max", self.copies_max),
        ];
        if let Some((setting, _)) = limits.into_iter().find(|(_, limit)| *limit == 0) {
            return bad(setting, "must be at least 1");
        }
        let log = self.small_log_bytes.0;
        if log != 0 && !(SMALL_LOG_BYTES_MIN..=SMALL_LOG_BYTES_MAX).contains(&log) {
            return bad(
                "small_log_bytes",
                "must be between 256 KiB and 1 GiB, or 0 to disable packs",
            );
        }
        if self.scrub_bytes_per_sec.0 == 0 {
            return bad("scrub_bytes_per_sec", "must be greater than 0");
        }
        if !(1..=100).contains(&self.repair_share_percent) {
            return bad("repair_share_percent", "must be between 1 and 100");
        }
        if self.repair_bytes_per_sec_min.0 == 0 {
            return bad("repair_bytes_per_sec_min", "must be greater than 0");
        }
        if self.disk_timeout.0.is_zero() {
            return bad("disk_timeout", "must be greater than 0");
        }
        self.check_names()
    }

    fn check_names(&self) -> Result<(), BadSetting> {
        let bad = |setting, why: &str| BadSetting { setting, why: why.to_owned() };
        let absolute = |path| std::path::absolute(path).unwrap_or_default();
        let has_key = |dir| {
            self.disk_key_file.as_ref().is_some_and(|key| absolute(key).starts_with(absolute(dir)))
        };
        if self.dirs.iter().any(has_key) {
            return Err(bad(
                "disk_key_file",
                "must not be in a data directory, whose disk would then reveal its data",
            ));
        }
        self.name.as_deref().map_or(Ok(()), check_name).map_err(|why| bad("name", why))?;
        self.host.as_deref().map_or(Ok(()), check_host).map_err(|why| bad("host", why))
    }

    /// Logs each setting that is valid, but is replaced by a limit.
    pub(crate) fn log_adjustments(&self) {
        let adjusted = [
            (
                "small_log_bytes",
                self.small_log_bytes.0 > PACK_BYTES_MAX.into(),
                ByteSize(PACK_BYTES_MAX.into()).to_string(),
            ),
            (
                "late_sync_after",
                self.late_sync_after.0 < LATE_SYNC_PAUSE_MIN,
                format!("{LATE_SYNC_PAUSE_MIN:?}"),
            ),
            (
                "scrub_interval",
                self.scrub_interval.0 < SCRUB_INTERVAL_MIN,
                format!("{SCRUB_INTERVAL_MIN:?}"),
            ),
        ];
        for (setting, _, limit) in adjusted.into_iter().filter(|(_, is_beyond, _)| *is_beyond) {
            tracing::warn!(setting, limit, "a setting is beyond its limit; using the limit");
        }
    }

    /// Returns the interval between two rounds of the background sync. It is never 0, because replicas on a busy disk
    /// stay queued, and the loop would then spin.
    pub(crate) fn late_sync_pause(&self) -> Duration {
        self.late_sync_after.0.max(LATE_SYNC_PAUSE_MIN)
    }

    /// Number of threads that serve block streams.
    pub(crate) fn thread_count(&self) -> usize {
        match self.data_threads {
            0 => std::thread::available_parallelism().map_or(1, usize::from),
            threads => threads,
        }
    }

    /// Returns the throttle settings for re-replication.
    pub(crate) fn repair_share(&self) -> RepairThrottle {
        RepairThrottle {
            percent: self.repair_share_percent,
            bytes_per_sec_min: self.repair_bytes_per_sec_min.0,
        }
    }

    /// Returns the timeouts for incoming connections.
    pub(crate) fn serving_deadlines(&self) -> Deadlines {
        Deadlines {
            connect: self.connect_timeout.0,
            progress: self.client_timeout.0,
            idle: self.idle_timeout.0,
        }
    }

    /// Returns the timeouts for connections that this datanode opens to other datanodes.
    pub(crate) fn forwarding_deadlines(&self) -> Deadlines {
        Deadlines {
            connect: self.connect_timeout.0,
            progress: self.downstream_timeout.0,
            idle: self.idle_timeout.0,
        }
    }
}

fn is_connectable(address: &str) -> bool {
    host_of(address).is_some_and(|host| !host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use doldam_runtime::config::parse_toml;

    use super::*;

    fn good() -> DatanodeConfig {
        DatanodeConfig { dirs: vec!["/d1".into(), "/d2".into()], ..Default::default() }
    }

    #[test]
    fn the_default_config_with_a_data_directory_is_valid() {
        assert_eq!(good().check(), Ok(()));
    }

    #[test]
    fn each_invalid_setting_is_named_in_the_error() {
        let setting = |config: DatanodeConfig| config.check().unwrap_err().setting;
        assert_eq!(setting(DatanodeConfig { dirs: vec![], ..good() }), "dirs");
        let twice = vec!["/d".into(), "/e".into(), "/d".into()];
        assert_eq!(setting(DatanodeConfig { dirs: twice, ..good() }), "dirs");
        assert_eq!(setting(DatanodeConfig { namenodes: vec![], ..good() }), "namenodes");
        assert_eq!(setting(DatanodeConfig { rack: "r1".to_owned(), ..good() }), "rack");
        assert_eq!(setting(DatanodeConfig { streams_max: 0, ..good() }), "streams_max");
        let never = ByteSize(0);
        let config = DatanodeConfig { scrub_bytes_per_sec: never, ..good() };
        assert_eq!(setting(config), "scrub_bytes_per_sec");
        for percent in [0, 101] {
            let config = DatanodeConfig { repair_share_percent: percent, ..good() };
            assert_eq!(setting(config), "repair_share_percent");
        }
        for bytes in [1, 2 << 30] {
            let config = DatanodeConfig { small_log_bytes: ByteSize(bytes), ..good() };
            assert_eq!(setting(config), "small_log_bytes");
        }
        let config = DatanodeConfig { repair_bytes_per_sec_min: never, ..good() };
        assert_eq!(setting(config), "repair_bytes_per_sec_min");
        let at_once = HumanDuration(Duration::ZERO);
        let config = DatanodeConfig { disk_timeout: at_once, ..good() };
        assert_eq!(setting(config), "disk_timeout");
    }

    #[test]
    fn a_zero_late_sync_delay_still_pauses_between_rounds() {
        let at_once = HumanDuration(Duration::ZERO);
        let config = DatanodeConfig { late_sync_after: at_once, ..good() };
        assert_eq!(config.late_sync_pause(), LATE_SYNC_PAUSE_MIN);
        assert_eq!(good().late_sync_pause(), good().late_sync_after.0);
    }

    #[test]
    fn a_config_file_sets_known_keys_and_rejects_unknown_ones() {
        let text = "dirs = [\"/d\"]\nscrub_interval = \"7d\"\nreserve_bytes = \"10GiB\"\n";
        let config: DatanodeConfig = parse_toml(Path::new("x"), text).unwrap();
        assert_eq!(config.scrub_interval.0, Duration::from_hours(7 * 24));
        assert_eq!(config.reserve_bytes, ByteSize(10 << 30));
        assert!(parse_toml::<DatanodeConfig>(Path::new("x"), "dir = \"/d\"").is_err());
    }
}
