//! Invariant: a namenode's tables agree with each other, as verified by the namenode's own `engine/invariant.rs`.

use crate::simulation::Violation;
use crate::simulation::metadata_rot::DAMAGED;
use crate::simulation::world::World;

/// Checks one namenode, if it is running. Each call checks a different member of a group, because reading all tables is
/// expensive.
pub(super) fn check(world: &World) -> Result<(), Violation> {
    let number = world.next_namenode_to_check();
    let Some(namenode) = world.namenode(number) else { return Ok(()) };
    let is_damaged = world.group.damaged.get() == Some(number);
    match namenode.violations().into_iter().find(|what| !(is_damaged && what.contains(DAMAGED))) {
        Some(what) => Err(Violation::new("the namenode's state is sound", what)),
        None => Ok(()),
    }
}
