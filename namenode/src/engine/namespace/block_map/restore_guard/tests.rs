//! Tests that a restored namenode skips the block ids that were allocated after its backup was taken.

use doldam_proto::FsError;
use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::{BlockId, Generation};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{
    AbandonCommand, AddReplicaCommand, DiscardUnknownCommand, SkipBlocksCommand,
};

use crate::engine::namespace::testing::world::{World, commit, without_why};
use crate::engine::namespace::view::{self, ReplicaVerdict, ReservedIdRanges};

const FAR: u64 = 1 << 32;

fn skip(first_block: u64, last_block: u64) -> Change {
    Change::SkipBlocks(SkipBlocksCommand { first_block, last_block })
}

fn discard() -> Change {
    Change::DiscardUnknown(DiscardUnknownCommand {})
}

fn next_block(world: &World) -> u64 {
    view::next_block(&world.tables).unwrap().0
}

/// Returns a state that was restored from a backup. It has block 1, and the ids up to 9 were allocated after the
/// backup.
fn old_copy() -> World {
    let mut world = World::new();
    world.write_file("/f", &[5]);
    world.own(skip(2, 9)).unwrap();
    world
}

#[test]
fn after_a_restore_new_block_and_inode_ids_skip_those_that_may_be_in_use() {
    let mut world = World::new();
    let before = world.write_file("/before", &[5]).inode_id;
    world.own(skip(2, 9)).unwrap();
    let created = world.create(1, "/after");
    assert_eq!(created.block_id, FAR);
    assert!(created.inode_id > before + FAR);
    // Datanodes that register later report ids within the skipped range. These cause no second skip.
    world.own(skip(2, 300)).unwrap();
    world.own(skip(2, FAR - 1)).unwrap();
    assert_eq!(next_block(&world), FAR + 1);
    // An id beyond the skipped range shows that this state was restored from an old copy again.
    world.own(skip(2, FAR + 1)).unwrap();
    assert_eq!(next_block(&world), 2 * FAR);
}

#[test]
fn replicas_of_skipped_blocks_are_kept_until_discard_unknown() {
    let mut world = old_copy();
    let content = commit(7, 0, 5, &[]);
    let add = Change::AddReplica(AddReplicaCommand {
        block_id: 7,
        generation: 1,
        length: 5,
        chaining_value: content.chaining_value,
        node_id: 1,
        replaces_node_id: 0,
    });
    assert_eq!(world.standing(1, 7, 1, 5), ReplicaVerdict::Contradiction);
    let refused = FsError::BlockMismatch { block: 7, generation: 1, why: String::new() };
    assert_eq!(world.own(add.clone()).map_err(without_why), Err(refused));

    world.own(discard()).unwrap();
    assert_eq!(world.standing(1, 7, 1, 5), ReplicaVerdict::Unowned);
    assert_eq!(world.own(add).unwrap().dropped.len(), 1);
    assert_eq!(
        world.standing(1, FAR, 1, 5),
        ReplicaVerdict::Contradiction,
        "of a still newer state"
    );
    let changes = world.tables.clone();
    world.own(discard()).unwrap();
    world.own(skip(2, 9)).unwrap();
    assert_eq!(world.tables, changes, "there is nothing left to do");
}

#[test]
fn only_block_ids_below_the_skipped_range_are_ambiguous() {
    let mut world = World::new();
    world.write_file("/before", &[5]);
    world.write_file("/since", &[5]);
    // Since its start, the namenode has allocated block ids from 2. A datanode registers that already has block 2.
    world.own(skip(2, 2)).unwrap();
    world.own(discard()).unwrap();
    let ids = ReservedIdRanges::of(&world.tables).unwrap();
    for (block, expected) in [(1, true), (2, true), (3, false), (FAR, false)] {
        let replica = ReplicaId { block: BlockId(block), generation: Generation(1), length: 5 };
        assert_eq!(ids.is_ambiguous(&replica), expected, "{replica:?}");
    }
}

#[test]
fn a_replica_with_an_ambiguous_id_is_kept_even_if_its_block_was_deleted() {
    let mut world = World::new();
    let older = world.create(1, "/older");
    let write = world.create(1, "/f");
    for inode_id in [older.inode_id, write.inode_id] {
        world.request(1, Change::Abandon(AbandonCommand { inode_id })).unwrap();
    }
    world.collect_all(9);
    assert_eq!(world.standing(3, write.block_id, 1, 5), ReplicaVerdict::Unowned);
    // The block of `/f` is the first since the namenode started. A datanode registers that already has that block id.
    world.own(skip(write.block_id, write.block_id)).unwrap();
    assert_eq!(world.standing(3, write.block_id, 1, 5), ReplicaVerdict::Contradiction);
    assert_eq!(world.standing(3, older.block_id, 1, 5), ReplicaVerdict::Unowned);
    world.own(discard()).unwrap();
    assert_eq!(world.standing(3, write.block_id, 1, 5), ReplicaVerdict::Unowned);
}

#[test]
fn skipping_past_the_maximum_block_id_is_refused() {
    let mut world = old_copy();
    let refused = world.own(skip(2, u64::MAX)).map_err(without_why);
    let field = "last_block".to_owned();
    assert_eq!(refused, Err(FsError::InvalidArgument { field, why: String::new() }));
    assert_eq!(next_block(&world), FAR);
}
