//! The repair planner's work on stripes.
//!
//! - [`assess`] judges a member by the state of its whole stripe.
//! - [`homes`] judges where its members are.
//! - [`repair`] chooses where a member goes, and rebuilds one that has no live replica.
//! - [`scan`] walks the directories with a policy, and [`examine`] finds the blocks to convert in either direction.
//! - [`convert`] takes each stripe through its states.
//! - [`dissolve`] converts stripes back, a few at a time and only while there is space.
//! - [`inherited`] judges the stripes that an earlier leader left unsealed.
//!
//! Guarantees:
//!
//! - A stripe is sealed only after a datanode other than its encoder has read every member from its home, synced and
//!   verified it, and decoded data from all of the parity.
//! - No excess replica of a member is removed while another member has no confirmed replica, or if the stripe would
//!   become more crowded.
//! - Parity is deleted only after the data blocks are replicated again.

pub mod assess;
pub(super) mod convert;
pub(crate) mod dissolve;
mod examine;
pub mod homes;
pub(crate) mod inherited;
mod repair;
pub(super) mod scan;

use doldam_proto::id::NodeId;
use doldam_proto::wire;

use crate::engine::cluster::Cluster;
use crate::engine::namespace::view::{Member, Stripe};

/// The number of stripes that any cluster may convert at a time.
pub(crate) const CONVERSIONS_MIN: usize = 16;
/// A large cluster converts one stripe at a time for this many datanodes.
const NODES_PER_CONVERSION: usize = 4;

/// Returns the most stripes that are encoded at a time, and the most that are dissolved at a time.
pub(crate) fn conversions_max(cluster: &Cluster) -> usize {
    (cluster.size() / NODES_PER_CONVERSION)
        .min(cluster.automation().conversions_max)
        .max(CONVERSIONS_MIN)
}

/// Describes a member with its replicas on `nodes`.
pub(crate) fn located_member(
    cluster: &Cluster,
    member: &Member,
    nodes: impl IntoIterator<Item = NodeId>,
) -> wire::LocatedBlock {
    let replicas = nodes.into_iter().filter_map(|node| cluster.address(node));
    wire::LocatedBlock {
        block_id: member.id.0,
        generation: member.generation.0,
        index: member.index,
        offset: member.offset,
        length: member.length,
        chaining_value: member.chaining_value.to_bytes(),
        replicas: replicas.map(Into::into).collect(),
        ..wire::LocatedBlock::default()
    }
}

/// Describes a stripe for a datanode that derives from it. The `sources`, each a position and a datanode, are read
/// first. Unless `is_exclusive`, the other replicas on datanodes that are not dead follow.
pub(crate) fn located_stripe(
    cluster: &Cluster,
    stripe: &Stripe,
    sources: &[(usize, NodeId)],
    is_exclusive: bool,
) -> wire::LocatedStripe {
    let located = |(position, member): (usize, &Member)| {
        let is_chosen = |node: &NodeId| sources.contains(&(position, *node));
        let mut nodes = member.good.clone();
        nodes.retain(|it| is_chosen(it) || (!is_exclusive && cluster.standing(*it).is_present()));
        nodes.sort_by_key(|node| (!is_chosen(node), !cluster.standing(*node).is_live()));
        located_member(cluster, member, nodes)
    };
    let mut members: Vec<_> = stripe.blocks().enumerate().map(located).collect();
    wire::LocatedStripe {
        data_blocks: stripe.data_blocks() as u32,
        split_blocks: members.split_off(stripe.members.len()),
        members,
        layout: stripe.layout.to_wire(),
        scheme: stripe.scheme.to_wire(),
        preferred: sources.iter().map(|(position, _)| *position as u32).collect(),
    }
}

/// Returns a live replica of each member that has one, except the member at `skipped`.
pub(crate) fn live_sources(
    cluster: &Cluster,
    stripe: &Stripe,
    skipped: usize,
) -> Vec<(usize, NodeId)> {
    let source = |(position, member): (usize, &Member)| {
        let node = member.good.iter().find(|node| cluster.standing(**node).is_live())?;
        (position != skipped).then_some((position, *node))
    };
    stripe.members.iter().enumerate().filter_map(source).collect()
}
