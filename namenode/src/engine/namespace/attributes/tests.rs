//! Tests of setting replication, times, owners and permissions.

use doldam_proto::FsError;
use doldam_proto::id::BlockId;
use doldam_proto::limits::READS_NOTED_MAX;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    NoteReadsCommand, SetAttributesCommand, SetReplicationCommand, SetReplicationOutcome,
    SetTimesCommand,
};

use crate::engine::namespace::testing::world::{BLOCK, World, without_why};
use crate::engine::namespace::view;

fn set_replication(path: &str, replication: u32) -> Change {
    Change::SetReplication(SetReplicationCommand {
        path: path.to_owned(),
        replication,
        needs_replicas: false,
    })
}

#[test]
fn changing_the_replication_factor_marks_blocks_under_or_over_replicated() {
    let mut world = World::new();
    world.write_file("/f", &[BLOCK, 1]);
    let previous = |previous| Some(Kind::SetReplication(SetReplicationOutcome { previous }));
    let both = [BlockId(1), BlockId(2)];
    for (replication, before, touched, debts) in [
        (3, 2, &[1, 2][..], &both[..]),
        (1, 3, &[1, 2], &both),
        (1, 1, &[], &both),
        (2, 1, &[1, 2], &[]),
    ] {
        let outcome = world.request(1, set_replication("/f", replication)).unwrap();
        assert_eq!(outcome.kind, previous(before));
        assert_eq!(outcome.touched_blocks, touched);
        assert_eq!(view::debts(&world.tables, BlockId(0), 9).unwrap(), debts);
        let few = if replication > 2 { 2 } else { 0 };
        assert_eq!(view::totals(&world.tables).unwrap().under_replicated, few);
        assert_eq!(world.stat("/f").replication, replication);
    }
    assert_eq!(view::debts(&world.tables, BlockId(1), 1).unwrap(), []);
}

#[test]
fn replication_is_for_files_and_within_its_limits() {
    let mut world = World::new();
    world.mkdir("/d");
    world.write_file("/f", &[1]);
    let wrong = FsError::InvalidArgument { field: "replication".to_owned(), why: String::new() };
    for (path, replication, refusal) in [
        ("/f", 0, wrong.clone()),
        ("/f", 17, wrong),
        ("/d", 2, FsError::IsADirectory { path: "/d".to_owned() }),
        ("/n", 2, FsError::NotFound { path: "/n".to_owned() }),
    ] {
        let found = world.request(1, set_replication(path, replication)).unwrap_err();
        assert_eq!(without_why(found), refusal);
    }
}

#[test]
fn set_times_sets_the_modification_time_of_files_and_directories() {
    let mut world = World::new();
    world.mkdir("/d");
    world.write_file("/f", &[1]);
    for path in ["/d", "/f", "/"] {
        let change = SetTimesCommand { path: path.to_owned(), modified_ms: 42 };
        world.request(1, Change::SetTimes(change)).unwrap();
        assert_eq!(world.stat(path).modified_ms, 42);
    }
    let change = SetTimesCommand { path: "/n".to_owned(), modified_ms: 42 };
    let refusal = FsError::NotFound { path: "/n".to_owned() };
    assert_eq!(world.request(1, Change::SetTimes(change)), Err(refusal));
}

#[test]
fn access_times_are_recorded_only_for_existing_files() {
    let mut world = World::new();
    let file = world.write_file("/f", &[1]).inode_id;
    let gone = world.write_file("/gone", &[1]).inode_id;
    world.mkdir("/d");
    let directory = world.stat("/d").inode.0;
    world.request(1, crate::engine::namespace::testing::world::delete("/gone", false)).unwrap();
    let note = |inode_ids| Change::NoteReads(NoteReadsCommand { inode_ids });
    world.own(note(vec![file, gone, directory, 99])).unwrap();
    assert_eq!(world.stat("/f").accessed_ms, world.time_ms());
    assert_eq!(world.stat("/d").accessed_ms, 0);
    let command = SetAttributesCommand { path: "/f".into(), accessed_ms: 5, ..Default::default() };
    world.request(1, Change::SetAttributes(command)).unwrap();
    assert_eq!(world.stat("/f").accessed_ms, 5);
    let refusal = world.own(note(vec![file; READS_NOTED_MAX + 1])).unwrap_err();
    assert!(matches!(refusal, FsError::InvalidArgument { field, .. } if field == "inode_ids"));
}

#[test]
fn invalid_owners_groups_and_permissions_are_refused() {
    let mut world = World::new();
    world.mkdir("/d");
    let before = world.stat("/d");
    for (field, owner, group, permissions) in [
        ("owner", " a", "staff", 0o700),
        ("group", "ann", "a,b", 0o700),
        ("permissions", "ann", "staff", 0o2755),
    ] {
        let path = "/d".to_owned();
        let owner = owner.to_owned();
        let group = group.to_owned();
        let permissions = Some(permissions);
        let command = SetAttributesCommand { path, owner, group, permissions, accessed_ms: 5 };
        let refusal = world.request(1, Change::SetAttributes(command)).unwrap_err();
        let expected = FsError::InvalidArgument { field: field.to_owned(), why: String::new() };
        assert_eq!(without_why(refusal), expected);
        assert_eq!(world.stat("/d"), before);
    }
}
