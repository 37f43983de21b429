//! Invariant: the number of tasks on each server stays bounded, however long the faults last.

use crate::simulation::Violation;
use crate::simulation::world::World;

/// The task limit for each server. It is far more than such a small cluster needs.
const TASKS_MAX: usize = 400;

/// Checks that no server runs more than `TASKS_MAX` tasks.
pub(super) fn check(world: &World) -> Result<(), Violation> {
    for server in world.servers.borrow().iter() {
        let tasks = server.tasks_running();
        if tasks > TASKS_MAX {
            let what = format!("{} has {tasks} tasks", server.name);
            return Err(Violation::new("work is bounded", what));
        }
    }
    Ok(())
}
