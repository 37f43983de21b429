//! Tests of which entries can move to the trash, their paths in it, and their expiry.

use doldam_proto::FsError;
use doldam_proto::wire::Command;
use doldam_proto::wire::outcome::Kind;

use crate::engine::namespace::access::tests::caller;
use crate::engine::namespace::testing::world::{
    World, delete, expire_trash, rename, trash, without_why,
};
use crate::engine::namespace::view::{TrashPage, trash_page};

/// Moves a path to the trash, and returns its new path.
fn move_to_trash(world: &mut World, path: &str) -> String {
    match world.request(1, trash(path, true)).unwrap().kind {
        Some(Kind::Trash(moved)) => moved.path,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_trashed_entry_keeps_its_path_and_content_and_can_be_restored() {
    let mut world = World::new();
    let file = world.write_file("/a", &[5]);
    world.mkdir("/d/e");
    assert_eq!(move_to_trash(&mut world, "/a"), "/.trash/ann/1970-01-01T000001Z/a");
    assert_eq!(move_to_trash(&mut world, "/d"), "/.trash/ann/1970-01-01T000001Z/d");
    assert!(!world.exists("/a") && world.exists("/.trash/ann/1970-01-01T000001Z/d/e"));
    world.request(1, rename("/.trash/ann/1970-01-01T000001Z/a", "/a", false)).unwrap();
    assert_eq!(world.stat("/a").inode.0, file.inode_id);
    world.request(1, delete("/a", false)).unwrap();
}

#[test]
fn deletions_of_one_path_in_one_second_never_collide() {
    let mut world = World::new();
    let mut places = Vec::new();
    for _ in 0..4 {
        world.write_file("/a", &[5]);
        places.push(move_to_trash(&mut world, "/a"));
    }
    // A directory replaces the deleted file, and its child is deleted first.
    world.mkdir("/a/b");
    places.push(move_to_trash(&mut world, "/a/b"));
    places.push(move_to_trash(&mut world, "/a"));
    assert!(places.iter().all(|place| world.exists(place)), "{places:?}");
    places.sort();
    places.dedup();
    assert_eq!(places.len(), 6);
}

#[test]
fn a_path_that_cannot_be_deleted_cannot_be_moved_to_the_trash() {
    let mut world = World::new();
    world.mkdir("/d/e");
    let refused = |world: &mut World, path: &str, recursive| {
        without_why(world.request(1, trash(path, recursive)).unwrap_err())
    };
    let path = |path: &str| path.to_owned();
    assert_eq!(refused(&mut world, "/d", false), FsError::DirectoryNotEmpty { path: path("/d") });
    assert_eq!(refused(&mut world, "/x", true), FsError::NotFound { path: path("/x") });
    let place = move_to_trash(&mut world, "/d");
    for path in ["/", "/.trash", &place] {
        let expected =
            FsError::NotAllowed { path: path.to_owned(), why: String::new(), cause: None };
        assert_eq!(refused(&mut world, path, true), expected);
    }
    let deep = format!("/{}", "n/".repeat(255));
    world.mkdir(&deep);
    assert!(matches!(refused(&mut world, &deep, true), FsError::InvalidPath { .. }));
}

#[test]
fn trash_expires_by_elapsed_time_regardless_of_the_wall_clock() {
    let mut world = World::new();
    assert_eq!(expire_trash(&mut world, 1000, 10, 1), 0);
    world.write_file("/a", &[5]);
    let first = move_to_trash(&mut world, "/a");
    assert_eq!(expire_trash(&mut world, 60, 100, 1), 0);
    world.write_file("/b", &[5]);
    // The wall clock jumped by a century.
    let command = Command { time_ms: 4_000_000_000_000, ..world.command(1, trash("/b", false)) };
    world.run(command).unwrap();
    assert_eq!(expire_trash(&mut world, 39, 100, 1), 0);
    assert_eq!(expire_trash(&mut world, 1, 100, 1), 1);
    assert!(!world.exists(&first) && world.exists("/.trash/ann/2096-10-02T070640Z/b"));
    assert_eq!(expire_trash(&mut world, 60, 100, 1), 1);
    world.collect_all(1);
    assert!(world.on_disk.is_empty());
}

#[test]
fn entries_created_directly_in_the_trash_do_not_expire() {
    let mut world = World::new();
    world.mkdir("/.trash/ann/mine");
    world.write_file("/.trash/note", &[5]);
    assert_eq!(expire_trash(&mut world, 1000, 10, 2), 0);
    assert!(world.exists("/.trash/ann/mine") && world.exists("/.trash/note"));
}

#[test]
fn the_trash_listing_is_paginated_and_omits_intermediate_directories() {
    let mut world = World::new();
    for path in ["/a", "/d/b", "/d/c"] {
        world.mkdir("/d/e/f");
        world.write_file(path, &[5]);
    }
    for path in ["/d/c", "/d/e", "/a", "/d"] {
        move_to_trash(&mut world, path);
    }
    world.mkdir("/.trash/ann/mine/empty");
    let (mut found, mut from) = (Vec::new(), String::new());
    loop {
        let page = trash_page(&world.tables, &caller("ann", &[]), &from, 1).unwrap();
        found.extend(page.entries.into_iter().map(|entry| entry.status.path));
        let Some(next) = page.next else { break };
        from = next;
    }
    let originals: Vec<&str> = found.iter().map(|path| &path[path.find('Z').unwrap()..]).collect();
    assert_eq!(originals[..3], ["Z/a", "Z/d/c", "Z/d/e"]);
    assert!(originals[3].ends_with("/d") && originals.len() == 4, "{originals:?}");
    assert_eq!(trash_page(&world.tables, &caller("ann", &[]), "", 0).unwrap().entries.len(), 4);
    assert_eq!(
        trash_page(&world.tables, &caller("ben", &[]), "", 0).unwrap(),
        TrashPage::default()
    );
}
