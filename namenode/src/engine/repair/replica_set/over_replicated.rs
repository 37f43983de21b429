//! Chooses the excess replica of an over-replicated block.
//!
//! Recorded locations alone never justify a removal. Enough replicas must remain on live nodes whose block reports were
//! confirmed since this namenode started, and those nodes confirm again before a good replica is removed
//! ([`pending_removals`](super::pending_removals)). A corrupt replica is removed only after enough good ones exist. The
//! last replica is never removed.

use doldam_proto::id::NodeId;

use crate::engine::cluster::{Cluster, Node};
use crate::engine::repair::assess::Assessment;
use crate::engine::repair::retirement::decommission;

/// A replica to remove from its block's locations, and the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removal {
    /// A good replica beyond the replication factor. The node is then commanded to delete it.
    Surplus(NodeId),
    /// A good replica on a draining node, while enough others exist. The node is then commanded to delete it.
    Drained(NodeId),
    /// A corrupt replica that has been replaced. The node is then commanded to delete it.
    Bad(NodeId),
    /// A replica on a dead node, while enough others exist. If the node returns, its block report finds the replica
    /// again.
    Gone(NodeId),
}

impl Removal {
    /// Returns the node that holds the replica.
    pub fn node(self) -> NodeId {
        match self {
            Self::Surplus(node) | Self::Drained(node) | Self::Bad(node) | Self::Gone(node) => node,
        }
    }
}

/// Returns the next replica to remove, if any. Among excess replicas, chooses the one on `preferred` if there is one.
///
/// No excess replica is removed while one of the block's nodes is in maintenance: the copies made for it must stay
/// until it is back in service. A member of a stripe gives up a replica only under the guarantees of
/// [`erasure`](crate::engine::repair::erasure). Until its stripe is sealed, it keeps them all.
pub fn removal(
    assessment: &Assessment,
    cluster: &Cluster,
    preferred: Option<NodeId>,
) -> Option<Removal> {
    let sure: Vec<NodeId> = sure(assessment, cluster).collect();
    let goal = assessment.goal.max(1);
    let in_maintenance = !assessment.leaving.is_empty() || !assessment.excused.is_empty();
    let is_dispensable = |node: &NodeId| match &assessment.stripe {
        Some(stripe) if !stripe.is_protected => false,
        Some(stripe) if assessment.wanted == 1 => {
            stripe.is_whole && stripe.dispensable.contains(node)
        }
        Some(_) | None => true,
    };
    let is_crowded = assessment.under_parity().is_some_and(|stripe| stripe.is_crowded);
    if sure.len() < goal {
        None
    } else if let Some(bad) = assessment.bad.first() {
        Some(Removal::Bad(*bad))
    } else if let Some(drained) = decommission::replica_to_leave(assessment, sure.len(), cluster) {
        (!is_crowded).then_some(Removal::Drained(drained))
    } else if sure.len() > assessment.wanted.max(1) {
        let candidates: Vec<NodeId> = sure.iter().copied().filter(is_dispensable).collect();
        let preferred = preferred.filter(|node| candidates.contains(node));
        let surplus = preferred.or_else(|| best_to_remove(&candidates, cluster));
        surplus.filter(|_| !in_maintenance).map(Removal::Surplus)
    } else {
        assessment.dead.first().copied().map(Removal::Gone)
    }
}

/// Returns the nodes that must confirm their replicas before a good replica is removed: one node for each replica that
/// must remain. Returns `None` if the replica to remove is corrupt or on a dead node.
pub fn keepers(
    assessment: &Assessment,
    removal: Removal,
    cluster: &Cluster,
) -> Option<Vec<NodeId>> {
    let enough = match removal {
        Removal::Surplus(_) => assessment.wanted,
        Removal::Drained(node) => decommission::goal(assessment.wanted, &[node], cluster),
        Removal::Bad(_) | Removal::Gone(_) => return None,
    };
    let others = sure(assessment, cluster).filter(|node| *node != removal.node());
    Some(others.take(enough.max(1)).collect())
}

