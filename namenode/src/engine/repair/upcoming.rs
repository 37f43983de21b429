//! Predicts which blocks the planner reads next, so that the control loop can load them first. A wrong prediction
//! costs only time.

use doldam_proto::id::BlockId;

use super::{Event, PLANNED_MAX, RepairPlanner};
use crate::engine::cluster::block_report::Finding;
use crate::engine::tables::{StoreError, Tables};

/// The pages of more blocks might leave the cache again before they are used.
const EVENT_BLOCKS_MAX: usize = 2048;

impl RepairPlanner {
    /// Returns the blocks that `events` and the next poll will probably read.
    pub(crate) fn upcoming(
        &self,
        events: &[Event],
        tables: &dyn Tables,
    ) -> Result<Vec<BlockId>, StoreError> {
        let mut blocks: Vec<BlockId> =
            events.iter().filter_map(block_of).take(EVENT_BLOCKS_MAX).collect();
        blocks.extend(self.surveys.upcoming(self.slice_blocks(), tables)?);
        blocks.extend(self.scans.upcoming(self.slice_blocks(), &self.queue, tables)?);
        if !self.paused && !self.is_ahead_of_journal() {
            blocks.extend(self.queue.next_ready().take(PLANNED_MAX.get()));
        }
        Ok(blocks)
    }
}

/// Returns the block of the events that come in large numbers, and long after the block was last read.
fn block_of(event: &Event) -> Option<BlockId> {
    match event {
        Event::Stored(_, replica, _) | Event::Found(_, Finding::Unexpected(replica)) => {
            Some(replica.block)
        }
        Event::Found(_, Finding::Missing(block, _)) => Some(*block),
        _ => None,
    }
}
