//! Decides what becomes of a stripe that an earlier leader left unsealed, once one of its blocks has lost its replicas.
//!
//! If the metadata is an old copy, a seal may have deleted them. But power cuts and failed disks have the same effect,
//! and only an administrator can end the precautions that follow a restore. So the loss alone is no sign of one.

use std::collections::{BTreeMap, BTreeSet};

use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::wire::StripeState;

use crate::engine::cluster::Cluster;
use crate::engine::namespace::view::{Member, Stripe};

/// The datanodes whose block reports have listed each block.
pub(crate) type Reported = BTreeMap<BlockId, BTreeSet<NodeId>>;

/// What to do with an inherited stripe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Leave it to the planner, which keeps it while one of its blocks has no live replica.
    Wait,
    /// Rebuild its blocks from its committed parity. That is correct whatever caused the loss.
    Salvage,
    /// Assume a restore, so that the datanodes offer the parity whose hashes the metadata lacks.
    Forget,
}

/// Judges a stripe that is not sealed.
pub(crate) fn judge(stripe: &Stripe, cluster: &Cluster, reported: &Reported) -> Verdict {
    // Holders that are only offline may just start later than the namenode.
    let is_lost = |block: &Member| {
        block.good.len() < block.wanted.max(1) as usize
            && block.good.iter().all(|node| cluster.standing(*node).is_lost())
    };
    if !stripe.in_files().any(is_lost) {
        return Verdict::Wait;
    }
    if stripe.state == StripeState::Encoded {
        return Verdict::Salvage;
    }
    let parity = &stripe.members[stripe.data_blocks()..];
    let holders: Vec<NodeId> =
        parity.iter().filter_map(|it| reported.get(&it.id)).flatten().copied().collect();
    // Parity is copied only after its commit, and a seal leaves at most one member on the encoder.
    let was_copied = holders.iter().any(|node| *node != stripe.encoder);
    let was_trimmed =
        holders.len() == 1 && cluster.node(stripe.encoder).is_some_and(|node| node.confirmed);
    let is_last_copy = !holders.is_empty() && stripe.in_files().any(|block| block.good.is_empty());
    if was_copied || was_trimmed || is_last_copy { Verdict::Forget } else { Verdict::Wait }
}
