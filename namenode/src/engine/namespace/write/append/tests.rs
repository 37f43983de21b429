//! Tests of append and truncate, and that an aborted append leaves the file unchanged.

use doldam_proto::FsError;
use doldam_proto::file::FileStatus;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{
    AbandonCommand, AddReplicaCommand, AppendCommand, CreateCommand, DroppedReplica, FlushCommand,
    MarkBadReplicaCommand,
};

use crate::engine::namespace::testing::world::{
    BLOCK, World, append_command, appended, commit, commit_blocks, commit_of, complete,
    create_command, delete, dropped, flush, path, recover, without_why,
};
use crate::engine::namespace::view::{self, ReplicaVerdict};

/// Writes and closes a file, and returns its status.
fn written(world: &mut World, path: &str, lengths: &[u64]) -> FileStatus {
    world.write_file(path, lengths);
    world.stat(path)
}

fn append(path: &str, tail: u64) -> Change {
    Change::Append(append_command(path, tail, 1))
}

fn cut(path: &str, tail: u64, length: u64) -> Change {
    let command = append_command(path, tail, 1);
    Change::Append(AppendCommand { truncate: true, truncate_to: length, ..command })
}

fn abandon(inode_id: u64) -> Change {
    Change::Abandon(AbandonCommand { inode_id })
}

fn of(generation: u64, node_id: u32) -> DroppedReplica {
    DroppedReplica { generation, ..dropped(node_id, 1) }
}

#[test]
fn an_append_keeps_the_old_replicas_until_the_new_generation_is_committed() {
    let mut world = World::new();
    let file = written(&mut world, "/f", &[500]);
    let opened = appended(world.request(2, append("/f", 1)).unwrap());
    assert_eq!((opened.length, opened.block_id, opened.generation), (500, 1, 2));
    assert_eq!((opened.targets, opened.holders), (vec![1, 3], vec![1]));
    let status = world.stat("/f");
    assert_eq!(status, FileStatus { being_written: true, ..file });
    assert_eq!(opened.status, Some(status.into()));
    assert_eq!(world.shown("/f"), [(1, 500, vec![1, 2])]);
    assert_eq!(world.standing(2, 1, 1, 500), ReplicaVerdict::Good);
    assert_eq!(world.standing(3, 1, 2, 600), ReplicaVerdict::BeingWritten);

    world
        .request(
            2,
            flush(opened.status.unwrap().inode_id, 600, Some(commit_of(2, 1, 0, 600, &[1, 3]))),
        )
        .unwrap();
    assert_eq!(world.shown("/f"), [(2, 600, vec![1, 3])]);
    assert_eq!(
        world.standing(2, 1, 1, 500),
        ReplicaVerdict::Good,
        "durable, as the new one is not yet"
    );
    let done = vec![commit_of(2, 1, 0, 700, &[1, 3])];
    let outcome = world.request(2, complete(world.stat("/f").inode.0, 700, done)).unwrap();
    assert_eq!(outcome.dropped, [of(1, 1), of(1, 2)]);
    assert_eq!(world.shown("/f"), [(2, 700, vec![1, 3])]);
    assert!(!world.stat("/f").being_written);
    assert_eq!(world.standing(2, 1, 1, 500), ReplicaVerdict::Unowned);
}

#[test]
fn an_aborted_append_leaves_the_file_unchanged_and_never_reuses_a_generation_stamp() {
    let mut world = World::new();
    let file = written(&mut world, "/f", &[BLOCK, 500]);
    let inode = file.inode.0;
    world.request(2, append("/f", 2)).unwrap();
    world.allocate(2, inode, 2);
    // The writer fills the last block and one more, but has not flushed, so readers see neither.
    let finished = vec![commit_of(2, 2, 1, BLOCK, &[1, 3]), commit(3, 2, BLOCK, &[1, 2])];
    world.request(2, commit_blocks(inode, finished.clone())).unwrap();
    world.request(2, commit_blocks(inode, finished)).unwrap();
    assert_eq!(world.shown("/f"), [(1, BLOCK, vec![1, 2]), (1, 500, vec![1, 2])]);
    assert_eq!(world.standing(3, 2, 2, BLOCK), ReplicaVerdict::BeingWritten);
    let outcome = world.request(2, abandon(inode)).unwrap();
    let tail = |node_id| DroppedReplica { node_id, block_id: 2, generation: 2 };
    assert_eq!(outcome.dropped, [tail(1), tail(3), dropped(1, 3), dropped(2, 3)]);
    assert_eq!(world.stat("/f"), file);
    assert_eq!(world.standing(3, 2, 2, BLOCK), ReplicaVerdict::Unowned);
    let opened = appended(world.request(2, append("/f", 2)).unwrap());
    assert_eq!(opened.generation, 3);
    let expired = doldam_proto::wire::ExpireLeaseCommand { client_id: vec![2; 16].into() };
    world.own(Change::ExpireLease(expired)).unwrap();
    assert_eq!(world.stat("/f"), file);
}