/// Returns the number of replicas that are known to exist and will stay: those on live nodes that have a confirmed
/// block report and are not draining.
pub fn sure_replicas(assessment: &Assessment, cluster: &Cluster) -> usize {
    sure(assessment, cluster).count()
}

fn sure(assessment: &Assessment, cluster: &Cluster) -> impl Iterator<Item = NodeId> {
    let is_sure = |node: &Node| node.confirmed && !node.mode.is_draining();
    assessment.live.iter().copied().filter(move |id| cluster.node(*id).is_some_and(is_sure))
}

/// Returns the best replica to remove: the one with the most replicas on its host, then in its rack, then with the
/// least free space.
fn best_to_remove(holders: &[NodeId], cluster: &Cluster) -> Option<NodeId> {
    let locations: Vec<_> = holders.iter().map(|id| cluster.location(*id)).collect();
    holders.iter().copied().max_by_key(|id| {
        let here = cluster.location(*id);
        let on_host = locations.iter().filter(|other| **other == here).count();
        let on_rack = locations.iter().filter(|other| other.rack == here.rack).count();
        let available = cluster.node(*id).map_or(0, |node| node.load.available);
        (on_host, on_rack, std::cmp::Reverse(available), *id)
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use doldam_proto::id::NodeUuid;

    use super::*;
    use crate::engine::cluster::{LivenessLimits, Load, Mode, NodeIdentity};

    /// Returns a cluster of live, confirmed nodes 1, 2, ..., each given as (rack, free space).
    fn cluster(nodes: &[(&str, u64)]) -> Cluster {
        let limits = LivenessLimits {
            suspect_after: Duration::from_secs(3),
            dead_after: Duration::from_secs(30),
        };
        let mut cluster = Cluster::new(limits, [], Duration::ZERO);
        for (id, (rack, available)) in (1..).map(NodeId).zip(nodes) {
            let uuid = NodeUuid([id.0 as u8; 16]);
            let rack = (*rack).to_owned();
            let identity = NodeIdentity::new(id, uuid, format!("h{id}:1"), rack);
            cluster.register(Duration::ZERO, identity, String::new());
            let session = cluster.open_stream(id).unwrap();
            let load = Load { available: *available, ..Load::default() };
            cluster.heartbeat(Duration::ZERO, id, session, load).unwrap();
            cluster.confirm(id);
        }
        cluster
    }

    fn held(wanted: usize, live: &[u32]) -> Assessment {
        let live = live.iter().copied().map(NodeId).collect();
        Assessment { wanted, goal: wanted, live, ..Assessment::default() }
    }

    #[test]
    fn an_excess_replica_is_removed_from_the_fullest_node_of_the_rack_with_most_replicas() {
        let cluster = cluster(&[("/a", 5), ("/a", 9), ("/b", 1), ("/a", 7)]);
        assert_eq!(
            removal(&held(3, &[1, 2, 3, 4]), &cluster, None),
            Some(Removal::Surplus(NodeId(1)))
        );
        assert_eq!(
            removal(&held(2, &[2, 3, 4]), &cluster, None),
            Some(Removal::Surplus(NodeId(4)))
        );
        assert_eq!(removal(&held(1, &[1, 3]), &cluster, None), Some(Removal::Surplus(NodeId(3))));
        assert_eq!(removal(&held(3, &[1, 2, 3]), &cluster, None), None);
    }

    #[test]
    fn removing_a_good_replica_requires_as_many_retained_replicas_as_the_replication_factor() {
        let mut cluster = cluster(&[("/a", 1), ("/a", 1), ("/a", 1), ("/a", 1)]);
        let block = held(2, &[1, 2, 3, 4]);
        let surplus = Removal::Surplus(NodeId(1));
        assert_eq!(keepers(&block, surplus, &cluster), Some(vec![NodeId(2), NodeId(3)]));
        assert_eq!(keepers(&held(0, &[1, 2]), surplus, &cluster), Some(vec![NodeId(2)]));
        for removal in [Removal::Bad(NodeId(1)), Removal::Gone(NodeId(1))] {
            assert_eq!(keepers(&block, removal, &cluster), None);
        }
        cluster.set_mode(NodeId(1), Mode::Draining { accept_fewer: false });
        cluster.set_mode(NodeId(2), Mode::Draining { accept_fewer: false });
        let drained = Removal::Drained(NodeId(1));
        assert_eq!(keepers(&block, drained, &cluster), Some(vec![NodeId(3), NodeId(4)]));
    }

    #[test]
    fn only_confirmed_replicas_count_as_kept() {
        let mut cluster = cluster(&[("/a", 1), ("/a", 1), ("/a", 1)]);
        let identity = cluster.node(NodeId(2)).unwrap().identity.clone();
        cluster.register(Duration::ZERO, identity, String::new());
        let session = cluster.open_stream(NodeId(2)).unwrap();
        cluster.heartbeat(Duration::ZERO, NodeId(2), session, Load::default()).unwrap();
        assert_eq!(removal(&held(2, &[1, 2, 3]), &cluster, None), None);
        assert!(removal(&held(1, &[1, 2, 3]), &cluster, None).is_some());
        cluster.confirm(NodeId(2));
        assert!(removal(&held(2, &[1, 2, 3]), &cluster, None).is_some());
    }

    #[test]
    fn a_bad_replica_is_removed_only_after_it_is_replaced() {
        let cluster = cluster(&[("/a", 1), ("/a", 1), ("/a", 1)]);
        let mut block = held(2, &[1]);
        block.bad.push(NodeId(3));
        assert_eq!(removal(&block, &cluster, None), None);
        block.live.push(NodeId(2));
        assert_eq!(removal(&block, &cluster, None), Some(Removal::Bad(NodeId(3))));
    }

    #[test]
    fn the_last_replica_is_never_removed_whatever_the_replication_factor() {
        let cluster = cluster(&[("/a", 1)]);
        assert_eq!(removal(&held(0, &[1]), &cluster, None), None);
        let mut bad = held(0, &[]);
        bad.bad.push(NodeId(1));
        assert_eq!(removal(&bad, &cluster, None), None);
    }

    #[test]
    fn a_replica_on_a_dead_node_is_removed_only_if_enough_live_replicas_exist() {
        let cluster = cluster(&[("/a", 1), ("/a", 1)]);
        let mut block = held(2, &[1, 2]);
        block.dead.push(NodeId(9));
        assert_eq!(removal(&block, &cluster, None), Some(Removal::Gone(NodeId(9))));
        (block.wanted, block.goal) = (3, 3);
        assert_eq!(removal(&block, &cluster, None), None);
    }

    #[test]
    fn removal_picks_a_drained_replica_first_then_the_preferred_one() {
        let mut cluster = cluster(&[("/a", 1), ("/a", 1), ("/b", 1), ("/b", 1)]);
        let block = held(2, &[1, 2, 3]);
        assert_eq!(removal(&block, &cluster, Some(NodeId(3))), Some(Removal::Surplus(NodeId(3))));
        assert_eq!(removal(&block, &cluster, Some(NodeId(4))), Some(Removal::Surplus(NodeId(2))));
        cluster.set_mode(NodeId(3), Mode::Draining { accept_fewer: false });
        let block = Assessment { draining: vec![NodeId(3)], ..block };
        assert_eq!(removal(&block, &cluster, None), Some(Removal::Drained(NodeId(3))));
        let block = Assessment { live: vec![NodeId(1), NodeId(3)], ..block };
        assert_eq!(removal(&block, &cluster, None), None, "copy first");
    }

    #[test]
    fn no_replica_is_trimmed_while_one_is_on_a_node_in_maintenance() {
        let cluster = cluster(&[("/a", 1), ("/a", 1), ("/a", 1)]);
        let block = held(2, &[1, 2, 3]);
        assert!(removal(&block, &cluster, None).is_some());
        let block = Assessment { leaving: vec![NodeId(1)], ..block };
        assert_eq!(removal(&block, &cluster, None), None);
        let block = Assessment { excused: vec![NodeId(9)], leaving: Vec::new(), ..block };
        assert_eq!(removal(&block, &cluster, None), None);
    }
}
