//! Starts copies and rebuilds, and ends them. A block whose copy failed is retried after a backoff.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::wire::{CopyOrder, DeriveOrder, derive_order, order};

use super::{Notice, Replication};
use crate::engine::namespace::view::Block;
use crate::engine::repair::copy::task::{CopyReason, CopyTask};
use crate::engine::repair::erasure::located_stripe;
use crate::engine::repair::scheduler::{Scheduler, Turn};
use crate::engine::tables::StoreError;

/// The longest backoff after failed copies.
const RETRY_MAX: Duration = Duration::from_mins(1);
/// The maximum number of blocks whose last failed or interrupted copy is remembered.
const ATTEMPTS_MAX: usize = 100_000;

impl Replication {
    /// Starts a copy, and adds its replica to the block's locations once it is stored. The caller checks the
    /// scheduler's budget, and charges a rate limit.
    pub(crate) fn start_copy(
        &mut self,
        turn: &mut Turn<'_>,
        block: &Block,
        source: NodeId,
        target: NodeId,
        reason: CopyReason,
    ) {
        let Some(address) = turn.around.cluster.address(target) else { return };
        let copy = CopyOrder {
            token: bytes::Bytes::new(),
            block_id: block.id.0,
            generation: block.generation.0,
            length: block.length,
            chaining_value: block.chaining_value.to_bytes(),
            file_offset: block.offset,
            block_bytes: block.block_bytes,
            targets: vec![address.into()],
        };
        let task = CopyTask {
            block: block.id,
            source,
            target,
            bytes: block.length,
            reason,
            started: turn.now,
            until: turn.now + turn.scheduler.timeout_for(block.length),
            resumes: self.resumable.remove(&block.id) == Some(target),
            is_stored: false,
        };
        turn.scheduler.start_copy(task, order::Kind::Copy(copy));
    }

    /// Has `target` derive `block` from the `sources` of its stripe, each a position and a datanode.
    pub(super) fn start_rebuild(
        &mut self,
        turn: &mut Turn<'_>,
        block: &Block,
        sources: &[(usize, NodeId)],
        target: NodeId,
    ) {
        let Some(stripe) = &block.stripe else { unreachable!("only members are rebuilt") };
        let read = block.length.min(stripe.layout.member_bytes) * sources.len() as u64;
        let derive = DeriveOrder {
            kind: derive_order::Kind::Rebuild.into(),
            stripe: Some(located_stripe(turn.around.cluster, stripe, sources, false)),
            position: stripe.position(block.id).unwrap_or(0) as u32,
        };
        let task = CopyTask {
            block: block.id,
            source: target,
            target,
            bytes: block.length,
            reason: CopyReason::Repair,
            started: turn.now,
            until: turn.now + turn.scheduler.timeout_for(read + block.length),
            resumes: true, // A rebuild leaves nothing to resume.
            is_stored: false,
        };
        self.resumable.remove(&block.id);
        turn.scheduler.pace.take(turn.now, read);
        let nodes = sources.iter().map(|(_, node)| *node).collect();
        turn.scheduler.start_rebuild(task, order::Kind::Derive(derive), nodes);
    }

    /// Makes the next attempt use the same target, which keeps the partial data for a while. This never happens twice
    /// in a row, because the target may be the cause of the failure.
    pub(super) fn note_resumable(&mut self, task: CopyTask) {
        if !task.resumes && task.reason != CopyReason::Balance {
            remember(&mut self.resumable, task.block, task.target);
        }
    }

    /// Handles a copy that failed or timed out.
    pub(super) fn fail_copy(&mut self, turn: &mut Turn<'_>, order: u64) -> Result<(), StoreError> {
        self.failures += u64::from(turn.scheduler.tasks().get(order).is_some());
        self.retry_later(turn, order)
    }

    /// Ends a copy that added no replica. The block is retried after a backoff, with other nodes if possible.
    pub(super) fn retry_later(
        &mut self,
        turn: &mut Turn<'_>,
        order: u64,
    ) -> Result<(), StoreError> {
        let Some(task) = self.end_copy(turn.scheduler, order) else { return Ok(()) };
        self.notices.push(Notice::CopyFailed(task.block));
        remember(&mut self.failed, task.block, (task.source, task.target));
        self.consider(turn, task.block)?;
        let failures = self.queue.count_failure(task.block).min(6);
        let mut wait = Duration::from_secs(1 << failures.saturating_sub(1)).min(RETRY_MAX);
        if failures > 2 {
            // Copies that a busy datanode has refused together must not keep returning together.
            wait -= wait / 32 * (order % 16) as u32;
        }
        self.queue.park_ready(task.block, turn.now + wait);
        Ok(())
    }

    /// Aborts the copies from or to a node that disconnected, and plans their blocks again immediately.
    pub(crate) fn end_copies_of(
        &mut self,
        turn: &mut Turn<'_>,
        node: NodeId,
    ) -> Result<(), StoreError> {
        for order in turn.scheduler.tasks().of_node(node) {
            if turn.scheduler.tasks().get(order).is_some_and(|task| task.is_stored) {
                continue; // The replica is already being added to the block's locations.
            }
            if let Some(task) = self.end_copy(turn.scheduler, order) {
                if task.target != node {
                    self.note_resumable(task);
                }
                self.notices.push(Notice::CopyFailed(task.block));
                self.consider(turn, task.block)?;
            }
        }
        Ok(())
    }

    /// Ends the copy of `block` to `target` and returns its task, or `None` if there was none.
    pub(super) fn end_copy_to(
        &mut self,
        scheduler: &mut Scheduler,
        block: BlockId,
        target: NodeId,
    ) -> Option<CopyTask> {
        let order = scheduler.tasks().find(block, target)?;
        self.end_copy(scheduler, order)
    }

    pub(super) fn end_copy(&mut self, scheduler: &mut Scheduler, order: u64) -> Option<CopyTask> {
        let task = scheduler.end_task(order)?;
        // The block may be parked because this copy took its only possible target.
        self.queue.unpark(task.block);
        Some(task)
    }
}

/// Records something about a block's last copy. It outlasts the block's place in the queue, so it needs its own limit.
fn remember<T>(attempts: &mut BTreeMap<BlockId, T>, block: BlockId, attempt: T) {
    if attempts.len() >= ATTEMPTS_MAX {
        attempts.pop_first();
    }
    attempts.insert(block, attempt);
}
