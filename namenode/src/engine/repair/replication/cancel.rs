//! Cancels copies that are no longer needed, because a datanode has returned or the replication factor was lowered.
//!
//! A copy is cancelled only once block reports have *confirmed* enough replicas, so a node that returns with an empty
//! disk cancels nothing. Correctness does not depend on the cancellation taking effect. If the copy completes anyway,
//! it is handled like any unexpected replica: it is added to the block's locations, and any excess replica is then
//! removed.

use doldam_proto::wire::{CancelOrder, order};

use super::Replication;
use crate::engine::namespace::view::Block;
use crate::engine::repair::assess::Assessment;
use crate::engine::repair::copy::task::CopyReason;
use crate::engine::repair::replica_set::over_replicated;
use crate::engine::repair::scheduler::{SHORT_ORDER_TIMEOUT, Turn};

impl Replication {
    /// Cancels the copies that a block no longer needs, newest first. Balancer moves are not cancelled, because they
    /// serve another purpose.
    pub(super) fn cancel_unneeded(
        &mut self,
        turn: &mut Turn<'_>,
        block: &Block,
        assessment: &Assessment,
    ) {
        let tasks = turn.scheduler.tasks();
        let is_coming = |order: &u64| {
            let task = tasks.get(*order);
            task.is_some_and(|task| {
                task.reason != CopyReason::Balance && !block.good.contains(&task.target)
            })
        };
        let mut coming: Vec<u64> = tasks.orders_of_block(block.id).collect();
        coming.retain(is_coming);
        let needed = assessment.copies_needed();
        if coming.len() <= needed || self.replicas.has_suspected_fault(block.id) {
            return;
        }
        if over_replicated::sure_replicas(assessment, turn.around.cluster) + needed
            < assessment.goal.max(1)
        {
            return;
        }
        let is_stored = |order: &u64| tasks.get(*order).is_some_and(|task| task.is_stored);
        coming.sort_by_key(|order| !is_stored(order)); // The sort is stable, so ties stay oldest first.
        for copy_order_id in coming.split_off(needed) {
            if turn.scheduler.tasks().get(copy_order_id).is_some_and(|task| !task.is_stored)
                && let Some(task) = self.end_copy(turn.scheduler, copy_order_id)
            {
                let cancel = order::Kind::Cancel(CancelOrder { copy_order_id });
                turn.scheduler.send(task.source, cancel, SHORT_ORDER_TIMEOUT);
            }
        }
    }
}

#[cfg(test)]
mod tests;
