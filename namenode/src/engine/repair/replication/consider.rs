//! Assesses the blocks that events name and that scans find, and gives each its place in the repair queue.

use doldam_proto::id::{BlockId, NodeId};

use super::{Notice, Replication};
use crate::engine::namespace::view::{self, Block};
use crate::engine::repair::assess::Assessment;
use crate::engine::repair::erasure::homes::{misplacement, moving};
use crate::engine::repair::overflow::Origin;
use crate::engine::repair::replica_set::over_replicated;
use crate::engine::repair::retirement::maintenance;
use crate::engine::repair::scheduler::Turn;
use crate::engine::repair::under_replicated::Place;
use crate::engine::tables::{StoreError, Tables};

impl Replication {
    /// Assesses a block that may have changed. It becomes ready for planning, waits for an event, or leaves the queue.
    pub(crate) fn consider(&mut self, turn: &mut Turn<'_>, id: BlockId) -> Result<(), StoreError> {
        self.consider_from(turn, id, Origin::Change).map(drop)
    }

    /// Like [`consider`](Self::consider), for a block of any origin. Returns the block, unless it was deleted.
    pub(crate) fn consider_from(
        &mut self,
        turn: &mut Turn<'_>,
        id: BlockId,
        origin: Origin,
    ) -> Result<Option<Block>, StoreError> {
        let Some(block) = self.needed_block(id, turn.around.tables)? else { return Ok(None) };
        self.consider_with_fellows(turn, &block, origin)?;
        Ok(Some(block))
    }

    /// Returns the block, or forgets it if it was deleted.
    pub(super) fn needed_block(
        &mut self,
        id: BlockId,
        tables: &dyn Tables,
    ) -> Result<Option<Block>, StoreError> {
        let block = view::block(tables, id)?.filter(|block| !block.unlinked);
        if block.is_none() {
            self.forget(id);
        }
        Ok(block)
    }

    /// Assesses a block, and the other blocks of its stripe that are in the queue or may belong there. Their margin and
    /// their homes depend on it.
    pub(super) fn consider_with_fellows(
        &mut self,
        turn: &mut Turn<'_>,
        block: &Block,
        origin: Origin,
    ) -> Result<(), StoreError> {
        self.consider_block(turn, block, origin);
        let cluster = turn.around.cluster;
        let Some(stripe) =
            block.stripe.as_ref().filter(|stripe| stripe.pieces_of(block.id).is_none())
        else {
            return Ok(());
        };
        let misplaced = misplacement(cluster, stripe).map(|_| stripe.members.len() - 1);
        let moving = moving(cluster, stripe);
        let is_away = |node: &NodeId| {
            !cluster.standing(*node).is_live() || !cluster.mode(*node).is_in_service()
        };
        for (position, member) in
            stripe.blocks().enumerate().filter(|(_, member)| member.id != block.id)
        {
            let is_affected = moving.contains(&position)
                || misplaced == Some(position)
                || (member.good.is_empty() && member.wanted > 0)
                || member.good.iter().any(is_away)
                || self.queue.place(member.id).is_some();
            if is_affected
                && let Some(fellow) = view::block(turn.around.tables, member.id)?
                && !fellow.unlinked
            {
                // The change may have made the stripe misplaced, and no scan has counted that yet.
                let is_new = origin == Origin::Change && misplaced == Some(position);
                self.consider_block(turn, &fellow, if is_new { origin } else { Origin::Revisit });
            }
        }
        Ok(())
    }

    fn consider_block(&mut self, turn: &mut Turn<'_>, block: &Block, origin: Origin) {
        let id = block.id;
        let cluster = turn.around.cluster;
        let assessment = Assessment::of(block, cluster);
        self.cancel_unneeded(turn, block, &assessment);
        if maintenance::copies_needed(&assessment) > 0 {
            self.notices.extend(assessment.leaving.iter().copied().map(Notice::StillNeeded));
        }
        let under_way = turn.scheduler.tasks().of_block(id).count();
        let place = if self.replicas.is_removing(id) {
            Place::Running
        } else if assessment.copies_needed() > under_way
            || assessment.needs_rescue()
            || over_replicated::removal(&assessment, cluster, None).is_some()
        {
            self.queue.stays_parked(id, assessment.health()).unwrap_or(Place::Ready)
        } else if assessment.is_settled() && under_way == 0 {
            return self.forget(id);
        } else {
            self.replicas.pending_removals.forget(id);
            if under_way > 0 { Place::Running } else { Place::Idle }
        };
        self.queue.record(id, assessment.health(), place, origin);
    }

    pub(super) fn forget(&mut self, id: BlockId) {
        self.queue.forget(id);
        self.replicas.pending_removals.forget(id);
        self.replicas.disputes.forget(id);
        self.failed.remove(&id);
        self.resumable.remove(&id);
    }
}
