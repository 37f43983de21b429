//! A new leader reads only what needs attention, and still finds all of that.

use std::collections::BTreeSet;
use std::time::Duration;

use doldam_proto::erasure::Scheme;
use doldam_proto::id::{BlockId, InodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::erasure_command::Change as Step;
use doldam_proto::wire::{CreateCommand, ErasureCommand, ErasurePolicy};

use super::crowded_index::Indexer;
use super::test_world::{BLOCK_BYTES, LIMITS, World, copies, proposals};
use super::{Event, OrderEnd, ProposalEnd, RepairPlanner};
use crate::engine::features::FEATURE_LEVEL;
use crate::engine::invariant;
use crate::engine::namespace::erasure::tests::{set_policy, step};
use crate::engine::namespace::testing::world::{
    allocate, allocated, commit, complete, create_command, created, delete, mkdir, rename,
};
use crate::engine::records::{backlog, crowded, meta};
use crate::engine::tables::WriteSet;

pub(super) fn is_backlog_update(change: &Change) -> bool {
    matches!(change, Change::Erasure(ErasureCommand { change: Some(Step::UpdateBacklog(_)) }))
}

impl World {
    /// Lets a new indexer apply up to `max` commands, and returns their number.
    fn index(&mut self, max: usize) -> usize {
        let mut indexer = Indexer::default();
        let mut count = 0;
        while count < max
            && let Some(change) = indexer.plan(&self.tables, &self.cluster).unwrap()
        {
            self.apply(change);
            indexer.proposed();
            count += 1;
        }
        count
    }

    fn fail_over(&mut self) {
        assert_eq!(invariant::check(&self.tables), []);
        self.planner = RepairPlanner::new(LIMITS, self.now);
        self.reads = 0;
    }

    /// Returns the blocks that a new leader copies.
    fn copied_after_failover(&mut self) -> BTreeSet<BlockId> {
        self.fail_over();
        copies(&self.poll()).into_iter().map(|copy| BlockId(copy.0)).collect()
    }

    fn small_files(&mut self, count: usize) {
        for name in 0..count {
            self.file(&format!("/small{name}"), 2, &[1, 3]);
        }
    }

    fn large_file(&mut self, path: &str) -> BlockId {
        let create = CreateCommand { replication: 3, parents: true, ..create_command(path) };
        let file = created(self.apply(Change::Create(create)));
        let second = allocated(self.apply(allocate(file.inode_id, 1))).block_id;
        let commits =
            [(file.block_id, 0), (second, 1)].map(|it| commit(it.0, it.1, BLOCK_BYTES, &[1, 2]));
        self.apply(complete(file.inode_id, 2 * BLOCK_BYTES, commits.into()));
        BlockId(file.block_id)
    }

    fn code(&mut self, path: &str, after_ms: u64) {
        self.apply(mkdir(path, true));
        self.apply(set_policy(
            path,
            Some(Scheme::Rs22),
            ErasurePolicy { after_ms, ..Default::default() },
        ));
    }

    fn has_backlog(&self) -> bool {
        backlog::next(&self.tables, backlog::Entry::default()).unwrap().is_some()
    }

    /// Returns the next update of the backlog, without applying it.
    fn next_update(&mut self) -> Change {
        self.advance_to(self.now + Duration::from_secs(2));
        proposals(&self.poll()).into_iter().find(is_backlog_update).unwrap()
    }
}

#[test]
fn a_failover_reads_only_the_crowded_blocks() {
    let [small, large] = [3, 600].map(|count| {
        let mut world = World::new(&["/a", "/a", "/b"]);
        let before = world.file("/before", 2, &[1, 2]);
        world.small_files(count);
        world.index(100);
        let after = world.file("/after", 2, &[1, 2]);
        assert_eq!(world.copied_after_failover(), [before, after].into());
        let reads = world.reads;
        world.fail_over();
        world.settle();
        assert_eq!(crowded::page(&world.tables, BlockId(0), 9).unwrap(), []);
        assert_eq!(world.index(100), 0);
        reads
    });
    assert_eq!(small, large);
}

#[test]
fn a_failover_at_any_point_of_building_the_index_loses_no_block_and_no_progress() {
    let mut world = World::new(&["/a", "/a", "/b"]);
    let first = world.file("/first", 2, &[1, 2]);
    world.small_files(600);
    let last = world.file("/last", 2, &[1, 2]);
    for _ in 0..3 {
        assert_eq!(world.copied_after_failover(), [first, last].into());
        assert_eq!(world.index(1), 1);
    }
    assert_eq!(crowded::indexed_to(&world.tables).unwrap(), crowded::COMPLETE);
}

#[test]
fn a_moved_datanode_or_a_second_rack_invalidates_the_index() {
    for is_moved in [true, false] {
        let mut world = World::new(&["/a", if is_moved { "/b" } else { "/a" }]);
        world.join_on("/a", "h1");
        let block = world.file("/f", 2, &[1, 2]);
        assert!(world.index(100) > 0 && world.copied_after_failover().is_empty());
        world.join("/b");
        world.move_to_rack(2, "/a");
        for commands in [0, 1, 100] {
            world.index(commands);
            assert_eq!(world.copied_after_failover(), [block].into(), "{is_moved} {commands}");
        }
    }
}

#[test]
fn new_datanodes_and_renamed_racks_keep_the_index() {
    let mut world = World::new(&["/a", "/b"]);
    world.index(100);
    world.move_to_rack(2, "/renamed");
    world.join("/a");
    world.join("/c");
    let close = world.file("/close", 2, &[1, 3]);
    world.file("/apart", 2, &[1, 4]);
    world.index(1);
    assert_eq!(crowded::indexed_to(&world.tables).unwrap(), crowded::COMPLETE);
    world.index(100);
    assert_eq!(crowded::page(&world.tables, BlockId(0), 9).unwrap(), [close]);
}

#[test]
fn a_new_leader_counts_a_stripe_that_was_repaired_into_one_rack() {
    let mut world = World::new(&["/a", "/b", "/a", "/b"]);
    world.index(100);
    let block = world.cold_file("/f");
    world.run(OrderEnd::Done);
    world.homes(block);
    assert_eq!(crowded::page(&world.tables, BlockId(0), 9).unwrap(), []);
    world.join("/a");
    world.index(100);
    world.set_room(2, 0);
    world.lose(4);
    world.advance_to(world.now + Duration::from_mins(1));
    world.run(OrderEnd::Done);
    assert!(world.homes(block).contains(&5));
    world.copied_after_failover();
    assert_eq!(world.planner.stats().counts.misplaced_stripes, 1);
}

#[test]
fn the_conversion_scan_reads_no_unchanged_or_waiting_file() {
    let [small, large] = [1, 6].map(|count| {
        let mut world = World::new(&["/a"; 5]);
        world.small_files(50 * count);
        world.code("/", 0);
        world.code("/young", 1000);
        for name in 0..count {
            world.large_file(&format!("/young/{name}"));
            let block = world.large_file(&format!("/old/{name}"));
            world.run(OrderEnd::Done);
            world.homes(block);
        }
        world.run(OrderEnd::Done);
        world.index(100);
        world.fail_over();
        world.run(OrderEnd::Done);
        world.reads
    });
    assert_eq!(small, large);
}

#[test]
fn every_way_to_become_due_survives_a_failover() {
    let mut world = World::new(&["/a"; 5]);
    world.code("/cold", 0);
    world.code("/young", 1000);
    world.code("/later", 9000);
    let [file, below, aged, sooner] =
        ["/f", "/d/e/f", "/young/f", "/later/f"].map(|it| world.large_file(it));
    world.large_file("/later/deleted");
    world.run(OrderEnd::Done);
    world.apply(delete("/later/deleted", false));
    let converts = |world: &mut World, block, wall_ms| {
        assert!(world.block(block).stripe.is_none());
        world.fail_over();
        world.planner.set_wall_ms(wall_ms);
        world.run(OrderEnd::Done);
        world.homes(block);
    };
    world.apply(rename("/f", "/cold/f", false));
    converts(&mut world, file, 0);
    world.apply(rename("/d", "/cold/d", false));
    converts(&mut world, below, 0);
    let new = world.large_file("/cold/new");
    converts(&mut world, new, 0);
    world.code("/later", 2000);
    converts(&mut world, aged, 1001);
    converts(&mut world, sooner, 2001);
    let InodeId(stripe) = world.stripe_of(file).id;
    world.apply(step(Step::Dissolve(stripe)));
    world.run(OrderEnd::Done);
    world.run(OrderEnd::Done);
    world.homes(file);
    assert!(world.stripe_of(file).id.0 != stripe && !world.has_backlog());
}

#[test]
fn a_file_waits_in_the_backlog_for_enough_datanodes_after_an_upgrade() {
    let mut world = World::new(&["/a"; 3]);
    world.level = 0;
    let block = world.cold_file("/f");
    world.run(OrderEnd::Done);
    world.level = FEATURE_LEVEL;
    world.apply(mkdir("/unrelated", false));
    let update = world.next_update();
    world.event(Event::Proposed(update.clone(), ProposalEnd::Refused));
    world.advance_to(world.now + Duration::from_millis(30));
    assert_eq!(proposals(&world.poll()), std::slice::from_ref(&update));
    world.carry_out(update);
    world.run(OrderEnd::Done);
    world.join("/a");
    world.run(OrderEnd::Done);
    world.homes(block);
}

#[test]
fn an_upgraded_store_converts_before_its_backlog_has_begun() {
    let mut world = World::new(&["/a"; 4]);
    world.level = 0;
    let block = world.cold_file("/f");
    assert!(!world.has_backlog());
    world.run(OrderEnd::Done);
    world.homes(block);
}

#[test]
fn the_result_of_an_earlier_examination_removes_no_new_work() {
    let mut world = World::new(&["/a"; 4]);
    let block = world.large_file("/f");
    world.run(OrderEnd::Done);
    world.set_scheme(Some(Scheme::Replicated));
    let update = world.next_update();
    world.set_scheme(Some(Scheme::Rs22));
    world.carry_out(update);
    world.run(OrderEnd::Done);
    world.homes(block);
}

#[test]
fn the_index_is_built_again_after_an_older_release_has_used_the_store() {
    let mut world = World::new(&["/a", "/a", "/b"]);
    world.index(100);
    let block = world.file("/f", 2, &[1, 2]);
    let mut counters = meta::counters(&world.tables).unwrap();
    counters.backlog_version = 0;
    let mut set = WriteSet::new(&world.tables);
    meta::put_counters(&mut set, &counters);
    crowded::put(&mut set, block, false).unwrap();
    let changes = set.into_changes();
    world.tables.apply_changes(changes);
    for commands in [0, 1, 100] {
        world.index(commands);
        assert_eq!(world.copied_after_failover(), [block].into(), "{commands}");
    }
    assert!(crowded::contains(&world.tables, block).unwrap());
}