#[test]
fn a_truncate_takes_effect_at_the_flush_and_is_undone_if_aborted_before_it() {
    let mut world = World::new();
    let file = written(&mut world, "/f", &[BLOCK, BLOCK, 9]);
    let inode = file.inode.0;
    let all = world.shown("/f");
    let opened = appended(world.request(2, cut("/f", 1, 50)).unwrap());
    assert_eq!((opened.length, opened.block_id), (50, 1));
    assert_eq!(world.shown("/f"), all);
    assert_eq!(view::file_blocks(&world.tables, file.inode, 1, 9).unwrap().len(), 2);
    let lost = FsError::InvalidArgument { field: "length".to_owned(), why: String::new() };
    let nothing_written = world.request(2, complete(inode, 0, vec![])).unwrap_err();
    assert_eq!(without_why(nothing_written), lost);
    let uncommitted = world.request(2, complete(inode, 50, vec![])).unwrap_err();
    assert!(matches!(uncommitted, FsError::BlockMismatch { block: 1, .. }));
    // Allocate a new block at the index of a truncated block that readers still see.
    let second = world.allocate(2, inode, 1).block_id;
    let finished = vec![commit_of(2, 1, 0, BLOCK, &[3]), commit(second, 1, 7, &[1, 2])];
    world.request(2, commit_blocks(inode, finished.clone())).unwrap();
    assert_eq!(world.shown("/f"), all);
    world.request(2, abandon(inode)).unwrap();
    assert_eq!((world.shown("/f"), world.stat("/f"), world.cuts("/f")), (all, file, 0));

    world.request(2, cut("/f", 1, 50)).unwrap();
    let open = Some(commit_of(3, 1, 0, 60, &[1]));
    let outcome = world.request(2, flush(inode, 60, open)).unwrap();
    assert_eq!(world.cuts("/f"), 1);
    let cut_off = [dropped(1, 2), dropped(2, 2), dropped(1, 3), dropped(2, 3)];
    assert_eq!(outcome.dropped, cut_off);
    assert_eq!(world.shown("/f"), [(3, 60, vec![1])]);
    let done = vec![commit_of(3, 1, 0, 60, &[1, 3])];
    world.request(2, complete(inode, 60, done)).unwrap();
    assert_eq!(world.shown("/f"), [(3, 60, vec![1, 3])]);
    assert_eq!(world.cuts("/f"), 1, "the rest was only more");
}

#[test]
fn a_truncate_is_counted_even_if_the_file_grows_past_its_old_length() {
    let mut world = World::new();
    let inode = written(&mut world, "/f", &[500]).inode.0;
    world.request(2, append("/f", 1)).unwrap();
    world.request(2, complete(inode, 600, vec![commit_of(2, 1, 0, 600, &[1])])).unwrap();
    assert_eq!(world.cuts("/f"), 0);
    let cut = AppendCommand { truncate: true, truncate_to: 50, ..append_command("/f", 1, 2) };
    world.request(2, Change::Append(cut)).unwrap();
    world.request(2, complete(inode, 700, vec![commit_of(3, 1, 0, 700, &[1])])).unwrap();
    assert_eq!(world.cuts("/f"), 1);
}

#[test]
fn a_truncate_at_a_block_boundary_needs_no_new_generation_stamp() {
    let mut world = World::new();
    let file = written(&mut world, "/f", &[BLOCK, 9]);
    let opened = appended(world.request(2, cut("/f", 0, BLOCK)).unwrap());
    assert_eq!((opened.length, opened.block_id), (BLOCK, 0));
    world.request(2, complete(file.inode.0, BLOCK, vec![])).unwrap();
    assert_eq!(world.shown("/f"), [(1, BLOCK, vec![1, 2])]);
    world.request(2, cut("/f", 0, 0)).unwrap();
    world.request(2, complete(file.inode.0, 0, vec![])).unwrap();
    assert_eq!(world.shown("/f"), []);
    let opened = appended(world.request(2, append("/f", 0)).unwrap());
    assert_eq!((opened.length, opened.block_id), (0, 0), "an empty file has no end to go on with");
    world.request(2, complete(file.inode.0, 0, vec![])).unwrap();
    world.request(1, delete("/f", false)).unwrap();
    world.collect_all(9);
    world.assert_empty();
}

#[test]
fn an_append_that_writes_nothing_changes_nothing() {
    let mut world = World::new();
    let file = written(&mut world, "/f", &[500]);
    world.request(2, append("/f", 1)).unwrap();
    world.request(2, flush(file.inode.0, 500, None)).unwrap();
    let outcome = world.request(2, complete(file.inode.0, 500, vec![])).unwrap();
    assert_eq!(outcome.dropped, [of(2, 1), of(2, 3)]);
    assert_eq!(world.shown("/f"), [(1, 500, vec![1, 2])]);
}

