//! Keeps free space for clients while stripes are made.
//!
//! Until a stripe is sealed, its new members exist beside the replicas. On each datanode, the stripes in progress may
//! take half of the free space beyond what clients need. So a nearly full cluster converts fewer stripes at a time.

use doldam_proto::erasure::{Layout, Scheme};
use doldam_runtime::planted::{Safeguard, is_off};

use crate::engine::cluster::capacity::{Reserved, ReservedSpace};
use crate::engine::cluster::{Cluster, Node};

/// What reports say while free space is the obstacle.
pub(crate) const NO_ROOM: &str =
    "new stripes would leave too little space for clients; free or add space";
/// At least this many datanodes keep free space, so that a write finds a pipeline.
const NODES_MIN: usize = 3;

/// The free space that a stripe needs until it is sealed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Room {
    /// The number of datanodes that get a new member.
    nodes: usize,
    /// The most that one of them stores. The encoder has all new members at first.
    pub(super) bytes: u64,
}

impl Room {
    /// Returns what a new stripe needs.
    pub(crate) fn to_encode(scheme: Scheme, layout: &Layout) -> Self {
        let parity = scheme.parity_blocks() as u64 * layout.parity_length();
        if layout.is_split {
            Self { nodes: scheme.width(), bytes: layout.length + parity }
        } else {
            Self { nodes: scheme.parity_blocks(), bytes: parity }
        }
    }

    /// Returns the most that `length` bytes need to become replicas, and then a stripe of the scheme `new`.
    pub(crate) fn to_recode(new: Scheme, length: u64) -> Self {
        Self { nodes: new.width(), bytes: 3 * length }
    }

    /// Returns what is needed besides `count` other stripes, which need up to `bytes` each.
    pub(super) fn besides(self, count: usize, bytes: u64) -> Self {
        Self { bytes: self.bytes + count as u64 * bytes, ..self }
    }

    /// Returns whether enough datanodes have the space.
    pub(crate) fn is_free(self, cluster: &Cluster, reserved: &Reserved) -> bool {
        let mut roomy = cluster.takers().filter(|node| self.is_free_on(node, cluster, reserved));
        roomy.nth(self.nodes.max(NODES_MIN) - 1).is_some()
    }

    pub(super) fn is_free_on(self, node: &Node, cluster: &Cluster, reserved: &Reserved) -> bool {
        let available = node.load.available;
        let kept = reserved.on(node.identity.id, available) + cluster.automation().client_bytes;
        available.saturating_sub(kept) / 2 >= self.bytes || is_off(Safeguard::RoomForClients)
    }
}
