//! Derives from the settings what each part of the namenode needs, including the defaults that depend on whether
//! another setting is given.

use std::time::Duration;

use doldam_runtime::address::namenode_address;
use doldam_runtime::limit::Limit;

use super::NamenodeConfig;
use crate::driver::ScrubOptions;
use crate::engine::cluster::{Automation, LivenessLimits};
use crate::engine::formation::Roster;
use crate::engine::repair::RepairLimits;
use crate::engine::repair::balance::WHOLE_PPM;
use crate::engine::repair::copy::budget::BudgetLimits;
use crate::engine::repair::policy::pause::PauseLimits;
use crate::journal::JournalOptions;

const DEAD_AFTER: Duration = Duration::from_secs(30);
const REBOOT_WAIT: Duration = Duration::from_mins(10);
const ELECTION_TIMEOUT: Duration = Duration::from_millis(600);
const BALANCE_BYTES_PER_SEC: u64 = 64 << 20;
/// Maximum number of blocks that the repair planner tracks. Each takes about 100 bytes of memory.
const REPAIR_TRACKED_MAX: Limit = Limit::new("namenode.repair_queue", 200_000);

impl NamenodeConfig {
    pub(crate) fn dead_after(&self) -> Duration {
        self.dead_after.map_or(DEAD_AFTER, |time| time.0)
    }

    /// Returns `election_timeout`, or its default.
    pub fn election_timeout(&self) -> Duration {
        self.election_timeout.map_or(ELECTION_TIMEOUT, |time| time.0)
    }

    pub(crate) fn balance_bytes_per_sec(&self) -> u64 {
        self.balance_bytes_per_sec.map_or(BALANCE_BYTES_PER_SEC, |rate| rate.0)
    }

    /// Returns the stall allowance, or `None` if it follows the number of datanodes.
    pub(crate) fn fixed_stall_allowance(&self) -> Option<Duration> {
        let off_if_tuned = self.election_timeout.map(|_| Duration::ZERO);
        self.stall_allowance.map(|time| time.0).or(off_if_tuned)
    }

    /// Returns the settings of automatic work.
    pub(crate) fn automation(&self) -> Automation {
        let usual_wait = if self.dead_after.is_some() { Duration::ZERO } else { REBOOT_WAIT };
        let balance_rate = self.auto_balance_bytes_per_sec.or(self.balance_bytes_per_sec);
        Automation {
            avoids_slow: self.avoid_slow_datanodes,
            weight_cap: self.placement_weight_cap.into(),
            reboot_wait: self.reboot_wait.map_or(usual_wait, |time| time.0),
            reboot_wait_bytes: self.reboot_wait_bytes.0,
            balance_threshold_ppm: u64::from(self.auto_balance_threshold) * WHOLE_PPM / 100,
            balance_bytes_per_sec: balance_rate.map_or(0, |rate| rate.0),
            balance_bytes_per_node: self.auto_balance_bytes_per_node.0,
            conversions_max: self.erasure_conversions_max,
            // A writer allocates one block ahead.
            client_bytes: 2 * self.default_block_bytes.0,
        }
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
        LivenessLimits { suspect_after: self.suspect_after.0, dead_after: self.dead_after() }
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
    use doldam_runtime::config::{ByteSize, HumanDuration};

    use super::*;

    #[test]
    fn a_given_setting_changes_the_defaults_that_depend_on_it_even_at_its_own_default() {
        let derived = |config: &NamenodeConfig| {
            let automation = config.automation();
            let allowance = config.fixed_stall_allowance().map(|time| time.as_secs());
            (automation.reboot_wait.as_secs(), automation.balance_bytes_per_sec, allowance)
        };
        let mut config = NamenodeConfig::default();
        assert_eq!(derived(&config), (600, 0, None));
        config.dead_after = Some(HumanDuration(DEAD_AFTER));
        config.balance_bytes_per_sec = Some(ByteSize(BALANCE_BYTES_PER_SEC));
        config.election_timeout = Some(HumanDuration(ELECTION_TIMEOUT));
        assert_eq!(derived(&config), (0, BALANCE_BYTES_PER_SEC, Some(0)));
        config.reboot_wait = Some(HumanDuration(Duration::from_secs(90)));
        config.auto_balance_bytes_per_sec = Some(ByteSize(9));
        config.stall_allowance = Some(HumanDuration(Duration::from_mins(1)));
        assert_eq!(derived(&config), (90, 9, Some(60)));
        assert_eq!(config.check(), Ok(()));
    }
}
