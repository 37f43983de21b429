//! Assesses a block as a member of its stripe.
//!
//! Taken alone, every member would be a last replica. The measure of risk is instead the stripe's *margin*: the number
//! of further datanode failures that it survives. A margin of 2 is as safe as three replicas.

use std::collections::BTreeMap;

use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::wire::StripeState;

use crate::engine::cluster::Cluster;
use crate::engine::namespace::view::{Member, Stripe};
use crate::engine::placement::stripe::{Homes, Rule, Spread, in_service, stays};

/// The state of a block's stripe, and the block's place in it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent findings")]
pub struct StripeAssessment {
    /// Whether the parity was checked, so that lost members can be rebuilt.
    pub is_protected: bool,
    /// Whether the block is in no file.
    pub is_hidden: bool,
    /// The stripe's number of parity blocks, which is its margin while it is healthy.
    pub parity_blocks: usize,
    /// The margin of the live replicas; `None` if too few members have one.
    pub margin: Option<usize>,
    /// Whether a lost member cannot wait for its datanode: the margin is 0, even with the datanodes that have only not
    /// registered yet.
    pub is_urgent: bool,
    /// Whether a margin remains if all datanodes in maintenance go offline.
    pub survives_maintenance: bool,
    /// Whether every member has a live replica that a block report has confirmed.
    pub is_whole: bool,
    /// Whether the block is the first member without a live replica. It stands for its stripe in counts.
    pub is_first_lost: bool,
    /// Whether the block has no home, although a datanode in service could give it one.
    pub needs_home: bool,
    /// The replicas of the block that can be removed without any member losing its home.
    pub dispensable: Vec<NodeId>,
}

/// Returns the replicas of each member on the datanodes that are `counted`.
pub(super) fn replicas(stripe: &Stripe, counted: impl Fn(NodeId) -> bool) -> Vec<Vec<NodeId>> {
    let of = |member: &Member| member.good.iter().copied().filter(|node| counted(*node)).collect();
    stripe.members.iter().map(of).collect()
}

/// Returns the strictest rule that the cluster allows, and the homes under it.
pub(super) fn homes<'a>(
    cluster: &'a Cluster,
    stripe: &Stripe,
    replicas: &[Vec<NodeId>],
) -> (Rule<'a>, Homes<'a>) {
    // Trying the strictest rule first avoids a pass over all datanodes for a stripe that is well placed.
    let strictest = Rule::new(cluster, stripe.scheme, Spread::Racks);
    let homes = strictest.arrange(replicas);
    if homes.count() == replicas.len() {
        return (strictest, homes);
    }
    let rule = Rule::best(cluster, stripe.scheme, replicas.len());
    (rule, rule.arrange(replicas))
}

/// Returns the margin that the replicas on the `counted` datanodes give. Several replicas of one member count once.
pub fn margin(
    cluster: &Cluster,
    stripe: &Stripe,
    counted: impl Fn(NodeId) -> bool,
) -> Option<usize> {
    let replicas = replicas(stripe, counted);
    let homes = Rule::new(cluster, stripe.scheme, Spread::Nodes).arrange(&replicas);
    let mut held: BTreeMap<NodeId, usize> = BTreeMap::new();
    for (home, replicas) in homes.nodes.iter().zip(&replicas) {
        if let Some(node) = home.or(replicas.first().copied()) {
            *held.entry(node).or_default() += 1;
        }
    }
    let mut spare = held.values().sum::<usize>().checked_sub(stripe.data_blocks())?;
    let mut losses: Vec<usize> = held.into_values().collect();
    losses.sort_unstable();
    let survives =
        |loss: &&usize| spare.checked_sub(**loss).inspect(|left| spare = *left).is_some();
    Some(losses.iter().rev().take_while(survives).count())
}

/// Whether every member has a live replica that a block report has confirmed.
pub fn is_whole(cluster: &Cluster, stripe: &Stripe) -> bool {
    let is_sure = |id: &NodeId| {
        cluster.node(*id).is_some_and(|node| node.confirmed && node.standing().is_live())
    };
    stripe.members.iter().all(|member| member.good.iter().any(is_sure))
}

impl StripeAssessment {
    /// Assesses the member `block` of `stripe`.
    ///
    /// # Panics
    /// If the block is not a member.
    pub fn of(block: BlockId, stripe: &Stripe, cluster: &Cluster) -> Self {
        let Some(position) = stripe.position(block) else {
            unreachable!("block {block} is not a member of its stripe {stripe:?}");
        };
        let is_live = |node| cluster.standing(node).is_live();
        let first_lost = stripe.members.iter().position(|it| !it.good.iter().copied().any(is_live));
        let live_margin = margin(cluster, stripe, is_live);
        let has_margin =
            |counted: &dyn Fn(NodeId) -> bool| margin(cluster, stripe, counted) > Some(0);
        let is_maintained = |node: &NodeId| cluster.mode(*node).is_maintenance();

        let mut staying = replicas(stripe, |node| stays(cluster, node));
        let (rule, homes) = homes(cluster, stripe, &staying);
        let is_placed = !stripe.must_dissolve
            && matches!(stripe.state, StripeState::Encoded | StripeState::Sealed);
        let needs_home = is_placed
            && homes.nodes[position].is_none()
            && !staying[position].is_empty()
            && in_service(cluster).any(|node| homes.admit(node.identity.id));
        let own = staying[position].clone();
        let is_dispensable = |node: &NodeId| {
            staying[position] = own.iter().copied().filter(|other| other != node).collect();
            own.len() > 1 && rule.arrange(&staying).count() == homes.count()
        };
        Self {
            is_protected: stripe.is_protected(),
            is_hidden: stripe.members[position].is_hidden,
            parity_blocks: stripe.scheme.parity_blocks(),
            margin: live_margin,
            is_urgent: live_margin == Some(0) && !has_margin(&|it| !cluster.standing(it).is_lost()),
            survives_maintenance: !stripe.members[position].good.iter().any(is_maintained)
                || has_margin(&|node| is_live(node) && !is_maintained(&node)),
            is_whole: is_whole(cluster, stripe),
            is_first_lost: first_lost == Some(position),
            needs_home,
            dispensable: own.iter().copied().filter(is_dispensable).collect(),
        }
    }
}
