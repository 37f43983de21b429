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
        blocks.extend(self.surveys.upcoming(self.survey_blocks(), tables)?);
        blocks.extend(self.scans.upcoming(self.slice_blocks(), &self.queue, tables)?);
        if !self.paused && !self.is_ahead_of_journal() {
            blocks.extend(self.queue.next_ready().take(PLANNED_MAX.get()));
        }
        Ok(blocks)
    }
}

/// Returns the block of the events that come in large numbers, and long after the block was last read.
fn block_of(event: &Event) -> Option<BlockId> {
    if let Event::Stored(_, replica, _) | Event::Found(_, Finding::Unexpected(replica)) = event {
        return Some(replica.block);
    }
    let Event::Found(_, Finding::Missing(block, _)) = event else { return None };
    Some(*block)
}

#[cfg(test)]
mod tests {
    use doldam_proto::id::NodeId;

    use super::*;
    use crate::engine::cluster::capacity::Reserved;
    use crate::engine::repair::test_world::{LENGTH, LIMITS, LIVENESS, World, replica};
    use crate::engine::repair::{PlannerContext, RepairLimits};

    fn scan(world: &mut World) {
        let reserved = Reserved::default();
        let around =
            PlannerContext { cluster: &world.cluster, reserved: &reserved, tables: &world.tables };
        world.planner.scan(world.now, &around).unwrap();
    }

    #[test]
    fn the_blocks_of_events_scans_surveys_and_plans_are_predicted() {
        let mut world = World::new(&["/a"; 4]);
        let batch = world.planner.slice_blocks();
        let blocks: Vec<BlockId> =
            (0..=batch).map(|name| world.file(&format!("/{name}"), 3, &[1, 2, 3])).collect();
        world.poll();
        let upcoming = |world: &World, events: &[Event]| {
            world.planner.upcoming(events, &world.tables).unwrap()
        };
        let found = Event::Found(NodeId(4), Finding::Unexpected(replica(blocks[0])));
        assert_eq!(upcoming(&world, &[found]), blocks[..1]);

        world.lose(1);
        assert_eq!(upcoming(&world, &[]), blocks[..batch]);
        scan(&mut world);
        assert_eq!(upcoming(&world, &[]), blocks[batch..]);

        world.advance_to(world.now + LIVENESS.dead_after);
        world.planner = RepairPlanner::new(RepairLimits { tracked_max: 8, ..LIMITS }, world.now);
        scan(&mut world);
        assert_eq!(upcoming(&world, &[]), [&blocks[2..4], &blocks[..2]].concat());
    }

    #[test]
    fn a_last_replica_is_found_without_reading_the_datanodes_that_were_lost_earlier() {
        let mut world = World::with_limits(&["/a"; 14], RepairLimits { tracked_max: 8, ..LIMITS });
        for name in 0..100 {
            world.file(&format!("/{name}"), 3, &[1 + name % 5, 7, 8]);
        }
        let last = ["/x", "/y"].map(|name| world.file(name, 2, &[6, 7]));
        world.poll();
        (1..=5).for_each(|node| world.lose(node));
        world.advance_to(world.now + LIVENESS.dead_after * 2);
        world.poll();
        world.lose(6);
        // The survey replaces the scans of a later and larger loss, but not this one.
        world.advance_to(world.now + LIVENESS.dead_after * 2);
        (9..=10).for_each(|node| world.lose(node));
        world.planner.surveys.hurry();
        scan(&mut world);
        assert_eq!(world.planner.queue.tracked_after(BlockId(last[0].0 - 1), 2), last);
    }

    #[test]
    fn a_large_loss_is_read_only_by_surveys() {
        let mut world = World::with_limits(&["/a"; 7], RepairLimits { tracked_max: 8, ..LIMITS });
        let blocks: Vec<BlockId> =
            (0..9).map(|name| world.file(&format!("/{name}"), 3, &[1, 2, 3])).collect();
        // Retired datanodes have no replicas, so they do not enlarge the survey.
        (5..=7).for_each(|node| world.lose(node));
        world.advance_to(world.now + LIVENESS.dead_after * 2);
        world.poll();
        world.lose(1);
        scan(&mut world);
        world.advance_to(world.now + LIVENESS.dead_after);
        assert_eq!(world.planner.upcoming(&[], &world.tables).unwrap(), blocks[2..4]);
        world.poll();
        assert_eq!(
            world.planner.stats().todo_bytes,
            9 * LENGTH,
            "also those read before the death"
        );
    }
}
