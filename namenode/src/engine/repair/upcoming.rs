//! Predicts which blocks the planner reads next, so that the control loop can load them first. A wrong prediction
//! costs only time.

use doldam_proto::id::BlockId;

use super::Event;
use super::parts::Parts;
use super::replication::plan::PLANNED_MAX;
use super::scheduler::Scheduler;
use crate::engine::cluster::block_report::Finding;
use crate::engine::tables::{StoreError, Tables};

/// The pages of more blocks might leave the cache again before they are used.
const EVENT_BLOCKS_MAX: usize = 2048;

/// Returns the blocks that `events` and the next poll will probably read.
pub(super) fn blocks(
    parts: &Parts,
    scheduler: &Scheduler,
    events: &[Event],
    tables: &dyn Tables,
) -> Result<Vec<BlockId>, StoreError> {
    let queue = parts.replication.queue();
    let mut blocks: Vec<BlockId> =
        events.iter().filter_map(block_of).take(EVENT_BLOCKS_MAX).collect();
    blocks.extend(parts.scanner.upcoming(&scheduler.limits, queue, tables)?);
    blocks.extend(parts.retirement.upcoming(&scheduler.limits, queue, tables)?);
    if !scheduler.is_paused && !parts.replication.is_ahead_of_journal(scheduler) {
        blocks.extend(queue.next_ready().take(PLANNED_MAX.get()));
    }
    Ok(blocks)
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
    use crate::engine::repair::scan::batch_blocks;
    use crate::engine::repair::scheduler::Turn;
    use crate::engine::repair::test_world::{LENGTH, LIMITS, LIVENESS, World, replica};
    use crate::engine::repair::{PlannerContext, RepairLimits, RepairPlanner};

    fn scan(world: &mut World) {
        let reserved = Reserved::default();
        let around =
            PlannerContext { cluster: &world.cluster, reserved: &reserved, tables: &world.tables };
        let RepairPlanner { scheduler, parts } = &mut world.planner;
        parts.scan(&mut Turn { now: world.now, around: &around, scheduler }).unwrap();
    }

    #[test]
    fn the_blocks_of_events_scans_surveys_and_plans_are_predicted() {
        let mut world = World::new(&["/a"; 4]);
        let batch = batch_blocks(&LIMITS);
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
        world.planner.parts.scanner.hurry_survey();
        scan(&mut world);
        assert_eq!(
            world.planner.parts.replication.queue().tracked_after(BlockId(last[0].0 - 1), 2),
            last
        );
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