#[test]
fn committed_replicas_can_be_repaired_during_an_append() {
    let mut world = World::new();
    let file = written(&mut world, "/f", &[500]);
    let inode = file.inode.0;
    world.request(2, append("/f", 1)).unwrap();
    let bad = MarkBadReplicaCommand { block_id: 1, generation: 1, node_id: 1 };
    world.own(Change::MarkBadReplica(bad)).unwrap();
    let add = AddReplicaCommand {
        block_id: 1,
        generation: 1,
        length: 500,
        chaining_value: commit(1, 0, 1, &[]).chaining_value,
        node_id: 4,
        replaces_node_id: 1,
    };
    world.own(Change::AddReplica(add.clone())).unwrap();
    assert_eq!(world.shown("/f"), [(1, 500, vec![2, 4])]);
    // A replica with the new generation stamp that is finished but not committed must not be deleted.
    let early = AddReplicaCommand { generation: 2, length: 600, ..add };
    let outcome = world.own(Change::AddReplica(early)).unwrap();
    assert_eq!(outcome.dropped, []);

    // The whole pipeline is lost, so the write resumes from a node with the committed block.
    let refused = world.request(2, recover(inode, 1, 2, 499, 1, &[4])).unwrap_err();
    assert!(matches!(refused, FsError::InvalidArgument { field, .. } if field == "length"));
    world.request(2, recover(inode, 1, 2, 500, 1, &[4])).unwrap();
    let open = Some(commit_of(3, 1, 0, 700, &[4]));
    world.request(2, flush(inode, 700, open)).unwrap();
    assert_eq!(world.shown("/f"), [(3, 700, vec![4])]);
    world.request(2, delete("/f", false)).unwrap();
    world.collect_all(9);
    world.assert_empty();
}

#[test]
fn a_finalized_last_block_keeps_its_visible_length_until_the_next_flush() {
    let mut world = World::new();
    let file = written(&mut world, "/f", &[500]);
    let inode = file.inode.0;
    world.request(2, append("/f", 1)).unwrap();
    world.request(2, flush(inode, 500, None)).unwrap();
    world.request(2, commit_blocks(inode, vec![commit_of(2, 1, 0, BLOCK, &[3])])).unwrap();
    assert_eq!(world.shown("/f"), [(2, 500, vec![3])]);
    let next = Change::Flush(FlushCommand { inode_id: inode, length: BLOCK, ..Default::default() });
    world.request(2, next).unwrap();
    assert_eq!(world.shown("/f"), [(2, BLOCK, vec![3])]);
}

#[test]
fn append_refuses_a_second_writer_a_missing_file_and_invalid_arguments() {
    let mut world = World::new();
    let file = written(&mut world, "/f", &[500]);
    world.mkdir("/d");
    let mut refused = |client, change| without_why(world.request(client, change).unwrap_err());
    let text = |path: &str| path.to_owned();
    assert_eq!(refused(2, append("/n", 0)), FsError::NotFound { path: text("/n") });
    assert_eq!(refused(2, append("/d", 0)), FsError::IsADirectory { path: text("/d") });
    assert_eq!(refused(2, append("/", 0)), FsError::IsADirectory { path: text("/") });
    let wrong = |field: &str| FsError::InvalidArgument { field: text(field), why: String::new() };
    assert_eq!(refused(2, cut("/f", 1, 501)), wrong("truncate_to"));
    let other =
        Change::Append(AppendCommand { expected_inode_id: 99, ..append_command("/f", 1, 1) });
    assert_eq!(refused(2, other), FsError::FileChanged { path: text("/f") });
    let mismatch =
        |block, generation| FsError::BlockMismatch { block, generation, why: String::new() };
    assert_eq!(refused(2, append("/f", 0)), mismatch(1, 1), "it ends inside of block 1");
    assert_eq!(refused(2, cut("/f", 1, 0)), mismatch(1, 1), "it ends inside of none");
    let stranger = AppendCommand {
        tail_holders: vec![3],
        tail_targets: vec![3],
        ..append_command("/f", 1, 1)
    };
    assert_eq!(refused(2, Change::Append(stranger)), wrong("tail_holders"));

    world.request(2, append("/f", 1)).unwrap();
    let held = FsError::LeaseHeld { path: text("/f"), holder: text("appender"), ends_in_secs: 0 };
    for take_over in [false, true] {
        let command = AppendCommand { take_over, ..append_command("/f", 1, 1) };
        assert_eq!(world.request(3, Change::Append(command)).unwrap_err(), held);
        let command = CreateCommand { take_over, overwrite: true, ..create_command("/f") };
        assert_eq!(world.request(3, Change::Create(command)).unwrap_err(), held);
    }
    let writer = view::writer_of_path(&world.tables, &path("/f")).unwrap().unwrap();
    assert!(writer.visible && writer.inode == file.inode);
}
