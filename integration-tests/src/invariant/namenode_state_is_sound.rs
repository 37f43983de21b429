//! Invariant: a namenode's tables agree with each other, as verified by the namenode's own `engine/invariant.rs`.

use crate::simulation::Violation;
use crate::simulation::metadata_rot::DAMAGED;
use crate::simulation::world::World;

/// A substring of the error that a metadata read returns after an I/O error.
const FAILED: &str = "the metadata store failed while ";

/// Checks one namenode, if it is running. Each call checks a different member of a group, because reading all tables is
/// expensive.
pub(super) fn check(world: &World) -> Result<(), Violation> {
    let number = world.next_namenode_to_check();
    let Some(namenode) = world.namenode(number) else { return Ok(()) };
    let is_damaged = world.group.damaged.get() == Some(number);
    // With a tiny cache the check reads the disk, and a store refuses that after an I/O error.
    let machine = &world.servers.borrow()[world.settings.server_of(number)].machine;
    let may_fail = world.is_injecting_faults.get() && machine.has_failed();
    let is_excused =
        |what: &str| (is_damaged && what.contains(DAMAGED)) || (may_fail && what.contains(FAILED));
    match namenode.violations().into_iter().find(|what| !is_excused(what)) {
        Some(what) => Err(Violation::new("the namenode's state is sound", what)),
        None => Ok(()),
    }
}
