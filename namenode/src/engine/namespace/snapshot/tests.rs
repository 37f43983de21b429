//! Tests that a snapshot's contents never change, and are freed once no snapshot contains them.

use std::cell::Cell;
use std::ops::Bound;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::file::FileStatus;
use doldam_proto::id::{BlockId, InodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{
    AppendCommand, CreateSnapshotCommand, DeleteSnapshotCommand, SetReplicationCommand,
};

use crate::engine::namespace::garbage::ITEMS_MAX;
use crate::engine::namespace::testing::world::{
    BLOCK, World, append_command, appended, commit, complete, create, delete, flush, mkdir, path,
    rename, without_why,
};
use crate::engine::namespace::view;
use crate::engine::tables::{StoreError, Table, Tables, Visit};

pub(crate) fn snapshot(path: &str, name: &str) -> Change {
    let (path, name) = (path.to_owned(), name.to_owned());
    Change::CreateSnapshot(CreateSnapshotCommand { path, name })
}

pub(crate) fn delete_snapshot(path: &str, name: &str) -> Change {
    let (path, name) = (path.to_owned(), name.to_owned());
    Change::DeleteSnapshot(DeleteSnapshotCommand { path, name })
}

fn names(world: &World, text: &str) -> Vec<String> {
    let page = view::list(&world.tables, &path(text), "", 0).unwrap();
    page.entries.into_iter().map(|entry| entry.path).collect()
}

/// Returns the id and length of each block that `locate` reports for a file.
fn blocks(world: &World, text: &str) -> Vec<(u64, u64)> {
    let located = view::locate(&world.tables, &path(text), 0, 0, InodeId(0)).unwrap();
    assert!(located.blocks.iter().all(|block| !block.good.is_empty()));
    located.blocks.iter().map(|block| (block.id.0, block.length)).collect()
}

#[test]
fn a_snapshot_is_unaffected_by_later_changes() {
    let mut world = World::new();
    world.mkdir("/d/sub");
    let kept: FileStatus = {
        world.write_file("/d/sub/f", &[BLOCK, 7]);
        world.write_file("/d/g", &[5]);
        world.stat("/d/sub/f")
    };
    let before = world.stat("/d").below;
    world.request(1, snapshot("/d", "s")).unwrap();
    world.write_over("/d/g", &[9], true);
    world.write_file("/d/new", &[1]);
    let set = SetReplicationCommand {
        path: "/d/sub/f".to_owned(),
        replication: 1,
        needs_replicas: false,
    };
    world.request(1, Change::SetReplication(set)).unwrap();
    world.request(1, rename("/d/sub", "/elsewhere", false)).unwrap();
    world.request(1, delete("/elsewhere/f", false)).unwrap();
    world.request(1, mkdir("/elsewhere/later", false)).unwrap();
    world.collect_all(2);

    assert_eq!(names(&world, "/d"), ["g", "new"]);
    assert_eq!(names(&world, "/d/.snapshot"), ["s"]);
    assert_eq!(names(&world, "/d/.snapshot/s"), ["g", "sub"]);
    assert_eq!(names(&world, "/d/.snapshot/s/sub"), ["f"]);
    let shown = world.stat("/d/.snapshot/s/sub/f");
    assert_eq!(shown, FileStatus { path: shown.path.clone(), ..kept });
    assert_eq!(blocks(&world, "/d/.snapshot/s/sub/f"), [(1, BLOCK), (2, 7)]);
    assert_eq!(blocks(&world, "/d/.snapshot/s/g"), [(3, 5)]);
    assert_eq!(world.stat("/d/.snapshot/s").below, before);

    world.request(1, delete_snapshot("/d", "s")).unwrap();
    assert!(!world.exists("/d/.snapshot/s"));
    world.collect_all(1);
    for (path, recursive) in [("/d", true), ("/elsewhere", true)] {
        world.request(1, delete(path, recursive)).unwrap();
    }
    world.collect_all(3);
    world.assert_empty();
}

#[test]
fn a_snapshot_keeps_the_content_of_files_that_are_later_appended_to_or_truncated() {
    let mut world = World::new();
    world.mkdir("/d");
    let file = world.write_file("/d/f", &[BLOCK, 100]);
    world.request(1, snapshot("/d", "short")).unwrap();
    let tail = append_command("/d/f", 2, 1);
    let opened = appended(world.request(1, Change::Append(tail)).unwrap());
    let longer = doldam_proto::wire::BlockCommit {
        generation: opened.generation,
        ..commit(2, 1, 150, &[1, 3])
    };
    world.request(1, complete(file.inode_id, BLOCK + 150, vec![longer])).unwrap();
    assert_eq!(blocks(&world, "/d/.snapshot/short/f"), [(1, BLOCK), (2, 100)]);

    world.request(1, snapshot("/d", "long")).unwrap();
    let cut = AppendCommand {
        truncate: true,
        truncate_to: BLOCK + 30,
        ..append_command("/d/f", 2, opened.generation)
    };
    let opened = appended(world.request(1, Change::Append(cut)).unwrap());
    assert_eq!((opened.length, opened.again, opened.block_id), (BLOCK, 30, 0));
    let other = world.allocate(1, file.inode_id, 1).block_id;
    let commits = vec![commit(other, 1, 30, &[1, 2])];
    world.request(1, complete(file.inode_id, BLOCK + 30, commits)).unwrap();
    world.collect_all(2);
    assert_eq!(blocks(&world, "/d/f"), [(1, BLOCK), (other, 30)]);
    assert_eq!(blocks(&world, "/d/.snapshot/long/f"), [(1, BLOCK), (2, 150)]);
    assert_eq!(blocks(&world, "/d/.snapshot/short/f"), [(1, BLOCK), (2, 100)]);

    world.request(1, delete_snapshot("/d", "long")).unwrap();
    world.collect_all(2);
    assert_eq!(blocks(&world, "/d/.snapshot/short/f"), [(1, BLOCK), (2, 100)]);
    world.request(1, delete_snapshot("/d", "short")).unwrap();
    world.request(1, delete("/d", true)).unwrap();
    world.collect_all(2);
    world.assert_empty();
}

#[test]
fn a_snapshot_captures_an_open_file_at_its_flushed_length() {
    let mut world = World::new();
    let write = world.create(1, "/f");
    world.create(2, "/invisible");
    world
        .request(1, flush(write.inode_id, 9, Some(commit(write.block_id, 0, 9, &[1, 2]))))
        .unwrap();
    world.request(1, snapshot("/", "s")).unwrap();
    assert_eq!(names(&world, "/.snapshot/s"), ["f"]);
    let last = commit(write.block_id, 0, 50, &[1, 2]);
    world.request(1, complete(write.inode_id, 50, vec![last])).unwrap();
    let shown = world.stat("/.snapshot/s/f");
    assert_eq!((shown.length, shown.being_written), (9, false));
    assert_eq!(blocks(&world, "/.snapshot/s/f"), [(write.block_id, 9)]);
}

/// Returns the number of blocks in the tables, whether or not a reader can see them.
fn blocks_left(world: &World) -> usize {
    view::blocks_after(&world.tables, BlockId(0), 100).unwrap().len()
}

#[test]
fn a_deleted_file_keeps_only_the_blocks_that_a_snapshot_references() {
    let mut world = World::new();
    world.mkdir("/d/sub");
    for (number, name) in ["/d/f", "/d/sub/f"].into_iter().enumerate() {
        let file = world.write_file(name, &[BLOCK]);
        world.request(1, snapshot("/d", &format!("short{number}"))).unwrap();
        appended(world.request(1, Change::Append(append_command(name, 0, 0))).unwrap());
        let more = world.allocate(1, file.inode_id, 1).block_id;
        let commits = vec![commit(more, 1, 40, &[1, 2])];
        world.request(1, complete(file.inode_id, BLOCK + 40, commits)).unwrap();
    }
    world.request(1, snapshot("/d", "long")).unwrap();
    for path in ["/d/f", "/d/sub"] {
        world.request(1, delete(path, true)).unwrap();
    }
    world.collect_all(2);
    assert_eq!(blocks_left(&world), 4);
    world.request(1, delete_snapshot("/d", "long")).unwrap();
    world.collect_all(2);
    assert_eq!(blocks_left(&world), 3, "the second snapshot was made when /d/f was longer");
    world.request(1, delete_snapshot("/d", "short1")).unwrap();
    world.collect_all(2);
    assert_eq!(blocks_left(&world), 1);
    assert_eq!(blocks(&world, "/d/.snapshot/short0/f").len(), 1);
}

#[test]
fn truncated_blocks_are_kept_only_if_a_snapshot_references_them() {
    let mut world = World::new();
    let file = world.write_file("/f", &[BLOCK, BLOCK]);
    world.request(1, snapshot("/", "short")).unwrap();
    appended(world.request(1, Change::Append(append_command("/f", 0, 0))).unwrap());
    let more = world.allocate(1, file.inode_id, 2).block_id;
    let commits = vec![commit(more, 2, 40, &[1, 2])];
    world.request(1, complete(file.inode_id, 2 * BLOCK + 40, commits)).unwrap();
    let cut = AppendCommand { truncate: true, truncate_to: BLOCK, ..append_command("/f", 0, 0) };
    appended(world.request(1, Change::Append(cut)).unwrap());
    world.request(1, complete(file.inode_id, BLOCK, Vec::new())).unwrap();
    world.collect_all(2);
    assert_eq!(blocks_left(&world), 2);
    assert_eq!(blocks(&world, "/.snapshot/short/f").len(), 2);
}

#[test]
fn an_in_place_truncate_fails_if_a_snapshot_was_taken_after_it_began() {
    let mut world = World::new();
    let file = world.write_file("/f", &[100]);
    let cut = AppendCommand { truncate: true, truncate_to: 30, ..append_command("/f", 1, 1) };
    let opened = appended(world.request(1, Change::Append(cut)).unwrap());
    world.request(1, snapshot("/", "s")).unwrap();
    let short = doldam_proto::wire::BlockCommit {
        generation: opened.generation,
        ..commit(1, 0, 30, &[1, 3])
    };
    let refused = world.request(1, complete(file.inode_id, 30, vec![short])).unwrap_err();
    assert!(matches!(refused, FsError::BlockMismatch { .. }), "{refused}");
    assert_eq!(blocks(&world, "/.snapshot/s/f"), [(1, 100)]);
}

#[test]
fn snapshots_are_read_only_and_prevent_deleting_their_directory() {
    let mut world = World::new();
    world.mkdir("/d/e");
    world.write_file("/d/e/f", &[5]);
    world.request(1, snapshot("/d/e", "s")).unwrap();
    let not_allowed = |path: &str| {
        Err(FsError::NotAllowed { path: path.to_owned(), why: String::new(), cause: None })
    };
    for (change, text) in [
        (delete("/d", true), "/d"),
        (delete("/d/e", true), "/d/e"),
        (delete("/d/e/.snapshot/s/f", false), "/d/e/.snapshot/s/f"),
        (create("/d/e/.snapshot/s/g"), "/d/e/.snapshot/s/g"),
        (mkdir("/.snapshot", false), "/.snapshot"),
        (rename("/d/e/f", "/d/.snapshot", false), "/d/.snapshot"),
    ] {
        assert_eq!(world.request(1, change).map_err(without_why), not_allowed(text));
    }
    let there = FsError::AlreadyExists { path: "/d/e/.snapshot/s".to_owned() };
    assert_eq!(world.request(1, snapshot("/d/e", "s")), Err(there));
    assert!(world.request(1, snapshot("/d/e", "a/b")).is_err());
    assert!(world.request(1, snapshot("/d/e", &"x".repeat(300))).is_err());
    assert!(world.request(1, delete_snapshot("/d/e", &"x".repeat(300))).is_err());
    world.request(1, rename("/d/e", "/moved", false)).unwrap();
    assert_eq!(names(&world, "/moved/.snapshot/s"), ["f"]);
    world.request(1, delete("/d", true)).unwrap();
}

#[test]
fn a_refused_delete_names_the_directory_that_has_snapshots() {
    let mut world = World::new();
    world.mkdir("/d/a");
    world.mkdir("/d/b/c");
    world.request(1, snapshot("/d/b/c", "s")).unwrap();
    let refusal = |world: &mut World, path: &str| {
        world.request(1, delete(path, true)).unwrap_err().to_string()
    };
    assert_eq!(refusal(&mut world, "/d"), "/d: /d/b/c has snapshots; delete them first");
    assert_eq!(refusal(&mut world, "/d/b/c"), "/d/b/c: it has snapshots; delete them first");
    world.fill((0..1000).map(|name| mkdir(&format!("/d/{name:03}"), false)));
    let vague = "/d: a directory under /d has snapshots; delete them first";
    assert_eq!(refusal(&mut world, "/d"), vague, "nobody waits until all is looked through");
}

/// Wraps the tables and counts the entries read from them.
pub(crate) struct Counting<'t> {
    pub(crate) tables: &'t dyn Tables,
    pub(crate) seen: Cell<usize>,
}

