//! Assesses a block as a member of its stripe.
//!
//! Taken alone, every member would be a last replica. The measure of risk is instead the stripe's *margin*: the number
//! of further datanode failures that it survives. A margin of 2 is as safe as three replicas.

use std::collections::BTreeMap;

use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::wire::StripeState;

use super::homes::{Placement, homes_to_seal, may_be_home, misplacement};
use crate::engine::cluster::{Cluster, Mode};
use crate::engine::namespace::view::{Member, Stripe};
use crate::engine::placement::stripe::{Rule, Spread};

/// The state of a block's stripe, and the block's place in it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent findings")]
pub struct StripeAssessment {
    /// Whether the parity was checked, so that lost members can be rebuilt.
    pub is_protected: bool,
    /// Whether no file lacks bytes if the block is lost. A piece counts as data until its split blocks want replicas.
    pub is_hidden: bool,
    /// The stripe's number of parity blocks, which is its margin while it is healthy.
    pub parity_blocks: usize,
    /// The margin of the live replicas; `None` if the block cannot be rebuilt from them.
    pub margin: Option<usize>,
    /// Whether the block is not rebuilt: it wants no replica, or is hidden in an adopted stripe.
    pub is_spare: bool,
    /// Whether a lost member cannot wait for its datanode: the margin is 0, even with the datanodes that have only not
    /// registered yet.
    pub is_urgent: bool,
    /// Whether a margin remains if all datanodes in maintenance go offline.
    pub survives_maintenance: bool,
    /// Whether every member has a live replica that a block report has confirmed.
    pub is_whole: bool,
    /// Whether the block is the first member without a live replica. It stands for its stripe in counts.
    pub is_first_lost: bool,
    /// Whether the block stands for a sealed stripe that cannot be decoded even if all suspect datanodes return. The
    /// remaining blocks of such a stripe must be replicated.
    pub needs_rescue: bool,
    /// Whether the block stands for a stripe that is [misplaced](misplacement). The last member does that.
    pub counts_misplaced: bool,
    /// Whether the block is to be copied to a better home.
    pub needs_home: bool,
    /// Whether a better home exists, although another member may move first.
    pub is_crowded: bool,
    /// The replicas of the block that can be removed without making the stripe more crowded.
    pub dispensable: Vec<NodeId>,
}

/// Returns the replicas of each member on the datanodes that are `counted`.
pub(super) fn replicas(stripe: &Stripe, counted: impl Fn(NodeId) -> bool) -> Vec<Vec<NodeId>> {
    let of = |member: &Member| member.good.iter().copied().filter(|node| counted(*node)).collect();
    stripe.members.iter().map(of).collect()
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
    /// Assesses `block`, which is a member or a split block of `stripe`.
    ///
    /// # Panics
    /// If it is neither.
    pub fn of(block: BlockId, stripe: &Stripe, cluster: &Cluster) -> Self {
        let Some((position, own)) = stripe.blocks().enumerate().find(|(_, it)| it.id == block)
        else {
            unreachable!("block {block} is not in its stripe {stripe:?}");
        };
        let is_live = |node| cluster.standing(node).is_live();
        let is_online = |member: &Member| member.good.iter().copied().any(is_live);
        let is_first_lost = stripe.members.iter().position(|it| !is_online(it)) == Some(position);
        let live_margin = margin(cluster, stripe, is_live);
        let has_pieces =
            stripe.pieces_of(block).is_some_and(|it| stripe.members[it].iter().all(is_online));
        let has_margin =
            |counted: &dyn Fn(NodeId) -> bool| margin(cluster, stripe, counted) > Some(0);
        let is_maintained = |node: &NodeId| cluster.mode(*node).is_maintenance();
        let may_return = |node| cluster.standing(node).is_present() || is_maintained(&node);
        let is_sealed = stripe.state == StripeState::Sealed;
        let is_piece = stripe.layout.is_split && position < stripe.data_blocks();
        let mut assessment = Self {
            is_protected: stripe.is_protected(),
            is_hidden: own.is_hidden && !(is_piece && is_sealed),
            parity_blocks: stripe.scheme.parity_blocks(),
            margin: live_margin.or(has_pieces.then_some(0)),
            is_spare: own.wanted == 0 || (stripe.is_adopted && own.is_hidden),
            is_urgent: live_margin == Some(0) && !has_margin(&|it| !cluster.standing(it).is_lost()),
            survives_maintenance: !own.good.iter().any(is_maintained)
                || has_margin(&|node| is_live(node) && !is_maintained(&node)),
            is_whole: is_whole(cluster, stripe),
            is_first_lost,
            needs_rescue: is_sealed
                && is_first_lost
                && live_margin.is_none()
                // After a restore, the datanodes may have the split blocks themselves.
                && ((stripe.layout.is_split && margin(cluster, stripe, |_| true).is_none())
                    || stripe.members[..stripe.data_blocks()].iter().any(is_online))
                && margin(cluster, stripe, may_return).is_none(),
            counts_misplaced: position + 1 == stripe.members.len()
                && misplacement(cluster, stripe).is_some(),
            ..Self::default()
        };
        if position < stripe.members.len() {
            assessment.place(position, stripe, cluster);
        } else {
            assessment.dispensable.clone_from(&own.good);
        }
        assessment
    }

    /// Judges the place of the member at `position`.
    fn place(&mut self, position: usize, stripe: &Stripe, cluster: &Cluster) {
        let own = &stripe.members[position];
        match stripe.state {
            StripeState::Encoded if !stripe.must_dissolve => {
                let homes = homes_to_seal(
                    cluster,
                    stripe,
                    &replicas(stripe, |it| may_be_home(cluster, it)),
                );
                self.needs_home = homes.nodes[position].is_none()
                    && cluster.takers().any(|node| homes.admit(node.identity.id));
            }
            StripeState::Sealed => {
                let placement = Placement::of(cluster, stripe);
                // Forced decommissioning does not wait for a better home.
                let is_forced =
                    |it: &NodeId| cluster.mode(*it) == Mode::Draining { accept_fewer: true };
                self.is_crowded =
                    !own.good.iter().any(is_forced) && placement.can_improve(position);
                self.needs_home = self.is_crowded && placement.mover() == Some(position);
                self.dispensable = placement.dispensable(position);
            }
            StripeState::Dissolving if own.wanted == 1 && own.good.len() > 1 => {
                self.dispensable = Placement::of(cluster, stripe).dispensable(position);
            }
            StripeState::Encoding | StripeState::Encoded | StripeState::Dissolving => {}
        }
    }
}
