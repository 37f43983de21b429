//! Tests of symbolic links, and of the other changes of one entry.

use doldam_proto::FsError;
use doldam_proto::digest::FileDigest;
use doldam_proto::id::InodeId;
use doldam_proto::permissions::{Access, Permissions};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::entry_command::Change as EntryChange;
use doldam_proto::wire::{
    AppendCommand, ConcatCommand, CreateCommand, EntryCommand, EntryRemoval, EntryRename,
    EntryUpdate, ExpectedInodes, NewAccess, NewLink, SetTimesCommand,
};

use crate::engine::namespace::access::tests::{ask, chmod, denied, is, users, write};
use crate::engine::namespace::testing::world::{
    World, append_command, complete, create_command, created, flush, path,
};
use crate::engine::namespace::write::concat::tests::as_it_is;
use crate::engine::namespace::{NamespaceError, view};

fn entry(path: &str, change: EntryChange) -> Change {
    Change::Entry(EntryCommand { path: path.to_owned(), change: Some(change) })
}

pub(crate) fn symlink(target: &str, path: &str, replace: bool) -> Change {
    entry(path, EntryChange::Link(NewLink { target: target.to_owned(), replace }))
}

pub(crate) fn remove(path: &str, is_directory: bool) -> Change {
    entry(path, EntryChange::Remove(EntryRemoval { is_directory, expected: None }))
}

#[test]
fn every_use_of_a_link_as_a_file_is_refused_with_its_target() {
    let mut world = World::new();
    world.write_file("/f", &[5]);
    world.request(1, symlink("/f", "/l", false)).unwrap();
    let refusal = FsError::link("/l", "/f");
    let is_refused =
        |error: NamespaceError| matches!(error, NamespaceError::Refused(it) if it == refusal);
    for offset in [0, 99] {
        assert!(
            view::locate(&world.tables, &path("/l"), offset, 0, InodeId(0)).is_err_and(is_refused)
        );
    }
    assert!(view::tail(&world.tables, &path("/l"), None).is_err_and(is_refused));
    let inode_id = world.create(1, "/w").inode_id;
    let concat = |target, source| {
        Change::Concat(ConcatCommand {
            inode_id,
            target: Some(as_it_is(&world, target)),
            sources: vec![as_it_is(&world, source)],
            ..ConcatCommand::default()
        })
    };
    let changes = [
        Change::Append(append_command("/l", 0, 0)),
        Change::Append(AppendCommand { truncate: true, ..append_command("/l", 0, 0) }),
        concat("/l", "/f"),
        concat("/f", "/l"),
    ];
    for change in changes {
        assert_eq!(world.request(1, change).unwrap_err(), refusal);
    }
}

#[test]
fn a_link_looks_neither_empty_nor_like_a_file_with_its_text() {
    let mut world = World::new();
    for target in ["", "a\0b", &"x".repeat(4096)] {
        let refusal = world.request(1, symlink(target, "/l", false)).unwrap_err();
        assert!(matches!(refusal, FsError::InvalidArgument { .. }), "{refusal}");
    }
    world.request(1, symlink("text", "/l", false)).unwrap();
    let status = world.stat("/l");
    assert_eq!((status.length, status.permissions), (4, Permissions::LINK));
    assert_ne!(status.digest, Some(FileDigest(blake3::hash(b"text").into())));
    assert_ne!(status.digest, Some(FileDigest::empty()));
}

#[test]
fn a_link_does_not_replace_an_open_file() {
    let mut world = World::new();
    let inode = world.create(2, "/f").inode_id;
    world.request(2, flush(inode, 0, None)).unwrap();
    let refusal = world.request(1, symlink("t", "/f", true)).unwrap_err();
    assert!(matches!(refusal, FsError::LeaseHeld { .. }), "{refusal}");
}