impl Tables for Counting<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.seen.set(self.seen.get() + 1);
        self.tables.get(table, key)
    }

    fn scan_prefix(
        &self,
        table: Table,
        prefix: &[u8],
        from: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.tables.scan_prefix(table, prefix, from, &mut |key, value| {
            self.seen.set(self.seen.get() + 1);
            visit(key, value)
        })
    }
}

#[test]
fn listing_a_snapshot_does_not_scan_the_history_of_other_directories() {
    let mut world = World::new();
    for directory in ["/a", "/b"] {
        world.fill((0..400).map(|name| mkdir(&format!("{directory}/{name:03}"), true)));
        world.request(1, snapshot(directory, "s")).unwrap();
    }
    let in_both =
        |name| ["/a", "/b"].map(|directory| delete(&format!("{directory}/{name:03}"), false));
    world.fill((0..400).filter(|name| name % 3 > 0).flat_map(in_both));
    let all: Vec<String> = (0..400).map(|name| format!("{name:03}")).collect();
    assert_eq!(names(&world, "/a/.snapshot/s"), all);
    assert_eq!(names(&world, "/b/.snapshot/s"), all);
    let counting = Counting { tables: &world.tables, seen: Cell::new(0) };
    let last = view::list(&counting, &path("/a/.snapshot/s"), "398", 0).unwrap();
    assert_eq!(last.entries.len(), 1);
    assert!(counting.seen.get() < 200, "{} entries for one name", counting.seen.get());
}

