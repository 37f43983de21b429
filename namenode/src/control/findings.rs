//! What a leader has found about the datanodes and blocks, and the log does not record. Followers keep the latest
//! findings, so that a change of leader does not make a report better than the facts.

use std::collections::BTreeSet;

use doldam_proto::node::NodeState;
use doldam_proto::wire::{ClusterCondition, PeerStatus};

use super::shared_state::ClusterState;
use crate::engine::cluster::Node;

/// The maximum number of datanodes in each list.
const DATANODES_MAX: usize = 1000;

#[derive(Debug, Clone)]
pub(crate) struct Findings {
    /// The datanodes that are neither live nor about to register.
    pub(crate) lost: Vec<u32>,
    pub(crate) condition: ClusterCondition,
}

impl Findings {
    /// Returns the findings of this namenode, which is the leader.
    pub(crate) fn of(state: &ClusterState) -> Self {
        let (counts, stuck) = (state.repair().counts, state.recovery().stuck);
        let cluster = state.cluster();
        let returning: BTreeSet<_> =
            cluster.returning(state.now()).map(|(node, _)| node.identity.id).collect();
        let ids = |is_wanted: &dyn Fn(&Node) -> bool| {
            let nodes = cluster.nodes().filter(|node| is_wanted(node));
            nodes.map(|node| node.identity.id.0).take(DATANODES_MAX).collect()
        };
        Self {
            lost: ids(&|node| !node.standing().is_live() && !returning.contains(&node.identity.id)),
            condition: ClusterCondition {
                dead_datanodes: ids(&|node| node.state() == NodeState::Dead),
                missing_blocks: counts.missing,
                under_replicated_blocks: counts.under_replicated,
                stuck_files: stuck as u64,
                degraded_stripes: counts.degraded_stripes,
                misplaced_stripes: counts.misplaced_stripes,
            },
        }
    }

    /// Returns the findings in the leader's `status`, if it has any.
    pub(crate) fn sent_in(status: &PeerStatus) -> Option<Self> {
        Some(Self { lost: status.dead_datanodes.clone(), condition: status.cluster.clone()? })
    }
}
