//! Invariant: every block for which a source and a target exist is repaired, however long other blocks must wait.

use super::reports_are_true::Conditions;
use super::survival::{Stored, StoredBlock, StoredStripe, Survey};
use crate::simulation::topology::{Domain, Topology};

/// The invariant that this module checks.
pub const REPAIRED: &str = "every block is repaired";

/// Checks that no further repair is possible.
///
/// # Errors
/// Describes the blocks that can be repaired. The cluster may still do that.
pub fn check(topology: &Topology, survey: &Survey, conditions: &Conditions) -> Result<(), String> {
    let is_due = |block: &StoredBlock| can_be_repaired(topology, block, conditions);
    let Some((file, block)) = survey.blocks().find(|(_, block)| is_due(block)) else {
        return Ok(());
    };
    let count = survey.count_blocks(is_due);
    Err(format!("{count} blocks can be repaired, such as {}: {block:?}, {conditions:?}", file.path))
}

fn can_be_repaired(topology: &Topology, block: &StoredBlock, conditions: &Conditions) -> bool {
    // Only its writer can give an open block more replicas.
    if block.is_open || !block.is_readable(&conditions.online) {
        return false;
    }
    let targets = &conditions.in_service() - &conditions.full;
    let counted = &conditions.in_service() | &conditions.maintained;
    // What is left of a stripe that cannot be decoded must be replicated.
    if let Some(stripe) =
        block.stripe.as_ref().filter(|it| it.is_readable(&(&conditions.online | &counted)))
    {
        let is_unused = |target| stripe.members.iter().all(|holders| !holders.contains(target));
        let is_lost = stripe.lost_members(&counted) > 0;
        return stripe.is_readable(&conditions.online)
            && if is_lost {
                targets.iter().any(is_unused)
            } else {
                can_move_apart(topology, stripe, conditions)
            };
    }
    let holders = &block.holders & &counted;
    let possible = &holders | &targets;
    let is_crowded = |domain| {
        topology.split(domain, &holders).len() == 1 && topology.split(domain, &possible).len() > 1
    };
    holders.len() < block.factor.min(possible.len())
        || (block.factor > 1 && (is_crowded(Domain::Host) || is_crowded(Domain::Rack)))
}

/// Whether a complete stripe is crowded, although the datanodes in service could satisfy all rules at once.
fn can_move_apart(topology: &Topology, stripe: &StoredStripe, conditions: &Conditions) -> bool {
    let targets = &conditions.in_service() - &conditions.full;
    let racks = topology.split(Domain::Rack, &targets);
    let most = if racks.len() > 1 { stripe.parity_blocks() } else { usize::MAX };
    let places: usize =
        racks.iter().map(|it| topology.split(Domain::Host, it).len().min(most)).sum();
    targets == conditions.online
        && conditions.maintained.is_empty()
        && places >= stripe.members.len()
        && stripe.weakness(topology, &targets, &targets).is_some()
}