/// Returns the files below a path, as `fsck` finds them.
fn walked(world: &World, text: &str) -> Vec<String> {
    let slice =
        view::walk(&world.tables, view::Walker::Unrestricted, &path(text), None, 100).unwrap();
    slice.files.into_iter().map(|file| file.path).collect()
}

#[test]
fn a_deleted_directory_keeps_only_the_files_that_snapshots_reference() {
    let mut world = World::new();
    world.mkdir("/d/a/sub");
    world.write_file("/d/a/old", &[1]);
    world.request(1, snapshot("/d", "first")).unwrap();
    world.write_file("/d/a/sub/between", &[2]);
    world.write_file("/d/a/between", &[3]);
    world.request(1, snapshot("/d", "second")).unwrap();
    world.write_file("/d/a/sub/new", &[4]);
    world.write_file("/d/a/new", &[5]);
    world.request(1, delete("/d/a", true)).unwrap();
    let lengths = |world: &World| -> Vec<u64> {
        let ids = view::blocks_after(&world.tables, BlockId(0), 99).unwrap();
        let block = |id| view::block(&world.tables, id).unwrap().unwrap().length;
        ids.into_iter().map(block).collect()
    };
    assert_eq!(lengths(&world), [1, 2, 3, 4, 5]);
    world.collect_all(2);
    assert_eq!(lengths(&world), [1, 2, 3], "nobody sees the others");
    let second =
        ["a/between", "a/old", "a/sub/between"].map(|it| format!("/d/.snapshot/second/{it}"));
    assert_eq!(walked(&world, "/d/.snapshot/second"), second);
    world.request(1, delete_snapshot("/d", "second")).unwrap();
    world.collect_all(2);
    assert_eq!(lengths(&world), [1], "the first is older");
    assert_eq!(walked(&world, "/d/.snapshot/first"), ["/d/.snapshot/first/a/old"]);
    assert_eq!(names(&world, "/d/.snapshot/first/a"), ["old", "sub"]);
    world.request(1, delete_snapshot("/d", "first")).unwrap();
    world.collect_all(2);
    assert_eq!(lengths(&world), [0; 0]);
}

