//! Degraded reads: chooses the *rebuilders* of a stripe's member, and tells them where the other members are.
//!
//! No client decodes. A rebuilder is listed as one more location of the block, and derives the requested range when a
//! reader turns to it. So every release of every client reads erasure-coded files, also while datanodes are down.
//!
//! A split block has only rebuilders, which relay its pieces. A client that knows pieces reads them itself.

use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::node::{NodeAddress, NodeState};
use doldam_proto::security::block_token::Operation;
use doldam_proto::{FsError, wire};

use super::locate::Locator;
use super::locate::add_external_addresses;
use crate::engine::cluster::Cluster;
use crate::engine::namespace::view::{self, Block, Member, Stripe};
use crate::engine::repair::erasure::{live_sources, located_member, located_stripe};

/// The most locations of a converted block: its own replica, if it has one, and its rebuilders.
pub(in crate::rpc) const CODED_LOCATIONS_MAX: usize = 3;

/// Returns the live datanodes with other members of a stripe, from the member at `first` on.
fn candidates(cluster: &Cluster, stripe: &Stripe, first: usize, holders: &[NodeId]) -> Vec<NodeId> {
    let members = stripe.members.iter().cycle().skip(first).take(stripe.members.len());
    let mut chosen = Vec::new();
    for node in members.flat_map(|member| &member.good).filter_map(|id| cluster.node(*id)) {
        let id = node.identity.id;
        let is_fit = node.standing().is_live() && !holders.contains(&id);
        if is_fit && !chosen.contains(&id) {
            chosen.push(id);
        }
    }
    chosen
}

/// Returns the rebuilders of the block at `position` of a stripe. There are none unless it can be rebuilt.
///
/// The choice is the same for every reader, so a datanode that merely had a replica before the conversion sends a
/// reader with outdated locations on, instead of rebuilding a healthy block.
fn rebuilders(cluster: &Cluster, stripe: &Stripe, position: usize) -> Vec<NodeId> {
    let Some(block) = stripe.blocks().nth(position).filter(|_| stripe.is_protected()) else {
        return Vec::new();
    };
    let is_present =
        |member: &Member| member.good.iter().any(|node| cluster.standing(*node).is_present());
    let present =
        stripe.members.iter().filter(|member| member.id != block.id && is_present(member)).count();
    let pieces = stripe.pieces_of(block.id);
    if present < stripe.data_blocks()
        && !pieces.clone().is_some_and(|range| stripe.members[range].iter().all(is_present))
    {
        return Vec::new();
    }
    let first = pieces.as_ref().map_or(position + 1, |pieces| pieces.start);
    let mut chosen = candidates(cluster, stripe, first, &block.good);
    chosen.truncate(CODED_LOCATIONS_MAX - usize::from(pieces.is_none()));
    chosen
}

/// Adds a block's rebuilders to its `locations`, and returns whether there are any.
pub(in crate::rpc) fn add_rebuilders(
    cluster: &Cluster,
    block: &Block,
    locations: &mut Vec<NodeAddress>,
) -> bool {
    let found = block.stripe.as_ref().and_then(|stripe| Some((stripe, stripe.position(block.id)?)));
    found.is_some_and(|(stripe, position)| {
        add_for(cluster, stripe, position, &block.good, locations)
    })
}

/// If no `good` replica is live, the rebuilders come first. Otherwise they come last, and are marked as suspect so that
/// clients keep them in reserve.
fn add_for(
    cluster: &Cluster,
    stripe: &Stripe,
    position: usize,
    good: &[NodeId],
    locations: &mut Vec<NodeAddress>,
) -> bool {
    let nodes = rebuilders(cluster, stripe, position);
    locations.retain(|location| !nodes.contains(&location.id));
    let addresses = nodes.iter().filter_map(|node| cluster.address(*node));
    if good.iter().any(|node| cluster.standing(*node).is_live()) {
        locations.extend(addresses.map(|node| NodeAddress { state: NodeState::Suspect, ..node }));
    } else {
        locations.splice(..0, addresses);
    }
    !nodes.is_empty()
}

