//! Decides when the balancer runs without a command, and limits such a run for each datanode.
//!
//! Only the switch is stored. A new leader sees the remaining imbalance in the heartbeats, and starts its own run.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_proto::id::NodeId;

use crate::engine::cluster::reboot::REPLICA_BYTES_MIN;
use crate::engine::cluster::{Cluster, Uptime};
use crate::engine::records::meta;
use crate::engine::repair::copy::throttle::RateLimiter;
use crate::engine::tables::{StoreError, Tables};

/// The interval between two checks of the imbalance. The first one also follows a new leader's start or the end of a
/// run by this much, so that a waiting client sees how its own run has ended.
const CHECK_EVERY: Duration = Duration::from_secs(30);
/// The pause after an administrator's stop, and the longest one after runs that could move nothing.
const PAUSE_MAX: Duration = Duration::from_hours(1);
/// A datanode's rate limit is divided by this number while it serves clients.
const CLIENT_DIVISOR: u64 = 4;

/// Returns whether automatic balancing is on.
pub(crate) fn is_on(cluster: &Cluster, tables: &dyn Tables) -> Result<bool, StoreError> {
    Ok(cluster.automation().balance_threshold_ppm > 0 && !meta::counters(tables)?.auto_balance_off)
}

/// When the imbalance is checked next.
#[derive(Debug)]
pub(crate) struct Schedule {
    check_at: Uptime,
    pause: Duration,
}

impl Schedule {
    pub(crate) fn new(now: Uptime) -> Self {
        Self { check_at: now + CHECK_EVERY, pause: CHECK_EVERY }
    }

    /// Returns whether a check is due, and if so schedules the next.
    pub(super) fn take_check(&mut self, now: Uptime) -> bool {
        let is_due = now >= self.check_at;
        if is_due {
            self.check_at = now + CHECK_EVERY;
        }
        is_due
    }

    pub(super) fn run_ended(&mut self, now: Uptime, was_fruitless: bool) {
        self.pause = if was_fruitless { (self.pause * 2).min(PAUSE_MAX) } else { CHECK_EVERY };
        self.check_at = now + self.pause;
    }

    pub(super) fn stopped(&mut self, now: Uptime) {
        self.check_at = now + PAUSE_MAX;
    }
}

/// The rate limit of each datanode, for its incoming and outgoing moves together.
#[derive(Debug, Default)]
pub(super) struct NodePaces(BTreeMap<NodeId, RateLimiter>);

impl NodePaces {
    pub(super) fn may_start(&self, now: Uptime, node: NodeId) -> bool {
        self.0.get(&node).is_none_or(|pace| pace.may_start(now))
    }

    pub(super) fn take(&mut self, now: Uptime, node: NodeId, bytes: u64, cluster: &Cluster) {
        let has_clients = cluster.node(node).is_some_and(|it| it.load.yields_to_clients);
        let cost = bytes.max(REPLICA_BYTES_MIN) * if has_clients { CLIENT_DIVISOR } else { 1 };
        let rate = cluster.automation().balance_bytes_per_node;
        self.0.entry(node).or_insert_with(|| RateLimiter::new(rate)).take(now, cost);
    }
}
