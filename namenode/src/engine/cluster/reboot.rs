//! The *reboot wait*: the time in which a dead datanode may return before its blocks are re-replicated.
//!
//! The wait is proportional to the datanode's data, and counts from its last heartbeat. So a small datanode has none
//! left when it is declared dead. The wait changes no report, and applies only to blocks that survive another failure.

use std::time::Duration;

use doldam_proto::id::NodeId;
use doldam_proto::node::NodeState;

use super::{Cluster, Node, Transition, Uptime};

/// A replica counts as at least this many bytes, because each copy also costs syncs and a metadata change.
pub const REPLICA_BYTES_MIN: u64 = 128 << 10;

impl Cluster {
    /// Records how many replicas the metadata lists for a datanode that has not registered yet.
    pub fn set_listed_replicas(&mut self, id: NodeId, replicas: u64) {
        self.nodes.entry(id).and_modify(|node| node.listed_replicas = Some(replicas));
    }

    /// Returns the end of a datanode's reboot wait, if it is in one.
    pub fn reboot_wait_end(&self, id: NodeId) -> Option<Uptime> {
        self.node(id)?.reboot_wait_end
    }

    /// Begins the waits of the datanodes that `transitions` declare dead. Declares a datanode dead again when its wait
    /// ends, so that its blocks are assessed again.
    pub(super) fn update_reboot_waits(&mut self, now: Uptime, transitions: &mut Vec<Transition>) {
        let holds = |node: &Node, end: Uptime| now < end && node.is_expected();
        for transition in &*transitions {
            let Transition::Dead(id) = *transition else { continue };
            let node = &self.nodes[&id];
            // A datanode that keeps registering without a heartbeat must not extend its wait.
            let since = node.lost_at.unwrap_or(now).min(node.heard_at);
            let end =
                Some(since.saturating_add(self.reboot_wait(node))).filter(|end| holds(node, *end));
            self.nodes.entry(id).and_modify(|node| node.reboot_wait_end = end);
        }
        for node in self.nodes.values_mut() {
            if node.reboot_wait_end.is_some_and(|end| !holds(node, end)) {
                node.reboot_wait_end = None;
                transitions.push(Transition::Dead(node.identity.id));
            }
        }
    }

    fn reboot_wait(&self, node: &Node) -> Duration {
        let bytes = match node.listed_replicas {
            None => node.load.used.max(node.load.replicas.saturating_mul(REPLICA_BYTES_MIN)),
            // The previous leader has begun this wait. Failovers must not postpone repair again and again.
            Some(_) if node.awaited_as == NodeState::Dead => 0,
            Some(replicas) => replicas.saturating_mul(self.mean_replica_bytes()),
        };
        let whole = self.automation.reboot_wait_bytes.max(1);
        let scaled =
            self.automation.reboot_wait.as_millis().saturating_mul(bytes.min(whole).into());
        Duration::from_millis(u64::try_from(scaled / u128::from(whole)).unwrap_or(u64::MAX))
    }

    fn mean_replica_bytes(&self) -> u64 {
        let sum = |of: fn(&Node) -> u64| self.nodes().map(of).fold(0, u64::saturating_add);
        (sum(|node| node.load.used) / sum(|node| node.load.replicas).max(1)).max(REPLICA_BYTES_MIN)
    }
}