/// Returns the pieces of a split block that has no live replica, each with its locations.
pub(in crate::rpc) fn pieces(cluster: &Cluster, block: &Block) -> Vec<wire::LocatedBlock> {
    let is_lost = !block.good.iter().any(|node| cluster.standing(*node).is_live());
    let Some(stripe) = block.stripe.as_ref().filter(|stripe| is_lost && stripe.is_protected())
    else {
        return Vec::new();
    };
    let located = |position: usize| {
        let piece = &stripe.members[position];
        let mut nodes: Vec<_> =
            piece.good.iter().filter_map(|node| cluster.address(*node)).collect();
        nodes.sort_by_key(|node| node.state);
        add_for(cluster, stripe, position, &piece.good, &mut nodes);
        let mut replicas: Vec<wire::NodeAddress> = nodes.into_iter().map(Into::into).collect();
        add_external_addresses(cluster, &mut replicas);
        wire::LocatedBlock { replicas, ..located_member(cluster, piece, []) }
    };
    let positions = stripe.pieces_of(block.id).unwrap_or_default();
    positions.filter(|at| stripe.members[*at].id.0 != 0).map(located).collect()
}

impl Locator {
    /// Returns the stripe from which the calling datanode can rebuild a block for a reader.
    pub(in crate::rpc) async fn locate_stripe(
        &self,
        enrolled: Option<NodeId>,
        request: wire::LocateStripeRequest,
    ) -> Result<wire::LocateStripeResponse, FsError> {
        let id = BlockId(request.block_id);
        let caller = enrolled.unwrap_or(NodeId(request.node_id));
        let needs_tokens = !request.token.is_empty() || self.role.security.is_required();
        if needs_tokens {
            self.check_reader(&request, enrolled)?;
        }
        let block = self.driver.read(|tables| Ok(view::block(tables, id)?)).await?;
        let stripe = block
            .as_ref()
            .and_then(|block| block.stripe.as_ref())
            .filter(|stripe| stripe.is_protected());
        let (Some(block), Some(stripe)) = (&block, stripe) else {
            return Ok(wire::LocateStripeResponse::default());
        };
        let cluster = self.cluster_state.cluster();
        let position = stripe.position(id).unwrap_or(0);
        let mut sources = live_sources(&cluster, stripe, position);
        sources.sort_by_key(|(_, node)| *node != caller);
        let mut located = located_stripe(&cluster, stripe, &sources, false);
        let is_lost =
            block.good.iter().all(|node| *node == caller || !cluster.standing(*node).is_live());
        let is_rebuilder = rebuilders(&cluster, stripe, position).contains(&caller);
        drop(cluster);
        if needs_tokens {
            self.tokens.allow_deriving(&mut located);
        }
        Ok(wire::LocateStripeResponse { stripe: Some(located), is_lost, is_rebuilder })
    }

    /// Checks that a reader's token lets the calling datanode serve the block. So a datanode gets tokens only for the
    /// stripes that users ask it for. The datanode itself has checked the token's expiry.
    fn check_reader(
        &self,
        request: &wire::LocateStripeRequest,
        enrolled: Option<NodeId>,
    ) -> Result<(), FsError> {
        let refuse =
            |why: String| FsError::NotAllowed { path: "block token".to_owned(), why, cause: None };
        let token =
            self.tokens.verify_token(&request.token).map_err(|error| refuse(error.to_string()))?;
        let claims = token.claims();
        if (claims.block_id, claims.operation()) != (request.block_id, Operation::Read)
            || !claims.nodes.iter().any(|node| Some(NodeId(node.node_id)) == enrolled)
            || claims.user.is_empty()
        {
            return Err(refuse(
                "it does not let a reader get this block from this datanode".to_owned(),
            ));
        }
        Ok(())
    }
}
