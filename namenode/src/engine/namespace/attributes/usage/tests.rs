//! Tests that content summaries follow every change, that they are computed for metadata from an older release, and
//! that new files inherit the defaults of the nearest directory.

use doldam_proto::file::{DirectoryPolicy, DirectoryTotals};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    AppendCommand, Command, CountTotalsCommand, SetPolicyCommand, SetReplicationCommand,
    TotalsRecord,
};

use crate::engine::namespace::testing::world::{
    BLOCK, World, append_command, commit, commit_blocks, complete, delete, path, rename, rich_state,
};
use crate::engine::namespace::{apply, view};
use crate::engine::records::{CONTINUE, meta, totals};
use crate::engine::tables::{Table, WriteSet};

fn below(world: &World, path: &str) -> DirectoryTotals {
    world.stat(path).below.unwrap()
}

fn files(files: u64, bytes: u64, replication: u64) -> DirectoryTotals {
    DirectoryTotals { files, bytes, space: bytes * replication, ..DirectoryTotals::default() }
}

#[test]
fn directory_totals_cover_the_whole_subtree() {
    let mut world = World::new();
    world.mkdir("/a/b");
    world.mkdir("/c");
    world.write_file("/a/b/f", &[BLOCK, 7]);
    world.write_file("/a/g", &[5]);
    assert_eq!(below(&world, "/a/b"), files(1, BLOCK + 7, 2));
    let all = DirectoryTotals { directories: 1, ..files(2, BLOCK + 12, 2) };
    assert_eq!(below(&world, "/a"), all);
    let set =
        SetReplicationCommand { path: "/a/g".to_owned(), replication: 3, needs_replicas: false };
    world.request(1, Change::SetReplication(set)).unwrap();
    assert_eq!(below(&world, "/a").space, all.space + 5);
    world.request(1, rename("/a/b", "/c/b", false)).unwrap();
    assert_eq!(below(&world, "/a"), files(1, 5, 3));
    assert_eq!(below(&world, "/c"), DirectoryTotals { directories: 1, ..files(1, BLOCK + 7, 2) });
    assert_eq!(below(&world, "/").directories, 3);
    world.request(1, delete("/c", true)).unwrap();
    assert_eq!(below(&world, "/"), DirectoryTotals { directories: 1, ..files(1, 5, 3) });
    assert_eq!(world.stat("/a/g").below, None);
}

#[test]
fn an_open_write_counts_only_its_committed_blocks() {
    let mut world = World::new();
    let write = world.create(1, "/f");
    assert_eq!(below(&world, "/"), DirectoryTotals { writes: 1, ..files(0, 0, 0) });
    world.allocate(1, write.inode_id, 1);
    let first = commit(write.block_id, 0, BLOCK, &[1, 2]);
    world.request(1, commit_blocks(write.inode_id, vec![first])).unwrap();
    let written = DirectoryTotals { writes: 1, space: 2 * BLOCK, ..files(0, 0, 0) };
    assert_eq!(below(&world, "/"), written);
    let last = commit(2, 1, 9, &[1, 2]);
    world.request(1, complete(write.inode_id, BLOCK + 9, vec![last])).unwrap();
    assert_eq!(below(&world, "/"), files(1, BLOCK + 9, 2));

    let cut = AppendCommand { truncate: true, truncate_to: BLOCK, ..append_command("/f", 0, 0) };
    world.request(1, Change::Append(cut)).unwrap();
    assert_eq!(below(&world, "/"), files(1, BLOCK + 9, 2), "until it is flushed or closed");
    world.request(1, complete(write.inode_id, BLOCK, vec![])).unwrap();
    assert_eq!(below(&world, "/"), files(1, BLOCK, 2));
}

#[test]
fn missing_totals_of_old_metadata_are_computed_in_batches() {
    let expected = rich_state();
    let mut tables = expected.clone();
    let mut old = WriteSet::new(&expected);
    for key in expected.entries(Table::Totals).keys() {
        old.delete(Table::Totals, key);
    }
    let mut counters = meta::counters(&expected).unwrap();
    counters.totals_kept = false;
    meta::put_counters(&mut old, &counters);
    tables.apply_changes(old.into_changes());
    assert!(!view::totals_are_kept(&tables).unwrap());

    let change = Some(Change::CountTotals(CountTotalsCommand { max_items: 3 }));
    let command = Command { change, ..Command::default() };
    for slice in 1.. {
        let applied = apply(&tables, &command).unwrap();
        tables.apply_changes(applied.changes);
        let Some(Kind::Garbage(counted)) = applied.outcome.unwrap().kind else { panic!() };
        if !counted.more {
            assert!(slice > 2);
            break;
        }
    }
    // Old directories have no count of their entries. It is computed on demand.
    let mut uncounted = WriteSet::new(&expected);
    totals::scan_all(&expected, &mut |id, record| {
        totals::put(&mut uncounted, id, &TotalsRecord { entries: None, ..record });
        CONTINUE
    })
    .unwrap();
    let mut counted = expected.clone();
    counted.apply_changes(uncounted.into_changes());
    assert_eq!(tables, counted);
    assert!(apply(&tables, &command).unwrap().changes.is_empty(), "once is enough");
}

#[test]
fn new_files_inherit_each_setting_from_the_nearest_directory_that_sets_it() {
    let mut world = World::new();
    world.mkdir("/a/b");
    let inherited =
        |world: &World, text| view::inherited_policy(&world.tables, &path(text)).unwrap();
    assert_eq!(inherited(&world, "/a/b/f"), DirectoryPolicy::default());
    let set = |path: &str, replication, block_bytes| {
        let path = path.to_owned();
        Change::SetPolicy(SetPolicyCommand { path, replication, block_bytes, ..Default::default() })
    };
    world.request(1, set("/", Some(1), Some(BLOCK))).unwrap();
    world.request(1, set("/a", Some(2), None)).unwrap();
    let expected = |replication| DirectoryPolicy {
        replication: Some(replication),
        block_bytes: Some(BLOCK),
        ..DirectoryPolicy::default()
    };
    assert_eq!(inherited(&world, "/a/b/new/f"), expected(2));
    assert_eq!(inherited(&world, "/f"), expected(1));
    world.request(1, set("/a", Some(0), None)).unwrap();
    assert_eq!(inherited(&world, "/a/b/f"), expected(1));
    assert!(world.request(1, set("/a", Some(99), None)).is_err());
    assert!(world.request(1, set("/a", None, Some(3))).is_err());
}
