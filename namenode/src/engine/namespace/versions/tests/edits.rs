//! Tests what an edit keeps of its version, and who may lock it.

use doldam_proto::FsError;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{CreateCommand, LockRange, NewAccess, SetLocksCommand, SetXattrCommand};

use super::{bucket, delete_version, enable, listed, put};
use crate::engine::namespace::past::testing::{chmod, user};
use crate::engine::namespace::testing::world::{
    World, commit, complete, create_command, created, path, rename,
};
use crate::engine::namespace::view;

/// Replaces `/b/f` with an edit of it, or else with an unrelated file.
fn replace(world: &mut World, is_edit: bool) {
    let edited = if is_edit { world.stat("/b/f").inode.0 } else { 0 };
    try_replace(world, edited).unwrap();
}

fn try_replace(world: &mut World, edited_inode_id: u64) -> Result<(), FsError> {
    let command = CreateCommand {
        overwrite: true,
        replaced_name: "f".to_owned(),
        access: Some(Box::new(NewAccess { edited_inode_id, ..NewAccess::default() })),
        ..create_command("/b/f")
    };
    let write = created(world.request(1, Change::Create(command)).unwrap());
    let commits = vec![commit(write.block_id, 0, 7, &[1, 2])];
    world.request(1, complete(write.inode_id, 7, commits)).map(drop)
}

fn identity(world: &World, path: &str) -> u64 {
    let status = world.stat(path);
    status.first_inode.unwrap_or(status.inode).0
}

fn lock_as(world: &mut World, name: &str, inode_id: u64) -> Result<(), FsError> {
    let before = world.caller.replace(user(name));
    let ranges = vec![LockRange { first: 0, last: 0, exclusive: false }];
    let command = SetLocksCommand { inode_id, ranges, ..Default::default() };
    let locked = world.request(2, Change::SetLocks(command)).map(drop);
    world.caller = before;
    locked
}

fn add_note(world: &mut World) {
    let (name, value) = ("user.note".to_owned(), "kept".into());
    let note = SetXattrCommand { path: "/b/f".to_owned(), name, value, mode: 0 };
    world.request(1, Change::SetXattr(note)).unwrap();
}

fn has_note(world: &World) -> bool {
    !view::xattrs(&world.tables, &path("/b/f"), "user.note").unwrap().is_empty()
}

#[test]
fn an_edit_needs_its_version_and_gives_no_attributes_to_a_writer_who_may_not_read() {
    let mut world = bucket();
    put(&mut world, "f", 5);
    add_note(&mut world);
    let first = identity(&world, "/b/f");
    world.request(1, chmod("/b", 0o777)).unwrap();
    world.request(1, chmod("/b/f", 0o622)).unwrap();
    world.caller = Some(user("ann"));
    replace(&mut world, true);
    assert_eq!((identity(&world, "/b/f"), has_note(&world)), (first, false));
    assert!(matches!(try_replace(&mut world, first), Err(FsError::FileChanged { .. })));
}

#[test]
fn only_an_edit_keeps_the_identity_and_the_extended_attributes() {
    for is_enabled in [true, false] {
        let mut world = bucket();
        put(&mut world, "f", 5);
        world.request(1, enable(is_enabled)).unwrap();
        add_note(&mut world);
        let first = identity(&world, "/b/f");
        for is_edit in [true, true, false] {
            replace(&mut world, is_edit);
            assert_eq!(identity(&world, "/b/f") == first, is_edit);
            assert_eq!(has_note(&world), is_edit);
        }
    }
}

#[test]
fn a_private_file_cannot_be_locked_once_its_first_version_is_gone() {
    let mut world = bucket();
    let version = put(&mut world, "f", 5);
    let first = identity(&world, "/b/f");
    replace(&mut world, true);
    world.request(1, delete_version("f", version)).unwrap();
    world.request(1, rename("/b/f", "/b/g", false)).unwrap();
    for (mode, is_allowed) in [(0o600, false), (0o644, true)] {
        world.request(1, chmod("/b/g", mode)).unwrap();
        assert_eq!(lock_as(&mut world, "ann", first).is_ok(), is_allowed, "{mode:o}");
    }
}

#[test]
fn a_version_that_returns_shares_its_identity_with_no_current_file() {
    for edits in [1, 2] {
        let mut world = bucket();
        put(&mut world, "f", 5);
        let first = identity(&world, "/b/f");
        for _ in 0..=edits {
            replace(&mut world, true);
        }
        let remove_latest = |world: &mut World| {
            let latest = listed(world)[0].version_id;
            world.request(1, delete_version("f", latest)).unwrap();
        };
        remove_latest(&mut world);
        assert_eq!(identity(&world, "/b/f"), first, "an edit was undone");
        world.request(1, rename("/b/f", "/b/g", false)).unwrap();
        remove_latest(&mut world);
        assert_eq!(identity(&world, "/b/g"), first);
        assert_ne!(identity(&world, "/b/f"), first);
    }
}
