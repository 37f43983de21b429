//! The namenode's settings that were added after release a0d672ed. [`NamenodeConfig`](crate::NamenodeConfig) cannot
//! gain fields, because programs construct it. The configuration file has both kinds in one section.

use std::path::PathBuf;
use std::time::Duration;

use doldam_runtime::config::{ByteSize, HumanDuration};
use serde::{Deserialize, Serialize};

use crate::config::{BadSetting, NamenodeConfig};
use crate::engine::cluster::Automation;
use crate::engine::leader_choice::STALL_ALLOWANCE_MAX;
use crate::engine::repair::balance::WHOLE_PPM;
use crate::engine::repair::erasure::CONVERSIONS_MIN;

const REBOOT_WAIT: Duration = Duration::from_mins(10);

/// Further settings of a namenode. Start from [`default`](Self::default), and assign the fields that differ.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct NamenodeOptions {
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
    /// Whether `hadoop fs -rm` moves entries to the trash. If false, it deletes them permanently, unless the client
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
    /// Whether a namenode without a `join_token` waits for one in `join_token_file`, which it otherwise ignores. A
    /// namenode that is in its own `join` list always does.
    #[serde(skip)]
    pub wait_for_join_token: bool,
}

impl NamenodeOptions {
    /// The names of these settings.
    pub const KEYS: &[&str] = &[
        "auto_balance_bytes_per_node",
        "auto_balance_bytes_per_sec",
        "auto_balance_threshold",
        "avoid_slow_datanodes",
        "erasure_conversions_max",
        "hadoop_trash",
        "kerberos_keytab",
        "kerberos_principal",
        "lifecycle_interval",
        "placement_weight_cap",
        "reboot_wait",
        "reboot_wait_bytes",
        "stall_allowance",
        "system_groups",
        "system_groups_cache",
        "upload_keep",
    ];

    /// Validates the settings of automatic work, and fills in the defaults that depend on `config`.
    pub(crate) fn automation(&self, config: &NamenodeConfig) -> Result<Automation, BadSetting> {
        if self.auto_balance_threshold >= 100 {
            let why = format!("{} is not between 0 and 99", self.auto_balance_threshold);
            return Err(BadSetting { setting: "auto_balance_threshold", why });
        }
        if self.erasure_conversions_max < CONVERSIONS_MIN {
            let why = format!("{} is less than {CONVERSIONS_MIN}", self.erasure_conversions_max);
            return Err(BadSetting { setting: "erasure_conversions_max", why });
        }
        let usual = NamenodeConfig::default();
        let wait = if config.dead_after == usual.dead_after { REBOOT_WAIT } else { Duration::ZERO };
        let rate =
            Some(config.balance_bytes_per_sec).filter(|it| *it != usual.balance_bytes_per_sec);
        Ok(Automation {
            avoids_slow: self.avoid_slow_datanodes,
            weight_cap: self.placement_weight_cap.into(),
            reboot_wait: self.reboot_wait.map_or(wait, |it| it.0),
            reboot_wait_bytes: self.reboot_wait_bytes.0,
            balance_threshold_ppm: u64::from(self.auto_balance_threshold) * WHOLE_PPM / 100,
            balance_bytes_per_sec: self.auto_balance_bytes_per_sec.or(rate).map_or(0, |it| it.0),
            balance_bytes_per_node: self.auto_balance_bytes_per_node.0,
            conversions_max: self.erasure_conversions_max,
        })
    }

    /// Validates `stall_allowance`, and returns `None` if it follows the number of datanodes.
    pub(crate) fn fixed_stall_allowance(
        &self,
        config: &NamenodeConfig,
    ) -> Result<Option<Duration>, BadSetting> {
        if let Some(long) = self.stall_allowance.filter(|it| it.0 > STALL_ALLOWANCE_MAX) {
            let why = format!("{long} is longer than 1m");
            return Err(BadSetting { setting: "stall_allowance", why });
        }
        let is_tuned = config.election_timeout != NamenodeConfig::default().election_timeout;
        Ok(self.stall_allowance.map(|it| it.0).or(is_tuned.then_some(Duration::ZERO)))
    }
}

impl Default for NamenodeOptions {
    fn default() -> Self {
        Self {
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
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_settings_keep_their_meaning_unless_the_newer_ones_are_set() {
        let resolved = |options: &NamenodeOptions, config: &NamenodeConfig| {
            let automation = options.automation(config).unwrap();
            (automation.reboot_wait.as_secs(), automation.balance_bytes_per_sec)
        };
        let mut options = NamenodeOptions::default();
        let mut config = NamenodeConfig::default();
        assert_eq!(resolved(&options, &config), (600, 0));
        config.dead_after = HumanDuration(Duration::from_secs(40));
        config.balance_bytes_per_sec = ByteSize(7);
        assert_eq!(resolved(&options, &config), (0, 7));
        options.reboot_wait = Some(HumanDuration(Duration::from_secs(90)));
        options.auto_balance_bytes_per_sec = Some(ByteSize(9));
        assert_eq!(resolved(&options, &config), (90, 9));
        options.erasure_conversions_max = 15;
        assert_eq!(options.automation(&config).unwrap_err().setting, "erasure_conversions_max");
        options.auto_balance_threshold = 100;
        assert_eq!(options.automation(&config).unwrap_err().setting, "auto_balance_threshold");
    }

    #[test]
    fn a_tuned_election_timeout_turns_the_stall_allowance_off_unless_that_is_set() {
        let secs = Duration::from_secs;
        let mut options = NamenodeOptions::default();
        let mut config = NamenodeConfig::default();
        assert_eq!(options.fixed_stall_allowance(&config).unwrap(), None);
        config.election_timeout = HumanDuration(secs(2));
        assert_eq!(options.fixed_stall_allowance(&config).unwrap(), Some(secs(0)));
        options.stall_allowance = Some(HumanDuration(secs(60)));
        assert_eq!(options.fixed_stall_allowance(&config).unwrap(), Some(secs(60)));
        options.stall_allowance = Some(HumanDuration(secs(61)));
        assert_eq!(options.fixed_stall_allowance(&config).unwrap_err().setting, "stall_allowance");
    }
}
