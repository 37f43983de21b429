//! Checks the hosts and racks of stripes: what the reports say about them, and where conversions have put them.

use std::collections::BTreeSet;

use doldam_client::StripeState;

use super::{Claims, Conditions};
use crate::invariant::survival::{Stored, StoredStripe, Survey};
use crate::simulation::topology::{Domain, Topology};

/// Checks that every complete stripe that survives less than its scheme promises is reported.
pub(super) fn check(
    topology: &Topology,
    claims: &Claims,
    survey: &Survey,
    conditions: &Conditions,
) -> Result<(), String> {
    let (online, known) = (&conditions.online, &topology.all() - &conditions.draining);
    let mut found = BTreeSet::new();
    for (file, block) in survey.blocks() {
        let stripe = block.stripe.as_ref().filter(|it| it.lost_members(online) == 0);
        let Some((stripe, domain)) =
            stripe.and_then(|it| Some((it, it.weakness(topology, &known, online)?)))
        else {
            continue;
        };
        let listed = claims.files.get(&file.path).and_then(|it| it.erasure.as_ref());
        let listed = listed.and_then(|it| it.stripes.iter().find(|it| it.id == stripe.id));
        if !claims.findings.contains(&file.path) {
            return Err(format!(
                "{} has no finding, but is crowded by {domain:?}: {stripe:?}",
                file.path
            ));
        }
        found.extend(listed.filter(|it| it.state == StripeState::Sealed).map(|it| it.id));
    }
    let reported = claims.status.erasure.as_ref().map_or(0, |it| it.misplaced_stripes);
    let claimed = reported.min(claims.metric("misplaced_stripes"));
    if claimed < found.len() as u64 {
        return Err(format!("{claimed} stripes are misplaced, but the disks show {found:?}"));
    }
    Ok(())
}

/// Checks the stripes of a file that was converted under these `conditions`, by a policy that waives no rule.
///
/// # Errors
/// Describes a stripe that needs a datanode which is not in service, or that breaks the rule for hosts or racks.
pub fn check_converted(
    topology: &Topology,
    survey: &Survey,
    path: &str,
    conditions: &Conditions,
) -> Result<(), String> {
    let staying = conditions.in_service();
    let has_racks =
        topology.split(Domain::Rack, &(&topology.all() - &conditions.draining)).len() > 1;
    let is_weak = |stripe: &&StoredStripe| {
        stripe.survives(topology, Domain::Host, &staying) < Some(stripe.parity_blocks())
            || (has_racks && stripe.survives(topology, Domain::Rack, &staying) < Some(1))
    };
    let blocks = survey.blocks().filter(|(file, _)| file.path == path);
    match blocks.filter_map(|(_, block)| block.stripe.as_ref()).find(is_weak) {
        Some(stripe) => Err(format!("{path} was converted to {stripe:?}, {conditions:?}")),
        None => Ok(()),
    }
}
