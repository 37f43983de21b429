//! The settings of what the namenode does without an operator.

use std::time::Duration;

use super::Cluster;

/// The settings of what the namenode does without an operator. The default turns everything off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Automation {
    /// Whether [slow](super::slow) datanodes are detected.
    pub avoids_slow: bool,
    /// Placement counts free space up to this multiple of the median; 0 means unlimited.
    pub weight_cap: u64,
    /// The longest [reboot wait](super::reboot).
    pub reboot_wait: Duration,
    /// The data on a datanode from which the whole of `reboot_wait` applies.
    pub reboot_wait_bytes: u64,
    /// The threshold of automatic balancing, in parts per million; 0 turns it off.
    pub balance_threshold_ppm: u64,
    /// Its cluster-wide rate limit; 0 means unlimited.
    pub balance_bytes_per_sec: u64,
    /// Its rate limit for each datanode, in bytes per second; 0 means unlimited.
    pub balance_bytes_per_node: u64,
    /// The number of concurrent stripe conversions up to which their limit grows with the cluster.
    pub conversions_max: usize,
    /// The free space on a datanode that conversions and the balancer leave to clients.
    pub client_bytes: u64,
}

impl Cluster {
    /// Sets what the namenode does without an operator.
    #[must_use]
    pub fn with_automation(mut self, automation: Automation) -> Self {
        self.automation = automation;
        self
    }

    /// Returns what the namenode does without an operator.
    pub fn automation(&self) -> &Automation {
        &self.automation
    }
}
