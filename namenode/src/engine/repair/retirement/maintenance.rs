//! Maintenance: a node may be offline for a limited time. Its replicas still count and are not re-replicated, as long
//! as each of its blocks has enough live replicas on nodes that are not in maintenance. A stripe needs a margin
//! of one without them, and decommissioning leaves no member only on such a node.

use crate::engine::repair::assess::Assessment;

/// Returns how many copies a block needs only because some of its nodes are in maintenance.
pub fn copies_needed(assessment: &Assessment) -> usize {
    if (assessment.leaving.is_empty() && assessment.excused.is_empty())
        || (assessment.draining.is_empty()
            && assessment.under_parity().is_some_and(|stripe| stripe.survives_maintenance))
    {
        return 0;
    }
    assessment
        .maintenance_live_min
        .min(assessment.wanted.max(1))
        .saturating_sub(staying(assessment))
}

/// Returns the number of live replicas on nodes that are neither in maintenance nor draining.
fn staying(assessment: &Assessment) -> usize {
    let goes = |node| assessment.leaving.contains(node) || assessment.draining.contains(node);
    assessment.live.iter().filter(|node| !goes(node)).count()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use doldam_proto::id::NodeId;

    use crate::engine::cluster::{Cluster, Mode};
    use crate::engine::repair::assess::testing::{assess, cluster, lose};

    const MAINTENANCE: Mode = Mode::Maintenance { until: Duration::MAX, until_ms: 1 };

    fn first_in_maintenance() -> Cluster {
        let mut cluster = cluster(&["/a", "/a", "/a", "/a"]);
        cluster.set_mode(NodeId(1), MAINTENANCE);
        cluster
    }

    #[test]
    fn maintenance_needs_no_copy_if_another_live_replica_exists() {
        let mut cluster = first_in_maintenance();
        assert_eq!(assess(&cluster, 2, &[1, 2]).copies_needed(), 0);
        assert_eq!(assess(&cluster, 1, &[1]).copies_needed(), 1, "before it goes");
        lose(&mut cluster, 1, Duration::from_hours(1));
        let assessment = assess(&cluster, 2, &[1, 2]);
        assert_eq!(assessment.excused, [NodeId(1)]);
        assert_eq!(assessment.copies_needed(), 0, "dead, and nothing is copied");
        cluster.set_mode(NodeId(2), MAINTENANCE);
        assert_eq!(assess(&cluster, 2, &[1, 2]).copies_needed(), 1, "both may be away");
        assert_eq!(assess(&cluster, 3, &[1, 3]).copies_needed(), 1, "one was missing before");
    }

    #[test]
    fn the_minimum_of_live_replicas_in_maintenance_is_capped_at_the_replication_factor() {
        let cluster = first_in_maintenance().with_maintenance_live_min(2);
        assert_eq!(assess(&cluster, 3, &[1, 2, 3]).copies_needed(), 0);
        assert_eq!(assess(&cluster, 2, &[1, 2]).copies_needed(), 1);
        assert_eq!(assess(&cluster, 1, &[1]).copies_needed(), 1);
        let none = first_in_maintenance().with_maintenance_live_min(0);
        assert_eq!(assess(&none, 1, &[1]).copies_needed(), 0);
    }

    #[test]
    fn an_offline_node_counts_as_dead_once_its_maintenance_ends() {
        let mut cluster = first_in_maintenance();
        lose(&mut cluster, 1, Duration::from_hours(1));
        cluster.set_mode(NodeId(1), Mode::InService);
        let assessment = assess(&cluster, 2, &[1, 2]);
        assert_eq!((assessment.dead.as_slice(), assessment.copies_needed()), (&[NodeId(1)][..], 1));
    }
}
