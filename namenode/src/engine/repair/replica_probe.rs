//! Lets a simulator compare the repair planner's decisions with the disks. Without the feature `simulation` it compiles
//! to nothing.

use std::time::Duration;

/// A change of a block's good replicas that has become durable, or a proposed change of its stripe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The replica was added to the block's locations.
    Added,
    /// The replica was removed, and is about to be deleted.
    Removed {
        /// The number of good replicas that must remain.
        kept: usize,
        /// How long ago the planner began to check the remaining replicas.
        waited: Duration,
    },
    /// A seal was proposed that keeps only this replica of a member. The members of a stripe follow in order.
    Sealed {
        /// How long ago the check of the stripe began.
        waited: Duration,
    },
    /// The deletion of the block's parity was proposed.
    Released {
        /// The number of good replicas that the block must have.
        kept: usize,
    },
}

#[cfg(not(feature = "simulation"))]
pub(crate) const fn emit(
    _step: Step,
    _replica: crate::engine::repair::replica_set::deletions::Key,
    _around: &crate::engine::repair::PlannerContext<'_>,
) {
}

#[cfg(feature = "simulation")]
pub(crate) use simulated::emit;
#[cfg(feature = "simulation")]
pub use simulated::{Observer, observe};

#[cfg(feature = "simulation")]
mod simulated {
    use std::cell::RefCell;
    use std::rc::Rc;

    use super::Step;
    use crate::engine::namespace::view::{self, Block};
    use crate::engine::repair::PlannerContext;
    use crate::engine::repair::replica_set::deletions::Key;

    /// Receives each step, with the block and the address of the replica's datanode.
    pub type Observer = Rc<dyn Fn(Step, &Block, &str)>;

    thread_local! {
        static OBSERVER: RefCell<Option<Observer>> = const { RefCell::new(None) };
    }

    /// Sets the observer of the namenodes that run on this thread.
    pub fn observe(observer: Option<Observer>) {
        OBSERVER.set(observer);
    }

    pub(crate) fn emit(step: Step, key: Key, around: &PlannerContext<'_>) {
        let (node, id, generation) = key;
        if let Some(observer) = OBSERVER.with_borrow(Clone::clone)
            && let Ok(Some(block)) = view::block(around.tables, id)
            && block.generation == generation
            && !block.unlinked
            && let Some(node) = around.cluster.address(node)
        {
            observer(step, &block, &node.address);
        }
    }
}