#[test]
fn garbage_collection_in_one_batch_keeps_the_blocks_that_a_snapshot_references() {
    let mut world = World::new();
    world.mkdir("/d/a/sub");
    for path in ["/d/a/changed", "/d/a/sub/f"] {
        world.write_file(path, &[BLOCK]);
    }
    world.request(1, snapshot("/d", "s")).unwrap();
    let command = SetReplicationCommand {
        path: "/d/a/changed".to_owned(),
        replication: 2,
        needs_replicas: false,
    };
    world.request(1, Change::SetReplication(command)).unwrap();
    world.request(1, delete("/d/a", true)).unwrap();
    world.collect_all(ITEMS_MAX);
    assert_eq!(blocks_left(&world), 2);
    for path in ["/d/.snapshot/s/a/changed", "/d/.snapshot/s/a/sub/f"] {
        assert_eq!(blocks(&world, path).len(), 1, "{path}");
    }
}

#[test]
fn a_walk_covers_either_the_live_tree_or_a_single_snapshot() {
    let mut world = World::new();
    world.write_file("/f", &[BLOCK, 1]);
    world.request(1, snapshot("/", "s")).unwrap();
    world.request(1, delete("/f", false)).unwrap();
    world.collect_all(2);
    assert_eq!(walked(&world, "/"), [""; 0]);
    assert_eq!(walked(&world, "/.snapshot/s"), ["/.snapshot/s/f"]);
    assert_eq!(walked(&world, "/.snapshot/s/f"), ["/.snapshot/s/f"]);
    let inode = view::stat(&world.tables, &path("/.snapshot/s/f")).unwrap().inode;
    let below = path("/.snapshot/s");
    let blocks = view::file_blocks_below(&world.tables, &below, inode, 0, 9).unwrap();
    assert_eq!(blocks.iter().map(|block| block.length).collect::<Vec<_>>(), [BLOCK, 1]);
    assert!(
        view::walk(&world.tables, view::Walker::Unrestricted, &path("/.snapshot"), None, 1)
            .is_err()
    );
}
