//! Decides which datanodes can take a block, and gives the reasons shown to the user when none can.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use doldam_proto::error::Obstacle;
use doldam_proto::error::PlacementRejection;
use doldam_proto::id::NodeId;

use super::{Candidate, PlacementRequest};
use crate::engine::cluster::capacity::ReservedSpace;
use crate::engine::cluster::node::is_in_service;
use crate::engine::cluster::{Cluster, Liveness, Mode, Node};

/// The reason why a datanode cannot take a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalReason {
    /// The node has not registered since the namenode started.
    Awaited,
    /// The node has registered, but has not sent a heartbeat yet.
    Joining,
    /// The node is disconnected or unresponsive.
    Suspect,
    /// The node has been declared dead.
    Dead,
    /// The node is being decommissioned.
    Draining,
    /// The node is in maintenance, and may go offline at any time.
    Maintenance,
    /// The writer excluded the node.
    Excluded,
    /// The node already has the block.
    Holder,
    /// A data directory of the node has failed, and the others, if any, cannot take the block.
    DiskFailed {
        /// Whether it has other data directories in service, which are full.
        has_others: bool,
    },
    /// All data directories of the node are being drained, or have been.
    NoDisk,
    /// The node has too little free space.
    Full {
        /// The node's free space, less its reservations.
        free_bytes: u64,
        /// The space that the block needs.
        needed_bytes: u64,
        /// The space that is reserved for open files.
        reserved_bytes: u64,
    },
}

impl std::fmt::Display for RefusalReason {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Awaited => formatter.write_str("no contact since the namenode started"),
            Self::Joining => formatter.write_str("registered, no heartbeat yet"),
            Self::Suspect => formatter.write_str("suspect: disconnected or unresponsive"),
            Self::Dead => formatter.write_str("dead: no heartbeat"),
            Self::Draining => formatter.write_str("draining"),
            Self::Maintenance => formatter.write_str("in maintenance"),
            Self::Excluded => formatter.write_str("excluded by the writer"),
            Self::Holder => formatter.write_str("already has the block"),
            Self::DiskFailed { has_others: false } => {
                formatter.write_str("disk failure: no data directory works")
            }
            Self::DiskFailed { has_others: true } => {
                formatter.write_str("disk failure: the remaining data directories lack the space")
            }
            Self::NoDisk => formatter.write_str("no data directory is in service"),
            Self::Full { free_bytes, needed_bytes, reserved_bytes } => {
                write!(formatter, "full: {free_bytes} bytes free, {needed_bytes} needed")?;
                if *reserved_bytes > 0 {
                    write!(formatter, ", {reserved_bytes} reserved for open files")?;
                }
                Ok(())
            }
        }
    }
}

impl RefusalReason {
    fn obstacle(self) -> Option<Obstacle> {
        match self {
            Self::Full { .. } => Some(Obstacle::Full),
            Self::DiskFailed { .. } => Some(Obstacle::DiskFailed),
            Self::Suspect | Self::Dead => Some(Obstacle::Offline),
            Self::Excluded => Some(Obstacle::Excluded),
            Self::Awaited
            | Self::Joining
            | Self::Draining
            | Self::Maintenance
            | Self::Holder
            | Self::NoDisk => None,
        }
    }

    /// Returns the reason without the details after its colon, for summarizing many nodes.
    fn summary(self) -> String {
        let text = self.to_string();
        text.split(':').next().unwrap_or_default().to_owned()
    }
}

/// Returns the node's unreserved free space if it can take the block, or else the first reason why it cannot.
pub(crate) fn judge(
    node: &Node,
    reserved: &dyn ReservedSpace,
    request: &PlacementRequest<'_>,
) -> Result<u64, RefusalReason> {
    let id = node.identity.id;
    match node.standing() {
        Liveness::Live => {}
        Liveness::Awaited => return Err(RefusalReason::Awaited),
        Liveness::Joining => return Err(RefusalReason::Joining),
        Liveness::Suspect => return Err(RefusalReason::Suspect),
        Liveness::Dead => return Err(RefusalReason::Dead),
    }
    match node.mode {
        Mode::InService => {}
        Mode::Draining { .. } => return Err(RefusalReason::Draining),
        Mode::Maintenance { .. } => return Err(RefusalReason::Maintenance),
    }
    if request.holders.contains(&id) {
        return Err(RefusalReason::Holder);
    }
    if request.excluded.contains(&id) {
        return Err(RefusalReason::Excluded);
    }
    let reserved_bytes = reserved.on(id, node.load.available);
    let free_bytes = node.load.available.saturating_sub(reserved_bytes);
    if free_bytes < request.bytes {
        let volumes = &node.load.volumes;
        let has_others = volumes.iter().any(is_in_service);
        return Err(if !node.load.failed_volumes.is_empty() {
            RefusalReason::DiskFailed { has_others }
        } else if !has_others && !volumes.is_empty() {
            RefusalReason::NoDisk
        } else {
            RefusalReason::Full { free_bytes, needed_bytes: request.bytes, reserved_bytes }
        });
    }
    Ok(free_bytes)
}

/// Returns those of `nodes` that can take the block.
pub(crate) fn candidates<'a>(
    nodes: impl Iterator<Item = &'a Node>,
    reserved: &dyn ReservedSpace,
    request: &PlacementRequest<'_>,
) -> Vec<Candidate<'a>> {
    let candidate = |node: &'a Node| {
        let free_bytes = judge(node, reserved, request).ok()?;
        Some(Candidate {
            node: node.identity.id,
            location: node.identity.location(),
            free_bytes,
            active_streams: node.load.active_streams,
        })
    };
    nodes.filter_map(candidate).collect()
}

/// Returns each ineligible node with its reason, except those that were `chosen`. If there are more than
/// `REFUSALS_MAX`, the last entry counts the remaining nodes by reason.
pub(crate) fn refusals(
    cluster: &Cluster,
    reserved: &dyn ReservedSpace,
    request: &PlacementRequest<'_>,
    chosen: &[NodeId],
) -> Vec<PlacementRejection> {
    let others = cluster.nodes().filter(|node| !chosen.contains(&node.identity.id));
    let judged = others.map(|node| (node, judge(node, reserved, request)));
    let refused: Vec<(&Node, RefusalReason)> =
        judged.filter_map(|(node, judgement)| Some((node, judgement.err()?))).collect();
    let all = refused.len();
    let shown = if all > REFUSALS_MAX { REFUSALS_MAX - 1 } else { all };
    let refusal = |(node, reason): &(&Node, RefusalReason)| PlacementRejection {
        node: node.identity.label().to_owned(),
        reason: reason.to_string(),
        obstacles: reason.obstacle().into_iter().collect(),
    };
    let mut refusals: Vec<PlacementRejection> = refused.iter().take(shown).map(refusal).collect();
    if shown < all {
        let mut rest = BTreeMap::<String, usize>::new();
        for (_, reason) in &refused[shown..] {
            *rest.entry(reason.summary()).or_default() += 1;
        }
        let mut rest: Vec<(String, usize)> = rest.into_iter().collect();
        rest.sort_by_key(|(_, count)| Reverse(*count)); // Most frequent first, in case the text is truncated.
        let reasons: Vec<String> =
            rest.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
        let (node, reason) = (format!("{} more", all - shown), reasons.join(", "));
        let obstacles =
            refused[shown..].iter().filter_map(|(_, reason)| reason.obstacle()).collect();
        refusals.push(PlacementRejection { node, reason, obstacles });
    }
    refusals
}

/// The maximum number of entries in a placement error that reach the client.
const REFUSALS_MAX: usize = 16;
