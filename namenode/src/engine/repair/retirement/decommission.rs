//! Decommissioning: a draining node's replicas serve as sources, but do not count towards the replication factor.
//!
//! Each is removed once enough others exist, so the node's remaining replicas measure the remaining work.

use doldam_proto::id::NodeId;

use crate::engine::cluster::{Cluster, Mode};
use crate::engine::repair::assess::Assessment;

/// Returns how many replicas a block needs on nodes that are not draining.
///
/// This is the replication factor, `wanted`. If one of the block's nodes is drained with `accept_fewer`, it is capped
/// at the number of nodes in service.
pub fn goal(wanted: usize, draining: &[NodeId], cluster: &Cluster) -> usize {
    let accepts_fewer =
        |node: &NodeId| matches!(cluster.mode(*node), Mode::Draining { accept_fewer: true });
    if draining.iter().any(accepts_fewer) {
        wanted.min(cluster.nodes_in_service().max(1))
    } else {
        wanted
    }
}

/// Returns the next draining node whose replica may be removed. `sure` is the number of replicas that block reports
/// have confirmed on live nodes that are not draining. A node's `accept_fewer` applies only to its own replica.
pub fn replica_to_leave(assessment: &Assessment, sure: usize, cluster: &Cluster) -> Option<NodeId> {
    let may_leave = |node: &&NodeId| sure >= goal(assessment.wanted, &[**node], cluster).max(1);
    assessment.draining.iter().find(may_leave).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::repair::assess::testing::{assess, cluster};

    const DRAINING: Mode = Mode::Draining { accept_fewer: false };

    #[test]
    fn replicas_on_a_draining_node_do_not_count_but_serve_as_sources() {
        let mut cluster = cluster(&["/a", "/a", "/a", "/a"]);
        cluster.set_mode(NodeId(1), DRAINING);
        let assessment = assess(&cluster, 3, &[1, 2, 3]);
        assert_eq!((assessment.copies_needed(), assessment.live.len()), (1, 3));
        assert_eq!(assess(&cluster, 3, &[2, 3, 4]).copies_needed(), 0);
        assert_eq!(assess(&cluster, 1, &[1]).copies_needed(), 1);
        cluster.set_mode(NodeId(2), DRAINING);
        assert_eq!(assess(&cluster, 3, &[1, 2, 3]).copies_needed(), 2);
    }

    #[test]
    fn a_draining_replica_is_removed_only_when_enough_others_are_confirmed() {
        let mut cluster = cluster(&["/a", "/a", "/a", "/a"]);
        cluster.set_mode(NodeId(1), DRAINING);
        let assessment = assess(&cluster, 3, &[1, 2, 3, 4]);
        assert_eq!(replica_to_leave(&assessment, 2, &cluster), None);
        assert_eq!(replica_to_leave(&assessment, 3, &cluster), Some(NodeId(1)));
        assert_eq!(replica_to_leave(&assess(&cluster, 3, &[2, 3, 4]), 3, &cluster), None);
        let none_wanted = assess(&cluster, 0, &[1]);
        assert_eq!(replica_to_leave(&none_wanted, 0, &cluster), None, "the last one stays");
    }

    #[test]
    fn decommissioning_accepts_fewer_replicas_only_with_accept_fewer() {
        let mut cluster = cluster(&["/a", "/a", "/a"]);
        cluster.set_mode(NodeId(1), DRAINING);
        assert_eq!(assess(&cluster, 3, &[1, 2, 3]).copies_needed(), 1);
        cluster.set_mode(NodeId(1), Mode::Draining { accept_fewer: true });
        let assessment = assess(&cluster, 3, &[1, 2, 3]);
        assert_eq!((assessment.goal, assessment.copies_needed()), (2, 0));
        assert_eq!(replica_to_leave(&assessment, 2, &cluster), Some(NodeId(1)));
        assert_eq!(assess(&cluster, 3, &[2, 3]).goal, 3, "that is only for blocks of that node");
        cluster.set_mode(NodeId(2), DRAINING);
        let assessment = assess(&cluster, 3, &[2, 1, 3]);
        assert_eq!(replica_to_leave(&assessment, 1, &cluster), Some(NodeId(1)), "not node 2");
    }
}
