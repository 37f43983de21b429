//! Pauses repair when many datanodes go offline together. The likely cause is a network failure, which re-replication
//! would only make worse.
//!
//! Only datanodes that are [expected](Node::is_expected) to be online count, as missing or as present. Those that are
//! decommissioned, draining, in maintenance, replaced or not expected back do not.

use std::time::Duration;

use crate::engine::cluster::{Cluster, Node, Uptime};

/// The conditions under which a mass outage pauses repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PauseLimits {
    /// Repair pauses only if more than this percentage of the nodes is missing.
    pub share_percent: usize,
    /// Repair pauses only if at least this many nodes are missing.
    pub nodes_min: usize,
    /// Nodes that are missing for longer than this no longer count, so repair resumes with the remaining nodes.
    pub window: Duration,
}

/// Returns whether so many nodes went offline recently that repair is paused.
pub fn is_paused(cluster: &Cluster, limits: &PauseLimits, now: Uptime) -> bool {
    let vanished = vanished(cluster, limits, now).count();
    let there = cluster.summary().as_expected;
    vanished >= limits.nodes_min && vanished * 100 > limits.share_percent * (vanished + there)
}

/// Returns the expected nodes that went offline within the last `limits.window` and have not returned.
pub fn vanished<'a>(
    cluster: &'a Cluster,
    limits: &PauseLimits,
    now: Uptime,
) -> impl Iterator<Item = &'a Node> {
    let window = limits.window;
    cluster.absent().filter(move |node| {
        let lately = |lost_at| now.saturating_sub(lost_at) < window;
        node.lost_at().is_some_and(lately) && node.is_expected()
    })
}

#[cfg(test)]
mod tests {
    use doldam_proto::id::{NodeId, NodeUuid};

    use super::*;
    use crate::engine::cluster::{LivenessLimits, Mode, NodeIdentity};

    const LIMITS: PauseLimits =
        PauseLimits { share_percent: 50, nodes_min: 3, window: Duration::from_mins(10) };

    /// Returns a cluster of `count` nodes, of which the first `lost` disconnected at time zero.
    fn cluster(count: u32, lost: u32) -> Cluster {
        let limits = LivenessLimits {
            suspect_after: Duration::from_secs(3),
            dead_after: Duration::from_secs(30),
        };
        let mut cluster = Cluster::new(limits, [], Duration::ZERO);
        for id in 1..=count {
            let id = NodeId(id);
            let uuid = NodeUuid([id.0 as u8; 16]);
            let identity = NodeIdentity::new(id, uuid, String::new(), String::new());
            cluster.register(Duration::ZERO, identity, String::new());
            let session = cluster.open_stream(id).unwrap();
            if id.0 <= lost {
                cluster.stream_closed(Duration::ZERO, id, session);
            }
        }
        cluster
    }

    #[test]
    fn more_than_half_and_at_least_three_nodes_must_be_missing() {
        for (count, lost, paused) in
            [(4, 2, false), (4, 3, true), (5, 3, true), (6, 3, false), (7, 4, true), (3, 2, false)]
        {
            let is = is_paused(&cluster(count, lost), &LIMITS, Duration::ZERO);
            assert_eq!(is, paused, "{lost} of {count}");
        }
    }

    #[test]
    fn nodes_in_maintenance_count_as_neither_missing_nor_present() {
        let maintenance = Mode::Maintenance { until: Duration::MAX, until_ms: 1 };
        let mut cluster = cluster(5, 3);
        cluster.set_mode(NodeId(1), maintenance);
        assert!(!is_paused(&cluster, &LIMITS, Duration::ZERO), "two of four are missed");
        cluster.set_mode(NodeId(1), Mode::InService);
        assert!(is_paused(&cluster, &LIMITS, Duration::ZERO));
    }

    #[test]
    fn retired_nodes_do_not_count_as_missing() {
        let retirements: [fn(&mut Cluster, NodeId); 3] = [
            |cluster, id| _ = cluster.set_mode(id, Mode::Draining { accept_fewer: false }),
            |cluster, id| _ = cluster.forget(Duration::ZERO, id),
            Cluster::write_off,
        ];
        for retire in retirements {
            let mut cluster = cluster(7, 4);
            assert!(is_paused(&cluster, &LIMITS, Duration::ZERO));
            (1..=4).for_each(|id| retire(&mut cluster, NodeId(id)));
            assert!(!is_paused(&cluster, &LIMITS, Duration::ZERO));
        }
    }

    #[test]
    fn repair_resumes_when_the_pause_window_ends() {
        let cluster = cluster(4, 3);
        assert!(is_paused(
            &cluster,
            &LIMITS,
            LIMITS.window.saturating_sub(Duration::from_nanos(1))
        ));
        assert!(!is_paused(&cluster, &LIMITS, LIMITS.window));
    }
}
