//! The one exemption from the survival checks: the placement of stripes on hosts and racks.
//!
//! The namenode does not keep or report these rules yet. So [`exempt`] records their violations in the run's result,
//! and does not fail the run.

use super::Conditions;
use crate::invariant::survival::{Stored, Survey};
use crate::simulation::topology::Domain;
use crate::simulation::world::World;

/// Records a fault of a stripe's placement. To enforce the rules, report it to `world.probes` instead.
fn exempt(world: &World, fault: &'static str, stripe: &impl std::fmt::Debug) {
    if world.exempted.borrow_mut().insert(fault) {
        world.trace.line("world", format_args!("exempted: {fault}: {stripe:?}"));
    }
}

/// Finds complete stripes that survive less than their scheme promises and the datanodes in service allow.
pub(super) fn check(world: &World, survey: &Survey, conditions: &Conditions) {
    let topology = &world.settings.topology;
    let online = &conditions.online;
    let racks = topology.split(Domain::Rack, &conditions.in_service());
    let hosts: Vec<usize> = racks.iter().map(|it| topology.split(Domain::Host, it).len()).collect();
    for stripe in survey.stripes().filter(|it| it.lost_members(online) == 0) {
        let width = stripe.members.len();
        let parity = stripe.parity_blocks();
        if hosts.iter().sum::<usize>() >= width
            && stripe.survives(topology, Domain::Host, online) < Some(parity)
        {
            exempt(world, "a stripe survives fewer host failures than it has parity", stripe);
        }
        if hosts.iter().map(|hosts| parity.min(*hosts)).sum::<usize>() >= width
            && stripe.survives(topology, Domain::Rack, online) == Some(0)
        {
            exempt(world, "a stripe survives no rack failure", stripe);
        }
    }
}

/// Finds stripes that lose a member if a datanode in maintenance is stopped.
pub(super) fn check_maintenance(world: &World, survey: &Survey, conditions: &Conditions) {
    if let Some(stripe) = survey.stripes().find(|it| it.lost_members(&conditions.in_service()) > 0)
    {
        exempt(world, "a datanode in maintenance has the only replica of a member", stripe);
    }
}