#[test]
fn a_file_inherits_nothing_from_the_link_that_it_replaces() {
    let [ann, bob, _] = users();
    let mut world = World::new();
    ask(&mut world, &ann, symlink("t", "/l", false)).unwrap();
    let command = CreateCommand {
        overwrite: true,
        replaced_name: "l".to_owned(),
        access: Some(Box::new(NewAccess { umask: 0o027, ..NewAccess::default() })),
        ..create_command("/l")
    };
    let inode = created(ask(&mut world, &bob, Change::Create(command)).unwrap()).inode_id;
    ask(&mut world, &bob, complete(inode, 0, vec![])).unwrap();
    let status = world.stat("/l");
    assert_eq!((&*status.owner, Some(status.permissions)), ("bob", Permissions::new(0o640)));
}

#[test]
fn an_owner_sets_times_without_write_permission_from_level_12_on() {
    let [ann, bob, _] = users();
    let mut world = World::new();
    write(&mut world, &ann, "/f").unwrap();
    ask(&mut world, &ann, chmod("/f", 0o444)).unwrap();
    ask(&mut world, &ann, symlink("f", "/l", false)).unwrap();
    let touch =
        |path: &str| Change::SetTimes(SetTimesCommand { path: path.to_owned(), modified_ms: 7 });
    for (at, lacks) in [("/f", Access::Write), ("/l", Access::Change)] {
        assert_eq!(denied(ask(&mut world, &bob, touch(at))), is(lacks, at));
        ask(&mut world, &ann, touch(at)).unwrap();
    }
    world.level = 0;
    assert_eq!(denied(ask(&mut world, &ann, touch("/f"))), is(Access::Write, "/f"));
}

#[test]
fn an_update_changes_all_attributes_of_the_expected_inode_or_none() {
    let mut world = World::new();
    let inode = world.write_file("/f", &[5]).inode_id;
    let update = |expected_inode_id| {
        let update = EntryUpdate {
            permissions: Some(0o400),
            modified_ms: Some(0),
            accessed_ms: Some(0),
            expected_inode_id,
            ..EntryUpdate::default()
        };
        entry("/f", EntryChange::Update(update))
    };
    let changed = FsError::FileChanged { path: "/f".to_owned() };
    assert_eq!(world.request(1, update(inode + 1)), Err(changed));
    world.request(1, update(inode)).unwrap();
    let status = world.stat("/f");
    assert_eq!((status.permissions.bits(), status.modified_ms, status.accessed_ms), (0o400, 0, 1));
}

#[test]
fn a_removal_or_rename_affects_only_the_expected_inodes() {
    let mut world = World::new();
    world.mkdir("/d");
    world.write_file("/d/a", &[1]);
    world.write_file("/d/b", &[2]);
    let [root, directory, first, second] =
        ["/", "/d", "/d/a", "/d/b"].map(|path| world.stat(path).inode.0);
    let ids = |parent_id, inode_id| Some(ExpectedInodes { parent_id, inode_id });
    let unlink = |expected| {
        entry("/d/b", EntryChange::Remove(EntryRemoval { is_directory: false, expected }))
    };
    let rename = |to: &str, source, target| {
        entry(
            "/d/a",
            EntryChange::Rename(EntryRename { to: to.to_owned(), replace: true, source, target }),
        )
    };
    for (change, changed) in [
        (unlink(ids(root, 0)), "/d"),
        (unlink(ids(directory, first)), "/d/b"),
        (rename("/d/b", ids(root, first), None), "/d"),
        (rename("/d/b", ids(0, second), None), "/d/a"),
        (rename("/d/b", None, ids(0, first)), "/d/b"),
        (rename("/d/missing", None, ids(0, second)), "/d/missing"),
        (rename("/missing/b", None, ids(directory, 0)), "/missing"),
    ] {
        assert_eq!(
            world.request(1, change).unwrap_err(),
            FsError::FileChanged { path: changed.to_owned() }
        );
    }
    world.request(1, rename("/d/b", ids(directory, first), ids(directory, second))).unwrap();
    world.request(1, unlink(ids(directory, first))).unwrap();
    world.request(1, remove("/d", true)).unwrap();
}
