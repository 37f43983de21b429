//! A datanode's admin state (`Mode`), which is independent of its liveness.
//!
//! | Mode | Gets new replicas | Serves reads and copies | Its replicas count | Ends by |
//! |---|---|---|---|---|
//! | in service | yes | yes | according to its liveness | |
//! | draining | no | yes | no | recommissioning |
//! | maintenance | no | yes | even while offline, if enough live replicas are elsewhere | expiry, recommissioning |
//!
//! The administrator's decision is durable state, and this module holds its in-memory form. Maintenance ends by the
//! monotonic clock. After a restart, the remaining time is at most the original duration.

use std::time::Duration;

use doldam_proto::id::NodeId;

use super::{Cluster, Node, Transition, Uptime};
use crate::engine::namespace::view::Decision;

/// A datanode's admin state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mode {
    /// Normal operation.
    #[default]
    InService,
    /// Decommissioning: the node's replicas are being moved to other nodes.
    Draining {
        /// Whether blocks may end up below their replication factor if too few nodes remain.
        accept_fewer: bool,
    },
    /// The node may be offline for a limited time without causing re-replication.
    Maintenance {
        /// The end of the maintenance period, on the monotonic clock.
        until: Uptime,
        /// The end of the maintenance period in wall-clock milliseconds, as displayed and stored.
        until_ms: u64,
    },
}

impl Mode {
    /// Converts a stored admin state to its in-memory form. `now` and `wall_ms` are the current monotonic and
    /// wall-clock times. A jump of the wall clock can move the end of a maintenance period, but the remaining time
    /// never exceeds its original duration.
    pub fn of(decision: Decision, now: Uptime, wall_ms: u64) -> Self {
        match decision {
            Decision::InService => Self::InService,
            Decision::Drain { accept_fewer } => Self::Draining { accept_fewer },
            Decision::Maintain { until_ms, duration_ms } => {
                let left = until_ms.saturating_sub(wall_ms).min(duration_ms);
                let until = now.saturating_add(Duration::from_millis(left));
                Self::Maintenance { until, until_ms }
            }
        }
    }

    /// Returns whether the admin state allows the node to receive new replicas.
    pub fn is_in_service(self) -> bool {
        self == Self::InService
    }

    /// Returns whether the node is being decommissioned.
    pub fn is_draining(self) -> bool {
        matches!(self, Self::Draining { .. })
    }

    /// Returns whether the node is in maintenance.
    pub fn is_maintenance(self) -> bool {
        matches!(self, Self::Maintenance { .. })
    }
}

impl Node {
    /// Returns whether the node can receive new replicas.
    pub fn is_taker(&self) -> bool {
        self.standing.is_live() && self.mode.is_in_service()
    }

    /// Returns whether the node keeps its replicas in the long run.
    pub fn stays(&self) -> bool {
        !self.mode.is_draining() && (self.standing.is_present() || self.mode.is_maintenance())
    }
}

impl Cluster {
    /// Returns a node's admin state. An unknown node counts as in service.
    pub fn mode(&self, id: NodeId) -> Mode {
        self.node(id).map_or(Mode::InService, |node| node.mode)
    }

    /// Sets a node's admin state. Does nothing if the node is unknown.
    pub fn set_mode(&mut self, id: NodeId, mode: Mode) -> Option<Transition> {
        let node = self.nodes.get_mut(&id)?;
        node.mode = mode;
        self.summary.take();
        Some(Transition::ModeChanged(id))
    }

    /// Returns the nodes that can receive new replicas: those that are live and in service.
    pub fn takers(&self) -> impl Iterator<Item = &Node> {
        self.nodes().filter(|node| node.is_taker())
    }

    /// Returns the number of nodes that are in service and not dead. This bounds the replicas that a block can keep in
    /// the long run.
    pub fn nodes_in_service(&self) -> usize {
        self.summary().in_service
    }

    /// Returns how many live replicas a block needs elsewhere while one of its nodes is in maintenance.
    pub fn maintenance_live_min(&self) -> usize {
        self.maintenance_live_min
    }

    /// Sets how many live replicas a block needs elsewhere while one of its nodes is in maintenance.
    #[must_use]
    pub fn with_maintenance_live_min(mut self, live_min: usize) -> Self {
        self.maintenance_live_min = live_min;
        self
    }

    /// Puts each node back in service if its maintenance period has expired by `now`.
    pub(super) fn end_maintenances(&mut self, now: Uptime, transitions: &mut Vec<Transition>) {
        for node in self.nodes.values_mut() {
            if let Mode::Maintenance { until, until_ms } = node.mode
                && until <= now
            {
                node.mode = Mode::InService;
                transitions.push(Transition::MaintenanceOver(node.identity.id, until_ms));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::cluster::{LivenessLimits, NodeIdentity};
    use doldam_proto::id::NodeUuid;

    const NODE: NodeId = NodeId(1);
    const NOW: Uptime = Duration::from_secs(100);

    fn cluster() -> Cluster {
        let limits = LivenessLimits {
            suspect_after: Duration::from_secs(3),
            dead_after: Duration::from_hours(1),
        };
        let (address, rack) = ("a:1".to_owned(), "/r".to_owned());
        let identity = NodeIdentity::new(NODE, NodeUuid([1; 16]), address, rack);
        Cluster::new(limits, [identity], NOW)
    }

    #[test]
    fn a_maintenance_ends_at_its_time_and_not_before() {
        let mut cluster = cluster();
        let decision = Decision::Maintain { until_ms: 60_000, duration_ms: 60_000 };
        let mode = Mode::of(decision, NOW, 0);
        let transition = cluster.set_mode(NODE, mode);
        assert_eq!(transition, Some(Transition::ModeChanged(NODE)));
        let end = NOW + Duration::from_mins(1);
        assert_eq!(cluster.tick(end.saturating_sub(Duration::from_nanos(1))), []);
        assert!(cluster.mode(NODE).is_maintenance());
        assert_eq!(cluster.tick(end), [Transition::MaintenanceOver(NODE, 60_000)]);
        assert_eq!(cluster.mode(NODE), Mode::InService);
        assert_eq!(cluster.tick(end), []);
    }

    #[test]
    fn a_wall_clock_jump_never_extends_maintenance() {
        let decision = Decision::Maintain { until_ms: 60_000, duration_ms: 10_000 };
        for (wall_ms, left) in [(0, 10), (49_000, 10), (55_000, 5), (60_000, 0), (u64::MAX, 0)] {
            let until = NOW + Duration::from_secs(left);
            let mode = Mode::Maintenance { until, until_ms: 60_000 };
            assert_eq!(Mode::of(decision, NOW, wall_ms), mode, "{wall_ms}");
        }
    }

    #[test]
    fn the_mode_of_a_node_outlives_its_registrations() {
        let mut cluster = cluster();
        let draining = Mode::Draining { accept_fewer: false };
        cluster.set_mode(NODE, draining);
        let identity = cluster.node(NODE).unwrap().identity.clone();
        cluster.register(NOW, identity, String::new());
        assert_eq!(cluster.mode(NODE), draining);
        assert_eq!(cluster.set_mode(NodeId(9), draining), None);
    }
}
