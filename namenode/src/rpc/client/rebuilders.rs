//! Degraded reads: chooses the *rebuilders* of a stripe's member, and tells them where the other members are.
//!
//! No client decodes. A rebuilder is listed as one more location of the block, and derives the requested range when a
//! reader turns to it. So every release of every client reads erasure-coded files, also while datanodes are down.

use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::node::{NodeAddress, NodeState};
use doldam_proto::security::block_token::Operation;
use doldam_proto::{FsError, wire};

use crate::engine::cluster::Cluster;
use crate::engine::namespace::view::{self, Block};
use crate::engine::repair::erasure::{live_sources, located_stripe};
use crate::rpc::Context;

/// The most rebuilders of one block.
const REBUILDERS_MAX: usize = 2;

/// Returns the rebuilders of `block`: live datanodes with other members. There are none unless it can be rebuilt.
///
/// The choice is the same for every reader, so a datanode that merely had a replica before the conversion sends a
/// reader with outdated locations on, instead of rebuilding a healthy block.
fn rebuilders(cluster: &Cluster, block: &Block) -> Vec<NodeId> {
    let Some(stripe) = block.stripe.as_ref().filter(|it| it.is_protected()) else {
        return Vec::new();
    };
    let position = stripe.position(block.id).unwrap_or(0);
    let others = stripe.members.iter().cycle().skip(position + 1).take(stripe.members.len() - 1);
    let is_present = |node: &NodeId| cluster.standing(*node).is_present();
    if others.clone().filter(|member| member.good.iter().any(is_present)).count()
        < stripe.data_blocks()
    {
        return Vec::new();
    }
    let mut chosen = Vec::new();
    for node in others.flat_map(|member| &member.good).filter_map(|id| cluster.node(*id)) {
        let id = node.identity.id;
        let is_fit = node.standing().is_live() && node.load.can_derive && !block.good.contains(&id);
        if is_fit && !chosen.contains(&id) && chosen.len() < REBUILDERS_MAX {
            chosen.push(id);
        }
    }
    chosen
}

/// Adds a block's rebuilders to its `locations`, and returns whether there are any.
///
/// If no good replica is live, they come first. Otherwise they are added only `as_reserve`, and marked as suspect so
/// that clients try them last.
pub(in crate::rpc) fn add_rebuilders(
    cluster: &Cluster,
    block: &Block,
    locations: &mut Vec<NodeAddress>,
    as_reserve: bool,
) -> bool {
    let is_lost = !block.good.iter().any(|node| cluster.standing(*node).is_live());
    let nodes = if is_lost || as_reserve { rebuilders(cluster, block) } else { Vec::new() };
    locations.retain(|location| !nodes.contains(&location.id));
    let addresses = nodes.iter().filter_map(|node| cluster.address(*node));
    if is_lost {
        locations.splice(..0, addresses);
    } else {
        locations.extend(addresses.map(|node| NodeAddress { state: NodeState::Suspect, ..node }));
    }
    !nodes.is_empty()
}

impl Context {
    /// Returns the stripe from which the calling datanode can rebuild a block for a reader.
    pub(in crate::rpc) async fn locate_stripe(
        &self,
        enrolled: Option<NodeId>,
        request: wire::LocateStripeRequest,
    ) -> Result<wire::LocateStripeResponse, FsError> {
        let (id, caller) = (BlockId(request.block_id), enrolled.unwrap_or(NodeId(request.node_id)));
        let needs_tokens = !request.token.is_empty() || self.gate.role.security.is_required();
        if needs_tokens {
            self.check_reader(&request, enrolled)?;
        }
        let block = self.driver.read(|tables| Ok(view::block(tables, id)?)).await?;
        let stripe =
            block.as_ref().and_then(|it| it.stripe.as_ref()).filter(|it| it.is_protected());
        let (Some(block), Some(stripe)) = (&block, stripe) else {
            return Ok(wire::LocateStripeResponse::default());
        };
        let cluster = self.cluster_state.cluster();
        let mut sources = live_sources(&cluster, stripe, stripe.position(id).unwrap_or(0));
        sources.sort_by_key(|(_, node)| *node != caller);
        let mut located = located_stripe(&cluster, stripe, &sources, false);
        let is_lost = block.good.iter().all(|it| *it == caller || !cluster.standing(*it).is_live());
        let is_rebuilder = rebuilders(&cluster, block).contains(&caller);
        drop(cluster);
        if needs_tokens {
            self.allow_deriving(&mut located);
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
        let refuse = |why: String| FsError::NotAllowed { path: "block token".to_owned(), why };
        let token = self.verify_token(&request.token).map_err(|error| refuse(error.to_string()))?;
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
